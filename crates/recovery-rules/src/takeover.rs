//! Decides how the members of an etcd cluster go on after their program was replaced, one by one and in any order.
//!
//! Each member starts with etcd's files and polls the others. Together they choose one log, the **source**. Its member imports it,
//! and all others start empty under their old ids and receive a snapshot. The choice is an election with these steps:
//!
//! 1. Once a majority runs Quorate, each voter imports its log beside etcd's files, and compares its data with the others'. Until
//!    its vote, a member can return to etcd at any time.
//! 2. Each member *prefers* the newest log whose data a majority *confirms*. A member that a majority prefers votes for itself.
//! 3. The others vote for their preference once it has voted for itself. A vote is durable, and closes the directory to etcd.
//! 4. With the votes of a majority, the member takes over. The others follow when they see it running.
//!
//! **No acknowledged write is lost.** A member votes only for a log that is at least as new as its own, by last term and then last
//! index. Every committed entry is in some log of each majority, so the source has them all (Raft's election restriction). That
//! includes membership changes, so only the source's own member table matters, and it must have no change in flight. The voters'
//! directories are closed, so etcd never has a quorum again.
//!
//! **The data of a minority is not the source.** Equal logs do not prove equal data, since etcd's members can diverge without an
//! alarm. The first vote for a log is its member's own, and needs the confirmation that `comparison` defines. Passing over a diverged
//! member loses no entry, because the argument above holds for any majority.
//!
//! **There is one source.** Votes only move to newer logs. A member that has voted for another one has therefore given up for good,
//! and only that frees the votes that it had received. So the votes of a source stay, and two majorities cannot both exist. The
//! price is that a member which has received votes must come back before those members go on.

mod comparison;
mod reason;
#[cfg(test)]
mod tests;

pub use comparison::{EtcdHash, Span};

use crate::peer_error::PeerError;
use comparison::{Comparison, Finding};
use quorate_proto::etcdserverpb::Member;
use quorate_proto::quoratepb::takeover_report::State;
use quorate_proto::quoratepb::{
    TakeoverCandidate as Candidate, TakeoverReport, TakeoverRunning, TakeoverSummary, TakeoverWaiting,
};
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

/// The next step of a member. The caller reports `Import`, `Hash` and `Vote` back when they are done.
#[derive(Debug, PartialEq)]
pub enum Step {
    Wait,
    /// Build a store from etcd's files, and leave those as they are.
    Import,
    /// Hash this part of the member's history.
    Hash(Span),
    /// Exit with the error of the import, since the others need this member's log.
    Fail,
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
         lacks, or this member's data had diverged. If the Quorate cluster has the right data, replace this member (`quorate ctl \
         member replace`). Otherwise \"Return to etcd\" in docs/migration.md leads back to this member's data"
    )]
    Diverged { own: i64, other: u64, first: i64 },
}

struct Peer {
    member: Member,
    /// The result of the latest poll, or `None` until the first one has returned.
    reply: Option<Result<TakeoverReport, PeerError>>,
}

impl Peer {
    fn runs_etcd(&self) -> bool {
        matches!(&self.reply, Some(Err(PeerError::UnexpectedStatus(status))) if status.starts_with("404"))
    }
}

/// The outcome of [`Step::Import`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Import {
    Done,
    /// The member cannot be the source, but its data file can confirm another member's data.
    Failed,
}

/// One process's part in the takeover.
pub struct Takeover {
    own: EtcdMember,
    vote: Option<Candidate>,
    import: Option<Import>,
    comparison: Comparison,
    /// The voters that the operator has named as lost.
    lost: Vec<u64>,
    peers: Vec<Peer>,
}

impl Takeover {
    /// `vote` is the one that an earlier process has recorded.
    pub fn new(own: EtcdMember, vote: Option<Candidate>) -> Self {
        let members = own.members.clone();
        let mut takeover =
            Self { own, vote, import: None, comparison: Comparison::default(), lost: Vec::new(), peers: Vec::new() };
        takeover.add_peers(members);
        takeover
    }

