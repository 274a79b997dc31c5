//! Reading records in order, many at a time.
//!
//! Owns block-wise reading and its verification. Does not own where a segment's bytes are. Invariant: every record that
//! is told was verified, and after an error nothing follows.

use super::load::{OTHER_RECORDS, Summary, read_footer, rebuild_footer};
use super::record::{FRAME_BYTES, Parts, decode, framed_length};
use super::segment::{HEADER_BYTES, Segment};
use crate::disk::Disk;
use crate::error::DiskError;
use quorate_proto::quoratepb::SegmentRef;
use std::ops::Range;
use std::sync::Arc;

/// Read at once, bytes; a longer record is read as a whole.
const BLOCK_BYTES: usize = 256 << 10;

/// The records of a part of one segment.
pub(crate) struct Blocks {
    segment: Arc<Segment>,
    position: u64,
    end: u64,
    block: Vec<u8>,
    block_start: u64,
}

/// A record within a block.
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
    /// From the record at `start` to `end`, where a record ends.
    pub(crate) fn new(segment: Arc<Segment>, start: u32, end: u64) -> Self {
        Self { segment, position: start.into(), end, block: Vec::new(), block_start: start.into() }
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

    /// Has the next `count` bytes in the block, and tells where in it.
    fn ensure(&mut self, count: u64) -> Result<usize, DiskError> {
        let left = self.end - self.position;
        if count > left {
            let what = format!("a record of at least {count} bytes, expected at most {left}");
            return Err(self.segment.corrupt(self.position, what));
        }
        if self.position + count > self.block_start + self.block.len() as u64 {
            let wanted = count.max(left.min(BLOCK_BYTES as u64));
            self.segment.read_into(self.position, wanted as usize, &mut self.block)?;
            self.block_start = self.position;
        }
        Ok((self.position - self.block_start) as usize)
    }
}

/// Puts the records of a file from `start` on behind what `bytes` holds, verified, as many as are whole within `room` bytes and before
/// `end`. Answers where they end: at `start` if the first one is longer.
pub(crate) fn copy_records(
    segment: &Segment,
    start: u64,
    end: u64,
    room: usize,
    bytes: &mut Vec<u8>,
) -> Result<u64, DiskError> {
    let mut place = bytes.len();
    segment.read_behind(start, room.min((end - start) as usize), bytes)?;
    let mut position = start;
    while let Some(frame) = bytes[place..].get(..FRAME_BYTES) {
        let length = framed_length(frame) as usize;
        let Some(record) = bytes[place..].get(..length) else { break };
        decode(record).map_err(|what| segment.corrupt(position, what))?;
        place += length;
        position += length as u64;
    }
    bytes.truncate(place);
    Ok(position)
}

/// Verifies the part of a segment that `reference` names, before its bytes go to somebody who would find it broken.
pub(crate) fn check_segment(segment: &Arc<Segment>, reference: &SegmentRef) -> Result<(), DiskError> {
    let end = if reference.sealed { segment.records_end().into() } else { reference.length };
    let mut blocks = Blocks::new(segment.clone(), HEADER_BYTES, end);
    while let Some(record) = blocks.next() {
        record?;
    }
    if reference.sealed && read_footer(segment)?.is_none() {
        return Err(segment.corrupt(end, "a footer that is broken"));
    }
    Ok(())
}

/// Verifies a sealed segment's records, which end where the file does, and writes the footer that belongs to them, durably.
pub(crate) fn complete_segment(disk: &dyn Disk, folder: &str, reference: &SegmentRef) -> Result<(), DiskError> {
    let segment = Segment::open(disk, folder, reference.id, reference.length)?;
    rebuild_footer(&segment, reference).map(drop)
}

/// Whether a sealed segment's file is as long as it must be and ends in a footer that is whole: then a log with it opens.
pub(crate) fn is_complete(disk: &dyn Disk, folder: &str, reference: &SegmentRef) -> bool {
    Segment::open(disk, folder, reference.id, reference.length).is_ok_and(|segment| {
        reference.sealed && segment.written() == reference.length && matches!(read_footer(&segment), Ok(Some(_)))
    })
}

/// Reads a whole segment file and verifies every record, and that its footer is the one that belongs to them.
pub(crate) fn verify_segment(disk: &dyn Disk, folder: &str, reference: &SegmentRef) -> Result<(), DiskError> {
    let segment = Segment::open(disk, folder, reference.id, reference.length)?;
    let mut end = reference.length;
    if reference.sealed {
        let Some(footer) = read_footer(&segment)? else {
            return Err(segment.corrupt(end, "a footer that is broken"));
        };
        end = footer.records_end.into();
    }
    let mut summary = Summary::default();
    let mut blocks = Blocks::new(segment.clone(), HEADER_BYTES, end);
    while let Some(record) = blocks.next() {
        summary.push(&segment, &record?)?;
    }
    if reference.sealed {
        let expected = summary.footer.finish(end as u32);
        if segment.read(end, (reference.length - end) as usize)? != expected {
            return Err(segment.corrupt(end, "a footer that does not belong to the records"));
        }
        if !summary.contents.are(&reference.contents) {
            return Err(segment.corrupt(end, OTHER_RECORDS));
        }
    } else if segment.written() != reference.length {
        return Err(segment.corrupt(segment.written(), "the end of the file, expected more records"));
    }
    Ok(())
}
