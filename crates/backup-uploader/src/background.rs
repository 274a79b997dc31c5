//! Uploads bases and prunes expired objects, in parallel with the upload of the log.

use super::BackupService;
use super::error::BaseJobError;
use quorate_backup::base;
use quorate_backup::chunk::ChunkEncoder;
use quorate_backup::retention::{PruneJob, PruneReport};
use quorate_backup::storage::StorageError;
use quorate_backup::upload::{SeriesWorker, TickInput};
use quorate_backup_storage::{Purpose, open};
use quorate_net::thread::spawn_low_priority;
use quorate_proto::quoratepb::BackupSeries;
use rand::rngs::StdRng;
use std::sync::Arc;
use std::time::Instant;
use tokio::runtime::Handle;
use tokio::sync::oneshot::{self, error::TryRecvError};

/// The result of a background job.
enum JobResult {
    Base(Result<(), BaseJobError>),
    Pruning(Result<PruneReport, StorageError>),
}

/// The background job of one series. At most one runs at a time.
#[derive(Default)]
pub(super) struct BackgroundJobs {
    running: Option<oneshot::Receiver<JobResult>>,
}

impl BackgroundJobs {
    /// Reports a finished job to the worker, and starts the next one if one is due.
    pub(super) fn poll(
        &mut self,
        backup: &Arc<BackupService>,
        runtime: &Handle,
        worker: &mut SeriesWorker,
        input: TickInput,
    ) {
        match self.running.as_mut().map(oneshot::Receiver::try_recv) {
            None => {}
            Some(Err(TryRecvError::Empty)) => return,
            Some(Err(TryRecvError::Closed)) => self.finish(JobResult::Base(Err(BaseJobError::Panicked)), worker, input),
            Some(Ok(result)) => self.finish(result, worker, input),
        }

        // Pruning comes first, since it tells which keys the older series need.
        let pruning = worker.begin_pruning(input);
        if pruning.is_none() && !worker.wants_base(input) {
            return;
        }
        let (backup, runtime, series) = (backup.clone(), runtime.clone(), worker.series().clone());
        let work = move || match pruning {
            Some(pruning) => JobResult::Pruning(prune(&pruning)),
            None => JobResult::Base(upload_base(&backup, &runtime, &series)),
        };
        match spawn_low_priority("backup-copy", work) {
            Ok(running) => self.running = Some(running),
            Err(error) => self.finish(JobResult::Base(Err(BaseJobError::Spawn(error))), worker, input),
        }
    }

    fn finish(&mut self, result: JobResult, worker: &mut SeriesWorker, input: TickInput) {
        self.running = None;
        match result {
            JobResult::Base(outcome) => {
                if let Err(error) = &outcome {
                    tracing::warn!(error = error.to_string(), "cannot copy the store to the backup; trying again");
                }
                worker.record_base(input, outcome.map_err(Into::into));
            }
            JobResult::Pruning(outcome) => {
                let failure = outcome.as_ref().map_or_else(Some, |pruned| pruned.failure.as_ref());
                if let Some(error) = failure {
                    tracing::warn!(
                        error = error.to_string(),
                        "cannot remove old objects from the backup; trying again"
                    );
                }
                worker.record_pruning(outcome);
            }
        }
    }
}

fn upload_base(backup: &BackupService, runtime: &Handle, series: &BackupSeries) -> Result<(), BaseJobError> {
    let (started, storage) = (Instant::now(), open(&series.url, Purpose::Upload)?);
    let point_in_time = runtime.block_on(backup.handle.point_in_time())?;
    let key = backup.member.key.as_ref().map(|key| key.for_id(series.key_id));
    let encoder = &mut ChunkEncoder { key, random: rand::make_rng::<StdRng>() };
    let bytes =
        base::write(&storage, series, backup.member.cluster_id, &point_in_time, backup.handle.unix_s(), encoder)?;

    let (revision, took) = (point_in_time.checkpoint().revision, quorate_go_compat::duration_text(started.elapsed()));
    tracing::info!(revision, bytes, took, "copied the store to the backup");
    Ok(())
}

fn prune(pruning: &PruneJob) -> Result<PruneReport, StorageError> {
    let pruned = pruning.execute(&open(&pruning.series.url, Purpose::Upload)?)?;
    if pruned.objects > 0 {
        tracing::info!(objects = pruned.objects, "pruned the backup according to its retention");
    }
    Ok(pruned)
}
