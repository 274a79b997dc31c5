//! Predicts which history the next compactions will remove, so that the member does not compress it first.
//!
//! While compactions keep coming and keep little history, every new revision will meet one soon. A wrong prediction costs
//! only CPU time, or disk space until the prediction ends.

use std::collections::VecDeque;
use std::ops::Range;
use std::time::{Duration, Instant};

/// History that lives through longer intervals than this is worth compressing.
const INTERVAL_MAX: Duration = Duration::from_secs(10 * 60);
/// A prediction ends if no compaction comes for this many times the longest recent interval.
const INTERVALS_AWAITED: u32 = 2;
/// The number of recent compactions from which a prediction is made. With several, an uneven rhythm does not end it.
const REMEMBERED: usize = 4;

/// A compaction that this member has applied.
#[derive(Clone, Copy)]
struct Compacted {
    at: Instant,
    revision: i64,
    /// The store's newest revision at that time.
    newest: i64,
}

/// The forecast predicts the next compactions from the recent ones.
#[derive(Default)]
pub(crate) struct Forecast {
    /// The oldest comes first.
    recent: VecDeque<Compacted>,
    /// The revisions that will probably be removed, and the time at which this prediction ends.
    prediction: Option<(Range<i64>, Instant)>,
}

impl Forecast {
    /// Records the store's compact revision and its newest one after a compaction command, which may have failed.
    pub(crate) fn compacted(&mut self, now: Instant, revision: i64, newest: i64) {
        match self.recent.back() {
            Some(latest) if revision <= latest.revision => return,
            Some(latest) if now - latest.at > INTERVAL_MAX => self.recent.clear(),
            _ => {}
        }
        if self.recent.len() == REMEMBERED {
            self.recent.pop_front();
        }
        self.recent.push_back(Compacted { at: now, revision, newest });
        self.prediction = self.predict(now, revision);
    }

    fn predict(&self, now: Instant, revision: i64) -> Option<(Range<i64>, Instant)> {
        let pairs = || self.recent.iter().zip(self.recent.iter().skip(1));
        let interval = pairs().map(|(earlier, later)| later.at - earlier.at).max()?;

        // Under a long retention, most of the history that a compaction leaves is still there several compactions later.
        let is_overtaken = |earlier: &Compacted| revision >= earlier.revision.midpoint(earlier.newest);
        let keeps_little = pairs().any(|(earlier, _)| is_overtaken(earlier));

        // A compaction keeps the versions that were current at its revision. Only the next one shows whether they last.
        let (previous, _) = pairs().next_back()?;
        keeps_little.then(|| (previous.revision + 1..i64::MAX, now + INTERVALS_AWAITED * interval))
    }

    /// Returns the revisions that will probably be removed.
    pub(crate) fn revisions(&self) -> Option<Range<i64>> {
        self.prediction.as_ref().map(|(revisions, _)| revisions.clone())
    }

    pub(crate) fn ends_at(&self) -> Option<Instant> {
        self.prediction.as_ref().map(|&(_, end)| end)
    }

    /// Drops a prediction whose compaction has not come, and returns whether it did.
    pub(crate) fn expire(&mut self, now: Instant) -> bool {
        self.prediction.take_if(|(_, end)| now >= *end).is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MINUTE: Duration = Duration::from_secs(60);

    /// Returns the forecast after compactions that are given as minute, revision and newest revision.
    fn after(start: Instant, compactions: &[(u32, i64, i64)]) -> Forecast {
        let mut forecast = Forecast::default();
        for &(minute, revision, newest) in compactions {
            forecast.compacted(start + minute * MINUTE, revision, newest);
        }
        forecast
    }

    #[test]
    fn a_prediction_needs_two_compactions_and_ends_when_they_stop() {
        let start = Instant::now();
        assert_eq!(after(start, &[(0, 1_000, 1_100)]).revisions(), None, "an operator's single compaction");

        let mut forecast = after(start, &[(0, 1_000, 1_100), (5, 1_099, 1_200), (6, 1_099, 1_220)]);
        assert_eq!(forecast.revisions(), Some(1_001..i64::MAX), "a refused compaction changes nothing");
        assert!(!forecast.expire(start + 14 * MINUTE));
        assert!(forecast.expire(start + 15 * MINUTE));
        assert_eq!((forecast.revisions(), forecast.ends_at()), (None, None));
    }

    #[test]
    fn an_uneven_rhythm_and_a_burst_keep_the_prediction() {
        let start = Instant::now();
        let forecast = after(start, &[(0, 100, 101), (5, 101, 102), (9, 102, 90_000), (10, 103, 90_001)]);
        assert_eq!((forecast.revisions(), forecast.ends_at()), (Some(103..i64::MAX), Some(start + 20 * MINUTE)));
    }

    #[test]
    fn long_retention_gives_no_prediction() {
        let hourly = [(0, 100, 200), (60, 200, 300), (120, 300, 400)];
        let retained = [0, 1, 2, 3, 4, 5].map(|step| (5 * step, 100 * i64::from(step), 100 * i64::from(step) + 1_000));
        assert_eq!(
            [&hourly[..], &retained].map(|compactions| after(Instant::now(), compactions).revisions()),
            [None, None]
        );
    }
}
