//! The start of a member without data that has `--initial-cluster-state=new` or `existing`.
//!
//! As in etcd, a peer that does not listen or cannot be reached is no obstacle, so that two of three members can bootstrap. A peer
//! that accepts connections and gives no answer may hold the cluster's data, and so may the backup. Either makes the member wait.
//!
//! A member also waits until a quorum of the initial members listens. It could not serve before that, and one of them may know that it
//! has voted before. And it listens for a moment, because the members that have joined its cluster since are not in its settings.

use super::cluster::{Cluster, Presence};
use super::facts::{Facts, NoReport, Peer, PeerStatus};
use super::{InitialClusterState, InitialData, Plan, Settings, StartRefusal};
use crate::backup_check::BackupObjection;
use quorate_proto::etcdserverpb::Member;
use quorate_store::meta::downgrade::MinorVersion;
use quorate_store::meta::feature_level::FeatureLevel;
use quorate_store::meta::members::{is_plain_learner, share_url};
use std::collections::BTreeSet;

/// The oldest cluster version that this release joins.
const CLUSTER_VERSION_MIN: MinorVersion = MinorVersion { major: 3, minor: 0 };

pub(super) fn plan(facts: &Facts) -> Plan {
    let clusters = clusters(facts);
    // A slow member may be the only one that knows that this member has taken part. One that hangs must not stop a join.
    if facts.peers.iter().any(Peer::is_pending) && (clusters.is_empty() || !facts.has_listened) {
        return Plan::Wait;
    }

    let planned = match (facts.settings.state, clusters.first()) {
        (InitialClusterState::Existing, Some(cluster)) => join(facts, cluster),
        (InitialClusterState::Existing, None) => without_cluster(facts),
        _ => bootstrap(facts, &clusters),
    };
    planned.unwrap_or_else(Plan::Refuse)
}

/// Returns each cluster that the peers report, once.
fn clusters(facts: &Facts) -> Vec<Cluster> {
    let mut clusters: Vec<Cluster> = Vec::new();
    for peer in &facts.peers {
        let Presence::Running(reported) = &peer.presence else { continue };
        match clusters.iter_mut().find(|known| known.id == reported.id) {
            Some(known) => known.merge(reported.clone()),
            None => clusters.push(reported.clone()),
        }
    }
    clusters
}

/// If the backup holds the cluster, all its members may have lost their data. `quorate recover` then needs this one running.
fn without_cluster(facts: &Facts) -> Result<Plan, StartRefusal> {
    match &facts.backup {
        Some(BackupObjection::HoldsCluster { .. } | BackupObjection::Pending { .. }) => Ok(Plan::Wait),
        _ if facts.peers.is_empty() => Err(StartRefusal::NoPeers),
        _ => {
            let failure = |peer: &Peer| match &peer.presence {
                Presence::Absent(reason) | Presence::Silent(reason) => format!("{}: {reason}", peer.label()),
                _ => format!("{}: no member with a cluster answers", peer.label()),
            };
            Err(StartRefusal::NoCluster(facts.peers.iter().map(failure).collect::<Vec<_>>().join("; ")))
        }
    }
}

fn join(facts: &Facts, cluster: &Cluster) -> Result<Plan, StartRefusal> {
    let settings = &facts.settings;
    let member_id = own_id_in(settings, cluster)?;
    let is_foreign = |version: &&MinorVersion| **version < CLUSTER_VERSION_MIN || Some(**version) > settings.version;

    if cluster.is_etcd {
        Err(StartRefusal::Etcd)
    } else if cluster.level > FeatureLevel::NEWEST {
        Err(StartRefusal::Level(cluster.level))
    } else if cluster.has_taken_part(member_id) {
        // Only one other member may hold an entry that this one has acknowledged, so its vote could elect a leader without that
        // entry, or a second leader in a term in which it has voted.
        Err(StartRefusal::TookPart(member_id))
    } else if let Some(&version) = cluster.versions.iter().find(is_foreign) {
        Err(StartRefusal::Version(version))
    } else if cluster.versions.is_empty() {
        Err(StartRefusal::NoVersion)
    } else if cluster.members.iter().filter(|member| is_plain_learner(member)).count() > settings.learners_max {
        Err(StartRefusal::TooManyLearners)
    } else {
        Ok(Plan::Join {
            cluster_id: cluster.id,
            member_id,
            members: cluster.members.clone(),
            has_new_data: facts.has_new_data(cluster.id),
        })
    }
}

