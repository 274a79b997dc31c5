//! An iterator over records in revision order. It yields either all records from some revision on, or the records of a
//! list of segment references, without those that the list marks as dead.
//!
//! Two iterations over the same list yield the same records, whatever the writer does in the meantime. This holds
//! because a sealed segment never changes, and neither does the listed part of the active segment.

use super::dead::DeadRecords;
use super::footer::FooterCursor;
use super::header::HEADER_BYTES;
use super::load::read_footer;
use super::record::Record;
use super::scan::Blocks;
use super::segment::Segment;
use super::view::SegmentSet;
use crate::error::DiskError;
use crate::kv::revision::Revision;
use quorate_proto::quoratepb::SegmentRef;
use std::collections::VecDeque;
use std::iter::Peekable;
use std::sync::Arc;
use std::vec::IntoIter;

/// The revision, kind and size of a record, without its payload.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RecordLength {
    /// The revision of the change.
    pub revision: Revision,
    /// Whether the change deletes the key.
    pub deletion: bool,
    /// Length of the encoded key-value, in bytes.
    pub key_value_bytes: usize,
}

/// A segment that remains to be read, with the offsets of the dead records to skip.
struct Part {
    segment: Arc<Segment>,
    blocks: Blocks,
    is_sealed: bool,
    dead: Peekable<IntoIter<u32>>,
}

impl Part {
    fn new(segment: &Arc<Segment>, start: u32, end: u64, dead: Vec<u32>) -> Self {
        let blocks = Blocks::new(segment.clone(), start, end);
        Self { segment: segment.clone(), blocks, is_sealed: false, dead: dead.into_iter().peekable() }
    }
}

/// An iterator over records in revision order.
pub struct Records {
    parts: VecDeque<Part>,
    /// Records below this revision are left out.
    from: i64,
}

impl Records {
    /// Iterates over the records of `references` that are not dead. `view` must have been taken at the same moment as
    /// `references`.
    pub(crate) fn new(references: &[SegmentRef], view: &SegmentSet) -> Result<Self, DiskError> {
        let mut parts = VecDeque::with_capacity(references.len());
        for reference in references {
            let Some(segment) = view.segment(reference.id) else {
                let what = format!("segment {} is named, but is not in the view", reference.id);
                return Err(DiskError::corrupt("revision log", 0, what));
            };
            let Some(dead) = DeadRecords::decode_offsets(&reference.dead_offsets) else {
                return Err(segment.corrupt(0, "dead records that cannot be read"));
            };
            let end = if reference.sealed { segment.records_end().into() } else { reference.length };
            parts.push_back(Part { is_sealed: reference.sealed, ..Part::new(segment, HEADER_BYTES, end, dead) });
        }
        Ok(Self { parts, from: i64::MIN })
    }

    /// Iterates over all records from revision `from` on, including dead records.
    pub(super) fn from_revision(segments: &[Arc<Segment>], from: i64) -> Self {
        let part = |segment: &Arc<Segment>| {
            let offsets = segment.records_from(from)?;
            Some(Part::new(segment, offsets.start, offsets.end.into(), Vec::new()))
        };
        Self { parts: segments.iter().filter_map(part).collect(), from }
    }

    /// Calls `each` with the length of every record that the iterator would yield. For sealed segments, only the
    /// footers are read.
    pub fn lengths(mut self, each: &mut dyn FnMut(RecordLength)) -> Result<(), DiskError> {
        while let Some(mut part) = self.parts.pop_front() {
            let footer = if part.is_sealed { read_footer(&part.segment)? } else { None };
            if let Some(footer) = footer {
                let mut cursor = FooterCursor::new(HEADER_BYTES);
                while !cursor.is_at_end(&footer.entries) {
                    let Some(entry) = cursor.next(&footer.entries) else {
                        return Err(part.segment.corrupt(footer.records_end.into(), "a footer that cannot be read"));
                    };
                    let (revision, deletion) = (entry.revision, entry.deletion);
                    let key_value_bytes = entry.location(part.segment.id()).key_value_bytes();
                    if part.dead.next_if_eq(&entry.offset).is_none() {
                        each(RecordLength { revision, deletion, key_value_bytes });
                    }
                }
                continue;
            }

            // The segment is not sealed or its footer is broken, so the records themselves must be read.
            while let Some(record) = part.blocks.next() {
                let record = record?;
                if part.dead.next_if_eq(&record.offset).is_none() {
                    let (revision, deletion) = (record.parts.revision, record.parts.deletion);
                    each(RecordLength { revision, deletion, key_value_bytes: record.payload().len() });
                }
            }
        }
        Ok(())
    }
}

/// The iteration ends after the first error.
impl Iterator for Records {
    type Item = Result<Record, DiskError>;

    fn next(&mut self) -> Option<Self::Item> {
        loop {
            let Part { blocks, dead, .. } = self.parts.front_mut()?;
            match blocks.next() {
                None => drop(self.parts.pop_front()),
                Some(Ok(record)) if record.parts.revision.main < self.from => {}
                Some(Ok(record)) if dead.next_if_eq(&record.offset).is_some() => {}
                Some(Ok(record)) => return Some(Ok(record.parts.to_record(record.bytes))),
                Some(Err(error)) => {
                    self.parts.clear();
                    return Some(Err(error));
                }
            }
        }
    }
}
