//! What can still be read of segments that are damaged.
//!
//! Owns how a place behind the damage is found again: by the footer where there is one, else by what the broken record says of its
//! length. Changes nothing. Invariants: records are told in strictly rising revision order, and what is told as a record was verified;
//! what lies within a key or a value is never told.
//!
//! A client may write whole records into a value, with right checksums and any key. So a record that is found behind the damage counts
//! only if the broken one ends before it for certain. Where nobody can tell, a gap is told instead.

use super::dead::DeadRecords;
use super::footer::{FooterBuilder, FooterCursor, TRAILER_BYTES, Trailer};
use super::record::{
    FRAME_BYTES, KeyFields, Parts, RECORD_OVERHEAD, Reader, decode, framed_length, key_fields, parts_of,
};
use super::segment::{HEADER_BYTES, segment_path};
use crate::error::DiskError;
use crate::kv::encode::u32_at;
use crate::kv::revision::Revision;
use crate::storage::disk::Disk;
use quorate_proto::quoratepb::SegmentRef;
use std::io::ErrorKind;

/// Read at once, and what of that is given up when it cannot be read: a disk loses whole blocks.
const READ_BYTES: usize = 1 << 20;
const BLOCK_BYTES: usize = 4 << 10;

/// So many broken records in a row may bound each other.
const BROKEN_MAX: usize = 16;

/// The longest record that is expected, bytes: members take requests of 1.5 MiB unless they are told otherwise. What begins farther
/// behind a broken record is no part of it.
const RECORD_BYTES_EXPECTED: usize = 2 << 20;

/// What lies at the next place.
pub(crate) enum Salvaged<'a> {
    /// A record that is whole.
    Record { revision: Revision, deletion: bool, fields: KeyFields<'a>, key_value: &'a [u8] },
    /// A record whose value is lost. The rest is the footer's, or what the record itself says beside its wrong checksum.
    Lost { revision: Revision, deletion: bool, fields: KeyFields<'a> },
    /// Bytes that tell nothing.
    Gap { path: String, offset: u64, bytes: u64 },
}

/// Takes what is found.
type Tell<'a> = &'a mut dyn FnMut(Salvaged<'_>) -> Result<(), DiskError>;

/// Tells everything but the dead records. `newest`: no revision is above it.
pub(crate) fn salvage(
    disk: &dyn Disk,
    folder: &str,
    references: &[SegmentRef],
    newest: i64,
    tell: Tell<'_>,
) -> Result<(), DiskError> {
    let mut last = Revision::default();
    for reference in references {
        let path = segment_path(folder, reference.id);
        let bytes = read(disk, &path, reference.length)?;
        let dead = DeadRecords::decode_offsets(&reference.dead_offsets).unwrap_or_default();
        let mut pass = Pass { path, bytes: &bytes, dead, newest, last, tell: &mut *tell };
        match reference.sealed.then(|| footer(&bytes)).flatten() {
            Some(entries) => pass.by_footer(entries)?,
            None => {
                // Where only the entries are broken, the trailer still tells where the records end.
                let end = if reference.sealed { records_end(&bytes) } else { Some(bytes.len()) };
                pass.bytes = &bytes[..end.unwrap_or(bytes.len())];
                pass.by_records(end.is_some())?;
            }
        }
        last = pass.last;
    }
    Ok(())
}

/// The file's bytes as far as they can be read, zeros for the others. One that is there and may not be opened is no damage.
fn read(disk: &dyn Disk, path: &str, length: u64) -> Result<Vec<u8>, DiskError> {
    let mut bytes = vec![0; usize::try_from(length).unwrap_or(0)];
    let file = match disk.open(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(bytes),
        opened => opened.map_err(|error| DiskError::io(path, error))?,
    };
    for (number, part) in bytes.chunks_mut(READ_BYTES).enumerate() {
        let offset = (number * READ_BYTES) as u64;
        if file.read_at(part, offset).is_ok() {
            continue;
        }
        for (number, block) in part.chunks_mut(BLOCK_BYTES).enumerate() {
            if file.read_at(block, offset + (number * BLOCK_BYTES) as u64).is_err() {
                block.fill(0);
            }
        }
    }
    Ok(bytes)
}

/// The footer's entries, if it is whole.
fn footer(bytes: &[u8]) -> Option<&[u8]> {
    let end = bytes.len().checked_sub(TRAILER_BYTES)?;
    let trailer = Trailer::decode(&bytes[end..])?;
    let start = trailer.footer_offset as usize;
    let entries = bytes.get(start..start.checked_add(trailer.footer_length as usize)?)?;
    (crc32c::crc32c(entries) == trailer.footer_checksum).then_some(entries)
}

/// Where a sealed segment's records end, if its trailer is whole.
fn records_end(bytes: &[u8]) -> Option<usize> {
    let trailer = Trailer::decode(&bytes[bytes.len().checked_sub(TRAILER_BYTES)?..])?;
    Some(trailer.footer_offset as usize).filter(|end| (HEADER_BYTES as usize..bytes.len()).contains(end))
}

/// One segment.
struct Pass<'a> {
    path: String,
    bytes: &'a [u8],
    dead: Vec<u32>,
    newest: i64,
    last: Revision,
    tell: Tell<'a>,
}

