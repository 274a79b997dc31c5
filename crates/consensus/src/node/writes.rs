//! Orders the writes to the log and the delivery of committed entries to the store.
//!
//! Log writes are asynchronous. This module tracks the writes in flight, and holds back the messages and entries that
//! depend on them.
//!
//! When a snapshot arrives from the leader, later entries are written to the log only after the store has installed the
//! snapshot. A membership change is applied only after a commit index that covers it is durable.

use super::node_core::NodeCore;
use crate::api::{CommittedEntry, Effect, HardState, Persist, SnapshotPoint};
use crate::proposals::BACKLOG_BYTES_MAX;
use crate::raft_adapter::{ENTRY_OVERHEAD_BYTES, ReadyBatch};
use crate::wal::Recovered;
use quorate_proto::quoratepb::{LogEntry, RaftMessage};
use quorate_store::store::Position;
use std::collections::VecDeque;

/// A member accepts no more log entries while more than this many bytes of entries wait for the disk.
const UNWRITTEN_BYTES_MAX: usize = 64 << 20;
/// A member accepts no more log entries while more than this many bytes of committed entries wait to be applied.
///
/// Most client commands are already refused at a lower limit, [`BACKLOG_BYTES_MAX`]. Lease renewals and revocations are
/// exempt from that lower limit, but not from this one.
const UNAPPLIED_BYTES_MAX: usize = BACKLOG_BYTES_MAX / 2 * 3;

/// A log write that is not durable yet.
struct Write {
    number: u64,
    /// Number of the newest `ReadyBatch` that waits for this write. When the write completes, the node tells Raft that this
    /// batch is durable.
    ready_number: u64,
    /// This member's term when the write was created. That term is on disk when the write completes.
    term: u64,
    /// Bytes of memory that the entries of this write take.
    bytes: usize,
    /// The data to write, or `None` once `release` has sent it to the disk. The data waits here while the store
    /// installs a snapshot.
    persist: Option<Persist>,
    /// Messages to send once this write is durable.
    messages: Vec<RaftMessage>,
}

impl Write {
    fn new(ready_number: u64, term: u64, persist: Persist, messages: Vec<RaftMessage>) -> Self {
        let cost = |entry: &LogEntry| entry.data.len() + entry.context.len() + ENTRY_OVERHEAD_BYTES;
        let bytes = persist.entries.iter().map(cost).sum();
        Self { number: persist.number, ready_number, term, bytes, persist: Some(persist), messages }
    }
}

/// Committed entries that must not be applied until a write is durable.
struct HeldEntries {
    write_number: u64,
    entries: Vec<CommittedEntry>,
}

/// The log with which a node starts.
pub(super) struct StartLog {
    /// Index of the entry before the first of `entries`.
    pub(super) start_index: u64,
    /// Term of the entry at `start_index`.
    pub(super) start_term: u64,
    pub(super) entries: Vec<LogEntry>,
    /// Whether the recovered log was discarded because it does not match the store.
    pub(super) is_replaced: bool,
}

/// The log writes in flight, and the messages and entries that wait for them.
#[derive(Default)]
pub(super) struct Writes {
    /// Log writes that are not durable yet, oldest first.
    pending: VecDeque<Write>,
    /// Bytes of memory that the entries in `pending` take.
    pending_bytes: usize,
    /// The sequence number of the newest log write.
    write_number: u64,
    /// The sequence number of the newest log write that is durable.
    write_persisted: u64,
    /// Raft's hard state (term, vote and commit index), if it has changed since the last log write. The next write must
    /// include it.
    hard_state_unwritten: Option<HardState>,
    /// The commit index at the previous tick. If the index has not changed since then, the cluster is idle, and
    /// `write_commit` writes the index to disk.
    commit_at_tick: u64,
    /// Raft's current term, vote and commit index. They may not be durable yet.
    hard_state: HardState,
    /// The newest term that is durable on this member's disk.
    durable_term: u64,
    /// Committed entries that are not passed to the store yet. A membership change waits here until this member's disk
    /// records that the change is committed; [`Self::dispatch_committed`] explains why. Later entries queue behind it.
    applies_held: VecDeque<HeldEntries>,
    /// The Raft snapshot that the store is installing.
    installing: Option<SnapshotPoint>,
}

impl Writes {
    /// Starts from the hard state on disk. If the log was replaced by an empty one, the first write records `new_start`.
    pub(super) fn new(hard_state: HardState, new_start: Option<SnapshotPoint>) -> Self {
        let mut pending = VecDeque::new();
        if new_start.is_some() {
            let persist = Persist { number: 1, hard_state: Some(hard_state), entries: Vec::new(), snapshot: new_start };
            pending.push_back(Write::new(0, hard_state.term, persist, Vec::new()));
        }

        Self {
            write_number: pending.len() as u64,
            pending,
            commit_at_tick: hard_state.commit,
            hard_state,
            durable_term: hard_state.term,
            ..Self::default()
        }
    }

