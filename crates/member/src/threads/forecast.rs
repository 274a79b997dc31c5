//! Predicts which history the next compactions will remove, so that the member does not compress it first.
//!
//! Kubernetes and the automatic compaction come at a steady interval, and each advances by about as many revisions as the
//! one before. A wrong prediction costs only CPU time, or disk space until the prediction ends.

use std::ops::Range;
use std::time::{Duration, Instant};

/// History that lives through longer intervals than this is worth compressing.
const INTERVAL_MAX: Duration = Duration::from_secs(10 * 60);
/// A prediction ends after this many intervals without a compaction.
const INTERVALS_AWAITED: u32 = 2;
/// The number of coming compactions that a prediction covers. Kubernetes keeps one interval of history, so it needs two
/// to reach the newest revision. The third allows for a load that grows.
const COMPACTIONS_AHEAD: i64 = 3;

/// What the latest two compactions say about the next ones.
#[derive(Default)]
pub(crate) struct Forecast {
    /// The time and the revision of the latest compaction.
    latest: Option<(Instant, i64)>,
    /// The revisions that will probably be removed, and the time at which this prediction ends.
    prediction: Option<(Range<i64>, Instant)>,
}

impl Forecast {
    /// Records the store's compact revision after a compaction command, which may have failed.
    pub(crate) fn compacted(&mut self, now: Instant, revision: i64) {
        if self.latest.is_some_and(|(_, latest)| revision <= latest) {
            return;
        }
        let Some((before, previous)) = self.latest.replace((now, revision)) else { return };

        // A compaction keeps the versions that were current at its revision. Only the next one shows whether they last.
        let (interval, stride) = (now - before, revision - previous);
        let revisions = previous + 1..revision.saturating_add(stride.saturating_mul(COMPACTIONS_AHEAD));
        self.prediction = (interval <= INTERVAL_MAX).then(|| (revisions, now + INTERVALS_AWAITED * interval));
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

    #[test]
    fn a_prediction_needs_two_compactions_and_ends_when_they_stop() {
        let (start, mut forecast) = (Instant::now(), Forecast::default());
        forecast.compacted(start, 1_000);
        assert_eq!(forecast.revisions(), None, "an operator's single compaction");

        forecast.compacted(start + 5 * MINUTE, 1_100);
        forecast.compacted(start + 6 * MINUTE, 1_100);
        assert_eq!(forecast.revisions(), Some(1_001..1_400), "a refused compaction changes nothing");

        assert!(!forecast.expire(start + 14 * MINUTE));
        assert!(forecast.expire(start + 15 * MINUTE));
        assert_eq!((forecast.revisions(), forecast.ends_at()), (None, None));
    }

    #[test]
    fn hourly_compactions_spare_nothing() {
        let (start, mut forecast) = (Instant::now(), Forecast::default());
        for hour in 1..4 {
            forecast.compacted(start + hour * 60 * MINUTE, 1_000 * i64::from(hour));
            assert_eq!(forecast.revisions(), None);
        }
    }
}
