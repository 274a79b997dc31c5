//! Detects when one connection floods the member while another makes modest use of it.
//!
//! A flood is served fastest in large batches, but every other call then waits for a whole batch. So the member works
//! in small steps while it has both kinds of connections, and in large ones otherwise. This module only tells which
//! case holds. [`crate::turns`] and the server's admission of writes choose the size of their steps.
//!
//! Each connection has a [`Meter`], which adds up its load in periods of 20 ms. The load is measured in bytes, and the
//! caller converts calls and other work to that unit. No timer runs: a period is judged when the connection's next
//! load arrives.

use std::mem;
use std::sync::LazyLock;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

const PERIOD: Duration = Duration::from_millis(20);

/// A connection floods if its load per period is at least this, and is modest if the load is at most half of this.
const FLOOD_BYTES: u64 = 100 << 10;

/// A connection must keep up its flood or its modest use for this many periods, not counting periods without load. A
/// single large reply is therefore no flood.
const PERIODS_MIN: u32 = 3;

/// A flood has ended after this many periods without load.
const FLOOD_GAP_PERIODS: u64 = 5;
/// A modest connection no longer counts after this many periods without load.
const MODEST_GAP_PERIODS: u64 = 100;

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
    /// The last period in which this connection counts as modest.
    modest_until: u64,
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

    /// Classifies the time since the latest period with load began, and begins the period `next`.
    fn end_period(&mut self, next: u64, seen: &Seen) {
        let periods = next - self.period;
        let class = match self.bytes / periods {
            FLOOD_BYTES.. if periods <= FLOOD_GAP_PERIODS => Class::Flood,
            bytes if bytes <= FLOOD_BYTES / 2 => Class::Modest,
            _ => Class::Between,
        };
        let continues = class == self.class && periods <= MODEST_GAP_PERIODS;
        let streak = if continues { self.streak.saturating_add(1) } else { 1 };
        (self.period, self.bytes, self.class, self.streak) = (next, 0, class, streak);

        if self.is_flooding() {
            seen.flood_until.fetch_max(next + FLOOD_GAP_PERIODS, Relaxed);
            // A flood is not its own neighbour, so it withdraws its mark. Any real neighbour sets one with its next load.
            let _ = seen.modest_until.compare_exchange(mem::take(&mut self.modest_until), 0, Relaxed, Relaxed);
        } else if class == Class::Modest {
            // A connection that was silent until now may be about to flood, so at first it counts only briefly.
            self.modest_until = next + if streak >= PERIODS_MIN { MODEST_GAP_PERIODS } else { 1 };
            seen.modest_until.fetch_max(self.modest_until, Relaxed);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Plays 300 periods. Each connection is a function from a period to its load. Returns the crowded periods.
    fn crowded(connections: &[fn(u64) -> u64]) -> Vec<u64> {
        let seen = Seen::new();
        let mut meters: Vec<Meter> = connections.iter().map(|_| Meter::default()).collect();
        let play = |&period: &u64| {
            for (meter, load) in meters.iter_mut().zip(connections).filter(|(_, load)| load(period) > 0) {
                meter.add_in(period, load(period), &seen);
            }
            seen.is_crowded(|| period)
        };
        (1..=300).filter(play).collect()
    }

    fn during(periods: std::ops::Range<u64>, period: u64, bytes: u64) -> u64 {
        if periods.contains(&period) { bytes } else { 0 }
    }

    #[test]
    fn a_flood_crowds_the_member_from_its_fourth_period_until_it_ends() {
        assert_eq!(crowded(&[|period| during(10..20, period, FLOOD_BYTES), |_| 1]), Vec::from_iter(13..=24));
    }

    #[test]
    fn a_neighbour_counts_at_once_and_is_forgotten_when_it_leaves() {
        assert_eq!(crowded(&[|_| FLOOD_BYTES, |period| during(50..60, period, 1)]), Vec::from_iter(50..=159));
    }

    #[test]
    fn a_call_a_second_makes_a_neighbour() {
        let expected: Vec<u64> = [50, 51, 100, 101].into_iter().chain(150..=300).collect();
        assert_eq!(crowded(&[|_| FLOOD_BYTES, |period| u64::from(period % 50 == 0)]), expected);
    }

    #[test]
    fn floods_among_themselves_are_left_alone() {
        let after_a_warm_up = |period| during(1..2, period, 1) + during(10..300, period, FLOOD_BYTES);
        assert_eq!(crowded(&[after_a_warm_up, after_a_warm_up]), [0; 0]);
    }

    #[test]
    fn a_connection_that_was_modest_is_not_its_own_neighbour() {
        let quiet_then_busy = |period| during(1..10, period, 1) + during(10..300, period, FLOOD_BYTES);
        assert_eq!(crowded(&[quiet_then_busy]), [0; 0]);
        assert_eq!(crowded(&[quiet_then_busy, |_| 1]), Vec::from_iter(13..=300));
    }

    #[test]
    fn a_large_reply_now_and_then_is_no_flood() {
        assert_eq!(crowded(&[|period| during(0..3, period % 50, 20 * FLOOD_BYTES), |_| 1]), [0; 0]);
    }
}
