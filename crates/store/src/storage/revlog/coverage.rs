//! Describes the sealed segments to an index file, so that a start can open them without reading their footers.
//!
//! An index file *covers* the first segments of the log: it has exactly their live records. It is valid for a checkpoint
//! that begins with the same segments and lists the same dead records, which a fingerprint of each segment proves.
//!
//! ```text
//! segments varint | for each: fingerprint 16 bytes | end of the records varint | bytes of dead records varint | span
//! ```

use super::contents::Contents;
use super::dead::DeadRecords;
use super::header::HEADER_BYTES;
use super::load::Opening;
use super::log::RevLog;
use super::record::{Location, Reader};
use super::segment::Segment;
use super::span::Span;
use crate::kv::encode::put_varint;
use crate::kv::revision::Revision;
use prost::Message;
use quorate_proto::quoratepb::SegmentRef;

/// The first half of the BLAKE3 hash of a segment's entry in a checkpoint.
pub(crate) type Fingerprint = [u8; 16];

fn fingerprint(reference: &SegmentRef) -> Fingerprint {
    *blake3::hash(&reference.encode_to_vec()).as_bytes().first_chunk().expect("a BLAKE3 has 32 bytes")
}

/// The segments that were sealed at one moment.
pub(crate) struct Coverage {
    pub(crate) fingerprints: Vec<Fingerprint>,
    /// The segment that was active at that moment.
    active: Option<u32>,
    /// The id of the first segment that was created afterwards.
    next_id: u32,
}

impl Coverage {
    /// Returns whether a record is in a covered segment. The answer holds until the next rewrite.
    pub(crate) fn includes(&self, location: Location) -> bool {
        location.segment < self.next_id && Some(location.segment) != self.active
    }
}

impl RevLog {
    /// Returns the coverage of all segments that are sealed now.
    pub(crate) fn coverage(&self) -> Coverage {
        Coverage {
            fingerprints: self.sealed.iter().map(|segment| fingerprint(&self.reference_of(segment))).collect(),
            active: self.active.as_ref().map(|active| active.segment.id()),
            next_id: self.next_id,
        }
    }

    /// Appends the description of all sealed segments to `out`, and returns their coverage.
    pub(crate) fn describe_sealed(&self, out: &mut Vec<u8>) -> Coverage {
        let coverage = self.coverage();
        put_varint(out, self.sealed.len() as u64);
        for (segment, fingerprint) in self.sealed.iter().zip(&coverage.fingerprints) {
            out.extend_from_slice(fingerprint);
            put_varint(out, segment.records_end().into());
            put_varint(out, self.dead_bytes_of(segment));
            segment.encode_span(out);
        }
        coverage
    }
}

impl Opening {
    /// Opens the first segments of a checkpoint by their description, and returns their fingerprints. Returns `None` if
    /// the description is of other segments, or if a file is not complete. The log is then unusable.
    pub(crate) fn open_described(&mut self, description: &[u8], references: &[SegmentRef]) -> Option<Vec<Fingerprint>> {
        let mut reader = Reader { bytes: description, position: 0 };
        let covered = references.get(..usize::try_from(reader.varint()?).ok()?)?;

        let mut fingerprints = Vec::with_capacity(covered.len());
        for reference in covered {
            let fingerprint = fingerprint(reference);
            if reader.take(fingerprint.len())? != fingerprint {
                return None;
            }
            fingerprints.push(fingerprint);

            let records_end = u32::try_from(reader.varint()?).ok().filter(|&end| end >= HEADER_BYTES)?;
            let dead = DeadRecords::decode(&reference.dead_offsets, reader.varint()?)?;
            let span = Span::decode(&mut reader)?;
            let segment = Segment::open(&*self.disk, &self.folder, reference.id, reference.length).ok()?;
            if segment.written() != reference.length {
                return None;
            }

            self.last = Revision { main: span.last_main(), sub: 0 };
            segment.set_records(span, records_end, true, Contents::named(&reference.contents));
            self.dead.insert(reference.id, dead);
            self.sealed.push(segment);
        }
        Some(fingerprints)
    }
}
