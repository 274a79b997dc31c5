//! The storage quota: its thresholds, the bytes that each write counts for, and the admission of writes.
//!
//! As the store fills, operators are warned at 80 percent of the quota, growing writes are delayed above 90 percent,
//! and such writes are refused at the limit. This module raises no alarm; the member whose store is full proposes that
//! as a command. The alarm is cleared only at 90 percent or less. This hysteresis keeps the alarm from flapping when
//! the store is near the limit.
//!
//! The store and a prefix share one rule at their quotas: *maintenance writes* may use a reserve on top of it. These are the small
//! writes that keep applications alive, such as a heartbeat or the key of a leader election. [`crate::meta::rank`] divides
//! the reserve.

use crate::meta::command::Footprint;
use quorate_proto::etcdserverpb::request_op::Request;
use quorate_proto::etcdserverpb::{PutRequest, RequestOp, TxnRequest};
use quorate_proto::quoratepb::V2Change;
use quorate_proto::quoratepb::command::Operation;
use quorate_proto::quoratepb::v2_change::Method;

/// The percentage of the quota above which operators are warned.
const WARNING_PERCENT: u128 = 80;
/// The percentage of the quota above which growing writes are delayed. At or below it, an alarm is cleared.
const PRESSURE_PERCENT: u128 = 90;
/// The delay of a growing write when the store has reached the quota, in ms.
const DELAY_MS_MAX: u64 = 100;

/// The bytes that a write counts for in addition to its key and value, as in etcd.
pub(crate) const CHANGE_BYTES: u64 = 256;
/// The bytes that a lease counts for, as in etcd.
pub const LEASE_BYTES: u64 = 64;
/// The pending writes of one member may fill only `1 / SHARES` of the remaining space, because all members admit writes
/// independently.
const SHARES: u64 = 8;

/// The alarm type that a member raises when its store has reached the quota. Clients see it as NOSPACE.
///
/// While this alarm is active, members refuse writes that grow the store, but admit maintenance writes. A real NOSPACE alarm
/// refuses every put, as in etcd.
pub const QUOTA_ALARM: i32 = 0x101;

/// The reserve for maintenance writes comes on top of the quota, and is `1 / RESERVE_PART` of it. A small quota instead gets
/// `1 / SMALL_RESERVE_PART`, up to `SMALL_RESERVE_BYTES_MAX`.
const RESERVE_PART: u64 = 16;
const SMALL_RESERVE_PART: u64 = 4;
const SMALL_RESERVE_BYTES_MAX: u64 = 4 << 20;

/// Returns the bytes that a put counts for. [`crate::apply::cost`] accounts for the old value that `ignore_value` keeps.
pub fn put_bytes(request: &PutRequest) -> u64 {
    CHANGE_BYTES + request.key.len() as u64 + request.value.len() as u64
}

/// Returns the bytes that a transaction counts for, which are those of its larger branch.
pub fn txn_bytes(request: &TxnRequest) -> u64 {
    operations_bytes(&request.success).max(operations_bytes(&request.failure))
}

fn operations_bytes(operations: &[RequestOp]) -> u64 {
    let bytes = |operation: &RequestOp| match &operation.request {
        Some(Request::RequestPut(put)) => put_bytes(put),
        Some(Request::RequestTxn(txn)) => txn_bytes(txn),
        _ => 0,
    };
    operations.iter().map(bytes).sum()
}

/// Returns the bytes that an operation adds to the store. If [`crate::apply::cost::needs_allowance`] is true for the
/// operation, use its allowance instead.
pub fn stored_bytes(operation: &Operation) -> u64 {
    match Footprint::of(operation) {
        Footprint::Put(request) => put_bytes(request),
        Footprint::Txn(request) => txn_bytes(request),
        Footprint::V2(change) => v2_bytes(change),
        Footprint::Lease => LEASE_BYTES,
        Footprint::Account => CHANGE_BYTES + operation.encoded_len() as u64,
        Footprint::Deletion | Footprint::Nothing => 0,
    }
}

/// Returns the bytes that a change of the v2 tree counts for, or 0 if it adds no data.
fn v2_bytes(change: &V2Change) -> u64 {
    if change.refresh || change.method() == Method::Delete {
        return 0;
    }

    // Each path component may create a node, except for the first, which is a built-in directory such as `/1`.
    let nodes = change.path.iter().filter(|&&byte| byte == b'/').count().saturating_sub(1).max(1) as u64;
    nodes * CHANGE_BYTES + (change.path.len() + change.value.len()) as u64
}

