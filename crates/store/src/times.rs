//! When the store was at which revision, as far back as its history goes.
//!
//! Knows no clock: the leader notes the time in the log. Invariants: revisions rise, and so do times unless clocks were set
//! back; of old marks fewer are kept, so that their number is bounded.

use quorate_proto::quoratepb::TimeMark;

/// Marks at the most. At one a second that is five hours to the second, and days to the minute.
const MARKS_MAX: usize = 20_000;

/// The clocks of two leaders may differ by so much without having been set, s.
const SKEW_S_MAX: i64 = 5;

/// Which of the times, in the order in which they were noted, was the newest at `unix_s`.
///
/// Clocks that were set back pass a time more than once, and nothing says whether they were wrong before or after. The nearest note
/// counts, so a spell with wrong clocks affects only the times that they showed.
pub fn newest_at(times: impl IntoIterator<Item = i64>, unix_s: i64) -> Option<usize> {
    let mut times = times.into_iter().enumerate().peekable();
    let mut nearest = None;
    while let Some((position, time)) = times.next() {
        if time <= unix_s && times.peek().is_none_or(|&(_, next)| next > unix_s) {
            nearest = nearest.max(Some((time, position)));
        }
    }
    nearest.map(|(_, position)| position)
}

/// The marks.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Times(Vec<TimeMark>);

impl Times {
    pub(crate) fn load(records: &[TimeMark]) -> Self {
        let mut times = Self::default();
        records.iter().for_each(|record| times.note(record.revision, record.unix_s));
        times
    }

    pub(crate) fn record(&self) -> Vec<TimeMark> {
        self.0.clone()
    }

    /// The store is at this revision at this time. Says nothing new if nothing was changed, or no second has passed.
    pub(crate) fn note(&mut self, revision: i64, unix_s: i64) {
        let is_same_time = |last: &TimeMark| (0..=SKEW_S_MAX).contains(&last.unix_s.saturating_sub(unix_s));
        if self.0.last().is_some_and(|last| revision <= last.revision || is_same_time(last)) {
            return;
        }

        self.0.push(TimeMark { revision, unix_s });
        if self.0.len() > MARKS_MAX {
            let (old, mut position) = (MARKS_MAX / 2, 0);
            self.0.retain(|_| {
                position += 1;
                position > old || position % 2 == 1
            });
        }
    }

    /// What was before a revision cannot be read any more.
    pub(crate) fn compact(&mut self, revision: i64) {
        let lost = self.0.partition_point(|mark| mark.revision < revision);
        self.0.drain(..lost);
    }

    /// The newest revision with a known time; 0: there is none.
    pub(crate) fn newest(&self) -> i64 {
        self.0.last().map_or(0, |mark| mark.revision)
    }

    /// The revision that was the newest at a time; 0: it is not known.
    pub(crate) fn revision_at(&self, unix_s: i64) -> i64 {
        newest_at(self.0.iter().map(|mark| mark.unix_s), unix_s).map_or(0, |position| self.0[position].revision)
    }

    /// The oldest time with a known revision; 0: there is none.
    pub(crate) fn oldest_unix_s(&self) -> i64 {
        self.0.first().map_or(0, |mark| mark.unix_s)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_time_leads_to_the_revision_of_then() {
        let mut times = Times::default();
        assert_eq!((times.revision_at(100), times.oldest_unix_s(), times.newest()), (0, 0, 0));
        for (revision, unix_s) in [(5, 100), (5, 101), (9, 110), (12, 105), (12, 120)] {
            times.note(revision, unix_s);
        }
        assert_eq!([99, 100, 109, 110, 119, 1_000].map(|unix_s| times.revision_at(unix_s)), [0, 5, 5, 9, 9, 12]);
        assert_eq!(Times::load(&times.record()), times);
        times.compact(9);
        assert_eq!((times.revision_at(109), times.revision_at(110), times.oldest_unix_s()), (0, 9, 110));
        times.compact(13);
        assert_eq!(times, Times::default());
    }

    #[test]
    fn marks_go_on_after_the_clocks_were_set_back() {
        let mut times = Times::default();
        for (revision, unix_s) in [(2, 100), (5, 700), (6, 701), (9, 110), (12, 111)] {
            times.note(revision, unix_s);
        }
        assert_eq!([100, 110, 111, 600, 800].map(|unix_s| times.revision_at(unix_s)), [2, 9, 12, 12, 12]);
        assert_eq!(Times::load(&times.record()), times);
    }

    #[test]
    fn a_clock_that_was_behind_for_a_while_costs_no_earlier_mark() {
        let mut times = Times::default();
        for (revision, unix_s) in [(2, 900), (5, 910), (6, 10), (7, 11), (9, 920)] {
            times.note(revision, unix_s);
        }
        assert_eq!([900, 909, 920].map(|unix_s| times.revision_at(unix_s)), [2, 2, 9]);
    }

    #[test]
    fn old_marks_become_fewer() {
        let mut times = Times::default();
        for second in 1..=10 * MARKS_MAX as i64 {
            times.note(second, second);
        }
        assert!(times.0.len() <= MARKS_MAX && times.oldest_unix_s() == 1);
        let newest = 10 * MARKS_MAX as i64;
        assert_eq!(times.revision_at(newest - 1_000), newest - 1_000);
        assert!(times.0.windows(2).all(|pair| pair[0].revision < pair[1].revision));
    }
}
