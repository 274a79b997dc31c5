//! Derives the health of the backup from the replicated state, for both `ctl backup status` and the metrics.

use crate::restore_plan::format_time;

use quorate_proto::quoratepb::{BackupMark, BackupReport, BackupSeries};
use quorate_store::meta::backup::BackupView;
use quorate_store::meta::times::SKEW_S_MAX;

/// The storage must have been checked within this time, s. A member's report of a problem expires after it, too.
const CHECKED_S_MAX: i64 = 75;
/// A change must be uploaded within this time, s.
const WAITING_S_MAX: i64 = 60;
/// For how long a loss of objects is reported as a warning, s.
const LOSS_WARNING_S: i64 = 24 * 3_600;

/// The problem while the first base is being uploaded.
const NO_BASE: &str = "nothing can be restored until a copy of the store is uploaded and read back; wait for that";
const TAKEN_OVER: &str = "the backup has uploads that this cluster's data does not know, so this cluster uploads nothing. If an old \
    copy of the data directory was put back, it lacks writes and repeats revisions: `quorate recover --from=backup` restores them. \
    If another cluster writes to this backup from a copy of the data, `quorate ctl backup start` begins a separate backup, and \
    `stop` ends this one";

/// The state of a running backup.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Health {
    /// Why the newest changes cannot be restored, and what to do.
    pub problem: Option<String>,
    /// Problems that do not keep the newest changes from being restored.
    pub warnings: Vec<String>,
    /// The age of the oldest change that may not be uploaded, s.
    pub waiting_s: i64,
}

impl Health {
    /// Evaluates the backup at `now_s`. `name_of` returns a member's name, or `None` if the member was removed.
    pub fn of(view: &BackupView, now_s: i64, name_of: impl Fn(u64) -> Option<String>) -> Self {
        let Some((series, mark)) = view.running() else { return Self::default() };
        let covered_s = latest_past([mark.covered_unix_s, mark.unix_s, series.unix_s], now_s);
        let waiting_s = if view.is_covered_by(mark) { 0 } else { (now_s - covered_s).max(0) };

        let is_current = |report: &&BackupReport| {
            !report.problem.is_empty() && report.member != mark.member && now_s - report.unix_s <= CHECKED_S_MAX
        };
        let describe = |report: &BackupReport| {
            let text = format!("member {} could not take over: {}", name_of(report.member)?, report.problem);
            Some((report.sees_other_destination, text))
        };
        let (apart, others): (Vec<_>, Vec<_>) = view
            .state
            .reports
            .iter()
            .filter(is_current)
            .filter_map(describe)
            .partition(|(sees_other_destination, _)| *sees_other_destination);

        let mut warnings: Vec<String> = others.into_iter().map(|(_, text)| text).collect();
        warnings.extend((!mark.warning.is_empty()).then(|| mark.warning.clone()));
        if mark.lost_unix_s != 0 && now_s - mark.lost_unix_s <= LOSS_WARNING_S {
            let when = format_time(mark.lost_unix_s);
            warnings.push(format!(
                "at {when} parts of the backup were missing or damaged; `quorate backup list` shows the rest"
            ));
        }

        let uploader = name_of(mark.member).unwrap_or_else(|| format!("{:x}", mark.member));
        let problem = if mark.has_foreign_writer {
            Some(TAKEN_OVER.to_owned())
        } else if !mark.problem.is_empty() {
            Some(format!("member {uploader} cannot upload: {}; the members keep the log and try again", mark.problem))
        } else {
            apart.into_iter().next().map(|(_, text)| text).or_else(|| delay(series, mark, now_s, waiting_s))
        };
        Self { problem, warnings, waiting_s }
    }
}

/// Returns the latest timestamp that is not in the future, or else `now_s`. A clock that was ahead once must not suppress a
/// timeout until that date.
fn latest_past(stamps: impl IntoIterator<Item = i64>, now_s: i64) -> i64 {
    stamps.into_iter().filter(|stamp_s| (1..=now_s + SKEW_S_MAX).contains(stamp_s)).max().unwrap_or(now_s)
}

/// Describes what is overdue, although no member reports a failure.
fn delay(series: &BackupSeries, mark: &BackupMark, now_s: i64, waiting_s: i64) -> Option<String> {
    const ADVICE: &str = "check the members' logs, their connection to the destination, and that they have a leader";
    let checked_s = latest_past([mark.checked_unix_s, series.unix_s], now_s);
    if now_s - checked_s > CHECKED_S_MAX {
        Some(format!("no member has checked the storage since {}: {ADVICE}", format_time(checked_s)))
    } else if mark.base_index == 0 || mark.verified_base.is_none() {
        Some(NO_BASE.to_owned())
    } else {
        (waiting_s > WAITING_S_MAX).then(|| format!("the changes of the last {waiting_s} s are not uploaded: {ADVICE}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_proto::quoratepb::{BackupCopy, BackupState};

    fn health(change: impl FnOnce(&mut BackupMark, &mut Vec<BackupReport>)) -> Health {
        let verified_base = Some(BackupCopy::default());
        let mut mark =
            BackupMark { member: 1, base_index: 3, verified_base, checked_unix_s: 990, ..BackupMark::default() };
        let mut reports = Vec::new();
        change(&mut mark, &mut reports);

        let series = Some(BackupSeries { series_id: 5, ..BackupSeries::default() });
        let state = BackupState { series, mark: Some(mark), reports, ..BackupState::default() };
        Health::of(&BackupView { state, ..BackupView::default() }, 1_000, |id| Some(format!("m{id}")))
    }

    fn report(unix_s: i64, sees_other_destination: bool) -> BackupReport {
        BackupReport { member: 2, unix_s, sees_other_destination, problem: "no".to_owned(), ..BackupReport::default() }
    }

    #[test]
    fn silence_is_a_problem() {
        assert_eq!(health(|_, _| {}), Health::default());
        assert!(health(|mark, _| mark.checked_unix_s = 900).problem.unwrap().contains("no member has checked"));
        assert!(health(|mark, _| mark.verified_base = None).problem.unwrap().contains("nothing can be restored"));

        let waiting = |covered_s| health(|mark, _| (mark.revision, mark.covered_unix_s) = (-1, covered_s));
        assert_eq!(waiting(990), Health { waiting_s: 10, ..Health::default() });
        assert!(waiting(900).problem.unwrap().contains("last 100 s"));
    }

    #[test]
    fn a_stamp_in_the_future_stops_no_timer() {
        let waiting = health(|mark, _| (mark.revision, mark.covered_unix_s, mark.unix_s) = (-1, 900, 90_000));
        assert!(waiting.problem.unwrap().contains("last 100 s"));
    }

    #[test]
    fn a_member_that_sees_another_destination_is_a_problem_and_one_that_sees_none_a_warning() {
        assert!(health(|_, reports| reports.push(report(990, true))).problem.unwrap().contains("member m2"));
        let cut_off = health(|_, reports| reports.push(report(990, false)));
        assert_eq!((cut_off.problem, cut_off.warnings.len()), (None, 1));
        assert_eq!(health(|_, reports| reports.push(report(900, true))), Health::default());
    }
}
