//! Raises the cluster's feature level, and gives a new timeline its id. One command does both.
//!
//! Members publish their level whenever they connect, so a member that went back to the previous release is never taken for a new
//! one. [`quorate_store::meta::feature_level`] defines the levels.

use crate::handle::MemberHandle;
use crate::peer::Transport;
use quorate_proto::etcdserverpb::Member;
use quorate_proto::quoratepb::FeatureLevelSet;
use quorate_proto::quoratepb::command::Operation;
use quorate_store::meta::feature_level::FeatureLevel;
use quorate_store::reader::StoreReader;
use std::time::{Duration, Instant};
use tokio::time::{sleep, timeout};

/// How often the members' levels are checked while the cluster's level is not the newest.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The same while clients wait for the level.
const SETTLING_POLL_INTERVAL: Duration = Duration::from_millis(2);
/// How long the leader waits for a member that has never run. If it starts later with the previous release, it is refused.
const FIRST_START_WAIT: Duration = Duration::from_secs(1);

/// Returns whether the timeline has its id, and the cluster has at least the previous release's level. No client is served before.
pub fn is_level_settled(reader: &StoreReader) -> bool {
    reader.cluster().feature_level() >= FeatureLevel::PREVIOUS && reader.cluster().timeline().id != 0
}

/// Returns when the level is settled. Call it once there is a leader, which then needs only moments.
pub async fn until_level_settled(reader: &StoreReader) {
    while !is_level_settled(reader) {
        sleep(SETTLING_POLL_INTERVAL).await;
    }
}

/// Runs until the cluster has the newest level and the timeline has its id.
pub(crate) async fn run(handle: MemberHandle, peers: Transport) {
    let (reader, mut status) = (handle.reader(), handle.subscribe_status());
    let mut since = Instant::now();
    while !is_level_settled(reader) || reader.cluster().feature_level() < FeatureLevel::NEWEST {
        if !is_in_charge(&handle, &peers) {
            let _ = timeout(POLL_INTERVAL, status.changed()).await;
            since = Instant::now();
            continue;
        }

        // The member table is known to be up to date only after a read barrier.
        if next_level(&handle, &peers, since).is_some()
            && handle.read_barrier().await.is_ok()
            && let Some(FeatureLevel(level)) = next_level(&handle, &peers, since)
        {
            let set = FeatureLevelSet { level, timeline: rand::random::<u64>().max(1) };
            let _ = handle.propose(None, Operation::FeatureLevelSet(set)).await;
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Returns whether this member is to propose the level. That is the leader's job, but a leader of the previous release leaves the
/// level unsettled while a member is away. A follower steps in if it reaches a quorum, which the level then cannot lock out.
fn is_in_charge(handle: &MemberHandle, peers: &Transport) -> bool {
    let reaches_quorum = || {
        let voters =
            Vec::from_iter(handle.reader().cluster().members().into_iter().filter(|member| !member.is_learner));
        2 * voters.iter().filter(|voter| level_of(voter, handle, peers).is_some()).count() > voters.len()
    };
    let has_previous_leader =
        peers.release(handle.status().leader).is_some_and(|release| release.level < FeatureLevel::NEWEST);
    handle.is_leader() || has_previous_leader && !is_level_settled(handle.reader()) && reaches_quorum()
}

/// Returns the level to propose now, if any. This member has been in charge since `since`.
fn next_level(handle: &MemberHandle, peers: &Transport, since: Instant) -> Option<FeatureLevel> {
    let cluster = handle.reader().cluster();
    if cluster.feature_level() < FeatureLevel::NEWEST && is_held_back(handle, peers) {
        return (!is_level_settled(handle.reader())).then_some(FeatureLevel::PREVIOUS);
    }

    let is_starting = |member: &Member| member.client_urls.is_empty() && level_of(member, handle, peers).is_none();
    let is_early = cluster.feature_level() < FeatureLevel::NEWEST && since.elapsed() < FIRST_START_WAIT;
    (!is_early || !cluster.members().iter().any(is_starting)).then_some(FeatureLevel::NEWEST)
}

/// Returns the level of a member's release, or `None` if the member is not connected.
fn level_of(member: &Member, handle: &MemberHandle, peers: &Transport) -> Option<FeatureLevel> {
    let is_own = member.id == handle.identity().member_id;
    if is_own { Some(FeatureLevel::NEWEST) } else { peers.release(member.id).map(|release| release.level) }
}

/// Returns whether a member keeps the cluster from the newest level. An absent one does so only if it has served this timeline.
fn is_held_back(handle: &MemberHandle, peers: &Transport) -> bool {
    let cluster = handle.reader().cluster();
    cluster.members().iter().any(|member| match level_of(member, handle, peers) {
        Some(level) => level < FeatureLevel::NEWEST,
        None => cluster.timeline().id != 0 && !member.client_urls.is_empty(),
    })
}
