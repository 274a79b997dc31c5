//! Compacts before the retention has passed, for a write that the quota would otherwise refuse.
//!
//! The history is all that can undo a mistake, so only the oldest part goes, and only if the write then fits. The member that
//! has received the write decides, by its own quota and retention.

use crate::call_error::CallError;
use crate::handle::MemberHandle;
use quorate_proto::etcdserverpb::CompactionRequest;
use quorate_proto::quoratepb::command::Operation;
use quorate_store::auth::cluster_caller;
use quorate_store::error::Error;
use quorate_store::meta::quota::Quota;
use quorate_telemetry::metrics::Metrics;
use std::time::{Duration, Instant};

/// A compaction visits every key, so a stream of writes cannot have one each. Each therefore also frees what the stream will
/// need within this time, judged by how soon it has used up the last one's room.
const FORESIGHT: Duration = Duration::from_secs(10);
/// That spare room is at most this part of the history.
const SPARE_PART: u64 = 32;
const PRUNING_POLL_INTERVAL: Duration = Duration::from_millis(1);

/// The state of one source of early compactions.
#[derive(Default)]
pub struct EarlyCompaction {
    /// When the last one began, and how many bytes it asked for.
    last: Option<(Instant, u64)>,
}

impl EarlyCompaction {
    /// Takes one step toward room for `bytes` more below `limit`. Returns false if no compaction can make that room.
    ///
    /// Call it after a read barrier, so that a member that lags discards nothing for a shortage that has passed.
    pub async fn make_room(
        &mut self,
        handle: &MemberHandle,
        metrics: &Metrics,
        limit: Quota,
        bytes: u64,
    ) -> Result<bool, CallError> {
        let reader = handle.reader().clone();
        // The sizes are read last, so that they show all that the pruning has freed.
        let (pruned, compacted) = (reader.pruned_revision(), reader.compact_revision());
        let space = reader.space().parts();
        let Some(needed_bytes) = limit.shortage(space, bytes) else {
            return Ok(limit.fits(space.current_bytes, bytes));
        };
        if pruned < compacted {
            tokio::time::sleep(PRUNING_POLL_INTERVAL).await;
            return Ok(true);
        }

        let foreseen = self.last.map_or(0, |(began, bytes)| foreseen_bytes(bytes, began.elapsed()));
        let spare_bytes = foreseen.min(space.history_bytes / SPARE_PART);
        let search = tokio::task::spawn_blocking(move || reader.space().revision_freeing(needed_bytes, spare_bytes));
        let found = search.await;

        // Another member, or a client such as Kubernetes' API server, may compact meanwhile.
        if handle.reader().compact_revision() > compacted {
            return Ok(true);
        }
        let Ok(Some(revision)) = found else { return Ok(false) };
        let request = CompactionRequest { revision, physical: false };
        match handle.propose(Some(cluster_caller()), Operation::Compact(request)).await {
            Err(CallError::Store(Error::Compacted)) => return Ok(revision > compacted),
            outcome => drop(outcome?),
        }

        metrics.counts.early_compactions.increment();
        tracing::warn!(
            revision,
            "needed-bytes" = needed_bytes,
            "history-bytes" = space.history_bytes,
            "quota-size-bytes" = handle.limits().quota.reported_bytes(),
            "compacted early, because a write needed the history's space; to keep the whole retention, raise --quota-backend-bytes"
        );
        self.last = Some((Instant::now(), needed_bytes + spare_bytes));
        Ok(true)
    }
}

/// Returns how many bytes writers will need, if they have used `used_bytes` in `elapsed`. The result at most doubles, so a short
/// burst gets little.
fn foreseen_bytes(used_bytes: u64, elapsed: Duration) -> u64 {
    (u128::from(used_bytes) * FORESIGHT.as_millis() / elapsed.max(FORESIGHT / 2).as_millis()) as u64
}
