//! The time of day that the members agree on: what ends v2 keys and tokens, whose deadlines members tell each other.
//!
//! Wall clocks may be set by hours at any moment, one member's or all. So this clock runs with the steady one, and follows what most
//! members' wall clocks show, slowly: a time to live is never off by more than [`SLEW`]. Owns no clock: times are arguments.

use parking_lot::Mutex;
use std::time::{Duration, Instant, SystemTime};

/// The part of the time that passes by which this clock may run faster or slower: a tenth.
const SLEW: i64 = 10;

/// Shared by all that ask.
#[derive(Debug)]
pub struct ClusterClock(Mutex<State>);

#[derive(Debug)]
struct State {
    steady: Instant,
    unix_ns: i64,
    /// Whether another member's clock was ever compared. Before that the first comparison counts at once: this member may have
    /// been started with a wrong clock.
    has_compared: bool,
}

impl State {
    fn at(&self, now: Instant) -> i64 {
        self.unix_ns.saturating_add(nanoseconds(now.saturating_duration_since(self.steady)))
    }
}

fn nanoseconds(duration: Duration) -> i64 {
    i64::try_from(duration.as_nanos()).unwrap_or(i64::MAX)
}

/// This member's wall clock, ns since 1970.
pub fn wall_ns() -> i64 {
    quorate_text::since_1970_ns(SystemTime::now())
}

impl ClusterClock {
    /// Begins with what the wall clock shows.
    pub fn new(now: Instant, wall_ns: i64) -> Self {
        Self(Mutex::new(State { steady: now, unix_ns: wall_ns, has_compared: false }))
    }

    /// The time now, ns since 1970.
    pub fn now_ns(&self, now: Instant) -> i64 {
        self.0.lock().at(now)
    }

    /// Takes a look at what the wall clocks show: this member's, and those of the members that it is connected to.
    pub fn follow(&self, now: Instant, wall_ns: i64, others_ns: Vec<i64>) {
        let mut state = self.0.lock();
        let present = state.at(now);
        let is_first = !others_ns.is_empty() && !std::mem::replace(&mut state.has_compared, true);
        let mut clocks = others_ns;
        clocks.push(wall_ns);
        clocks.sort_unstable();
        // Of two in the middle, that which is nearer: one of two members must not lead the other astray.
        let middle = [clocks[(clocks.len() - 1) / 2], clocks[clocks.len() / 2]];
        let [low, high] = middle.map(|clock| clock.saturating_sub(present));
        let difference = if low.unsigned_abs() <= high.unsigned_abs() { low } else { high };
        let passed = nanoseconds(now.saturating_duration_since(state.steady));
        let step = if is_first { difference } else { difference.clamp(-passed / SLEW, passed / SLEW) };
        (state.steady, state.unix_ns) = (now, present.saturating_add(step));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: i64 = 1_000_000_000;
    const HOUR: i64 = 3_600 * SECOND;
    const BEGUN: i64 = 1_800_000_000 * SECOND;

    /// Looks twice a second for as many seconds; `wall` is how far the wall clock is off.
    fn run(clock: &ClusterClock, from: Instant, seconds: u64, wall: i64, others: &[i64]) -> Instant {
        let mut now = from;
        for _ in 0..2 * seconds {
            now += Duration::from_millis(500);
            let true_ns = BEGUN + nanoseconds(now - from);
            clock.follow(now, true_ns + wall, others.iter().map(|other| true_ns + other).collect());
        }
        now
    }

    #[test]
    fn a_clock_that_is_set_moves_no_deadline() {
        for step in [-3 * HOUR, 3 * HOUR] {
            for others in [&[0, 0][..], &[0], &[], &[step, step]] {
                let begun = Instant::now();
                let clock = ClusterClock::new(begun, BEGUN);
                clock.follow(begun, BEGUN, others.iter().map(|_| BEGUN).collect());
                let now = run(&clock, begun, 100, step, others);
                let off = clock.now_ns(now) - BEGUN - 100 * SECOND;
                let is_outvoted = others.len() == 2 && others[0] == 0;
                assert!(off.abs() <= if is_outvoted { SECOND } else { 10 * SECOND }, "{off} ns, {others:?}");
            }
        }
    }

    #[test]
    fn a_member_that_starts_with_a_wrong_clock_takes_the_others() {
        let begun = Instant::now();
        let clock = ClusterClock::new(begun, BEGUN - HOUR);
        clock.follow(begun, BEGUN - HOUR, vec![BEGUN, BEGUN]);
        assert_eq!(clock.now_ns(begun), BEGUN);
    }

    #[test]
    fn small_corrections_are_followed() {
        let begun = Instant::now();
        let clock = ClusterClock::new(begun, BEGUN);
        let now = run(&clock, begun, 20, SECOND, &[]);
        assert_eq!(clock.now_ns(now), BEGUN + 21 * SECOND);
    }
}
