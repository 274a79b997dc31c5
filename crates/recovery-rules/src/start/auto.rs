//! The start of a member without data that has `--initial-cluster-state=auto`, or that its cluster has allowed to join.
//!
//! An initial member takes its id from `--initial-cluster`. That is safe only if no vote or acknowledgement was ever given
//! under this id. So every other member must have reported that it has no data, or that it has seen no election. Each report
//! was made after this process started, and this process has not voted since. The report therefore stays valid even if its
//! sender bootstraps the cluster right afterwards.

use super::facts::{Facts, PEERS_MAX, PeerStatus};
use super::{InitialData, Plan};
use quorate_proto::etcdserverpb::Member;
use quorate_proto::quoratepb::RunningCluster;
use quorate_store::meta::members::share_url;

pub(super) fn plan(facts: &Facts) -> Plan {
    let own = &facts.settings.own;
    let join = |cluster: &RunningCluster, member_id| Plan::Join {
        has_new_data: facts.has_new_data(cluster.cluster_id),
        cluster_id: cluster.cluster_id,
        member_id,
        members: cluster.members.clone(),
    };
    if let Some(cluster) = &facts.admission {
        return join(cluster, cluster.admitted_id);
    }

    // An operator has added this member by hand, and it has not run. The quorum may need it, so it cannot wait for a leader.
    let has_run = |id| {
        facts.running().any(|cluster| {
            cluster.heard.contains(&id)
                || cluster.members.iter().any(|member| member.id == id && !member.name.is_empty())
        })
    };
    // The waiting membership may have a vote, so only the leader can decide whether a replica gets it.
    let is_awaited = |member: &&Member| share_url(member, own) && !has_run(member.id) && !own.is_replica;
    // A member that does not answer may be the only one that knows that this id has run before.
    let has_answered = |member: &Member| facts.running().any(|cluster| cluster.member_id == member.id);
    let is_complete =
        |cluster: &&RunningCluster| cluster.members.iter().all(|member| member.name.is_empty() || has_answered(member));
    if let Some((cluster, awaited)) = facts
        .running()
        .filter(is_complete)
        .find_map(|cluster| Some((cluster, cluster.members.iter().find(is_awaited)?)))
    {
        return join(cluster, awaited.id);
    }

    let statuses = || facts.peers.iter().map(|other| &other.status);
    let are_all_empty = statuses().all(|status| matches!(status, PeerStatus::Empty | PeerStatus::Unelected { .. }));

    if !facts.is_initial() || !are_all_empty || facts.peers.len() >= PEERS_MAX {
        Plan::Wait
    } else if statuses().any(|status| matches!(status, PeerStatus::Unelected { has_initial_data: true })) {
        Plan::Bootstrap { data: InitialData::FromSnapshot, beside: None, has_new_data: false }
    } else if facts.objection().is_none() {
        Plan::Bootstrap { data: InitialData::Empty, beside: None, has_new_data: true }
    } else {
        Plan::Wait
    }
}

pub(super) fn wait_reason(facts: &Facts) -> String {
    let has_cluster = facts.running().next().is_some();
    let states = facts.peers.iter().filter_map(|peer| {
        let state = match &peer.status {
            PeerStatus::Unknown(reason) => &reason.to_string(),
            PeerStatus::Running(cluster) => &cluster.refusal,
            PeerStatus::Empty | PeerStatus::Unelected { .. } if has_cluster => "it has no data either",
            PeerStatus::Empty | PeerStatus::Unelected { .. } => return None,
        };
        Some(format!("{}: {state}", peer.label()))
    });

    let objection = facts.objection();
    let goal = match &objection {
        _ if facts.settings.own.is_replica => "a leader must add this replica",
        _ if has_cluster => "a cluster exists, and its leader must add this member",
        _ if !facts.is_listed() => {
            "--initial-cluster does not name this member, so it can only join a cluster that runs"
        }
        Some(objection) => objection,
        None => "a cluster is bootstrapped only when all members say that they have no data",
    };
    std::iter::once(goal.to_owned()).chain(states).collect::<Vec<_>>().join("; ")
}
