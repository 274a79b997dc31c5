//! Enforces `--quota-backend-bytes`. Each write reserves the bytes that it will store until it is applied, so that concurrent
//! writes cannot exceed the quota together. A write that does not fit is refused. On a voter, it also raises the quota alarm.
//! If an early compaction is about to make room, the write waits for that instead.
//!
//! [`quorate_store::meta::quota`] decides whether a write fits. Some small writes, such as heartbeats, may exceed the
//! quota. `verdict.rs` recognizes them.

use futures::future::{Either, select};
use quorate_consensus::api::Refusal;
use quorate_member::{CallError, MemberHandle, PendingBytes};
use quorate_proto::etcdserverpb::alarm_request::AlarmAction;
use quorate_proto::etcdserverpb::{AlarmMember, AlarmRequest, AlarmType};
use quorate_proto::quoratepb::command::Operation;
use quorate_store::auth::cluster_caller;
use quorate_store::error::Error;
use quorate_store::meta::quota::{Admission, QUOTA_ALARM, Quota};
use quorate_store::meta::rank::Ceiling;
use std::cell::LazyCell;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;
use tokio::sync::Mutex;
use tokio::time::{sleep, timeout};

/// The interval at which the first write in the queue retries its reservation. Capacity may become available when the writes in
/// flight are applied and release their reservations.
const RETRY_INTERVAL: Duration = Duration::from_millis(1);
/// A write up to this size may overtake the writes that are waiting for space, provided that it can reserve its own
/// space at once.
const SMALL_BYTES: u64 = 4 << 10;

/// A write that has waited this long for an early compaction raises the alarm. That tells a leader with a larger quota.
const ALARM_AFTER: Duration = Duration::from_secs(1);
/// It is refused if no compaction has begun after this much more, as happens under a leader without a retention.
const REFUSAL_AFTER: Duration = Duration::from_secs(3);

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

        let (quota, reader) = (member.limits().quota, member.reader());
        let is_far_from_quota =
            !reader.space().has_quota_alarm() && quota.has_headroom(reader.space().live_bytes() + bytes);
        if is_far_from_quota && self.may_skip_queue(bytes) {
            self.reserve_within(member, quota, bytes).ok()
        } else {
            None
        }
    }

    /// Waits until `bytes` fit below the quota, and reserves them. Fails if they cannot fit or the wait times out.
    ///
    /// `ceiling` is called only when the store is full, and returns how far this write may exceed the quota.
    pub(super) async fn reserve(
        &self,
        member: &MemberHandle,
        bytes: u64,
        ceiling: impl FnOnce() -> Ceiling,
    ) -> Result<PendingBytes, CallError> {
        // Slow down writes near the quota, so that compaction has time to free space.
        let (limits, live_bytes) = (member.limits(), member.reader().space().live_bytes());
        if may_grow(member, bytes) && limits.quota.delay_ms(live_bytes + bytes) > 0 {
            sleep(Duration::from_millis(limits.quota.delay_ms(live_bytes + bytes))).await;
        }

        let ceiling = LazyCell::new(|| if limits.sticky_nospace { Ceiling::Quota } else { ceiling() });
        let reserve_now = move || {
            if may_grow(member, bytes) {
                return self.reserve_within(member, limits.quota, bytes);
            }
            match *ceiling {
                Ceiling::Quota => Err(Admission::Never),
                ceiling => self.reserve_within(member, ceiling.above(limits.quota), bytes),
            }
        };

        let mut attempt = move || {
            // Look before and after the attempt, because a compaction may end or become due meanwhile.
            let expected_room = expects_room(member);
            match reserve_now() {
                Err(Admission::Never) if expected_room || expects_room(member) => Err(Admission::Later),
                outcome => outcome,
            }
        };

        let reserving = async {
            if let Some(reserved) = self.wait_in_queue(bytes, &mut attempt).await {
                return Ok(Some(reserved));
            }

            // This member may not yet have applied a deletion and a compaction that freed space. So catch up with the leader
            // before refusing the write.
            member.read_barrier().await?;
            Ok::<_, CallError>(self.wait_in_queue(bytes, &mut attempt).await)
        };
        let (reserving, in_vain) = (pin!(reserving), pin!(until_waiting_is_in_vain(member, bytes)));
        let waiting = async {
            match select(reserving, in_vain).await {
                Either::Left((outcome, _)) => outcome,
                Either::Right(_) => Ok(None),
            }
        };
        match timeout(member.call_timeout(), waiting).await {
            Ok(Ok(Some(reserved))) => Ok(reserved),
            Ok(Ok(None)) => Err(raise_quota_alarm(member).await.into()),
            Ok(Err(error)) => Err(error),
            Err(_) => Err(CallError::Refused(Refusal::TooManyRequests)),
        }
    }

    /// Calls `attempt` repeatedly until it has reserved `bytes` of the quota. Returns `None` if waiting cannot help:
    /// the write would not fit even with no other write in flight, or a quota alarm forbids it.
    async fn wait_in_queue(
        &self,
        bytes: u64,
        mut attempt: impl FnMut() -> Result<PendingBytes, Admission>,
    ) -> Option<PendingBytes> {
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
        // When a write is applied, its bytes are first added to the store's size (`live_bytes`), and then subtracted
        // from `pending`. So read `pending` first and `live_bytes` second. A concurrent write may be counted twice this
        // way, but is never missed.
        let (reserved, pending_bytes) = PendingBytes::add(&self.pending, bytes);
        match quota.admits(member.reader().space().live_bytes(), pending_bytes, bytes) {
            Admission::Now => Ok(reserved),
            not_now => Err(not_now),
        }
    }
}

