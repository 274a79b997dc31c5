//! Reads YAML into a tree that keeps the line and the spelling of each value, and writes settings as YAML.
//!
//! Every refusal names its line and its cause. Text that has one meaning in YAML and another one to its author, such as a comment with
//! `//` or a no-break space, is refused until it is in quotes. This crate does not know what a file is for.

mod ambiguity;
mod reader;
#[cfg(test)]
mod tests;
mod tree;
mod write;

pub use reader::{Dialect, read};
pub use tree::{Content, Document, Error, Node, Repeat, from_base64};
pub use write::write;
