//! A point-in-time view of the whole store, for slow readers such as backups in other formats.
//!
//! Invariant: the contents of a view never change, whatever is applied or compacted meanwhile. Its files stay on the disk for as
//! long as it lives, so its holder must bound its lifetime.

use crate::error::DiskError;
use crate::storage::persist::BuiltSnapshot;
use crate::storage::revlog::Records;
use quorate_proto::quoratepb::Checkpoint;

/// The store as it was.
#[derive(Clone)]
pub struct PointInTime {
    pub(crate) snapshot: BuiltSnapshot,
    pub(crate) pruned_revision: i64,
}

impl PointInTime {
    /// Everything but the records.
    pub fn checkpoint(&self) -> &Checkpoint {
        &self.snapshot.checkpoint
    }

    /// The compaction up to which unreachable records were already forgotten; at most the checkpoint's. Below 1: none.
    pub fn pruned_revision(&self) -> i64 {
        self.pruned_revision
    }

    /// A pass over all records, in revision order. Those that a compaction made unreachable may be among them while it is
    /// not done. The pass does not end at an error: the next call tries the same record again.
    pub fn records(&self) -> Result<Records, DiskError> {
        self.snapshot.segments.live_records(&self.snapshot.checkpoint.segments).map(Records::resumable)
    }
}
