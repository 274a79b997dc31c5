//! `--quota-backend-bytes`: a write reserves its room until it is applied. One without room is refused, and raises the alarm.
//!
//! [`quorate_store::quota`] says what fits, and [`quorate_store::reader::upkeep`] which writes may use the reserve.

use quorate_member::backend::Backend;
use quorate_member::board::CallError;
use quorate_node::api::Refusal;
use quorate_proto::etcdserverpb::alarm_request::AlarmAction;
use quorate_proto::etcdserverpb::{AlarmMember, AlarmRequest, AlarmType};
use quorate_proto::quoratepb::command::Operation;
use quorate_store::auth::cluster_caller;
use quorate_store::error::Error;
use quorate_store::quota::{Admission, Quota, SHORTAGE};
use std::cell::LazyCell;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::time::Duration;
use tokio::sync::Mutex;
use tokio::time::{sleep, timeout};

/// How often the first write in line checks whether those under way are applied.
const CHECK_INTERVAL: Duration = Duration::from_millis(1);
/// A write up to this size need not line up behind larger ones if it fits.
const SMALL_BYTES: u64 = 4 << 10;

/// The room that this member's writes have reserved.
#[derive(Default)]
pub(super) struct Space {
    /// The bytes of writes that may not be applied yet.
    pending: AtomicU64,
    /// The part of them whose callers have given up. Only a later command shows that these are applied or lost.
    abandoned: AtomicU64,
    /// The line of writes that wait for those under way.
    line: Mutex<()>,
}

/// The room of one write.
pub(super) struct Reserved<'a> {
    space: &'a Space,
    bytes: u64,
    /// Whether the write is applied, or never will be.
    is_settled: bool,
}

impl Reserved<'_> {
    /// Notes that the write has an outcome, unless it may still be applied.
    pub(super) fn settle_unless(&mut self, may_be_applied: bool) {
        self.is_settled = !may_be_applied;
    }
}

impl Drop for Reserved<'_> {
    fn drop(&mut self) {
        if self.is_settled {
            self.space.pending.fetch_sub(self.bytes, SeqCst);
        } else {
            self.space.abandoned.fetch_add(self.bytes, SeqCst);
        }
    }
}

impl Space {
    /// Reserves room if the store is far from its quota. A write that stores nothing always has room.
    pub(super) fn try_reserve(&self, member: &Backend, bytes: u64) -> Option<Reserved<'_>> {
        if bytes == 0 {
            return Some(Reserved { space: self, bytes, is_settled: true });
        }
        let (quota, reader) = (member.limits().quota, member.reader());
        let is_roomy = !reader.is_short() && quota.has_room(reader.live_bytes() + bytes);
        if is_roomy && self.may_skip_line(bytes) { self.take(member, quota, bytes).ok() } else { None }
    }

    /// Waits for room. `is_upkeep` says whether the write keeps the store about as large as it is.
    pub(super) async fn reserve(
        &self,
        member: &Backend,
        bytes: u64,
        is_upkeep: impl FnOnce() -> bool,
    ) -> Result<Reserved<'_>, CallError> {
        let (limits, live_bytes) = (member.limits(), member.reader().live_bytes());
        if may_grow(member, bytes) && limits.quota.delay_ms(live_bytes + bytes) > 0 {
            sleep(Duration::from_millis(limits.quota.delay_ms(live_bytes + bytes))).await;
        }

        let may_use_reserve = LazyCell::new(|| !limits.sticky_nospace && is_upkeep());
        let attempt = move || {
            if may_grow(member, bytes) {
                self.take(member, limits.quota, bytes)
            } else if *may_use_reserve {
                self.take(member, limits.quota.with_reserve(), bytes)
            } else {
                Err(Admission::Never)
            }
        };
        match timeout(member.call_timeout(), self.wait_in_line(member, bytes, attempt)).await {
            Ok(Ok(Some(reserved))) => Ok(reserved),
            Ok(Ok(None)) => Err(raise_alarm(member).await.into()),
            Ok(Err(error)) => Err(error),
            Err(_) => Err(CallError::Refused(Refusal::TooManyRequests)),
        }
    }

    /// `None`: the write does not fit.
    async fn wait_in_line<'a>(
        &'a self,
        member: &Backend,
        bytes: u64,
        mut attempt: impl FnMut() -> Result<Reserved<'a>, Admission>,
    ) -> Result<Option<Reserved<'a>>, CallError> {
        let mut first_in_line = if self.may_skip_line(bytes) { None } else { Some(self.line.lock().await) };
        loop {
            match attempt() {
                Err(Admission::Later) => {}
                outcome => return Ok(outcome.ok()),
            }

            let abandoned = self.abandoned.load(SeqCst);
            if first_in_line.is_none() {
                first_in_line = Some(self.line.lock().await);
            } else if abandoned > 0 {
                member.probe_log().await?;
                self.abandoned.fetch_sub(abandoned, SeqCst);
                self.pending.fetch_sub(abandoned, SeqCst);
            } else {
                sleep(CHECK_INTERVAL).await;
            }
        }
    }

    fn may_skip_line(&self, bytes: u64) -> bool {
        bytes <= SMALL_BYTES || self.line.try_lock().is_ok()
    }

    fn take(&self, member: &Backend, quota: Quota, bytes: u64) -> Result<Reserved<'_>, Admission> {
        // A write enters the store's size before it leaves `pending`, so this order misses none.
        let pending_bytes = self.pending.fetch_add(bytes, SeqCst);
        match quota.admits(member.reader().live_bytes(), pending_bytes, bytes) {
            Admission::Now => Ok(Reserved { space: self, bytes, is_settled: false }),
            not_now => {
                self.pending.fetch_sub(bytes, SeqCst);
                Err(not_now)
            }
        }
    }
}

/// Whether the store may grow by so much. Another member's shortage counts until that member takes its alarm back.
fn may_grow(member: &Backend, bytes: u64) -> bool {
    let (reader, quota, own_id) = (member.reader(), member.limits().quota, member.identity().member_id);
    let live_bytes = reader.live_bytes();
    let is_another = |alarm: &AlarmMember| alarm.alarm == SHORTAGE && alarm.member_id != own_id;
    let is_short = reader.is_short() && (!quota.has_room(live_bytes) || reader.own_alarms().iter().any(is_another));
    !is_short && quota.fits(live_bytes, bytes)
}

/// Raises the alarm, as operators expect of every refusal for want of space. Returns the refusal.
async fn raise_alarm(member: &Backend) -> Error {
    let member_id = member.identity().member_id;
    let alarm = if member.limits().sticky_nospace { AlarmType::Nospace as i32 } else { SHORTAGE };
    if !member.reader().own_alarms().contains(&AlarmMember { member_id, alarm }) {
        tracing::warn!(
            "quota-size-bytes" = member.limits().quota.shown(),
            error = Error::NoSpace.to_string(),
            "message exceeded backend quota; raising alarm"
        );
        let request = AlarmRequest { action: AlarmAction::Activate as i32, member_id, alarm };
        // The refusal stands whether or not the alarm could be raised; the next one tries again.
        let _ = member.propose(Some(cluster_caller()), Operation::Alarm(request)).await;
    }
    Error::NoSpace
}
