//! Compacts before the retention has passed, if the history would otherwise fill the quota.
//!
//! This task runs only on a member that has a retention, and compacts only while that member leads. So as in the periodic
//! compaction, the leader's setting counts. [`Quota::history_to_keep`] decides, and `api-core/quota.rs` lets writes wait for it.

use crate::call_error::CallError;
use crate::handle::MemberHandle;
use quorate_net::ticker;
use quorate_proto::etcdserverpb::CompactionRequest;
use quorate_proto::quoratepb::command::Operation;
use quorate_store::auth::cluster_caller;
use quorate_store::meta::quota::{QUOTA_ALARM, Quota};
use quorate_telemetry::metrics::Metrics;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// How often the store's size is checked.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// The same while the store is more than half full and takes writes.
const BUSY_POLL_INTERVAL: Duration = Duration::from_millis(50);
/// An alarm that outlasts this is not merely left over from before a compaction, or from before the quota was raised.
const STALE_ALARM_MAX: Duration = Duration::from_millis(1_500);

/// The alarm of another member, which may have a smaller quota than this leader.
#[derive(Clone, Copy)]
struct OtherAlarm {
    /// When the alarm was first seen, or last confirmed.
    since: Instant,
    /// The smallest size of the store at which the alarm was seen to stay. It stands in for the other member's quota.
    bytes: u64,
    /// Whether the alarm has outlasted `STALE_ALARM_MAX`.
    is_confirmed: bool,
}

/// Compacts early for as long as the member runs.
pub(crate) async fn run(handle: MemberHandle, metrics: Arc<Metrics>) {
    let (reader, limits) = (handle.reader(), handle.limits());
    let (mut interval, mut seen_revision, mut searched_revision) = (POLL_INTERVAL, 0, 0);
    let mut alarmed: Option<OtherAlarm> = None;
    loop {
        ticker::tick(interval).await;
        if !handle.is_leader() || reader.health().is_quarantined() {
            (interval, alarmed) = (POLL_INTERVAL, None);
            continue;
        }

        let (revision, space, live_bytes) = (reader.revision(), reader.space().parts(), reader.space().live_bytes());
        let is_busy = revision != seen_revision && limits.quota.bytes != 0 && live_bytes > limits.quota.bytes / 2;
        (interval, seen_revision) = (if is_busy { BUSY_POLL_INTERVAL } else { POLL_INTERVAL }, revision);

        let first = OtherAlarm { since: Instant::now(), bytes: live_bytes, is_confirmed: false };
        alarmed = is_another_member_full(&handle).then(|| alarmed.unwrap_or(first));
        // The store may have grown far beyond the other quota before the alarm came, so one compaction may not be enough.
        if let Some(alarm) = alarmed.as_mut().filter(|alarm| alarm.since.elapsed() > STALE_ALARM_MAX) {
            *alarm = OtherAlarm { bytes: alarm.bytes.min(live_bytes), is_confirmed: true, ..first };
            searched_revision = 0;
        }
        let smaller = alarmed.filter(|alarm| alarm.is_confirmed).map(|alarm| Quota { bytes: alarm.bytes });
        let kept = smaller.and_then(|quota| quota.history_to_keep(space, 0));
        let Some(kept) = kept.into_iter().chain(limits.history_to_keep(space)).min() else { continue };
        if revision == searched_revision {
            continue;
        }

        match compact(&handle, &metrics, kept).await {
            Ok(true) => {}
            Ok(false) => (interval, searched_revision) = (POLL_INTERVAL, revision),
            Err(error) => {
                tracing::warn!(error = error.to_string(), "failed to compact early");
                interval = POLL_INTERVAL;
            }
        }
    }
}

fn is_another_member_full(handle: &MemberHandle) -> bool {
    let alarms = handle.reader().health().automatic_alarms();
    alarms.iter().any(|alarm| alarm.alarm == QUOTA_ALARM && alarm.member_id != handle.identity().member_id)
}

/// Compacts all but the newest `kept_bytes` of history, and waits until the space is free. Returns false if no compaction
/// was needed for that.
async fn compact(handle: &MemberHandle, metrics: &Metrics, kept_bytes: u64) -> Result<bool, CallError> {
    let reader = handle.reader().clone();
    if reader.pruned_revision() < reader.compact_revision() {
        return handle.wait_compacted(reader.compact_revision()).await.map(|()| true);
    }

    let (live_bytes, history_bytes) = (reader.space().live_bytes(), reader.space().parts().history_bytes);
    let search = tokio::task::spawn_blocking(move || reader.space().revision_keeping(kept_bytes));
    let Ok(Some(revision)) = search.await else { return Ok(false) };

    let request = CompactionRequest { revision, physical: false };
    match handle.propose(Some(cluster_caller()), Operation::Compact(request)).await {
        // A client, such as Kubernetes' API server, has compacted meanwhile.
        Err(CallError::Store(quorate_store::error::Error::Compacted)) => return Ok(true),
        outcome => drop(outcome?),
    }

    metrics.counts.early_compactions.increment();
    tracing::warn!(
        revision,
        "current-db-size-in-use-bytes" = live_bytes,
        "history-bytes" = history_bytes,
        "quota-size-bytes" = handle.limits().quota.reported_bytes(),
        "compacted early, because the history was filling the quota; to keep the whole retention, raise --quota-backend-bytes"
    );
    handle.wait_compacted(revision).await.map(|()| true)
}
