//! The clock by which keys of the v2 API expire.
//!
//! This v2 clock shows a time of day, but advances with the leader's monotonic clock. The leader writes the v2 time into every v2
//! command, and the next leader continues from the last such time in the log. When the v2 clock and the wall clock drift apart,
//! the leader shifts the v2 clock and all deadlines by the same amount. Each key keeps its remaining time, so setting the wall
//! clock never makes a key expire early.

use super::node_core::NodeCore;
use quorate_proto::quoratepb::command::Operation;
use quorate_proto::quoratepb::{V2Change, V2Expire, V2Shift};

const NS_PER_MS: i64 = 1_000_000;
/// Maximum difference between the wall clock and the clock by which v2 keys expire, in nanoseconds. If the difference
/// is larger, the leader sets the v2 clock to the wall-clock time.
const DRIFT_NS_MAX: u64 = 500_000_000;
/// Interval at which the leader writes the time of the v2 clock (by which v2 keys expire) into the log, while any key
/// has a deadline. After a restart of all members, the clock resumes from the last time in the log, so it goes back by
/// at most this interval.
const READING_INTERVAL_MS: u64 = 1_000;

/// A clock's value, and the time on this member's monotonic clock at which it had that value.
#[derive(Clone, Copy, Debug)]
pub(super) struct Reading {
    pub(super) time_ns: i64,
    pub(super) at_ms: u64,
}

impl Reading {
    /// Extrapolates the reading to `now_ms`.
    fn at(self, now_ms: u64) -> i64 {
        let passed_ms = now_ms.saturating_sub(self.at_ms).cast_signed();
        self.time_ns.saturating_add(passed_ms.saturating_mul(NS_PER_MS))
    }
}

/// The clock readings from which a member derives the v2 time, that is, the time by which keys of the v2 API expire.
#[derive(Debug, Default)]
pub(super) struct V2Clock {
    /// The most recent v2 time that this member has applied from the log, and the moment at which it applied that
    /// entry. The leader wrote the entry a little earlier, so this reading is slightly behind the leader's clock.
    applied: Option<Reading>,
    time_of_day: Option<Reading>,
    /// The clock by which v2 keys expire, or `None` if this member does not lead. A new leader starts this clock from
    /// the last time in the log. It knows that time only once its store has applied all entries of earlier terms, so
    /// the field stays `None` until then.
    own: Option<Reading>,
    /// Index of this leader's newest `V2Expire` entry. The leader proposes the next one only after this one is applied.
    expiry_index: u64,
}

impl V2Clock {
    pub(super) fn new(applied: Option<Reading>) -> Self {
        Self { applied, ..Self::default() }
    }

    /// Returns the wall-clock time in seconds since 1970, or 0 if `handle_time_of_day` has not supplied a reading yet.
    pub(super) fn unix_s(&self, now_ms: u64) -> i64 {
        self.time_of_day.map_or(0, |reading| reading.at(now_ms) / (1_000 * NS_PER_MS))
    }

    /// Drops the state that only a leader keeps. Called after a change of leader or term.
    pub(super) fn handle_role_change(&mut self) {
        self.own = None;
        self.expiry_index = 0;
    }

    /// Replaces the timestamp of a v2 write with the current time on the leader's v2 clock. Shifts the write's deadline
    /// by the same amount, so that the TTL stays the same.
    ///
    /// Returns whether the write may be proposed now. The result is `false` until `start_as_leader` has started the clock.
    pub(super) fn stamp(&self, now_ms: u64, change: &mut V2Change) -> bool {
        let Some(own) = self.own else { return false };

        let by_ns = own.at(now_ms).wrapping_sub(change.time_ns);
        change.time_ns = change.time_ns.wrapping_add(by_ns);
        if change.expiration_ns != 0 {
            change.expiration_ns = change.expiration_ns.wrapping_add(by_ns);
        }
        true
    }

    /// Starts a new leader's v2 clock, by which v2 keys expire. The clock continues from the last time that was written
    /// into the log, or from the wall clock if the log has none. Does nothing until the store has applied all entries
    /// of earlier terms, since they may hold a later time.
    pub(super) fn start_as_leader(&mut self, core: &mut NodeCore, now_ms: u64) {
        if self.own.is_none() && core.is_store_current() {
            self.own = self.applied.or(self.time_of_day);
            self.follow_time_of_day(core, now_ms);
        }
    }

    /// Corrects the clock by which v2 keys expire, if it has drifted too far from the wall clock. Proposes a command
    /// that shifts the clock and the deadlines of all v2 keys by the same amount, so each key keeps its remaining time.
    fn follow_time_of_day(&mut self, core: &mut NodeCore, now_ms: u64) {
        let (Some(own), Some(time_of_day)) = (self.own, self.time_of_day) else { return };
        let time_ns = time_of_day.at(now_ms);
        let by_ns = time_ns.saturating_sub(own.at(now_ms));
        if by_ns.unsigned_abs() > DRIFT_NS_MAX && core.propose_own([Operation::V2Shift(V2Shift { by_ns, time_ns })]) {
            self.own = Some(time_of_day);
        }
    }

    /// Records a reading of the wall clock. A leader also proposes a `V2Expire` command if `deadline_ns`, the earliest
    /// deadline of any v2 key, has passed.
    ///
    /// `V2Expire` has a second use: it saves the v2 clock's time in the log, for the next leader to continue from. So
    /// while any key has a deadline, the leader proposes one at least every `READING_INTERVAL_MS`, even if no key is
    /// due.
    pub(super) fn handle_time_of_day(
        &mut self,
        core: &mut NodeCore,
        now_ms: u64,
        reading: Reading,
        deadline_ns: Option<i64>,
    ) {
        self.time_of_day = Some(reading);
        self.follow_time_of_day(core, now_ms);

        let (Some(clock), Some(deadline_ns)) = (self.own, deadline_ns) else { return };

        let time_ns = clock.at(now_ms);
        let is_old = self.applied.is_none_or(|reading| now_ms >= reading.at_ms + READING_INTERVAL_MS);
        let is_wanted = deadline_ns <= time_ns || is_old;
        let expire = Operation::V2Expire(V2Expire { time_ns, term: core.role.term });
        if is_wanted && core.applied >= self.expiry_index && core.propose_own([expire]) {
            self.expiry_index = core.raft.last_index();
        }
    }

    /// Records the v2 time of an entry that the store has just applied.
    pub(super) fn applied(&mut self, now_ms: u64, time_ns: i64) {
        self.applied = Some(Reading { time_ns, at_ms: now_ms });
    }
}
