//! Connects the lease protocol of [`crate::leases`] to Raft: routes the protocol's messages, checks their terms, and
//! tells the protocol which members form a quorum.
//!
//! A follower answers a leader's lease messages only once that leader's term is durable on its disk. Otherwise it could
//! forget the term in a crash, and then acknowledge renewals from the previous, deposed leader. The new leader would
//! never learn of those renewals.

use super::node_core::NodeCore;
use super::v2_clock::V2Clock;
use super::writes::Writes;
use crate::api::{Effect, NodeConfig, Refusal};
use crate::leases::{ITEMS_PER_MESSAGE_MAX, LeaseClocks, LeaseFollower, LeaseLeader, PendingLeaseRequests, Requester};
use crate::raft_adapter::RaftAdapter;
use quorate_proto::quoratepb::command::Operation;
use quorate_proto::quoratepb::peer_message::Kind;
use quorate_proto::quoratepb::{
    DeadlinesReply, DeadlinesRequest, LeaseExpire, LeaseRecord, LeaseReplies, LeaseReply, LeaseRequest, LeaseRequests,
    LeaseUpdate, LeaseUpdateAck, MemberReport,
};
use quorate_store::apply::outcome::LeaseChange;

/// For how many election timeouts etcd may confirm renewals after a takeover. Its leader confirms them alone, and steps down
/// within two timeouts of losing its quorum. The third allows for the ticks that a busy etcd misses.
const TAKEOVER_GRACE_TIMEOUTS: u64 = 3;

/// A member's in-memory state of lease deadlines.
pub(super) struct Leases {
    clocks: LeaseClocks,
    follower: LeaseFollower,
    pending: PendingLeaseRequests,
    leader: Option<LeaseLeader>,
    /// The last time at which this member knew that the cluster had a leader able to renew leases.
    leader_seen_ms: u64,
    /// The start of the grace period after a takeover, while it lasts. No lease expires in it.
    grace_since_ms: Option<u64>,
    /// Set at each tick, and cleared by `serve`. It tells the leader to send its periodic updates of lease
    /// deadlines to the followers.
    is_tick: bool,
}

/// Returns a function that checks whether the given followers and this leader form a quorum.
fn is_quorum_with(raft: &RaftAdapter, own_id: u64) -> impl Fn(&mut dyn Iterator<Item = u64>) -> bool {
    move |followers| raft.is_quorum(followers.chain([own_id]))
}

impl Leases {
    pub(super) fn new(now_ms: u64, config: &NodeConfig, records: &[LeaseRecord]) -> Self {
        let mut clocks = LeaseClocks::default();
        clocks.load(now_ms, records);

        // Renewals are kept only in memory, so a starting member normally assumes that it has forgotten some. The
        // exception is the first start after an import from etcd, because the member has never run before. Only an
        // import sets `remaining_s` (the time that a lease had left in etcd), so that field reveals such a start.
        let is_first = records.iter().any(|record| record.remaining_s > 0);
        let follower = if is_first {
            LeaseFollower::after_import(config.process)
        } else {
            LeaseFollower::new(now_ms, config.process)
        };
        Self {
            clocks,
            follower,
            pending: PendingLeaseRequests::default(),
            leader: None,
            leader_seen_ms: now_ms,
            grace_since_ms: config.etcd_may_lead.then_some(now_ms),
            is_tick: false,
        }
    }

    /// Returns whether the current leader has begun to renew leases. Always returns `true` if there are no leases.
    ///
    /// A new leader sends heartbeats at once, but renews leases only later. It must first apply the first entry of its
    /// term, and collect the lease deadlines from a quorum.
    pub(super) fn are_served(&self, core: &NodeCore) -> bool {
        let Self { leader, follower, clocks, .. } = self;
        let has_begun = leader.as_ref().map_or(follower.term() == core.role.term, LeaseLeader::is_serving);
        has_begun || clocks.is_empty()
    }