    /// The number of peers to poll. It only grows.
    pub fn peer_count(&self) -> usize {
        self.peers.len()
    }

    pub fn urls(&self, index: usize) -> Vec<String> {
        self.peers[index].member.peer_urls.clone()
    }

    /// Records the result of a poll.
    pub fn receive(&mut self, index: usize, reply: Result<TakeoverReport, PeerError>) {
        // etcd's cluster may have changed its members since this one stopped.
        if let Some(report) = reply.as_ref().ok().filter(|report| self.is_of_cluster(report)) {
            self.add_peers(report.members.clone());
            if let Some(State::Waiting(TakeoverWaiting { comparison: Some(other), .. })) = &report.state {
                self.comparison.receive(report.member_id, other);
            }
        }
        self.peers[index].reply = Some(reply);
    }

    /// Returns the revision at which to ask a peer for etcd's hash, if that is of use now. 0 is its newest revision.
    pub fn etcd_question(&self, index: usize) -> Option<i64> {
        let peer = &self.peers[index];
        let is_wanted = peer.runs_etcd() && is_voter(&self.own.members, peer.member.id) && self.is_comparing();
        self.comparison.etcd_question(peer.member.id).filter(|_| is_wanted)
    }

    /// Records etcd's answer to [`Self::etcd_question`], or why there is none.
    pub fn receive_etcd_hash(&mut self, index: usize, asked: i64, answer: Result<EtcdHash, String>) {
        self.comparison.receive_etcd_hash(self.peers[index].member.id, asked, answer);
    }

    /// Records that [`Step::Import`] is over.
    pub fn imported(&mut self, import: Import, summary: TakeoverSummary) {
        self.import = Some(import);
        self.comparison.begin(summary);
    }

    /// Records the result of [`Step::Hash`].
    pub fn hashed(&mut self, span: Span, hash: u32) {
        self.comparison.hashed(span, hash);
    }

    /// Takes the operator's order not to wait for the data of these voters, which are given by name or by hexadecimal id. A voter that
    /// gives its data all the same is compared like any other.
    pub fn set_lost(&mut self, names: &[String]) {
        let is_named = |voter: &&Member| names.contains(&voter.name) || names.contains(&format!("{:x}", voter.id));
        self.lost = self.voters().filter(is_named).map(|voter| voter.id).collect();
    }

    /// Returns whether this member's data is needed, because a majority runs Quorate. Its own member table may be outdated.
    fn is_comparing(&self) -> bool {
        let id = self.own.log.member_id;
        let has_begun = |state: &TakeoverWaiting| state.comparison.as_ref().is_some_and(|it| it.summary.is_some());
        is_voter(&self.own.members, id) && self.has_majority(|_| true)
            || self.waiting().any(|(report, state)| is_voter(&report.members, id) && has_begun(state))
    }

    /// Records that [`Step::Vote`] is done.
    pub fn voted(&mut self, vote: Candidate) {
        self.vote = Some(vote);
    }

