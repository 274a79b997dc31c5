//! The members' answers to `quorate recover`, and what they say about each other.

use quorate_proto::etcdserverpb::Member;
use quorate_proto::quoratepb::{Holding, RecoveryReply, Succession, Timeline};
use quorate_store::meta::timeline::TimelineId;

/// Members with data connect to one that has started within this time, s.
const LISTENING_S: i64 = 2;

/// A member, and its answer or the reason why there is none.
#[derive(Clone, Debug)]
pub struct Seen {
    /// Its name, and the URLs at which it was asked.
    pub member: Member,
    pub answer: Result<RecoveryReply, String>,
}

impl Seen {
    pub fn name(&self) -> &str {
        &self.member.name
    }

    pub fn reply(&self) -> Option<&RecoveryReply> {
        self.answer.as_ref().ok()
    }

    pub fn holding(&self) -> Option<&Holding> {
        self.reply()?.holding.as_ref()
    }

    /// The timeline of its data. The id is 0 if it has none.
    pub fn timeline(&self) -> Timeline {
        self.holding().and_then(|holding| holding.timeline).unwrap_or_default()
    }

    /// The id under which it runs; 0: it does not answer, or has no data.
    pub fn id(&self) -> u64 {
        self.reply().and_then(|reply| reply.member.as_ref()).map_or(0, |member| member.id)
    }

    /// The id by which `--fence` names its cluster; 0: it has none.
    pub fn fence_id(&self) -> u64 {
        self.holding().map_or(0, |holding| fence_id(self.timeline().id, holding.cluster_id))
    }

    /// The members in its table.
    pub fn table(&self) -> &[Member] {
        self.reply().map_or(&[], |reply| &reply.members)
    }

    /// What the recovery that began its timeline has replaced.
    pub fn succession(&self) -> Succession {
        self.reply().and_then(|reply| reply.succession.clone()).unwrap_or_default()
    }

    /// Whether it says that it is a replica, by its data or its flag.
    pub fn is_replica(&self) -> bool {
        self.reply().and_then(|reply| reply.member.as_ref()).is_some_and(|member| member.is_replica)
    }

    pub fn is_auto(&self) -> bool {
        self.reply().is_some_and(|reply| reply.is_auto)
    }

    pub fn is_fenced(&self) -> bool {
        self.reply().is_some_and(|reply| reply.is_superseded)
    }

    pub fn has_leader(&self) -> bool {
        self.reply().is_some_and(|reply| reply.has_leader)
    }

    /// Whether its timeline has replaced that of `other`.
    pub fn has_replaced(&self, other: &Self) -> bool {
        self.succession().timelines.iter().any(|replaced| replaced.id == other.timeline().id)
    }

    /// Whether it has data that is no part of the cluster of `member`.
    pub fn is_stranger_to(&self, member: &Self) -> bool {
        let is_listed = member.table().iter().any(|listed| listed.id == self.id());
        self.holding().zip(member.holding()).is_some_and(|(its, own)| !is_listed || !identity(its).fits(identity(own)))
    }
}

/// Returns the id by which `--fence` names a cluster: that of its timeline, if it has one. Each recovery changes it, so a command
/// that is typed again cannot stop the cluster that it has made.
pub fn fence_id(timeline: u64, cluster_id: u64) -> u64 {
    if timeline == 0 { cluster_id } else { timeline }
}

/// Returns the last entry that the data has applied, and so knows to be committed.
pub fn committed(holding: &Holding) -> u64 {
    holding.index.saturating_sub(holding.unapplied)
}

pub(crate) fn identity(holding: &Holding) -> TimelineId {
    TimelineId::of(&holding.timeline.unwrap_or_default(), committed(holding))
}

/// Returns the members' names in order.
pub fn names<'a>(members: impl IntoIterator<Item = &'a Seen>, separator: &str) -> String {
    let mut names: Vec<&str> = members.into_iter().map(Seen::name).collect();
    names.sort_unstable();
    names.join(separator)
}

/// The members with data that a serving cluster does not count among its own.
pub fn strangers<'a>(seen: &'a [Seen], serving: &Seen) -> Vec<&'a Seen> {
    seen.iter().filter(|other| other.is_stranger_to(serving)).collect()
}

/// The members that could join a serving cluster by themselves, and whose names it does not know.
pub fn placeless<'a>(seen: &'a [Seen], serving: &Seen) -> Vec<&'a Seen> {
    let is_listed = |member: &Seen| serving.table().iter().any(|listed| listed.name == member.name());
    seen.iter().filter(|member| serving.is_auto() && member.is_auto() && !is_listed(member)).collect()
}

/// Whether a survey shows a lasting state. A few members may still believe in a leader that has just gone. And a member without
/// data learns of those that its configuration does not name, such as replicas, only while it listens.
pub fn is_settled(seen: &[Seen]) -> bool {
    let followers = seen.iter().filter(|member| member.has_leader()).count();
    let is_listening = |reply: &RecoveryReply| reply.holding.is_none() && reply.leaderless_s < LISTENING_S;
    followers > seen.len() / 2 || followers == 0 && !seen.iter().filter_map(Seen::reply).any(is_listening)
}
