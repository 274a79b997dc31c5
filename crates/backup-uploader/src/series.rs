//! Starts, changes and stops a backup series, at the request of a client or of `--quorate-backup-to`.
//!
//! A request changes only what it names. Retention, encryption and lineage pass from each series to the next.

use super::error::{SeriesError, Shortfall, UploadDelay};
use super::preflight::{self, PreflightReports};
use super::{BackupService, POLL_INTERVAL};
use quorate_backup::upload::is_contested;
use quorate_backup::{catalog, names, retention};
use quorate_backup_storage::{Purpose, open};
use quorate_member::CallError;
use quorate_member::require_feature_level;
use quorate_net::beat;
use quorate_proto::quoratepb::command::Operation;
use quorate_proto::quoratepb::{BackupMark, BackupRequest, BackupSeries};
use quorate_store::meta::feature_level::FeatureLevel;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// How long `stop` waits for the last changes to be uploaded.
const LAST_UPLOAD_TIMEOUT: Duration = Duration::from_secs(20);
/// The interval at which `stop` polls the upload's progress.
const UPLOAD_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The pause after the destination of `--quorate-backup-to` has failed its preflight check.
const MOVE_RETRY_PAUSE: Duration = Duration::from_secs(30);

/// The series to propose, and a problem that the caller must report although the change is made.
pub(crate) type SeriesChange = (BackupSeries, Option<Shortfall>);

/// The newest series and its mark. The series names its lineage, or none if that may be another cluster's.
fn current(backup: &BackupService) -> (BackupSeries, BackupMark) {
    let state = backup.handle.reader().backup().state;
    let (series, mark) = (state.series.unwrap_or_default(), state.mark.unwrap_or_default());
    (BackupSeries { lineage: if is_contested(&mark) { 0 } else { names::lineage(&series) }, ..series }, mark)
}

/// The series after `last`, to a destination.
fn successor(last: &BackupSeries, url: &str, unix_s: i64) -> BackupSeries {
    let next = quorate_store::meta::backup::successor(last, rand::random::<u64>().max(1), unix_s);
    BackupSeries { url: url.to_owned(), retention: last.retention.or(Some(retention::DEFAULT)), ..next }
}

fn with_key(series: BackupSeries, key_id: u64) -> BackupSeries {
    BackupSeries { encrypted: key_id != 0, key_id, ..series }
}

async fn require_level(backup: &BackupService) -> Result<(), CallError> {
    let needed = FeatureLevel::of(&Operation::BackupSeries(Box::default()));
    require_feature_level(&backup.handle, &backup.peers, needed).await
}

/// The series for `ctl backup start`. With the same destination and key, the running one goes on.
pub async fn start(backup: &BackupService, request: BackupRequest) -> Result<SeriesChange, SeriesError> {
    require_level(backup).await?;
    let (last, mark) = current(backup);
    let names_destination = !request.url.is_empty();
    let url = if names_destination { request.url } else { last.url.clone() };
    if url.is_empty() {
        return Err(SeriesError::NoDestination);
    }

    // The flag counts as followed, so that it does not take the backup back to its own destination.
    let flag_url = if last.flag_url.is_empty() { backup.settings.to.clone() } else { last.flag_url.clone() };
    let last = BackupSeries { retention: request.retention.or(last.retention), flag_url, ..last };
    let may_continue = last.run != 0 && last.lineage != 0 && last.url == url;
    if may_continue && !names_destination && request.retention.is_some() && !request.unencrypted {
        return Ok((last, None));
    }

    let next = successor(&last, &url, backup.handle.unix_s());
    let outcome =
        preflight::run_on_all_members(backup, &url, names::directory(if may_continue { &last } else { &next })).await;
    let outcome = outcome.map_err(SeriesError::OwnCheckFailed)?;
    let key_id = common_key(&outcome)?;
    let is_shared = has_moved(&outcome, &mark) || is_overtaken(&last, &url).await;
    let (may_continue, next) =
        (may_continue && !is_shared, if is_shared { BackupSeries { lineage: next.run, ..next } } else { next });

    if key_id == 0 && last.encrypted && !request.unencrypted {
        return Err(SeriesError::KeyMissing);
    }
    if key_id != 0 && request.unencrypted {
        return Err(SeriesError::KeyUnwanted);
    }

    if last.run == 0 || last.url != url {
        backup.withdraw_notice(&url).await.map_err(SeriesError::OwnCheckFailed)?;
    }

    // A series of release 0.2.0 names no key, but its uploader has one that fits unless it reports a problem.
    let is_unnamed = last.encrypted && last.key_id == 0;
    let is_same_key = if is_unnamed {
        key_id != 0 && mark.problem.is_empty() && mark.proven.is_some()
    } else {
        last.key_id == key_id
    };
    let silent: Vec<String> =
        outcome.iter().filter(|(_, report)| report.is_none()).map(|(name, _)| name.clone()).collect();
    let shortfall = (!silent.is_empty()).then_some(Shortfall::Unchecked { members: silent });
    Ok((with_key(if may_continue && is_same_key { last } else { next }, key_id), shortfall))
}

