//! Remembers the counts that recent pages of lists have reported.
//!
//! Each page reports how many keys its range has, but the key index can count only at the newest revision. A later page
//! reads the revision of the first one, and its range is the rest of an earlier page's range. So its count is the
//! earlier count less the keys in between, and the keys after it need no visit.
//!
//! The keys of a revision never change, so an entry stays true for as long as its revision can be read.

use crate::kv::range::KeyRange;
use bytes::Bytes;
use std::collections::{BTreeMap, VecDeque};

/// Limit on the memory of all entries. It holds those of several thousand pages.
const BYTES_MAX: usize = 2 << 20;
/// The estimated memory of an entry, apart from its keys.
const ENTRY_BYTES: usize = 320;
/// A smaller count is cheap to find again, so it displaces no other.
const COUNT_MIN: i64 = 256;

/// A range at a revision. The order of the fields makes the pages of one list neighbours.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Page {
    revision: i64,
    end: Option<Bytes>,
    start: Bytes,
}

impl Page {
    fn new(keys: &KeyRange, revision: i64) -> Self {
        // The keys of a request are slices of a larger buffer, which an entry must not keep in memory.
        let end = keys.exclusive_end().map(|end| Bytes::copy_from_slice(&end));
        Self { revision, end, start: Bytes::copy_from_slice(&keys.start) }
    }

    fn bytes(&self) -> usize {
        ENTRY_BYTES + self.start.len() + self.end.as_ref().map_or(0, Bytes::len)
    }
}

/// The numbers of keys in some ranges at some revisions.
#[derive(Default)]
pub(crate) struct KnownCounts {
    counts: BTreeMap<Page, i64>,
    /// The keys of `counts`, oldest first.
    arrivals: VecDeque<Page>,
    bytes: usize,
}

impl KnownCounts {
    /// Remembers that the range `keys` has `count` keys at `revision`.
    pub(crate) fn keep(&mut self, keys: &KeyRange, revision: i64, count: i64) {
        if count < COUNT_MIN {
            return;
        }
        let page = Page::new(keys, revision);
        if page.bytes() > BYTES_MAX / 16 || self.counts.insert(page.clone(), count).is_some() {
            return;
        }

        self.bytes += page.bytes();
        self.arrivals.push_back(page);
        while self.bytes > BYTES_MAX
            && let Some(oldest) = self.arrivals.pop_front()
        {
            self.bytes -= oldest.bytes();
            self.counts.remove(&oldest);
        }
    }

    /// Finds the shortest range with a known count at `revision` that contains `keys` and has the same end. Returns its
    /// first key and its count.
    pub(crate) fn around(&self, keys: &KeyRange, revision: i64) -> Option<(Bytes, i64)> {
        // An inverted range sorts after the known ranges with its end, but it begins outside them.
        if keys.is_empty() {
            return None;
        }

        let page = Page::new(keys, revision);
        let (known, &count) = self.counts.range(..=&page).next_back()?;
        (known.revision == revision && known.end == page.end).then(|| (known.start.clone(), count))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_oldest_counts_make_room() {
        let (mut known, keys) = (KnownCounts::default(), KeyRange::of_prefix(&[b'k'; 1_000]));
        (0..2_000).for_each(|revision| known.keep(&keys, revision, 500));

        assert!(known.counts.len() * 2_000 <= BYTES_MAX);
        assert_eq!(known.around(&keys, 0), None);
        assert_eq!(known.around(&keys, 1_999), Some((keys.start.clone(), 500)));
    }

    #[test]
    fn no_known_range_contains_an_inverted_one() {
        let (mut known, from) = (KnownCounts::default(), |start: &'static str| KeyRange::new(start.into(), "m".into()));
        known.keep(&from("a"), 7, 500);

        assert_eq!(known.around(&from("c"), 7), Some(("a".into(), 500)));
        assert_eq!(known.around(&from("z"), 7), None);
    }
}
