//! Enforces `--quota-backend-bytes`. Each write reserves the bytes that it will store until it is applied, so that concurrent
//! writes cannot exceed the quota together. A write that does not fit is refused. On a voter, it also raises the quota alarm.
//!
//! On a member with a retention, only the current data must fit. The history gives way afterwards, to what the write has really
//! stored. Until then the store may exceed its quota, up to the highest ceiling.
//!
//! [`quorate_store::meta::quota`] decides whether a write fits. Some small writes, such as heartbeats, may exceed the
//! quota. `verdict.rs` recognizes them.

use quorate_consensus::api::Refusal;
use quorate_member::{CallError, MemberHandle, PendingBytes};
use quorate_proto::etcdserverpb::alarm_request::AlarmAction;
use quorate_proto::etcdserverpb::{AlarmMember, AlarmRequest, AlarmType};
use quorate_proto::quoratepb::command::Operation;
use quorate_store::auth::cluster_caller;
use quorate_store::error::Error;
use quorate_store::meta::quota::{Admission, QUOTA_ALARM, Quota};
use quorate_store::meta::rank::Ceiling;
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, LazyLock};
use std::time::{Duration, Instant};
use tokio::sync::Mutex;
use tokio::time::{sleep, timeout};

/// The interval at which the first write in the queue retries its reservation. Capacity may become available when the writes in
/// flight are applied and release their reservations.
const RETRY_INTERVAL: Duration = Duration::from_millis(1);
/// A write up to this size may overtake the writes that are waiting for space, provided that it can reserve its own
/// space at once.
const SMALL_BYTES: u64 = 4 << 10;

/// For this long, a write waits for room that another member may never give.
const UNCERTAIN_WAIT: Duration = Duration::from_secs(3);

/// Tracks how much of the storage quota is reserved for this member's writes in flight.
#[derive(Default)]
pub(super) struct QuotaReservations {
    /// Bytes reserved by writes that are not yet known to be applied or lost.
    pending: Arc<AtomicU64>,
    /// The queue of writes that wait for capacity. The first write in the queue holds the lock.
    queue: Mutex<()>,
}

impl QuotaReservations {
    /// Reserves `bytes` without waiting, if the store is far from its quota. Always succeeds for a write that stores nothing.
    pub(super) fn try_reserve(&self, member: &MemberHandle, bytes: u64) -> Option<PendingBytes> {
        if bytes == 0 {
            return Some(PendingBytes::add(&self.pending, 0).0);
        }

        let quota = member.limits().quota;
        let is_far_from_quota = may_grow(member, bytes) && quota.has_headroom(member.occupied_bytes() + bytes);
        if is_far_from_quota && self.may_skip_queue(bytes) {
            self.reserve_within(member, quota, bytes).ok()
        } else {
            None
        }
    }

    /// Waits until `bytes` fit below the quota, and reserves them. Fails if they cannot fit or the wait times out. Also returns the
    /// size up to which this write may fill the store.
    ///
    /// `ceiling` is called only when the store is full, and returns how far this write may exceed the quota.
    pub(super) async fn reserve(
        &self,
        member: &MemberHandle,
        bytes: u64,
        is_estimate: bool,
        ceiling: impl FnOnce() -> Ceiling,
    ) -> Result<(PendingBytes, Quota), CallError> {
        // Slow down writes near the quota, so that compaction has time to free space.
        let (limits, started) = (member.limits(), Instant::now());
        let delay_ms = limits.quota.delay_ms(member.occupied_bytes() + bytes);
        if delay_ms > 0 && may_grow(member, bytes) {
            sleep(Duration::from_millis(delay_ms)).await;
        }

        let ceiling = LazyLock::new(|| if limits.sticky_nospace { Ceiling::Quota } else { ceiling() });
        let for_a_while = || if started.elapsed() < UNCERTAIN_WAIT { Admission::Later } else { Admission::Never };
        let attempt = || {
            let limit = if may_grow(member, bytes) { limits.quota } else { ceiling.above(limits.quota) };
            if is_alarmed(member) && *ceiling == Ceiling::Quota {
                let may_end = limits.compacts_early && limits.quota.has_headroom(member.occupied_bytes());
                return Err(if may_end { for_a_while() } else { Admission::Never });
            }

            let reserved = self.reserve_within(member, limit, bytes)?;
            let (reader, highest) = (member.reader(), Ceiling::Deletion.above(limits.quota));
            let can_compact = reader.pruned_revision() < reader.revision();
            if limit.bytes != 0 && !highest.fits(reader.space().live_bytes(), 0) && can_compact {
                member.request_room(limit);
                // A replica gets no room if the leader has a larger quota.
                return Err(if member.status().is_learner { for_a_while() } else { Admission::Later });
            }
            Ok((reserved, limit))
        };

        let waiting = async {
            if let Some(reserved) = self.wait_in_queue(bytes, attempt).await {
                return Ok(Some(reserved));
            }

            // This member may not yet have applied a deletion and a compaction that freed space. So catch up with the leader
            // before refusing the write.
            member.read_barrier().await?;
            Ok::<_, CallError>(self.wait_in_queue(bytes, attempt).await)
        };
        match timeout(member.call_timeout(), waiting).await {
            Ok(Ok(Some(reserved))) => Ok(reserved),
            // An alarm stops everybody, and an estimate may be far too high.
            Ok(Ok(None)) if is_estimate && limits.quota.has_headroom(member.occupied_bytes()) => {
                Err(Error::NoSpace.into())
            }
            Ok(Ok(None)) => Err(raise_quota_alarm(member).await.into()),
            Ok(Err(error)) => Err(error),
            Err(_) => Err(CallError::Refused(Refusal::TooManyRequests)),
        }
    }

