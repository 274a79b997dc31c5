//! Sets the cluster version, and updates it after an upgrade or a downgrade.
//!
//! The leader checks the members' versions and proposes the cluster version. [`quorate_store::meta::downgrade`] decides
//! which downgrades are valid. The version never changes while the version of a member is unknown.

use crate::handle::MemberHandle;
use crate::peer::Transport;
use quorate_go_compat::urls::parse as parse_url;
use quorate_net::client::http1::{Fetched, fetch};
use quorate_net::version::{self, major_minor};
use quorate_proto::etcdserverpb::Member;
use quorate_proto::quoratepb::command::Operation;
use quorate_proto::quoratepb::{ClusterVersionSet, DowngradeSet};
use quorate_store::meta::downgrade::{MinorVersion, next_version};
use std::time::Duration;
use tokio::time::sleep;

/// How often the leader checks whether the cluster version must change, as in etcd.
const POLL_INTERVAL: Duration = Duration::from_secs(4);
/// Timeout of a request for a member's version.
const VERSION_TIMEOUT: Duration = Duration::from_secs(1);
/// Pause between two attempts to set the initial version.
const RETRY_PAUSE: Duration = Duration::from_millis(50);

/// Sets the initial cluster version if there is none, and then keeps the version up to date. Runs forever.
pub(crate) async fn run(handle: MemberHandle, transport: Transport) {
    set_initial_version(&handle).await;
    loop {
        sleep(POLL_INTERVAL).await;
        if let Some(wanted) = wanted_version(&handle, &transport).await {
            let (from, to) = (major_minor(&handle.reader().cluster().version()), major_minor(&wanted.to_string()));
            tracing::info!(from, to, "updating cluster version using v3 API");
            let set = ClusterVersionSet { version: wanted.to_string() };
            match handle.propose(None, Operation::ClusterVersionSet(set)).await {
                Ok(_) => tracing::info!("cluster-version" = to, "cluster version is updated"),
                Err(error) => tracing::warn!(error = error.to_string(), "failed to update cluster version"),
            }
        }
    }
}

/// Ends a downgrade when all members run its target version. Checks every `interval` (`--downgrade-check-time`), forever.
pub(crate) async fn run_downgrade_check(handle: MemberHandle, transport: Transport, interval: Duration) {
    loop {
        sleep(interval).await;
        let target = handle.reader().cluster().downgrade_target();
        if target.is_empty() || !handle.is_leader() {
            continue;
        }
        let versions = member_versions(&handle, &transport).await.unwrap_or_default();
        let target_version = MinorVersion::parse(&target);
        if versions.is_empty() || versions.iter().any(|version| Some(*version) != target_version) {
            continue;
        }
        tracing::info!("cluster-version" = target, "the cluster has been downgraded");
        let end = Operation::DowngradeSet(DowngradeSet::default());
        if let Err(error) = handle.propose(None, end).await {
            tracing::warn!(error = error.to_string(), "failed to cancel downgrade");
        }
    }
}

/// Returns when the cluster has a version. If it has none and this member leads, proposes one.
async fn set_initial_version(handle: &MemberHandle) {
    let mut status = handle.subscribe_status();
    while handle.reader().cluster().version().is_empty() {
        if status.wait_for(|status| status.leader != 0).await.is_err() {
            return;
        }
        // Check again after a read barrier, because the end of the log may set a version. A leader that was killed learns what
        // is committed only with the first entry of its new term.
        let is_unset = async || handle.read_barrier().await.is_ok() && handle.reader().cluster().version().is_empty();
        if handle.is_leader() && is_unset().await {
            let set = ClusterVersionSet { version: version::STORAGE.to_owned() };
            if handle.propose(None, Operation::ClusterVersionSet(set)).await.is_ok() {
                tracing::info!("cluster-version" = version::STORAGE, "set initial cluster version");
                return;
            }
        }
        sleep(RETRY_PAUSE).await;
    }
}

/// Returns the new cluster version, if this member leads and the version must change.
async fn wanted_version(handle: &MemberHandle, transport: &Transport) -> Option<MinorVersion> {
    if !handle.is_leader() {
        return None;
    }
    let cluster = MinorVersion::parse(&handle.reader().cluster().version())?;
    let target = MinorVersion::parse(&handle.reader().cluster().downgrade_target());
    let is_settled = match target {
        Some(target) => target == cluster,
        None => MinorVersion::parse(version::reported()) == Some(cluster),
    };
    if is_settled {
        return None;
    }
    let lowest = member_versions(handle, transport).await?.into_iter().min()?;
    let next = next_version(cluster, target, lowest);
    if let (None, Some(target)) = (next, target) {
        tracing::error!(
            "downgrade-target" = target.to_string(),
            "cluster-version" = cluster.to_string(),
            "minimal-server-version" = lowest.to_string(),
            "cannot downgrade to downgrade-target"
        );
    }
    next
}

/// Returns the version of every member, or `None` if the version of any member is unknown.
async fn member_versions(handle: &MemberHandle, transport: &Transport) -> Option<Vec<MinorVersion>> {
    let own_id = handle.identity().member_id;
    let mut versions = Vec::new();
    for member in handle.reader().cluster().members() {
        versions.push(match member.id == own_id {
            true => MinorVersion::parse(version::reported())?,
            false => fetch_version(&member, transport).await?,
        });
    }
    Some(versions)
}

async fn fetch_version(member: &Member, transport: &Transport) -> Option<MinorVersion> {
    for url in &member.peer_urls {
        let Ok(address) = parse_url(url) else { continue };
        let response = fetch(&address, "/version", &transport.config().dialer, VERSION_TIMEOUT).await;
        if let Some(version) = response.ok().and_then(parse_version) {
            return Some(version);
        }
    }
    let version = transport.fetch_reversed(member.id, "/version", VERSION_TIMEOUT).await.and_then(parse_version);
    if version.is_none() {
        tracing::warn!("remote-member-id" = format!("{:x}", member.id), "failed to get version");
    }
    version
}

fn parse_version(response: Fetched) -> Option<MinorVersion> {
    let versions: serde_json::Value = serde_json::from_slice(&response.body).ok()?;
    MinorVersion::parse(versions.get("etcdserver")?.as_str()?)
}
