//! bbolt's file format: pages, trees of pages, buckets.
//!
//! Knows nothing of etcd. Invariant: what `Writer` writes is what `Reader` reads, and what bbolt's own check accepts.

mod compact;
mod items;
mod page;
mod reader;
mod tree;
mod usage;
mod writer;

#[cfg(test)]
mod tests;

pub use compact::compact;
pub use items::{FileError, Item, Page, PageKind};
pub use page::PAGE_BYTES;
pub use reader::{Bucket, Pair, Pairs, Reader};
pub use usage::{PageUsage, Usage};
pub use writer::{BucketPairs, Layout, Measure, Writer};
