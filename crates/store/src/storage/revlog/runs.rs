//! Splits the records of a segment into *runs*, the units that two members compare during a snapshot transfer (see
//! `persist::inventory`).
//!
//! This is content-defined chunking: whether a record starts a run depends only on its revision and length. So members
//! with equal histories get equal runs even if their segments are cut differently. Runs differ only at the ends of
//! segments, and around records that only one of the members still has. A run consists of whole, verified records.

use super::blocks::Blocks;
use super::footer::{Footer, FooterCursor, TRAILER_BYTES};
use super::header::HEADER_BYTES;
use super::load::read_footer;
use super::record::{FRAME_BYTES, framed_length};
use super::segment::Segment;
use crate::error::DiskError;
use crate::kv::revision::Revision;
use std::mem;
use std::sync::Arc;

/// A run ends with the record that brings it to this many bytes.
pub(crate) const RUN_BYTES_MAX: u32 = 1 << 20;
/// Maximum number of corrupt records that are skipped in a segment. Beyond it, the rest of the segment counts as corrupt.
const CORRUPT_RECORDS_MAX: u32 = 64;

/// The first half of the BLAKE3 hash of a run's bytes. The hash must be collision resistant, because clients choose the
/// contents of runs. It must also be fast, because both members hash a whole store: SHA-256 is slower than the network
/// on processors that have no instructions for it.
pub(crate) type RunDigest = [u8; 16];

/// A sequence of consecutive records.
pub(crate) struct Run {
    /// Offset of the first record in its segment.
    pub(crate) offset: u64,
    pub(crate) bytes: Vec<u8>,
}

/// Returns the digest by which runs are compared.
pub(crate) fn run_digest(bytes: &[u8]) -> RunDigest {
    *blake3::hash(bytes).as_bytes().first_chunk().expect("a BLAKE3 has 32 bytes")
}

/// A cursor over the runs of a segment.
pub(crate) struct Runs {
    segment: Arc<Segment>,
    blocks: Blocks,
    /// Offset at which the records end.
    end: u64,
    /// Target for the average length of a run, in bytes.
    run_bytes: u32,
    /// The first record of the next run, which was read to find the end of the previous run.
    begun: Vec<u8>,
    /// Offset of the next record to read.
    position: u64,
    /// An error that ended the previous run. The next call of `next` returns it.
    error: Option<DiskError>,
    /// Number of corrupt records found so far.
    corrupt_records: u32,
    /// The segment's footer with a position in it, loaded to find the record after a corrupt one.
    offsets: Option<(Footer, FooterCursor)>,
}

impl Runs {
    /// Creates a cursor over the records before offset `end`.
    pub(crate) fn new(segment: Arc<Segment>, end: u64, run_bytes: u32) -> Self {
        Self {
            blocks: Blocks::new(segment.clone(), HEADER_BYTES, end),
            segment,
            end,
            run_bytes,
            begun: Vec::new(),
            position: HEADER_BYTES.into(),
            error: None,
            corrupt_records: 0,
            offsets: None,
        }
    }

    /// Returns the next run, or `None` at the end. After an error, [`Self::skip_corrupt_record`] can skip the corrupt record.
    pub(crate) fn next(&mut self) -> Result<Option<Run>, DiskError> {
        if let Some(error) = self.error.take() {
            return Err(error);
        }

        let mut bytes = mem::take(&mut self.begun);
        let offset = self.position - bytes.len() as u64;
        loop {
            match self.blocks.next() {
                None => break,
                Some(Ok(record)) => {
                    self.position = u64::from(record.offset) + record.bytes.len() as u64;
                    let begins = bytes.len() >= RUN_BYTES_MAX as usize
                        || begins_run(record.parts.revision, record.bytes.len(), self.run_bytes);
                    if begins && !bytes.is_empty() {
                        self.begun = record.bytes.to_vec();
                        break;
                    }
                    bytes.extend_from_slice(record.bytes);
                }
                Some(Err(error)) if bytes.is_empty() => return Err(error),
                Some(Err(error)) => {
                    self.error = Some(error);
                    break;
                }
            }
        }
        Ok((!bytes.is_empty()).then_some(Run { offset, bytes }))
    }

    /// Returns the offset of the next run, for a caller that reads the rest of the segment directly.
    pub(crate) fn position(&self) -> u64 {
        self.position - self.begun.len() as u64
    }

    /// Skips the corrupt record that `next` has reported. Returns false if no further record can be located, or if too many
    /// records are corrupt.
    pub(crate) fn skip_corrupt_record(&mut self) -> bool {
        self.corrupt_records += 1;
        let Some(next) = self
            .offset_after_corrupt_record()
            .filter(|&next| next < self.end && self.corrupt_records <= CORRUPT_RECORDS_MAX)
        else {
            return false;
        };
        self.position = next;
        self.blocks = Blocks::new(self.segment.clone(), next as u32, self.end);
        true
    }

    /// Returns the offset of the record after the corrupt one, according to the footer. Without a footer, it uses the corrupt
    /// record's own length field. If that field is wrong, the next read fails its checksum.
    fn offset_after_corrupt_record(&mut self) -> Option<u64> {
        if self.offsets.is_none() && self.segment.length() >= self.end + TRAILER_BYTES as u64 {
            let footer = read_footer(&self.segment).ok().flatten();
            self.offsets = footer.map(|footer| (footer, FooterCursor::new(HEADER_BYTES)));
        }

        if let Some((footer, cursor)) = &mut self.offsets {
            while !cursor.is_at_end(&footer.entries) {
                let offset = cursor.next(&footer.entries)?.offset.into();
                if offset > self.position {
                    return Some(offset);
                }
            }
            return None;
        }

        let frame = self.segment.read(self.position, FRAME_BYTES).ok()?;
        self.position.checked_add(framed_length(&frame))
    }
}

/// Returns whether a record starts a run. A hash of the revision serves as a random draw that succeeds with probability
/// `length / run_bytes`, so runs average about `run_bytes`.
pub(super) fn begins_run(revision: Revision, length: usize, run_bytes: u32) -> bool {
    let place = (revision.main as u64).wrapping_mul(0x9e37_79b9_7f4a_7c15)
        ^ (revision.sub as u64).wrapping_mul(0xc2b2_ae3d_27d4_eb4f);
    let draw = (place ^ (place >> 32)).wrapping_mul(0x517c_c1b7_2722_0a95) >> 32;
    draw * u64::from(run_bytes) < (length as u64) << 32
}
