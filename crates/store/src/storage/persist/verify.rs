//! Verifies the files of a stopped member's store: every checksum, and every reference from one part to another.
//!
//! The check works on a read-only disk, and continues after each finding. Invariant: a store that passes can be opened, and all
//! damage is reported with its file and offset.

use super::generations::{StoreDirectory, missing_checkpoint};
use crate::error::DiskError;
use crate::storage::disk::Disk;
use crate::storage::revlog::{
    RevLog, RevLogConfig, has_broken_ends, has_only_broken_footer, segment_path, verify_segment,
};
use quorate_proto::quoratepb::Checkpoint;
use std::sync::Arc;

/// What was looked at, and what is wrong with it.
#[derive(Debug, Default)]
pub struct StoreReport {
    /// The checkpoint, if it could be read.
    pub checkpoint: Option<Checkpoint>,
    /// Segments that were read.
    pub segments: u64,
    /// Bytes of them.
    pub bytes: u64,
    /// Records that are alive in them.
    pub records: u64,
    /// What is wrong.
    pub errors: Vec<DiskError>,
    /// Corrupt parts that exist twice or follow from the rest: the member does not need them, and rewrites them.
    pub redundant: Vec<DiskError>,
}

/// Reads everything below `root`.
pub fn verify(disk: &Arc<dyn Disk>, root: &str) -> StoreReport {
    let mut report = StoreReport::default();
    let home = match StoreDirectory::open(disk.clone(), root) {
        Ok((mut home, checkpoint)) => {
            report.checkpoint = checkpoint;
            report.redundant = home.take_damaged();
            report.redundant.extend(home.verify_copy().err());
            home
        }
        Err(error) => {
            report.errors.push(error);
            return report;
        }
    };
    let directory = home.directory();
    let Some(checkpoint) = &report.checkpoint else {
        // A member writes the first one before it is anybody.
        report.errors.push(missing_checkpoint(&directory));
        return report;
    };
    for reference in &checkpoint.segments {
        report.segments += 1;
        report.bytes += reference.length;
        if let Err(error) = verify_segment(&**disk, &directory, reference) {
            let can_start = has_only_broken_footer(&**disk, &directory, reference);
            if can_start { &mut report.redundant } else { &mut report.errors }.push(error);
        } else if has_broken_ends(&**disk, &directory, reference) {
            let what = "the header is broken, or one of the two directories of a compressed segment";
            report.redundant.push(DiskError::corrupt(segment_path(&directory, reference.id), 0, what));
        }
    }
    if report.errors.is_empty() {
        // The order of revisions over all segments, and the dead records, which must be there.
        let sizes = RevLogConfig { segment_bytes: u32::MAX, buffer_bytes: 0 };
        let mut records = 0;
        let opened = RevLog::open(disk.clone(), &directory, sizes, &checkpoint.segments, &mut |_| records += 1);
        report.records = records;
        report.errors.extend(opened.err());
    }
    report
}
