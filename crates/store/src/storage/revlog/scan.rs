//! Checks and completes whole segments by reading their records.

use super::blocks::Blocks;
use super::contents::{Contents, OTHER_RECORDS};
use super::header::HEADER_BYTES;
use super::load::{Summary, read_footer, rebuild_footer};
use super::segment::{Segment, StoredChecksum};
use crate::error::DiskError;
use crate::storage::disk::Disk;
use bytes::Bytes;
use quorate_proto::quoratepb::SegmentRef;
use std::sync::Arc;

/// A check of all records that a segment has now, which can be done in steps.
pub(crate) struct RecordCheck {
    blocks: Blocks,
    contents: Contents,
    /// The digest that the records must have. It is empty if the segment is not sealed.
    expected: Bytes,
}

impl RecordCheck {
    pub(crate) fn new(segment: &Arc<Segment>) -> Self {
        // The digest is taken first: if the segment has one, its records have ended for good.
        let expected = segment.reference().contents;
        let blocks = Blocks::new(segment.clone(), HEADER_BYTES, segment.records_end().into());
        Self { blocks, contents: Contents::default(), expected }
    }

    /// Verifies the next record, and returns its length, or `None` after the last one.
    pub(crate) fn step(&mut self) -> Result<Option<usize>, DiskError> {
        let record = self.blocks.next().transpose()?;
        Ok(record.map(|record| record.bytes).inspect(|bytes| self.contents.push(bytes)).map(<[u8]>::len))
    }

    /// Verifies after the last record that these are the records which the store wrote.
    pub(crate) fn finish(self) -> Result<(), DiskError> {
        if self.contents.are(&self.expected) {
            return Ok(());
        }
        let (segment, end) = (self.blocks.segment(), self.blocks.rest().end);
        segment.condition().mark_foreign();
        Err(segment.corrupt(end, OTHER_RECORDS))
    }
}

/// Verifies the part of a segment that `reference` covers, so that damage is found before the bytes are sent to another
/// member.
pub(crate) fn check_segment(segment: &Arc<Segment>, reference: &SegmentRef) -> Result<(), DiskError> {
    let end = if reference.sealed { segment.records_end().into() } else { reference.length };
    let stored = if reference.sealed { segment.read_stored_checksum() } else { None };
    if !stored.as_ref().is_some_and(StoredChecksum::proves_intact) {
        let mut blocks = Blocks::new(segment.clone(), HEADER_BYTES, end);
        while let Some(record) = blocks.next() {
            record?;
        }
        stored.inspect(StoredChecksum::confirm);
    }

    if reference.sealed && read_footer(segment)?.is_none() {
        return Err(segment.corrupt(end, "a footer that is broken"));
    }
    Ok(())
}

/// Returns whether a sealed segment's file has the expected length and an intact footer. This is sufficient for a log
/// to open with the segment. The records are not verified.
pub(crate) fn is_complete(disk: &dyn Disk, directory: &str, reference: &SegmentRef) -> bool {
    Segment::open(disk, directory, reference.id, reference.length).is_ok_and(|segment| {
        reference.sealed && segment.length() == reference.length && matches!(read_footer(&segment), Ok(Some(_)))
    })
}

/// Writes the parts of a segment's file again that are corrupt and follow from the rest: the header, the footer,
/// and the two directories of a compressed file.
pub(crate) fn repair_derived_parts(segment: &Arc<Segment>) -> Result<(), DiskError> {
    segment.restore_length()?;
    let reference = segment.reference();
    if reference.sealed && read_footer(segment)?.is_none() {
        rebuild_footer(segment, &reference)?;
    }
    segment.repair_ends()
}

/// Returns whether a sealed segment's footer is corrupt, but can be rebuilt from its records. This writes the footer.
pub(crate) fn has_only_corrupt_footer(disk: &dyn Disk, directory: &str, reference: &SegmentRef) -> bool {
    Segment::open(disk, directory, reference.id, reference.length).is_ok_and(|segment| {
        reference.sealed && matches!(read_footer(&segment), Ok(None)) && rebuild_footer(&segment, reference).is_ok()
    })
}

/// Returns whether a file has lost its header, or a compressed one one of its two directories.
pub(crate) fn has_corrupt_ends(disk: &dyn Disk, directory: &str, reference: &SegmentRef) -> bool {
    Segment::open(disk, directory, reference.id, reference.length).is_ok_and(|segment| segment.has_corrupt_ends())
}

/// Reads a whole segment file, and verifies every record and that the footer matches the records.
pub(crate) fn verify_segment(disk: &dyn Disk, directory: &str, reference: &SegmentRef) -> Result<(), DiskError> {
    let segment = Segment::open(disk, directory, reference.id, reference.length)?;
    let mut end = reference.length;
    if reference.sealed {
        let Some(footer) = read_footer(&segment)? else {
            return Err(segment.corrupt(end, "a footer that is broken"));
        };
        end = footer.records_end.into();
    }

    let summary = Summary::of_records(&segment, end)?;
    if reference.sealed {
        let expected = summary.footer.finish(end as u32);
        if segment.read(end, (reference.length - end) as usize)? != expected {
            return Err(segment.corrupt(end, "a footer that does not belong to the records"));
        }
        if !summary.contents.are(&reference.contents) {
            return Err(segment.corrupt(end, OTHER_RECORDS));
        }
    } else if segment.length() != reference.length {
        return Err(segment.corrupt(segment.length(), "the end of the file, expected more records"));
    }
    Ok(())
}
