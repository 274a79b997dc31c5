//! An iterator over records in revision order. It yields either all records from some revision on, or the records of a
//! list of segment references, without those that the list marks as dead.
//!
//! Two iterations over the same list yield the same records, whatever the writer does in the meantime. This holds
//! because a sealed segment never changes, and neither does the listed part of the active segment.
//!
//! A corrupt record hides no other: from there on, the records of its segment are read one by one, at the places that the
//! footer gives. A scan for some keys reads a compressed segment of large records in that way too, so that it
//! decompresses only their values.

use super::Location;
use super::blocks::Blocks;
use super::dead::DeadRecords;
use super::footer::{Footer, FooterCursor};
use super::header::HEADER_BYTES;
use super::load::{listing, read_footer};
use super::record::Record;
use super::segment::Segment;
use crate::error::DiskError;
use crate::kv::encode::{TAG_KEY, key_of, put_bytes};
use crate::kv::revision::Revision;
use crate::kv::union::KeyUnion;
use bytes::Bytes;
use quorate_proto::quoratepb::SegmentRef;
use std::collections::VecDeque;
use std::iter::Peekable;
use std::mem;
use std::ops::Range;
use std::sync::Arc;
use std::vec::IntoIter;

/// If a segment's records are smaller than this on average, its footer and a read for each record cost more than they save.
const LISTED_RECORD_BYTES_MIN: u64 = 1 << 10;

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
    /// Whether the iteration includes records that have died since it began. A substitute footer may lack those records.
    is_point_in_time: bool,
    dead: Peekable<IntoIter<u32>>,
    /// Replaces `blocks` once that has reached a corrupt record, or to skip compressed values.
    listed: Option<Listed>,
    is_begun: bool,
}

/// A cursor over the footer's entries for the records at `offsets`.
struct Listed {
    footer: Footer,
    cursor: FooterCursor,
    offsets: Range<u64>,
    /// The place of the record that was read last.
    last: Option<Location>,
}

impl Listed {
    fn new(footer: Footer, offsets: Range<u64>) -> Self {
        Self { footer, cursor: FooterCursor::new(HEADER_BYTES), offsets, last: None }
    }
}

/// A change in the log.
pub(crate) struct Found {
    /// If the record is corrupt, this has no author, and its key-value holds only the key.
    pub(crate) record: Record,
    pub(crate) damage: Option<DiskError>,
}

/// The next change in a scan for some keys.
pub(crate) enum Scanned {
    Found(Found),
    /// The change is of another key. It is at revision `main`, and `read_bytes` of its record had to be read.
    Skipped {
        main: i64,
        read_bytes: usize,
    },
}

impl Part {
    fn new(segment: &Arc<Segment>, start: u32, end: u64, dead: Vec<u32>) -> Self {
        let blocks = Blocks::new(segment.clone(), start, end);
        Self {
            segment: segment.clone(),
            blocks,
            is_sealed: false,
            is_point_in_time: false,
            dead: dead.into_iter().peekable(),
            listed: None,
            is_begun: false,
        }
    }

    /// Returns the next change from revision `from` on that is not dead. Without `keys`, none is skipped.
    fn next(&mut self, from: i64, keys: Option<&KeyUnion>) -> Result<Option<Scanned>, DiskError> {
        if !mem::replace(&mut self.is_begun, true) && keys.is_some() && is_worth_listing(&self.segment) {
            // Without a footer the records are read in order, which reports any error that matters.
            let footer = read_footer(&self.segment).ok().flatten();
            self.listed = footer.map(|footer| Listed::new(footer, self.blocks.rest()));
        }

        while self.listed.is_none() {
            let offsets = self.blocks.rest();
            match self.blocks.next() {
                None => return Ok(None),
                Some(Ok(read)) if is_dead(&mut self.dead, read.offset) || read.parts.revision.main < from => {}
                Some(Ok(read)) if keys.is_some_and(|keys| !keys.contains(key_of(read.payload()))) => {
                    return Ok(Some(Scanned::Skipped { main: read.parts.revision.main, read_bytes: read.bytes.len() }));
                }
                Some(Ok(read)) => {
                    return Ok(Some(Scanned::Found(Found { record: read.parts.to_record(read.bytes), damage: None })));
                }
                Some(Err(error @ DiskError::Corrupt { .. })) => {
                    let is_lacking = self.is_point_in_time && self.segment.condition().substitute_footer().is_some();
                    let footer = listing(&self.segment)?.filter(|_| !is_lacking).ok_or(error)?;
                    self.listed = Some(Listed::new(footer, offsets));
                }
                Some(Err(error)) => return Err(error),
            }
        }
        Ok(self.next_listed(from, keys))
    }

    fn next_listed(&mut self, from: i64, keys: Option<&KeyUnion>) -> Option<Scanned> {
        let Listed { footer, cursor, offsets, last } = self.listed.as_mut()?;
        loop {
            let entry = cursor.next(&footer.entries)?;
            let is_asked = offsets.contains(&entry.offset.into()) && entry.revision.main >= from;
            if !is_asked || entry.is_filler() || is_dead(&mut self.dead, entry.offset) {
                continue;
            }
            if keys.is_some_and(|keys| !keys.contains(entry.fields.key)) {
                return Some(Scanned::Skipped { main: entry.revision.main, read_bytes: 0 });
            }

            let location = *last.insert(entry.location(self.segment.id()));
            return Some(Scanned::Found(match self.segment.read_record(location) {
                Ok(record) => Found { record, damage: None },
                Err(error) => {
                    let (revision, deletion, mut key) = (entry.revision, entry.deletion, Vec::new());
                    put_bytes(&mut key, TAG_KEY, entry.fields.key);
                    Found {
                        record: Record { revision, deletion, key_value: key.into(), author: Bytes::new() },
                        damage: Some(error),
                    }
                }
            }));
        }
    }
}

