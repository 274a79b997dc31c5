//! The replicated state of the continuous backup: its series and destination, the uploading member, and that member's progress.
//!
//! This module uploads nothing. Invariant: the position of a backup never goes back, so the log entries that a member releases
//! have been uploaded.

use crate::meta::times::SKEW_S_MAX;
use quorate_proto::quoratepb::{
    BackupMark, BackupPreflight, BackupReport, BackupSeries, BackupState, RepeatedSpan, TimeSpan, Timeline,
};
use std::path::Path;

/// The shortest time without an uploader that is recorded as unwatched, s. A restart or a takeover takes less.
const UNWATCHED_S_MIN: i64 = 120;
/// The maximum number of spans of each kind in a mark. Older ones are merged.
const SPANS_MAX: usize = 32;
/// The maximum number of ancestors that a series names.
const ANCESTORS_MAX: usize = 16;

/// Records that the clock shows `now_s` where `expected_s` was due. An outage and a clock that was set forward look alike, so
/// neither counts towards the age of an object. If the clock is set back again, the span shrinks accordingly.
pub fn record_unwatched(spans: &mut Vec<TimeSpan>, expected_s: i64, now_s: i64) {
    spans.iter_mut().for_each(|span| span.to_s = span.to_s.min(now_s));
    spans.retain(|span| span.from_s < span.to_s);

    let from_s = spans.last().map_or(expected_s, |last| last.to_s.max(expected_s));
    if now_s.saturating_sub(from_s) >= UNWATCHED_S_MIN {
        spans.push(TimeSpan { from_s, to_s: now_s });
    }
    if spans.len() > SPANS_MAX {
        let oldest = spans.remove(0);
        spans[0].from_s -= oldest.to_s - oldest.from_s;
    }
}

/// Records that the clock was set back from `expected_s` to `now_s`. Only time that an uploader has observed is repeated, so a
/// clock that was briefly ahead makes no other restore point ambiguous.
pub fn record_set_back(mark: &mut BackupMark, expected_s: i64, now_s: i64) {
    let end = TimeSpan { from_s: expected_s, to_s: expected_s };
    let (spans, mut from_s) = (&mut mark.repeated_spans, now_s);
    for unwatched in mark.unwatched.iter().chain([&end]) {
        let to_s = unwatched.from_s.min(expected_s);
        if to_s.saturating_sub(from_s) > SKEW_S_MAX {
            spans.push(RepeatedSpan { from_s, to_s, index: mark.index });
        }
        from_s = from_s.max(unwatched.to_s);
    }

    while spans.len() > SPANS_MAX {
        let (oldest, next) = (spans.remove(0), &mut spans[0]);
        *next = RepeatedSpan { from_s: oldest.from_s.min(next.from_s), to_s: oldest.to_s.max(next.to_s), ..oldest };
    }
}

/// Takes a base out of a mark unless it is newer than the last divergence. The diverged member may have uploaded that base, or its
/// own digests with the log after it, and a restore refuses both.
pub fn drop_suspect_base(mark: &mut BackupMark, diverged_index: u64) {
    if diverged_index != 0 && mark.base_index <= diverged_index {
        (mark.base_index, mark.verified_base) = (0, None);
    }
}

/// The series after `last`, in the same lineage if `last` names one. A restore takes the series with the latest time, so that
/// must rise even if the clocks were set back.
pub fn successor(last: &BackupSeries, series_id: u64, unix_s: i64) -> BackupSeries {
    let lineage = if last.lineage == 0 { series_id } else { last.lineage };
    let unix_s = unix_s.max(last.unix_s.saturating_add(1));
    BackupSeries { series_id, lineage, unix_s, parent_url: String::new(), ..last.clone() }
}

/// Whether two URLs are spellings of one backup destination.
pub fn is_same_destination(url: &str, other: &str) -> bool {
    Path::new(url.trim_start_matches("file://")) == Path::new(other.trim_start_matches("file://"))
}

/// A stopped series that hands the settings of `last` to a new timeline.
pub(crate) fn inherited_series(last: &BackupSeries) -> BackupSeries {
    let parent = if last.lineage == 0 { last.series_id } else { last.lineage };
    let mut ancestors = last.ancestors.clone();
    ancestors.extend(Some(parent).filter(|&parent| parent != 0));
    ancestors.drain(..ancestors.len().saturating_sub(ANCESTORS_MAX));
    BackupSeries { series_id: 0, lineage: 0, ancestors, ..last.clone() }
}

