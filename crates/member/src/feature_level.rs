//! Raises the cluster's feature level when every member has published it, and explains why a level is not reached.
//!
//! Members publish their level whenever they connect, so a member that went back to an older release is never taken for a new
//! one. [`quorate_store::meta::feature_level`] defines the levels.

use crate::call_error::CallError;
use crate::handle::MemberHandle;
use crate::peer::Transport;
use quorate_proto::etcdserverpb::Member;
use quorate_proto::quoratepb::FeatureLevelSet;
use quorate_proto::quoratepb::command::Operation;
use quorate_store::meta::feature_level::FeatureLevel;
use std::time::{Duration, Instant};
use tokio::time::sleep;

/// The levels that a leader proposes, highest first. A lower one would lack the timeline's id, which the same command sets.
const RAISED_LEVELS: [FeatureLevel; 3] = [FeatureLevel::NEWEST, FeatureLevel::V0_5, FeatureLevel::V0_4];
/// How often the members' levels are checked while the cluster's level is too low.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How long the leader waits for a member that has never run. A member that starts later with an older release is refused.
const FIRST_START_WAIT: Duration = Duration::from_secs(5);
/// How long a starting member makes its clients wait for a level that all members support, and how often it checks.
const IMMINENT_WAIT: Duration = Duration::from_millis(500);
const IMMINENT_POLL_INTERVAL: Duration = Duration::from_millis(2);

/// Returns whether the cluster has the newest level and its timeline has an id.
fn is_settled(handle: &MemberHandle) -> bool {
    handle.reader().cluster().feature_level() >= FeatureLevel::NEWEST && handle.reader().cluster().timeline().id != 0
}

/// Runs until the cluster has the newest level. Meanwhile, it raises the level as far as the members allow. The same command
/// gives a new timeline its id.
pub(crate) async fn run(handle: MemberHandle, peers: Transport) {
    let mut status = handle.subscribe_status();
    let mut leaderless = Instant::now();
    while !is_settled(&handle) {
        if !handle.is_leader() {
            let _ = status.changed().await;
            leaderless = Instant::now();
            continue;
        }

        let is_excused = |member: &Member| {
            let has_run = !member.client_urls.is_empty() || peers.seen_members().contains(&member.id);
            !has_run && peers.release(member.id).is_none() && leaderless.elapsed() > FIRST_START_WAIT
        };
        let next_level = || {
            let (current, has_id) =
                (handle.reader().cluster().feature_level(), handle.reader().cluster().timeline().id != 0);
            let is_understood = |&level: &FeatureLevel| {
                level <= current || members_below(&handle, &peers, level).iter().all(is_excused)
            };
            RAISED_LEVELS.into_iter().find(is_understood).filter(|&level| level > current || !has_id)
        };

        // The member table is known to be up to date only after a read barrier.
        if next_level().is_some()
            && handle.read_barrier().await.is_ok()
            && let Some(level) = next_level()
        {
            let set =
                Operation::FeatureLevelSet(FeatureLevelSet { level: level.0, timeline: rand::random::<u64>().max(1) });
            if handle.propose(None, set).await.is_ok() && level == FeatureLevel::NEWEST {
                return;
            }
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Returns the other members that are not known to understand a level.
fn members_below(handle: &MemberHandle, peers: &Transport, level: FeatureLevel) -> Vec<Member> {
    let mut members = handle.reader().cluster().members();
    members.retain(|member| {
        member.id != handle.identity().member_id && peers.release(member.id).is_none_or(|release| release.level < level)
    });
    members
}

/// Returns when the cluster has a level. Waits for a leader that is about to raise it; the error names the members that keep it low.
pub async fn require(handle: &MemberHandle, peers: &Transport, level: FeatureLevel) -> Result<(), CallError> {
    let deadline = Instant::now() + handle.call_timeout();
    while handle.reader().cluster().feature_level() < level {
        let below = members_below(handle, peers, level);
        let is_blocked =
            below.iter().any(|member| peers.release(member.id).is_some() || !member.client_urls.is_empty());
        if is_blocked || Instant::now() >= deadline {
            let blockers = below.iter().map(|member| describe(member, peers));
            return Err(CallError::LevelTooLow { needed: level, blockers: blockers.collect() });
        }
        sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

/// Waits a moment for the newest level if all members are known to understand it, because the leader is then about to
/// raise it. Without this wait, the first writes of a new cluster would have no author.
pub async fn await_imminent(handle: &MemberHandle, peers: &Transport) {
    let (level, started) = (FeatureLevel::NEWEST, Instant::now());
    while !is_settled(handle) && members_below(handle, peers, level).is_empty() && started.elapsed() < IMMINENT_WAIT {
        sleep(IMMINENT_POLL_INTERVAL).await;
    }
}

fn describe(member: &Member, peers: &Transport) -> String {
    let name = if member.name.is_empty() { format!("{:x}", member.id) } else { member.name.clone() };
    match peers.release(member.id) {
        Some(release) => format!("; {name} runs {}", release.version),
        None => format!("; {name} is not connected, so its release is unknown"),
    }
}
