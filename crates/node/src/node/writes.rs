//! Orders the writes to the log and the delivery of committed entries to the store.
//!
//! Log writes are asynchronous. This module tracks the writes in flight, and holds back the messages and entries that
//! depend on them. It also decides how much of the log stays in memory and on disk.
//!
//! When a snapshot arrives from the leader, later entries are written to the log only after the store has installed the
//! snapshot. A membership change is applied only after a commit index that covers it is durable.

use super::Node;
use crate::api::{CommittedEntry, Effect, Payload, Persist};
use crate::consensus::{ENTRY_OVERHEAD_BYTES, Round};
use crate::proposals::BACKLOG_BYTES_MAX;
use crate::wal::Recovered;
use quorate_proto::quoratepb::{LogEntry, RaftMessage};
use quorate_store::store::Position;

/// While a follower catches up from a snapshot, the leader's log in memory may grow to this multiple of
/// `log_bytes_max`. The follower needs all entries that are appended during the transfer. Without the extra room, the
/// leader could drop them too early, and the follower would need one snapshot after another.
const CATCH_UP_FACTOR: usize = 32;
/// A member accepts no more log entries while more than this many bytes of entries wait for the disk.
const UNWRITTEN_BYTES_MAX: usize = 64 << 20;
/// A member accepts no more log entries while more than this many bytes of committed entries wait to be applied.
///
/// Most client commands are already refused at a lower limit, [`BACKLOG_BYTES_MAX`]. Lease renewals and revocations are
/// exempt from that lower limit, but not from this one.
const UNAPPLIED_BYTES_MAX: usize = BACKLOG_BYTES_MAX / 2 * 3;

/// A log write that is not durable yet.
pub(super) struct Write {
    number: u64,
    /// Number of the newest `Round` that waits for this write. A `Round` is one batch of Raft's output (a `Ready` in
    /// the `raft` crate). When the write completes, the node tells Raft that this round is durable.
    pub(super) round: u64,
    /// This member's term when the write was created. That term is on disk when the write completes.
    term: u64,
    /// Bytes of memory that the entries of this write take.
    bytes: usize,
    /// The data to write, or `None` once `release_writes` has sent it to the disk. The data waits here while the store
    /// installs a snapshot.
    pub(super) persist: Option<Persist>,
    /// Messages to send once this write is durable.
    messages: Vec<RaftMessage>,
}

impl Write {
    pub(super) fn new(round: u64, term: u64, persist: Persist, messages: Vec<RaftMessage>) -> Self {
        let cost = |entry: &LogEntry| entry.data.len() + entry.context.len() + ENTRY_OVERHEAD_BYTES;
        let bytes = persist.entries.iter().map(cost).sum();
        Self { number: persist.number, round, term, bytes, persist: Some(persist), messages }
    }
}

/// Committed entries that must not be applied until a write is durable.
pub(super) struct HeldEntries {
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

impl Node {
    /// Returns whether the disk or the store lags so much that more log entries would only fill memory. The member then
    /// accepts no new entries. This cannot deadlock, because the disk and the store catch up without new entries.
    ///
    /// A broken store does not count as lagging. It applies nothing until it is replaced, but the quorum may need this
    /// member to keep acknowledging entries. [`crate::apply`] limits the memory of the entries that pile up meanwhile.
    pub(super) fn is_overloaded(&self) -> bool {
        let is_store_behind = self.proposals.unapplied_bytes() > UNAPPLIED_BYTES_MAX && !self.is_store_broken();
        self.writes_bytes > UNWRITTEN_BYTES_MAX || is_store_behind
    }

