//! Detects clock drift between this member and a peer. Drift matters because tokens expire by the clock.

use std::time::{Duration, Instant, SystemTime};

/// A smaller difference matters to nobody (etcd's figure).
const DIFFERENCE_MAX: Duration = Duration::from_secs(1);
/// How often one that stays is told.
const REPEAT_INTERVAL: Duration = Duration::from_secs(600);

/// Microseconds since 1970 by this member's clock.
pub(super) fn now_microseconds() -> i64 {
    quorate_go_compat::since_1970_ns(SystemTime::now()) / 1_000
}

/// How far a peer's clock was ahead of this member's when it showed `shown`, which arrived at `now` after a way of `took` to the
/// peer and back; microseconds, wrong by half of the way at the most.
pub(super) fn ahead_microseconds(shown: i64, now: i64, took: Duration) -> i64 {
    let back = i64::try_from(took.as_micros() / 2).unwrap_or(i64::MAX);
    shown.saturating_sub(now.saturating_sub(back))
}

/// What there is to say about a peer's clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum DriftChange {
    /// It differs by so much.
    Differs(Duration),
    /// It shows the same time again.
    Agrees,
}

/// What was said about a peer's clock.
#[derive(Debug, Default)]
pub(super) struct ClockWatch {
    /// When it was last told to differ.
    told: Option<Instant>,
}

/// One reading of a peer's clock.
#[derive(Clone, Copy, Debug)]
pub(super) struct Reading {
    at: Instant,
    unix_microseconds: i64,
}

impl Reading {
    /// The peer said `shown`, which arrived at `at` after a way of `took` to the peer and back.
    pub(super) fn new(shown: i64, took: Duration, at: Instant) -> Self {
        let back = i64::try_from(took.as_micros() / 2).unwrap_or(i64::MAX);
        Self { at, unix_microseconds: shown.saturating_add(back) }
    }

    /// What it shows by `now`, unless it was set since; ns since 1970. This member's own wall clock has no part in it.
    pub(super) fn unix_ns(&self, now: Instant) -> i64 {
        let passed = i64::try_from(now.saturating_duration_since(self.at).as_nanos()).unwrap_or(i64::MAX);
        self.unix_microseconds.saturating_mul(1_000).saturating_add(passed)
    }
}

impl ClockWatch {
    /// It was measured: what is to be said now, if anything.
    pub(super) fn measured(&mut self, ahead_microseconds: i64, took: Duration, now: Instant) -> Option<DriftChange> {
        let difference = Duration::from_micros(ahead_microseconds.unsigned_abs());
        if difference <= DIFFERENCE_MAX + took / 2 {
            return self.told.take().map(|_| DriftChange::Agrees);
        }
        if self.told.is_some_and(|told| now.saturating_duration_since(told) < REPEAT_INTERVAL) {
            return None;
        }
        self.told = Some(now);
        Some(DriftChange::Differs(difference))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_way_back_is_allowed_for() {
        let way = Duration::from_micros(200);
        assert_eq!(ahead_microseconds(1_000_000, 1_000_100, way), 0);
        assert_eq!(ahead_microseconds(3_000_000, 1_000_100, way), 2_000_000);
        assert_eq!(ahead_microseconds(500_000, 1_000_100, way), -500_000);
        assert_eq!(ahead_microseconds(i64::MIN, i64::MAX, Duration::MAX), i64::MIN, "nonsense is bounded");
    }

    #[test]
    fn a_difference_is_told_now_and_then_and_its_end_once() {
        let (mut watch, start, way) = (ClockWatch::default(), Instant::now(), Duration::from_millis(1));
        let mut at =
            |seconds, ahead_ms: i64| watch.measured(ahead_ms * 1_000, way, start + Duration::from_secs(seconds));
        assert_eq!(at(0, 900), None);
        assert_eq!(at(3, -2_000), Some(DriftChange::Differs(Duration::from_secs(2))), "behind is as bad as ahead");
        assert_eq!(at(6, -2_000), None);
        assert_eq!(at(603, 5_000), Some(DriftChange::Differs(Duration::from_secs(5))));
        assert_eq!(at(606, 0), Some(DriftChange::Agrees));
        assert_eq!(at(609, 0), None);
        assert_eq!(watch.measured(2_000_000, Duration::from_secs(3), start), None, "it may be the way alone");
    }
}
