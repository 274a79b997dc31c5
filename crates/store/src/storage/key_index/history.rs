//! The versions of one key, and the rule that decides which of them a compaction drops.
//!
//! A leaf stores the newest version of each of its keys in one table. Most keys have no other version. A key that has
//! older versions keeps them in a [`History`]. The versions of a key are in strictly increasing order of (main
//! revision, sub revision).

use super::table::VersionTable;
use super::version::Version;
use crate::kv::revision::Revision;
use std::mem;
use std::ops::Range;

/// The maximum number of rows in a *short* history. When a compaction drops versions from a short history, it copies
/// the remaining ones to a new table at once. A longer history may keep the dropped versions as unused rows for a
/// while.
const SHORT_ROWS_MAX: usize = 64;

/// The versions of a key before its newest one, oldest first. A history in a leaf is never empty.
#[derive(Default)]
pub(super) struct History {
    /// The position of the key in its leaf.
    pub(super) position: u8,
    table: VersionTable,
    /// Number of unused rows at the start of `table`, always less than half of all rows. They hold versions that a
    /// compaction has dropped. Removing them lazily keeps compaction cheap for a key with millions of versions.
    forgotten: u32,
}

impl History {
    pub(super) fn new(position: usize, table: VersionTable) -> Self {
        Self { position: position as u8, table, forgotten: 0 }
    }

    pub(super) fn len(&self) -> usize {
        self.table.len() - self.forgotten as usize
    }

    /// Returns the row of `table` that holds version `number`. Number 0 is the oldest version that is not compacted.
    fn row(&self, number: usize) -> usize {
        self.forgotten as usize + number
    }

    pub(super) fn set(&mut self, number: usize, version: Version) {
        self.table.set(self.row(number), version);
    }

    pub(super) fn push(&mut self, version: Version) {
        // If the table is full and more than an eighth of its rows are compacted, reuse those rows instead of growing.
        if self.table.is_full() && self.forgotten as usize > self.table.len() / 8 {
            self.table.remove_first(mem::take(&mut self.forgotten) as usize);
        }
        self.table.push(version);
    }

    /// Appends versions that are newer than all others.
    pub(super) fn append(&mut self, table: &VersionTable) {
        self.table.append(table);
    }

    /// Returns this history without its `forgotten` oldest versions, or `None` if no version remains.
    ///
    /// Usually the remaining versions are copied, and the caller can free `self` later. In two cases the result takes
    /// the table from `self` instead:
    ///
    /// - `forgotten` is 0.
    /// - The table is long, and most of its rows remain. The dropped versions then stay in it as unused rows.
    pub(super) fn without(&mut self, forgotten: usize) -> Option<Self> {
        let (first, end) = (self.row(forgotten), self.table.len());
        if forgotten == 0 || (end > SHORT_ROWS_MAX && first < end / 2) {
            return Some(Self { forgotten: first as u32, ..mem::take(self) });
        }
        (first < end).then(|| Self::new(self.position.into(), self.table.copy(first..end)))
    }

    /// Encodes a range of versions as a table and appends it to `out`. In `numbers`, 0 is the oldest version.
    pub(super) fn export(&self, numbers: Range<usize>, out: &mut Vec<u8>) {
        self.table.export(self.row(numbers.start)..self.row(numbers.end), out);
    }

    /// Returns the heap memory of the history, in bytes.
    pub(super) fn heap_bytes(&self) -> usize {
        self.table.heap_bytes()
    }
}

/// All versions of one key, numbered from 0 for the oldest. It is empty for a key that the index does not have.
#[derive(Clone, Copy, Default)]
pub struct Versions<'a> {
    pub(super) older: Option<&'a History>,
    pub(super) newest: Option<Version>,
}

impl Versions<'_> {
    /// Returns the number of versions, including deletions.
    pub fn len(self) -> usize {
        self.older.map_or(0, History::len) + usize::from(self.newest.is_some())
    }

    /// Returns whether there is no version.
    pub fn is_empty(self) -> bool {
        self.newest.is_none()
    }

    /// Returns the newest version, which may be a deletion.
    pub fn last(self) -> Option<Version> {
        self.newest
    }

    /// Returns version `number`, where 0 is the oldest. `number` must be less than [`Self::len`].
    pub(crate) fn get(self, number: usize) -> Version {
        match self.older {
            Some(older) if number < older.len() => older.table.get(older.row(number)),
            _ => self.newest.expect("the number is that of a version"),
        }
    }

    /// Returns the versions whose numbers are in the range. Number 0 is the oldest version.
    pub(crate) fn range(self, numbers: Range<usize>) -> impl DoubleEndedIterator<Item = Version> {
        numbers.map(move |number| self.get(number))
    }

    /// Returns all versions, oldest first.
    pub fn iter(self) -> impl DoubleEndedIterator<Item = Version> {
        self.range(0..self.len())
    }

    /// Returns the number of versions for which `is_early` is true. This is a binary search, so `is_early` must be true
    /// for the oldest versions up to some point, and false for all newer ones.
    pub(crate) fn partition_point(self, is_early: impl Fn(&Version) -> bool) -> usize {
        // Most reads want the newest version, so check it before searching the older ones.
        if self.newest.is_none_or(|newest| is_early(&newest)) {
            return self.len();
        }

        let (mut low, mut high) = (0, self.len() - 1);
        while low < high {
            let middle = low.midpoint(high);
            if is_early(&self.get(middle)) {
                low = middle + 1;
            } else {
                high = middle;
            }
        }
        low
    }

    /// Returns the newest version at or below a main revision. It may be a deletion.
    pub(crate) fn at(self, revision: i64) -> Option<Version> {
        self.partition_point(|version| version.main <= revision).checked_sub(1).map(|number| self.get(number))
    }

    /// Finds the version that was written at exactly `revision`. Returns its number (0 for the oldest) and the version.
    pub(crate) fn find(self, revision: Revision) -> Option<(usize, Version)> {
        let number = self.partition_point(|version| version.revision() <= revision).checked_sub(1)?;
        Some((number, self.get(number))).filter(|(_, version)| version.revision() == revision)
    }

    /// Returns how many of the oldest versions a compaction drops. It drops:
    ///
    /// - all versions at or below `compact_revision`, except for the newest of them;
    /// - that newest one too, if it is a deletion below `compact_revision`.
    pub(crate) fn forgotten(self, compact_revision: i64) -> usize {
        let reached = self.partition_point(|version| version.main <= compact_revision);
        let Some(newest) = reached.checked_sub(1).map(|number| self.get(number)) else { return 0 };
        if newest.is_deletion() && newest.main < compact_revision { reached } else { reached - 1 }
    }
}
