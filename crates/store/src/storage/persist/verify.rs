//! Verifies the files of a stopped member's store: every checksum, and every reference from one part to another.
//!
//! The check works on a read-only disk, and continues after each finding. Invariant: a store that passes can be opened, and all
//! damage is reported with its file and offset.

use super::generations::{StoreDirectory, missing_checkpoint};
use crate::error::DiskError;
use crate::storage::disk::Disk;
use crate::storage::revlog::{
    RevLog, RevLogConfig, has_corrupt_ends, has_only_corrupt_footer, segment_path, verify_segment,
};
use quorate_proto::quoratepb::Checkpoint;
use std::sync::Arc;

/// The result of verifying a store's files.
#[derive(Debug, Default)]
pub struct StoreReport {
    /// The checkpoint, if it could be read.
    pub checkpoint: Option<Checkpoint>,
    /// The number of segments that were read.
    pub segments: u64,
    /// The total length of those segments.
    pub bytes: u64,
    /// The number of live records in those segments.
    pub records: u64,
    /// The damage that was found, apart from `redundant`.
    pub errors: Vec<DiskError>,
    /// Corrupt parts that have a copy or can be derived from other data. The member does not need them, and rewrites them.
    pub redundant: Vec<DiskError>,
}

/// Reads everything below `root`.
pub fn verify(disk: &Arc<dyn Disk>, root: &str) -> StoreReport {
    let mut report = StoreReport::default();
    let store_dir = match StoreDirectory::open(disk.clone(), root) {
        Ok((mut store_dir, checkpoint)) => {
            report.checkpoint = checkpoint;
            report.redundant = store_dir.take_damaged();
            report.redundant.extend(store_dir.verify_copy().err());
            store_dir
        }
        Err(error) => {
            report.errors.push(error);
            return report;
        }
    };
    let directory = store_dir.directory();
    let Some(checkpoint) = &report.checkpoint else {
        // A member writes its first checkpoint before anything else, so a missing checkpoint is an error.
        report.errors.push(missing_checkpoint(&directory));
        return report;
    };
    for reference in &checkpoint.segments {
        report.segments += 1;
        report.bytes += reference.length;
        if let Err(error) = verify_segment(&**disk, &directory, reference) {
            let can_start = has_only_corrupt_footer(&**disk, &directory, reference);
            if can_start { &mut report.redundant } else { &mut report.errors }.push(error);
        } else if has_corrupt_ends(&**disk, &directory, reference) {
            let what = "the header is broken, or one of the two directories of a compressed segment";
            report.redundant.push(DiskError::corrupt(segment_path(&directory, reference.id), 0, what));
        }
    }
    if report.errors.is_empty() {
        // Opening the log checks the order of revisions across segments, and that every listed dead record exists.
        let sizes = RevLogConfig { segment_bytes: u32::MAX, buffer_bytes: 0 };
        let mut records = 0;
        let opened = RevLog::open(disk.clone(), &directory, sizes, &checkpoint.segments, &mut |_| records += 1);
        report.records = records;
        report.errors.extend(opened.err());
    }
    report
}