    /// Returns whether the disk or the store lags so much that more log entries would only fill memory. The member then
    /// accepts no new entries. This cannot deadlock, because the disk and the store catch up without new entries.
    ///
    /// A corrupt store does not count as lagging. It applies nothing until it is replaced, but the quorum may need this member to
    /// keep acknowledging entries. [`crate::apply`] limits the memory of the entries that pile up meanwhile.
    pub(super) fn is_overloaded(&self, core: &NodeCore) -> bool {
        let is_store_behind = core.proposals.unapplied_bytes() > UNAPPLIED_BYTES_MAX && !core.is_store_quarantined;
        self.pending_bytes > UNWRITTEN_BYTES_MAX || is_store_behind
    }

    /// Starts the log write that a batch of Raft's output needs, if any. Returns the messages that may be sent at once.
    pub(super) fn write_ready(
        &mut self,
        core: &mut NodeCore,
        mut ready: ReadyBatch,
        changes_members: bool,
    ) -> Vec<RaftMessage> {
        if let Some(hard_state) = ready.hard_state {
            self.hard_state = hard_state;
            self.hard_state_unwritten = Some(hard_state);
        }

        if self.must_hold_messages(core, changes_members) {
            ready.messages_persisted.splice(..0, std::mem::take(&mut ready.messages));
        }

        // Force a write of the commit index if a membership change was committed. The change may be applied only after
        // that index is on disk; `dispatch_committed` explains why.
        if changes_members {
            self.hard_state_unwritten = Some(self.hard_state);
        }
        if ready.must_sync || changes_members {
            self.write_number += 1;
            if let Some(point) = &ready.snapshot {
                // The store must apply the entries in `applies_held` before it installs the snapshot, so release them
                // now. They were waiting for the commit index to reach the disk, so that a crash could not undo them.
                // The snapshot gives the same protection: it includes these entries, and is durable once installed.
                let held = self.applies_held.drain(..).map(|held| Effect::Apply(held.entries));
                core.effects.extend(held);
                core.proposals.skipped_entries(point.index);
                self.installing = Some(point.clone());
                core.effects.push(Effect::InstallSnapshot(point.clone()));
            }
            let persist = Persist {
                number: self.write_number,
                hard_state: self.hard_state_unwritten.take(),
                entries: ready.entries,
                snapshot: ready.snapshot,
            };
            let write = Write::new(ready.number, self.hard_state.term, persist, ready.messages_persisted);
            self.pending_bytes += write.bytes;
            self.pending.push_back(write);
            self.release(core);
        } else if let Some(last) = self.pending.back_mut() {
            // This batch of Raft's output has nothing to write. But its `messages_persisted` may be sent only when all
            // earlier writes are durable, so attach them to the newest write.
            last.ready_number = ready.number;
            last.messages.extend(ready.messages_persisted);
        } else {
            core.raft.persisted(ready.number);
            ready.messages.splice(..0, ready.messages_persisted);
        }
        ready.messages
    }

    /// Returns whether this leader must delay its messages until its writes are durable.
    ///
    /// Normally a leader sends its messages at once. The two exceptions below apply to a leader that is the only voter.
    /// If such a leader loses unsynced state in a crash, no other voter can restore that state.
    fn must_hold_messages(&self, core: &NodeCore, changes_members: bool) -> bool {
        // A sole voter becomes the leader before its new term is on disk. Suppose that it sends entries to a learner
        // and then crashes. After the restart it is elected in the same term again, and may send the learner different
        // entries with the same index and term.
        let is_term_unwritten = self.durable_term < self.hard_state.term;

        // Suppose that this leader has just committed the removal of the only other voter. If that voter learns of its
        // removal, it shuts down for good. If this leader then crashes before the commit index is on disk, it restarts
        // with the old membership and waits forever for the removed voter's vote.
        let is_change_unwritten = changes_members || !self.applies_held.is_empty();

        core.raft.is_leader() && (is_term_unwritten || (is_change_unwritten && core.raft.is_sole_voter()))
    }

    /// Writes the commit index to disk if the index has not changed for a tick. Normally the index is written with the
    /// next entry, but an idle cluster has no next entry.
    ///
    /// This write matters if all members crash and only one restarts. That member has no leader to ask, so it can apply
    /// entries only up to the commit index on its disk.
    pub(super) fn write_commit(&mut self, core: &mut NodeCore) {
        let commit = std::mem::replace(&mut self.commit_at_tick, self.hard_state.commit);
        if commit != self.hard_state.commit || !self.pending.is_empty() || self.installing.is_some() {
            return;
        }
        let Some(hard_state) = self.hard_state_unwritten.take() else { return };

        // No message or entry waits for this write, so it is not tracked in `pending`.
        self.write_number += 1;
        let number = self.write_number;
        let persist = Persist { number, hard_state: Some(hard_state), entries: Vec::new(), snapshot: None };
        core.effects.push(Effect::Persist(persist));
    }

