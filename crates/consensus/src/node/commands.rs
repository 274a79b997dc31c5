//! Moves clients' commands into the log. A leader gathers them into batches (group commit), and a follower forwards
//! them to the leader.
//!
//! This module decides when a batch begins. The queues are in [`crate::proposals`].

use super::leases::Leases;
use super::node_core::{NodeCore, Role};
use super::v2_clock::V2Clock;
use super::writes::Writes;
use crate::proposals::ForwardVerdict;
use quorate_proto::etcdserverpb::{LeaseGrantRequest, LeaseRevokeRequest};
use quorate_proto::quoratepb::command::Operation;
use quorate_proto::quoratepb::peer_message::Kind;
use quorate_proto::quoratepb::{Forward, ForwardRejected};
use std::collections::VecDeque;

/// Maximum number of batches that a leader has proposed but not yet synced to its own disk. At this limit the leader
/// proposes nothing, and new commands gather for the next batch.
const UNPERSISTED_BATCHES_MAX: usize = 2;
/// A leader waits at most this many ms for its newest batch to commit before it proposes the next batch. Commands that
/// arrive during the wait form one batch, and share one fsync and one set of messages.
///
/// Within a data center, a batch usually commits in less than this time. On slower networks the wait times out, so
/// several batches are in flight at once.
const OVERLAP_AFTER_MS: u64 = 2;

/// A batch of commands that this member appended as the leader.
#[derive(Clone, Copy, Default)]
struct Batch {
    index: u64,
    proposed_ms: u64,
}

/// The state from which a leader decides which commands it takes, and when it begins a batch.
#[derive(Default)]
pub(super) struct Commands {
    /// The term in which this process started. The node drops commands that a follower forwarded in that term or an
    /// earlier one, because this member may already have proposed them before it restarted.
    start_term: u64,
    /// Log indexes of the entries (batches of commands) that this leader has appended but not yet synced to its own
    /// disk.
    batches_unpersisted: VecDeque<u64>,
    /// The newest batch of commands that this leader has appended to the log.
    newest_batch: Batch,
}

impl Commands {
    pub(super) fn new(start_term: u64) -> Self {
        Self { start_term, ..Self::default() }
    }

    /// Appends waiting commands to the log if this member leads, and otherwise forwards them to the leader.
    pub(super) fn advance(
        &mut self,
        core: &mut NodeCore,
        writes: &Writes,
        leases: &mut Leases,
        v2_clock: &V2Clock,
        now_ms: u64,
    ) {
        if !core.role.leads {
            if core.role.leader != 0 && core.role.leader != core.config.id {
                let Role { leader, term, .. } = core.role;
                while let Some(forward) = core.proposals.forward(now_ms, &core.config, leader, term) {
                    core.send_kind(leader, Kind::Forward(forward));
                }
            }
            return;
        }

        if self.gathers_until(core, now_ms).is_some() {
            return;
        }
        while !core.proposals.is_empty()
            && self.batches_unpersisted.len() < UNPERSISTED_BATCHES_MAX
            && core.raft.has_proposal_capacity()
            && !writes.is_overloaded(core)
        {
            let (count, changed_leases) = prepare_batch(core, v2_clock, now_ms);
            if count == 0 || !core.raft.propose(core.proposals.encode_batch(count)) {
                return;
            }

            let index = core.raft.last_index();
            self.newest_batch = Batch { index, proposed_ms: now_ms };
            leases.proposed_changes(index, changed_leases);
            core.proposals.proposed(count, index, core.raft.term());
            self.batches_unpersisted.push_back(index);
        }
    }

    /// Returns the time at which the waiting commands become a batch although the newest batch is still uncommitted.
    /// Returns `None` if no command waits for that batch.
    pub(super) fn gathers_until(&self, core: &NodeCore, now_ms: u64) -> Option<u64> {
        let Batch { index, proposed_ms } = self.newest_batch;
        let until_ms = proposed_ms + OVERLAP_AFTER_MS;
        (!core.proposals.is_empty() && core.raft.commit() < index && now_ms < until_ms).then_some(until_ms)
    }

    pub(super) fn handle_forward(&mut self, core: &mut NodeCore, now_ms: u64, from: u64, mut forward: Forward) {
        let leads = core.raft.is_leader() && core.raft.term() == forward.term;
        let verdict = core.proposals.add_forwarded(now_ms, &core.config, from, &mut forward, leads, self.start_term);
        if verdict == ForwardVerdict::Rejected {
            let rejected = ForwardRejected {
                sequence: forward.sequence,
                leader: core.raft.leader(),
                ids: forward.commands.iter().map(|command| command.id).collect(),
                incarnation: forward.incarnation,
            };
            core.send_kind(from, Kind::ForwardRejected(rejected));
        }
    }

    /// Forgets the batches that have reached this member's disk.
    pub(super) fn forget_persisted(&mut self, core: &NodeCore) {
        let persisted = core.raft.persisted_index();
        while self.batches_unpersisted.front().is_some_and(|&index| index <= persisted) {
            self.batches_unpersisted.pop_front();
        }
    }

    /// Rejects the commands that followers have forwarded, and forgets this leader's batches.
    pub(super) fn stop_leading(&mut self, core: &mut NodeCore) {
        let rejections = core.proposals.stop_leading(core.role.leader);
        core.reject(rejections);
        self.batches_unpersisted.clear();
        self.newest_batch = Batch::default();
    }
}

/// Chooses the commands for the next log entry, and stamps the v2 API writes among them with the leader's time.
/// Returns the number of commands, and the ids of the leases that these commands grant or revoke.
fn prepare_batch(core: &mut NodeCore, v2_clock: &V2Clock, now_ms: u64) -> (usize, Vec<i64>) {
    let mut count = 0;
    let mut changed_leases = Vec::new();
    for command in core.proposals.next_batch(core.config.entry_bytes_max) {
        let is_ready = match &mut command.operation {
            Some(Operation::V2Change(change)) => v2_clock.stamp(now_ms, change),
            Some(
                Operation::LeaseGrant(LeaseGrantRequest { id, .. }) | Operation::LeaseRevoke(LeaseRevokeRequest { id }),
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
