//! Builds the key index and the keys of the leases from the segments of a checkpoint.
//!
//! A member that starts takes what it can from an index file, and reads the remaining segments. A member that receives
//! a snapshot reads each segment as it arrives. The result is the same either way, except that the index lacks the older
//! versions if the file had only the newest ones.

use crate::error::DiskError;
use crate::kv::range::KeyRange;
use crate::meta::lease::Leases;
use crate::storage::disk::Disk;
use crate::storage::index_file::{self, IndexReader};
use crate::storage::key_index::{Depth, KeyIndex, Version};
use crate::storage::revlog::{Fingerprint, Opening, RevLog, RevLogConfig};
use quorate_proto::quoratepb::{Checkpoint, SegmentRef};
use std::ops::ControlFlow;
use std::sync::Arc;

/// The progress of loading the segments of a checkpoint, in their order.
pub(crate) struct Loading {
    log: Opening,
    index: KeyIndex,
    leases: Leases,
    /// How many keys there are whose newest version names a lease that does not exist.
    unclaimed: u64,
    source: Option<Source>,
}

/// The index file from which the first segments were loaded.
pub(crate) struct Source {
    pub(crate) depth: Depth,
    /// The fingerprints of the segments that the file covers.
    pub(crate) covered: Vec<Fingerprint>,
    /// The newest main revision in those segments.
    pub(crate) last_main: i64,
}

/// The result of loading all segments of a checkpoint.
pub(crate) struct Loaded {
    pub(crate) log: RevLog,
    pub(crate) index: KeyIndex,
    pub(crate) leases: Leases,
    pub(crate) source: Option<Source>,
}

impl Loading {
    /// Begins to load the segments in `folder`. This takes only the leases from the checkpoint.
    pub(crate) fn begin(disk: Arc<dyn Disk>, folder: &str, checkpoint: &Checkpoint) -> Self {
        Self {
            log: Opening::new(disk, folder),
            index: KeyIndex::new(),
            leases: Leases::load(&checkpoint.leases, checkpoint.lease_count),
            unclaimed: 0,
            source: None,
        }
    }

    /// Loads all segments of a checkpoint, with the help of the smallest index file that is valid.
    pub(crate) fn all(disk: &Arc<dyn Disk>, folder: &str, checkpoint: &Checkpoint) -> Result<Self, DiskError> {
        index_file::remove_unfinished(&**disk, folder);
        let from_file = |depth| Self::from_index_file(disk, folder, depth, checkpoint);
        let loading = from_file(Depth::Newest).or_else(|| from_file(Depth::All));
        loading.unwrap_or_else(|| Self::begin(disk.clone(), folder, checkpoint)).read_uncovered(checkpoint)
    }

    fn from_index_file(disk: &Arc<dyn Disk>, folder: &str, depth: Depth, checkpoint: &Checkpoint) -> Option<Self> {
        let mut reader = IndexReader::open(&**disk, folder, depth, &checkpoint.segments)?;
        let Self { mut log, mut leases, mut unclaimed, .. } = Self::begin(disk.clone(), folder, checkpoint);
        log.open_described(&reader.description, &checkpoint.segments)?;

        let mut attach = |key: &[u8], lease: i64| {
            leases.move_attached(key, 0, lease);
            unclaimed += u64::from(leases.is_missing(lease));
        };
        while reader.step(&mut attach)? {}

        let description = &reader.description;
        let source = Source { depth, covered: description.fingerprints(), last_main: description.last_main() };
        Some(Self { log, index: reader.finish()?, leases, unclaimed, source: Some(source) })
    }

    /// Reads the segments of a checkpoint that did not come from an index file. None of them may have been read yet.
    pub(crate) fn read_uncovered(mut self, checkpoint: &Checkpoint) -> Result<Self, DiskError> {
        let covered = self.source.as_ref().map_or(0, |source| source.covered.len());
        checkpoint.segments[covered..].iter().try_for_each(|reference| self.read(reference))?;
        Ok(self)
    }

    /// Reads the next segment. After an error the rest is of no use.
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
            source: self.source,
        })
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
