//! A leaf of the key index: up to 64 keys with all their versions.
//!
//! Row `i` of `newest` is the newest version of key `i`. `histories` has an entry for each key with older versions, in
//! the order of the keys.

use super::history::{History, Versions};
use super::keys::{KeyList, reserve_gradually};
use super::table::VersionTable;
use super::version::Version;
use crate::kv::revision::Revision;
use crate::storage::revlog::Location;
use std::mem;

/// Maximum number of keys in a leaf.
pub(super) const LEAF_KEYS_MAX: usize = 64;

#[derive(Default)]
pub(super) struct Leaf {
    pub(super) keys: KeyList,
    pub(super) newest: VersionTable,
    pub(super) histories: Vec<History>,
}

impl Leaf {
    pub(super) fn len(&self) -> usize {
        self.keys.len()
    }

    /// Returns `Ok` with the index of a key's history, or `Err` with the index that its history would have.
    fn find_history(&self, position: usize) -> Result<usize, usize> {
        self.histories.binary_search_by_key(&position, |history| history.position.into())
    }

    pub(super) fn versions(&self, position: usize) -> Versions<'_> {
        let older = self.find_history(position).ok().map(|found| &self.histories[found]);
        Versions { older, newest: Some(self.newest.get(position)) }
    }

    /// Counts the keys before `position` whose newest version is not a deletion.
    pub(super) fn live_before(&self, position: usize) -> u64 {
        (0..position).filter(|&row| !self.newest.get(row).is_deletion()).count() as u64
    }

    /// Adds a key with its first version.
    pub(super) fn insert(&mut self, position: usize, key: &[u8], version: Version) {
        self.keys.insert(position, key);
        self.newest.insert(position, version);
        for history in self.histories.iter_mut().rev().take_while(|history| usize::from(history.position) >= position) {
            history.position += 1;
        }
    }

    /// Adds a version to the key at `position`, and returns the key's previous version. Panics if `version` is not
    /// newer than the previous one, because changes must arrive in revision order.
    pub(super) fn push(&mut self, position: usize, version: Version) -> Version {
        let previous = self.newest.get(position);
        assert!(
            version.revision() > previous.revision(),
            "versions of a key come in revision order: {:?} after {:?}",
            version.revision(),
            previous.revision(),
        );

        self.history_mut(position).push(previous);
        self.newest.set(position, version);
        previous
    }

    /// Returns the history of a key. If the key has none, this adds an empty one, which the caller must fill.
    fn history_mut(&mut self, position: usize) -> &mut History {
        let found = self.find_history(position).unwrap_or_else(|missing| {
            reserve_gradually(&mut self.histories, 1);
            self.histories.insert(missing, History::new(position, VersionTable::default()));
            missing
        });
        &mut self.histories[found]
    }

    /// Changes a version's location from `from` to `to`. The version belongs to the key at `position` and was written
    /// at `revision`. Returns false if there is no such version, or if its location is not `from`.
    pub(super) fn relocate(&mut self, position: usize, revision: Revision, from: Location, to: Location) -> bool {
        let found = self.versions(position).find(revision);
        let Some((number, version)) = found.filter(|(_, version)| version.location == from) else { return false };

        let moved = Version { location: to, ..version };
        match self.find_history(position) {
            Ok(found) if number < self.histories[found].len() => self.histories[found].set(number, moved),
            _ => self.newest.set(position, moved),
        }
        true
    }

    /// Removes the keys from `position` on and returns them as a new leaf.
    pub(super) fn split_off(&mut self, position: usize) -> Self {
        let newest = self.newest.copy(position..self.len());
        self.newest = self.newest.copy(0..position);

        let mut histories = self.histories.split_off(self.find_history(position).unwrap_or_else(|later| later));
        histories.iter_mut().for_each(|history| history.position -= position as u8);
        self.histories.shrink_to_fit();
        Self { keys: self.keys.split_off(position), newest, histories }
    }

    /// Appends the keys of the right neighbour.
    pub(super) fn append(&mut self, mut right: Self) {
        right.histories.iter_mut().for_each(|history| history.position += self.len() as u8);
        self.histories.reserve_exact(right.histories.len());
        self.histories.append(&mut right.histories);
        self.keys.append(&right.keys);
        self.newest.append(&right.newest);
    }

    /// Drops the `forgotten[i]` oldest versions of each key `i`, and removes the keys that have no version left. The
    /// call rebuilds the leaf and returns the old leaf, so that the caller can free its memory later.
    pub(super) fn forget(&mut self, forgotten: &[usize; LEAF_KEYS_MAX]) -> Self {
        let mut old = mem::take(self);
        let is_kept: [bool; LEAF_KEYS_MAX] =
            std::array::from_fn(|position| position < old.len() && forgotten[position] < old.versions(position).len());
        self.keys = old.keys.copy_kept(|position| is_kept[position]);
        self.newest = old.newest.copy_kept(|position| is_kept[position]);

        for history in &mut old.histories {
            let position = usize::from(history.position);
            if let Some(mut rest) = history.without(forgotten[position]) {
                rest.position = is_kept[..position].iter().filter(|&&is_kept| is_kept).count() as u8;
                self.histories.push(rest);
            }
        }
        self.histories.shrink_to_fit();
        old
    }

    /// Returns the heap memory of the leaf, in bytes.
    pub(super) fn heap_bytes(&self) -> usize {
        let older: usize = self.histories.iter().map(History::heap_bytes).sum();
        self.keys.heap_bytes() + self.newest.heap_bytes() + self.histories.capacity() * size_of::<History>() + older
    }
}
