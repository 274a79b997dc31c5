//! Maps wall-clock times to revisions, as far back as the store's history goes.
//!
//! This module has no clock: the leader notes the time in the log. Invariants: revisions rise, and so do times unless clocks were
//! set back. Old marks are thinned out, so that their number is bounded.

use quorate_proto::quoratepb::TimeMark;

/// Marks at the most. At one a second that is five hours to the second, and days to the minute.
const MARKS_MAX: usize = 20_000;

/// The clocks of two members may differ by so much without having been set, s.
pub const SKEW_S_MAX: i64 = 5;

/// The first whole second at which everything had happened that was stamped with this time. Stamps are rounded down.
pub fn after(stamp_s: i64) -> i64 {
    stamp_s.saturating_add(1)
}

/// Why no revision is known for a time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum UnknownTime {
    /// It is before the oldest known time, if there is one.
    Before(Option<i64>),
    /// The marks between these two known times were thinned out.
    Between(i64, i64),
}

/// Which of the stamps, in the order in which they were noted, was the newest when the second `unix_s` began.
///
/// Clocks that were set back pass a time more than once, and nothing says whether they were wrong before or after. The nearest note
/// counts, so a spell with wrong clocks affects only the times that they showed.
pub fn newest_at(times: impl IntoIterator<Item = i64>, unix_s: i64) -> Option<usize> {
    let mut times = times.into_iter().enumerate().peekable();
    let mut nearest = None;
    while let Some((position, time)) = times.next() {
        if time < unix_s && times.peek().is_none_or(|&(_, next)| next >= unix_s) {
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
        Self(records.to_vec())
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

        self.0.push(TimeMark { revision, unix_s, thinned_unix_s: 0 });
        if self.0.len() > MARKS_MAX {
            self.thin_out();
        }
    }

    /// Drops every second mark of the older half. The mark before each notes from when on it no longer tells the revision.
    fn thin_out(&mut self) {
        let first_of = |pair: &[TimeMark]| match *pair {
            [first @ TimeMark { thinned_unix_s: 0, .. }, second] => TimeMark { thinned_unix_s: second.unix_s, ..first },
            _ => pair[0],
        };
        let kept: Vec<TimeMark> = self.0[..MARKS_MAX / 2].chunks(2).map(first_of).collect();
        self.0.splice(..MARKS_MAX / 2, kept);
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

    /// The revision that was the newest at a time.
    pub(crate) fn revision_at(&self, unix_s: i64) -> Result<i64, UnknownTime> {
        let Some(position) = newest_at(self.0.iter().map(|mark| mark.unix_s), unix_s) else {
            return Err(UnknownTime::Before(self.0.first().map(|mark| after(mark.unix_s))));
        };
        match self.0[position..] {
            [mark, next, ..] if mark.thinned_unix_s != 0 && mark.thinned_unix_s < unix_s => {
                Err(UnknownTime::Between(mark.thinned_unix_s, after(next.unix_s)))
            }
            _ => Ok(self.0[position].revision),
        }
    }

    /// The first known time at which the store had a revision.
    pub(crate) fn time_of(&self, revision: i64) -> Option<i64> {
        let position = self.0.partition_point(|mark| mark.revision < revision);
        self.0.get(position).map(|mark| after(mark.unix_s))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn noted(marks: impl IntoIterator<Item = (i64, i64)>) -> Times {
        let mut times = Times::default();
        marks.into_iter().for_each(|(revision, unix_s)| times.note(revision, unix_s));
        assert_eq!(Times::load(&times.record()), times);
        times
    }

    #[test]
    fn a_time_leads_to_the_revision_of_then() {
        assert_eq!(noted([]).revision_at(100), Err(UnknownTime::Before(None)));
        let mut times = noted([(5, 100), (5, 101), (9, 110), (12, 105), (12, 120)]);
        assert_eq!([101, 110, 111, 120, 1_000].map(|unix_s| times.revision_at(unix_s)), [5, 5, 9, 9, 12].map(Ok));
        assert_eq!([6, 9, 13].map(|revision| times.time_of(revision)), [Some(111), Some(111), None]);

        times.compact(9);
        assert_eq!([110, 111].map(|unix_s| times.revision_at(unix_s)), [Err(UnknownTime::Before(Some(111))), Ok(9)]);
        times.compact(13);
        assert_eq!(times, Times::default());
    }

    #[test]
    fn marks_go_on_after_the_clocks_were_set_back() {
        let times = noted([(2, 100), (5, 700), (6, 701), (9, 110), (12, 111)]);
        assert_eq!([101, 111, 112, 600, 800].map(|unix_s| times.revision_at(unix_s)), [2, 9, 12, 12, 12].map(Ok));
    }

    #[test]
    fn a_clock_that_was_behind_for_a_while_costs_no_earlier_mark() {
        let times = noted([(2, 900), (5, 910), (6, 10), (7, 11), (9, 920)]);
        assert_eq!([901, 910, 921].map(|unix_s| times.revision_at(unix_s)), [2, 2, 9].map(Ok));
    }

    /// An answer from a mark before a thinned one would make a rollback undo older writes.
    #[test]
    fn a_time_whose_mark_was_thinned_out_has_no_answer() {
        let newest = 10 * MARKS_MAX as i64;
        let times = noted((1..=newest).map(|revision| (revision, revision * 100)));
        assert!(times.0.len() <= MARKS_MAX);

        let mut unknown = 0;
        for revision in (1..=newest).step_by(997) {
            match times.revision_at(revision * 100 + 50) {
                Ok(found) => assert_eq!(found, revision),
                Err(UnknownTime::Between(earlier, later)) => {
                    assert!(times.revision_at(earlier).unwrap() < revision);
                    assert!(times.revision_at(later).unwrap() > revision);
                    unknown += 1;
                }
                Err(before) => panic!("{before:?}"),
            }
        }
        assert!(unknown > 100 && times.revision_at(newest * 100 - 50) == Ok(newest - 1), "{unknown}");
    }
}