    /// Passes committed entries to the store. A membership change, and every entry after it, waits until the commit
    /// index is durable on this member.
    ///
    /// The wait prevents this sequence: Member A applies the removal of member B. B learns of that and shuts down for
    /// good. A crashes before its commit index is on disk, and restarts with B still among the voters. A may now wait
    /// forever for B's vote.
    pub(super) fn dispatch_committed(
        &mut self,
        core: &mut NodeCore,
        entries: Vec<CommittedEntry>,
        changes_members: bool,
    ) {
        if changes_members {
            self.applies_held.push_back(HeldEntries { write_number: self.write_number, entries });
        } else if let Some(&HeldEntries { write_number, .. }) = self.applies_held.back() {
            self.applies_held.push_back(HeldEntries { write_number, entries });
        } else {
            core.effects.push(Effect::Apply(entries));
        }
    }

    /// Sends the pending log writes to the disk, as `Effect::Persist`. Does nothing while the store is installing a
    /// snapshot.
    pub(super) fn release(&mut self, core: &mut NodeCore) {
        if self.installing.is_some() {
            return;
        }
        for write in &mut self.pending {
            if let Some(persist) = write.persist.take() {
                core.effects.push(Effect::Persist(persist));
            }
        }
    }

    /// Completes the writes up to `number`, and releases the entries that waited for them. Returns the messages that
    /// waited, or `None` if no pending write was completed.
    pub(super) fn persisted(&mut self, core: &mut NodeCore, number: u64) -> Option<Vec<RaftMessage>> {
        self.write_persisted = number;
        let mut messages = Vec::new();
        let mut ready_number = None;
        while self.pending.front().is_some_and(|write| write.number <= number)
            && let Some(write) = self.pending.pop_front()
        {
            assert!(write.persist.is_none(), "write {} was never handed out", write.number);
            self.pending_bytes -= write.bytes;
            self.durable_term = self.durable_term.max(write.term);
            ready_number = Some(write.ready_number);
            messages.extend(write.messages);
        }
        debug_assert!(!self.pending.is_empty() || self.pending_bytes == 0, "only writes in flight count as unwritten");

        while self.applies_held.front().is_some_and(|held| held.write_number <= number)
            && let Some(HeldEntries { entries, .. }) = self.applies_held.pop_front()
        {
            core.effects.push(Effect::Apply(entries));
        }

        core.raft.persisted(ready_number?);
        // Report the store's applied index to Raft again. `RaftAdapter::applied` caps the index at the last durable
        // entry, and more entries have just become durable.
        core.raft.applied(core.applied);
        Some(messages)
    }

    /// Records that the store has installed the Raft snapshot at `point`.
    pub(super) fn installed(&mut self, point: &SnapshotPoint) {
        let expected = self.installing.take();
        assert_eq!(Some(point.index), expected.map(|point| point.index), "only the accepted snapshot is installed");
    }

    /// Returns whether the store is installing a Raft snapshot.
    pub(super) fn is_installing(&self) -> bool {
        self.installing.is_some()
    }

    /// Returns whether a write waits for the disk.
    pub(super) fn is_writing(&self) -> bool {
        !self.pending.is_empty()
    }

    /// Returns the sequence number of the newest durable write.
    pub(super) fn durable_number(&self) -> u64 {
        self.write_persisted
    }

    /// Returns the newest term that is on this member's disk.
    pub(super) fn durable_term(&self) -> u64 {
        self.durable_term
    }
}

/// Returns the log that the node starts with. Normally this is `log`, which was recovered from disk.
///
/// If `log` lacks the store's last applied entry, the result is an empty log that starts after that entry. This happens
/// when the store installed a snapshot, and the member crashed before it recorded the snapshot in the log.
pub(super) fn log_of_store(log: Recovered, store: &Position) -> StartLog {
    assert!(
        log.start.index <= store.applied_index,
        "the log begins behind {}, the store has applied {} only: files are missing",
        log.start.index,
        store.applied_index
    );

    if log.term_at(store.applied_index) == Some(store.applied_term) {
        StartLog { start_index: log.start.index, start_term: log.start.term, entries: log.entries, is_replaced: false }
    } else {
        StartLog {
            start_index: store.applied_index,
            start_term: store.applied_term,
            entries: Vec::new(),
            is_replaced: true,
        }
    }
}