/// The decision whether a write may be proposed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Admission {
    /// The write fits and may be proposed at once.
    Now,
    /// The write must wait for the pending writes, whose results decide whether it fits.
    Later,
    /// The write does not fit, even without the pending writes.
    Never,
}

/// The parts of a store's live data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Space {
    /// The live bytes that no compaction frees.
    pub current_bytes: u64,
    /// The live bytes of replaced versions and of deletions.
    pub history_bytes: u64,
}

/// A limit on the size of the store's live data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Quota {
    /// The limit in bytes; 0 means no limit.
    pub bytes: u64,
}

impl Quota {
    /// Returns the quota as etcd reports it, where -1 means no limit.
    pub fn reported_bytes(self) -> i64 {
        if self.bytes == 0 { -1 } else { i64::try_from(self.bytes).unwrap_or(i64::MAX) }
    }

    /// Returns the quota plus the reserve for maintenance writes.
    pub fn with_reserve(self) -> Self {
        let small = (self.bytes / SMALL_RESERVE_PART).min(SMALL_RESERVE_BYTES_MAX);
        let reserve = (self.bytes / RESERVE_PART).max(small);
        Self { bytes: if self.bytes == 0 { 0 } else { self.bytes.saturating_add(reserve) } }
    }

    /// Returns whether operators should be warned at this size.
    pub fn should_warn(self, live_bytes: u64) -> bool {
        self.exceeds_percent(live_bytes, WARNING_PERCENT)
    }

    /// Returns whether the store is small enough for its alarm to be cleared.
    pub fn has_headroom(self, live_bytes: u64) -> bool {
        !self.exceeds_percent(live_bytes, PRESSURE_PERCENT)
    }

    /// Returns whether `more_bytes` still fit below the quota.
    pub fn fits(self, live_bytes: u64, more_bytes: u64) -> bool {
        self.bytes == 0 || live_bytes.saturating_add(more_bytes) < self.bytes
    }

    /// Decides whether a write of `bytes` may be proposed. `pending_bytes` is the size of this member's writes that are
    /// admitted but not yet applied.
    pub fn admits(self, live_bytes: u64, pending_bytes: u64, bytes: u64) -> Admission {
        if !self.fits(live_bytes, bytes) {
            return Admission::Never;
        }
        let is_within_share = self.bytes == 0 || pending_bytes + bytes <= (self.bytes - live_bytes) / SHARES;
        if pending_bytes == 0 || is_within_share { Admission::Now } else { Admission::Later }
    }

    /// Returns the delay in ms for a write that grows the store. The delay is 0 up to 90 percent of the quota, and then
    /// rises linearly. This back-pressure slows clients down before they reach the limit, and gives compaction time to
    /// free space.
    pub fn delay_ms(self, live_bytes: u64) -> u64 {
        if self.has_headroom(live_bytes) {
            return 0;
        }
        let begin = self.pressure_bytes();
        let span = (self.bytes - begin).max(1);
        (u128::from(DELAY_MS_MAX) * u128::from((live_bytes - begin).min(span)) / u128::from(span)) as u64
    }

    /// Returns how many bytes of history must go to bring the store below this limit. Returns `None` if it is there, or if no
    /// compaction can bring it there.
    pub fn excess(self, space: Space) -> Option<u64> {
        let live_bytes = space.current_bytes + space.history_bytes;
        (self.fits(space.current_bytes, 0) && !self.fits(live_bytes, 0)).then(|| live_bytes + 1 - self.bytes)
    }

    /// Returns the limit that gives lasting room to members who cannot compact for their own writes: halfway from the current data
    /// to the next threshold. Right at the threshold, a busy client would fill the room before an alarm could end.
    pub fn with_room_for_others(self, current_bytes: u64) -> Self {
        let threshold = if self.has_headroom(current_bytes) { self.pressure_bytes() } else { self.bytes };
        Self { bytes: if self.bytes == 0 { 0 } else { current_bytes.midpoint(threshold) } }
    }

    fn pressure_bytes(self) -> u64 {
        (u128::from(self.bytes) * PRESSURE_PERCENT / 100) as u64
    }