fn is_worth_listing(segment: &Segment) -> bool {
    segment.compressed().is_some() && segment.record_bytes() >= segment.record_count() * LISTED_RECORD_BYTES_MIN
}

/// Returns whether `offset` is among the ascending offsets in `dead`, and drops those up to it.
fn is_dead(dead: &mut Peekable<IntoIter<u32>>, offset: u32) -> bool {
    while dead.next_if(|&passed| passed < offset).is_some() {}
    dead.next_if_eq(&offset).is_some()
}

/// An iterator over records in revision order.
pub struct Records {
    parts: VecDeque<Part>,
    /// Records below this revision are left out.
    from: i64,
    /// Whether a call after an error tries again.
    is_resumable: bool,
    failed: Option<Failed>,
}

/// Where a resumable iteration has failed.
enum Failed {
    Record(Arc<Segment>, Location),
    /// It is unknown which record comes next, so every further call fails too.
    Position(String),
}

impl Records {
    /// Iterates over the records of `references` that are not dead. `segment_of` finds a segment by its id.
    pub(super) fn new<'a>(
        references: &[SegmentRef],
        segment_of: impl Fn(u32) -> Option<&'a Arc<Segment>>,
    ) -> Result<Self, DiskError> {
        let mut parts = VecDeque::with_capacity(references.len());
        for reference in references {
            let Some(segment) = segment_of(reference.id) else {
                let what = format!("segment {} is named, but is not in the view", reference.id);
                return Err(DiskError::corrupt("revision log", 0, what));
            };
            let Some(dead) = DeadRecords::decode_offsets(&reference.dead_offsets) else {
                return Err(segment.corrupt(0, "dead records that cannot be read"));
            };
            let end = if reference.sealed { segment.records_end().into() } else { reference.length };
            parts.push_back(Part {
                is_sealed: reference.sealed,
                is_point_in_time: true,
                ..Part::new(segment, HEADER_BYTES, end, dead)
            });
        }
        Ok(Self::of_parts(parts, i64::MIN))
    }

    /// Iterates over all records from revision `from` on, including dead records.
    pub(super) fn from_revision(segments: &[Arc<Segment>], from: i64) -> Self {
        let part = |segment: &Arc<Segment>| {
            let offsets = segment.records_from(from)?;
            let mut part = Part::new(segment, offsets.start, offsets.end.into(), Vec::new());
            part.blocks.read_less_ahead();
            Some(part)
        };
        Self::of_parts(segments.iter().filter_map(part).collect(), from)
    }

    fn of_parts(parts: VecDeque<Part>, from: i64) -> Self {
        Self { parts, from, is_resumable: false, failed: None }
    }

    /// Makes the call after an error read the same record again, so that the reader can wait for its repair.
    pub(crate) fn resumable(self) -> Self {
        Self { is_resumable: true, ..self }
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

            // The segment is not sealed or its footer is corrupt, so the records themselves must be read.
            for record in Self::of_parts([part].into(), self.from) {
                let Record { revision, deletion, key_value, .. } = record?;
                each(RecordLength { revision, deletion, key_value_bytes: key_value.len() });
            }
        }
        Ok(())
    }

    /// Returns the next change, even if its record is corrupt. Fails if it is unknown which change comes next.
    pub(crate) fn next_found(&mut self) -> Result<Option<Found>, DiskError> {
        Ok(self.next_scanned(None)?.map(|scanned| match scanned {
            Scanned::Found(found) => found,
            Scanned::Skipped { .. } => unreachable!("a scan for all keys skips none"),
        }))
    }

    /// Works like [`Self::next_found`], but copies and decompresses only the records of `keys`, if that is given.
    pub(crate) fn next_scanned(&mut self, keys: Option<&KeyUnion>) -> Result<Option<Scanned>, DiskError> {
        while let Some(part) = self.parts.front_mut() {
            match part.next(self.from, keys)? {
                None => drop(self.parts.pop_front()),
                found => return Ok(found),
            }
        }
        Ok(None)
    }
}

/// The iteration fails at the first value that cannot be read, and then ends unless it is resumable. A deletion has no value to lose.
impl Iterator for Records {
    type Item = Result<Record, DiskError>;

    fn next(&mut self) -> Option<Self::Item> {
        match &self.failed {
            Some(Failed::Record(segment, location)) => {
                return Some(segment.read_record(*location).inspect(|_| self.failed = None));
            }
            Some(Failed::Position(error)) => return Some(Err(DiskError::corrupt("revision log", 0, error.clone()))),
            None => {}
        }

        let (error, failed) = match self.next_found().transpose()? {
            Ok(Found { record, damage: Some(error) }) if !record.deletion => {
                let last = |part: &Part| Some(Failed::Record(part.segment.clone(), part.listed.as_ref()?.last?));
                (error, self.parts.front().and_then(last))
            }
            Ok(found) => return Some(Ok(found.record)),
            Err(error) => (error, None),
        };
        if self.is_resumable {
            self.failed = Some(failed.unwrap_or_else(|| Failed::Position(error.to_string())));
        } else {
            self.parts.clear();
        }
        Some(Err(error))
    }
}
