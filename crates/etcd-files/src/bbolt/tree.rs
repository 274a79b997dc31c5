//! Builds one tree of pages from pairs in key order, from left to right, page by page.
//!
//! A leaf is complete when the next pair does not fit and little space is left. Otherwise it grows by overflow pages,
//! because a leaf for each value of a few KiB would leave up to half of the file empty. The number of a complete leaf goes
//! into the branch above, and so on upwards. So only one page per level is in memory, and pages are emitted in file order.
//!
//! The same code runs twice: to count pages from the lengths of values, and to write them. A tree's shape depends only
//! on the keys and those lengths, so both runs give the same page numbers.

use super::page::{
    BUCKET_BYTES, ELEMENT_BYTES, ELEMENT_IS_BUCKET, FLAG_BRANCH, FLAG_LEAF, HEAD_BYTES, Head, PAGE_BYTES,
};
use bytes::{Buf, BufMut};

/// A bucket whose pairs fit this lies in its parent's value, as bbolt does it; bytes.
const INLINE_BYTES_MAX: usize = PAGE_BYTES / 4;
/// A page may end once at most one in this many of its bytes is unused. That is always so from this many places on.
const UNUSED_PART: usize = 8;

/// Allocates page numbers, and collects the written pages.
pub(super) struct Pages {
    /// The next free page number.
    pub(super) next: u64,
    /// Whether pages are written. Otherwise only their number counts.
    pub(super) is_written: bool,
    /// The buffer to which pages are appended.
    pub(super) out: Vec<u8>,
}

impl Pages {
    /// Gives a page its place.
    fn place(&mut self, page: &GrowingPage) -> u64 {
        let (id, places) = (self.next, page.bytes().div_ceil(PAGE_BYTES));
        self.next += places as u64;
        if self.is_written {
            let start = self.out.len();
            page.write(id, places as u32 - 1, &mut self.out);
            debug_assert_eq!(self.out.len() - start, page.bytes(), "a page is as long as it was counted");
            self.out.resize(start + places * PAGE_BYTES, 0);
        }
        id
    }
}

/// The value of an element.
#[derive(Clone, Copy)]
pub(super) enum Value<'a> {
    /// Only its length is known: for counting.
    Length(usize),
    /// A value.
    Bytes(&'a [u8]),
    /// The encoded value of a bucket.
    Bucket(&'a [u8]),
    /// The page below a branch. Its number is a part of the element, so it has no length.
    Child(u64),
}

impl Value<'_> {
    fn len(&self) -> usize {
        match self {
            Self::Length(length) => *length,
            Self::Bytes(bytes) | Self::Bucket(bytes) => bytes.len(),
            Self::Child(_) => 0,
        }
    }
}

enum Element {
    Leaf { flags: u32, key_bytes: u32, value_bytes: u32 },
    Branch { key_bytes: u32, child: u64 },
}

/// A leaf or branch page that grows.
#[derive(Default)]
struct GrowingPage {
    first_key: Vec<u8>,
    /// Each with the offset of its key in `bodies`.
    elements: Vec<(usize, Element)>,
    /// Keys and values, one behind the other; incomplete when pages are only counted.
    bodies: Vec<u8>,
    body_bytes: usize,
}

impl GrowingPage {
    fn bytes(&self) -> usize {
        HEAD_BYTES + self.elements.len() * ELEMENT_BYTES + self.body_bytes
    }

    fn push(&mut self, key: &[u8], value: Value<'_>) {
        if self.elements.is_empty() {
            key.clone_into(&mut self.first_key);
        }
        let (key_bytes, value_bytes) = (key.len() as u32, value.len() as u32);
        let element = match value {
            Value::Length(_) | Value::Bytes(_) => Element::Leaf { flags: 0, key_bytes, value_bytes },
            Value::Bucket(_) => Element::Leaf { flags: ELEMENT_IS_BUCKET, key_bytes, value_bytes },
            Value::Child(child) => Element::Branch { key_bytes, child },
        };
        self.elements.push((self.body_bytes, element));
        self.body_bytes += key.len() + value.len();
        match value {
            Value::Length(_) => {}
            Value::Child(_) => self.bodies.extend_from_slice(key),
            Value::Bytes(bytes) | Value::Bucket(bytes) => self.bodies.put(key.chain(bytes)),
        }
    }