/// Whether the last uploader has another data directory or other URLs now. It may be a clone, whose original continues the
/// lineage.
fn has_moved(outcome: &PreflightReports, mark: &BackupMark) -> bool {
    let mut reports = outcome.iter().filter_map(|(_, report)| report.as_ref());
    mark.home != 0 && reports.any(|report| report.member == mark.member && report.home != mark.home)
}

/// Whether the destination has a later series of the lineage than this cluster's last. A clone or its original has made it.
async fn is_overtaken(last: &BackupSeries, url: &str) -> bool {
    let (url, lineage) = (url.to_owned(), last.lineage);
    let latest_own = names::directory(&BackupSeries { run: u64::MAX, ..last.clone() });
    let all_series = tokio::task::spawn_blocking(move || catalog::list_all(&open(&url, Purpose::Upload)?)).await;
    all_series
        .into_iter()
        .flatten()
        .flatten()
        .any(|stored| stored.lineage() == lineage && stored.directory > latest_own)
}

/// The key of the members that answered, if all can use the destination and have the same.
fn common_key(outcome: &PreflightReports) -> Result<u64, SeriesError> {
    let reports: Vec<_> = outcome.iter().filter_map(|(name, report)| Some((name, report.as_ref()?))).collect();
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

/// The series for `ctl backup stop`, once the changes so far are uploaded.
pub async fn stop(backup: &BackupService) -> Result<SeriesChange, SeriesError> {
    require_level(backup).await?;
    let (reader, deadline) = (backup.handle.reader(), Instant::now() + LAST_UPLOAD_TIMEOUT);
    let index = reader.boundary().index;
    let shortfall = loop {
        let view = reader.backup();
        let Some((series, mark)) = view.running() else {
            return Err(SeriesError::NotRunning);
        };
        // The backup of another cluster lacks nothing of its own.
        if mark.is_taken_over {
            break None;
        }
        if mark.proven.is_some() && (mark.index >= index || view.is_covered_by(mark)) {
            break verify_end(series, mark.index).await.err();
        }
        if !mark.problem.is_empty() || Instant::now() >= deadline {
            let cause = if mark.problem.is_empty() {
                UploadDelay::Timeout
            } else {
                UploadDelay::Reported(mark.problem.clone())
            };
            break Some(match mark.proven {
                Some(_) => Shortfall::ChangesMissing { revision: mark.revision, cause },
                None => Shortfall::NoBase(cause),
            });
        }
        tokio::time::sleep(UPLOAD_POLL_INTERVAL).await;
    };
    Ok((BackupSeries { run: 0, ..current(backup).0 }, shortfall))
}

/// Checks that the stored objects can restore the entry `index`. No member checks a series after its end.
async fn verify_end(series: &BackupSeries, index: u64) -> Result<(), Shortfall> {
    let (url, directory) = (series.url.clone(), names::directory(series));
    let listed =
        tokio::task::spawn_blocking(move || catalog::list_series(&open(&url, Purpose::Upload)?, &directory)).await;
    let stored = listed.map_err(Shortfall::Task)?.map_err(Shortfall::Unlisted)?;
    let is_there = stored.restorable_ranges().last().is_some_and(|range| range.last >= index);
    is_there.then_some(()).ok_or(Shortfall::ObjectsMissing)
}

/// Makes the leader start the backup that `--quorate-backup-to` names, once. It does not overrule a later change of the backup.
///
/// The flag counts as a request that was made when this process started. It is spent once the cluster has followed any member's
/// flag since then. Otherwise members with different flags would move the backup at each change of the leader.
pub(super) async fn follow_flag(backup: Arc<BackupService>) {
    let (mut logged, mut followed_at_start, mut is_spent) = (String::new(), None, false);
    while !backup.settings.to.is_empty() {
        let is_due = followed_at_start.is_none() || backup.handle.is_leader();
        if is_due && backup.handle.read_barrier().await.is_ok() {
            let followed = current(&backup).0.flag_url;
            is_spent |= *followed_at_start.get_or_insert_with(|| followed.clone()) != followed;
            if is_spent && followed != backup.settings.to {
                tracing::warn!(
                    url = followed,
                    "the cluster has followed another member's --quorate-backup-to; this member's flag has no effect until its \
                     next start"
                );
                return;
            }

            match follow_flag_once(&backup).await {
                Ok(()) => backup.wake(),
                Err(error) => {
                    // The same line is logged only once in a row.
                    let error = error.to_string();
                    if error != logged {
                        tracing::warn!(
                            url = backup.settings.to.as_str(),
                            error,
                            "cannot start the continuous backup yet"
                        );
                        logged = error;
                    }
                }
            }
        }
        beat::next(POLL_INTERVAL).await;
    }
}

async fn follow_flag_once(backup: &BackupService) -> Result<(), CallError> {
    let (last, url) = (current(backup).0, &backup.settings.to);
    let is_moving = *url != last.url;
    let is_due = backup.handle.is_leader() && *url != last.flag_url;
    if !is_due || !is_moving && !backup.handle.reader().backup().has_tokens {
        return Ok(());
    }

    require_level(backup).await?;
    let mut series = last.clone();
    if is_moving {
        series = successor(&last, url, backup.handle.unix_s());

        // A destination that does not work never replaces a running backup. If none runs, the series starts anyway, so that the
        // status and the metrics show the problem.
        let outcome = preflight::run_on_all_members(backup, url, names::directory(&series)).await;
        let problem = match &outcome {
            Ok(reports) => common_key(reports).err().map(|error| error.to_string()),
            Err(error) => Some(error.to_string()),
        };
        if last.run != 0
            && let Some(problem) = problem
        {
            tracing::warn!(
                url = url.as_str(),
                error = problem,
                "the backup keeps its destination: that of --quorate-backup-to does not work"
            );
            tokio::time::sleep(MOVE_RETRY_PAUSE).await;
            return Ok(());
        }

        // The uploader reports a destination that does not work.
        let _ = backup.withdraw_notice(url).await;

        tracing::info!(url = url.as_str(), "starting a continuous backup");
        let outcome = outcome.unwrap_or_default();
        let keys = outcome.iter().filter_map(|(_, report)| Some(report.as_ref()?.key_id));
        let key_id = keys.chain(backup.member.key.as_ref().map(|key| key.id())).find(|&key_id| key_id != 0);
        // Only `ctl backup start` replaces a key or ends encryption.
        if let Some(key_id) = key_id.filter(|_| last.key_id == 0) {
            series = with_key(series, key_id);
        }
    }
    series.flag_url.clone_from(url);

    // A change that a client has made meanwhile takes precedence.
    if current(backup).0 == last {
        backup.handle.propose(None, Operation::BackupSeries(Box::new(series))).await?;
    }
    Ok(())
}