/// Compares `--initial-cluster` with the cluster's members as etcd does, and returns this member's id.
fn own_id_in(settings: &Settings, cluster: &Cluster) -> Result<u64, StartRefusal> {
    let listed = &settings.initial_members;
    let refusal = |difference: String| {
        let text = |members: &[Member]| {
            let entry = |member: &Member| {
                let name = if member.name.is_empty() { "(not started)" } else { &member.name };
                format!("{name}={}", member.peer_urls.join("|"))
            };
            members.iter().map(entry).collect::<Vec<_>>().join(",")
        };
        let (known, configured) = (text(&cluster.members), text(listed));
        StartRefusal::OtherMembers { difference, cluster_id: cluster.id, known, configured }
    };

    // Replicas join and leave automatically, so the list need not name them.
    let is_counted = |member: &&Member| !member.is_replica || listed.iter().any(|other| other.name == member.name);
    let members: Vec<&Member> = cluster.members.iter().filter(is_counted).collect();
    if members.len() != listed.len() {
        return Err(refusal("member count is unequal".to_owned()));
    }

    let mut own_id = None;
    for member in members {
        let named = listed.iter().find(|other| urls([*other]) == urls([member])).map(|other| &other.name);
        match named.or(cluster.aliases.get(&member.id)) {
            Some(name) if *name == settings.own.name => own_id = Some(member.id),
            Some(_) => {}
            None => {
                let (id, urls) = (member.id, member.peer_urls.join(" "));
                return Err(refusal(format!("PeerURLs: no match found for existing member ({id:x}, [{urls}])")));
            }
        }
    }
    own_id.ok_or_else(|| refusal("none of the cluster's members is this one".to_owned()))
}

fn bootstrap(facts: &Facts, clusters: &[Cluster]) -> Result<Plan, StartRefusal> {
    let settings = &facts.settings;
    let own = settings.initial_members.iter().find(|member| member.name == settings.own.name).unwrap_or(&settings.own);

    for cluster in clusters {
        // An initial member of this member's own cluster also has no client URLs yet, but was not added.
        let is_added = |member: &&Member| {
            let is_initial = cluster.id == settings.cluster_id && member.id == own.id;
            member.client_urls.is_empty() && urls([*member]) == urls([own]) && !is_initial
        };
        match cluster.members.iter().find(is_added) {
            Some(added) if added.is_learner => return join(facts, cluster),
            // A voter may have voted and lost its data without the running members knowing it. Only an operator can rule that out.
            Some(added) => return Err(StartRefusal::AddedAsVoter { cluster_id: cluster.id, member_id: added.id }),
            None => {}
        }
    }

    let mut beside = None;
    for other in clusters.iter().filter(|cluster| cluster.id != settings.cluster_id) {
        // Another cluster may only connect here because one of its members had this address.
        let reports_it = |peer: &Peer| matches!(&peer.presence, Presence::Running(cluster) if cluster.id == other.id);
        if facts.initial_peers().any(reports_it) || has_same_token(facts, other) {
            ensure_is_being_replaced(facts, other)?;
            beside = Some(other.id);
        }
    }
    if let Some(cluster) = clusters.iter().find(|cluster| cluster.id == settings.cluster_id) {
        // The cluster no longer knows whether a removed member has voted. A peer that missed the removal would count its vote again.
        if !cluster.lists(own.id) {
            return Err(match cluster.members.iter().find(|member| share_url(member, own)) {
                Some(successor) => StartRefusal::TookPart(successor.id),
                None => StartRefusal::Removed { cluster_id: cluster.id, member_id: own.id },
            });
        }
        if cluster.has_taken_part(own.id) {
            return Err(StartRefusal::TookPart(own.id));
        }

        // The cluster has its data already, and this member is only late.
        if cluster.has_initial_data {
            return Ok(Plan::Bootstrap { data: InitialData::FromSnapshot, beside, has_new_data: false });
        }
        if cluster.members.iter().any(|member| !member.client_urls.is_empty()) {
            let has_new_data = facts.has_new_data(cluster.id);
            return Ok(Plan::Bootstrap { data: InitialData::Empty, beside, has_new_data });
        }
    }

    if let Some(peer) = facts.peers.iter().find(|peer| peer.presence.awaits_takeover_with(&settings.own)) {
        return Err(StartRefusal::Takeover(peer.member.peer_urls.join(",")));
    }
    let may_begin = has_no_obstacle(facts) && has_quorum(facts);
    Ok(if may_begin { Plan::Bootstrap { data: InitialData::Empty, beside, has_new_data: true } } else { Plan::Wait })
}

