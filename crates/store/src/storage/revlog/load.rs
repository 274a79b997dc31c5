//! Loads segment files at start-up. For a sealed segment only the footer is read, and a damaged footer is rebuilt from the
//! records. The active segment has no footer yet, so the checkpoint lists its records. Either way, a record whose value is
//! corrupt keeps its place in the key index.
//!
//! Records are reported in strictly increasing revision order. If a file lacks any data that the
//! checkpoint covers, loading fails instead of yielding a shorter log.

use super::blocks::{Blocks, Verified};
use super::contents::{CHECKSUM_BYTES, Contents, OTHER_RECORDS};
use super::dead::DeadRecords;
use super::footer::{Footer, FooterBuilder, FooterCursor, TRAILER_BYTES, Trailer};
use super::header::HEADER_BYTES;
use super::record::{KeyFields, LoadedEntry, Location, key_fields};
use super::segment::{Segment, segment_path};
use super::span::Span;
use crate::error::DiskError;
use crate::kv::revision::Revision;
use crate::storage::disk::Disk;
use quorate_proto::quoratepb::SegmentRef;
use std::collections::BTreeMap;
use std::iter::Peekable;
use std::sync::Arc;
use std::vec::IntoIter;

/// A callback that receives the records of all segments in revision order.
type VisitEntry<'a> = dyn FnMut(LoadedEntry<'_>) + 'a;

/// A log that is being loaded, one segment at a time.
pub(crate) struct Opening {
    pub(super) disk: Arc<dyn Disk>,
    pub(super) directory: String,
    /// The newest revision so far.
    pub(super) last: Revision,
    /// The dead records of every segment, with their lengths.
    pub(super) dead: BTreeMap<u32, DeadRecords>,
    pub(super) sealed: Vec<Arc<Segment>>,
    /// The segment that may still grow, which is the last.
    pub(super) growing: Option<Arc<Segment>>,
}

/// Reads the footer at the end of a segment. Returns `None` if the footer is damaged.
pub(crate) fn read_footer(segment: &Segment) -> Result<Option<Footer>, DiskError> {
    let length = segment.length();
    let Some(trailer_offset) = length.checked_sub(TRAILER_BYTES as u64).filter(|&at| at >= HEADER_BYTES.into()) else {
        return Ok(None);
    };
    let Some(trailer) = Trailer::decode(&segment.read(trailer_offset, TRAILER_BYTES)?) else { return Ok(None) };
    let footer_end = u64::from(trailer.footer_offset) + u64::from(trailer.footer_length);
    if trailer.footer_offset < HEADER_BYTES || footer_end != trailer_offset {
        return Ok(None);
    }

    let entries = segment.read(trailer.footer_offset.into(), trailer.footer_length as usize)?;
    let is_sound = crc32c::crc32c(&entries) == trailer.footer_checksum;
    Ok(is_sound.then_some(Footer { records_end: trailer.footer_offset, entries, count: trailer.entries }))
}

/// Lists a segment's records without reading them. Returns `None` if the footer is corrupt and has no substitute yet.
pub(crate) fn listing(segment: &Segment) -> Result<Option<Footer>, DiskError> {
    match segment.growing_footer().or_else(|| segment.condition().substitute_footer()) {
        None => read_footer(segment),
        known => Ok(known),
    }
}

/// Opens one segment of a log that failed to load, so that its intact records can be read. Returns `None` if the
/// segment cannot be opened.
pub(super) fn open_damaged(disk: &dyn Disk, directory: &str, reference: &SegmentRef) -> Option<Arc<Segment>> {
    let segment = Segment::open(disk, directory, reference.id, reference.length).ok()?;
    let footer = if reference.sealed { read_footer(&segment).ok()? } else { None };
    let records_end = footer.map_or_else(|| u32::try_from(segment.length()).ok(), |footer| Some(footer.records_end))?;
    segment.set_records(Span::default(), records_end, reference.sealed, Contents::named(&reference.contents));
    Some(segment)
}

impl Opening {
    /// Creates a log with no segments loaded.
    pub(crate) fn new(disk: Arc<dyn Disk>, directory: &str) -> Self {
        Self {
            disk,
            directory: directory.to_owned(),
            last: Revision::default(),
            dead: BTreeMap::new(),
            sealed: Vec::new(),
            growing: None,
        }
    }

    /// Loads the next segment that a checkpoint names, and passes its live records to `visit`. After an error the log
    /// is unusable.
    pub(crate) fn read(&mut self, reference: &SegmentRef, visit: &mut VisitEntry<'_>) -> Result<(), DiskError> {
        let is_in_place = self.growing.is_none()
            && !self.dead.contains_key(&reference.id)
            && reference.length >= HEADER_BYTES.into()
            && reference.id < u32::MAX;
        if !is_in_place {
            let what = "the checkpoint names this segment twice, out of place, or too short";
            return Err(DiskError::corrupt(segment_path(&self.directory, reference.id), 0, what));
        }

        if reference.sealed {
            let segment = self.read_sealed(reference, visit)?;
            self.sealed.push(segment);
        } else {
            self.growing = Some(self.read_growing(reference, visit)?);
        }
        Ok(())
    }