impl<'a> Pass<'a> {
    fn by_footer(&mut self, entries: &[u8]) -> Result<(), DiskError> {
        let mut cursor = FooterCursor::new(HEADER_BYTES);
        while !cursor.is_at_end(entries) {
            // Its checksum is right: whoever wrote it wrote entries.
            let Some(entry) = cursor.next(entries) else { break };
            if self.is_dead(entry.offset as usize) {
                continue;
            }
            let (revision, deletion) = (entry.revision, entry.deletion);
            let found = self.record_at(entry.offset as usize).filter(|(parts, _)| parts.revision == revision);
            self.last = revision;
            (self.tell)(match found {
                Some((Parts { payload, .. }, record)) => {
                    Salvaged::Record { revision, deletion, fields: entry.fields, key_value: &record[payload] }
                }
                None => Salvaged::Lost { revision, deletion, fields: entry.fields },
            })?;
        }
        Ok(())
    }

    /// `is_end_known`: there are only records. Otherwise a footer follows them that is broken, trailer and all.
    fn by_records(&mut self, is_end_known: bool) -> Result<(), DiskError> {
        let mut position = HEADER_BYTES as usize;
        let mut expected = FooterBuilder::default();
        while position < self.bytes.len() {
            let left = self.bytes.len() - position;
            // To be asked first: the keys in the footer may look like records.
            if !is_end_known && left == expected.entries().len() + TRAILER_BYTES {
                return Ok(());
            }
            if let Some((Parts { revision, deletion, payload }, record)) = self.record_at(position) {
                let key_value = &record[payload];
                let fields = key_fields(deletion, key_value).expect("looked at");
                expected.push(revision, deletion, &fields, record.len() as u32);
                self.last = revision;
                if !self.is_dead(position) {
                    (self.tell)(Salvaged::Record { revision, deletion, fields, key_value })?;
                }
                position += record.len();
            } else if let Some((revision, deletion, fields, length)) = self.remainder_at(position, BROKEN_MAX) {
                expected.push(revision, deletion, &fields, length as u32);
                self.last = revision;
                if !self.is_dead(position) {
                    (self.tell)(Salvaged::Lost { revision, deletion, fields })?;
                }
                position += length;
            } else {
                // Behind a gap the footer's length tells nothing any more, and so nobody knows where the records end.
                let end = if is_end_known { self.behind_broken(position) } else { self.bytes.len() };
                let (path, offset, bytes) = (self.path.clone(), position as u64, (end - position) as u64);
                (self.tell)(Salvaged::Gap { path, offset, bytes })?;
                position = end;
            }
        }
        Ok(())
    }

    /// Where the next record begins behind one that is broken and tells no key.
    fn behind_broken(&self, offset: usize) -> usize {
        if let Some(end) = self.end_by_payload(offset).or_else(|| self.end_by_frame(offset)) {
            return end;
        }
        // The checkpoint names the places of dead records.
        let named = self.dead.iter().map(|&dead| dead as usize).find(|&dead| dead > offset);
        let limit = named.unwrap_or(self.bytes.len()).min(self.bytes.len());
        let mut from = offset + 1;
        while let Some(first) = (from..limit).find(|&at| self.record_at(at).is_some()) {
            let mut place = first;
            while let Some((_, record)) = self.record_at(place).filter(|_| place < first + RECORD_BYTES_EXPECTED) {
                place += record.len();
            }
            if place >= first + RECORD_BYTES_EXPECTED {
                return place.min(limit);
            }
            from = place.max(first + 1);
        }
        limit
    }

