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

use super::leader_transfer::LeaderTransfer;
use super::node_core::NodeCore;
use super::writes::Writes;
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
    exited: BTreeSet<u64>,
    /// Ticks until this member, which has no leader, asks the voters for pre-votes. The countdown restarts after each
    /// attempt. It is `None` once a leader is known or an election is under way.
    campaign_in_ticks: Option<u64>,
    /// The newest pre-vote request that arrived while this member had a leader.
    pre_vote: Option<PreVoteRequest>,
}

/// A pre-vote request that is kept to be answered later.
struct PreVoteRequest {
    /// The tick at which the request arrived.
    tick: u64,
    from: u64,
    message: RaftMessage,
}

impl Failover {
    /// Handles a broken connection to `peer`. If `peer` is the leader and refuses new connections, its process is gone.
    /// This member then forgets the leader and campaigns without waiting for the election timeout.
    pub(super) fn handle_peer_lost(&mut self, core: &mut NodeCore, peer: u64, refused: bool) {
        core.raft.report_unreachable(peer);
        if !refused {
            return;
        }
        self.exited.insert(peer);
        if core.raft.leader() != peer || core.raft.is_leader() {
            return;
        }

        core.raft.forget_leader();
        // Another follower may have noticed first that the leader is gone, and sent a pre-vote request. This member
        // ignored any such request while it had a leader. Answer the request now, and give its sender time to win.
        let rank = self.rank(core);
        if let Some(PreVoteRequest { tick, from, message }) = self.pre_vote.take()
            && core.ticks <= tick + PRE_VOTE_KEPT_TICKS
        {
            core.raft.step(from, message);
            self.campaign_in_ticks = Some(rank + 1);
        } else if rank == 0 {
            self.campaign_and_repeat(core);
        } else {
            self.campaign_in_ticks = Some(rank);
        }
    }

    /// Advances Raft by one tick.
    ///
    /// If this follower is about to time out and has just received a pre-vote request, it answers that request instead
    /// of campaigning against the sender. Raft ignored the request when it arrived, because this member still had a
    /// leader, so the node saved a copy in `pre_vote`. This case arises when a leader falls silent, because
    /// its followers time out at slightly different moments.
    pub(super) fn tick_raft(&mut self, core: &mut NodeCore, writes: &Writes, leader_transfer: &mut LeaderTransfer) {
        // As in etcd, the time that this member needs to fsync its vote does not count towards the election timeout.
        if core.raft.has_voted() && writes.is_writing() {
            return;
        }

        let ticks = core.ticks;
        let is_ending = core.raft.is_leader_lease_ending();
        let saved_request = self.pre_vote.take_if(|request| is_ending && ticks <= request.tick + PRE_VOTE_KEPT_TICKS);
        let transferee = core.raft.transferee();
        core.raft.tick(saved_request.is_some());
        if let Some(to) = transferee {
            leader_transfer.extend_transfer(core, to);
        }

        if let Some(PreVoteRequest { from, message, .. }) = saved_request {
            // The leader has been silent for an election timeout. Forget it, so that client requests wait for a new
            // leader instead of being forwarded to the silent one. Then answer the saved pre-vote request.
            core.raft.forget_leader();
            core.raft.step(from, message);
        }
    }

    /// Returns how many voters should campaign before this member: those that have a lower id, except for voters whose
    /// address refuses connections.
    fn rank(&self, core: &NodeCore) -> u64 {
        let before = |&voter: &u64| voter < core.config.id && !self.exited.contains(&voter);
        core.raft.other_voters().into_iter().filter(before).count() as u64
    }

    /// Counts down `campaign_in_ticks` once per tick, and campaigns when the countdown ends. Repeated campaigns are
    /// harmless, because each starts with a pre-vote, which does not change the term.
    ///
    /// The countdown is cancelled once an election is under way, for example when this member has voted. A new campaign
    /// would interrupt the members while they fsync their votes. If that election fails, Raft's ordinary election
    /// timeout starts the next one.
    pub(super) fn campaign_after_loss(&mut self, core: &mut NodeCore) {
        match self.campaign_in_ticks {
            Some(_) if core.raft.awaits_election() => self.campaign_in_ticks = None,
            Some(0 | 1) => self.campaign_and_repeat(core),
            Some(ticks) => self.campaign_in_ticks = Some(ticks - 1),
            None => {}
        }
    }

    /// Schedules a campaign shortly after start-up, instead of after a full election timeout. This is harmless if the
    /// cluster already has a leader: the other members ignore the pre-vote request, and this member stops campaigning
    /// when it receives the leader's heartbeat.
    pub(super) fn begin_early_election(&mut self, core: &NodeCore) {
        if core.config.early_election {
            self.campaign_in_ticks = Some(EARLY_ELECTION_TICKS + self.rank(core));
        }
    }

    fn campaign_and_repeat(&mut self, core: &mut NodeCore) {
        core.raft.campaign();
        self.campaign_later(core);
    }

    /// Schedules this member's next campaign, late enough that every other voter can try first. Voters campaign one
    /// tick apart, in the order of their ids. The campaign is cancelled if a leader appears first.
    ///
    /// A leader also calls this when another member's higher term makes it step down. That member may lack recent
    /// entries, and then it cannot win the election. Without the former leader's campaign, the cluster would have no
    /// leader for a whole election timeout.
    pub(super) fn campaign_later(&mut self, core: &NodeCore) {
        let voters = core.raft.other_voters().len() as u64 + 1;
        self.campaign_in_ticks = Some(voters + self.rank(core));
    }

    /// Cancels the next campaign, because a leader is known.
    pub(super) fn cancel_campaign(&mut self) {
        self.campaign_in_ticks = None;
    }

    /// Records that a member's process is running, because it has sent a message.
    pub(super) fn mark_alive(&mut self, from: u64) {
        self.exited.remove(&from);
    }

    /// Saves a pre-vote request, to answer it if the leader turns out to be gone.
    pub(super) fn keep_pre_vote(&mut self, core: &NodeCore, from: u64, message: &RaftMessage) {
        self.pre_vote = Some(PreVoteRequest { tick: core.ticks, from, message: message.clone() });
    }
}
