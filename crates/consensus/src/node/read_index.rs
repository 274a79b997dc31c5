//! Runs the read-index rounds from which a member learns the commit index for linearizable reads.
//!
//! Each request carries a unique context, which matches a reply to its round. A new leader holds back requests until it
//! has committed an entry in its term. A follower that forms a quorum with the leader needs no round of heartbeats.

use super::node_core::{NodeCore, Role};
use crate::api::{Effect, Refusal};
use crate::reads::{Attempt, Reads};
use quorate_proto::quoratepb::RaftMessage;
use quorate_proto::quoratepb::peer_message::Kind;
use std::collections::BTreeMap;

/// The linearizable reads that wait on this member, and the read-index rounds for them.
#[derive(Default)]
pub(super) struct ReadIndex {
    reads: Reads,
    /// Counts this process's read-index requests. Each request has a *context*, a byte string by which Raft matches the
    /// replies to it. The context includes this count, so that no two requests have the same one.
    context_counter: u64,
    /// Read-index requests from followers, by sender. They wait until this leader has committed an entry in its term.
    reads_held: BTreeMap<u64, RaftMessage>,
    /// The commit index at which this leader became the cluster's only member, or `None` if it is not alone. Once the
    /// store has applied this index, linearizable reads need no read-index round; see [`Self::update_sole_member`].
    alone_since: Option<u64>,
}

impl ReadIndex {
    /// Starts or retries a read-index round for the waiting reads. A sole voter confirms them without a round.
    pub(super) fn start_round(&mut self, core: &mut NodeCore) {
        let Role { leads, leader, term } = core.role;
        // A leader knows the true commit index only after it has committed an entry in its own term.
        if leader == 0 || (leads && !core.raft.committed_in_term()) {
            return;
        }
        if leads && core.raft.is_sole_voter() {
            self.reads.confirm_waiting(core.raft.commit());
            return;
        }

        let attempt = Attempt { leader, term, tick: core.ticks };
        if self.reads.begin_attempt(self.context_counter + 1, attempt) {
            self.send_request(core);
        }
    }

    /// Sends a read-index request. The leader answers it after a round of heartbeats shows that it still has a quorum.
    ///
    /// Every request, even a retry, gets a new id (its context), which the heartbeats and their replies carry. If ids
    /// were reused, a delayed reply to an old heartbeat could pass for a reply to a new one. A deposed leader could
    /// mistake such replies for a quorum, and serve stale reads.
    fn send_request(&mut self, core: &mut NodeCore) {
        self.context_counter += 1;
        let context = context_of(core, self.context_counter);
        core.raft.read_index(&context);
    }

    pub(super) fn round_ended(&mut self, core: &NodeCore, context: &[u8], index: u64) {
        let Some(ended) = counter_of(core, context) else { return };
        self.reads.round_ended(ended, index);
    }

    /// Answers other members' read-index requests once this leader has committed an entry in its term. Until
    /// then the leader does not know the true commit index, so the requests wait in `reads_held`.
    pub(super) fn release_held(&mut self, core: &mut NodeCore) {
        if !self.reads_held.is_empty() && core.role.leads && core.raft.committed_in_term() {
            for (from, message) in std::mem::take(&mut self.reads_held) {
                self.handle_request(core, from, message);
            }
        }
    }

    /// Queues a read, or refuses it if too many reads wait.
    pub(super) fn add(&mut self, core: &mut NodeCore, now_ms: u64, ticket: u64) {
        if !self.reads.add(now_ms, ticket, core.config.reads_max) {
            let reason = Refusal::TooManyRequests;
            core.effects.push(Effect::ReadFailed { tickets: vec![ticket], reason });
        }
    }

    /// Releases the reads whose read index the store has applied.
    pub(super) fn release_ready(&mut self, core: &mut NodeCore) {
        let tickets = self.reads.take_ready(core.applied);
        if !tickets.is_empty() {
            core.effects.push(Effect::ReadReady { tickets });
        }
    }

    /// Fails the reads that have waited too long.
    pub(super) fn expire(&mut self, core: &mut NodeCore, now_ms: u64) {
        if let Some(before_ms) = now_ms.checked_sub(core.config.waiting_ms_max) {
            let tickets = self.reads.take_expired(before_ms);
            if !tickets.is_empty() {
                core.effects.push(Effect::ReadFailed { tickets, reason: core.timeout_reason() });
            }
        }
    }

    /// Handles another member's read-index request. Only a leader answers.
    ///
    /// A round of heartbeats proves that no later term had a leader when the read began. If this leader and the asking
    /// follower are a quorum, the request and its reply prove the same, because a later leader needs the vote of one
    /// of the two. The leader is still in its term when it replies, and the follower's Raft drops a reply from a term
    /// that the follower has left.
    pub(super) fn handle_request(&mut self, core: &mut NodeCore, from: u64, message: RaftMessage) {
        let raft = &mut core.raft;
        if !raft.is_leader() || message.from != from || raft.matched(from).is_none() {
            return;
        }

        if !raft.committed_in_term() {
            self.reads_held.insert(from, message);
        } else if raft.is_quorum([core.config.id, from].into_iter()) {
            let reply = raft.read_index_reply(message);
            core.send_kind(from, Kind::Raft(reply));
        } else {
            raft.step(from, message);
        }
    }

    /// Drops the other members' requests.
    pub(super) fn stop_leading(&mut self) {
        self.reads_held.clear();
    }

    /// Returns whether a read waits for the store.
    pub(super) fn awaits_applied(&self) -> bool {
        self.reads.awaits_applied()
    }

    /// Records in `alone_since` the commit index at which this leader became the cluster's only member.
    ///
    /// A sole member can serve linearizable reads without a read-index round, but only after its store has applied that
    /// index. A removed voter or learner may have been ahead of this store, and may have shown a put to a client. Until
    /// this store catches up, a read here could miss that put.
    pub(super) fn update_sole_member(&mut self, core: &NodeCore) {
        let leads_alone = core.raft.is_leader() && core.raft.is_sole_voter();
        let has_others = || core.raft.members().iter().any(|member| member.id != core.config.id);
        if !leads_alone || has_others() {
            self.alone_since = None;
        } else {
            self.alone_since.get_or_insert(core.raft.commit());
        }
    }

    /// Returns whether this member can serve linearizable reads without a read-index round.
    pub(super) fn is_up_to_date(&self, core: &NodeCore) -> bool {
        self.alone_since.is_some_and(|index| core.applied >= index) && core.raft.applied_in_term()
    }
}

/// Builds the context for the read-index request with the sequence number `counter`. A context is a request id that
/// Raft returns with the reply. The member id and the process id make it unique across members and restarts.
fn context_of(core: &NodeCore, counter: u64) -> [u8; 24] {
    let mut context = [0; 24];
    context[..8].copy_from_slice(&core.config.id.to_le_bytes());
    context[8..16].copy_from_slice(&core.config.process.to_le_bytes());
    context[16..].copy_from_slice(&counter.to_le_bytes());
    context
}

/// Extracts the request number from a read-index context. Returns `None` if this process did not create the
/// context.
fn counter_of(core: &NodeCore, context: &[u8]) -> Option<u64> {
    let counter = u64::from_le_bytes(*context.get(16..)?.first_chunk()?);
    (context == context_of(core, counter)).then_some(counter)
}
