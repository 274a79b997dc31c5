//! The contents of one page of a file that may be damaged. Every offset is checked before it is used.

use super::page::{
    BUCKET_BYTES, COUNT_OVERFLOW, ELEMENT_BYTES, ELEMENT_IS_BUCKET, FLAG_BRANCH, FLAG_FREELIST, FLAG_LEAF, FLAG_META,
    HEAD_BYTES, Head, u32_at, u64_at,
};
use thiserror::Error;

/// Why a file can't be read.
#[derive(Debug, Error)]
pub enum FileError {
    /// The operating system refused.
    #[error(transparent)]
    Io(#[from] std::io::Error),
    /// Not a file of this kind at all: neither meta page is valid.
    #[error("invalid database")]
    NotADatabase,
    /// A page is corrupt.
    #[error("page {page}: {what}")]
    Corrupt {
        /// The number of the damaged page.
        page: u64,
        /// A description of the damage.
        what: String,
    },
}

pub(super) fn corrupt<T>(page: u64, what: impl Into<String>) -> Result<T, FileError> {
    Err(FileError::Corrupt { page, what: what.into() })
}

/// The kinds of pages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PageKind {
    /// Keys and the pages below them.
    Branch,
    /// Keys and values.
    Leaf,
    /// One of the two first pages.
    Meta,
    /// The numbers of unused pages.
    Freelist,
    /// Other flags.
    Unknown(u16),
}

/// The content that a key of a page leads to.
#[derive(Clone, Copy, Debug)]
pub enum Item<'a> {
    /// The page below a branch.
    Child(u64),
    /// A value.
    Value(&'a [u8]),
    /// A bucket.
    Bucket {
        /// Its first page; 0 if that page is a part of `value`.
        root: u64,
        /// A counter for applications. etcd does not use it.
        sequence: u64,
        /// The stored bytes.
        value: &'a [u8],
    },
}

/// A page with its overflow.
pub struct Page {
    pub(super) head: Head,
    /// All its bytes, the head included.
    pub bytes: Vec<u8>,
}

impl Page {
    /// The kind that its head names.
    pub fn kind(&self) -> PageKind {
        match self.head.flags {
            FLAG_BRANCH => PageKind::Branch,
            FLAG_LEAF => PageKind::Leaf,
            FLAG_META => PageKind::Meta,
            FLAG_FREELIST => PageKind::Freelist,
            flags => PageKind::Unknown(flags),
        }
    }

    /// The number of items that its head names.
    pub fn count(&self) -> usize {
        self.head.count.into()
    }

    /// Returns the number of overflow pages that follow this page.
    pub fn overflow(&self) -> u64 {
        self.head.overflow.into()
    }

    /// A key of a branch or leaf, and its item. `index` is below [`Self::count`].
    pub fn item(&self, index: usize) -> Result<(&[u8], Item<'_>), FileError> {
        let (id, from) = (self.head.id, self.bytes.get(HEAD_BYTES + index * ELEMENT_BYTES..).unwrap_or_default());
        let (Some(first), Some(second), Some(rest)) = (u32_at(from, 0), u32_at(from, 4), u64_at(from, 8)) else {
            return corrupt(id, "an element beyond the page");
        };
        let split = |place: u32, key_bytes: u32| from.get(place as usize..)?.split_at_checked(key_bytes as usize);
        if self.kind() == PageKind::Branch {
            let Some((key, _)) = split(first, second) else { return corrupt(id, "a key beyond the page") };
            return Ok((key, Item::Child(rest)));
        }
        let (flags, key_bytes, value_bytes) = (first, rest as u32, (rest >> 32) as usize);
        let pair = split(second, key_bytes).and_then(|(key, behind)| Some((key, behind.get(..value_bytes)?)));
        let Some((key, value)) = pair else { return corrupt(id, "a pair beyond the page") };
        match (u64_at(value, 0), u64_at(value, BUCKET_BYTES / 2)) {
            _ if flags & ELEMENT_IS_BUCKET == 0 => Ok((key, Item::Value(value))),
            (Some(root), Some(sequence)) => Ok((key, Item::Bucket { root, sequence, value })),
            _ => corrupt(id, "a bucket without its head"),
        }
    }

    /// The pages that a freelist names.
    pub fn free_pages(&self) -> Result<impl ExactSizeIterator<Item = u64>, FileError> {
        if self.kind() != PageKind::Freelist {
            return corrupt(self.head.id, format!("flags {:x}, expected a freelist", self.head.flags));
        }
        let (count, start) = match self.head.count {
            COUNT_OVERFLOW => (u64_at(&self.bytes, HEAD_BYTES).unwrap_or_default(), HEAD_BYTES + 8),
            count => (count.into(), HEAD_BYTES),
        };
        let (free, _) = self.bytes.get(start..).unwrap_or_default().as_chunks();
        if count > free.len() as u64 {
            return corrupt(self.head.id, format!("{count} free pages, which the freelist has no room for"));
        }
        Ok(free[..count as usize].iter().copied().map(u64::from_le_bytes))
    }

    /// The fields of a meta page, unchecked: version, page size, flags, root, freelist, pages, transaction, checksum.
    pub fn meta_fields(&self) -> [u64; 8] {
        let short = |at| u32_at(&self.bytes, HEAD_BYTES + at).map_or(0, u64::from);
        let long = |at| u64_at(&self.bytes, HEAD_BYTES + at).unwrap_or_default();
        [short(4), short(8), short(12), long(16), long(32), long(40), long(48), long(56)]
    }
}
