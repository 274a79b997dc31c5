//! Election timing: when a member campaigns, and when it yields to another candidate.
//!
//! Followers time out in the order of their ids, so on a fast network one member campaigns and the others vote for it.
//! With slow disks or links, the next member could time out before that election ends, and disrupt it with a campaign
//! of its own. So a member that has voted waits at least two election timeouts before it campaigns. For comparison, two
//! election timeouts are the longest that an etcd member waits.

use super::RaftAdapter;
use raft::StateRole;
use raft::eraftpb::{Message, MessageType};
use rand::RngExt;
use rand::rngs::StdRng;

/// Followers time out one after another in the order of their ids, this many ticks apart. Within one data center, that
/// is enough for the first follower to win before the second one campaigns.
const STAGGER_TICKS: usize = 2;
/// A member's randomized election timeout is always less than this multiple of the configured election timeout.
pub(super) const TIMEOUTS_MAX: usize = 3;

/// The election state that a member keeps in addition to Raft's.
pub(super) struct Election {
    random: StdRng,
    /// The most recently drawn jitter, a random number of ticks that a candidate adds to its election timeout.
    jitter: Jitter,
    /// The newest term in which this member knew a leader. Initially, the term in which the member started.
    led_term: u64,
    /// The candidates for which this member has postponed its own campaign (see `yield_to`). The member does so only
    /// once per candidate and term, so that a candidate that cannot win does not delay the election again and again.
    /// The list is cleared when a leader is known.
    yielded_to: Vec<Yielded>,
    /// Whether this member has given up leading for good.
    is_retired: bool,
}

/// A random number of ticks that a candidate adds to its election timeout. `role` and `term` record when the number was
/// drawn. The candidate draws a new one when either of them changes.
struct Jitter {
    role: StateRole,
    term: u64,
    ticks: usize,
}

/// A candidate for which this member has postponed its own campaign.
#[derive(PartialEq)]
struct Yielded {
    rival: u64,
    /// This member's term when it postponed its campaign.
    term: u64,
}

impl Election {
    pub(super) fn new(random: StdRng, term: u64) -> Self {
        let jitter = Jitter { role: StateRole::Leader, term: 0, ticks: 0 };
        Self { random, jitter, led_term: term, yielded_to: Vec::new(), is_retired: false }
    }
}

impl RaftAdapter {
    /// Returns whether this member has voted, for itself or another member, and has seen no leader since.
    pub(crate) fn has_voted(&self) -> bool {
        let raft = &self.raw.raft;
        raft.term > self.election.led_term && raft.vote != raft::INVALID_ID && raft.leader_id == raft::INVALID_ID
    }

    /// Returns whether an election is in progress that this member would disrupt by campaigning.
    pub(crate) fn awaits_election(&self) -> bool {
        self.has_voted() || !self.election.yielded_to.is_empty()
    }

    /// Returns the number of ticks without a leader after which this member campaigns. Followers time out in the order
    /// of their ids. Candidates add random jitter, so that a split vote does not repeat forever.
    fn timeout_ticks(&mut self) -> usize {
        let raft = &self.raw.raft;
        let least = raft.election_timeout();
        let role = raft.state;
        let term = raft.term;
        let offset = if matches!(role, StateRole::Follower | StateRole::Leader) {
            let before = |&id: &u64| id < self.id && id != raft.leader_id;
            let rank = raft.prs().conf().voters().ids().iter().filter(before).count();
            (rank * STAGGER_TICKS).min(least - 1)
        } else {
            let Election { random, jitter, .. } = &mut self.election;
            if (role, term) != (jitter.role, jitter.term) {
                *jitter = Jitter { role, term, ticks: random.random_range(0..least) };
            }
            jitter.ticks
        };

        // After voting, wait two election timeouts for the result: one for the network round trip, and one for the
        // voters' fsync. On slow links and disks, each can take nearly a whole timeout.
        let is_voting = self.has_voted() && role != StateRole::PreCandidate;
        if is_voting { 2 * least + offset / 2 } else { least + offset }
    }

    /// Returns whether this member may campaign. It must not have retired, and the `raft` crate panics in two cases:
    /// - The member campaigns while a snapshot that it has accepted is not installed yet.
    /// - The member is the only voter, and wins while some of its entries are not durable.
    pub(super) fn may_campaign(&self) -> bool {
        let raft = &self.raw.raft;
        let snapshot_pending = raft.snap().is_some() || raft.raft_log.applied < raft.store().first() - 1;
        let durable = raft.raft_log.last_index() == raft.raft_log.persisted;
        !self.election.is_retired && !snapshot_pending && (durable || !raft.prs().is_singleton())
    }

