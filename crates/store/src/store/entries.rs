//! Applies the entries of the log in order, and publishes each one's changes. [`crate::apply`] decides what a command does.

use super::{EMPTY_FINGERPRINT, Store};
use crate::apply::outcome::{Outcome, Reply, ReplyBody};
use crate::apply::{AppliedCompaction, Applier};
use crate::error::{DiskError, Error};
use crate::meta::feature_level::FeatureLevel;
use crate::meta::members::decode_change;
use crate::mvcc::state::State;
use crate::watch::EventRecord;
use bytes::Bytes;
use prost::Message;
use quorate_proto::quoratepb::{CommandBatch, ConfState};
use std::sync::atomic::Ordering::Release;

/// Maximum number of commands that are applied before the state's write lock is released. The limit keeps a reader's
/// wait for the lock to about 100 microseconds.
const COMMANDS_PER_TURN: usize = 64;

/// A partly applied log entry. Its next command needs a stored record that is damaged, and waits for the repair.
pub(super) struct Unfinished {
    index: u64,
    /// Number of commands that are already applied.
    done: usize,
    outcome: Outcome,
    compacted: Vec<AppliedCompaction>,
}

impl Store {
    /// Applies a log entry that holds a batch of commands. Given a command's id, `wanted` returns whether a caller
    /// waits for that command's reply at this member.
    ///
    /// After a [`DiskError::Corrupt`], the entry can be resumed if [`Self::is_unfinished`] returns true. The failed
    /// command has then changed nothing. Once the damaged record is repaired, call this method again with the same
    /// entry, and it continues at that command.
    pub fn apply_commands(
        &mut self,
        index: u64,
        term: u64,
        batch: Bytes,
        wanted: &dyn Fn(u64) -> bool,
    ) -> Result<Outcome, DiskError> {
        self.bytes_since_checkpoint += batch.len() as u64;
        // Decoding should not fail: a member encoded the entry in this format, and the log's checksum has verified it.
        let batch = CommandBatch::decode(batch)
            .map_err(|error| DiskError::corrupt("log", index, format!("entry {index} is no command batch: {error}")))?;

        let resumed = self.unfinished.take();
        // `resumed` is set if an earlier call failed partway through this entry. That call's watch events are lost, so
        // collect none in this call either. The watchers then read all of the entry's changes from the revision log.
        let watched = resumed.is_none() && self.hub.is_watched();
        let begun = Unfinished { index, done: 0, outcome: Outcome::default(), compacted: Vec::new() };
        let Unfinished { index: begun_index, mut done, mut outcome, mut compacted } = resumed.unwrap_or(begun);
        assert_eq!(begun_index, index, "an unfinished entry is finished before the next one");

        let mut events: Vec<EventRecord> = Vec::new();
        let mut turns = batch.commands[done..].chunks(COMMANDS_PER_TURN).peekable();
        while let Some(commands) = turns.next() {
            let mut state = self.core.state.write();
            state.entry_begun = Some(state.boundary());
            let mut applier = Applier {
                core: &self.core,
                state: &mut state,
                log: &mut self.log,
                events: watched.then_some(&mut events),
                scratch: &mut self.scratch,
                outcome: &mut outcome,
                index,
                term,
                compacted: &mut compacted,
                author: &[],
            };

            for command in commands {
                let revision = applier.state.revision;
                let applied = applier.apply(command, command.id != 0 && wanted(command.id));
                if let Err(error) = applied {
                    // The entry can be resumed only if the failed command has written nothing, because a retry runs the
                    // whole command again. A write would have raised the revision.
                    if matches!(error, DiskError::Corrupt { .. }) && applier.state.revision == revision {
                        self.core.report_corruption(&error);
                        self.unfinished = Some(Unfinished { index, done, outcome, compacted });
                    }
                    return Err(error);
                }
                done += 1;
            }

            if turns.peek().is_none() {
                (state.applied_index, state.applied_term, state.entry_begun) = (index, term, None);
            }
            self.core.revision.store(state.revision, Release);
        }

        for AppliedCompaction { previous, revision } in compacted {
            self.compaction.add(previous, revision);
        }
        self.applied(index, term, watched.then_some(&mut events));
        Ok(outcome)
    }

