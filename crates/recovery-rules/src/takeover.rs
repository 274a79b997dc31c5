//! Decides how the members of an etcd cluster go on after their program was replaced, one by one and in any order.
//!
//! Each member starts with etcd's files and polls the others. Together they choose one log, the **source**. Its member imports it,
//! and all others start empty under their old ids and receive a snapshot. The choice is an election with these steps:
//!
//! 1. Each member *prefers* the newest log that it sees. That changes nothing, so a minority can return to etcd at any time.
//! 2. A member that a majority of its voters prefers imports its log beside etcd's files. If that works, it votes for itself.
//! 3. The others vote for their preference once it has voted for itself. A vote is durable, and closes the directory to etcd.
//! 4. With the votes of a majority, the member takes over. The others follow when they see it running.
//!
//! **No acknowledged write is lost.** A member votes only for a log that is at least as new as its own, by last term and then last
//! index. Every committed entry is in some log of each majority, so the source has them all (Raft's election restriction). That
//! includes membership changes, so only the source's own member table matters, and it must have no change in flight. The voters'
//! directories are closed, so etcd never has a quorum again.
//!
//! **There is one source.** Votes only move to newer logs. A member that has voted for another one has therefore given up for good,
//! and only that frees the votes that it had received. So the votes of a source stay, and two majorities cannot both exist. The
//! price is that a member which has received votes must come back before those members go on.

mod reason;
#[cfg(test)]
mod tests;

use crate::peer_error::PeerError;
use quorate_proto::etcdserverpb::Member;
use quorate_proto::quoratepb::takeover_report::State;
use quorate_proto::quoratepb::{TakeoverCandidate as Candidate, TakeoverReport, TakeoverRunning, TakeoverWaiting};
use quorate_store::meta::members::share_url;

/// The maximum number of peers that are polled.
const PEERS_MAX: usize = 64;

/// The facts that a member has read from etcd's files.
#[derive(Clone, Debug, Default)]
pub struct EtcdMember {
    pub cluster_id: u64,
    /// The member's id, and the end of its log.
    pub log: Candidate,
    /// The newest revision in its data file.
    pub revision: i64,
    /// The member table at the end of its log.
    pub members: Vec<Member>,
    /// Whether its log holds a membership change that is not known to be committed.
    pub is_changing_members: bool,
    /// Whether its data file has a CORRUPT alarm.
    pub has_corrupt_alarm: bool,
}

/// The next step of a member. The caller reports `Import` and `Vote` back when they are done.
#[derive(Debug, PartialEq)]
pub enum Step {
    Wait,
    /// Build a store from etcd's files, and leave those as they are.
    Import,
    /// Record this vote and close the directory to etcd, both durably.
    Vote(Candidate),
    /// Start with the imported store.
    TakeOver,
    /// Start with an empty store and this member table.
    Follow(Vec<Member>),
    /// Exit, and change nothing.
    Refuse(Objection),
}

/// Why a member takes no part.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Objection {
    #[error(
        "its log ends with a membership change that may not be committed or accepted. Start etcd on it again, wait until \
         `etcdctl member list` succeeds, stop it with SIGTERM, and then change this member"
    )]
    ChangingMembers,
    #[error(
        "etcd's cluster has a CORRUPT alarm. Start etcd on it again, replace the corrupt member, and disarm the alarm"
    )]
    CorruptAlarm,
    #[error(
        "its cluster does not list this member, which was removed or has not caught up with its own addition. Start etcd on it \
         again, or add the member anew with an empty data directory"
    )]
    NotListed,
    #[error(
        "this member has already run with the Quorate cluster, so it would forget what it has acknowledged there. If you are \
         returning to etcd, stop Quorate on all members. Otherwise replace this member (`quorate ctl member replace`)"
    )]
    HasRun,
    #[error(
        "it has revision {own}, but the Quorate member {other:x} began with revision {first}, so etcd has taken writes that Quorate \
         lacks. Find out which cluster has the right data. \"Return to etcd\" in docs/migration.md leads back to this one's"
    )]
    Diverged { own: i64, other: u64, first: i64 },
}

