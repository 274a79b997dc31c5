//! Connects the lease protocol of [`crate::leases`] to Raft: routes the protocol's messages, checks their terms, and
//! tells the protocol which members form a quorum.
//!
//! A follower answers a leader's lease messages only once that leader's term is durable on its disk. Otherwise it could
//! forget the term in a crash, and then acknowledge renewals from the previous, deposed leader. The new leader would
//! never learn of those renewals.

use super::Node;
use crate::api::{Effect, Refusal};
use crate::consensus::Consensus;
use crate::leases::{Asker, ITEMS_PER_MESSAGE_MAX, LeaseCallers, LeaseClocks, LeaseCopy, LeaseLeader};
use quorate_proto::quoratepb::command::Operation;
use quorate_proto::quoratepb::peer_message::Kind;
use quorate_proto::quoratepb::{
    DeadlinesReply, DeadlinesRequest, LeaseExpire, LeaseRecord, LeaseReplies, LeaseReply, LeaseRequest, LeaseRequests,
    LeaseUpdate, LeaseUpdateAck,
};
use quorate_store::meta::feature_level::FeatureLevel;

/// A member's in-memory state of lease deadlines.
pub(super) struct Leases {
    pub(super) clocks: LeaseClocks,
    pub(super) copy: LeaseCopy,
    pub(super) callers: LeaseCallers,
    pub(super) leader: Option<LeaseLeader>,
    /// The last time at which this member knew that the cluster had a leader able to renew leases.
    pub(super) led_ms: u64,
    /// Set at each tick, and cleared by `serve_leases`. It tells the leader to send its periodic updates of lease
    /// deadlines to the followers.
    is_tick: bool,
}

impl Leases {
    pub(super) fn new(now_ms: u64, process: u64, records: &[LeaseRecord]) -> Self {
        let mut clocks = LeaseClocks::default();
        clocks.load(now_ms, records);

        // Renewals are kept only in memory, so a starting member normally assumes that it has forgotten some. The
        // exception is the first start after an import from etcd, because the member has never run before. Only an
        // import sets `remaining_s` (the time that a lease had left in etcd), so that field reveals such a start.
        let is_first = records.iter().any(|record| record.remaining_s > 0);
        let copy = if is_first { LeaseCopy::first(process) } else { LeaseCopy::new(now_ms, process) };
        Self { clocks, copy, callers: LeaseCallers::default(), leader: None, led_ms: now_ms, is_tick: false }
    }
}

/// Returns a function that checks whether the given followers and this leader form a quorum.
fn is_quorum_with(consensus: &Consensus, own_id: u64) -> impl Fn(&mut dyn Iterator<Item = u64>) -> bool {
    move |followers| consensus.is_quorum(followers.chain([own_id]))
}

impl Node {
    /// Returns whether renewals bypass the log and are replicated in memory. Below feature level 3, some members may
    /// run an older release that does not know the messages for this, so every renewal is a log entry.
    fn renews_in_memory(&self) -> bool {
        self.feature_level >= FeatureLevel::V0_3
    }

    /// Returns whether the current leader has begun to renew leases. Always returns `true` if there are no leases, or
    /// if renewals go through the log.
    ///
    /// A new leader sends heartbeats at once, but renews leases only later. It must first apply the first entry of its
    /// term, and collect the lease deadlines from a quorum.
    pub(super) fn are_leases_served(&self) -> bool {
        let Leases { leader, copy, clocks, .. } = &self.leases;
        let has_begun = leader.as_ref().map_or(copy.term() == self.role.term, LeaseLeader::is_serving);
        has_begun || clocks.is_empty() || !self.renews_in_memory()
    }

    /// Records that the cluster has a leader that can renew leases. If this member knew of no such leader for more than
    /// an election timeout, extends all leases by the length of that gap, because clients could not renew them.
    pub(super) fn note_leader(&mut self, now_ms: u64) {
        let silence_ms = now_ms.saturating_sub(std::mem::replace(&mut self.leases.led_ms, now_ms));
        if silence_ms > self.election_ms() {
            self.leases.clocks.postpone(now_ms, silence_ms);
            // Perhaps the cluster had a leader all along, and only this member was cut off. In that case the leases
            // should not have been extended. So ask the leader for all its lease deadlines, which overwrite the local
            // ones.
            self.leases.copy.request_all();
        }
    }