    /// Returns whether an entry is only partly applied, because a command needs a record that cannot be read. Until the
    /// record is repaired and the entry is applied again, the caller must not apply other entries or make a checkpoint
    /// or snapshot.
    pub fn is_unfinished(&self) -> bool {
        self.unfinished.is_some()
    }

    /// Applies an entry that changes nothing.
    pub fn apply_empty(&mut self, index: u64, term: u64) {
        self.applied(index, term, Some(&mut Vec::new()));
    }

    /// Applies a membership change.
    ///
    /// - `verdict` is the Raft configuration after the change, or the reason why the change was refused.
    /// - `change` is the encoded `Command` that requested the change. It is empty if Raft made the change by itself.
    /// - `is_local` takes a command's id, and returns whether a caller waits for its reply at this member.
    pub fn apply_members(
        &mut self,
        index: u64,
        term: u64,
        verdict: Result<ConfState, Error>,
        change: &Bytes,
        is_local: &dyn Fn(u64) -> bool,
    ) -> Outcome {
        self.bytes_since_checkpoint += change.len() as u64;
        let (id, change) = decode_change(change.clone());
        let mut outcome = Outcome::default();
        {
            let mut state = self.core.state.write();
            state.entry_begun = Some(state.boundary());
            if let Ok(conf_state) = &verdict {
                let (before, members_before) = (state.members.removed(), state.members.to_vec());
                state.members.apply(change.as_ref(), conf_state);

                // etcd stores its member list among its v2 keys, so every change to a member increments the index that
                // v2 clients see. Increment that index here, too, to match etcd.
                let changed = change.as_ref().and_then(|change| change.member.as_ref()).map(|member| member.id);
                if let Some(id) = changed.filter(|id| !state.members.is_removed(*id)) {
                    state.v2.note_member(id);
                }
                for id in state.members.removed().into_iter().filter(|id| !before.contains(id)) {
                    // A removal increments the v2 index twice, because etcd makes two v2 writes for it: it deletes the
                    // member's record, and adds a record that marks the member as removed.
                    (0..2).for_each(|_| state.v2.note_member(id));
                }

                // Clear the alarms that were raised automatically for members that have since left the cluster.
                let gone = |state: &State, id: u64| id != 0 && state.members.get(id).is_none();
                let stale: Vec<_> =
                    state.automatic_alarms.iter().copied().filter(|alarm| gone(&state, alarm.member_id)).collect();
                for alarm in stale {
                    state.automatic_alarms.remove(&alarm);
                    state.alarms.remove(&alarm);
                    outcome.alarms_changed = true;
                }

                let members = state.members.to_vec();
                if state.feature_level >= FeatureLevel::V0_8 {
                    state.admissions.note_change(change.as_ref(), &members_before, &members);
                }
                state.digest(&members.iter().flat_map(Message::encode_to_vec).collect::<Vec<u8>>());
            }

            outcome.members_changed = verdict.is_ok();
            if id != 0 && is_local(id) {
                let reply = verdict
                    .as_ref()
                    .map_err(Error::clone)
                    .map(|_| Reply { revision: state.revision, body: ReplyBody::Members(state.members.to_vec()) });
                outcome.replies.push((id, reply));
            }
        }

        if let Ok(conf_state) = verdict {
            self.conf_state = conf_state;
        }
        self.applied(index, term, Some(&mut Vec::new()));
        outcome
    }

    /// Records that a log entry is completely applied. The entry's events are queued for watchers before
    /// `core.applied_index` advances, and before any caller gets its reply.
    fn applied(&mut self, index: u64, term: u64, events: Option<&mut Vec<EventRecord>>) {
        let revision = {
            let mut state = self.core.state.write();
            (state.applied_index, state.applied_term, state.entry_begun) = (index, term, None);
            // Only a cluster that started without data has an entry 1. The log of a restored or imported cluster begins
            // at a later index. So set `fingerprint`, the fingerprint of the cluster's initial data, to "empty".
            if index == 1 && state.fingerprint == 0 {
                state.fingerprint = EMPTY_FINGERPRINT;
            }
            state.revision
        };

        self.core.applied_term.store(term, Release);
        self.hub.publish(revision, events);
        self.core.applied_index.store(index, Release);
        self.count_sizes();
    }
}