struct Peer {
    member: Member,
    /// The result of the latest poll, or `None` until the first one has returned.
    reply: Option<Result<TakeoverReport, PeerError>>,
}

/// One process's part in the takeover.
pub struct Takeover {
    own: EtcdMember,
    vote: Option<Candidate>,
    is_imported: bool,
    peers: Vec<Peer>,
}

impl Takeover {
    /// `vote` is the one that an earlier process has recorded.
    pub fn new(own: EtcdMember, vote: Option<Candidate>) -> Self {
        let members = own.members.clone();
        let mut takeover = Self { own, vote, is_imported: false, peers: Vec::new() };
        takeover.add_peers(members);
        takeover
    }

    /// The number of peers to poll. It only grows.
    pub fn peer_count(&self) -> usize {
        self.peers.len()
    }

    pub fn urls(&self, index: usize) -> Vec<String> {
        self.peers[index].member.peer_ur_ls.clone()
    }

    /// Records the result of a poll.
    pub fn receive(&mut self, index: usize, reply: Result<TakeoverReport, PeerError>) {
        // etcd's cluster may have changed its members since this one stopped.
        if let Some(report) = reply.as_ref().ok().filter(|report| self.is_of_cluster(report)) {
            self.add_peers(report.members.clone());
        }
        self.peers[index].reply = Some(reply);
    }

    /// Records that [`Step::Import`] is done.
    pub fn imported(&mut self) {
        self.is_imported = true;
    }

    /// Records that [`Step::Vote`] is done.
    pub fn voted(&mut self, vote: Candidate) {
        self.vote = Some(vote);
    }

    /// This member's answer to a poll.
    pub fn report(&self) -> TakeoverReport {
        let waiting = TakeoverWaiting { own: Some(self.own.log), preference: self.preference(), vote: self.vote };
        TakeoverReport {
            cluster_id: self.own.cluster_id,
            member_id: self.own.log.member_id,
            members: self.own.members.clone(),
            state: self.objection().is_none().then_some(State::Waiting(waiting)),
        }
    }

    pub fn step(&self) -> Step {
        if self.running().next().is_some() {
            return self.follow();
        }
        if let Some(objection) = self.objection() {
            // The objection is void if the others have taken over, so each of them is asked once.
            let is_polled = self.peers.iter().all(|peer| peer.reply.is_some());
            return if is_polled { Step::Refuse(objection) } else { Step::Wait };
        }

        let own = Some(self.own.log);
        let is_elected = self.vote == own && self.has_majority(|other| other.vote == own);
        let is_preferred = self.preference() == own && self.has_majority(|other| other.preference == own);
        match self.preference() {
            _ if (is_elected || is_preferred) && !self.is_imported => Step::Import,
            _ if is_elected => Step::TakeOver,
            Some(best) if self.vote == Some(best) || self.bound_to().is_some() => Step::Wait,
            Some(best) if is_preferred || self.vote_of(best.member_id) == Some(best) => Step::Vote(best),
            _ => Step::Wait,
        }
    }

    /// Decides about joining members that already run.
    fn follow(&self) -> Step {
        let id = self.own.log.member_id;
        let has_published = |member: &Member| member.id == id && !member.client_ur_ls.is_empty();
        if self.running().any(|(report, state)| state.heard.contains(&id) || report.members.iter().any(has_published)) {
            return Step::Refuse(Objection::HasRun);
        }

        let with_data = || self.running().filter(|(_, state)| state.first_revision > 0);
        if let Some((report, state)) = with_data().find(|(_, state)| state.first_revision < self.own.revision) {
            let (own, other, first) = (self.own.revision, report.member_id, state.first_revision);
            return Step::Refuse(Objection::Diverged { own, other, first });
        }

        match with_data().next() {
            None => Step::Wait,
            Some((report, _)) if report.members.iter().any(|member| member.id == id) => {
                Step::Follow(report.members.clone())
            }
            Some(_) => Step::Refuse(Objection::NotListed),
        }
    }