/// Returns whether an early compaction is due or under way, or has made room so that the alarm is about to be cleared.
fn expects_room(member: &MemberHandle) -> bool {
    let (limits, reader) = (member.limits(), member.reader());
    let space = reader.space().parts();
    if limits.history_to_keep(space, 0).is_some() {
        return reader.pruned_revision() < reader.revision();
    }
    limits.compacts_early && space.has_alarm && limits.quota.has_headroom(space.current_bytes + space.history_bytes)
}

/// Returns once a write of `bytes` has waited for a compaction that the leader does not begin.
async fn until_waiting_is_in_vain(member: &MemberHandle, bytes: u64) {
    let reader = member.reader();
    loop {
        let pruned = reader.pruned_revision();
        let is_stuck = || expects_room(member) && !may_grow(member, bytes) && reader.compact_revision() <= pruned;
        sleep(ALARM_AFTER).await;
        if !is_stuck() {
            continue;
        }

        // An alarm that stays would stop the writes even if the compaction is only late.
        if !member.limits().sticky_nospace && !reader.space().has_quota_alarm() {
            raise_quota_alarm(member).await;
        }
        sleep(REFUSAL_AFTER).await;
        if is_stuck() {
            return;
        }
    }
}

/// Returns whether the store may grow by `bytes`. Returns false if the store would exceed the quota, or if a
/// `QUOTA_ALARM` alarm forbids growth.
///
/// A member raises that alarm when its store reaches the quota. The effect depends on which member raised it:
/// - Another member's alarm always forbids growth.
/// - This member's own alarm forbids growth only while the store is above 90 percent of the quota. Below that, the
///   alarm is due to be cleared, so it is ignored.
fn may_grow(member: &MemberHandle, bytes: u64) -> bool {
    let (reader, quota, own_id) = (member.reader(), member.limits().quota, member.identity().member_id);
    let live_bytes = reader.space().live_bytes();
    let is_from_other_member = |alarm: &AlarmMember| alarm.alarm == QUOTA_ALARM && alarm.member_id != own_id;
    let alarm_forbids_growth = reader.space().has_quota_alarm()
        && (!quota.has_headroom(live_bytes) || reader.health().automatic_alarms().iter().any(is_from_other_member));
    !alarm_forbids_growth && quota.fits(live_bytes, bytes)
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