    fn exceeds_percent(self, live_bytes: u64, percent: u128) -> bool {
        self.bytes != 0 && u128::from(live_bytes) * 100 > u128::from(self.bytes) * percent
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn warning_delay_and_refusal_start_at_their_thresholds() {
        let quota = Quota { bytes: 1_000 };
        assert!(!quota.should_warn(800) && quota.should_warn(801));
        assert!(quota.has_headroom(900) && !quota.has_headroom(901));
        assert!(quota.fits(900, 99) && !quota.fits(900, 100) && !quota.fits(u64::MAX, 1));
        assert_eq!([0, 900, 901, 950, 1_000, 5_000].map(|live| quota.delay_ms(live)), [0, 0, 1, 50, 100, 100]);
    }

    #[test]
    fn others_get_half_of_the_room_below_the_next_threshold() {
        let limit = |bytes, current_bytes| Quota { bytes }.with_room_for_others(current_bytes).bytes;
        assert_eq!([limit(1_000, 100), limit(1_000, 920), limit(0, 100)], [500, 960, 0]);
    }

    #[test]
    fn pending_writes_fill_only_a_share_of_the_free_space() {
        let quota = Quota { bytes: 10_000 };
        assert_eq!(quota.admits(2_000, 0, 7_999), Admission::Now, "a write alone may take all the room");
        assert_eq!(quota.admits(2_000, 600, 400), Admission::Now);
        assert_eq!(quota.admits(2_000, 600, 401), Admission::Later);
        assert_eq!(quota.admits(2_000, 600, 8_000), Admission::Never);
        assert_eq!(quota.admits(20_000, 0, 1), Admission::Never);
        assert_eq!(Quota { bytes: 0 }.admits(1 << 40, 1 << 40, 1), Admission::Now);
    }

    #[test]
    fn a_password_counts_only_if_its_hash_is_long() {
        use quorate_proto::etcdserverpb::AuthUserChangePasswordRequest as Change;
        let change = |bytes| {
            Operation::AuthUserChangePassword(Change { hashed_password: "h".repeat(bytes), ..Change::default() })
        };
        assert!(stored_bytes(&change(80)) == 0 && stored_bytes(&change(100_000)) > 100_000);
    }

    #[test]
    fn a_v2_key_costs_the_directories_above_it() {
        let change = |path: &'static str| V2Change { path: path.into(), ..V2Change::default() };
        assert_eq!(v2_bytes(&change("/1/a")), CHANGE_BYTES + 4);
        assert_eq!(v2_bytes(&change("/1/a/b/c")), 3 * CHANGE_BYTES + 8);
    }

    #[test]
    fn a_transaction_costs_its_larger_branch() {
        let put = |value_bytes: usize| RequestOp {
            request: Some(Request::RequestPut(PutRequest {
                key: "k".into(),
                value: vec![0; value_bytes].into(),
                ..Default::default()
            })),
        };
        let inner = TxnRequest { success: vec![put(10)], failure: vec![put(1_000)], ..Default::default() };
        let outer = TxnRequest {
            success: vec![put(1), RequestOp { request: Some(Request::RequestTxn(inner)) }],
            ..Default::default()
        };
        assert_eq!(txn_bytes(&outer), 2 * (CHANGE_BYTES + 1) + 1 + 1_000);
        assert_eq!(txn_bytes(&TxnRequest::default()), 0);
    }

    #[test]
    fn the_reserve_comes_on_top_of_the_quota() {
        let reserve = |bytes| Quota { bytes }.with_reserve().bytes - bytes;
        assert_eq!([2 << 20, 48 << 20, 2 << 30].map(reserve), [512 << 10, 4 << 20, 128 << 20]);
        assert_eq!(Quota { bytes: 0 }.with_reserve(), Quota { bytes: 0 });
    }

    #[test]
    fn history_gives_way_only_if_that_ends_the_excess() {
        let space = Space { current_bytes: 7_000, history_bytes: 3_000 };
        let excesses = [0, 10_001, 10_000, 7_001, 7_000].map(|bytes| Quota { bytes }.excess(space));
        assert_eq!(excesses, [None, None, Some(1), Some(3_000), None]);
    }

    #[test]
    fn without_a_quota_everything_fits() {
        let quota = Quota { bytes: 0 };
        assert!(quota.fits(u64::MAX, u64::MAX) && quota.has_headroom(u64::MAX) && !quota.should_warn(u64::MAX));
        assert_eq!(quota.delay_ms(u64::MAX), 0);
        assert_eq!(Quota { bytes: 1 }.delay_ms(1), 100, "no quota is too small to divide by");
        assert_eq!(Quota { bytes: u64::MAX }.delay_ms(u64::MAX), 100);
    }
}
