//! The in-memory index of all keys. It maps each key to its versions, and each version to its record in the revision
//! log.
//!
//! The index keeps the keys in order and counts the *live* keys, whose newest version is not a deletion. It holds no
//! values, and the compact revision is an argument from the caller. Every key in the index has at least one version, a
//! key's versions are in strictly increasing revision order, and the count stored for a subtree equals the number of
//! live keys in it.

mod export;
mod garbage;
mod history;
mod keys;
mod leaf;
mod table;
mod tree;
mod version;

#[cfg(test)]
mod tests;

pub(crate) use export::{Export, Import};
pub use garbage::Garbage;
pub use history::Versions;
pub use tree::KeyIndex;
pub use version::Version;
pub(crate) use version::substitute_footer;