    /// Resets the lease state that only a leader keeps, after a change of leader or term. Unanswered lease requests of
    /// local clients are marked to be sent again.
    pub(super) fn change_lease_role(&mut self) {
        self.leases.clocks.end_order();
        self.leases.leader = self.role.leads.then(|| LeaseLeader::new(self.role.term));
        self.leases.callers.resend(u64::MAX);
    }

    /// Queues the lease renewals and TTL queries of this member's clients, to be sent to the leader.
    ///
    /// Below feature level 3, this member answers TTL queries itself. At those levels every renewal is a log entry, so
    /// every member knows all deadlines.
    pub(super) fn ask_leases(&mut self, now_ms: u64, requests: Vec<LeaseRequest>) {
        let (mut replies, mut refused) = (Vec::new(), Vec::new());
        for request in requests {
            let LeaseRequest { ticket, id, renews } = request;
            if !renews && !self.renews_in_memory() {
                replies.push(LeaseReply { ticket, remaining_ms: self.leases.clocks.remaining_ms(now_ms, id) });
            } else if !self.leases.callers.add(now_ms, request, self.config.reads_max) {
                refused.push(ticket);
            }
        }

        if !replies.is_empty() {
            self.effects.push(Effect::LeaseReplies(replies));
        }
        self.refuse_leases(refused, Refusal::TooManyRequests);
    }

    fn refuse_leases(&mut self, tickets: Vec<u64>, reason: Refusal) {
        if !tickets.is_empty() {
            self.effects.push(Effect::LeasesRefused { tickets, reason });
        }
    }

    /// Resends lease requests that may have been lost, and refuses those that have waited too long. Runs once per tick.
    pub(super) fn tick_leases(&mut self, now_ms: u64) {
        let election_ticks = self.config.election_ticks as u64;
        self.leases.is_tick = true;

        if let Some(before_ms) = now_ms.checked_sub(self.config.waiting_ms_max) {
            let tickets = self.leases.callers.take_expired(before_ms);
            self.refuse_leases(tickets, self.timeout_reason());
        }
        if let Some(tick) = self.ticks.checked_sub(election_ticks / 2) {
            self.leases.callers.resend(tick);
        }

        if self.ticks.is_multiple_of(election_ticks) {
            self.leases.clocks.forget_outdated(now_ms);
        }
        if let Some(leader) = &mut self.leases.leader {
            leader.retain_members(|id| self.consensus.matched(id).is_some());
        }
    }

    /// Passes the lease renewals and TTL queries of local clients to the leader. If this member is the leader, it
    /// serves all queued requests itself, and then proposes the expiry of overdue leases.
    pub(super) fn move_leases(&mut self, now_ms: u64) {
        if self.role.leader == 0 {
            return;
        }

        let process = self.config.process;
        let requests = self.leases.callers.take_unsent(self.ticks);
        if let Some(leader) = &mut self.leases.leader {
            leader.add(Asker { member: self.config.id, process }, requests, self.config.reads_max);
            self.recover_leases(now_ms);
            self.serve_leases(now_ms);
            self.propose_expiries(now_ms);
        } else {
            for requests in requests.chunks(ITEMS_PER_MESSAGE_MAX).map(<[LeaseRequest]>::to_vec) {
                self.send_kind(self.role.leader, Kind::LeaseRequests(LeaseRequests { process, requests }));
            }
        }
    }

    /// Lets a new leader collect the lease deadlines of the other voters, and then begin to serve lease requests. The
    /// collection starts once the store has applied all entries of earlier terms. It ends once a quorum has sent its
    /// deadlines.
    fn recover_leases(&mut self, now_ms: u64) {
        let is_current = self.is_store_current();
        let is_needed = self.renews_in_memory();
        let Leases { leader: Some(leader), clocks, led_ms, .. } = &mut self.leases else { return };

        // Clients cannot renew leases during a change of leader, so `give_back` extends all leases by the time that was
        // lost. It is called twice below: first for the time without a leader, and then for the time spent collecting
        // the voters' deadlines.
        let mut give_back = |clocks: &mut LeaseClocks| {
            clocks.postpone(now_ms, now_ms.saturating_sub(std::mem::replace(led_ms, now_ms)));
        };
        if leader.awaits_recovery() && is_current {
            give_back(clocks);
            if !is_needed || clocks.is_empty() {
                return leader.begin_serving(clocks);
            }
            leader.begin_recovery(self.config.id, self.consensus.other_voters());
        }

        if leader.recovered_from().is_some_and(|members| self.consensus.is_quorum(members.iter().copied())) {
            give_back(clocks);
            leader.begin_serving(clocks);
        }
    }

