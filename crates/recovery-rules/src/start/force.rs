//! Decides whether `--force-new-cluster` is an operator's order, or was left in the configuration.
//!
//! A member that ignores the flag stays in its cluster, and loses nothing. That is safer than an exit: a supervisor would repeat the
//! start until the other members are down for a moment, and the member would then force a cluster from its outdated data.

use super::Plan;
use super::cluster::{Cluster, Presence};
use super::facts::{Facts, Peer};
use quorate_proto::etcdserverpb::Member;
use quorate_store::meta::members::share_url;
use quorate_store::meta::timeline::TimelineId;
use thiserror::Error;

/// The data of a member that has run.
#[derive(Clone, Debug, Default)]
pub struct HeldData {
    pub cluster_id: u64,
    pub member_id: u64,
    pub timeline: TimelineId,
    /// The members at the end of the log.
    pub members: Vec<Member>,
    pub last_index: u64,
    /// Whether each start has had the flag since it made a new cluster of this data, or since the member had no data.
    pub was_forced: bool,
}

/// Why a member stays in its cluster although it has `--force-new-cluster`.
#[derive(Clone, Debug, Error, PartialEq, Eq)]
pub enum ForceIgnored {
    #[error(
        "the flag is left from before the other members joined. Remove it. If those members are \
         lost for good, start this one once without the flag, and then with it"
    )]
    LeftOver,
    #[error(
        "{0} still run and are a quorum, so there would be two clusters. Remove the flag, or stop them and start this member again"
    )]
    QuorumRuns(String),
    #[error(
        "{0} runs and has later writes, which would be lost. Use the flag there. To give up those writes, stop it and start this \
         member again"
    )]
    PeerIsAhead(String),
}

pub(super) fn plan(facts: &Facts, held: &HeldData) -> Plan {
    if facts.peers.iter().any(Peer::is_pending) {
        return Plan::Wait;
    }
    let running = facts.peers.iter().filter_map(|peer| match &peer.presence {
        Presence::Running(cluster) if cluster.id == held.cluster_id => Some((peer, cluster)),
        _ => None,
    });
    let running: Vec<(&Peer, &Cluster)> = running.collect();

    // This member does not listen yet. If its own address answers, the data is a copy, which must never act as that member.
    if running.iter().any(|(peer, _)| peer.member.id == held.member_id) {
        return Plan::ForceNewCluster;
    }

    let own = held.members.iter().find(|member| member.id == held.member_id);
    if held.was_forced {
        // The agents of two-node clusters force again whenever the other node is gone. That loses no write, because each of the
        // two members is part of every quorum.
        let is_harmless = held.members.len() <= 2 && own.is_some() && running.is_empty();
        return if is_harmless { Plan::ForceNewCluster } else { Plan::ResumeUnforced(ForceIgnored::LeftOver) };
    }

    // Data at another address than the member list has for it is a copy too, whose original may be stopped.
    if !own.is_some_and(|own| share_url(own, &facts.settings.own)) {
        return Plan::ForceNewCluster;
    }

    let peers = || running.iter().filter(|(_, cluster)| cluster.timeline.may_equal(held.timeline));
    let migrating = facts.peers.iter().filter(|peer| peer.presence.awaits_takeover_with(&facts.settings.own));
    let voters = peers().map(|(peer, _)| *peer).chain(migrating).filter(|peer| !peer.member.is_learner);
    let voters: Vec<String> = voters.map(Peer::label).collect();
    if voters.len() > held.members.iter().filter(|member| !member.is_learner).count() / 2 {
        return Plan::ResumeUnforced(ForceIgnored::QuorumRuns(voters.join(" and ")));
    }
    match peers().find(|(_, cluster)| cluster.applied_index > Some(held.last_index)) {
        Some((peer, _)) => Plan::ResumeUnforced(ForceIgnored::PeerIsAhead(peer.label())),
        None => Plan::ForceNewCluster,
    }
}