    /// Turns one round of Raft's output into effects: confirmed reads, a log write, messages, and entries to apply.
    pub(super) fn carry_out(&mut self, mut round: Round) {
        for (context, index) in &round.reads {
            self.read_round_ended(context, *index);
        }

        if let Some(hard_state) = round.hard_state {
            self.hard_state = hard_state;
            self.hard_state_unwritten = Some(hard_state);
        }

        let changes_members = round.committed.iter().any(|entry| matches!(entry.payload, Payload::Members { .. }));
        if self.must_hold_messages(changes_members) {
            round.messages_persisted.splice(..0, std::mem::take(&mut round.messages));
        }

        // Force a write of the commit index if a membership change was committed. The change may be applied only after
        // that index is on disk; `hand_out` explains why.
        if changes_members {
            self.hard_state_unwritten = Some(self.hard_state);
        }
        if round.must_sync || changes_members {
            self.write_number += 1;
            if let Some(point) = &round.snapshot {
                // The store must apply the entries in `applies_held` before it installs the snapshot, so release them
                // now. They were waiting for the commit index to reach the disk, so that a crash could not undo them.
                // The snapshot gives the same protection: it includes these entries, and is durable once installed.
                let held = self.applies_held.drain(..).map(|held| Effect::Apply(held.entries));
                self.effects.extend(held);
                self.proposals.skipped_entries(point.index);
                self.installing = Some(point.clone());
                self.effects.push(Effect::InstallSnapshot(point.clone()));
            }
            let persist = Persist {
                number: self.write_number,
                hard_state: self.hard_state_unwritten.take(),
                entries: round.entries,
                snapshot: round.snapshot,
            };
            let write = Write::new(round.number, self.hard_state.term, persist, round.messages_persisted);
            self.writes_bytes += write.bytes;
            self.writes.push_back(write);
            self.release_writes();
        } else if let Some(last) = self.writes.back_mut() {
            // This round of Raft's output has nothing to write. But its `messages_persisted` may be sent only when all
            // earlier writes are durable, so attach them to the newest write.
            last.round = round.number;
            last.messages.extend(round.messages_persisted);
        } else {
            self.consensus.persisted(round.number);
            self.send(round.messages_persisted);
        }
        self.send(round.messages);

        if !round.committed.is_empty() {
            for entry in &round.committed {
                self.proposals.committed_entry(entry.index, entry.term);
                match &entry.payload {
                    Payload::Commands(batch) => {
                        if self.proposals.committed(entry.index, batch) {
                            self.state_changes(entry.index);
                        }
                    }
                    Payload::Members { change, .. } => {
                        self.change_committed(change);
                        self.state_changes(entry.index);
                    }
                    Payload::Empty => {}
                }
            }
            self.hand_out(round.committed, changes_members);
        }
    }

    /// Returns whether this leader must delay its messages until its writes are durable.
    ///
    /// Normally a leader sends its messages at once. The two exceptions below apply to a leader that is the only voter.
    /// If such a leader loses unsynced state in a crash, no other voter can restore that state.
    fn must_hold_messages(&self, changes_members: bool) -> bool {
        // A sole voter becomes the leader before its new term is on disk. Suppose that it sends entries to a learner
        // and then crashes. After the restart it is elected in the same term again, and may send the learner different
        // entries with the same index and term.
        let is_term_unwritten = self.durable_term < self.hard_state.term;

        // Suppose that this leader has just committed the removal of the only other voter. If that voter learns of its
        // removal, it shuts down for good. If this leader then crashes before the commit index is on disk, it restarts
        // with the old membership and waits forever for the removed voter's vote.
        let is_change_unwritten = changes_members || !self.applies_held.is_empty();

        self.consensus.is_leader() && (is_term_unwritten || (is_change_unwritten && self.consensus.is_sole_voter()))
    }

    /// Writes the commit index to disk if the index has not changed for a tick. Normally the index is written with the
    /// next entry, but an idle cluster has no next entry.
    ///
    /// This write matters if all members crash and only one restarts. That member has no leader to ask, so it can apply
    /// entries only up to the commit index on its disk.
    pub(super) fn write_commit(&mut self) {
        let commit = std::mem::replace(&mut self.commit_at_tick, self.hard_state.commit);
        if commit != self.hard_state.commit || !self.writes.is_empty() || self.installing.is_some() {
            return;
        }
        let Some(hard_state) = self.hard_state_unwritten.take() else { return };

        // No message or entry waits for this write, so it is not tracked in `writes`.
        self.write_number += 1;
        let number = self.write_number;
        let persist = Persist { number, hard_state: Some(hard_state), entries: Vec::new(), snapshot: None };
        self.effects.push(Effect::Persist(persist));
    }

    /// Passes committed entries to the store. A membership change, and every entry after it, waits until the commit
    /// index is durable on this member.
    ///
    /// The wait prevents this sequence: Member A applies the removal of member B. B learns of that and shuts down for
    /// good. A crashes before its commit index is on disk, and restarts with B still among the voters. A may now wait
    /// forever for B's vote.
    fn hand_out(&mut self, entries: Vec<CommittedEntry>, changes_members: bool) {
        if changes_members {
            self.applies_held.push_back(HeldEntries { write_number: self.write_number, entries });
        } else if let Some(&HeldEntries { write_number, .. }) = self.applies_held.back() {
            self.applies_held.push_back(HeldEntries { write_number, entries });
        } else {
            self.effects.push(Effect::Apply(entries));
        }
    }