    /// The end of a broken record of which only the length in its frame is wrong: its payload tells the right one, and the checksum
    /// proves it.
    fn end_by_payload(&self, offset: usize) -> Option<usize> {
        let checksum = u32_at(self.bytes.get(offset..offset + FRAME_BYTES)?, 0);
        let is_proven = |end: &usize| {
            let body = &self.bytes[offset + FRAME_BYTES..*end];
            crc32c::crc32c_append(crc32c::crc32c(&(body.len() as u32).to_le_bytes()), body) == checksum
        };
        head_at(self.bytes, offset + RECORD_OVERHEAD)?.ends.into_iter().find(is_proven)
    }

    /// The end of a broken record whose length is right, since the next record begins there.
    fn end_by_frame(&self, offset: usize) -> Option<usize> {
        let length = framed_length(self.bytes.get(offset..offset + FRAME_BYTES)?);
        let end = offset.checked_add(usize::try_from(length).ok()?)?;
        self.record_at(end).map(|_| end)
    }

    /// What a broken record says of itself, if that can be: most damage is in values, which are the longest part. Where it says
    /// that it ends there must be the next record, or the end; up to `more` of those that follow may be broken in the same way.
    fn remainder_at(&self, offset: usize, more: usize) -> Option<(Revision, bool, KeyFields<'a>, usize)> {
        let record = self.framed_at(offset)?;
        let Parts { revision, deletion, payload } = parts_of(record)?;
        let fields = key_fields(deletion, &record[payload])?;
        let is_likely = revision > self.last && revision.main <= self.newest && !fields.key.is_empty();
        let end = offset + record.len();
        // A wrong length may lead into a value, a wrong revision to another key's record.
        let head = head_at(self.bytes, offset + RECORD_OVERHEAD)?;
        if !head.ends.contains(&end) || (!deletion && head.mod_revision != revision.main) {
            return None;
        }
        let next = || {
            let whole = self.record_at(end).map(|(next, _)| next.revision);
            whole.or_else(|| self.remainder_at(end, more.checked_sub(1)?).map(|(next, ..)| next))
        };
        let is_bounded = is_likely && (end == self.bytes.len() || next().is_some_and(|next| next > revision));
        is_bounded.then_some((revision, deletion, fields, record.len()))
    }

    /// The bytes that the frame at `offset` claims for its record, if they are all there.
    fn framed_at(&self, offset: usize) -> Option<&'a [u8]> {
        let rest = self.bytes.get(offset..).filter(|rest| rest.len() >= RECORD_OVERHEAD)?;
        rest.get(..usize::try_from(framed_length(rest)).ok()?)
    }

    fn is_dead(&self, offset: usize) -> bool {
        u32::try_from(offset).is_ok_and(|offset| self.dead.binary_search(&offset).is_ok())
    }

    /// The record that begins at `offset`, if one does that may come next. What costs least is looked at first: a gap is gone
    /// through byte by byte.
    fn record_at(&self, offset: usize) -> Option<(Parts, &'a [u8])> {
        let record = self.framed_at(offset)?;
        let main = parts_of(record)?.revision.main;
        if main < self.last.main || main > self.newest {
            return None;
        }
        let parts = decode(record).ok().filter(|parts| parts.revision > self.last)?;
        key_fields(parts.deletion, &record[parts.payload.clone()])?;
        Some((parts, record))
    }
}

/// What the head of a payload says, whether or not its record is whole.
struct Head {
    mod_revision: i64,
    /// Where the payload can end: behind its value, and behind the lease that may follow.
    ends: [usize; 2],
}

/// Reads the payload that begins at `start`. Its fields stand in the order of their numbers, and each may be left out. `None`: it is none,
/// or not all there.
fn head_at(bytes: &[u8], start: usize) -> Option<Head> {
    const MOD_REVISION: u8 = 0x18;
    const LEASE: u8 = 0x30;
    bytes.get(start)?;
    let mut reader = Reader { bytes, position: start };
    let mut mod_revision = 0;
    // Key, create revision, mod revision, version and value.
    for tag in [0x0a, 0x10, MOD_REVISION, 0x20, 0x2a] {
        if bytes.get(reader.position) != Some(&tag) {
            continue;
        }
        reader.position += 1;
        let number = reader.varint()?;
        match tag {
            MOD_REVISION => mod_revision = number as i64,
            0x0a | 0x2a => {
                reader.take(usize::try_from(number).ok()?)?;
            }
            _ => {}
        }
    }
    let behind_value = reader.position;
    let has_lease = reader.u8() == Some(LEASE) && reader.varint().is_some();
    Some(Head { mod_revision, ends: [behind_value, if has_lease { reader.position } else { behind_value }] })
}