    /// This member's answer to a poll.
    pub fn report(&self) -> TakeoverReport {
        let comparison = Some(self.comparison.report(self.is_confirmed()));
        let waiting =
            TakeoverWaiting { own: Some(self.own.log), preference: self.preference(), vote: self.vote, comparison };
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
            _ if is_elected => match self.import {
                None => Step::Import,
                Some(Import::Done) => Step::TakeOver,
                Some(Import::Failed) => Step::Fail,
            },
            Some(best) if self.vote == Some(best) || self.bound_to().is_some() => self.compare(),
            Some(best) if is_preferred || self.vote_of(best.member_id) == Some(best) => Step::Vote(best),
            _ => self.compare(),
        }
    }

    /// Returns the next step of the comparison.
    fn compare(&self) -> Step {
        let newest = self.candidates(|_| true).max_by_key(rank);
        match self.import {
            // An import would only delay a member that is about to follow.
            None if self.is_comparing() && (self.bound_to().is_none() || self.bound_to() != newest) => Step::Import,
            Some(Import::Failed) if newest == Some(self.own.log) && self.has_majority(|_| true) => Step::Fail,
            _ => self.comparison.missing_hash().map_or(Step::Wait, Step::Hash),
        }
    }

    fn is_confirmed(&self) -> bool {
        let others = self.voters().filter(|voter| voter.id != self.own.log.member_id);
        let findings: Vec<_> = others.map(|voter| (voter.id, self.finding(voter.id))).collect();
        self.import == Some(Import::Done) && self.comparison.is_confirmed(&findings)
    }

    /// Returns how a voter's data relates to this member's. A finding outlasts that voter's process.
    fn finding(&self, id: u64) -> Finding {
        let state = self.waiting().find(|(report, _)| report.member_id == id).map(|(_, state)| state);
        let may_answer = |peer: &Peer| peer.member.id == id && (peer.reply.is_none() || peer.runs_etcd());
        let finding = match (self.comparison.finding(id), state) {
            (Finding::Pending, Some(TakeoverWaiting { comparison: None, .. })) => Finding::OldRelease,
            (Finding::Pending | Finding::NoHash(_), None) if !self.peers.iter().any(may_answer) => Finding::Silent,
            (finding, _) => finding,
        };
        if finding.is_unknown() && self.lost.contains(&id) { Finding::Lost } else { finding }
    }

    /// Decides about joining members that already run.
    fn follow(&self) -> Step {
        let id = self.own.log.member_id;
        let has_published = |member: &Member| member.id == id && !member.client_urls.is_empty();
        if self.running().any(|(report, state)| state.heard.contains(&id) || report.members.iter().any(has_published)) {
            return Step::Refuse(Objection::HasRun);
        }

        let with_data = || self.running().filter(|(_, state)| state.first_revision > 0);
        // A takeover that was decided after this member left etcd has all of etcd's writes, so further revisions here are a fault.
        let has_waited_with =
            |id| self.comparison.was_confirmed(id) || self.vote.is_some_and(|vote| vote.member_id == id);
        if !with_data().any(|(report, _)| has_waited_with(report.member_id))
            && let Some((report, state)) = with_data().find(|(_, state)| state.first_revision < self.own.revision)
        {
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

    /// Returns the newest log for which this member could vote. A member's vote for itself shows that its data was confirmed.
    fn preference(&self) -> Option<Candidate> {
        let is_silent = |bound: &Candidate| self.waiting().all(|(report, _)| report.member_id != bound.member_id);
        if let Some(bound) = self.bound_to().filter(is_silent) {
            return Some(bound);
        }

        let is_confirmed = |state: &TakeoverWaiting| {
            state.vote.is_some() || state.comparison.as_ref().is_some_and(|it| it.is_confirmed)
        };
        let confirmed = self
            .candidates(is_confirmed)
            .filter(|log| *log != self.own.log || self.vote.is_some() || self.is_confirmed());
        confirmed.max_by_key(rank).filter(|newest| rank(newest) >= rank(&self.vote.unwrap_or(self.own.log)))
    }

    /// Returns the logs of the voters that have not given up: this member's, and those of the others that meet a condition.
    fn candidates(&self, condition: impl Fn(&TakeoverWaiting) -> bool) -> impl Iterator<Item = Candidate> {
        let id = self.own.log.member_id;
        let others = self.waiting().filter(move |(_, state)| condition(state));
        let others = others.filter_map(|(report, state)| Some((state.own?, state.vote, &report.members)));
        let candidates =
            others.chain([(self.own.log, self.vote, &self.own.members)]).filter(move |(log, vote, members)| {
                is_voter(members, log.member_id) && is_voter(members, id) && vote.is_none_or(|vote| vote == *log)
            });
        candidates.map(|(log, ..)| log)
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
