//! Decides whether `--force-new-cluster` is an operator's order, or was left in the configuration.
//!
//! A flag that was left from before the cluster grew is ignored. A new flag is an order, unless a member that runs shows that it would
//! split the cluster or lose a write. The member then exits with its data as it was, and remembers that: a supervisor would otherwise
//! repeat the start until the other members are down for a moment, and the member would force a cluster from outdated data.

use super::cluster::{Cluster, Presence};
use super::facts::{Facts, Peer};
use super::{Plan, StartRefusal};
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
    /// `None` if the last start had no `--force-new-cluster`.
    pub force_record: Option<ForceRecord>,
}

/// What has become of `--force-new-cluster`, which has been set at every start since.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ForceRecord {
    /// It has made a new cluster of this data.
    Used,
    /// The member had it already when it had no data.
    Inherited,
    /// The member has refused to start with it.
    Refused,
}

/// Why a member does not force a new cluster. Each text names peers.
#[derive(Clone, Debug, Error, PartialEq, Eq)]
pub enum ForceRefusal {
    #[error("the cluster has a quorum with {0}, so there would be two clusters")]
    QuorumRuns(String),
    #[error("{0} runs and has later writes, which would be lost")]
    PeerIsAhead(String),
    #[error("{0} runs this cluster without this member, so there would be two clusters")]
    LeftBehind(String),
    #[error("an earlier start has found other members running, and they may have later writes")]
    Earlier,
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
    let is_alone = held.members.len() == 1 && own.is_some();
    match held.force_record {
        // Nobody is left to drop. Another timeline would end the fence and the pause of locks with which this one has begun.
        Some(_) if is_alone => Plan::Resume,
        None if is_alone && held.timeline.id == 0 => Plan::Resume,
        None if is_alone => Plan::ForceNewCluster,
        // The agents of two-node clusters force again whenever the other node is gone. That loses no write, because each of the
        // two members is part of every quorum.
        Some(ForceRecord::Used) if held.members.len() == 2 && own.is_some() && running.is_empty() => {
            Plan::ForceNewCluster
        }
        Some(ForceRecord::Used | ForceRecord::Inherited) => Plan::ResumeUnforced,
        Some(ForceRecord::Refused) => Plan::Refuse(StartRefusal::Force(ForceRefusal::Earlier)),
        None => objection(facts, held, own.unwrap_or(&facts.settings.own), &running)
            .map_or(Plan::ForceNewCluster, |refusal| Plan::Refuse(StartRefusal::Force(refusal))),
    }
}

/// Returns what the members that run show against an operator's order. Those that do not answer are the reason for the order.
fn objection(facts: &Facts, held: &HeldData, own: &Member, running: &[(&Peer, &Cluster)]) -> Option<ForceRefusal> {
    let lacks_own = |cluster: &Cluster| !cluster.members.iter().any(|member| share_url(member, own));
    if let Some((peer, _)) = running.iter().find(|(_, cluster)| lacks_own(cluster) && !is_behind(cluster, held)) {
        return Some(ForceRefusal::LeftBehind(peer.label()));
    }

    let peers = || running.iter().filter(|(_, cluster)| cluster.timeline.may_equal(held.timeline));
    let is_migrating = |peer: &&Peer| peer.presence.awaits_takeover_with(own);
    let voters = peers().map(|(peer, _)| *peer).chain(facts.peers.iter().filter(is_migrating));
    let voters: Vec<&Peer> = voters.filter(|peer| !peer.member.is_learner).collect();
    // The members that wait for a takeover are about to count this one.
    let votes = voters.len() + usize::from(voters.iter().any(is_migrating));
    if votes > held.members.iter().filter(|member| !member.is_learner).count() / 2 {
        let labels: Vec<String> = voters.into_iter().map(Peer::label).collect();
        return Some(ForceRefusal::QuorumRuns(labels.join(" and ")));
    }

    let ahead = peers().find(|(_, cluster)| cluster.applied_index > Some(held.last_index));
    ahead.map(|(peer, _)| ForceRefusal::PeerIsAhead(peer.label()))
}

/// Returns whether a peer lags behind this member's data, and so may not know of this member yet.
fn is_behind(cluster: &Cluster, held: &HeldData) -> bool {
    cluster.timeline.may_equal(held.timeline) && cluster.applied_index.is_some_and(|index| index < held.last_index)
}