fn has_no_obstacle(facts: &Facts) -> bool {
    facts.has_listened && facts.backup.is_none() && facts.peers.iter().all(|peer| obstacle(peer).is_none())
}

fn has_quorum(facts: &Facts) -> bool {
    let answering = facts.initial_peers().filter(|peer| !matches!(peer.presence, Presence::Absent(_)));
    2 * (answering.count() + 1) > facts.settings.initial_members.len()
}

pub(super) fn awaits_quorum(facts: &Facts) -> bool {
    facts.settings.state == InitialClusterState::New && has_no_obstacle(facts) && !has_quorum(facts)
}

/// Returns whether a cluster with another id has this member's token. The token is part of the initial members' ids.
fn has_same_token(facts: &Facts, cluster: &Cluster) -> bool {
    facts.settings.initial_members.iter().any(|member| cluster.lists(member.id))
        || facts.running().any(|running| running.cluster_id == cluster.id && running.shares_token)
}

/// Accepts a cluster with another id only if it has the same addresses and another token, because an operator then replaces it
/// member by member. With the same token, it is this member's cluster, which has grown or was restored.
fn ensure_is_being_replaced(facts: &Facts, cluster: &Cluster) -> Result<(), StartRefusal> {
    let settings = &facts.settings;
    let (known, configured) = (urls(&cluster.members), urls(&settings.initial_members));

    let reason = if known != configured {
        let describe = |what: &str, urls: BTreeSet<&str>| {
            (!urls.is_empty()).then(|| format!("{what} {}", Vec::from_iter(urls).join(",")))
        };
        let differences =
            [describe("it lacks", &known - &configured), describe("the cluster does not have", &configured - &known)];
        let differences: Vec<String> = differences.into_iter().flatten().collect();
        format!("--initial-cluster has other peer URLs: {}", differences.join("; "))
    } else if has_same_token(facts, cluster) {
        "it has the same peer URLs and token, so it has grown or was restored, and this member has lost its data. Check \
         --data-dir and its mount"
            .to_owned()
    } else {
        return Ok(());
    };
    Err(StartRefusal::OtherCluster { running: cluster.id, own: settings.cluster_id, reason })
}

/// Returns why a peer keeps this member from bootstrapping.
fn obstacle(peer: &Peer) -> Option<String> {
    match (&peer.presence, &peer.status) {
        (Presence::Silent(reason), _) => Some(format!(
            "it has accepted a connection, but has not answered ({reason}). Let it answer. If its data is lost too, stop it and \
             restart this member"
        )),
        (_, PeerStatus::Unknown(waiting @ NoReport::Waiting(_))) => Some(waiting.to_string()),
        _ => peer.is_pending().then(|| NoReport::NotPolled.to_string()),
    }
}

pub(super) fn wait_reason(facts: &Facts) -> String {
    if awaits_quorum(facts) {
        let absent = facts.initial_peers().filter_map(|peer| match &peer.presence {
            Presence::Absent(reason) => Some(format!("; {}: {reason}", peer.label())),
            _ => None,
        });
        return format!("a quorum of --initial-cluster must run{}", absent.collect::<String>());
    }

    let goal = match &facts.backup {
        Some(objection) => objection.to_string(),
        None => "another member may have this cluster's data".to_owned(),
    };
    let obstacles = facts.peers.iter().filter_map(|peer| Some(format!("{}: {}", peer.label(), obstacle(peer)?)));
    std::iter::once(goal).chain(obstacles).collect::<Vec<_>>().join("; ")
}

fn urls<'a>(members: impl IntoIterator<Item = &'a Member>) -> BTreeSet<&'a str> {
    members.into_iter().flat_map(|member| &member.peer_urls).map(String::as_str).collect()
}