    /// Loads a sealed segment from its footer. A damaged footer is first rebuilt from the records.
    fn read_sealed(&mut self, reference: &SegmentRef, visit: &mut VisitEntry<'_>) -> Result<Arc<Segment>, DiskError> {
        let segment = Segment::open(&*self.disk, &self.directory, reference.id, reference.length)?;
        let is_complete = segment.length() == reference.length;
        let footer = match if is_complete { read_footer(&segment) } else { Ok(None) } {
            Ok(Some(footer)) => footer,
            Ok(None) | Err(DiskError::Corrupt { .. }) => rebuild_footer(&segment, reference)?,
            Err(error) => return Err(error),
        };

        let span = self.walk(&segment, reference, &footer, visit)?;
        segment.set_records(span, footer.records_end, true, Contents::named(&reference.contents));
        Ok(segment)
    }

    /// Loads the segment that may still grow. A corrupt record makes it suspect, and is an error only if the checkpoint does not
    /// list the records.
    fn read_growing(&mut self, reference: &SegmentRef, visit: &mut VisitEntry<'_>) -> Result<Arc<Segment>, DiskError> {
        let segment = Segment::open(&*self.disk, &self.directory, reference.id, reference.length)?;
        if segment.compressed().is_some() {
            return Err(segment.corrupt(0, "a compressed segment, expected one that is not sealed"));
        }
        let length = segment.length();
        if length < reference.length {
            let what = format!("the end of the file, expected {} bytes", reference.length);
            return Err(segment.corrupt(length, what));
        }
        let records_end = u32::try_from(length).map_err(|_| segment.corrupt(length, "a segment beyond 4 GiB"))?;

        let is_listed = !reference.entries.is_empty();
        let Summary { footer, contents } = match Summary::of_records(&segment, length) {
            Ok(read) if is_listed && read.contents.checksums() != reference.checksums => {
                return Err(segment.corrupt(0, OTHER_RECORDS));
            }
            Err(error @ DiskError::Corrupt { .. }) if is_listed => Summary::listed_in(reference).ok_or(error)?,
            read => read?,
        };

        let span = self.walk(&segment, reference, &footer.to_footer(records_end), visit)?;
        segment.set_records(span, records_end, false, contents);
        segment.continue_footer(footer);
        Ok(segment)
    }

    /// Passes the live records of a footer to `visit`, and notes the dead ones.
    fn walk(
        &mut self,
        segment: &Segment,
        reference: &SegmentRef,
        footer: &Footer,
        visit: &mut VisitEntry<'_>,
    ) -> Result<Span, DiskError> {
        let corrupt_footer = || segment.corrupt(footer.records_end.into(), "a footer that does not fit the segment");
        let mut dead = ExpectedDeadRecords::of(segment, reference)?;
        let (mut cursor, mut span, mut count) = (FooterCursor::new(HEADER_BYTES), Span::default(), 0);
        while !cursor.is_at_end(&footer.entries) {
            let entry = cursor.next(&footer.entries).ok_or_else(corrupt_footer)?;
            span.push(entry.revision.main, entry.offset);
            let location = entry.location(segment.id());
            visit_record(segment, &mut self.last, entry.revision, location, &entry.fields, &mut dead, visit)?;
            count += 1;
        }
        if cursor.offset() != footer.records_end || count != footer.count {
            return Err(corrupt_footer());
        }

        self.record_dead(segment, dead)?;
        Ok(span)
    }

    fn record_dead(&mut self, segment: &Segment, mut dead: ExpectedDeadRecords) -> Result<(), DiskError> {
        if let Some(offset) = dead.expected.next() {
            return Err(segment.corrupt(offset.into(), "no record, expected one that the checkpoint calls dead"));
        }
        self.dead.insert(segment.id(), dead.met);
        Ok(())
    }
}

/// Checks that a record is newer than the one before, whose revision is `last`, and passes it to `visit` unless it is
/// dead.
fn visit_record(
    segment: &Segment,
    last: &mut Revision,
    revision: Revision,
    location: Location,
    fields: &KeyFields<'_>,
    dead: &mut ExpectedDeadRecords,
    visit: &mut VisitEntry<'_>,
) -> Result<(), DiskError> {
    if revision <= *last {
        let what =
            format!("revision {}.{}, expected one above {}.{}", revision.main, revision.sub, last.main, last.sub);
        return Err(segment.corrupt(location.offset.into(), what));
    }
    *last = revision;

    if dead.meet(location) {
        return Ok(());
    }
    visit(LoadedEntry {
        key: fields.key,
        revision,
        create_revision: fields.create_revision,
        version: fields.version,
        lease: fields.lease,
        location,
    });
    Ok(())
}

