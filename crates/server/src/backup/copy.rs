//! Copies of the whole store, and the removal of what is too old: long work beside the uploading of the log.

use super::{Backup, unix_s};
use quorate_backup::base;
use quorate_backup::piece::Press;
use quorate_backup::retention::{Pruned, prune};
use quorate_backup::ship::{Now, Shipper};
use quorate_backup::storage::StorageError;
use quorate_net::thread::spawn_low_priority;
use quorate_object_storage::{Purpose, open};
use quorate_proto::quoratepb::BackupOrder;
use rand::rngs::StdRng;
use std::sync::Arc;
use std::time::Instant;
use tokio::runtime::Handle;
use tokio::sync::oneshot::{self, error::TryRecvError};

/// How often objects are removed that are too old, and how soon that is tried again, ms.
const PRUNE_INTERVAL_MS: u64 = 3_600_000;
const PRUNE_RETRY_MS: u64 = 60_000;

/// What a piece of work came to.
enum Done {
    Copied(Result<(), String>),
    Pruned(Result<Pruned, StorageError>),
}

/// The work under way for one order, if there is any.
#[derive(Default)]
pub(super) struct Chores {
    under_way: Option<oneshot::Receiver<Done>>,
    prune_ms: u64,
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

        // Pruning comes first, since it tells which keys the older orders need.
        let prunes = now.ms >= self.prune_ms && shipper.may_prune();
        if !prunes && !shipper.wants_copy(now) {
            return;
        }
        let (backup, runtime, order) = (backup.clone(), runtime.clone(), shipper.order().clone());
        let work = move || match prunes {
            true => Done::Pruned(remove_old(&backup, &order)),
            false => Done::Copied(copy(&backup, &runtime, &order).map_err(|error| format!("{error:#}"))),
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
                match &outcome {
                    Ok(()) => self.prune_ms = 0,
                    Err(error) => tracing::warn!(error, "cannot copy the store to the backup; trying again"),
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
                self.prune_ms = now.ms + if failure.is_some() { PRUNE_RETRY_MS } else { PRUNE_INTERVAL_MS };
                shipper.pruned(outcome);
            }
        }
    }
}

fn copy(backup: &Backup, runtime: &Handle, order: &BackupOrder) -> anyhow::Result<()> {
    let (started, storage) = (Instant::now(), open(&order.url, Purpose::Upload)?);
    let moment = runtime.block_on(backup.handle.moment())?;
    let press = &mut Press { key: backup.member.key.clone(), random: rand::make_rng::<StdRng>() };
    let bytes = base::write(&storage, order, backup.member.cluster_id, &moment, unix_s(&backup.handle), press)?;

    let (revision, took) = (moment.checkpoint().revision, quorate_go_compat::duration_text(started.elapsed()));
    tracing::info!(revision, bytes, took, "copied the store to the backup");
    Ok(())
}

fn remove_old(backup: &Backup, order: &BackupOrder) -> Result<Pruned, StorageError> {
    // Clocks that were set forward by mistake would make everything look old.
    let is_in_doubt = backup.handle.cluster_clock().is_in_doubt(Instant::now());
    let pruned = prune(&open(&order.url, Purpose::Upload)?, order, (!is_in_doubt).then(|| unix_s(&backup.handle)))?;
    if pruned.objects > 0 {
        tracing::info!(objects = pruned.objects, "removed what need not be kept any more from the backup");
    }
    Ok(pruned)
}
