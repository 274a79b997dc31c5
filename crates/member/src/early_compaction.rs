//! Compacts before the retention has passed, to pay for writes that the quota would otherwise have refused.
//!
//! The history is all that can undo a mistake. So a write passes first, and then only as much of the oldest history goes as the
//! store really exceeds its limit by. A write that fails costs nothing, and one that succeeds need not wait. The member that has
//! received the write decides, by its own quota and retention (`api-core/quota.rs`).

use crate::call_error::CallError;
use crate::handle::MemberHandle;
use crate::peer::{PeerHealth, Transport, peer_health};
use quorate_proto::etcdserverpb::CompactionRequest;
use quorate_proto::quoratepb::command::Operation;
use quorate_store::auth::cluster_caller;
use quorate_store::error::Error;
use quorate_store::meta::quota::Quota;
use quorate_telemetry::metrics::Metrics;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// A compaction visits every key, so a stream of writes cannot have one each. Each therefore also frees what the stream will
/// need within this time, judged by how soon it has used up the last one's room.
const FORESIGHT: Duration = Duration::from_secs(10);
/// That spare room is at most this part of the history.
const SPARE_PART: u64 = 32;
/// The time in which the leader must report its quota.
const REPORT_TIMEOUT: Duration = Duration::from_secs(2);

/// Serves [`MemberHandle::request_room`] for as long as the member runs.
pub(crate) async fn run(handle: MemberHandle, peers: Transport, metrics: Arc<Metrics>) {
    let (mut last_time, mut last_bytes) = (Instant::now(), 0);
    loop {
        let limit = handle.room_requested().await;
        // A replica's quota says nothing about the voters, who may have room for all of the history.
        if handle.status().is_learner
            && leaders_quota(&handle, &peers).await.is_none_or(|bytes| bytes > handle.limits().quota.bytes)
        {
            tokio::time::sleep(REPORT_TIMEOUT).await;
            continue;
        }

        // The room at most doubles, so a short burst gets little.
        let foreseen =
            u128::from(last_bytes) * FORESIGHT.as_millis() / last_time.elapsed().max(FORESIGHT / 2).as_millis();
        match compact(&handle, &metrics, limit, foreseen as u64).await {
            Ok(Some(bytes)) => (last_time, last_bytes) = (Instant::now(), bytes),
            // Another member, or a client such as Kubernetes' API server, may have compacted meanwhile.
            Ok(None) | Err(CallError::Store(Error::Compacted)) => {}
            Err(error) => tracing::warn!(error = error.to_string(), "failed to compact early"),
        }
    }
}

/// Returns `None` if the leader has no quota, or does not answer. It answers with its state and its report.
async fn leaders_quota(handle: &MemberHandle, peers: &Transport) -> Option<u64> {
    let leader = handle.reader().cluster().members().into_iter().find(|member| member.id == handle.status().leader)?;
    let PeerHealth::Full(reply) = peer_health(peers, &leader, REPORT_TIMEOUT).await else { return None };
    serde_json::from_slice::<serde_json::Value>(&reply).ok()?.pointer("/1/quota_bytes")?.as_u64()
}

/// Brings the store below `limit`. Returns the bytes that it has asked a compaction for, if it needed one.
async fn compact(
    handle: &MemberHandle,
    metrics: &Metrics,
    limit: Quota,
    foreseen_bytes: u64,
) -> Result<Option<u64>, CallError> {
    // Nothing may be discarded for an excess that an earlier compaction ends.
    let reader = handle.reader().clone();
    handle.read_barrier().await?;
    let compacted = reader.compact_revision();
    handle.wait_compacted(compacted).await?;

    let space = reader.space().parts();
    let Some(needed_bytes) = limit.excess(space) else { return Ok(None) };
    let spare_bytes = foreseen_bytes.min(space.history_bytes / SPARE_PART);
    let search = tokio::task::spawn_blocking(move || reader.space().revision_freeing(needed_bytes, spare_bytes));
    let Ok(Some(revision)) = search.await else { return Ok(None) };
    if handle.reader().compact_revision() > compacted {
        return Ok(None);
    }

    let request = CompactionRequest { revision, physical: false };
    handle.propose(Some(cluster_caller()), Operation::Compact(request)).await?;
    metrics.counts.early_compactions.increment();
    tracing::warn!(
        revision,
        "needed-bytes" = needed_bytes,
        "history-bytes" = space.history_bytes,
        "quota-size-bytes" = handle.limits().quota.reported_bytes(),
        "compacted early, because writes needed the history's space; to keep the whole retention, raise --quota-backend-bytes"
    );
    Ok(Some(needed_bytes + spare_bytes))
}