/// The records of one segment that the checkpoint lists as dead.
struct ExpectedDeadRecords {
    /// The offsets of the dead records that loading has yet to reach, in increasing order.
    expected: Peekable<IntoIter<u32>>,
    met: DeadRecords,
}

impl ExpectedDeadRecords {
    fn of(segment: &Segment, reference: &SegmentRef) -> Result<Self, DiskError> {
        let Some(offsets) = DeadRecords::decode_offsets(&reference.dead_offsets) else {
            return Err(segment.corrupt(0, "the checkpoint's list of this segment's dead records cannot be read"));
        };
        Ok(Self { expected: offsets.into_iter().peekable(), met: DeadRecords::default() })
    }

    /// Returns whether the next record, at `location`, is dead. If so, adds it to `met`.
    fn meet(&mut self, location: Location) -> bool {
        let is_dead = self.expected.next_if_eq(&location.offset).is_some();
        if is_dead {
            self.met.insert(location.offset, location.length);
        }
        is_dead
    }
}

/// Rebuilds a sealed segment's footer from its records and writes it back. The records and the new footer must add up
/// to exactly the expected file length, which fails if a record is missing or damaged.
pub(super) fn rebuild_footer(segment: &Arc<Segment>, reference: &SegmentRef) -> Result<Footer, DiskError> {
    let mut summary = Summary::default();
    let mut records_end = HEADER_BYTES;
    let mut blocks = Blocks::new(segment.clone(), HEADER_BYTES, segment.length());
    let is_at_end = |footer: &FooterBuilder, records_end: u32| {
        u64::from(records_end) + (footer.entries().len() + TRAILER_BYTES) as u64 == reference.length
    };

    // Detect the end of the records by offset first, because the keys in the footer may look like records.
    while !is_at_end(&summary.footer, records_end)
        && let Some(record) = blocks.next()
    {
        let record = match record {
            Ok(record) => record,
            // Stop at the first unreadable record. The length check below shows whether this is the true end.
            Err(DiskError::Corrupt { .. }) => break,
            Err(error) => return Err(error),
        };
        summary.push(segment, &record)?;
        records_end = record.offset + record.bytes.len() as u32;
    }

    let Summary { footer, contents } = summary;
    let bytes = footer.finish(records_end);
    if u64::from(records_end) + bytes.len() as u64 != reference.length {
        let what = "neither a whole record nor the end of the records, and the segment's footer is broken too";
        return Err(segment.corrupt(records_end.into(), what));
    }
    if !contents.are(&reference.contents) {
        return Err(segment.corrupt(records_end.into(), OTHER_RECORDS));
    }

    segment.repair_footer(&bytes, records_end)?;
    Ok(footer.to_footer(records_end))
}

/// Accumulates a segment's footer and its `Contents` while its records are read in order.
#[derive(Default)]
pub(super) struct Summary {
    pub(super) footer: FooterBuilder,
    pub(super) contents: Contents,
}

impl Summary {
    /// Reads and verifies the records before the offset `end`.
    pub(super) fn of_records(segment: &Arc<Segment>, end: u64) -> Result<Self, DiskError> {
        let (mut summary, mut blocks) = (Self::default(), Blocks::new(segment.clone(), HEADER_BYTES, end));
        while let Some(record) = blocks.next() {
            summary.push(segment, &record?)?;
        }
        Ok(summary)
    }

    /// Takes the summary of the active segment from the checkpoint.
    fn listed_in(reference: &SegmentRef) -> Option<Self> {
        let (mut footer, mut cursor) = (FooterBuilder::default(), FooterCursor::new(HEADER_BYTES));
        while !cursor.is_at_end(&reference.entries) {
            let entry = cursor.next(&reference.entries)?;
            footer.push(entry.revision, entry.deletion, &entry.fields, entry.length, entry.author_bytes);
        }
        let fits = footer.count() as usize * CHECKSUM_BYTES == reference.checksums.len();
        fits.then(|| Self { footer, contents: Contents::Growing(reference.checksums.to_vec()) })
    }

    /// Adds the next record.
    fn push(&mut self, segment: &Segment, record: &Verified<'_>) -> Result<(), DiskError> {
        let Some(fields) = key_fields(record.parts.deletion, record.payload()) else {
            return Err(segment.corrupt(record.offset.into(), "a record that holds no key-value"));
        };
        self.footer.push(
            record.parts.revision,
            record.parts.deletion,
            &fields,
            record.bytes.len() as u32,
            record.parts.author_bytes(),
        );
        self.contents.push(record.bytes);
        Ok(())
    }
}
