//! When a member asks for votes, and when it leaves the election to another.
//!
//! On a fast network one member asks at once and the others follow. With slow disks or lines the same order must not turn into
//! rivalry, so a member waits for any election in which it has taken part, for as long as etcd's slowest draw would.

use super::Consensus;
use raft::StateRole;
use raft::eraftpb::{Message, MessageType};
use rand::RngExt;
use rand::rngs::StdRng;

/// Followers ask for votes so many ticks after each other: enough for an election within a machine room.
const STAGGER_TICKS: usize = 2;
/// No member waits for so many election timeouts.
pub(super) const TIMEOUTS_MAX: usize = 3;

/// A member's memory of elections.
pub(super) struct Election {
    random: StdRng,
    /// Role and term for which the jitter was drawn last, and that jitter in ticks.
    drawn: (StateRole, u64, usize),
    /// The newest term in which this member knew a leader, or in which it started.
    led_term: u64,
    /// The members that it has let go first since then, and in which term. Each gets one turn in a term, so that one that cannot win
    /// holds nobody up for long.
    yielded_to: Vec<(u64, u64)>,
}

impl Election {
    pub(super) fn new(random: StdRng, term: u64) -> Self {
        Self { random, drawn: (StateRole::Leader, 0, 0), led_term: term, yielded_to: Vec::new() }
    }
}

impl Consensus {
    /// Whether this member has voted, for itself or another, and has seen no leader since.
    pub(crate) fn has_voted(&self) -> bool {
        let raft = &self.raw.raft;
        raft.term > self.election.led_term && raft.vote != raft::INVALID_ID && raft.leader_id == raft::INVALID_ID
    }

    /// Whether an election is under way that a campaign of this member would disturb.
    pub(crate) fn awaits_election(&self) -> bool {
        self.has_voted() || !self.election.yielded_to.is_empty()
    }

    /// After how many silent ticks this member asks for votes. Followers do so in the order of their ids. Candidates draw a time, so
    /// that no order of events repeats itself for ever.
    fn timeout_ticks(&mut self) -> usize {
        let raft = &self.raw.raft;
        let (least, role, term) = (raft.election_timeout(), raft.state, raft.term);
        let offset = if matches!(role, StateRole::Follower | StateRole::Leader) {
            let before = |&id: &u64| id < self.id && id != raft.leader_id;
            let rank = raft.prs().conf().voters().ids().iter().filter(before).count();
            (rank * STAGGER_TICKS).min(least - 1)
        } else {
            let Election { random, drawn, .. } = &mut self.election;
            if (role, term) != (drawn.0, drawn.1) {
                *drawn = (role, term, random.random_range(0..least));
            }
            drawn.2
        };

        // A vote takes a round trip and the sync of a voter, and each may be nearly an election timeout long.
        let is_voting = self.has_voted() && role != StateRole::PreCandidate;
        if is_voting { 2 * least + offset / 2 } else { least + offset }
    }

    /// Raft panics when it campaigns across a snapshot that is not installed yet, or wins alone with entries that are
    /// not durable.
    pub(super) fn may_campaign(&self) -> bool {
        let raft = &self.raw.raft;
        let snapshot_pending = raft.snap().is_some() || raft.raft_log.applied < raft.store().first() - 1;
        let durable = raft.raft_log.last_index() == raft.raft_log.persisted;
        !snapshot_pending && (durable || !raft.prs().is_singleton())
    }

    /// Time passes. `yields`: this member asks for no votes now.
    pub(crate) fn tick(&mut self, yields: bool) {
        self.repeats.tick();
        if self.is_leader() || (!yields && self.may_campaign()) {
            // Raft draws its own jitter whenever a term or a role begins, and looks at it here only.
            let ticks = self.timeout_ticks();
            self.raw.raft.set_randomized_election_timeout(ticks);
            self.raw.tick();
        } else {
            // Others may get this member's vote.
            let raft = &mut self.raw.raft;
            raft.election_elapsed = (raft.election_elapsed + 1).min(raft.election_timeout());
        }
    }

    /// Whether the next tick ends the time in which this member votes for nobody, for the sake of its leader.
    pub(crate) fn is_promise_ending(&self) -> bool {
        let raft = &self.raw.raft;
        self.leader() != 0 && !self.is_leader() && raft.election_elapsed + 1 >= raft.election_timeout()
    }

    /// Asks for votes, if raft's rules allow it at this moment.
    pub(crate) fn campaign(&mut self) {
        if !self.is_leader() && self.raw.raft.promotable() && self.may_campaign() {
            let _ = self.raw.campaign();
        }
    }

    /// Forgets who leads, so that this member grants pre-votes. The leader's next message undoes it.
    pub(crate) fn forget_leader(&mut self) {
        if !self.is_leader() {
            self.raw.raft.leader_id = raft::INVALID_ID;
        }
    }

    /// Lets raft take a checked message, and notes what that means for elections.
    pub(super) fn step_raft(&mut self, message: Message) {
        let rival = (message.msg_type == MessageType::MsgRequestPreVote).then_some(message.from);
        let rival_log = (message.log_term, message.index);
        let messages_before = self.raw.raft.msgs.len();
        // The errors say that raft dropped the message, which the network may do as well.
        let _ = self.raw.step(message);

        let is_grant = |reply: &Message| reply.msg_type == MessageType::MsgRequestPreVoteResponse && !reply.reject;
        if let Some(rival) = rival.filter(|_| self.raw.raft.msgs.get(messages_before).is_some_and(is_grant)) {
            self.yield_to(rival, rival_log);
        } else if self.leader() != 0 {
            self.election.led_term = self.term();
            self.election.yielded_to.clear();
        }
    }

    /// This member has granted a pre-vote, so it starts its election timer again. Of two that ask at the same time, the one with
    /// the longer log goes on, or else the one with the lower id.
    fn yield_to(&mut self, rival: u64, rival_log: (u64, u64)) {
        let raft = &mut self.raw.raft;
        let is_rival_first = rival < self.id || rival_log > (raft.raft_log.last_term(), raft.raft_log.last_index());
        let yields = raft.state == StateRole::Follower || (raft.state == StateRole::PreCandidate && is_rival_first);
        let term = raft.term;
        if yields && raft.prs().get(rival).is_some() && !self.election.yielded_to.contains(&(rival, term)) {
            self.election.yielded_to.retain(|(_, yielded_in)| *yielded_in == term);
            self.election.yielded_to.push((rival, term));
            raft.become_follower(term, raft::INVALID_ID);
        }
    }
}
