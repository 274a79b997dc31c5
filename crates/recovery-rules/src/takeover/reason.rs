//! Tells the operator what a member waits for in a takeover, and how to go on or back.

use super::comparison::{Difference, Finding};
use super::{Peer, Takeover, is_voter, rank};
use quorate_proto::etcdserverpb::Member;
use quorate_proto::quoratepb::takeover_report::State;

const UNCHANGED: &str = "etcd's files are unchanged, so etcd can run here again";
const CLOSED: &str =
    "This directory is closed to etcd. To go back instead, follow \"Return to etcd\" in docs/migration.md";
const NO_SOURCE: &str = "a member runs without data, and none with the data answers. If it has set etcd's files aside, start the \
     member that has imported them. If it was started on an empty directory, stop it";
const REMEDY: &str = "Start Quorate on the remaining voters. If that is impossible or does not help, start etcd again on all \
     members, follow `quorate ctl check migration`, and then change all members together. If the members wait again although \
     the check passes, migrate from a snapshot (docs/import.md)";

impl Takeover {
    /// The reason for this member's wait, for the log and `/readyz`.
    pub fn reason(&self) -> String {
        let directory = match self.vote {
            Some(_) => CLOSED.to_owned(),
            None if is_voter(&self.own.members, self.own.log.member_id) => {
                format!("{UNCHANGED}. Meanwhile, etcd's cluster has one vote less")
            }
            None => UNCHANGED.to_owned(),
        };
        let peers: String = self.peers.iter().map(|peer| format!("; {}", self.state_of(peer))).collect();
        format!("{}. {directory}{peers}", self.goal())
    }

    /// The results of the comparison with each peer, for the log.
    pub fn findings(&self) -> String {
        let line = |peer: &Peer| Some(format!("{}: {}", label(peer), describe(self.finding(peer.member.id))?));
        self.peers.iter().filter_map(line).collect::<Vec<_>>().join("; ")
    }

    fn goal(&self) -> String {
        if self.running().next().is_some() {
            return NO_SOURCE.to_owned();
        }
        if let Some(bound) = self.bound_to() {
            let name = self.peers.iter().find(|peer| peer.member.id == bound.member_id).map(label);
            let name = name.unwrap_or_else(|| format!("{:x}", bound.member_id));
            return format!("this member has voted for the log of {name}, which must run Quorate and get a majority");
        }

        let (changed, voters) = (self.count_voters(|_| true), self.voters().count());
        let needed = voters / 2 + 1;
        if changed < needed {
            format!(
                "Quorate runs on {changed} of {voters} voters, and takes over with {needed}: change the next member. When that gives \
                 Quorate a majority, change all the others with it, since their clients would get stale reads"
            )
        } else {
            format!("Quorate runs on {changed} of {voters} voters, {}", self.election_state())
        }
    }

    /// Says why a majority has not taken over yet.
    fn election_state(&self) -> String {
        let others =
            || self.voters().filter(|voter| voter.id != self.own.log.member_id).map(|voter| self.finding(voter.id));
        let mut comparisons = self.waiting().filter_map(|(_, state)| state.comparison.as_ref());
        let is_disputed = comparisons.any(|other| !other.differing.is_empty())
            || others().any(|finding| matches!(finding, Finding::Differs(_)));

        let has_source = self.vote.is_some() || self.preference().is_some_and(|best| best != self.own.log);
        let is_under_way = self.import.is_none() || others().any(|finding| finding == Finding::Pending);

        // The data of the remaining voters is all that is missing if a majority agrees as far as it can.
        let agreeing = others().filter(|finding| matches!(finding, Finding::Equal | Finding::PartlyEqual)).count();
        let is_partly_confirmed = agreeing + 1 > self.voters().count() / 2
            && self.vote.is_none()
            && self.preference() != self.candidates(|_| true).max_by_key(rank);

        if is_partly_confirmed && !is_under_way && !is_disputed && others().any(|finding| finding.is_unknown()) {
            format!(
                "but they can compare only a part of the newest data, and wait for {}. Start Quorate there. If that is impossible, \
                 restart the waiting members with --quorate-lost-members={}, which accepts the newest data without a full comparison",
                self.names_of_voters(Finding::is_unknown),
                self.names_of_voters(|finding| finding.is_unknown() || *finding == Finding::Lost)
            )
        } else if has_source || is_under_way {
            "which compare their data and choose the newest log. They must all reach each other".to_owned()
        } else if is_disputed {
            format!("but the members' data differs, and no majority confirms that of the newest log. {REMEDY}")
        } else {
            format!(
                "but no majority has confirmed the data of the newest log yet. They must all reach each other. {REMEDY}"
            )
        }
    }

    /// Lists the other voters whose finding meets a condition, as `--quorate-lost-members` takes them.
    fn names_of_voters(&self, condition: impl Fn(&Finding) -> bool) -> String {
        let name = |voter: &Member| if voter.name.is_empty() { format!("{:x}", voter.id) } else { voter.name.clone() };
        let others = self.voters().filter(|voter| voter.id != self.own.log.member_id);
        others.filter(|voter| condition(&self.finding(voter.id))).map(name).collect::<Vec<_>>().join(",")
    }

    fn state_of(&self, peer: &Peer) -> String {
        let state = match &peer.reply {
            None => "no answer yet".to_owned(),
            Some(_) if peer.runs_etcd() => "it runs etcd".to_owned(),
            Some(Err(error)) => error.to_string(),
            Some(Ok(report)) if !self.is_of_cluster(report) => "it is no other member of this cluster".to_owned(),
            Some(Ok(report)) => match &report.state {
                Some(State::Waiting(state)) if state.vote.is_some() => "it has voted".to_owned(),
                Some(State::Waiting(_)) => "it waits, too".to_owned(),
                Some(State::Running(_)) => "it runs without data".to_owned(),
                None => "it refuses its directory".to_owned(),
            },
        };
        let finding = describe(self.finding(peer.member.id)).map(|text| format!(", and {text}")).unwrap_or_default();
        format!("{}: {state}{finding}", label(peer))
    }
}

fn describe(finding: Finding) -> Option<String> {
    let text = match finding {
        Finding::Pending | Finding::Silent => return None,
        Finding::Equal => "its data equals this member's",
        Finding::PartlyEqual => "its data equals this member's as far as they can be compared",
        Finding::Differs(Difference::Revision) => "its revision differs from this member's at the same log entry",
        Finding::Differs(Difference::Keys) => "its keys differ from this member's",
        Finding::Differs(Difference::Auth) => "its users or roles differ from this member's",
        Finding::Differs(Difference::Leases) => "its leases differ from this member's",
        Finding::Ahead => "it has writes that this member lacks",
        Finding::Compacted => "a compaction has left no revision at which to compare its data",
        Finding::Lost => "--quorate-lost-members names it, so its data is not compared",
        Finding::OldRelease => "it must be upgraded from Quorate 0.6.0 to compare its data",
        Finding::NoHash(error) => return Some(format!("it gives no hash of its data ({error})")),
    };
    Some(text.to_owned())
}

fn label(peer: &Peer) -> String {
    let urls = peer.member.peer_urls.join(",");
    if peer.member.name.is_empty() { urls } else { format!("{}={urls}", peer.member.name) }
}