    /// Advances Raft's clock by one tick. If `yields` is set, this member does not start a campaign on this tick.
    pub(crate) fn tick(&mut self, yields: bool) {
        self.checked_for_loss.clear();
        self.tick_snapshot_requests();
        if self.is_leader() || (!yields && self.may_campaign()) {
            // Replace Raft's random election timeout with ours, so that simulated runs are reproducible. Raft draws a
            // new timeout from an unseeded generator whenever the term or the role changes. It reads the timeout only
            // in `tick`, so it is enough to replace it just before that call.
            let ticks = self.timeout_ticks();
            self.raw.raft.set_randomized_election_timeout(ticks);
            self.raw.tick();
        } else {
            // Skip Raft's tick, because it could start a campaign. But advance Raft's election timer by hand, so that
            // this member can still vote if the leader dies. Raft grants a vote only after this timer shows that the
            // leader has been silent for an election timeout.
            let raft = &mut self.raw.raft;
            raft.election_elapsed = (raft.election_elapsed + 1).min(raft.election_timeout());
        }

        // A voter forgets a silent leader when it campaigns. A replica never campaigns, and its clients must learn that
        // it is cut off.
        if self.raw.raft.election_elapsed >= self.raw.raft.election_timeout() && self.is_replica() {
            self.forget_leader();
        }
    }

    /// Makes this member a follower without a leader that never campaigns again.
    pub(crate) fn retire(&mut self) {
        self.election.is_retired = true;
        let term = self.term();
        self.raw.raft.become_follower(term, raft::INVALID_ID);
    }

    /// Returns whether [`Self::retire`] was called.
    pub(crate) fn is_retired(&self) -> bool {
        self.election.is_retired
    }

    /// Returns whether this follower's leader lease ends by the next tick. In Raft, the leader lease is the period in
    /// which a follower refuses to vote because it has recently heard from the leader. The period lasts one election
    /// timeout. It is unrelated to clients' leases.
    pub(crate) fn is_leader_lease_ending(&self) -> bool {
        let raft = &self.raw.raft;
        self.leader() != 0 && !self.is_leader() && raft.election_elapsed + 1 >= raft.election_timeout()
    }

    /// Starts a campaign, unless this member leads, is not a voter, or cannot campaign safely.
    pub(crate) fn campaign(&mut self) {
        if !self.is_leader() && self.raw.raft.promotable() && self.may_campaign() {
            let _ = self.raw.campaign();
        }
    }

    /// Makes a follower forget its leader, so that the follower can grant a pre-vote at once. Otherwise Raft would
    /// ignore pre-vote requests until the leader has been silent for an election timeout. If the leader is still alive,
    /// its next message makes the follower accept it again.
    pub(crate) fn forget_leader(&mut self) {
        if !self.is_leader() {
            self.raw.raft.leader_id = raft::INVALID_ID;
        }
    }

    /// Passes a validated message to Raft, and updates the election state.
    pub(super) fn step_raft(&mut self, message: Message) {
        let rival = (message.msg_type == MessageType::MsgRequestPreVote).then_some(message.from);
        let rival_log = (message.log_term, message.index);
        let messages_before = self.raw.raft.msgs.len();
        // An error means that Raft dropped the message. That is harmless, since the network may drop messages too.
        let _ = self.raw.step(message);

        let is_grant = |reply: &Message| reply.msg_type == MessageType::MsgRequestPreVoteResponse && !reply.reject;
        if let Some(rival) = rival.filter(|_| self.raw.raft.msgs.get(messages_before).is_some_and(is_grant)) {
            self.yield_to(rival, rival_log);
        } else if self.leader() != 0 {
            self.election.led_term = self.term();
            self.election.yielded_to.clear();
        }
    }

    /// Postpones this member's own campaign, so that `rival` has time to win. This member has just granted `rival` a
    /// pre-vote. `rival_log` is the term and the index of the rival's last entry.
    ///
    /// If this member is asking for pre-votes too, it gives way only to a rival with a lower id or a more up-to-date
    /// log. Otherwise two members that grant each other a pre-vote would both give up their campaigns.
    fn yield_to(&mut self, rival: u64, rival_log: (u64, u64)) {
        let raft = &mut self.raw.raft;
        let is_rival_first = rival < self.id || rival_log > (raft.raft_log.last_term(), raft.raft_log.last_index());
        let yields = raft.state == StateRole::Follower || (raft.state == StateRole::PreCandidate && is_rival_first);

        let term = raft.term;
        if yields && raft.prs().get(rival).is_some() && !self.election.yielded_to.contains(&Yielded { rival, term }) {
            self.election.yielded_to.retain(|yielded| yielded.term == term);
            self.election.yielded_to.push(Yielded { rival, term });
            raft.become_follower(term, raft::INVALID_ID);
        }
    }
}
