//! The clock that ends the keys of the v2 API.
//!
//! Deadlines of v2 keys look like times of day, but only one clock ever counts: the leader's steady one. The leader writes its
//! reading into every v2 command, and the next leader goes on from the last reading in the log. When this clock and the time of day
//! drift apart, the leader moves the clock and all deadlines by the same amount. Invariant: no key ends before its TTL has passed.

use super::Node;
use quorate_proto::quoratepb::command::Operation;
use quorate_proto::quoratepb::{V2Change, V2Expire, V2Shift};
use quorate_store::feature_level::FeatureLevel;

const NS_PER_MS: i64 = 1_000_000;
/// The clock may differ from the time of day by so much, ns.
const DRIFT_NS_MAX: u64 = 500_000_000;
/// While keys have deadlines, the log gets a reading at least so often, ms. A restart of all members loses no more than this.
const READING_INTERVAL_MS: u64 = 1_000;

/// What a clock showed at a moment of this member's steady clock.
#[derive(Clone, Copy, Debug)]
pub(super) struct Reading {
    pub(super) time_ns: i64,
    pub(super) at_ms: u64,
}

impl Reading {
    fn at(self, now_ms: u64) -> i64 {
        let passed_ms = now_ms.saturating_sub(self.at_ms).cast_signed();
        self.time_ns.saturating_add(passed_ms.saturating_mul(NS_PER_MS))
    }
}

/// The readings that a member has.
#[derive(Debug, Default)]
pub(super) struct V2Clock {
    /// The newest one in the applied log. It was taken before it was applied, so it is never ahead of the leader's.
    pub(super) applied: Option<Reading>,
    time_of_day: Option<Reading>,
    /// The clock of this member's leadership, once it has applied all earlier readings.
    own: Option<Reading>,
    /// The index of the newest expiry that it proposed.
    expiry_index: u64,
}

impl V2Clock {
    pub(super) fn new(applied: Option<Reading>) -> Self {
        Self { applied, ..Self::default() }
    }

    /// The leader or the term has changed.
    pub(super) fn change_role(&mut self) {
        (self.own, self.expiry_index) = (None, 0);
    }

    /// Moves the times of a change to the leader's clock. `false`: the change must wait until this leader has a clock.
    pub(super) fn stamp(&self, now_ms: u64, level: FeatureLevel, change: &mut V2Change) -> bool {
        let Some(own) = self.own else { return level < FeatureLevel::V0_3 };
        let by_ns = own.at(now_ms).wrapping_sub(change.time_ns);
        change.time_ns = change.time_ns.wrapping_add(by_ns);
        if change.expiration_ns != 0 {
            change.expiration_ns = change.expiration_ns.wrapping_add(by_ns);
        }
        true
    }
}

impl Node {
    /// A leader takes the clock over as soon as its store has every earlier reading.
    pub(super) fn take_v2_clock(&mut self, now_ms: u64) {
        if self.v2_clock.own.is_none() && self.feature_level >= FeatureLevel::V0_3 && self.is_store_current() {
            self.v2_clock.own = self.v2_clock.applied.or(self.v2_clock.time_of_day);
            self.follow_time_of_day(now_ms);
        }
    }

    fn follow_time_of_day(&mut self, now_ms: u64) {
        let (Some(own), Some(time_of_day)) = (self.v2_clock.own, self.v2_clock.time_of_day) else { return };
        let time_ns = time_of_day.at(now_ms);
        let by_ns = time_ns.saturating_sub(own.at(now_ms));
        if by_ns.unsigned_abs() > DRIFT_NS_MAX && self.propose_own([Operation::V2Shift(V2Shift { by_ns, time_ns })]) {
            self.v2_clock.own = Some(time_of_day);
        }
    }

    /// Takes the time of day. A leader then ends the keys that are due.
    pub(super) fn hear_time_of_day(&mut self, now_ms: u64, reading: Reading, deadline_ns: Option<i64>) {
        self.v2_clock.time_of_day = Some(reading);
        self.follow_time_of_day(now_ms);

        // Below level 3 other members write their own times of day into the log, so the leader goes by its own.
        let has_clock = self.feature_level >= FeatureLevel::V0_3;
        let clock = if has_clock { self.v2_clock.own } else { self.v2_clock.time_of_day };
        let (Some(clock), Some(deadline_ns)) = (clock, deadline_ns) else { return };

        let time_ns = clock.at(now_ms);
        let is_old = self.v2_clock.applied.is_none_or(|reading| now_ms >= reading.at_ms + READING_INTERVAL_MS);
        let is_wanted = deadline_ns <= time_ns || (has_clock && is_old);
        let expire = Operation::V2Expire(V2Expire { time_ns, term: self.role.term });
        if is_wanted && self.applied >= self.v2_clock.expiry_index && self.propose_own([expire]) {
            self.v2_clock.expiry_index = self.consensus.last_index();
        }
    }
}
