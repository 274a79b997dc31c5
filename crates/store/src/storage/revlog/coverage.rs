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

/// An index file's list of the segments that it covers.
pub(crate) struct Description {
    segments: Vec<Described>,
}

/// The facts about one covered segment that a start would otherwise read from its footer.
struct Described {
    fingerprint: Fingerprint,
    records_end: u32,
    dead_bytes: u64,
    span: Span,
}

impl Description {
    /// Reads what [`RevLog::describe_sealed`] wrote. Returns `None` unless it describes the first of `references`.
    pub(crate) fn decode(bytes: &[u8], references: &[SegmentRef]) -> Option<Self> {
        let mut reader = Reader { bytes, position: 0 };
        let covered = references.get(..usize::try_from(reader.varint()?).ok()?)?;

        let decode_next = |reference: &SegmentRef| {
            let fingerprint = fingerprint(reference);
            if reader.take(fingerprint.len())? != fingerprint {
                return None;
            }
            let records_end = u32::try_from(reader.varint()?).ok().filter(|&end| end >= HEADER_BYTES)?;
            Some(Described { fingerprint, records_end, dead_bytes: reader.varint()?, span: Span::decode(&mut reader)? })
        };
        Some(Self { segments: covered.iter().map(decode_next).collect::<Option<_>>()? })
    }

    /// Returns the fingerprints of the covered segments, in the order of the log.
    pub(crate) fn fingerprints(&self) -> Vec<Fingerprint> {
        self.segments.iter().map(|segment| segment.fingerprint).collect()
    }

    /// Returns the newest main revision in the covered segments, or 0 if they have no records.
    fn last_main(&self) -> i64 {
        self.segments.iter().map(|segment| segment.span.last_main()).max().unwrap_or(0)
    }
}

impl Opening {
    /// Opens the segments that `description` covers. `references` must be those that it was decoded with. Returns `None`
    /// if a file is not complete. The log is then unusable.
    pub(crate) fn open_described(&mut self, description: &Description, references: &[SegmentRef]) -> Option<()> {
        for (described, reference) in description.segments.iter().zip(references) {
            let dead = DeadRecords::decode(&reference.dead_offsets, described.dead_bytes)?;
            let segment = Segment::open_lazily(&*self.disk, &self.directory, reference.id, reference.length)?;
            if segment.length() != reference.length {
                return None;
            }

            let contents = Contents::named(&reference.contents);
            segment.set_records(described.span.clone(), described.records_end, true, contents);
            self.dead.insert(reference.id, dead);
            self.sealed.push(segment);
        }

        self.last = Revision { main: description.last_main(), sub: 0 };
        Some(())
    }
}
