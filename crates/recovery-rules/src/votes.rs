//! Decides which members have a vote after a recovery. Replicas take the votes of the voters that are lost.

use crate::member_report::MemberReport;
use quorate_proto::etcdserverpb::Member;
use quorate_store::meta::members::share_url;
use std::cmp::Reverse;
use std::collections::BTreeSet;

/// Returns the names of the voters. `present` are those that have a vote in the new cluster in any case.
pub fn voters<'a>(reports: &'a [MemberReport], present: impl IntoIterator<Item = &'a str>) -> BTreeSet<&'a str> {
    let answering = reports.iter().filter(|member| member.answer.is_ok());
    let (mut replicas, others): (Vec<&MemberReport>, Vec<&MemberReport>) =
        answering.partition(|member| member.is_replica());
    let mut voters: BTreeSet<&str> = present.into_iter().chain(others.into_iter().map(MemberReport::name)).collect();

    // Without any data, the settings are all that tells the size of the cluster.
    let size_of = |member: &MemberReport| member.member_list().iter().filter(|listed| !listed.is_learner).count();
    let size = reports.iter().filter(|member| member.data_summary().is_some()).map(size_of).max();
    let size = size.unwrap_or_else(|| reports.iter().filter(|member| !member.is_replica()).count());

    // A member keeps its flag when a recovery gives it a vote, so a later recovery must not take that vote away.
    let has_vote = |member: &MemberReport| {
        member.member_list().iter().any(|listed| listed.id == member.id() && !listed.is_learner)
    };
    replicas.sort_by_key(|member| {
        (Reverse((has_vote(member), member.reply().map(|reply| reply.leader_priority))), member.name())
    });
    for replica in replicas {
        if voters.len() < size {
            voters.insert(replica.name());
        }
    }
    voters
}

/// Returns the names of the voters once all members that answer have joined a serving cluster.
pub fn after_joining<'a>(reports: &'a [MemberReport], serving: &'a MemberReport) -> BTreeSet<&'a str> {
    // A placeholder for a voter counts, even if its member does not answer at the moment.
    let name_of = |listed: &'a Member| match listed.name.as_str() {
        "" => reports.iter().find(|member| share_url(&member.member, listed)).map(MemberReport::name),
        name => (!listed.is_learner).then_some(name),
    };
    voters(reports, serving.member_list().iter().filter(|listed| !listed.is_replica).filter_map(name_of))
}

/// Returns the members as a recovered cluster with these voters is to add them.
pub fn invited<'a>(members: impl IntoIterator<Item = &'a MemberReport>, voters: &BTreeSet<&str>) -> Vec<Member> {
    let invite = |member: &MemberReport| {
        let own = member.reply()?.member.clone()?;
        Some(Member { is_replica: !voters.contains(member.name()), ..own })
    };
    members.into_iter().filter_map(invite).collect()
}

/// Returns the learner that reserves a membership for an invited member. It has no name until that member has run.
pub fn placeholder(invited: &Member, id: u64) -> Member {
    let peer_urls = invited.peer_urls.clone();
    Member { id, peer_urls, is_learner: true, is_replica: invited.is_replica, ..Member::default() }
}

/// Returns whether a replica is among these voters.
pub fn has_replica_voter(reports: &[MemberReport], voters: &BTreeSet<&str>) -> bool {
    reports.iter().any(|member| member.is_replica() && voters.contains(member.name()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::peer_error::PeerError;
    use quorate_proto::quoratepb::{DataSummary, RecoveryReply};

    /// A letter for each member: `v` is a voter that answers, `s` a silent one, `r` a replica, and `R` one of high priority.
    fn voters_of(states: &str, builder: &str) -> String {
        let member = |(id, state): (u64, char)| {
            let is_replica = "rR".contains(state);
            Member { id, name: id.to_string(), is_replica, is_learner: is_replica, ..Member::default() }
        };
        let members: Vec<Member> = (1..).zip(states.chars()).map(member).collect();
        let reports = |(own, state): (&Member, char)| {
            let reply = RecoveryReply {
                member: Some(own.clone()),
                members: members.clone(),
                data_summary: Some(DataSummary::default()),
                leader_priority: i64::from(state == 'R'),
                ..RecoveryReply::default()
            };
            MemberReport { member: own.clone(), answer: if state == 's' { Err(PeerError::NoUrl) } else { Ok(reply) } }
        };
        let reports: Vec<MemberReport> = members.iter().zip(states.chars()).map(reports).collect();
        voters(&reports, [builder]).into_iter().collect()
    }

    #[test]
    fn a_late_replica_does_not_take_the_place_of_a_voter_that_is_restarting() {
        let at = |name: &str| Member { name: name.to_owned(), peer_urls: vec![name.to_owned()], ..Member::default() };
        let reports = |own: Member, members: Vec<Member>| {
            let reply = RecoveryReply {
                member: Some(own.clone()),
                members,
                data_summary: Some(DataSummary::default()),
                ..RecoveryReply::default()
            };
            MemberReport { member: own, answer: Ok(reply) }
        };
        let all = [
            reports(at("a"), vec![at("a"), placeholder(&at("b"), 5)]),
            MemberReport { member: at("b"), answer: Err(PeerError::NoUrl) },
            reports(Member { id: 9, is_replica: true, ..at("r") }, vec![at("a"), at("b")]),
        ];
        assert_eq!(after_joining(&all, &all[0]), BTreeSet::from(["a", "b"]));
    }

    #[test]
    fn replicas_get_only_the_votes_that_are_lost() {
        for (states, builder, wanted) in [
            ("sssrrr", "5", "456"),
            ("sssrr", "4", "45"),
            ("sssrrRr", "7", "467"),
            ("ssvrrr", "3", "345"),
            ("vvvrr", "1", "123"),
            ("srr", "3", "3"),
        ] {
            assert_eq!(voters_of(states, builder), wanted, "{states}");
        }
    }
}
