//! What a state is made of that stands in its segments, read one segment after the other.
//!
//! Owns the way from records to the key index and the leases' keys. Does not own the rest of a checkpoint, nor when it is read: a member
//! that starts reads all of it at once, one that takes a snapshot while more of it arrives. Invariant: what comes out is the same.

use crate::error::DiskError;
use crate::kv::range::KeyRange;
use crate::meta::lease::Leases;
use crate::storage::disk::Disk;
use crate::storage::key_index::{KeyIndex, Version};
use crate::storage::revlog::{Opening, RevLog, RevLogConfig};
use quorate_proto::quoratepb::{Checkpoint, SegmentRef};
use std::ops::ControlFlow;
use std::sync::Arc;

/// Some segments of a checkpoint, in their order.
pub(crate) struct Loading {
    log: Opening,
    index: KeyIndex,
    leases: Leases,
    /// How many keys there are whose newest version names a lease that does not exist.
    unclaimed: u64,
}

/// All of them.
pub(crate) struct Loaded {
    pub(crate) log: RevLog,
    pub(crate) index: KeyIndex,
    pub(crate) leases: Leases,
}

impl Loading {
    /// `folder`: where the segments are. Of the checkpoint only the leases are read.
    pub(crate) fn begin(disk: Arc<dyn Disk>, folder: &str, checkpoint: &Checkpoint) -> Self {
        Self {
            log: Opening::new(disk, folder),
            index: KeyIndex::new(),
            leases: Leases::load(&checkpoint.leases, checkpoint.lease_count),
            unclaimed: 0,
        }
    }

    /// Reads the next segment. After an error the rest is of no use.
    pub(crate) fn read(&mut self, reference: &SegmentRef) -> Result<(), DiskError> {
        let Self { log, index, leases, unclaimed } = self;
        log.read(reference, &mut |entry| {
            let before = index.append(entry.key, Version::from(&entry)).map_or(0, |version| version.lease);
            if before != entry.lease {
                leases.move_attached(entry.key, before, entry.lease);
                *unclaimed += u64::from(leases.is_missing(entry.lease));
                *unclaimed -= u64::from(leases.is_missing(before));
            }
        })
    }

    /// There are no more segments.
    pub(crate) fn finish(mut self, config: RevLogConfig) -> Result<Loaded, DiskError> {
        if self.unclaimed > 0 {
            self.find_unclaimed();
        }
        Ok(Loaded { log: RevLog::opened(self.log, config)?, index: self.index, leases: self.leases })
    }

    /// Looks through all keys for those of leases that do not exist. Hardly any store has one.
    fn find_unclaimed(&mut self) {
        let Self { index, leases, .. } = self;
        index.walk(&KeyRange::all(), &mut |key, versions| {
            let lease = versions.last().map_or(0, |version| version.lease);
            if leases.is_missing(lease) {
                leases.add_unclaimed(key, lease);
            }
            ControlFlow::Continue(())
        });
    }
}
