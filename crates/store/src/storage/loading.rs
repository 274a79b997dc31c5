//! Builds the key index and the keys of the leases from the segments of a checkpoint.
//!
//! A member that starts takes what it can from the index file, and reads the remaining segments. A member that receives
//! a snapshot reads each segment as it arrives. The result is the same either way.

use crate::error::DiskError;
use crate::kv::range::KeyRange;
use crate::meta::lease::Leases;
use crate::storage::disk::Disk;
use crate::storage::index_file::{self, IndexReader};
use crate::storage::key_index::{KeyIndex, Version};
use crate::storage::revlog::{Fingerprint, Opening, RevLog, RevLogConfig};
use quorate_proto::quoratepb::{Checkpoint, SegmentRef};
use std::ops::ControlFlow;
use std::sync::Arc;

/// The progress of loading the segments of a checkpoint, in their order.
pub(crate) struct Loading {
    log: Opening,
    index: KeyIndex,
    leases: Leases,
    /// The number of keys whose newest version names a lease that does not exist.
    unclaimed: u64,
    covered: Vec<Fingerprint>,
}

/// The result of loading all segments of a checkpoint.
pub(crate) struct Loaded {
    pub(crate) log: RevLog,
    pub(crate) index: KeyIndex,
    pub(crate) leases: Leases,
    /// The first segments, as far as they were loaded from the index file.
    pub(crate) covered: Vec<Fingerprint>,
}

impl Loading {
    /// Begins to load the segments in `directory`. This takes only the leases from the checkpoint.
    pub(crate) fn begin(disk: Arc<dyn Disk>, directory: &str, checkpoint: &Checkpoint) -> Self {
        Self {
            log: Opening::new(disk, directory),
            index: KeyIndex::new(),
            leases: Leases::load(&checkpoint.leases, checkpoint.lease_count),
            unclaimed: 0,
            covered: Vec::new(),
        }
    }

    /// Loads all segments of a checkpoint, with the help of the index file if it is valid.
    pub(crate) fn all(disk: &Arc<dyn Disk>, directory: &str, checkpoint: &Checkpoint) -> Result<Self, DiskError> {
        index_file::remove_unused(&**disk, directory);
        let loading = Self::from_index_file(disk, directory, checkpoint);
        loading.unwrap_or_else(|| Self::begin(disk.clone(), directory, checkpoint)).read_uncovered(checkpoint)
    }

    fn from_index_file(disk: &Arc<dyn Disk>, directory: &str, checkpoint: &Checkpoint) -> Option<Self> {
        let reader = IndexReader::open(&**disk, directory, &checkpoint.segments)?;
        let Self { mut log, mut leases, mut unclaimed, .. } = Self::begin(disk.clone(), directory, checkpoint);
        log.open_described(&reader.description, &checkpoint.segments)?;

        let mut attach = |key: &[u8], lease: i64| {
            leases.move_attached(key, 0, lease);
            unclaimed += u64::from(leases.is_missing(lease));
        };
        let covered = reader.description.fingerprints();
        let index = reader.read(&mut attach)?;
        Some(Self { log, index, leases, unclaimed, covered })
    }

    /// Reads the segments of a checkpoint that did not come from the index file. None of them may have been read yet.
    pub(crate) fn read_uncovered(mut self, checkpoint: &Checkpoint) -> Result<Self, DiskError> {
        let covered = self.covered.len();
        checkpoint.segments[covered..].iter().try_for_each(|reference| self.read(reference))?;
        Ok(self)
    }

    /// Reads the next segment. After an error, the loader must be discarded.
    pub(crate) fn read(&mut self, reference: &SegmentRef) -> Result<(), DiskError> {
        let Self { log, index, leases, unclaimed, .. } = self;
        log.read(reference, &mut |entry| {
            let before = index.append(entry.key, Version::from(&entry)).map_or(0, |version| version.lease);
            if before != entry.lease {
                leases.move_attached(entry.key, before, entry.lease);
                *unclaimed += u64::from(leases.is_missing(entry.lease));
                *unclaimed -= u64::from(leases.is_missing(before));
            }
        })
    }

    /// Ends the loading after the last segment, and opens the log for writing.
    pub(crate) fn finish(mut self, config: RevLogConfig) -> Result<Loaded, DiskError> {
        if self.unclaimed > 0 {
            self.find_unclaimed();
        }
        Ok(Loaded {
            log: RevLog::opened(self.log, config)?,
            index: self.index,
            leases: self.leases,
            covered: self.covered,
        })
    }

    /// Walks the whole index to find the keys whose lease does not exist. Such keys are rare.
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
