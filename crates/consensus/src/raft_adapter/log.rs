//! The newest part of the log, kept in memory. Raft reads all entries from here, including those for lagging followers.
//!
//! Raft never reads entries back from the disk: a follower that needs older entries gets a snapshot. This log holds
//! every entry that is not applied yet, whether or not it is durable. It also keeps the term of the entry just before
//! its first one, which Raft needs to compare logs.

use crate::api::{HardState, SnapshotPoint};
use crate::raft_adapter::convert::{conf_state_to_raft, snapshot_to_raft};
use quorate_proto::quoratepb::ConfState;
use raft::eraftpb::{Entry, Snapshot};
use raft::{GetEntriesContext, RaftState, Storage, StorageError};
use std::cell::Cell;
use std::collections::VecDeque;

/// Memory that an entry takes in addition to its data, in bytes.
pub(crate) const ENTRY_OVERHEAD_BYTES: usize = 160;
/// A log with room for this many entries keeps it.
const SLOTS_KEPT: usize = 1 << 17;

/// The part of the log that is in memory. It implements Raft's `Storage`.
pub(crate) struct MemoryLog {
    /// Raft's state at startup. Raft reads it once.
    initial: (HardState, ConfState),
    /// Index of the entry just before `entries`.
    start_index: u64,
    /// Term of the entry at `start_index`.
    start_term: u64,
    entries: VecDeque<Entry>,
    /// Index of the last applied entry. Entries up to this index may be dropped.
    applied: u64,
    /// For `start_index` and each later index up to `applied`: the memory of all entries up to it, from an arbitrary base.
    applied_sums: VecDeque<u64>,
    /// The newest snapshot that can be sent.
    snapshot: Option<SnapshotPoint>,
    /// Whether a follower needs a newer snapshot than `snapshot`.
    snapshot_wanted: Cell<bool>,
}

impl MemoryLog {
    /// Creates a log whose `entries` follow the entry with `start_index` and `start_term`.
    pub(crate) fn new(
        hard_state: HardState,
        conf_state: ConfState,
        (start_index, start_term): (u64, u64),
        entries: VecDeque<Entry>,
        applied: u64,
    ) -> Self {
        let mut log = Self {
            initial: (hard_state, conf_state),
            start_index,
            start_term,
            entries,
            applied: start_index,
            applied_sums: VecDeque::from([0]),
            snapshot: None,
            snapshot_wanted: Cell::new(false),
        };
        log.set_applied(applied);
        log
    }

    /// Returns the index of the first entry that can be read.
    pub(crate) fn first(&self) -> u64 {
        self.start_index + 1
    }

    /// Returns the index of the last entry.
    pub(crate) fn last(&self) -> u64 {
        self.start_index + self.entries.len() as u64
    }

    /// Appends entries. They replace all existing entries from the index of the first new entry on.
    pub(crate) fn append(&mut self, entries: &[Entry]) {
        let Some(first) = entries.first() else { return };
        assert!(first.index > self.applied, "entry {} would replace an applied one", first.index);
        assert!(first.index <= self.last() + 1, "entry {} leaves a gap behind {}", first.index, self.last());
        self.entries.truncate((first.index - self.first()) as usize);
        self.entries.extend(entries.iter().cloned());
    }

    /// Drops all entries and restarts the log after a snapshot at `index` and `term`.
    pub(crate) fn reset(&mut self, index: u64, term: u64) {
        self.entries.clear();
        self.start_index = index;
        self.start_term = term;
        self.applied = index;
        self.applied_sums = VecDeque::from([0]);
    }

    /// Records that the store has applied all entries up to `index`.
    pub(crate) fn set_applied(&mut self, index: u64) {
        while self.applied < index {
            self.applied += 1;
            let position = (self.applied - self.first()) as usize;
            let bytes = self.entries.get(position).map_or(0, entry_bytes);
            self.applied_sums.push_back(self.applied_sum() + bytes as u64);
        }
    }

    fn applied_sum(&self) -> u64 {
        self.applied_sums.back().copied().unwrap_or(0)
    }

    /// Returns the index up to which entries must be dropped for the applied ones to fit into `bytes_max`.
    pub(crate) fn index_beyond(&self, bytes_max: usize) -> u64 {
        let is_beyond = |sum: &u64| self.applied_sum() - sum > bytes_max as u64;
        self.start_index + self.applied_sums.partition_point(is_beyond) as u64
    }