/// Applies the backup's commands to its replicated state.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct BackupTracker(BackupState);

/// The state of the store after a whole log entry.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Boundary {
    /// The entry.
    pub index: u64,
    /// The store's revision.
    pub revision: i64,
    /// The store's digest.
    pub digest: u64,
    /// The index of the v2 tree.
    pub v2_index: u64,
    /// The revision of users and roles.
    pub auth_revision: u64,
    /// Stands for everything else that a restore brings back. See `BackupMark.others`.
    pub others: u64,
}

/// A consistent view of the state that a member needs in order to upload.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct BackupView {
    /// The backup.
    pub state: BackupState,
    /// The last entry that is applied as a whole.
    pub applied: Boundary,
    /// The cluster's timeline.
    pub timeline: Timeline,
    /// The fingerprint of the data that the cluster began with.
    pub fingerprint: u64,
}

impl BackupView {
    /// The running series and its mark; `None`: nothing is to be uploaded.
    pub fn running(&self) -> Option<(&BackupSeries, &BackupMark)> {
        let BackupState { series: Some(series), mark: Some(mark), .. } = &self.state else { return None };
        (series.series_id != 0).then_some((series, mark))
    }

    /// Whether the upload that a mark reports includes all changes of data.
    pub fn is_covered_by(&self, mark: &BackupMark) -> bool {
        let Boundary { revision, v2_index, auth_revision, others, .. } = self.applied;
        (revision, v2_index, auth_revision, others) == (mark.revision, mark.v2_index, mark.auth_revision, mark.others)
    }
}

impl BackupTracker {
    pub(crate) fn load(record: Option<&BackupState>) -> Self {
        Self(record.cloned().unwrap_or_default())
    }

    /// Returns the state for a checkpoint, or `None` if there was never a series or a preflight check.
    pub(crate) fn record(&self) -> Option<BackupState> {
        (self.0.series.is_some() || self.0.preflight.is_some()).then(|| self.0.clone())
    }

    /// Starts, changes or stops a series. A new series begins at `index`, the entry that carries it.
    pub(crate) fn apply_series(&mut self, series: &BackupSeries, index: u64) {
        let current = self.0.series.as_ref().map_or(0, |series| series.series_id);
        // If the series stops, or only its retention changes, the mark stays.
        if series.series_id != 0 && series.series_id != current {
            // The new series prunes the earlier ones, so it must know which of their time nobody has watched.
            let BackupMark { mut unwatched, checked_unix_s, .. } = self.0.mark.take().unwrap_or_default();
            let watched_s = self.0.series.as_ref().map_or(0, |last| last.unix_s).max(checked_unix_s);
            if watched_s != 0 {
                record_unwatched(&mut unwatched, watched_s, series.unix_s);
            }
            self.0.mark = Some(BackupMark { series_id: series.series_id, index, unwatched, ..BackupMark::default() });
            self.0.reports.clear();
            self.0.diverged_index = 0;
        }
        self.0.series = Some(series.clone());
    }

    /// Accepts a member's mark, unless it belongs to another series or is behind the known one.
    pub(crate) fn apply_mark(&mut self, mark: &BackupMark) {
        // In old logs, marks repeat the series, because release 0.1.0 skipped its command.
        if self.0.series.is_none() {
            self.0.series.clone_from(&mark.series);
        }
        let (series, current) = (&self.0.series, &self.0.mark);
        let is_of_series =
            series.as_ref().is_some_and(|series| series.series_id != 0 && series.series_id == mark.series_id);
        let follows = |current: &BackupMark| {
            current.index <= mark.index && (current.sequence == 0 || current.sequence < mark.sequence)
        };
        if is_of_series && current.as_ref().is_none_or(follows) {
            let accepted = self.0.mark.insert(BackupMark { series: None, ..mark.clone() });
            drop_suspect_base(accepted, self.0.diverged_index);
        }
    }

    /// Records that the entry `index` has found a member whose data differs, so that the series gets a new base.
    pub(crate) fn note_divergence(&mut self, index: u64) {
        if let Some(mark) = &mut self.0.mark {
            self.0.diverged_index = index;
            drop_suspect_base(mark, index);
        }
    }

