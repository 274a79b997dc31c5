//! Moves clients' commands into the log. A leader gathers them into batches (group commit), and a follower forwards
//! them to the leader.
//!
//! This module decides when a batch begins. The queues are in [`crate::proposals`].

use super::{Batch, Node, Role};
use crate::api::{Effect, Refusal};
use crate::proposals::ForwardVerdict;
use prost::Message as _;
use quorate_proto::etcdserverpb::{LeaseGrantRequest, LeaseRevokeRequest};
use quorate_proto::quoratepb::command::Operation;
use quorate_proto::quoratepb::peer_message::Kind;
use quorate_proto::quoratepb::{Command, CommandBatch, Forward, ForwardRejected};

/// Maximum number of batches that a leader has proposed but not yet synced to its own disk. At this limit the leader
/// proposes nothing, and new commands gather for the next batch.
const UNPERSISTED_BATCHES_MAX: usize = 2;
/// A leader waits at most this many ms for its newest batch to commit before it proposes the next batch. Commands that
/// arrive during the wait form one batch, and share one fsync and one set of messages.
///
/// Within a data center, a batch usually commits in less than this time. On slower networks the wait times out, so
/// several batches are in flight at once.
const OVERLAP_AFTER_MS: u64 = 2;

impl Node {
    pub(super) fn refuse(&mut self, ids: Vec<u64>, reason: Refusal) {
        if !ids.is_empty() {
            self.effects.push(Effect::Refused { ids, reason });
        }
    }

    pub(super) fn reject(&mut self, rejections: Vec<(u64, ForwardRejected)>) {
        for (to, rejected) in rejections {
            self.send_kind(to, Kind::ForwardRejected(rejected));
        }
    }

    /// Appends waiting commands to the log if this member leads, and otherwise forwards them to the leader.
    pub(super) fn move_commands(&mut self, now_ms: u64) {
        if !self.role.leads {
            if self.role.leader != 0 && self.role.leader != self.config.id {
                let Role { leader, term, .. } = self.role;
                while let Some(forward) = self.proposals.forward(now_ms, &self.config, leader, term) {
                    self.send_kind(leader, Kind::Forward(forward));
                }
            }
            return;
        }

        if !self.may_begin_batch(now_ms) {
            return;
        }
        while !self.proposals.is_empty()
            && self.batches_unpersisted.len() < UNPERSISTED_BATCHES_MAX
            && self.consensus.has_room()
            && !self.is_overloaded()
        {
            let (count, changed_leases) = self.prepare_batch(now_ms);
            if count == 0 || !self.consensus.propose(self.proposals.encode_batch(count)) {
                return;
            }

            let index = self.consensus.last_index();
            self.newest_batch = Batch { index, proposed_ms: now_ms };
            if let Some(leader) = &mut self.leases.leader {
                changed_leases.into_iter().for_each(|id| leader.proposed_change(index, id));
            }
            self.proposals.proposed(count, index, self.consensus.term());
            self.batches_unpersisted.push_back(index);
        }
    }

    /// Chooses the commands for the next log entry, and stamps the v2 API writes among them with the leader's time.
    /// Returns the number of commands, and the ids of the leases that these commands grant or revoke.
    fn prepare_batch(&mut self, now_ms: u64) -> (usize, Vec<i64>) {
        let mut count = 0;
        let mut changed_leases = Vec::new();
        for command in self.proposals.next_batch(self.config.entry_bytes_max) {
            let is_ready = match &mut command.operation {
                Some(Operation::V2Change(change)) => self.v2_clock.stamp(now_ms, self.feature_level, change),
                Some(
                    Operation::LeaseGrant(LeaseGrantRequest { id, .. })
                    | Operation::LeaseRevoke(LeaseRevokeRequest { id }),
                ) => {
                    changed_leases.push(*id);
                    true
                }
                _ => true,
            };
            if !is_ready {
                break;
            }
            count += 1;
        }
        (count, changed_leases)
    }

    /// Appends an entry with commands that the leader issues itself, such as lease expiries. The entry bypasses the
    /// queue of waiting commands. Returns `false` if this member does not lead or is transferring leadership.
    pub(super) fn propose_own(&mut self, operations: impl IntoIterator<Item = Operation>) -> bool {
        let command = |operation| Command { id: 0, operation: Some(operation), ..Command::default() };
        let batch = CommandBatch { commands: operations.into_iter().map(command).collect() };
        self.consensus.propose(batch.encode_to_vec().into())
    }

    fn may_begin_batch(&self, now_ms: u64) -> bool {
        let Batch { index, proposed_ms } = self.newest_batch;
        self.consensus.commit() >= index || now_ms >= proposed_ms + OVERLAP_AFTER_MS
    }

    pub(super) fn hear_forward(&mut self, now_ms: u64, from: u64, mut forward: Forward) {
        let leads = self.consensus.is_leader() && self.consensus.term() == forward.term;
        let verdict = self.proposals.add_forwarded(now_ms, &self.config, from, &mut forward, leads, self.start_term);
        if verdict == ForwardVerdict::Rejected {
            let rejected = ForwardRejected {
                sequence: forward.sequence,
                leader: self.consensus.leader(),
                ids: forward.commands.iter().map(|command| command.id).collect(),
                incarnation: forward.incarnation,
            };
            self.send_kind(from, Kind::ForwardRejected(rejected));
        }
    }
}
