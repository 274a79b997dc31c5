//! A snapshot that is built and ready to be sent.

use super::SnapshotSource;
use crate::error::DiskError;
use crate::storage::revlog::SegmentSet;
use quorate_proto::quoratepb::Checkpoint;
use std::sync::Arc;

/// A snapshot at hand: can be sent any number of times, while the store goes on.
#[derive(Clone)]
pub struct BuiltSnapshot {
    /// What it holds.
    pub checkpoint: Checkpoint,
    /// Its files, open.
    pub segments: Arc<SegmentSet>,
}

impl BuiltSnapshot {
    /// One sending of it.
    pub fn source(&self) -> Result<SnapshotSource, DiskError> {
        SnapshotSource::new(&self.checkpoint, &self.segments)
    }
}