    pub(crate) fn apply_preflight(&mut self, preflight: &BackupPreflight) {
        self.0.preflight = Some(preflight.clone());
    }

    /// Keeps each member's newest report on the preflight check, and on the series.
    pub(crate) fn apply_report(&mut self, report: &BackupReport, is_member: impl Fn(u64) -> bool) {
        let BackupState { series, reports, preflight, .. } = &mut self.0;
        let reports = match (preflight, series) {
            (Some(preflight), _) if preflight.id == report.subject => &mut preflight.reports,
            (_, Some(series)) if series.series_id == report.subject => reports,
            _ => return,
        };
        reports.retain(|kept| kept.member != report.member && is_member(kept.member));
        reports.push(report.clone());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn marks_count_for_their_series_and_never_go_back() {
        let mut backup = BackupTracker::default();
        let mark = |series_id, index| BackupMark { series_id, index, member: 7, ..BackupMark::default() };
        let series = |series_id| BackupSeries { series_id, url: "file:///b".to_owned(), ..BackupSeries::default() };
        backup.apply_mark(&mark(1, 5));
        assert_eq!(backup.record(), None);
        let mut upgraded = BackupTracker::default();
        upgraded.apply_mark(&BackupMark { series: Some(series(1)), ..mark(1, 12) });
        backup.apply_series(&series(1), 10);
        for ignored in [mark(2, 20), mark(1, 9)] {
            backup.apply_mark(&ignored);
            assert_eq!(backup.0.mark.as_ref().map(|mark| (mark.index, mark.member)), Some((10, 0)));
        }
        backup.apply_mark(&mark(1, 12));
        assert_eq!(backup, upgraded, "whoever missed the order learns it from a mark");
        backup.apply_series(&series(1), 15);
        assert_eq!(backup.0.mark, Some(mark(1, 12)), "the same order once more goes on");
        assert_eq!(BackupTracker::load(backup.record().as_ref()), backup);
        let running = |backup: &BackupTracker| {
            let view = BackupView { state: backup.record().unwrap_or_default(), ..BackupView::default() };
            view.running().is_some()
        };
        assert!(running(&backup));
        backup.apply_series(&series(0), 16);
        backup.apply_mark(&mark(1, 17));
        assert!(!running(&backup) && backup.0.mark == Some(mark(1, 12)));
        backup.apply_series(&series(3), 18);
        assert_eq!(backup.0.mark.as_ref().map(|mark| mark.index), Some(18));
    }

    #[test]
    fn unwatched_time_is_never_forgotten_until_the_clock_takes_it_back() {
        let mut spans = Vec::new();
        (0..100).for_each(|day| record_unwatched(&mut spans, day * 1_000, day * 1_000 + 300));
        record_unwatched(&mut spans, 100_000, 100_050);
        assert_eq!((spans.len(), spans.iter().map(|span| span.to_s - span.from_s).sum()), (SPANS_MAX, 30_000));

        record_unwatched(&mut spans, 100_100, 9_000_000);
        record_unwatched(&mut spans, 9_000_005, 100_105);
        assert_eq!(spans.last(), Some(&TimeSpan { from_s: 100_100, to_s: 100_105 }));
    }

    #[test]
    fn a_new_series_is_later_than_the_last_whatever_the_clock_says() {
        let last = BackupSeries { unix_s: 5_000, lineage: 7, key_id: 9, ..BackupSeries::default() };
        let next = [1_000, 5_000, 9_000].map(|unix_s| successor(&last, 8, unix_s));
        assert_eq!(
            next.map(|next| (next.unix_s, next.lineage, next.key_id)),
            [(5_001, 7, 9), (5_001, 7, 9), (9_000, 7, 9)]
        );
    }

    #[test]
    fn of_two_marks_that_follow_the_same_one_the_first_counts() {
        let mut backup = BackupTracker::default();
        backup.apply_series(&BackupSeries { series_id: 1, ..BackupSeries::default() }, 10);
        for (member, sequence) in [(7, 1), (8, 1), (8, 0)] {
            backup.apply_mark(&BackupMark { series_id: 1, index: 10, member, sequence, ..BackupMark::default() });
        }
        assert_eq!(backup.0.mark.map(|mark| mark.member), Some(7));
    }
}
