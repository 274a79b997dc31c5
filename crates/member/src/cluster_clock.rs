//! The clocks that members share. Wall clocks may jump by hours at any time, on one member or all, so each use has its own
//! clock:
//!
//! - The **time of day** is the median of the members' wall clocks. It labels things: time marks, backups, JSON Web Tokens.
//! - The **monotonic clock** is never set. It is that of the oldest process, which each member passes on. It ages simple tokens.
//! - The **v2 clock** comes from the log (`consensus/node/v2_clock.rs`). Here it only gives a key's remaining TTL.
//!
//! The methods take the current time as an argument.

use parking_lot::RwLock;
use std::time::{Duration, Instant, SystemTime};

/// Two monotonic clocks count as started together if their ages differ by at most this. No reading is in transit for so long.
const START_TOLERANCE: Duration = Duration::from_secs(5);

/// This member's view of the cluster's three clocks. All threads share it.
#[derive(Debug)]
pub struct ClusterClock(RwLock<State>);

/// The monotonic clock at one instant.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MonotonicReading {
    /// The time of day at which the clock started, in ns since 1970. It distinguishes this clock from the clocks that ran
    /// before all members restarted.
    pub origin_ns: i64,
    /// How long the clock has been running.
    pub age: Duration,
}

#[derive(Debug)]
struct State {
    time_of_day: Reading,
    monotonic: (Instant, MonotonicReading),
    v2: Option<Reading>,
}

/// A clock's reading at one instant, ns since 1970.
#[derive(Clone, Copy, Debug)]
struct Reading(Instant, i64);

impl Reading {
    fn at(self, now: Instant) -> i64 {
        self.1.saturating_add(nanoseconds(now.saturating_duration_since(self.0)))
    }
}

impl State {
    fn monotonic_at(&self, now: Instant) -> MonotonicReading {
        let (since, reading) = self.monotonic;
        MonotonicReading { age: reading.age.saturating_add(now.saturating_duration_since(since)), ..reading }
    }
}

fn nanoseconds(duration: Duration) -> i64 {
    i64::try_from(duration.as_nanos()).unwrap_or(i64::MAX)
}

/// This member's wall clock, ns since 1970.
pub(crate) fn wall_ns() -> i64 {
    quorate_go_compat::since_1970_ns(SystemTime::now())
}

impl Default for ClusterClock {
    fn default() -> Self {
        Self::new(Instant::now(), wall_ns())
    }
}

impl ClusterClock {
    /// Creates the clocks, starting from this member's wall clock.
    pub fn new(now: Instant, wall_ns: i64) -> Self {
        let monotonic = (now, MonotonicReading { origin_ns: wall_ns, age: Duration::ZERO });
        Self(RwLock::new(State { time_of_day: Reading(now, wall_ns), monotonic, v2: None }))
    }

    /// Returns the time of day, in ns since 1970.
    pub fn now_ns(&self, now: Instant) -> i64 {
        self.0.read().time_of_day.at(now)
    }

    /// Sets the time of day to the median of the wall clocks of this member and its connected peers. Without the clocks of a
    /// majority of the `voters`, the time is not adjusted, because this member's own clock may be the wrong one.
    pub fn sync_time_of_day(&self, now: Instant, wall_ns: i64, others_ns: Vec<i64>, voters: usize) {
        let mut clocks = others_ns;
        clocks.push(wall_ns);
        if clocks.len() <= voters / 2 {
            return;
        }
        clocks.sort_unstable();

        // With an even number of clocks, take the middle one that is nearer to the current time. Otherwise, in a cluster of
        // two, one wrong clock could move the time of both members.
        let mut state = self.0.write();
        let present = state.time_of_day.at(now);
        let [low, high] = [clocks[(clocks.len() - 1) / 2], clocks[clocks.len() / 2]];
        let median = if low.abs_diff(present) <= high.abs_diff(present) { low } else { high };

        state.time_of_day = Reading(now, median);
    }

