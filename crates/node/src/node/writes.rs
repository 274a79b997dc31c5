//! What goes to the disk and to the store, and in which order.
//!
//! Owns the writes on their way, the messages that wait for them, the entries that wait to be applied, and how much of
//! the log stays in memory and on disk. Invariants: nothing is written behind a snapshot before the store has become it;
//! a change of members is applied only when it is durably known as committed.

use super::Node;
use crate::api::{CommittedEntry, Effect, Payload, Persist};
use crate::consensus::{ENTRY_OVERHEAD_BYTES, Round};
use crate::proposals::BACKLOG_BYTES_MAX;
use crate::wal::Recovered;
use quorate_proto::quoratepb::{LogEntry, RaftMessage};
use quorate_store::store::Position;

/// While a follower catches up from a snapshot, the log in memory may grow to this multiple of its bound: else what is written
/// meanwhile would be gone when it is done, and it would need another one, for ever.
const CATCH_UP_FACTOR: usize = 32;
/// Entries that wait for the disk at the most, bytes: beyond, a member takes no more of them.
const UNWRITTEN_BYTES_MAX: usize = 64 << 20;
/// Committed entries that wait for the store at the most, bytes. More than the bound beyond which clients are refused, so that
/// leases can be renewed meanwhile.
const UNAPPLIED_BYTES_MAX: usize = BACKLOG_BYTES_MAX / 2 * 3;

/// A write on its way.
pub(super) struct Write {
    number: u64,
    /// Raft's newest round that is durable with it.
    pub(super) round: u64,
    /// The term that is durable with it.
    term: u64,
    /// Memory that its entries take, bytes.
    bytes: usize,
    /// Not handed out yet, because the store must become a snapshot first.
    pub(super) persist: Option<Persist>,
    /// Go out when it is durable.
    messages: Vec<RaftMessage>,
}

impl Write {
    pub(super) fn new(round: u64, term: u64, persist: Persist, messages: Vec<RaftMessage>) -> Self {
        let cost = |entry: &LogEntry| entry.data.len() + entry.context.len() + ENTRY_OVERHEAD_BYTES;
        let bytes = persist.entries.iter().map(cost).sum();
        Self { number: persist.number, round, term, bytes, persist: Some(persist), messages }
    }
}

impl Node {
    /// Whether the disk or the store is so far behind that more entries would only fill memory. Both get on without any. A store
    /// that waits for another one has a bound of its own ([`crate::held`]), and its member goes on acknowledging.
    pub(super) fn is_overloaded(&self) -> bool {
        let is_store_behind = self.proposals.unapplied_bytes() > UNAPPLIED_BYTES_MAX && !self.is_store_broken();
        self.writes_bytes > UNWRITTEN_BYTES_MAX || is_store_behind
    }

    pub(super) fn carry_out(&mut self, mut round: Round) {
        for (context, index) in &round.reads {
            self.read_round_ended(context, *index);
        }
        if let Some(hard_state) = round.hard_state {
            self.hard_state = hard_state;
            self.hard_state_unwritten = Some(hard_state);
        }
        if self.durable_term < self.hard_state.term && self.consensus.is_leader() {
            // A sole voter leads as soon as it asks itself. After a crash it could lead in the same term again, with other entries:
            // nobody may hear of the term before it is durable.
            round.messages_persisted.splice(..0, std::mem::take(&mut round.messages));
        }
        let changes_members = round.committed.iter().any(|entry| matches!(entry.payload, Payload::Members { .. }));
        if changes_members {
            self.hard_state_unwritten = Some(self.hard_state);
        }
        if round.must_sync || changes_members {
            self.write_number += 1;
            if let Some(point) = &round.snapshot {
                // What lies before the snapshot is applied before it; the snapshot holds it durably.
                let held = self.applies_held.drain(..).map(|(_, entries)| Effect::Apply(entries));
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

    /// What is committed is told with the next entry; when none comes for a tick, alone. After a crash of all members one that is
    /// alone has only that to go by.
    pub(super) fn write_commit(&mut self) {
        let commit = std::mem::replace(&mut self.commit_at_tick, self.hard_state.commit);
        if commit != self.hard_state.commit || !self.writes.is_empty() || self.installing.is_some() {
            return;
        }
        let Some(hard_state) = self.hard_state_unwritten.take() else { return };
        // Nothing waits for it, so it is not among `writes`.
        self.write_number += 1;
        let number = self.write_number;
        let persist = Persist { number, hard_state: Some(hard_state), entries: Vec::new(), snapshot: None };
        self.effects.push(Effect::Persist(persist));
    }

    /// Gives committed entries to the store. A change of members waits until this member durably knows it as committed:
    /// a member that is removed goes for good once the others have applied its removal, and whoever forgot the commitment
    /// in a crash would wait for its vote for ever.
    fn hand_out(&mut self, entries: Vec<CommittedEntry>, changes_members: bool) {
        if changes_members {
            self.applies_held.push_back((self.write_number, entries));
        } else if let Some((number, _)) = self.applies_held.back() {
            self.applies_held.push_back((*number, entries));
        } else {
            self.effects.push(Effect::Apply(entries));
        }
    }

    /// Hands out the writes that no snapshot holds back.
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
        while self.applies_held.front().is_some_and(|(held_for, _)| *held_for <= number)
            && let Some((_, entries)) = self.applies_held.pop_front()
        {
            self.effects.push(Effect::Apply(entries));
        }
        let Some(round) = round else { return };
        self.consensus.persisted(round);
        // After a snapshot the store is ahead of what raft was told, until here.
        self.consensus.applied(self.applied);
        let persisted = self.consensus.persisted_index();
        while self.batches_unpersisted.front().is_some_and(|&index| index <= persisted) {
            self.batches_unpersisted.pop_front();
        }
        self.send(messages);
    }

    pub(super) fn trim(&mut self) {
        let keep_behind =
            self.snapshots.pins.values().map(|pin| pin.index).chain(self.snapshots.built.map(|(index, _)| index)).min();
        self.consensus.trim(self.config.log_bytes_max, keep_behind.unwrap_or(u64::MAX));
        self.consensus.trim(self.config.log_bytes_max.saturating_mul(CATCH_UP_FACTOR), u64::MAX);
    }

    /// A follower needs older entries until it has what was committed a tick ago: its snapshot alone is not enough, since
    /// all that was written while it was on its way comes from the log. One that is gone needs none, nor does a snapshot
    /// that nobody took.
    pub(super) fn unpin_snapshots(&mut self) {
        let (consensus, ticks) = (&self.consensus, self.ticks);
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
        self.snapshots.built.take_if(|(_, built)| ticks > *built + keep_ticks);
    }

    pub(super) fn truncate_log(&mut self) {
        let up_to = self.checkpointed.min(self.consensus.first_index() - 1);
        if up_to > self.truncated {
            self.truncated = up_to;
            self.effects.push(Effect::TruncateLog { up_to });
        }
    }
}

/// The log as the store allows it, and whether it is another one: a snapshot that was installed, but not noted in the log
/// before a crash, replaces it.
pub(super) fn log_of_store(log: Recovered, store: &Position) -> ((u64, u64), Vec<LogEntry>, bool) {
    assert!(
        log.start.index <= store.applied_index,
        "the log begins behind {}, the store has applied {} only: files are missing",
        log.start.index,
        store.applied_index
    );
    if log.term_at(store.applied_index) == Some(store.applied_term) {
        ((log.start.index, log.start.term), log.entries, false)
    } else {
        ((store.applied_index, store.applied_term), Vec::new(), true)
    }
}