    fn write(&self, id: u64, overflow: u32, out: &mut Vec<u8>) {
        let count = self.elements.len();
        let flags = if let [(_, Element::Branch { .. }), ..] = self.elements[..] { FLAG_BRANCH } else { FLAG_LEAF };
        Head { id, flags, count: count as u16, overflow }.write(out);
        for (position, (offset, element)) in self.elements.iter().enumerate() {
            let place = ((count - position) * ELEMENT_BYTES + offset) as u32;
            match *element {
                Element::Leaf { flags, key_bytes, value_bytes } => {
                    out.put_slice([flags, place, key_bytes, value_bytes].map(u32::to_le_bytes).as_flattened());
                }
                Element::Branch { key_bytes, child } => {
                    out.put_u32_le(place);
                    out.put_u32_le(key_bytes);
                    out.put_u64_le(child);
                }
            }
        }
        out.extend_from_slice(&self.bodies);
    }

    fn clear(&mut self) {
        self.elements.clear();
        self.bodies.clear();
        self.body_bytes = 0;
    }
}

/// A tree under construction.
pub(super) struct Tree {
    /// Level by level, upwards: the leaf, then the branches.
    levels: Vec<GrowingPage>,
}

impl Default for Tree {
    fn default() -> Self {
        Self { levels: vec![GrowingPage::default()] }
    }
}

impl Tree {
    /// Adds a pair, whose key is above all others.
    pub(super) fn push(&mut self, key: &[u8], value: Value<'_>, pages: &mut Pages) {
        self.push_at(0, key, value, pages);
    }

    fn push_at(&mut self, level: usize, key: &[u8], value: Value<'_>, pages: &mut Pages) {
        let page = &self.levels[level];
        let placed_bytes = page.bytes().next_multiple_of(PAGE_BYTES);
        let unused_bytes = placed_bytes - page.bytes();
        let is_full =
            ELEMENT_BYTES + key.len() + value.len() > unused_bytes && unused_bytes <= placed_bytes / UNUSED_PART;
        // Two children at the least: else a tree of long keys would never become narrower upwards.
        let elements_min = if level == 0 { 1 } else { 2 };
        if is_full && page.elements.len() >= elements_min {
            self.end_page(level, pages);
        }
        self.levels[level].push(key, value);
    }

    /// Places the page of a level, and adds it to the branch above.
    fn end_page(&mut self, level: usize, pages: &mut Pages) {
        let page = &mut self.levels[level];
        let (id, first_key) = (pages.place(page), std::mem::take(&mut page.first_key));
        page.clear();
        if level + 1 == self.levels.len() {
            self.levels.push(GrowingPage::default());
        }
        self.push_at(level + 1, &first_key, Value::Child(id), pages);
    }

    /// Ends the tree of a bucket, and returns its value in the tree of buckets: a small one lies in its parent.
    pub(super) fn finish_bucket(self, pages: &mut Pages) -> Vec<u8> {
        let mut value = vec![0; BUCKET_BYTES];
        match &self.levels[..] {
            [leaf] if leaf.bytes() <= INLINE_BYTES_MAX => {
                leaf.write(0, 0, &mut value);
                // When counting there are no bodies: the length alone matters.
                value.resize(BUCKET_BYTES + leaf.bytes(), 0);
            }
            _ => value[..8].copy_from_slice(&self.finish(pages).to_le_bytes()),
        }
        value
    }

    /// Finishes the tree, and returns the number of its root page.
    pub(super) fn finish(mut self, pages: &mut Pages) -> u64 {
        let mut level = 0;
        // Ending a page may add a level.
        while level + 1 < self.levels.len() {
            self.end_page(level, pages);
            level += 1;
        }
        pages.place(&self.levels[level])
    }
}
