//! Detects when one connection floods the member while another makes modest use of it.
//!
//! A flood is served fastest in large batches, but every other call then waits for a whole batch. So the member works
//! in small steps while it has both kinds of connections, and in large ones otherwise. This module only tells which
//! case holds. [`crate::turns`] and the server's admission of writes choose the size of their steps.
//!
//! Each connection has a [`Meter`], which adds up its load in periods of 100 ms. The load is measured in bytes, and the
//! caller converts calls and other work to that unit. No timer runs: a period is judged when the connection's next
//! load arrives.

use std::sync::LazyLock;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

const PERIOD: Duration = Duration::from_millis(100);

/// A connection floods if its load in a period is at least this, and is modest if the load is at most half of this.
const FLOOD_BYTES: u64 = 512 << 10;

/// A connection must flood, or be modest, for this many periods in a row. A single large reply is therefore no flood,
/// and a connection that is only beginning to flood does not count as modest.
const PERIODS_MIN: u32 = 3;

/// A flood has ended after this many periods without load.
const FLOOD_GAP_PERIODS: u64 = 2;
/// A modest connection no longer counts after this many periods without load.
const MODEST_GAP_PERIODS: u64 = 20;

static START: LazyLock<Instant> = LazyLock::new(Instant::now);
static SEEN: Seen = Seen::new();

/// Returns whether a connection floods while another is modest.
pub fn is_crowded() -> bool {
    SEEN.is_crowded(current_period)
}

/// Returns the number of the current period. The first is 1.
fn current_period() -> u64 {
    1 + START.elapsed().as_millis() as u64 / PERIOD.as_millis() as u64
}

/// The last periods in which a flood and a modest connection still count, over all connections.
struct Seen {
    flood_until: AtomicU64,
    modest_until: AtomicU64,
}

impl Seen {
    const fn new() -> Self {
        Self { flood_until: AtomicU64::new(0), modest_until: AtomicU64::new(0) }
    }

    /// The clock is passed as a function, because it need not be read before both kinds have been seen.
    fn is_crowded(&self, period: impl FnOnce() -> u64) -> bool {
        let until = self.flood_until.load(Relaxed).min(self.modest_until.load(Relaxed));
        until > 0 && period() <= until
    }
}

/// How heavily a connection used the member in one period.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Class {
    Modest,
    #[default]
    Between,
    Flood,
}

/// The recent load of one connection.
#[derive(Debug, Default)]
pub struct Meter {
    /// The latest period that had any load, and that load.
    period: u64,
    bytes: u64,
    /// The class of the period before that one, and for how many periods in a row the connection had that class.
    class: Class,
    streak: u32,
}

impl Meter {
    /// Adds load that the connection has just caused.
    pub fn add(&mut self, bytes: u64) {
        self.add_in(current_period(), bytes, &SEEN);
    }

    /// Returns whether the connection was flooding when its latest load was added.
    pub fn is_flooding(&self) -> bool {
        self.class == Class::Flood && self.streak >= PERIODS_MIN
    }

    fn add_in(&mut self, period: u64, bytes: u64, seen: &Seen) {
        if period > self.period {
            self.end_period(period, seen);
        }
        self.bytes = self.bytes.saturating_add(bytes);
    }

    /// Classifies the period that has ended, and begins the period `next`.
    fn end_period(&mut self, next: u64, seen: &Seen) {
        let idle_periods = next - self.period - 1;
        let class = match self.bytes {
            FLOOD_BYTES.. if idle_periods < FLOOD_GAP_PERIODS => Class::Flood,
            bytes @ 1.. if bytes <= FLOOD_BYTES / 2 && idle_periods < MODEST_GAP_PERIODS => Class::Modest,
            _ => Class::Between,
        };
        let streak = if class == self.class { self.streak.saturating_add(1) } else { 1 };
        *self = Self { period: next, bytes: 0, class, streak };

        match class {
            Class::Flood if streak >= PERIODS_MIN => seen.flood_until.store(next + FLOOD_GAP_PERIODS, Relaxed),
            Class::Modest if streak >= PERIODS_MIN => seen.modest_until.store(next + MODEST_GAP_PERIODS, Relaxed),
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Plays 60 periods. Each connection is a function from a period to its load. Returns the crowded periods.
    fn crowded(connections: &[fn(u64) -> u64]) -> Vec<u64> {
        let seen = Seen::new();
        let mut meters: Vec<Meter> = connections.iter().map(|_| Meter::default()).collect();
        let play = |&period: &u64| {
            for (meter, load) in meters.iter_mut().zip(connections).filter(|(_, load)| load(period) > 0) {
                meter.add_in(period, load(period), &seen);
            }
            seen.is_crowded(|| period)
        };
        (1..=60).filter(play).collect()
    }

    fn flood_in(periods: std::ops::Range<u64>, period: u64) -> u64 {
        if periods.contains(&period) { FLOOD_BYTES } else { 0 }
    }

    #[test]
    fn a_flood_crowds_the_member_from_its_fourth_period_until_it_ends() {
        assert_eq!(crowded(&[|period| flood_in(10..20, period), |_| 1]), Vec::from_iter(13..=21));
    }

    #[test]
    fn a_call_a_second_makes_a_neighbour() {
        let neighbour = |period| u64::from(period % 10 == 1);
        assert_eq!(crowded(&[|_| FLOOD_BYTES, neighbour]), Vec::from_iter(31..=60));
    }

    #[test]
    fn floods_among_themselves_are_left_alone() {
        let after_a_warm_up = |period| if period < 3 { 1 } else { FLOOD_BYTES };
        assert_eq!(crowded(&[|_| FLOOD_BYTES, after_a_warm_up, |_| 0]), [0; 0]);
    }

    #[test]
    fn a_large_reply_now_and_then_is_no_flood() {
        let pages = |period| if period % 10 < 2 { 10 * FLOOD_BYTES } else { 0 };
        assert_eq!(crowded(&[pages, |_| 1]), [0; 0]);
    }

    #[test]
    fn a_neighbour_that_leaves_is_forgotten() {
        assert_eq!(crowded(&[|_| FLOOD_BYTES, |period| u64::from(period <= 10)]), Vec::from_iter(4..=30));
    }
}
