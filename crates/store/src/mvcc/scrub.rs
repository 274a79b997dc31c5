//! Scrubbing reads all stored records in the background, to find a damaged one before a request needs it.
//!
//! The caller sets the pace by choosing how much each step reads. A scrub holds only the file that it is reading, so
//! that a compaction can free the space of all other files. The scrub ends if a snapshot replaces the store.

use crate::error::{DiskError, Error};
use crate::mvcc::state::Core;
use crate::storage::revlog::{RecordCheck, repair_derived_parts};
use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering::Acquire;

/// One pass that verifies the records of all segments that exist when it begins. It skips a segment that is deleted
/// before the pass reaches it.
pub struct Scrub {
    core: Arc<Core>,
    /// The progress of verifying the records of the current segment.
    current: Option<RecordCheck>,
    /// The ids of the segments that the scan has not reached yet.
    unread: VecDeque<u32>,
    installs: u64,
    /// The ids of the segment files whose metadata `check_files` has not checked yet.
    unchecked: Vec<u32>,
}

/// The result of one step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ScrubProgress {
    /// The step read and verified this many bytes, and more may remain.
    Bytes(u64),
    /// The scan is finished. Its last step read this many bytes.
    Ended(u64),
}

impl Scrub {
    pub(crate) fn new(core: Arc<Core>) -> Self {
        let installs = core.installs.load(Acquire);
        let view = core.state.read().view.clone();
        let unchecked: Vec<u32> = view.ordered().iter().map(|segment| segment.id()).collect();
        Self { core, current: None, unread: unchecked.clone().into(), installs, unchecked }
    }

    /// Checks the metadata of up to `count` more segment files:
    /// - Repairs a damaged header or footer.
    /// - In a compressed file, repairs a damaged copy of the table that locates the records.
    ///
    /// Without this check, a damaged footer could go unnoticed for a long time, because a store that starts from its
    /// saved key index reads no footers.
    fn check_files(&mut self, count: usize) {
        let view = self.core.state.read().view.clone();
        for id in self.unchecked.drain(self.unchecked.len().saturating_sub(count)..) {
            // Errors can be ignored here. If this call finds a damaged record, it marks the segment
            // as suspect, which leads to its repair. If an I/O call fails, the next scrub tries again.
            if let Some(segment) = view.segment(id) {
                let _ = repair_derived_parts(segment);
            }
        }
    }

    /// Reads and verifies about `bytes_max` more bytes. Fails if a record is damaged or unreadable. The store notes that
    /// ([`crate::reader::HealthReader::corrupt_reason`]), and the next step goes on with the next segment.
    pub fn step(&mut self, bytes_max: u64) -> Result<ScrubProgress, Error> {
        self.check_files(1);

        let mut bytes = 0;
        while bytes < bytes_max {
            match self.check_record() {
                Ok(Some(length)) => bytes += length as u64,
                Ok(None) => {
                    self.check_files(usize::MAX);
                    return Ok(ScrubProgress::Ended(bytes));
                }
                Err(error) => {
                    self.current = None;
                    let is_replaced = self.core.installs.load(Acquire) != self.installs;
                    return if is_replaced {
                        Ok(ScrubProgress::Ended(bytes))
                    } else {
                        Err(self.core.report_corruption(&error))
                    };
                }
            }
        }
        Ok(ScrubProgress::Bytes(bytes))
    }

    /// Verifies the next record, and returns its length, or `None` after the last one.
    fn check_record(&mut self) -> Result<Option<usize>, DiskError> {
        loop {
            if let Some(check) = &mut self.current
                && let Some(length) = check.step()?
            {
                return Ok(Some(length));
            }
            self.current.take().map_or(Ok(()), RecordCheck::finish)?;

            let is_replaced = self.core.installs.load(Acquire) != self.installs;
            let Some(id) = self.unread.pop_front().filter(|_| !is_replaced) else { return Ok(None) };
            self.current = self.core.state.read().view.segment(id).map(RecordCheck::new);
        }
    }
}
