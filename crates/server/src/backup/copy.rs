//! Copies of the whole store, and the removal of what is too old: long work beside the uploading of the log.

use super::Parts;
use quorate_backup::base;
use quorate_backup::names::{BaseName, Name, folder};
use quorate_backup::piece::Press;
use quorate_backup::ship::prune;
use quorate_depot::{Purpose, open};
use quorate_net::thread::work_behind;
use quorate_proto::quoratepb::BackupOrder;
use rand::SeedableRng;
use rand::rngs::StdRng;
use std::time::{Duration, Instant};
use tokio::runtime::Handle;
use tokio::sync::oneshot;

/// After an attempt that failed.
const RETRY_PAUSE: Duration = Duration::from_secs(30);
/// How often objects are removed that are too old.
const PRUNE_INTERVAL: Duration = Duration::from_secs(3600);

/// A copy that is there.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Copied {
    pub(super) run: u64,
    pub(super) index: u64,
    pub(super) bytes: u64,
}

/// The work under way, if there is any.
#[derive(Default)]
pub(super) struct Copying {
    under_way: Option<oneshot::Receiver<anyhow::Result<Option<Copied>>>>,
    not_before: Option<Instant>,
    pruned: Option<Instant>,
}

impl Copying {
    /// What came of it, once.
    pub(super) fn take_done(&mut self) -> Option<Copied> {
        let outcome = match self.under_way.as_mut()?.try_recv() {
            Err(oneshot::error::TryRecvError::Empty) => return None,
            Ok(outcome) => outcome,
            Err(error) => Err(error.into()),
        };
        self.under_way = None;
        match outcome {
            Ok(copied) => {
                self.pruned = Some(Instant::now());
                copied
            }
            Err(error) => {
                self.not_before = Some(Instant::now() + RETRY_PAUSE);
                tracing::warn!(error = format!("{error:#}"), "cannot copy the store to the backup; trying again");
                None
            }
        }
    }

    /// Begins what is to be done: only the member that uploads does it.
    pub(super) fn tend(
        &mut self,
        parts: &Parts,
        runtime: &Handle,
        order: &BackupOrder,
        wants_base: bool,
        uploads: bool,
    ) {
        let now = Instant::now();
        let is_old = self.pruned.is_none_or(|pruned| now > pruned + PRUNE_INTERVAL);
        let is_early = self.not_before.is_some_and(|not_before| now < not_before);
        if self.under_way.is_some() || is_early || !uploads || !(wants_base || is_old) {
            return;
        }
        let (parts, runtime, order) = (parts.clone(), runtime.clone(), order.clone());
        let work = move || tend(&parts, &runtime, &order, wants_base);
        match work_behind("backup-copy", work) {
            Ok(under_way) => self.under_way = Some(under_way),
            Err(_) => self.not_before = Some(now + RETRY_PAUSE),
        }
    }
}

fn tend(parts: &Parts, runtime: &Handle, order: &BackupOrder, wants_base: bool) -> anyhow::Result<Option<Copied>> {
    let depot = open(&order.url, Purpose::Upload)?;
    let copied = if wants_base {
        let started = Instant::now();
        let moment = runtime.block_on(parts.backend.moment())?;
        let checkpoint = moment.checkpoint();
        let (index, revision, unix_s) = (checkpoint.applied_index, checkpoint.revision, parts.unix_s());
        let name = Name::Base(BaseName { index, revision, unix_s });
        let key = parts.key.clone().filter(|_| order.encrypted);
        let press = &mut Press { key, random: StdRng::from_os_rng() };
        let upload = quorate_backup::depot::Depot::begin(&depot, &name.path(&folder(order)))?;
        let bytes = base::write(&moment, order.run, unix_s, press, upload)?;
        let took = quorate_text::duration_text(started.elapsed());
        tracing::info!(revision, bytes, took, "copied the store to the backup");
        Some(Copied { run: order.run, index, bytes })
    } else {
        None
    };

    // Clocks that were set forward by mistake would make everything look old.
    if parts.backend.cluster_clock().is_in_doubt(Instant::now()) {
        return Ok(copied);
    }
    let retention = order.retention.unwrap_or(quorate_backup::retention::DEFAULT);
    let removed = prune(&depot, Some(order), &retention, parts.unix_s())?;
    if removed > 0 {
        tracing::info!(objects = removed, "removed what need not be kept any more from the backup");
    }
    Ok(copied)
}
