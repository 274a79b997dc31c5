//! The members' reports to `quorate recover`, and what they say about each other.

use crate::peer_error::PeerError;
use quorate_proto::etcdserverpb::Member;
use quorate_proto::quoratepb::{DataSummary, RecoveryReply, Succession, Timeline};
use quorate_store::meta::timeline::TimelineId;

/// Members with data connect to one that has started within this time, s.
const LISTENING_S: i64 = 2;

/// A member, with its reply or the reason why there is none.
#[derive(Clone, Debug)]
pub struct MemberReport {
    /// The member's name, and the URLs at which it was called.
    pub member: Member,
    pub answer: Result<RecoveryReply, PeerError>,
}

impl MemberReport {
    pub fn name(&self) -> &str {
        &self.member.name
    }

    pub fn reply(&self) -> Option<&RecoveryReply> {
        self.answer.as_ref().ok()
    }

    pub fn data_summary(&self) -> Option<&DataSummary> {
        self.reply()?.data_summary.as_ref()
    }

    /// The timeline of the member's data. The id is 0 if it has none.
    pub fn timeline(&self) -> Timeline {
        self.data_summary().and_then(|data_summary| data_summary.timeline).unwrap_or_default()
    }

    /// The member's id, or 0 if it does not answer or has no data.
    pub fn id(&self) -> u64 {
        self.reply().and_then(|reply| reply.member.as_ref()).map_or(0, |member| member.id)
    }

    /// The id by which `--fence` names the member's cluster, or 0 if it has none.
    pub fn fence_id(&self) -> u64 {
        self.data_summary().map_or(0, |data_summary| fence_id(self.timeline().id, data_summary.cluster_id))
    }

    /// The members that this member knows of.
    pub fn member_list(&self) -> &[Member] {
        self.reply().map_or(&[], |reply| &reply.members)
    }

    /// What was replaced by the recovery that began the member's timeline.
    pub fn succession(&self) -> Succession {
        self.reply().and_then(|reply| reply.succession.clone()).unwrap_or_default()
    }

    /// Whether the member is a replica, according to its data or its flag.
    pub fn is_replica(&self) -> bool {
        self.reply().and_then(|reply| reply.member.as_ref()).is_some_and(|member| member.is_replica)
    }

    /// Whether the member's data is a copy that `--drill` has made.
    pub fn is_drill(&self) -> bool {
        self.reply().and_then(|reply| reply.succession.as_ref()).is_some_and(|succession| succession.is_drill)
    }

    pub fn can_rejoin(&self) -> bool {
        self.reply().is_some_and(|reply| reply.can_rejoin)
    }

    /// Whether the member is fenced, or waits because of an unconfirmed notice. Either way, it does not vote.
    pub fn is_superseded(&self) -> bool {
        self.reply().is_some_and(|reply| reply.is_superseded)
    }

    pub fn has_leader(&self) -> bool {
        self.reply().is_some_and(|reply| reply.has_leader)
    }

    /// Whether the member's timeline has replaced that of `other`.
    pub fn has_replaced(&self, other: &Self) -> bool {
        self.succession().timelines.iter().any(|replaced| replaced.id == other.timeline().id)
    }

    /// Whether this member has data that does not belong to the cluster of `member`.
    pub fn is_foreign_to(&self, member: &Self) -> bool {
        let is_listed = member.member_list().iter().any(|listed| listed.id == self.id());
        self.data_summary()
            .zip(member.data_summary())
            .is_some_and(|(its, own)| !is_listed || !identity(its).may_equal(identity(own)))
    }
}

/// Returns the id by which `--fence` names a cluster: that of its timeline, if it has one. Each recovery changes it, so a command
/// that is typed again cannot stop the cluster that it has made.
pub fn fence_id(timeline: u64, cluster_id: u64) -> u64 {
    if timeline == 0 { cluster_id } else { timeline }
}

/// Returns the last entry that the data has applied, and so knows to be committed.
pub fn applied_index_of(data_summary: &DataSummary) -> u64 {
    data_summary.index.saturating_sub(data_summary.unapplied)
}

pub(crate) fn identity(data_summary: &DataSummary) -> TimelineId {
    TimelineId::of(&data_summary.timeline.unwrap_or_default(), applied_index_of(data_summary))
}

/// Returns the members' names in order.
pub fn names<'a>(members: impl IntoIterator<Item = &'a MemberReport>, separator: &str) -> String {
    let mut names: Vec<&str> = members.into_iter().map(MemberReport::name).collect();
    names.sort_unstable();
    names.join(separator)
}

/// The members with data that a serving cluster does not count among its own.
pub fn foreign_members<'a>(reports: &'a [MemberReport], serving: &MemberReport) -> Vec<&'a MemberReport> {
    reports.iter().filter(|other| other.is_foreign_to(serving)).collect()
}

/// The members that could join a serving cluster by themselves, and that are not in its member list.
pub fn unregistered_members<'a>(reports: &'a [MemberReport], serving: &MemberReport) -> Vec<&'a MemberReport> {
    let is_listed = |member: &MemberReport| serving.member_list().iter().any(|listed| listed.name == member.name());
    reports.iter().filter(|member| serving.can_rejoin() && member.can_rejoin() && !is_listed(member)).collect()
}

/// Returns the names that an operator has removed, and that no member with data lists again.
pub fn removed_names(reports: &[MemberReport]) -> Vec<String> {
    let holders = || reports.iter().filter_map(MemberReport::reply).filter(|reply| reply.data_summary.is_some());
    let is_listed = |name: &String| holders().flat_map(|reply| &reply.members).any(|member| member.name == *name);
    holders().flat_map(|reply| &reply.removed_names).filter(|name| !is_listed(name)).cloned().collect()
}

/// Leaves out the removed members that a configuration still names. They must not return with a recovery.
pub fn without_removed(mut reports: Vec<MemberReport>) -> Vec<MemberReport> {
    let removed = removed_names(&reports);
    reports.retain(|member| member.data_summary().is_some() || !removed.contains(&member.member.name));
    reports
}

/// Whether the reports show a stable state. A minority may still follow a leader that has just gone. And a member without data
/// needs its listening period to learn of members that its configuration does not name, such as replicas.
pub fn is_settled(reports: &[MemberReport]) -> bool {
    let followers = reports.iter().filter(|member| member.has_leader()).count();
    let is_listening = |reply: &RecoveryReply| reply.data_summary.is_none() && reply.leaderless_s < LISTENING_S;
    followers > reports.len() / 2 || followers == 0 && !reports.iter().filter_map(MemberReport::reply).any(is_listening)
}