    fn objection(&self) -> Option<Objection> {
        let is_listed = self.own.members.iter().any(|member| member.id == self.own.log.member_id);
        let objections = [
            (self.own.is_changing_members, Objection::ChangingMembers),
            (self.own.has_corrupt_alarm, Objection::CorruptAlarm),
            (!is_listed, Objection::NotListed),
        ];
        objections.into_iter().find_map(|(holds, objection)| holds.then_some(objection))
    }

    /// Returns the newest log for which this member could vote. Its member must be a voter that has not given up.
    fn preference(&self) -> Option<Candidate> {
        let is_silent = |bound: &Candidate| self.waiting().all(|(report, _)| report.member_id != bound.member_id);
        if let Some(bound) = self.bound_to().filter(is_silent) {
            return Some(bound);
        }

        let id = self.own.log.member_id;
        let others = self.waiting().filter_map(|(report, state)| Some((state.own?, state.vote, &report.members)));
        let candidates = others.chain([(self.own.log, self.vote, &self.own.members)]).filter(|(log, vote, members)| {
            is_voter(members, log.member_id) && is_voter(members, id) && vote.is_none_or(|vote| vote == *log)
        });
        let newest = candidates.map(|(log, ..)| log).max_by_key(rank);
        newest.filter(|newest| rank(newest) >= rank(&self.vote.unwrap_or(self.own.log)))
    }

    /// Returns this member's vote, if another member may still count it.
    fn bound_to(&self) -> Option<Candidate> {
        let is_given_up = |vote: &Candidate| self.vote_of(vote.member_id).is_some_and(|own| rank(&own) > rank(vote));
        self.vote.filter(|vote| *vote != self.own.log && !is_given_up(vote))
    }

    fn vote_of(&self, id: u64) -> Option<Candidate> {
        self.waiting().find(|(report, _)| report.member_id == id)?.1.vote
    }

    /// Returns whether this member and the waiting voters that meet a condition are a majority.
    fn has_majority(&self, condition: impl Fn(&TakeoverWaiting) -> bool) -> bool {
        self.count_voters(condition) > self.voters().count() / 2
    }

    fn count_voters(&self, condition: impl Fn(&TakeoverWaiting) -> bool) -> usize {
        let agrees = |id| self.waiting().any(|(report, state)| report.member_id == id && condition(state));
        self.voters().filter(|voter| voter.id == self.own.log.member_id || agrees(voter.id)).count()
    }

    fn voters(&self) -> impl Iterator<Item = &Member> {
        self.own.members.iter().filter(|member| !member.is_learner)
    }

    fn is_of_cluster(&self, report: &TakeoverReport) -> bool {
        report.cluster_id == self.own.cluster_id && report.member_id != self.own.log.member_id
    }

    fn reports(&self) -> impl Iterator<Item = &TakeoverReport> {
        let reports = self.peers.iter().filter_map(|peer| peer.reply.as_ref()?.as_ref().ok());
        reports.filter(|report| self.is_of_cluster(report))
    }

    fn waiting(&self) -> impl Iterator<Item = (&TakeoverReport, &TakeoverWaiting)> {
        self.reports().filter_map(|report| match &report.state {
            Some(State::Waiting(state)) => Some((report, state)),
            _ => None,
        })
    }

    fn running(&self) -> impl Iterator<Item = (&TakeoverReport, &TakeoverRunning)> {
        self.reports().filter_map(|report| match &report.state {
            Some(State::Running(state)) => Some((report, state)),
            _ => None,
        })
    }

    fn add_peers(&mut self, members: Vec<Member>) {
        for member in members {
            let is_known = self.peers.iter().any(|peer| share_url(&peer.member, &member));
            if !is_known && member.id != self.own.log.member_id && self.peers.len() < PEERS_MAX {
                self.peers.push(Peer { member, reply: None });
            }
        }
    }
}

/// Orders logs as Raft's elections do. The id breaks ties.
fn rank(log: &Candidate) -> (u64, u64, u64) {
    (log.term, log.index, log.member_id)
}

fn is_voter(members: &[Member], id: u64) -> bool {
    members.iter().any(|member| member.id == id && !member.is_learner)
}
