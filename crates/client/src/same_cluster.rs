//! Whether two clients speak to one cluster, however many members, proxies and names lie between.
//!
//! The test writes no key.

use etcd_client::LeaseGrantOptions;
use tokio::time::timeout;

use crate::error::Result;
use crate::store::{Store, random_u64};

/// How long the lease lives that is asked about, if nobody can end it, in seconds.
const PROBE_TTL_SECONDS: i64 = 60;

/// Grants a lease through one client, and looks for it through the other. Cluster IDs cannot decide this, since all
/// clusters that were set up with the same flags have the same ID.
pub(crate) async fn is_same_cluster(one: &Store, other: &Store) -> Result<bool> {
    let granted = one.retried(|client| {
        // Another one in each try: the answer to the one before may have been lost.
        let (mut lease, id) = (client.lease_client(), 1 + (random_u64() >> 2).cast_signed());
        async move { lease.grant(PROBE_TTL_SECONDS, Some(LeaseGrantOptions::new().with_id(id))).await }
    });
    let id = granted.await?.id();
    let known = other.has_lease(id).await;
    // It ends by itself if this fails.
    let _ = timeout(one.options.call_timeout, one.client().lease_client().revoke(id)).await;
    known
}
