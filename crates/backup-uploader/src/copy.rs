//! Uploads full copies of the store and prunes old backups, in parallel with the upload of the log.

use super::Backup;
use quorate_backup::base;
use quorate_backup::piece::Press;
use quorate_backup::retention::{Pruned, Pruning};
use quorate_backup::ship::{Now, Shipper};
use quorate_backup::storage::StorageError;
use quorate_backup_storage::{Purpose, open};
use quorate_net::thread::spawn_low_priority;
use quorate_proto::quoratepb::BackupSeries;
use rand::rngs::StdRng;
use std::sync::Arc;
use std::time::Instant;
use tokio::runtime::Handle;
use tokio::sync::oneshot::{self, error::TryRecvError};

/// What a piece of work came to.
enum Done {
    Copied(Result<(), String>),
    Pruned(Result<Pruned, StorageError>),
}

/// The work under way for one series, if there is any.
#[derive(Default)]
pub(super) struct Chores {
    under_way: Option<oneshot::Receiver<Done>>,
}

impl Chores {
    /// Tells the shipper of work that has ended, and begins what is due.
    pub(super) fn tend(&mut self, backup: &Arc<Backup>, runtime: &Handle, shipper: &mut Shipper, now: Now) {
        match self.under_way.as_mut().map(oneshot::Receiver::try_recv) {
            None => {}
            Some(Err(TryRecvError::Empty)) => return,
            Some(Err(TryRecvError::Closed)) => {
                self.end(Done::Copied(Err("its thread has failed".to_owned())), shipper, now)
            }
            Some(Ok(done)) => self.end(done, shipper, now),
        }

        // Pruning comes first, since it tells which keys the older series need.
        let pruning = shipper.begin_pruning(now);
        if pruning.is_none() && !shipper.wants_copy(now) {
            return;
        }
        let (backup, runtime, series) = (backup.clone(), runtime.clone(), shipper.series().clone());
        let work = move || match pruning {
            Some(pruning) => Done::Pruned(remove_old(&pruning)),
            None => Done::Copied(copy(&backup, &runtime, &series).map_err(|error| format!("{error:#}"))),
        };
        match spawn_low_priority("backup-copy", work) {
            Ok(under_way) => self.under_way = Some(under_way),
            Err(error) => self.end(Done::Copied(Err(error.to_string())), shipper, now),
        }
    }

    fn end(&mut self, done: Done, shipper: &mut Shipper, now: Now) {
        self.under_way = None;
        match done {
            Done::Copied(outcome) => {
                if let Err(error) = &outcome {
                    tracing::warn!(error, "cannot copy the store to the backup; trying again");
                }
                shipper.copied(now, outcome);
            }
            Done::Pruned(outcome) => {
                let failure = outcome.as_ref().map_or_else(Some, |pruned| pruned.failure.as_ref());
                if let Some(error) = failure {
                    tracing::warn!(
                        error = error.to_string(),
                        "cannot remove old objects from the backup; trying again"
                    );
                }
                shipper.pruned(outcome);
            }
        }
    }
}

fn copy(backup: &Backup, runtime: &Handle, series: &BackupSeries) -> anyhow::Result<()> {
    let (started, storage) = (Instant::now(), open(&series.url, Purpose::Upload)?);
    let point_in_time = runtime.block_on(backup.handle.point_in_time())?;
    let key = backup.member.key.as_ref().map(|key| key.for_id(series.key_id));
    let press = &mut Press { key, random: rand::make_rng::<StdRng>() };
    let bytes = base::write(&storage, series, backup.member.cluster_id, &point_in_time, backup.handle.unix_s(), press)?;

    let (revision, took) = (point_in_time.checkpoint().revision, quorate_go_compat::duration_text(started.elapsed()));
    tracing::info!(revision, bytes, took, "copied the store to the backup");
    Ok(())
}

fn remove_old(pruning: &Pruning) -> Result<Pruned, StorageError> {
    let pruned = pruning.run(&open(&pruning.series.url, Purpose::Upload)?)?;
    if pruned.objects > 0 {
        tracing::info!(objects = pruned.objects, "removed what need not be kept any more from the backup");
    }
    Ok(pruned)
}
