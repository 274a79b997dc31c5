//! The disk thread owns the files of the write-ahead log. It appends the node's log entries and Raft state to them.
//! All waiting appends share one fsync (group commit).
//!
//! After each successful fsync, the thread reports to the node with [`Input::Persisted`]. These reports are in the
//! order of the appends. A failed write or fsync ends the process, so nothing is written after a failure.
//!
//! While the disk is displaced, the thread waits, because a restart would not find what it wrote. To the node that is a disk that
//! hangs: the member acknowledges no entry and casts no vote.

use crate::shutdown::or_die;
use crate::tasks::queue::Receiver;
use quorate_consensus::api::{Input, Persist};
use quorate_consensus::wal::Wal;
use quorate_go_compat::duration_text;
use quorate_store::storage::disk::Disk;
use quorate_telemetry::metrics::Metrics;
use std::time::{Duration, Instant};

/// Maximum number of appends to the log (`DiskTask::Persist`) that share one fsync.
const BATCH_MAX: usize = 256;
/// A warning is logged if a write to the log file and its fsync take longer than this. etcd has the same threshold.
const SYNC_EXPECTED_MAX: Duration = Duration::from_secs(1);

/// A request to the disk thread.
pub(crate) enum DiskTask {
    /// Append to the log and sync it.
    Persist(Persist),
    /// Allow the log files that hold no entry after `up_to` to be reused or deleted.
    Truncate {
        /// Index of the last entry that is not needed.
        up_to: u64,
    },
    /// Keep the old log files whose entries a backup still needs, instead of reusing or deleting them.
    Hold {
        /// Index of the first entry that the backup needs, or `u64::MAX` if it needs none.
        from: u64,
        /// Maximum total size of the files that are kept only for the backup, in bytes.
        bytes_max: u64,
    },
    /// Mark the log as cleanly closed, and exit.
    Stop,
}

/// Runs the disk thread until a [`DiskTask::Stop`] arrives, or all senders are dropped. `report` passes an input to the node.
pub(crate) fn run(
    mut wal: Wal,
    disk: &dyn Disk,
    tasks: &Receiver<DiskTask>,
    report: impl Fn(Input),
    metrics: &Metrics,
) {
    let mut counted_bytes = wal.written_bytes();
    let mut batch: Vec<Persist> = Vec::new();
    while let Ok(first) = tasks.recv() {
        // Collect the tasks that wait. Only the latest `Truncate` and the latest `Hold` matter.
        let mut truncate = None;
        let mut hold = None;
        let mut is_stopping = false;
        for task in std::iter::once(first).chain(tasks.try_iter()) {
            match task {
                DiskTask::Persist(persist) => batch.push(persist),
                DiskTask::Truncate { up_to } => truncate = Some(up_to),
                DiskTask::Hold { from, bytes_max } => hold = Some((from, bytes_max)),
                DiskTask::Stop => is_stopping = true,
            }
            if is_stopping || batch.len() == BATCH_MAX {
                break;
            }
        }

        if disk.is_displaced() {
            disk.wait_until_in_place();
        }

        if let Some(last) = batch.last() {
            let number = last.number;
            let started = Instant::now();
            let failure = "cannot write the log: this member stops, since a failed write leaves nothing certain";
            metrics.slow_disk.begin(started);
            or_die(wal.append(&batch), failure);

            let took = started.elapsed();
            metrics.slow_disk.end(started + took);
            metrics.wal_latest_microseconds.set(i64::try_from(took.as_micros()).unwrap_or(i64::MAX));
            if took > SYNC_EXPECTED_MAX {
                tracing::warn!(
                    took = duration_text(took),
                    "expected-duration" = duration_text(SYNC_EXPECTED_MAX),
                    "slow fdatasync"
                );
            }

            batch.clear();
            metrics.counts.wal_write_bytes.add((wal.written_bytes() - counted_bytes).cast_signed());
            counted_bytes = wal.written_bytes();
            disk.wait_until_in_place();
            report(Input::Persisted { number });
        }

        // Call `hold` before `truncate`, so that truncation keeps the log files that a backup still needs.
        if let Some((from, bytes_max)) = hold {
            or_die(wal.hold(from, bytes_max), "cannot remove old parts of the log");
        }
        if let Some(up_to) = truncate {
            or_die(wal.truncate(up_to), "cannot remove old parts of the log");
        }

        if is_stopping {
            or_die(wal.mark_clean(), "cannot mark the log as cleanly ended");
            return;
        }
    }
}