    /// Sends the pending log writes to the disk, as `Effect::Persist`. Does nothing while the store is installing a
    /// snapshot.
    pub(super) fn release_writes(&mut self) {
        if self.installing.is_some() {
            return;
        }
        for write in &mut self.writes {
            if let Some(persist) = write.persist.take() {
                self.effects.push(Effect::Persist(persist));
            }
        }
    }

    /// Completes the writes up to `number`, and releases the messages and entries that waited for them.
    pub(super) fn persisted(&mut self, number: u64) {
        self.write_persisted = number;
        let mut messages = Vec::new();
        let mut round = None;
        while self.writes.front().is_some_and(|write| write.number <= number)
            && let Some(write) = self.writes.pop_front()
        {
            assert!(write.persist.is_none(), "write {} was never handed out", write.number);
            self.writes_bytes -= write.bytes;
            self.durable_term = self.durable_term.max(write.term);
            round = Some(write.round);
            messages.extend(write.messages);
        }
        debug_assert!(!self.writes.is_empty() || self.writes_bytes == 0, "only writes in flight count as unwritten");

        while self.applies_held.front().is_some_and(|held| held.write_number <= number)
            && let Some(HeldEntries { entries, .. }) = self.applies_held.pop_front()
        {
            self.effects.push(Effect::Apply(entries));
        }

        let Some(round) = round else { return };
        self.consensus.persisted(round);
        // Report the store's applied index to Raft again. `Consensus::applied` caps the index at the last durable
        // entry, and more entries have just become durable.
        self.consensus.applied(self.applied);
        let persisted = self.consensus.persisted_index();
        while self.batches_unpersisted.front().is_some_and(|&index| index <= persisted) {
            self.batches_unpersisted.pop_front();
        }
        self.send(messages);
    }

    /// Drops the oldest applied entries from the log in memory, until the remaining applied entries fit into
    /// `log_bytes_max`.
    ///
    /// Entries that a follower needs after a snapshot are kept longer. They are dropped only if the applied entries
    /// exceed [`CATCH_UP_FACTOR`] times that limit.
    pub(super) fn trim(&mut self) {
        let pinned = self.snapshots.pins.values().map(|pin| pin.index);
        let keep_after = pinned.chain(self.snapshots.built.map(|built| built.index)).min();
        self.consensus.trim(self.config.log_bytes_max, keep_after.unwrap_or(u64::MAX));
        self.consensus.trim(self.config.log_bytes_max.saturating_mul(CATCH_UP_FACTOR), u64::MAX);
    }

    /// Unpins the log entries that followers no longer need for catching up from a snapshot. Runs once per tick.
    ///
    /// A follower that was sent a snapshot needs the entries after it, so a `Pin` keeps `trim` from dropping them. The
    /// pin is removed when the follower has caught up, has left the cluster, or has been silent for two election
    /// timeouts.
    ///
    /// A newly built snapshot may not have been sent to any follower yet. The entries after it are kept for two
    /// election timeouts.
    pub(super) fn unpin_snapshots(&mut self) {
        let consensus = &self.consensus;
        let ticks = self.ticks;
        let keep_ticks = 2 * self.config.election_ticks as u64;
        let committed = std::mem::replace(&mut self.snapshots.committed, consensus.commit());
        self.snapshots.pins.retain(|&to, pin| {
            let Some(matched) = consensus.matched(to) else { return false };
            if consensus.is_active(to) {
                pin.heard = ticks;
            }
            pin.index = pin.index.max(matched);
            matched < committed && ticks <= pin.heard + keep_ticks
        });
        self.snapshots.built.take_if(|built| ticks > built.tick + keep_ticks);
    }

    /// Lets the write-ahead log delete old entries from disk. An entry may go once the store's checkpoint includes it
    /// and the log in memory has dropped it.
    pub(super) fn truncate_log(&mut self) {
        let up_to = self.checkpointed.min(self.consensus.first_index() - 1);
        if up_to > self.truncated {
            self.truncated = up_to;
            self.effects.push(Effect::TruncateLog { up_to });
        }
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
