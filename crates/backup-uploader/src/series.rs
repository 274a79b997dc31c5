//! Starts, changes and stops a backup series, at the request of a client, of `--quorate-backup-to`, or of a new key.
//!
//! `series_rules` decides. This module runs the preflight checks, lists the destination and waits.

use super::error::{DestinationError, SeriesError, Shortfall};
use super::series_rules::{self, Start, StopStep, common_key, successor, unchecked_members, with_first_key};
use super::{BackupService, POLL_INTERVAL, preflight};
use quorate_backup::catalog::{self, StoredSeries};
use quorate_backup::key::{describe, id_of};
use quorate_backup::storage::StorageError;
use quorate_backup::{manifest, names};
use quorate_backup_storage::{DestinationClient, Purpose, open};
use quorate_member::{CallError, until_level_settled};
use quorate_net::ticker;
use quorate_proto::quoratepb::command::Operation;
use quorate_proto::quoratepb::{BackupRequest, BackupSeries};
use quorate_store::meta::backup::is_same_destination;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// How long `stop` waits for the last changes to be uploaded.
const LAST_UPLOAD_TIMEOUT: Duration = Duration::from_secs(20);
/// The interval at which `stop` polls the upload's progress.
const UPLOAD_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The pause after the destination of `--quorate-backup-to` has failed its preflight check, or has given way to a client.
const MOVE_RETRY_PAUSE: Duration = Duration::from_secs(30);

/// The pause after an attempt to change the backup's key, which fails while the members' keys differ.
const KEY_RETRY_PAUSE: Duration = Duration::from_secs(10);

/// The series to propose, and a problem that the caller must report although the change is made.
pub(crate) type SeriesChange = (BackupSeries, Option<Shortfall>);

fn current(backup: &BackupService) -> BackupSeries {
    series_rules::current(backup.handle.reader().backup().state).0
}

fn new_series_id() -> u64 {
    rand::random::<u64>().max(1)
}

/// Returns the series for `ctl backup start`. Fails with [`DestinationError::Replaced`] if another start comes between.
pub async fn start(backup: &BackupService, request: BackupRequest) -> Result<SeriesChange, SeriesError> {
    let state = backup.handle.reader().backup().state;
    let last = state.series.clone();
    let start = Start::new(state, request, &backup.settings.to, new_series_id(), backup.handle.unix_s())?;
    if let Some(series) = start.retention_change() {
        return Ok((series, None));
    }

    // This comes before the preflight check, which would write to a bare mount point.
    if start.expects_backup() {
        let stored = list_existing(start.url(), start.preflight_directory()).await?;
        if start.is_series_absent(&stored) {
            return Err(SeriesError::SeriesAbsent { path: start.url().to_owned() });
        }
    }

    let reports = preflight::run_on_all_members(backup, start.url(), start.preflight_directory()).await;
    let reports = reports.map_err(SeriesError::OwnCheckFailed)?;
    let key_id = common_key(&reports)?;
    let storage = DestinationClient::new(start.url(), Purpose::Upload);
    let stored = blocking(move || catalog::list_permitted(&storage)).await.map_err(SeriesError::OwnCheckFailed)?;
    let is_shared = start.has_uploader_moved(&reports) || start.is_overtaken(&stored);
    let series = start.series(key_id, is_shared)?;

    if start.is_new_destination() {
        backup.withdraw_notice(start.url()).await.map_err(SeriesError::OwnCheckFailed)?;
    }
    if !start.expects_backup() {
        create(&series).await.map_err(SeriesError::OwnCheckFailed)?;
    }

    // A series that has begun meanwhile would be taken for another cluster's, by this start and by every restore.
    backup.handle.read_barrier().await?;
    if backup.handle.reader().backup().state.series != last {
        return Err(SeriesError::OwnCheckFailed(DestinationError::Replaced));
    }
    Ok((series, unchecked_members(&reports)))
}

/// Lists a series in a destination that must hold a backup.
async fn list_existing(url: &str, directory: String) -> Result<StoredSeries, SeriesError> {
    let url = url.to_owned();
    blocking(move || catalog::list_series(&open(&url, Purpose::Upload)?, &directory)).await.map_err(|error| match error
    {
        DestinationError::Storage(StorageError::NoBackup { path }) => SeriesError::BackupAbsent { path },
        error => SeriesError::OwnCheckFailed(error),
    })
}

/// Creates the directory of a new series, without which the members take an empty destination for a bare mount point.
async fn create(series: &BackupSeries) -> Result<(), DestinationError> {
    let (storage, directory) = (DestinationClient::new(&series.url, Purpose::Upload), names::directory(series));
    blocking(move || storage.create_series(&directory)).await
}

async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, StorageError> + Send + 'static,
) -> Result<T, DestinationError> {
    tokio::task::spawn_blocking(work).await?.map_err(DestinationError::Storage)
}

