//! Writes a whole file in one pass: meta pages, an empty freelist, the trees of the buckets, the tree of buckets.
//!
//! The meta pages come first but name the root, which comes last. So [`Measure`] counts the pages beforehand, from keys
//! and lengths alone. Invariants: the file is exactly as long as the layout says. Memory holds only the requested
//! chunk, and one page per level of one tree.

use super::page::{FLAG_FREELIST, Head, Meta, PAGE_BYTES};
use super::tree::{Pages, Tree, Value};
use bytes::Bytes;
use std::collections::VecDeque;

/// The first page behind the meta pages and the freelist.
const FIRST_PAGE: u64 = 3;
const FREELIST_PAGE: u64 = 2;
/// The transaction id of the first meta page. That of the second is one less.
const TRANSACTION: u64 = 2;

/// The layout of a file, as counted before it is written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Layout {
    root: u64,
    pages: u64,
}

impl Layout {
    /// Length of the file, bytes.
    pub fn bytes(&self) -> u64 {
        self.pages * PAGE_BYTES as u64
    }

    /// The pages in front of the trees: both meta pages and the freelist.
    fn first_pages(&self) -> Vec<u8> {
        let Self { root, pages } = *self;
        let mut out = Vec::new();
        for transaction in [TRANSACTION, TRANSACTION - 1] {
            Meta { page_bytes: PAGE_BYTES as u32, root, freelist: FREELIST_PAGE, pages, transaction }.write(&mut out);
        }
        Head { id: FREELIST_PAGE, flags: FLAG_FREELIST, count: 0, overflow: 0 }.write(&mut out);
        out.resize(FIRST_PAGE as usize * PAGE_BYTES, 0);
        out
    }
}

/// Counts pages. Buckets come in the order of their names, pairs in the order of their keys, as they will be written.
pub struct Measure {
    pages: Pages,
    tree: Tree,
    buckets: Tree,
}

impl Default for Measure {
    fn default() -> Self {
        let pages = Pages { next: FIRST_PAGE, is_written: false, out: Vec::new() };
        Self { pages, tree: Tree::default(), buckets: Tree::default() }
    }
}

impl Measure {
    /// Counts a pair of the current bucket.
    pub fn pair(&mut self, key: &[u8], value_bytes: usize) {
        self.tree.push(key, Value::Length(value_bytes), &mut self.pages);
    }

    /// Ends the current bucket.
    pub fn end_bucket(&mut self, name: impl AsRef<[u8]>) {
        let value = std::mem::take(&mut self.tree).finish_bucket(&mut self.pages);
        self.buckets.push(name.as_ref(), Value::Bucket(&value), &mut self.pages);
    }

    /// Returns the layout after the last bucket.
    pub fn finish(&mut self) -> Layout {
        let root = std::mem::take(&mut self.buckets).finish(&mut self.pages);
        Layout { root, pages: self.pages.next }
    }
}

/// A bucket's pairs, in the order of their keys.
pub trait BucketPairs {
    /// The error of reading a pair.
    type Error;

    /// The next pair; `None` at the end.
    fn next(&mut self) -> Result<Option<(Bytes, Bytes)>, Self::Error>;
}

/// Produces the file in chunks.
pub struct Writer<P, Name = &'static str> {
    layout: Layout,
    /// The second pass: it takes the steps of the first one, and writes its pages.
    pass: Measure,
    /// The bucket at hand, and those to come.
    sources: VecDeque<(Name, P)>,
    is_done: bool,
}

impl<P: BucketPairs, Name: AsRef<[u8]>> Writer<P, Name> {
    /// Creates a writer. `layout` must have been measured over the same pairs, and `buckets` must be sorted by name.
    pub fn new(layout: Layout, buckets: Vec<(Name, P)>) -> Self {
        assert!(buckets.is_sorted_by_key(|(name, _)| name.as_ref()), "buckets come in the order of their names");
        let pages = Pages { next: FIRST_PAGE, is_written: true, out: layout.first_pages() };
        Self { layout, pass: Measure { pages, ..Measure::default() }, sources: buckets.into(), is_done: false }
    }

    /// The next chunk: at least `bytes` (unless the file ends), and at most a page more. `None` at the end.
    pub fn next(&mut self, bytes: usize) -> Result<Option<Vec<u8>>, P::Error> {
        while self.pass.pages.out.len() < bytes && !self.is_done {
            self.write_pair()?;
        }
        let out = &mut self.pass.pages.out;
        let length = out.len();
        Ok((length > 0).then(|| std::mem::replace(out, Vec::with_capacity(length))))
    }

    fn write_pair(&mut self) -> Result<(), P::Error> {
        let Some((name, pairs)) = self.sources.front_mut() else {
            assert_eq!(self.pass.finish(), self.layout, "both passes saw the same pairs");
            self.is_done = true;
            return Ok(());
        };
        if let Some((key, value)) = pairs.next()? {
            self.pass.tree.push(&key, Value::Bytes(&value), &mut self.pass.pages);
        } else {
            self.pass.end_bucket(name);
            self.sources.pop_front();
        }
        Ok(())
    }
}
