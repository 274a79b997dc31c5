//! Decides which series follows from a request to start or stop the backup. It does no I/O: `series` supplies the results of that.
//!
//! A request changes only what it names. Retention, encryption and lineage pass from each series to the next.

use super::error::{SeriesError, Shortfall, UploadDelay};
use quorate_backup::catalog::StoredSeries;
use quorate_backup::upload::{UploadError, is_contested};
use quorate_backup::{names, retention};
use quorate_proto::quoratepb::{BackupManifest, BackupMark, BackupReport, BackupRequest, BackupSeries, BackupState};
use quorate_store::meta::backup::{self, BackupView, is_same_destination};

/// Each member's name, and its report on a preflight check unless it did not answer.
pub(super) type PreflightReports = Vec<(String, Option<BackupReport>)>;

/// Returns the newest series and its mark. The series names its lineage, or none if that may be another cluster's.
pub(super) fn current(state: BackupState) -> (BackupSeries, BackupMark) {
    let (series, mark) = (state.series.unwrap_or_default(), state.mark.unwrap_or_default());
    (BackupSeries { lineage: if is_contested(&mark) { 0 } else { names::lineage(&series) }, ..series }, mark)
}

/// Returns the series after `last`, with the id `series_id`, at the destination `url`.
pub(super) fn successor(last: &BackupSeries, url: &str, series_id: u64, unix_s: i64) -> BackupSeries {
    let next = backup::successor(last, series_id, unix_s);
    BackupSeries { url: url.to_owned(), retention: last.retention.or(Some(retention::DEFAULT)), ..next }
}

/// Whether the members may take an empty directory for the destination of `series`. That is so only until a cluster's first backup
/// has uploaded anything: `--quorate-backup-to` starts it even if the directory does not exist yet.
pub(super) fn may_find_nothing(series: &BackupSeries, mark: &BackupMark) -> bool {
    let is_first = names::lineage(series) == series.series_id && series.ancestors.is_empty();
    is_first && mark.series_id == series.series_id && mark.revision == 0 && mark.base_index == 0
}

/// Whether the destination `url` must hold a backup, because the cluster with the series `last` has uploaded there, or the cluster
/// that it was restored from.
pub(super) fn has_used(last: &BackupSeries, mark: &BackupMark, url: &str) -> bool {
    is_same_destination(&last.parent_url, url) || is_same_destination(&last.url, url) && !may_find_nothing(last, mark)
}

/// Whether a member whose key is `own_key_id` has a new key for the running series. Encryption never ends by itself, and a series
/// of release 0.2.0 does not say which key it has.
pub(super) fn is_new_key(series: &BackupSeries, own_key_id: u64) -> bool {
    let is_unnamed = series.encrypted && series.key_id == 0;
    series.series_id != 0 && series.lineage != 0 && !is_unnamed && own_key_id != 0 && own_key_id != series.key_id
}

/// Whether the destination shows no other writer of the series than the cluster with this mark. An uploader with the wrong key does
/// not check that, and a clone must not begin a series that passes for its original's newest.
pub(super) fn is_sole_writer(mark: &BackupMark, manifest: Option<&BackupManifest>) -> bool {
    manifest.map_or(mark.revision == 0, |manifest| mark.tokens.contains(&manifest.token))
}

/// Returns the series with which the backup changes its key, given what `ctl backup start` would make of `last`. Anything else that
/// the command does, such as beginning a separate backup for a clone, needs an operator.
pub(super) fn key_change(last: &BackupSeries, started: BackupSeries) -> Option<BackupSeries> {
    let is_wanted = is_new_key(last, started.key_id) && started.lineage == last.lineage;
    is_wanted.then(|| BackupSeries { flag_url: last.flag_url.clone(), ..started })
}

fn with_key(series: BackupSeries, key_id: u64) -> BackupSeries {
    BackupSeries { encrypted: key_id != 0, key_id, ..series }
}