/// The series for `ctl backup stop`, once the changes so far are uploaded.
pub async fn stop(backup: &BackupService) -> Result<SeriesChange, SeriesError> {
    let (reader, deadline) = (backup.handle.reader(), Instant::now() + LAST_UPLOAD_TIMEOUT);
    let (index, series_id) = (reader.boundary().index, current(backup).series_id);
    let shortfall = loop {
        let view = reader.backup();
        let Some((series, mark)) = view.running() else {
            return Err(SeriesError::NotRunning);
        };
        match series_rules::stop_step(&view, mark, index, Instant::now() >= deadline) {
            StopStep::Wait => tokio::time::sleep(UPLOAD_POLL_INTERVAL).await,
            StopStep::Verify => break verify_end(series, mark.index).await.err(),
            StopStep::Stop(shortfall) => break shortfall,
        }
    };

    // The order to stop does not hold for a series that has begun since.
    let last = current(backup);
    if last.series_id != series_id && last.series_id != 0 {
        return Err(SeriesError::StartedAgain);
    }
    Ok((BackupSeries { series_id: 0, ..last }, shortfall))
}

/// Checks that the stored objects can restore the entry `index`. No member checks a series after its end.
async fn verify_end(series: &BackupSeries, index: u64) -> Result<(), Shortfall> {
    let (url, directory) = (series.url.clone(), names::directory(series));
    let listed =
        tokio::task::spawn_blocking(move || catalog::list_series(&open(&url, Purpose::Inspect)?, &directory)).await;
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
            let followed = current(&backup).flag_url;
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
        ticker::tick(POLL_INTERVAL).await;
    }
}

async fn follow_flag_once(backup: &BackupService) -> Result<(), CallError> {
    let (last, url) = (current(backup), &backup.settings.to);
    let is_moving = !is_same_destination(url, &last.url);
    let is_due = backup.handle.is_leader() && *url != last.flag_url;
    if !is_due {
        return Ok(());
    }
    until_level_settled(backup.handle.reader()).await;

    let mut series = last.clone();
    if is_moving {
        series = successor(&last, url, new_series_id(), backup.handle.unix_s());
    }

    // The preflight check would write to a bare mount point. The series starts without it, and its uploader waits for the mount.
    if is_moving
        && is_same_destination(url, &last.parent_url)
        && matches!(list_existing(url, names::directory(&series)).await, Err(SeriesError::BackupAbsent { .. }))
    {
        series = with_first_key(series, &Vec::new(), id_of(backup.member.key.as_ref()));
    } else if is_moving {
        // A destination that does not work never replaces a running backup. If none runs, the series starts anyway, so that the
        // status and the metrics show the problem.
        let outcome = preflight::run_on_all_members(backup, url, names::directory(&series)).await;
        let problem = match &outcome {
            // A client is starting the backup, which takes precedence.
            Err(DestinationError::Replaced) => {
                tokio::time::sleep(MOVE_RETRY_PAUSE).await;
                return Ok(());
            }
            Ok(reports) => common_key(reports).err().map(|error| error.to_string()),
            Err(error) => Some(error.to_string()),
        };
        if last.series_id != 0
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
        let _ = create(&series).await;

        tracing::info!(url = url.as_str(), "starting a continuous backup");
        series = with_first_key(series, &outcome.unwrap_or_default(), id_of(backup.member.key.as_ref()));
    }
    series.flag_url.clone_from(url);

    // A change that a client has made meanwhile takes precedence.
    if current(backup) == last {
        backup.handle.propose(None, Operation::BackupSeries(Box::new(series))).await?;
    }
    Ok(())
}

/// Makes the leader begin a new series once the uploads have stopped because all members that answer have the same new key.
pub(super) async fn follow_key(backup: Arc<BackupService>) {
    let Some(key) = &backup.member.key else { return };
    loop {
        ticker::tick(POLL_INTERVAL).await;
        let is_due = || {
            let last = current(&backup);
            series_rules::is_new_key(&last, key.for_id(last.key_id).id())
                && backup.handle.backup_health(&backup.handle.reader().backup()).problem.is_some()
        };
        if !backup.handle.is_leader() || !is_due() || backup.handle.read_barrier().await.is_err() || !is_due() {
            continue;
        }

        match change_key(&backup).await {
            Ok(ControlFlow::Continue(())) => {}
            Ok(ControlFlow::Break(())) => return,
            Err(error) => {
                tracing::warn!(error = error.to_string(), "the backup cannot change to this member's key yet")
            }
        }
        tokio::time::sleep(KEY_RETRY_PAUSE).await;
    }
}

/// Breaks if only an operator may change the key.
async fn change_key(backup: &BackupService) -> Result<ControlFlow<()>, SeriesError> {
    let (last, mark) = series_rules::current(backup.handle.reader().backup().state);
    let (storage, directory) = (DestinationClient::new(&last.url, Purpose::Upload), names::directory(&last));
    let manifest = blocking(move || manifest::read(&storage, &directory)).await.map_err(SeriesError::OwnCheckFailed)?;
    if !series_rules::is_sole_writer(&mark, manifest.as_ref()) {
        return Err(SeriesError::ManifestUnknown);
    }

    let (started, _) = start(backup, BackupRequest::default()).await?;

    // A change that a client has made meanwhile takes precedence.
    if current(backup) != last {
        return Ok(ControlFlow::Continue(()));
    }
    let Some(series) = series_rules::key_change(&last, started) else {
        tracing::warn!(
            "this cluster may be a copy, so its backup changes to the new key only with `quorate ctl backup start`"
        );
        return Ok(ControlFlow::Break(()));
    };

    tracing::info!(key = describe(series.key_id), "the backup continues with the members' new key");
    backup.handle.propose(None, Operation::BackupSeries(Box::new(series))).await?;
    backup.wake();
    Ok(ControlFlow::Continue(()))
}