    /// Returns the current reading of the monotonic clock.
    pub fn monotonic_reading(&self, now: Instant) -> MonotonicReading {
        self.0.read().monotonic_at(now)
    }

    /// Adopts a peer's monotonic clock if it has run longer than this member's. A reading spends some time on the network, so if two
    /// clocks started together, each member would find that its own has run longer. In that case the lower origin wins.
    pub fn sync_monotonic(&self, now: Instant, reading: MonotonicReading) {
        let mut state = self.0.write();
        let own = state.monotonic_at(now);
        if own.age.abs_diff(reading.age) <= START_TOLERANCE {
            let (origin_ns, age) = (own.origin_ns.min(reading.origin_ns), own.age.max(reading.age));
            state.monotonic = (now, MonotonicReading { origin_ns, age });
        } else if reading.age > own.age {
            state.monotonic = (now, reading);
        }
    }

    /// Returns the time on the v2 clock, in ns since 1970. That is the time of day until the log has a v2 timestamp.
    pub fn v2_ns(&self, now: Instant) -> i64 {
        let state = self.0.read();
        state.v2.unwrap_or(state.time_of_day).at(now)
    }

    /// Sets the v2 clock to a timestamp that the store has just applied.
    pub fn set_v2_time(&self, now: Instant, time_ns: i64) {
        self.0.write().v2 = Some(Reading(now, time_ns));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: i64 = 1_000_000_000;
    const HOUR: i64 = 3_600 * SECOND;
    const BEGUN: i64 = 1_800_000_000 * SECOND;

    #[test]
    fn the_time_of_day_is_that_of_most_members_at_once() {
        for step in [-3 * HOUR, 3 * HOUR] {
            let cases = [
                (&[0, 0][..], 3, 0),
                (&[0], 3, 0),
                (&[], 1, step),
                (&[], 3, 0),
                (&[0, step], 3, step),
                (&[step], 3, step),
            ];
            for (others, voters, wanted) in cases {
                let now = Instant::now();
                let clock = ClusterClock::new(now, BEGUN);
                clock.sync_time_of_day(now, BEGUN + step, others.iter().map(|other| BEGUN + other).collect(), voters);
                assert_eq!(clock.now_ns(now), BEGUN + wanted, "{step} {others:?}");
                assert_eq!(clock.monotonic_reading(now), MonotonicReading { origin_ns: BEGUN, age: Duration::ZERO });
            }
        }
    }

    #[test]
    fn members_that_start_together_agree_although_readings_arrive_late() {
        let begun = Instant::now();
        let clocks = [(0, HOUR), (20, 0), (40, SECOND)]
            .map(|(start_ms, ahead)| ClusterClock::new(begun + Duration::from_millis(start_ms), BEGUN + ahead));
        let (sent, arrived) = (begun + Duration::from_secs(1), begun + Duration::from_millis(1_300));
        for reading in clocks.each_ref().map(|clock| clock.monotonic_reading(sent)) {
            clocks.iter().for_each(|clock| clock.sync_monotonic(arrived, reading));
        }
        assert_eq!(clocks.map(|clock| clock.monotonic_reading(arrived).origin_ns), [BEGUN; 3]);
    }

    /// The wall clocks were corrected while the first member ran. The second one starts later.
    #[test]
    fn a_member_that_starts_takes_the_monotonic_clock_of_the_others() {
        for correction in [-HOUR, HOUR] {
            let begun = Instant::now();
            let now = begun + Duration::from_secs(10);
            let (first, second) = (ClusterClock::new(begun, BEGUN), ClusterClock::new(now, BEGUN + correction));
            first.sync_monotonic(now, second.monotonic_reading(now));
            second.sync_monotonic(now, first.monotonic_reading(now));
            let oldest = MonotonicReading { origin_ns: BEGUN, age: Duration::from_secs(10) };
            assert_eq!([first.monotonic_reading(now), second.monotonic_reading(now)], [oldest; 2]);
        }
    }
}
