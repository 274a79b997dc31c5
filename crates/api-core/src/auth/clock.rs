//! A reading of the clocks by which tokens expire. It is passed as an argument.

use quorate_member::MemberHandle;
use std::time::Instant;

/// The time on each clock at one instant.
#[derive(Clone, Copy, Debug)]
pub struct ClockReading {
    /// This process's monotonic clock, which measures durations.
    pub(crate) monotonic: Instant,
    /// The time of day that the members agree on, ms since 1970.
    pub(crate) wall_ms: u64,
    pub(crate) cluster: ClusterTime,
}

/// A reading of the cluster's monotonic clock.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ClusterTime {
    /// Identifies the clock. A new clock starts whenever all members have restarted.
    pub(crate) origin_ms: u64,
    pub(crate) age_ms: u64,
}

impl ClockReading {
    /// Reads all clocks.
    pub fn now(handle: &MemberHandle) -> Self {
        let (monotonic, clock) = (Instant::now(), handle.cluster_clock());
        let milliseconds = |ns: i64| u64::try_from(ns / 1_000_000).unwrap_or(0);
        let reading = clock.monotonic_reading(monotonic);
        let cluster =
            ClusterTime { origin_ms: milliseconds(reading.origin_ns), age_ms: reading.age.as_millis() as u64 };
        Self { monotonic, wall_ms: milliseconds(clock.now_ns(monotonic)), cluster }
    }
}
