//! Compacts before the retention has passed, if the history would otherwise fill the quota.
//!
//! This task runs only on a member that has a retention, and compacts only while that member leads. So as in the periodic
//! compaction, the leader's setting counts. [`Quota::history_to_keep`] decides, and `api-core/quota.rs` lets writes wait for it.

use crate::call_error::CallError;
use crate::handle::MemberHandle;
use crate::peer::{PeerHealth, Transport, peer_health};
use futures::future::join_all;
use quorate_net::ticker;
use quorate_proto::etcdserverpb::CompactionRequest;
use quorate_proto::quoratepb::command::Operation;
use quorate_store::auth::cluster_caller;
use quorate_store::meta::quota::{QUOTA_ALARM, Quota, Space};
use quorate_telemetry::metrics::Metrics;
use std::sync::Arc;
use std::time::Duration;

/// How often the store's size is checked.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// The same while the store is more than half full and takes writes.
const BUSY_POLL_INTERVAL: Duration = Duration::from_millis(50);
/// A compaction takes a while, so it begins this many checks before the store's growth would slow writes down.
const POLLS_AHEAD: u64 = 20;
/// The time in which another member must report its quota.
const REPORT_TIMEOUT: Duration = Duration::from_secs(2);

/// A compaction that is due.
#[derive(Clone, Copy)]
struct Due {
    /// The member whose quota the history fills.
    member_id: u64,
    quota: Quota,
    kept_bytes: u64,
}

/// Compacts early for as long as the member runs.
pub(crate) async fn run(handle: MemberHandle, peers: Transport, metrics: Arc<Metrics>) {
    let (reader, limits) = (handle.reader(), handle.limits());
    let (mut interval, mut seen_revision, mut searched) = (POLL_INTERVAL, 0, None);
    let mut seen_space = reader.space().parts();
    loop {
        ticker::tick(interval).await;
        let space = reader.space().parts();
        let growth_bytes = growth(std::mem::replace(&mut seen_space, space), space).saturating_mul(POLLS_AHEAD);
        if !handle.is_leader() || reader.health().is_quarantined() {
            interval = POLL_INTERVAL;
            continue;
        }

        let (revision, live_bytes) = (reader.revision(), reader.space().live_bytes());
        let is_busy = revision != seen_revision && limits.quota.bytes != 0 && live_bytes > limits.quota.bytes / 2;
        (interval, seen_revision) = (if is_busy { BUSY_POLL_INTERVAL } else { POLL_INTERVAL }, revision);

        let own = limits.history_to_keep(space, growth_bytes);
        let mut due =
            own.map(|kept_bytes| Due { member_id: handle.identity().member_id, quota: limits.quota, kept_bytes });
        if space.has_alarm {
            if due.is_none() {
                interval = POLL_INTERVAL;
            }
            let other = due_for_another_member(&handle, &peers).await;
            due = due.into_iter().chain(other).min_by_key(|due| due.kept_bytes).filter(|_| handle.is_leader());
        }
        let Some(due) = due.filter(|due| searched != Some((revision, due.kept_bytes))) else { continue };

        match compact(&handle, &metrics, due).await {
            Ok(true) => {}
            Ok(false) => (interval, searched) = (POLL_INTERVAL, Some((revision, due.kept_bytes))),
            Err(error) => {
                tracing::warn!(error = error.to_string(), "failed to compact early");
                interval = POLL_INTERVAL;
            }
        }
    }
}

/// Returns how much the store has grown, minus the size of the deleted data. The tombstones of a large deletion therefore do not
/// look like a burst of writes.
fn growth(before: Space, now: Space) -> u64 {
    let deleted_bytes = before.current_bytes.saturating_sub(now.current_bytes);
    (now.current_bytes + now.history_bytes).saturating_sub(before.current_bytes + before.history_bytes + deleted_bytes)
}

/// Asks the other members that have raised the alarm for their quotas, which may be smaller than this leader's. History is
/// discarded only for a reported quota, and only if that ends the alarm.
async fn due_for_another_member(handle: &MemberHandle, peers: &Transport) -> Option<Due> {
    let alarms = handle.reader().health().automatic_alarms();
    let mut full = handle.reader().cluster().members();
    full.retain(|member| {
        member.id != handle.identity().member_id
            && alarms.iter().any(|alarm| alarm.alarm == QUOTA_ALARM && alarm.member_id == member.id)
    });

    let answers = join_all(full.iter().map(|member| peer_health(peers, member, REPORT_TIMEOUT))).await;
    let quotas = full.iter().zip(answers).filter_map(|(member, answer)| Some((member.id, reported_quota(answer)?)));
    let (member_id, quota) = quotas.min_by_key(|(_, quota)| quota.bytes)?;

    let space = handle.reader().space().parts();
    let kept_bytes = quota.history_to_keep(space, 0, 0)?;
    quota.has_headroom(space.current_bytes).then_some(Due { member_id, quota, kept_bytes })
}

/// A member answers with its state and its report. The figure is negative if it has no quota.
fn reported_quota(answer: PeerHealth) -> Option<Quota> {
    let PeerHealth::Full(reply) = answer else { return None };
    let reply: serde_json::Value = serde_json::from_slice(&reply).ok()?;
    Some(Quota { bytes: reply.pointer("/1/quota_bytes")?.as_u64()? })
}

/// Compacts all but the newest `due.kept_bytes` of history, and waits until the space is free. Returns false if no compaction
/// was needed for that.
async fn compact(handle: &MemberHandle, metrics: &Metrics, due: Due) -> Result<bool, CallError> {
    let reader = handle.reader().clone();
    if reader.pruned_revision() < reader.compact_revision() {
        return handle.wait_compacted(reader.compact_revision()).await.map(|()| true);
    }

    let (live_bytes, history_bytes) = (reader.space().live_bytes(), reader.space().parts().history_bytes);
    let search = tokio::task::spawn_blocking(move || reader.space().revision_keeping(due.kept_bytes));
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
        "quota-size-bytes" = due.quota.reported_bytes(),
        "quota-member-id" = format!("{:x}", due.member_id),
        "compacted early, because the history was filling the quota; to keep the whole retention, raise --quota-backend-bytes"
    );
    handle.wait_compacted(revision).await.map(|()| true)
}