    /// Records that the cluster has a leader that can renew leases. If this member knew of no such leader for more than
    /// an election timeout, extends all leases by the length of that gap, because clients could not renew them.
    pub(super) fn note_leader(&mut self, core: &NodeCore, now_ms: u64) {
        let silence_ms = now_ms.saturating_sub(std::mem::replace(&mut self.leader_seen_ms, now_ms));
        if silence_ms > core.election_ms() {
            self.clocks.postpone(now_ms, silence_ms);
            // Perhaps the cluster had a leader all along, and only this member was cut off. In that case the leases
            // should not have been extended. So ask the leader for all its lease deadlines, which overwrite the local
            // ones.
            self.follower.request_all();
        }
    }

    /// Resets the lease state that only a leader keeps, after a change of leader or term. Unanswered lease requests of
    /// local clients are marked to be sent again.
    pub(super) fn handle_role_change(&mut self, core: &NodeCore) {
        self.clocks.drop_indexes();
        self.leader = core.role.leads.then(|| LeaseLeader::new(core.role.term));
        self.pending.resend(u64::MAX);
    }

    /// Queues the lease renewals and TTL queries of this member's clients, to be sent to the leader.
    pub(super) fn add_requests(&mut self, core: &mut NodeCore, now_ms: u64, requests: Vec<LeaseRequest>) {
        let mut refused = Vec::new();
        for request in requests {
            if !self.pending.add(now_ms, request, core.config.reads_max) {
                refused.push(request.ticket);
            }
        }
        refuse_leases(core, refused, Refusal::TooManyRequests);
    }

    /// Resends lease requests that may have been lost, and refuses those that have waited too long. Runs once per tick.
    pub(super) fn tick(&mut self, core: &mut NodeCore, now_ms: u64) {
        let election_ticks = core.config.election_ticks as u64;
        self.is_tick = true;
        self.end_grace_if_due(core, now_ms);

        if let Some(before_ms) = now_ms.checked_sub(core.config.waiting_ms_max) {
            let tickets = self.pending.take_expired(before_ms);
            refuse_leases(core, tickets, core.timeout_reason());
        }
        if let Some(tick) = core.ticks.checked_sub(election_ticks / 2) {
            self.pending.resend(tick);
        }

        if core.ticks.is_multiple_of(election_ticks) {
            self.clocks.forget_outdated(now_ms);
        }
        if let Some(leader) = &mut self.leader {
            leader.retain_members(|id| core.raft.matched(id).is_some());
        }
    }

    /// Ends the grace period after a takeover. etcd may have renewed any lease meanwhile, so that time does not count.
    fn end_grace_if_due(&mut self, core: &NodeCore, now_ms: u64) {
        let grace_ms = TAKEOVER_GRACE_TIMEOUTS * core.election_ms();
        if let Some(since_ms) = self.grace_since_ms.take_if(|since_ms| *since_ms + grace_ms <= now_ms) {
            self.clocks.postpone(now_ms, now_ms - since_ms);
        }
    }

    /// Passes the lease renewals and TTL queries of local clients to the leader. If this member is the leader, it
    /// serves all queued requests itself, and then proposes the expiry of overdue leases.
    pub(super) fn advance(&mut self, core: &mut NodeCore, v2_clock: &V2Clock, now_ms: u64) {
        if core.role.leader == 0 {
            return;
        }

        let process = core.config.process;
        let requests = self.pending.take_unsent(core.ticks);
        if let Some(leader) = &mut self.leader {
            leader.add(Requester { member: core.config.id, process }, requests, core.config.reads_max);
            self.recover(core, now_ms);
            self.serve(core, now_ms);
            self.propose_expiries(core, v2_clock, now_ms);
        } else {
            for requests in requests.chunks(ITEMS_PER_MESSAGE_MAX).map(<[LeaseRequest]>::to_vec) {
                core.send_kind(core.role.leader, Kind::LeaseRequests(LeaseRequests { process, requests }));
            }
        }
    }