    /// Returns the size of an entry's data, or 0 if the log lacks that entry.
    pub(crate) fn data_bytes(&self, index: u64) -> usize {
        let entry = index.checked_sub(self.first()).and_then(|position| self.entries.get(position as usize));
        entry.map_or(0, |entry| entry.data.len())
    }

    /// Drops the oldest applied entries until the remaining applied entries take at most `bytes_max`. Entries with an
    /// index above `keep_after` are kept even if they exceed that size.
    pub(crate) fn trim(&mut self, bytes_max: usize, keep_after: u64) {
        while self.applied_sum() - self.applied_sums[0] > bytes_max as u64 && self.start_index < keep_after {
            let Some(entry) = self.entries.pop_front() else { break };
            self.applied_sums.pop_front();
            self.start_index = entry.index;
            self.start_term = entry.term;
        }

        // A follower that was far behind must not leave its memory behind.
        if self.entries.capacity() > SLOTS_KEPT.max(4 * self.entries.len()) {
            self.entries.shrink_to_fit();
            self.applied_sums.shrink_to_fit();
        }
    }

    /// Records a newly built snapshot, which Raft may send to followers that need entries older than this log.
    pub(crate) fn offer_snapshot(&mut self, point: SnapshotPoint) {
        self.snapshot_wanted.set(false);
        self.snapshot = Some(point);
    }

    /// Forgets the snapshot at `index`, so that Raft does not send it to followers any more.
    pub(crate) fn withdraw_snapshot(&mut self, index: u64) {
        self.snapshot.take_if(|point| point.index == index);
    }

    /// Returns whether a new snapshot must be built, because Raft needed one for a follower and found no suitable one.
    /// Resets the `snapshot_wanted` flag.
    pub(crate) fn take_snapshot_wanted(&self) -> bool {
        self.snapshot_wanted.take()
    }
}

fn entry_bytes(entry: &Entry) -> usize {
    entry.data.len() + entry.context.len() + ENTRY_OVERHEAD_BYTES
}

impl Storage for MemoryLog {
    fn initial_state(&self) -> raft::Result<RaftState> {
        let (HardState { term, vote, commit }, ref conf_state) = self.initial;
        let hard_state = raft::eraftpb::HardState { term, vote, commit, ..Default::default() };
        Ok(RaftState::new(hard_state, conf_state_to_raft(conf_state)))
    }

    fn entries(
        &self,
        low: u64,
        high: u64,
        max_size: impl Into<Option<u64>>,
        _context: GetEntriesContext,
    ) -> raft::Result<Vec<Entry>> {
        if low < self.first() {
            return Err(raft::Error::Store(StorageError::Compacted));
        }
        assert!(high <= self.last() + 1, "entries up to {high} asked for, the last one is {}", self.last());

        let bytes_max = max_size.into().unwrap_or(u64::MAX);
        let mut found = Vec::new();
        let mut bytes = 0u64;
        for index in low..high {
            let entry = &self.entries[(index - self.first()) as usize];
            bytes += (entry.data.len() + entry.context.len()) as u64;
            if !found.is_empty() && bytes > bytes_max {
                break;
            }
            found.push(entry.clone());
        }
        Ok(found)
    }

    fn term(&self, index: u64) -> raft::Result<u64> {
        if index == self.start_index {
            return Ok(self.start_term);
        }
        if index < self.start_index {
            return Err(raft::Error::Store(StorageError::Compacted));
        }
        match self.entries.get((index - self.first()) as usize) {
            Some(entry) => Ok(entry.term),
            None => Err(raft::Error::Store(StorageError::Unavailable)),
        }
    }

    fn first_index(&self) -> raft::Result<u64> {
        Ok(self.first())
    }

    fn last_index(&self) -> raft::Result<u64> {
        Ok(self.last())
    }

    fn snapshot(&self, request_index: u64, to: u64) -> raft::Result<Snapshot> {
        // The snapshot's configuration must list the receiver, or the receiver would refuse it. A member that joined
        // after the snapshot was built therefore needs a newer one.
        let names_receiver = |point: &SnapshotPoint| {
            let ConfState { voters, learners, voters_outgoing, .. } = &point.conf_state;
            [voters, learners, voters_outgoing].iter().any(|list| list.contains(&to))
        };
        match &self.snapshot {
            Some(point) if point.index >= request_index && point.index >= self.start_index && names_receiver(point) => {
                Ok(snapshot_to_raft(point))
            }
            _ => {
                self.snapshot_wanted.set(true);
                Err(raft::Error::Store(StorageError::SnapshotTemporarilyUnavailable))
            }
        }
    }
}
