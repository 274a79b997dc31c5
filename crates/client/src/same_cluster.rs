//! Whether two clients speak to one cluster, however many members, proxies and names lie between.
//!
//! Invariant: no key is written for the question.

use etcd_client::LeaseGrantOptions;
use tokio::time::timeout;

use crate::error::Result;
use crate::store::{Store, random_u64};

/// How long the lease lives that is asked about, if nobody can end it, in seconds.
const PROBE_TTL_SECONDS: i64 = 60;

/// A lease decides: what one granted, the other knows only if it is the same. The clusters' IDs say too little: all that were set
/// up by the same flags have the same one, as lone members with etcd's defaults do.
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