    /// Lets a new leader collect the lease deadlines of the other voters, and then begin to serve lease requests. The
    /// collection starts once the store has applied all entries of earlier terms. It ends once a quorum has sent its
    /// deadlines.
    fn recover(&mut self, core: &NodeCore, now_ms: u64) {
        let is_current = core.is_store_current();
        let Self { leader: Some(leader), clocks, leader_seen_ms, .. } = self else { return };

        // Clients cannot renew leases during a change of leader, so all leases are extended by the time that was lost. That
        // happens twice below: first for the time without a leader, and then for the time spent collecting the voters'
        // deadlines.
        let mut extend_for_downtime = |clocks: &mut LeaseClocks| {
            clocks.postpone(now_ms, now_ms.saturating_sub(std::mem::replace(leader_seen_ms, now_ms)));
        };
        if leader.awaits_recovery() && is_current {
            extend_for_downtime(clocks);
            if clocks.is_empty() {
                return leader.begin_serving(clocks);
            }
            leader.begin_recovery(core.config.id, core.raft.other_voters());
        }

        if leader.recovered_from().is_some_and(|members| core.raft.is_quorum(members.iter().copied())) {
            extend_for_downtime(clocks);
            leader.begin_serving(clocks);
        }
    }

    /// Processes the lease renewals and TTL queries that are queued on the leader, and sends changed deadlines to the
    /// followers. The reply to a client is delayed until a quorum has stored the lease's deadline.
    fn serve(&mut self, core: &mut NodeCore, now_ms: u64) {
        let Self { leader: Some(leader), clocks, is_tick, .. } = self else { return };
        leader.serve(now_ms, core.raft.commit(), core.config.reads_max, clocks);
        let messages =
            leader.messages(now_ms, core.ticks, std::mem::take(is_tick), clocks, |id| core.raft.has_vote(id));
        let confirmed = leader.take_confirmed(is_quorum_with(&core.raft, core.config.id));

        for (to, kind) in messages {
            core.send_kind(to, kind);
        }
        for (Requester { member, process }, replies) in confirmed {
            if member == core.config.id {
                self.handle_replies(core, LeaseReplies { process, replies });
                continue;
            }
            for replies in replies.chunks(ITEMS_PER_MESSAGE_MAX).map(<[LeaseReply]>::to_vec) {
                core.send_kind(member, Kind::LeaseReplies(LeaseReplies { process, replies }));
            }
        }
    }

    /// Proposes a `LeaseExpire` command for each overdue lease.
    ///
    /// This is safe even if a newer leader exists and this member does not know it yet. Either the entry is never
    /// committed, or the newer leader applies it before it renews any lease. So the entry cannot end a lease that the
    /// newer leader has renewed.
    fn propose_expiries(&mut self, core: &mut NodeCore, v2_clock: &V2Clock, now_ms: u64) {
        if !core.raft.can_propose() || core.is_store_quarantined || self.grace_since_ms.is_some() {
            return;
        }

        let Self { leader: Some(leader), clocks, .. } = self else { return };
        let expiries = leader.take_expiries(now_ms, core.raft.last_index() + 1, clocks);
        if !expiries.is_empty() {
            let unix_s = v2_clock.unix_s(now_ms);
            core.propose_own(
                expiries.into_iter().map(|expiry| Operation::LeaseExpire(LeaseExpire { unix_s, ..expiry })),
            );
        }
    }

    /// Returns whether every renewal that was acknowledged to a client is stored on a quorum of the current voters.
    /// Membership changes wait until this is true, so that no renewal is lost in an election.
    ///
    /// Without the wait, two changes in a row could lose a renewal. For example, the voters are A, B and C, and only A
    /// and B store a renewal. Then D and E are added. A new leader may now collect the lease deadlines from the quorum
    /// C, D and E, and none of them knows of the renewal.
    pub(super) fn are_replicated(&self, core: &NodeCore) -> bool {
        let is_quorum = is_quorum_with(&core.raft, core.config.id);
        self.leader.as_ref().is_some_and(|leader| leader.is_replicated(is_quorum))
    }

    pub(super) fn handle_replies(&mut self, core: &mut NodeCore, LeaseReplies { process, mut replies }: LeaseReplies) {
        replies.retain(|reply| process == core.config.process && self.pending.close(reply.ticket));
        if !replies.is_empty() {
            core.effects.push(Effect::LeaseReplies(replies));
        }
    }

    pub(super) fn handle_requests(
        &mut self,
        core: &NodeCore,
        from: u64,
        LeaseRequests { process, requests }: LeaseRequests,
    ) {
        if let Some(leader) = &mut self.leader {
            leader.add(Requester { member: from, process }, requests, core.config.reads_max);
        }
    }

