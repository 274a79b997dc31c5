//! Tests whether two clients are connected to the same cluster, even through different members, proxies or host names.
//!
//! The test writes no key.

use quorate_proto::etcdserverpb as pb;

use super::server_error;
use crate::client::Client;
use quorate_cli_common::failure::CallError;

/// The TTL of the probe lease in seconds. It matters only if revoking the lease fails.
const PROBE_TTL_SECONDS: i64 = 60;

/// Grants a lease through one client, and looks for it through the other. Cluster IDs cannot decide this, since all
/// clusters that were set up with the same flags have the same ID.
///
/// # Errors
/// A call fails.
pub(crate) async fn is_same_cluster(one: &mut Client, other: &mut Client) -> Result<bool, CallError> {
    let id = rand::random_range(1..=i64::MAX);
    match one.call(pb::LeaseGrantRequest { ttl: PROBE_TTL_SECONDS, id }, None).await {
        // It was granted, and the answer was lost.
        Err(error) if server_error::is_existing_lease(&error) => {}
        granted => drop(granted?),
    }
    let known = other.call(pb::LeaseTimeToLiveRequest { id, keys: false }, None).await;
    // The lease expires by itself if this fails.
    let _ = one.call(pb::LeaseRevokeRequest { id }, one.command_deadline()).await;
    Ok(known?.ttl > 0)
}