/// A request of `ctl backup start`, applied to the current state.
pub(super) struct Start {
    /// The current series, with the request's retention.
    last: BackupSeries,
    mark: BackupMark,
    /// The series that replaces `last` unless that continues.
    next: BackupSeries,
    request: BackupRequest,
}

impl Start {
    /// `flag_url` is this member's `--quorate-backup-to`. `series_id` and `unix_s` are the id and the time for a new series.
    pub(super) fn new(
        state: BackupState,
        request: BackupRequest,
        flag_url: &str,
        series_id: u64,
        unix_s: i64,
    ) -> Result<Self, SeriesError> {
        let (last, mark) = current(state);
        let url = if request.url.is_empty() { last.url.clone() } else { request.url.clone() };
        if url.is_empty() {
            return Err(SeriesError::NoDestination);
        }

        // The flag counts as followed, so that it does not take the backup back to its own destination.
        let flag_url = if last.flag_url.is_empty() { flag_url.to_owned() } else { last.flag_url.clone() };
        let last = BackupSeries { retention: request.retention.or(last.retention), flag_url, ..last };
        Ok(Self { next: successor(&last, &url, series_id, unix_s), last, mark, request })
    }

    /// The destination at which the backup is to run.
    pub(super) fn url(&self) -> &str {
        &self.next.url
    }

    /// Whether the backup does not run at that destination yet.
    pub(super) fn is_new_destination(&self) -> bool {
        self.request.new_destination || self.last.series_id == 0 || self.last.url != self.url()
    }

    /// Whether the destination must hold a backup already, because this cluster or its parent has uploaded there.
    pub(super) fn expects_backup(&self) -> bool {
        !self.request.new_destination && has_used(&self.last, &self.mark, self.url())
    }

    /// Whether the series would continue although its uploader misses it, and `stored` shows that it is still missing.
    pub(super) fn is_series_absent(&self, stored: &StoredSeries) -> bool {
        self.may_continue()
            && self.mark.verified_base.is_some()
            && self.mark.problem.contains(&UploadError::Absent.to_string())
            && stored.restorable_ranges().is_empty()
    }

    fn may_continue(&self) -> bool {
        !self.is_new_destination() && self.last.lineage != 0
    }

    /// Returns the series if the request changes only its retention. That needs no preflight check.
    pub(super) fn retention_change(&self) -> Option<BackupSeries> {
        let BackupRequest { url, retention, unencrypted, .. } = &self.request;
        (self.may_continue() && url.is_empty() && retention.is_some() && !unencrypted).then(|| self.last.clone())
    }

    /// The directory in which the members run the preflight check.
    pub(super) fn preflight_directory(&self) -> String {
        names::directory(if self.may_continue() { &self.last } else { &self.next })
    }

    /// Whether the last uploader has another data directory or other URLs now. It may be a clone, whose original continues the
    /// lineage.
    pub(super) fn has_uploader_moved(&self, reports: &PreflightReports) -> bool {
        let (mark, mut reports) = (&self.mark, reports.iter().filter_map(|(_, report)| report.as_ref()));
        mark.location_hash != 0
            && reports.any(|report| report.member == mark.member && report.location_hash != mark.location_hash)
    }

    /// Whether the destination has a later series of the lineage than this cluster's last. A clone or its original has made it.
    pub(super) fn is_overtaken(&self, all_series: &[StoredSeries]) -> bool {
        let latest_own = names::directory(&BackupSeries { series_id: u64::MAX, ..self.last.clone() });
        all_series.iter().any(|stored| stored.lineage() == self.last.lineage && stored.directory > latest_own)
    }

