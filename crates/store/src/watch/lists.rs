//! The stages of a watcher, and the hub's lists of the watchers at each stage.
//!
//! A watcher is either synced (it gets events as they are published) or waits for history in one of several ways. Its
//! [`Stage`] decides which list holds it, and it is in at most one list.

use super::interests::{Address, Interests};
use super::range_tree::RangeTree;
use crate::kv::range::KeyRange;
use std::collections::BTreeSet;

/// The state of a watcher. Where a variant holds a revision, it is the next revision that the watcher needs. `ticket`
/// orders waiting watchers by arrival: the watcher with the lowest `ticket` is served first.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Stage {
    /// The watcher gets events as they are published.
    Synced,
    /// The watcher has just fallen behind, because a limit kept a new event out of its stream's queue (`OfferResult::Full`).
    /// The watcher stays in `Lists::synced` until `Registry::sweep` schedules a read of the history that it missed.
    FellBehind(i64),
    /// The watcher waits in a FIFO queue (`Lists::near`) for its history to be read. A watcher gets this stage instead
    /// of `Far` in any of these cases:
    ///
    /// - It is only slightly behind.
    /// - It watches a single key.
    /// - It matched many of the records in its last read.
    /// - It has just left `Parked`.
    Near { from: i64, ticket: u64 },
    /// The watcher is far behind. Such watchers share one scan of the log. This watcher waits for a scan to start, or
    /// for the running scan to reach the revision that it needs.
    Far(i64),
    /// The watcher gets its events from the running scan of the log, which all far-behind watchers share.
    Scanning,
    /// The watcher waits for room in its stream's queue. It is listed in `Stream::parked`.
    Parked { from: i64, ticket: u64 },
    /// The next record that the watcher needs cannot be read from disk. The watcher waits until the record is repaired.
    Stuck(i64),
    /// The watcher gets no more events. If the hub ended it, an `Item::End` in its stream's queue tells the client why.
    Ended,
}

impl Stage {
    /// Returns whether the watcher still needs events that have already been published.
    pub(super) fn is_behind(self) -> bool {
        !matches!(self, Self::Synced | Self::Ended)
    }
}

/// The watchers of a hub, grouped by stage.
#[derive(Default)]
pub(super) struct Lists {
    pub(super) synced: Interests,
    /// Watchers at `Stage::Near`, in order of arrival.
    pub(super) near: BTreeSet<(u64, Address)>,
    /// Watchers at `Stage::Far`, ordered by the next revision that they need. They wait to join a scan of the log.
    pub(super) far: BTreeSet<(i64, Address)>,
    pub(super) stuck: BTreeSet<Address>,
    /// Watchers that get their events from the shared scan of the log.
    pub(super) scanning: RangeTree,
    /// Number of watchers at `Stage::Parked`. Their streams list them.
    pub(super) parked: usize,
}

impl Lists {
    /// Returns whether any watcher waits for history, or will when its stream's queue has room.
    pub(super) fn need_history(&self) -> bool {
        self.parked > 0 || !self.near.is_empty() || !self.far.is_empty() || !self.scanning.is_empty()
    }

    /// Adds a watcher to the list for `stage`.
    pub(super) fn enter(&mut self, range: &KeyRange, address: Address, stage: Stage) {
        match stage {
            Stage::Synced | Stage::FellBehind(_) => self.synced.insert(range, address),
            Stage::Near { ticket, .. } => drop(self.near.insert((ticket, address))),
            Stage::Far(from) => drop(self.far.insert((from, address))),
            Stage::Scanning => self.scanning.insert(range, address),
            Stage::Stuck(_) => drop(self.stuck.insert(address)),
            Stage::Parked { .. } => self.parked += 1,
            Stage::Ended => {}
        }
    }

    /// Removes a watcher from the list for `stage`. The shared scan may have taken it from its list already.
    pub(super) fn leave(&mut self, range: &KeyRange, address: Address, stage: Stage) {
        match stage {
            Stage::Synced | Stage::FellBehind(_) => self.synced.remove(range, address),
            Stage::Near { ticket, .. } => drop(self.near.remove(&(ticket, address))),
            Stage::Far(from) => drop(self.far.remove(&(from, address))),
            Stage::Scanning => self.scanning.remove(range, address),
            Stage::Stuck(_) => drop(self.stuck.remove(&address)),
            Stage::Parked { .. } => self.parked -= 1,
            Stage::Ended => {}
        }
    }
}
