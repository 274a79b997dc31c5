//! The disk thread: owns the log's files and makes what the node wants kept durable, everything that waits with one
//! sync.
//!
//! The invariant: [`Input::Persisted`] is told only behind a successful sync, in order; the first failure ends the
//! process, and nothing is written after it.

use crate::mailbox::Mailbox;
use crate::metrics::Metrics;
use crate::shutdown::or_die;
use crate::tasks::queue::Receiver;
use quorate_node::api::{Input, Persist};
use quorate_node::wal::Wal;
use quorate_text::duration_text;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Writes joined into one sync at the most.
const BATCH_MAX: usize = 256;
/// A write and its sync that take longer are told (etcd's limit).
const SYNC_EXPECTED_MAX: Duration = Duration::from_secs(1);

/// What the node thread asks for.
pub enum DiskTask {
    /// Make it durable.
    Persist(Persist),
    /// What lies at or before this index may be recycled.
    Truncate {
        /// The last index not needed.
        up_to: u64,
    },
    /// Keep what a backup still needs when it may be recycled.
    Hold {
        /// The first entry that is needed; `u64::MAX`: none.
        from: u64,
        /// Of such files together, bytes.
        bytes_max: u64,
    },
    /// Mark the log as cleanly ended, and end.
    Stop,
}

/// Runs until told to stop.
pub fn run(mut wal: Wal, tasks: &Receiver<DiskTask>, mailbox: &Arc<Mailbox>, metrics: &Metrics) {
    let mut counted_bytes = wal.written_bytes();
    let mut batch: Vec<Persist> = Vec::new();
    while let Ok(first) = tasks.recv() {
        let (mut truncate, mut hold) = (None, None);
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
        if let Some(last) = batch.last() {
            let number = last.number;
            let started = Instant::now();
            let written = wal.append(&batch);
            or_die(written, "cannot write the log: this member stops, since a failed write leaves nothing certain");
            let took = started.elapsed();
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
            mailbox.post(Input::Persisted { number });
        }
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