    /// Returns the series to propose, for members that have the key `key_id`. With the same destination and key, the running
    /// series continues. If the lineage `is_shared` with another cluster, a new lineage begins.
    pub(super) fn series(&self, key_id: u64, is_shared: bool) -> Result<BackupSeries, SeriesError> {
        let Self { last, mark, next, request } = self;
        if key_id == 0 && last.encrypted && !request.unencrypted {
            return Err(SeriesError::KeyMissing);
        }
        if key_id != 0 && request.unencrypted {
            return Err(SeriesError::KeyUnwanted);
        }

        // A series of release 0.2.0 names no key, but its uploader has one that fits unless it reports a problem.
        let is_unnamed = last.encrypted && last.key_id == 0;
        let is_same_key = if is_unnamed {
            key_id != 0 && mark.problem.is_empty() && mark.verified_base.is_some()
        } else {
            last.key_id == key_id
        };

        let series = if is_shared {
            BackupSeries { lineage: next.series_id, ..next.clone() }
        } else if self.may_continue() && is_same_key {
            last.clone()
        } else {
            next.clone()
        };
        Ok(with_key(series, key_id))
    }
}

/// Returns the key id of the members that answered, if all can use the destination and have the same key.
pub(super) fn common_key(reports: &PreflightReports) -> Result<u64, SeriesError> {
    let reports: Vec<_> = reports.iter().filter_map(|(name, report)| Some((name, report.as_ref()?))).collect();
    if let Some((name, report)) = reports.iter().find(|(_, report)| !report.problem.is_empty()) {
        return Err(SeriesError::MemberCheckFailed { member: name.to_string(), problem: report.problem.clone() });
    }

    let key_id = reports.first().ok_or(SeriesError::NoReports)?.1.key_id;
    if reports.iter().any(|(_, report)| report.key_id != key_id) {
        let keys = reports.iter().map(|(name, report)| (name.to_string(), report.key_id));
        return Err(SeriesError::KeysDiffer(keys.collect()));
    }
    Ok(key_id)
}

/// Names the members that did not answer the preflight check, if there are any.
pub(super) fn unchecked_members(reports: &PreflightReports) -> Option<Shortfall> {
    let members = Vec::from_iter(reports.iter().filter(|(_, report)| report.is_none()).map(|(name, _)| name.clone()));
    (!members.is_empty()).then_some(Shortfall::Unchecked { members })
}

/// Encrypts a series that `--quorate-backup-to` starts, if any member has a key. It neither replaces a key nor ends the
/// encryption.
pub(super) fn with_first_key(series: BackupSeries, reports: &PreflightReports, own_key_id: u64) -> BackupSeries {
    let reported = reports.iter().filter_map(|(_, report)| Some(report.as_ref()?.key_id));
    match reported.chain([own_key_id]).find(|&key_id| key_id != 0) {
        Some(key_id) if series.key_id == 0 => with_key(series, key_id),
        _ => series,
    }
}

/// The next step of `ctl backup stop`.
#[derive(Debug)]
pub(super) enum StopStep {
    /// The last changes are still being uploaded.
    Wait,
    /// All is uploaded. Stop after a check that the destination lists it.
    Verify,
    /// Stop without a check.
    Stop(Option<Shortfall>),
}

/// Decides the next step of a stop that was requested at the log entry `index`. `mark` is that of the running series in `view`.
pub(super) fn stop_step(view: &BackupView, mark: &BackupMark, index: u64, is_overdue: bool) -> StopStep {
    // A series that another cluster has taken over gets no further upload from this one.
    if mark.has_foreign_writer {
        return StopStep::Stop(None);
    }
    if mark.verified_base.is_some() && (mark.index >= index || view.is_covered_by(mark)) {
        return StopStep::Verify;
    }

    let cause = match mark.problem.is_empty() {
        true if !is_overdue => return StopStep::Wait,
        true => UploadDelay::Timeout,
        false => UploadDelay::Reported(mark.problem.clone()),
    };
    StopStep::Stop(Some(match mark.verified_base {
        Some(_) => Shortfall::ChangesMissing { revision: mark.revision, cause },
        None => Shortfall::NoBase(cause),
    }))
}

#[cfg(test)]
mod tests;
