//! bbolt's file format: pages, trees of pages, buckets.
//!
//! This module knows nothing of etcd. Invariant: `Reader` and bbolt's own check accept every file that `Writer` writes.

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
