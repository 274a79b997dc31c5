//! An index from keys to their watchers. A lookup costs O(log n), plus O(log n) for each watcher that it finds.

use super::range_tree::RangeTree;
use super::steps::step;
use crate::kv::range::{KeyRange, RangeEnd};
use bytes::Bytes;
use std::cmp::Ordering;
use std::collections::BTreeSet;

/// Identifies a watcher by its stream and its id within that stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Address {
    pub(super) stream: u64,
    pub(super) watch_id: i64,
}

impl Address {
    pub(super) const MIN: Self = Self { stream: 0, watch_id: i64::MIN };
    pub(super) const MAX: Self = Self { stream: u64::MAX, watch_id: i64::MAX };
}

impl Ord for Address {
    fn cmp(&self, other: &Self) -> Ordering {
        step();
        (self.stream, self.watch_id).cmp(&(other.stream, other.watch_id))
    }
}

impl PartialOrd for Address {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

/// A set of watchers, indexed by the key or range that each of them watches.
#[derive(Default)]
pub(super) struct Interests {
    singles: BTreeSet<(Bytes, Address)>,
    ranges: RangeTree,
}

impl Interests {
    pub(super) fn insert(&mut self, range: &KeyRange, address: Address) {
        match range.end {
            RangeEnd::Single => drop(self.singles.insert((range.start.clone(), address))),
            _ => self.ranges.insert(range, address),
        }
    }

    pub(super) fn remove(&mut self, range: &KeyRange, address: Address) {
        match range.end {
            RangeEnd::Single => drop(self.singles.remove(&(range.start.clone(), address))),
            _ => self.ranges.remove(range, address),
        }
    }

    /// Returns all watchers.
    pub(super) fn all(&self) -> Vec<Address> {
        let mut all: Vec<Address> = self.singles.iter().map(|(_, address)| *address).collect();
        self.ranges.visit_all(&mut |address| all.push(address));
        all
    }

    /// Calls `each` with every watcher of a key.
    pub(super) fn visit(&self, key: &Bytes, each: &mut dyn FnMut(Address)) {
        for (_, address) in self.singles.range((key.clone(), Address::MIN)..=(key.clone(), Address::MAX)) {
            step();
            each(*address);
        }
        self.ranges.visit(key, each);
    }
}
