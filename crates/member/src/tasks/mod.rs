//! The tasks that a member's threads send to each other, and the queues that carry them. This module does not depend on
//! the threads themselves.

pub(crate) mod queue;
pub(crate) mod snapshots;

use quorate_consensus::apply::Task;
use quorate_store::error::DiskError;
use quorate_store::storage::export::PointInTime;
use quorate_store::storage::persist::SnapshotSink;
use quorate_store::storage::revlog::Compressed;
use tokio::sync::oneshot;

/// A task for the apply thread, which owns the store.
pub(crate) type ApplyTask = Task<StoreWork>;

/// How much of the dead space a defragmentation has freed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Defragmented {
    /// No file holds a compacted value.
    Complete,
    /// Only a part, because the disk has no room to rewrite the remaining files.
    OutOfSpace,
    /// Only a part, because a file with a corrupt record cannot be rewritten.
    BlockedByCorruption,
}

/// Work that the apply thread does itself. The apply loop only decides when it runs.
pub enum StoreWork {
    /// Start to receive a snapshot, and return the sink for its bytes.
    Receive(oneshot::Sender<Result<SnapshotSink, DiskError>>),
    /// Return a point-in-time view of the store, for a backup.
    PointInTime(oneshot::Sender<PointInTime>),
    /// Reclaim the disk space of all dead records, and reply when that is done.
    Defragment(oneshot::Sender<Defragmented>),
    /// The checkpoint thread has finished the current checkpoint.
    CheckpointWritten,
    /// The compress thread has finished with a segment.
    Compressed(Box<Compressed>),
    /// Write a final checkpoint and exit.
    Stop,
}

/// Capacity of the task queues of the disk and apply threads. The node thread may exceed it. Other senders block or are
/// refused when a queue is full.
pub(crate) const TASKS_MAX: usize = 4_096;