    /// Calls `attempt` repeatedly until it has reserved `bytes` of the quota. Returns `None` if waiting cannot help:
    /// the write would not fit even with no other write in flight, or a quota alarm forbids it.
    async fn wait_in_queue<T>(&self, bytes: u64, attempt: impl Fn() -> Result<T, Admission>) -> Option<T> {
        let mut queue_head = if self.may_skip_queue(bytes) { None } else { Some(self.queue.lock().await) };
        loop {
            match attempt() {
                Err(Admission::Later) => {}
                outcome => return outcome.ok(),
            }

            if queue_head.is_none() {
                queue_head = Some(self.queue.lock().await);
            } else {
                sleep(RETRY_INTERVAL).await;
            }
        }
    }

    /// Returns whether a write may attempt its reservation without queueing: it is small, or no other write waits.
    fn may_skip_queue(&self, bytes: u64) -> bool {
        bytes <= SMALL_BYTES || self.queue.try_lock().is_ok()
    }

    /// Reserves `bytes` if `quota` admits them in addition to the stored data and the writes in flight.
    fn reserve_within(&self, member: &MemberHandle, quota: Quota, bytes: u64) -> Result<PendingBytes, Admission> {
        // When a write is applied, its bytes are first added to the store's size, and then subtracted
        // from `pending`. So read `pending` first and that size second. A concurrent write may be counted twice this
        // way, but is never missed.
        let (reserved, pending_bytes) = PendingBytes::add(&self.pending, bytes);
        match quota.admits(member.occupied_bytes(), pending_bytes, bytes) {
            Admission::Now => Ok(reserved),
            not_now => Err(not_now),
        }
    }
}

/// Returns whether the store may grow by `bytes` as it is.
fn may_grow(member: &MemberHandle, bytes: u64) -> bool {
    !is_alarmed(member) && member.limits().quota.fits(member.reader().space().live_bytes(), bytes)
}

/// Returns whether a `QUOTA_ALARM` forbids growth. Another member's always does. This member's own is ignored once the store has
/// headroom again, because it is then due to be cleared.
fn is_alarmed(member: &MemberHandle) -> bool {
    let (reader, own_id) = (member.reader(), member.identity().member_id);
    let is_from_other_member = |alarm: &AlarmMember| alarm.alarm == QUOTA_ALARM && alarm.member_id != own_id;
    reader.space().has_quota_alarm()
        && (!member.limits().quota.has_headroom(member.occupied_bytes())
            || reader.health().automatic_alarms().iter().any(is_from_other_member))
}

/// Raises this member's quota alarm unless it is already active, and returns the error `NoSpace` for the refused write.
///
/// By default the alarm is `QUOTA_ALARM`. It still admits small writes that applications need on a full store, such as
/// heartbeats. With `--quorate-sticky-nospace`, the alarm is etcd's NOSPACE, which refuses every put.
///
/// The alarm stops writes at all members, so a replica raises none: its quota says nothing about the voters.
async fn raise_quota_alarm(member: &MemberHandle) -> Error {
    let member_id = member.identity().member_id;
    let alarm = if member.limits().sticky_nospace { AlarmType::Nospace as i32 } else { QUOTA_ALARM };
    let is_raised = member.reader().health().automatic_alarms().contains(&AlarmMember { member_id, alarm });
    if !is_raised && !member.status().is_learner {
        tracing::warn!(
            "quota-size-bytes" = member.limits().quota.reported_bytes(),
            error = Error::NoSpace.to_string(),
            "message exceeded backend quota; raising alarm"
        );

        let request = AlarmRequest { action: AlarmAction::Activate as i32, member_id, alarm };
        // The write is refused even if the alarm cannot be raised. The next refused write tries again.
        let _ = member.propose(Some(cluster_caller()), Operation::Alarm(request)).await;
    }
    Error::NoSpace
}