    /// Processes the lease renewals and TTL queries that are queued on the leader, and sends changed deadlines to the
    /// followers. The reply to a client is delayed until a quorum has stored the lease's deadline.
    fn serve_leases(&mut self, now_ms: u64) {
        let Leases { leader: Some(leader), clocks, is_tick, .. } = &mut self.leases else { return };
        leader.serve(now_ms, self.consensus.commit(), self.config.reads_max, clocks);
        let messages = leader.messages(now_ms, self.ticks, std::mem::take(is_tick), clocks);
        let confirmed = leader.take_confirmed(is_quorum_with(&self.consensus, self.config.id));

        for (to, kind) in messages {
            self.send_kind(to, kind);
        }
        for (Asker { member, process }, replies) in confirmed {
            if member == self.config.id {
                self.hear_lease_replies(LeaseReplies { process, replies });
                continue;
            }
            for replies in replies.chunks(ITEMS_PER_MESSAGE_MAX).map(<[LeaseReply]>::to_vec) {
                self.send_kind(member, Kind::LeaseReplies(LeaseReplies { process, replies }));
            }
        }
    }

    /// Proposes a `LeaseExpire` command for each overdue lease.
    ///
    /// This is safe even if a newer leader exists and this member does not know it yet. Either the entry is never
    /// committed, or the newer leader applies it before it renews any lease. So the entry cannot end a lease that the
    /// newer leader has renewed.
    fn propose_expiries(&mut self, now_ms: u64) {
        if !self.consensus.can_propose() || self.is_store_broken() {
            return;
        }

        let Leases { leader: Some(leader), clocks, .. } = &mut self.leases else { return };
        let expiries = leader.take_expiries(now_ms, self.consensus.last_index() + 1, clocks);
        if !expiries.is_empty() {
            let unix_s = self.v2_clock.unix_s(now_ms);
            self.propose_own(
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
    pub(super) fn are_leases_replicated(&self) -> bool {
        let is_quorum = is_quorum_with(&self.consensus, self.config.id);
        !self.renews_in_memory() || self.leases.leader.as_ref().is_some_and(|leader| leader.is_replicated(is_quorum))
    }

    pub(super) fn hear_lease_replies(&mut self, LeaseReplies { process, mut replies }: LeaseReplies) {
        replies.retain(|reply| process == self.config.process && self.leases.callers.close(reply.ticket));
        if !replies.is_empty() {
            self.effects.push(Effect::LeaseReplies(replies));
        }
    }

    pub(super) fn hear_lease_requests(&mut self, from: u64, LeaseRequests { process, requests }: LeaseRequests) {
        if let Some(leader) = &mut self.leases.leader {
            leader.add(Asker { member: from, process }, requests, self.config.reads_max);
        }
    }

    pub(super) fn hear_lease_ack(&mut self, from: u64, ack: LeaseUpdateAck) {
        if let Some(leader) = &mut self.leases.leader {
            leader.hear_ack(from, ack, &self.leases.clocks);
        }
    }

    pub(super) fn hear_deadlines(&mut self, now_ms: u64, from: u64, reply: DeadlinesReply) {
        if let Some(leader) = &mut self.leases.leader {
            leader.hear_deadlines(now_ms, from, reply, &mut self.leases.clocks);
        }
    }

    /// Returns whether this member may answer a leader's lease messages of `term`. It must be a follower in that term,
    /// and have the term on disk. Callers need not check who sent the message, because only the leader of a term sends
    /// `LeaseUpdate` and `DeadlinesRequest`.
    fn follows_in(&self, term: u64) -> bool {
        !self.role.leads && self.consensus.term() == term && self.durable_term == term
    }

    pub(super) fn hear_lease_update(&mut self, now_ms: u64, from: u64, update: LeaseUpdate) {
        if !self.follows_in(update.term) {
            return;
        }

        self.note_leader(now_ms);
        if let Some(ack) = self.leases.copy.take(now_ms, update, &mut self.leases.clocks) {
            self.send_kind(from, Kind::LeaseUpdateAck(ack));
        }
    }

    pub(super) fn hear_deadlines_request(&mut self, now_ms: u64, from: u64, request: DeadlinesRequest) {
        if self.follows_in(request.term) {
            self.note_leader(now_ms);
            let reply = self.leases.copy.reply(now_ms, request, &self.leases.clocks);
            self.send_kind(from, Kind::DeadlinesReply(reply));
        }
    }
}
