//! Fast failover: starts an election without waiting for the election timeout.
//!
//! If the leader's address refuses connections, its process is gone. Its followers then campaign one after another, in
//! the order of their ids, which avoids split votes. Members that have just started use the same order.
//!
//! If the leader is only silent, each follower waits for its election timeout. The first follower to time out asks the
//! others for pre-votes. A follower that still has a leader cannot grant that request yet. It saves the request, and
//! answers it if its own timeout follows soon.
//!
//! In both cases the follower forgets its leader. If that leader sends another message, the follower follows it again.

use super::Node;
use quorate_proto::quoratepb::RaftMessage;
use std::collections::BTreeSet;

/// Ticks for which a follower keeps a pre-vote request that it ignored because it had a leader. If the leader turns out
/// to be gone within this time, the follower answers the request.
const PRE_VOTE_KEPT_TICKS: u64 = 2;

/// Ticks that a starting member waits before its first campaign. If the cluster already has a leader, that leader can
/// connect and send a heartbeat in this time, which cancels the campaign.
const EARLY_ELECTION_TICKS: u64 = 2;

/// The state for starting an election without waiting for the election timeout, for example when the leader's process
/// is gone.
#[derive(Default)]
pub(super) struct Failover {
    /// Members whose address refuses connections.
    pub(super) gone: BTreeSet<u64>,
    /// Ticks until this member, which has no leader, asks the voters for pre-votes. The countdown restarts after each
    /// attempt. It is `None` once a leader is known or an election is under way.
    pub(super) campaign_in_ticks: Option<u64>,
    /// The newest pre-vote request that arrived while this member had a leader.
    pub(super) pre_vote: Option<PreVoteRequest>,
}

/// A pre-vote request that is kept to be answered later.
pub(super) struct PreVoteRequest {
    /// The tick at which the request arrived.
    pub(super) tick: u64,
    pub(super) from: u64,
    pub(super) message: RaftMessage,
}

impl Node {
    /// Handles a broken connection to `peer`. If `peer` is the leader and refuses new connections, its process is gone.
    /// This member then forgets the leader and campaigns without waiting for the election timeout.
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
        // Another follower may have noticed first that the leader is gone, and sent a pre-vote request. This member
        // ignored any such request while it had a leader. Answer the request now, and give its sender time to win.
        let rank = self.failover_rank();
        if let Some(PreVoteRequest { tick, from, message }) = self.failover.pre_vote.take()
            && self.ticks <= tick + PRE_VOTE_KEPT_TICKS
        {
            self.consensus.step(from, message);
            self.failover.campaign_in_ticks = Some(rank + 1);
        } else if rank == 0 {
            self.campaign_and_repeat();
        } else {
            self.failover.campaign_in_ticks = Some(rank);
        }
    }

    /// Advances Raft by one tick.
    ///
    /// If this follower is about to time out and has just received a pre-vote request, it answers that request instead
    /// of campaigning against the sender. Raft ignored the request when it arrived, because this member still had a
    /// leader, so the node saved a copy in `failover.pre_vote`. This case arises when a leader falls silent, because
    /// its followers time out at slightly different moments.
    pub(super) fn tick_consensus(&mut self) {
        // As in etcd, the time that this member needs to fsync its vote does not count towards the election timeout.
        if self.consensus.has_voted() && !self.writes.is_empty() {
            return;
        }

        let ticks = self.ticks;
        let is_ending = self.consensus.is_leader_lease_ending();
        let asked = self.failover.pre_vote.take_if(|request| is_ending && ticks <= request.tick + PRE_VOTE_KEPT_TICKS);
        let transferee = self.consensus.transferee();
        self.consensus.tick(asked.is_some());
        if let Some(to) = transferee {
            self.extend_transfer(to);
        }

        if let Some(PreVoteRequest { from, message, .. }) = asked {
            // The leader has been silent for an election timeout. Forget it, so that client requests wait for a new
            // leader instead of being forwarded to the silent one. Then answer the saved pre-vote request.
            self.consensus.forget_leader();
            self.consensus.step(from, message);
        }
    }

    /// Returns how many voters should campaign before this member: those that have a lower id, except for voters whose
    /// address refuses connections.
    fn failover_rank(&self) -> u64 {
        let before = |&voter: &u64| voter < self.config.id && !self.failover.gone.contains(&voter);
        self.consensus.other_voters().into_iter().filter(before).count() as u64
    }

    /// Counts down `campaign_in_ticks` once per tick, and campaigns when the countdown ends. Repeated campaigns are
    /// harmless, because each starts with a pre-vote, which does not change the term.
    ///
    /// The countdown is cancelled once an election is under way, for example when this member has voted. A new campaign
    /// would interrupt the members while they fsync their votes. If that election fails, Raft's ordinary election
    /// timeout starts the next one.
    pub(super) fn campaign_after_loss(&mut self) {
        match self.failover.campaign_in_ticks {
            Some(_) if self.consensus.awaits_election() => self.failover.campaign_in_ticks = None,
            Some(0 | 1) => self.campaign_and_repeat(),
            Some(ticks) => self.failover.campaign_in_ticks = Some(ticks - 1),
            None => {}
        }
    }

    /// Schedules a campaign shortly after start-up, instead of after a full election timeout. This is harmless if the
    /// cluster already has a leader: the other members ignore the pre-vote request, and this member stops campaigning
    /// when it receives the leader's heartbeat.
    pub(super) fn begin_early_election(&mut self) {
        if self.config.early_election {
            self.failover.campaign_in_ticks = Some(EARLY_ELECTION_TICKS + self.failover_rank());
        }
    }

    fn campaign_and_repeat(&mut self) {
        self.consensus.campaign();
        self.campaign_later();
    }

    /// Schedules this member's next campaign, late enough that every other voter can try first. Voters campaign one
    /// tick apart, in the order of their ids. The campaign is cancelled if a leader appears first.
    ///
    /// A leader also calls this when another member's higher term makes it step down. That member may lack recent
    /// entries, and then it cannot win the election. Without the former leader's campaign, the cluster would have no
    /// leader for a whole election timeout.
    pub(super) fn campaign_later(&mut self) {
        let voters = self.consensus.other_voters().len() as u64 + 1;
        self.failover.campaign_in_ticks = Some(voters + self.failover_rank());
    }
}
