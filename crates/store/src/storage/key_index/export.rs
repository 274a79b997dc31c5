//! Turns the key index into bytes and back, at nearly the speed of copying memory.
//!
//! The bytes are a sequence of items. A *leaf* item has keys with their newest versions, and the *history* items after
//! it add the older versions of those keys. Both hold the rows of a [`VersionTable`] as they are in memory.
//!
//! An export runs in small steps, and versions may be appended between them. The export leaves those out, so it shows
//! the index as it was at one revision. The index must not be pruned or relocated until the export has ended.

use super::history::History;
use super::keys::{KeyList, reserve_gradually};
use super::leaf::{LEAF_KEYS_MAX, Leaf};
use super::table::VersionTable;
use super::tree::KeyIndex;
use super::version::Version;
use crate::kv::encode::put_varint;
use crate::storage::revlog::Reader;
use std::collections::VecDeque;
use std::ops::Range;

const ITEM_LEAF: u8 = 1;
const ITEM_HISTORY: u8 = 2;
/// The most versions in one history item. A key may have millions, and a step must stay short.
const ITEM_VERSIONS_MAX: usize = 1_024;

/// The progress of an export.
pub(crate) struct Export {
    /// The lower bound of the next leaf, or `None` after the last leaf.
    next: Option<Vec<u8>>,
    /// The histories of the latest leaf that are not completely exported.
    histories: VecDeque<Remainder>,
}

/// The older versions of a key that remain to be exported.
struct Remainder {
    key: Vec<u8>,
    /// The position of the key in its leaf item.
    position: usize,
    numbers: Range<usize>,
}

impl Export {
    pub(crate) fn new() -> Self {
        Self { next: Some(Vec::new()), histories: VecDeque::new() }
    }

    /// Appends the next items to `out`, and returns false if none are left. Only the versions for which `is_included` is
    /// true are exported, and they must be the oldest ones of each key.
    pub(crate) fn step(&mut self, index: &KeyIndex, is_included: impl Fn(&Version) -> bool, out: &mut Vec<u8>) -> bool {
        if let Some(Remainder { key, position, numbers }) = self.histories.front_mut() {
            let history = index.get(key).older.expect("no version is pruned during an export");
            if !put_history(history, *position, numbers, out) {
                self.histories.pop_front();
            }
            return true;
        }

        let Some(from) = self.next.take() else { return false };
        let (leaf, next) = index.leaf_from(&from);
        self.next = next;
        self.put_leaf(leaf, is_included, out);
        true
    }

    fn put_leaf(&mut self, leaf: &Leaf, is_included: impl Fn(&Version) -> bool, out: &mut Vec<u8>) {
        let mut counts = [0; LEAF_KEYS_MAX];
        let mut newest = leaf.newest.copy(0..leaf.len());
        for (position, count) in counts[..leaf.len()].iter_mut().enumerate() {
            let versions = leaf.versions(position);
            *count = versions.partition_point(&is_included);
            if (1..versions.len()).contains(count) {
                newest.set(position, versions.get(*count - 1));
            }
        }

        let newest = newest.copy_kept(|position| counts[position] > 0);
        if newest.len() == 0 {
            return;
        }
        out.push(ITEM_LEAF);
        leaf.keys.copy_kept(|position| counts[position] > 0).export(out);
        newest.export(0..newest.len(), out);

        // The histories follow in the order of their keys, so all of them wait behind the first long one.
        let kept = (0..leaf.len()).filter(|&position| counts[position] > 0);
        for (position, in_leaf) in kept.enumerate().filter(|&(_, in_leaf)| counts[in_leaf] > 1) {
            let history = leaf.versions(in_leaf).older.expect("the key has several versions");
            let mut numbers = 0..counts[in_leaf] - 1;
            if !self.histories.is_empty() || put_history(history, position, &mut numbers, out) {
                self.histories.push_back(Remainder { key: leaf.keys.get(in_leaf), position, numbers });
            }
        }
    }
}

/// Appends an item with the first versions in `numbers`, and removes them from it. Returns whether any are left.
fn put_history(history: &History, position: usize, numbers: &mut Range<usize>, out: &mut Vec<u8>) -> bool {
    let end = numbers.end.min(numbers.start + ITEM_VERSIONS_MAX);
    out.extend_from_slice(&[ITEM_HISTORY, position as u8]);
    put_varint(out, (numbers.end - end) as u64);
    history.export(numbers.start..end, out);

    numbers.start = end;
    end < numbers.end
}

/// An index that is being built from exported items.
pub(crate) struct Import {
    index: KeyIndex,
    /// The latest leaf. It joins the index when all its histories are read.
    leaf: Option<Leaf>,
    /// The size of all items together, which bounds what an item may announce.
    bytes: u64,
}

impl Import {
    pub(crate) fn new(bytes: u64) -> Self {
        Self { index: KeyIndex::new(), leaf: None, bytes }
    }

    /// Reads whole items, and calls `leased` with each key whose newest version has a lease. Returns `None` if the bytes
    /// are not the next items of an export.
    pub(crate) fn read(&mut self, items: &[u8], leased: &mut dyn FnMut(&[u8], i64)) -> Option<()> {
        let mut reader = Reader { bytes: items, position: 0 };
        while let Some(kind) = reader.u8() {
            match kind {
                ITEM_LEAF => self.read_leaf(&mut reader, leased)?,
                ITEM_HISTORY => self.read_history(&mut reader)?,
                _ => return None,
            }
        }
        Some(())
    }

    fn read_leaf(&mut self, reader: &mut Reader<'_>, leased: &mut dyn FnMut(&[u8], i64)) -> Option<()> {
        let keys = KeyList::import(reader, LEAF_KEYS_MAX)?;
        let newest = VersionTable::import(reader).filter(|newest| newest.len() == keys.len())?;
        if newest.may_have_leases() {
            let leases = (0..keys.len()).map(|position| (position, newest.get(position).lease));
            leases.filter(|&(_, lease)| lease != 0).for_each(|(position, lease)| leased(&keys.get(position), lease));
        }

        self.add_leaf()?;
        self.leaf = Some(Leaf { keys, newest, histories: Vec::new() });
        Some(())
    }

    fn read_history(&mut self, reader: &mut Reader<'_>) -> Option<()> {
        let position = reader.u8()?;
        let announced = reader.varint().filter(|&versions| versions <= self.bytes)?;
        let mut table = VersionTable::import(reader).filter(|table| table.len() > 0)?;
        let leaf = self.leaf.as_mut().filter(|leaf| usize::from(position) < leaf.len())?;

        match leaf.histories.last_mut() {
            Some(history) if history.position > position => return None,
            Some(history) if history.position == position => history.append(&table),
            _ => {
                table.reserve(announced as usize);
                reserve_gradually(&mut leaf.histories, 1);
                leaf.histories.push(History::new(position.into(), table));
            }
        }
        Some(())
    }

    fn add_leaf(&mut self) -> Option<()> {
        self.leaf.take().is_none_or(|leaf| self.index.push_leaf(leaf)).then_some(())
    }

    /// Returns the index, or `None` if the last leaf is out of order.
    pub(crate) fn finish(mut self) -> Option<KeyIndex> {
        self.add_leaf().map(|()| self.index)
    }
}
