//! The checkpoint thread writes and syncs checkpoints, so that the apply thread can apply commands in the meantime.
//!
//! The apply thread decides when to start a checkpoint, and deletes obsolete files afterwards. At most one checkpoint
//! is in progress at a time. When it is finished, the checkpoint thread wakes the apply thread.

use crate::tasks::queue::{Receiver, Sender, bounded};
use crate::tasks::{ApplyTask, StoreWork};
use quorate_store::error::DiskError;
use quorate_store::storage::disk::wait_while_busy;
use quorate_store::store::checkpoint::CheckpointWriting;
use quorate_telemetry::metrics::Metrics;
use std::io;
use std::sync::Arc;
use std::time::Instant;

/// The result of writing a checkpoint. On success it holds the applied index that the checkpoint covers.
type Written = Result<u64, DiskError>;

/// The apply thread's handle to the checkpoint thread.
pub(crate) struct Checkpoints {
    begun: Sender<CheckpointWriting>,
    written: Receiver<Written>,
    is_under_way: bool,
}

impl Checkpoints {
    /// Starts the thread, which exits when the returned handle is dropped. After each checkpoint the thread sends
    /// [`StoreWork::CheckpointWritten`] to `apply`.
    pub(crate) fn start(apply: Sender<ApplyTask>, metrics: Arc<Metrics>) -> io::Result<Self> {
        let (begun, work) = bounded::<CheckpointWriting>(1);
        let (results, written) = bounded::<Written>(1);
        quorate_net::thread::spawn("checkpoint", move || {
            while let Ok(writing) = work.recv() {
                let started = Instant::now();
                let result = wait_while_busy(|| writing.write());
                metrics.backend_commit_seconds.observe(started.elapsed().as_secs_f64());
                if results.send(result).is_err()
                    || apply.send(ApplyTask::Immediate(StoreWork::CheckpointWritten)).is_err()
                {
                    return;
                }
            }
        })?;
        Ok(Self { begun, written, is_under_way: false })
    }

    /// Returns whether a checkpoint was started and its result has not been taken yet.
    pub(crate) fn is_under_way(&self) -> bool {
        self.is_under_way
    }

    /// Sends a checkpoint to the thread to be written. No other checkpoint may be in progress.
    pub(crate) fn begin(&mut self, writing: CheckpointWriting) {
        assert!(!self.is_under_way, "only one checkpoint is written at a time");
        self.is_under_way = true;
        assert!(self.begun.send(writing).is_ok(), "the thread lives as long as this value");
    }

    /// Returns the result of the current checkpoint, if it is finished.
    pub(crate) fn take_written(&mut self) -> Option<Written> {
        let written = self.written.try_recv().ok()?;
        self.is_under_way = false;
        Some(written)
    }

    /// Waits for the result of the current checkpoint. Returns `None` if no checkpoint is in progress.
    pub(crate) fn wait(&mut self) -> Option<Written> {
        if !std::mem::take(&mut self.is_under_way) {
            return None;
        }
        Some(self.written.recv().expect("the thread tells the end of each checkpoint"))
    }
}
