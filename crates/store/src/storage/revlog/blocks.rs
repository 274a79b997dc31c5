//! Reads a segment's records in order, in large blocks.
//!
//! Every record is verified before it is returned, and the reading ends at its first error.

use super::record::{FRAME_BYTES, Parts, decode, framed_length};
use super::segment::Segment;
use crate::error::DiskError;
use std::ops::Range;
use std::sync::Arc;

/// Number of bytes read at a time. A longer record is read as a whole.
const BLOCK_BYTES: usize = 256 << 10;
/// The same for a reader that may stop anywhere, and has then read the rest of its block in vain.
const SHORT_BLOCK_BYTES: usize = 64 << 10;

/// A cursor over the records in a part of one segment, which reads them block by block.
pub(crate) struct Blocks {
    segment: Arc<Segment>,
    position: u64,
    end: u64,
    block: Vec<u8>,
    block_start: u64,
    block_bytes: usize,
}

/// A verified record, borrowed from the current block.
pub(crate) struct Verified<'a> {
    pub(crate) offset: u32,
    pub(crate) bytes: &'a [u8],
    pub(crate) parts: Parts,
}

impl Verified<'_> {
    pub(crate) fn payload(&self) -> &[u8] {
        &self.bytes[self.parts.payload.clone()]
    }
}

impl Blocks {
    /// Creates a cursor over the records in `start..end`. Both offsets must be record boundaries.
    pub(crate) fn new(segment: Arc<Segment>, start: u32, end: u64) -> Self {
        Self {
            segment,
            position: start.into(),
            end,
            block: Vec::new(),
            block_start: start.into(),
            block_bytes: BLOCK_BYTES,
        }
    }

    /// Makes the cursor read less ahead, for a caller that may stop long before the end.
    pub(super) fn read_less_ahead(&mut self) {
        self.block_bytes = SHORT_BLOCK_BYTES;
    }

    pub(super) fn segment(&self) -> &Segment {
        &self.segment
    }

    /// Returns the offsets of the records that are left.
    pub(crate) fn rest(&self) -> Range<u64> {
        self.position..self.end
    }

    pub(crate) fn next(&mut self) -> Option<Result<Verified<'_>, DiskError>> {
        if self.position >= self.end {
            return None;
        }
        let start = self.position;
        match self.load() {
            Ok((range, parts)) => Some(Ok(Verified { offset: start as u32, bytes: &self.block[range], parts })),
            Err(error) => {
                self.position = self.end;
                Some(Err(error))
            }
        }
    }

    /// Verifies the next record and moves past it. Returns its range within the block and its decoded parts.
    fn load(&mut self) -> Result<(Range<usize>, Parts), DiskError> {
        let start = self.position;
        let frame = self.ensure(FRAME_BYTES as u64)?;
        let length = framed_length(&self.block[frame..]);
        let from = self.ensure(length)?;
        let range = from..from + length as usize;
        let parts = decode(&self.block[range.clone()]).map_err(|what| self.segment.corrupt(start, what))?;
        self.position += length;
        Ok((range, parts))
    }

    /// Ensures that the block holds the next `count` bytes, and returns their offset within the block.
    fn ensure(&mut self, count: u64) -> Result<usize, DiskError> {
        let left = self.end - self.position;
        if count > left {
            let what = format!("a record of at least {count} bytes, expected at most {left}");
            return Err(self.segment.corrupt(self.position, what));
        }

        let block_end = self.block_start + self.block.len() as u64;
        if self.position + count > block_end {
            // The block may end with the first part of the next record, which need not be read again.
            let kept = (block_end - self.position) as usize;
            self.block.copy_within((self.position - self.block_start) as usize.., 0);
            self.block_start = self.position;
            let end = self.position + count.max(left.min(self.block_bytes as u64));
            let end = self.segment.compressed().map_or(end, |file| file.end_of_frame_around(end).min(self.end));
            self.segment.read_after(kept, block_end, (end - block_end) as usize, &mut self.block)?;
        }
        Ok((self.position - self.block_start) as usize)
    }
}
