//! Remembers when writes to the write-ahead log were slow. A percentile would hide one long stall among many fast syncs.

use parking_lot::Mutex;
use quorate_proto::quoratepb::SlowDiskPeriod;
use std::collections::VecDeque;
use std::time::{Duration, Instant};

/// A write that takes this long with its sync is slow. A call may wait for two writes, which makes it a slow call.
const SLOW_MIN: Duration = Duration::from_millis(50);
/// Slow writes belong to one period unless this much time lies between them.
const GAP: Duration = Duration::from_secs(60);
/// The periods cover at least a day.
const PERIODS_MAX: usize = 1_440;
/// The single writes cover more time than a call may take.
const WRITES_MAX: usize = 256;

/// The slow writes of this member's log.
#[derive(Debug, Default)]
pub struct SlowDisk(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    /// The start of the write that is under way.
    writing_since: Option<Instant>,
    /// The starts and ends of the latest slow writes. Both lists have the oldest entry first.
    writes: VecDeque<(Instant, Instant)>,
    periods: VecDeque<Period>,
}

#[derive(Clone, Copy, Debug)]
struct Period {
    from: Instant,
    until: Instant,
    writes: u64,
    total: Duration,
    longest: Duration,
}

impl SlowDisk {
    /// Records that a write begins.
    pub fn begin(&self, now: Instant) {
        self.0.lock().writing_since = Some(now);
    }

    /// Records that the write has been synced.
    pub fn end(&self, now: Instant) {
        let mut state = self.0.lock();
        let write = state.slow_write(now);
        state.writing_since = None;
        let Some(write) = write else { return };

        if state.writes.len() == WRITES_MAX {
            state.writes.pop_front();
        }
        state.writes.push_back(write);
        add(&mut state.periods, write);
    }

    /// Returns how much of the time from `since` to `now` the disk has spent in slow writes.
    pub fn busy_time(&self, since: Instant, now: Instant) -> Duration {
        let state = self.0.lock();
        let writes = state.writes.iter().copied().chain(state.slow_write(now));
        writes.map(|(from, until)| until.min(now).saturating_duration_since(from.max(since))).sum()
    }

    /// Returns the periods of slow writes, including a write that still hangs.
    pub fn periods(&self, unix_s: impl Fn(Instant) -> i64) -> Vec<SlowDiskPeriod> {
        let state = self.0.lock();
        let (mut periods, hanging) = (state.periods.clone(), state.slow_write(Instant::now()));
        drop(state);

        if let Some(write) = hanging {
            add(&mut periods, write);
        }
        let describe = |period: Period| SlowDiskPeriod {
            from_unix_s: unix_s(period.from),
            until_unix_s: unix_s(period.until),
            writes: period.writes,
            total_microseconds: period.total.as_micros() as u64,
            longest_microseconds: period.longest.as_micros() as u64,
        };
        periods.into_iter().map(describe).collect()
    }
}

impl State {
    /// Returns the write that is under way, if it is slow already.
    fn slow_write(&self, now: Instant) -> Option<(Instant, Instant)> {
        self.writing_since.filter(|&since| now.saturating_duration_since(since) >= SLOW_MIN).map(|since| (since, now))
    }
}

fn add(periods: &mut VecDeque<Period>, (from, until): (Instant, Instant)) {
    let took = until - from;
    if let Some(last) = periods.back_mut().filter(|last| from.saturating_duration_since(last.until) < GAP) {
        let (writes, total, longest) = (last.writes + 1, last.total + took, last.longest.max(took));
        *last = Period { from: last.from, until, writes, total, longest };
        return;
    }

    if periods.len() == PERIODS_MAX {
        periods.pop_front();
    }
    periods.push_back(Period { from, until, writes: 1, total: took, longest: took });
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slow_writes_form_a_bounded_number_of_periods() {
        let (disk, start) = (SlowDisk::default(), Instant::now());
        let at = |milliseconds| start + Duration::from_millis(milliseconds);
        let write = |from, until| {
            disk.begin(at(from));
            disk.end(at(until));
        };
        let periods = || disk.periods(|moment| (moment - start).as_secs().cast_signed());

        for (from, until) in [(0, 300), (300, 349), (2_000, 2_100), (1_800_000, 1_800_050)] {
            write(from, until);
        }
        let first = SlowDiskPeriod {
            from_unix_s: 0,
            until_unix_s: 2,
            writes: 2,
            total_microseconds: 400_000,
            longest_microseconds: 300_000,
        };
        assert_eq!((periods().len(), periods()[0]), (2, first));
        assert_eq!(disk.busy_time(at(200), at(2_050)), Duration::from_millis(150));

        (100..2_000).for_each(|number| write(number * 100_000, number * 100_000 + 50));
        assert_eq!((periods().len(), disk.0.lock().writes.len()), (PERIODS_MAX, WRITES_MAX));
    }
}