    pub(super) fn handle_ack(&mut self, from: u64, ack: LeaseUpdateAck) {
        if let Some(leader) = &mut self.leader {
            leader.handle_ack(from, ack, &self.clocks);
        }
    }

    pub(super) fn handle_deadlines(&mut self, now_ms: u64, from: u64, reply: DeadlinesReply) {
        if let Some(leader) = &mut self.leader {
            leader.handle_deadlines(now_ms, from, reply, &mut self.clocks);
        }
    }

    pub(super) fn handle_update(
        &mut self,
        core: &mut NodeCore,
        writes: &Writes,
        now_ms: u64,
        from: u64,
        update: LeaseUpdate,
    ) {
        if !follows_in(core, writes, update.term) {
            return;
        }

        self.note_leader(core, now_ms);
        if let Some(ack) = self.follower.apply_update(now_ms, update, &mut self.clocks) {
            core.send_kind(from, Kind::LeaseUpdateAck(ack));
        }
    }

    pub(super) fn handle_deadlines_request(
        &mut self,
        core: &mut NodeCore,
        writes: &Writes,
        now_ms: u64,
        from: u64,
        request: DeadlinesRequest,
    ) {
        if follows_in(core, writes, request.term) {
            self.note_leader(core, now_ms);
            let reply = self.follower.reply(now_ms, request, &self.clocks);
            core.send_kind(from, Kind::DeadlinesReply(reply));
        }
    }

    /// Records that the entry at `index` grants or revokes these leases.
    pub(super) fn proposed_changes(&mut self, index: u64, changed_leases: Vec<i64>) {
        if let Some(leader) = &mut self.leader {
            changed_leases.into_iter().for_each(|id| leader.proposed_change(index, id));
        }
    }

    /// Follows the changes of leases that the store has applied up to `index`.
    pub(super) fn applied(&mut self, now_ms: u64, index: u64, changes: Vec<LeaseChange>) {
        for change in changes {
            self.clocks.change(now_ms, change);
        }
        if let Some(leader) = &mut self.leader {
            leader.applied(now_ms, index, &mut self.clocks);
        }
    }

    /// Takes over the leases of a store that was installed from a snapshot.
    pub(super) fn load(&mut self, now_ms: u64, records: &[LeaseRecord]) {
        self.clocks.load(now_ms, records);
    }

    /// Returns whether a lease request waits for the store.
    pub(super) fn awaits_applied(&self) -> bool {
        self.leader.as_ref().is_some_and(|leader| leader.awaits_applied())
    }

    /// Called when this leader steps down because it heard from no quorum for one election timeout.
    ///
    /// Clients could not renew their leases during that time, so it counts as time without a leader. When there is a
    /// leader again, all leases are extended by the time since `leader_seen_ms`.
    pub(super) fn quorum_lost(&mut self, core: &NodeCore) {
        self.leader_seen_ms = self.leader_seen_ms.saturating_sub(core.election_ms());
    }

    /// Tells the leader which copy of the deadlines a follower holds.
    pub(super) fn handle_report(&mut self, from: u64, report: Option<MemberReport>) {
        if let (Some(leader), Some(report)) = (&mut self.leader, report) {
            leader.handle_copy_id(from, report.lease_copy);
        }
    }

    /// Returns the id of this member's copy of the deadlines, for its reports to the leader.
    pub(super) fn copy_id(&self) -> u64 {
        self.follower.copy_id()
    }

    /// Sends the unanswered requests again if the connection to the leader broke.
    pub(super) fn handle_peer_lost(&mut self, core: &NodeCore, peer: u64) {
        if peer == core.role.leader {
            self.pending.resend(u64::MAX);
        }
    }
}

fn refuse_leases(core: &mut NodeCore, tickets: Vec<u64>, reason: Refusal) {
    if !tickets.is_empty() {
        core.effects.push(Effect::LeasesRefused { tickets, reason });
    }
}

/// Returns whether this member may answer a leader's lease messages of `term`. It must be a follower in that term,
/// and have the term on disk. Callers need not check who sent the message, because only the leader of a term sends
/// `LeaseUpdate` and `DeadlinesRequest`.
fn follows_in(core: &NodeCore, writes: &Writes, term: u64) -> bool {
    !core.role.leads && core.raft.term() == term && writes.durable_term() == term
}
