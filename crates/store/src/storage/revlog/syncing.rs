//! The slow half of a sync. It does not borrow the log, so the writer can continue while another thread waits for the
//! disk.
//!
//! The segment files are synced first, which also creates any that a busy disk has postponed. The directory follows, and only then is the list of segments returned. The list
//! describes the log at the moment when the sync began, regardless of later appends, rewrites and dead marks. The
//! caller must report a failure to the log with [`super::RevLog::fail`].

use super::dead::DeadRecords;
use super::segment::Segment;
use crate::error::DiskError;
use crate::storage::disk::Disk;
use quorate_proto::quoratepb::SegmentRef;
use std::sync::Arc;

/// A sync in progress, which captures the state of the log when the sync began.
pub struct Syncing {
    /// Files with bytes that may not be durable.
    pub(super) files: Vec<Arc<Segment>>,
    /// The disk and the directory to sync, if files were created in the directory.
    pub(super) names: Option<(Arc<dyn Disk>, String)>,
    /// The segments that a checkpoint must list, each with its dead records, which `finish` encodes into the reference.
    pub(super) references: Vec<(SegmentRef, Arc<DeadRecords>)>,
}

impl Syncing {
    /// Syncs the files and returns the segments that a checkpoint must list. The listed length of a sealed segment is
    /// that of its whole file. For the active segment, it is the offset at which the records end.
    pub fn finish(self) -> Result<Vec<SegmentRef>, DiskError> {
        for segment in &self.files {
            segment.sync()?;
        }
        if let Some((disk, directory)) = &self.names {
            disk.sync_dir(directory).map_err(|error| DiskError::io(directory, error))?;
        }
        let named =
            |(reference, dead): (SegmentRef, Arc<DeadRecords>)| SegmentRef { dead_offsets: dead.encode(), ..reference };
        Ok(self.references.into_iter().map(named).collect())
    }
}
