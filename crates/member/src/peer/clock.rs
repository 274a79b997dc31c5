//! Detects clock drift between this member and a peer. Drift matters because tokens expire by the clock.

use std::time::{Duration, Instant, SystemTime};

/// Drift up to this size is not logged. etcd has the same threshold.
const DIFFERENCE_MAX: Duration = Duration::from_secs(1);
/// Interval at which the warning about a lasting drift is repeated.
const REPEAT_INTERVAL: Duration = Duration::from_secs(600);

/// Returns this member's wall-clock time, in microseconds since 1970.
pub(super) fn now_microseconds() -> i64 {
    quorate_go_compat::since_1970_ns(SystemTime::now()) / 1_000
}

/// Returns how far a peer's clock is ahead of this member's, in microseconds. The peer reported `peer_time` in a reply that
/// arrived at `now`. The error is at most half of `round_trip`.
pub(super) fn ahead_microseconds(peer_time: i64, now: i64, round_trip: Duration) -> i64 {
    let one_way = i64::try_from(round_trip.as_micros() / 2).unwrap_or(i64::MAX);
    peer_time.saturating_sub(now.saturating_sub(one_way))
}

/// An event about a peer's clock that should be logged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum DriftChange {
    /// The peer's clock differs from this member's by this much.
    Differs(Duration),
    /// The clocks agree again.
    Agrees,
}

/// Decides when the drift of one peer's clock is logged.
#[derive(Debug, Default)]
pub(super) struct DriftMonitor {
    /// When the last warning was logged, or `None` if the clocks agree.
    last_warning: Option<Instant>,
}

/// One reading of a peer's clock.
#[derive(Clone, Copy, Debug)]
pub(super) struct Reading {
    at: Instant,
    unix_microseconds: i64,
}

impl Reading {
    /// Creates a reading from a reply that reported `peer_time` and arrived at `at`. Half of `round_trip` is added.
    pub(super) fn new(peer_time: i64, round_trip: Duration, at: Instant) -> Self {
        let one_way = i64::try_from(round_trip.as_micros() / 2).unwrap_or(i64::MAX);
        Self { at, unix_microseconds: peer_time.saturating_add(one_way) }
    }

    /// Extrapolates the reading to `now`, in ns since 1970, assuming that the peer's clock has not been set since. The result
    /// does not depend on this member's wall clock.
    pub(super) fn unix_ns(&self, now: Instant) -> i64 {
        let passed = i64::try_from(now.saturating_duration_since(self.at).as_nanos()).unwrap_or(i64::MAX);
        self.unix_microseconds.saturating_mul(1_000).saturating_add(passed)
    }
}

impl DriftMonitor {
    /// Records a measurement, and returns the event to log, if any.
    pub(super) fn measured(
        &mut self,
        ahead_microseconds: i64,
        round_trip: Duration,
        now: Instant,
    ) -> Option<DriftChange> {
        let difference = Duration::from_micros(ahead_microseconds.unsigned_abs());
        if difference <= DIFFERENCE_MAX + round_trip / 2 {
            return self.last_warning.take().map(|_| DriftChange::Agrees);
        }
        if self.last_warning.is_some_and(|last_warning| now.saturating_duration_since(last_warning) < REPEAT_INTERVAL) {
            return None;
        }
        self.last_warning = Some(now);
        Some(DriftChange::Differs(difference))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn half_of_the_round_trip_is_compensated() {
        let round_trip = Duration::from_micros(200);
        assert_eq!(ahead_microseconds(1_000_000, 1_000_100, round_trip), 0);
        assert_eq!(ahead_microseconds(3_000_000, 1_000_100, round_trip), 2_000_000);
        assert_eq!(ahead_microseconds(500_000, 1_000_100, round_trip), -500_000);
        assert_eq!(ahead_microseconds(i64::MIN, i64::MAX, Duration::MAX), i64::MIN, "nonsense is bounded");
    }

    #[test]
    fn drift_is_logged_at_intervals_and_its_end_once() {
        let (mut monitor, start, round_trip) = (DriftMonitor::default(), Instant::now(), Duration::from_millis(1));
        let mut at = |seconds, ahead_ms: i64| {
            monitor.measured(ahead_ms * 1_000, round_trip, start + Duration::from_secs(seconds))
        };
        assert_eq!(at(0, 900), None);
        assert_eq!(at(3, -2_000), Some(DriftChange::Differs(Duration::from_secs(2))), "behind is as bad as ahead");
        assert_eq!(at(6, -2_000), None);
        assert_eq!(at(603, 5_000), Some(DriftChange::Differs(Duration::from_secs(5))));
        assert_eq!(at(606, 0), Some(DriftChange::Agrees));
        assert_eq!(at(609, 0), None);
        assert_eq!(monitor.measured(2_000_000, Duration::from_secs(3), start), None, "it may be the way alone");
    }
}
