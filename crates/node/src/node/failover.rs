//! Members that are gone: what a connection that is refused proves, and who asks for votes when.
//!
//! Owns the order in which the followers of a dead leader campaign, and members that just started, and what is answered to
//! the first one when the leader is merely silent. Invariant: the leader is forgotten only when nobody listens at its address any more, or when it was
//! silent for an election timeout; its next message undoes it.

use super::Node;
use quorate_proto::quoratepb::RaftMessage;
use std::collections::BTreeSet;

/// A pre-vote request that was ignored for the sake of a leader counts so many ticks, should that leader turn out gone.
const PRE_VOTE_KEPT_TICKS: u64 = 2;

/// A member that starts gives a leader so many ticks to make itself heard: its connection, and a heartbeat.
const EARLY_ELECTION_TICKS: u64 = 2;

/// What is known of members that are gone.
#[derive(Default)]
pub(super) struct Failover {
    /// Nobody listens there.
    pub(super) gone: BTreeSet<u64>,
    /// The leader is gone: ask for pre-votes in so many ticks, again and again until an election begins.
    pub(super) campaign_in_ticks: Option<u64>,
    /// The newest pre-vote request: tick, sender, request.
    pub(super) pre_vote: Option<(u64, u64, RaftMessage)>,
}

impl Node {
    pub(super) fn lose(&mut self, peer: u64, refused: bool) {
        self.consensus.report_unreachable(peer);
        if peer == self.role.leader {
            self.leases.callers.resend(u64::MAX);
        }
        if !refused {
            return;
        }
        self.failover.gone.insert(peer);
        if self.consensus.leader() != peer || self.consensus.is_leader() {
            return;
        }
        self.consensus.forget_leader();
        // Another follower may have noticed before, and was ignored for the sake of the leader: it goes first.
        let rank = self.failover_rank();
        if let Some((tick, from, request)) = self.failover.pre_vote.take()
            && self.ticks <= tick + PRE_VOTE_KEPT_TICKS
        {
            self.consensus.step(from, request);
            self.failover.campaign_in_ticks = Some(rank + 1);
        } else if rank == 0 {
            self.campaign_and_repeat();
        } else {
            self.failover.campaign_in_ticks = Some(rank);
        }
    }

    /// Time passes in consensus. Members' clocks tick at different moments, so that the first one to ask for a vote may
    /// ask a moment before the others' promise to the silent leader ends: it is answered then, and has no rival here.
    pub(super) fn tick_consensus(&mut self) {
        // The time that its own disk takes for a vote does not count against the election, as in etcd.
        if self.consensus.has_voted() && !self.writes.is_empty() {
            return;
        }

        let ticks = self.ticks;
        let is_ending = self.consensus.is_promise_ending();
        let asked = self.failover.pre_vote.take_if(|(tick, ..)| is_ending && ticks <= *tick + PRE_VOTE_KEPT_TICKS);
        let transferee = self.consensus.transferee();
        self.consensus.tick(asked.is_some());
        if let Some(to) = transferee {
            self.extend_transfer(to);
        }
        if let Some((_, from, request)) = asked {
            // What clients ask meanwhile waits here for the new leader, instead of getting lost with the old one.
            self.consensus.forget_leader();
            self.consensus.step(from, request);
        }
    }

    /// How many voters that are there come before this one.
    fn failover_rank(&self) -> u64 {
        let before = |&voter: &u64| voter < self.config.id && !self.failover.gone.contains(&voter);
        self.consensus.other_voters().into_iter().filter(before).count() as u64
    }

    /// Pre-votes change no term, so they may be repeated quickly. A real election is left to raft's timeouts: it takes two syncs,
    /// and each new campaign would begin it again.
    pub(super) fn campaign_after_loss(&mut self) {
        match self.failover.campaign_in_ticks {
            Some(_) if self.consensus.awaits_election() => self.failover.campaign_in_ticks = None,
            Some(0 | 1) => self.campaign_and_repeat(),
            Some(ticks) => self.failover.campaign_in_ticks = Some(ticks - 1),
            None => {}
        }
    }

    /// A member that just started has promised nothing to a leader. If there is one all the same, its followers ignore the
    /// question for votes, and its heartbeat ends the asking.
    pub(super) fn begin_early_election(&mut self) {
        if self.config.early_election {
            self.failover.campaign_in_ticks = Some(EARLY_ELECTION_TICKS + self.failover_rank());
        }
    }

    fn campaign_and_repeat(&mut self) {
        self.consensus.campaign();
        self.campaign_later();
    }

    /// Asks for votes after a round of the others' attempts, unless somebody leads by then. Who led until somebody else had a
    /// higher term does so, too: the other one may lack what only this one has in its log, and would never win.
    pub(super) fn campaign_later(&mut self) {
        let voters = self.consensus.other_voters().len() as u64 + 1;
        self.failover.campaign_in_ticks = Some(voters + self.failover_rank());
    }
}
