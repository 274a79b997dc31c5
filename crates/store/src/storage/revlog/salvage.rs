//! Recovers the readable records of damaged segments, without changing any file.
//!
//! The key of a damaged record counts only if a checksum covers it: that of the footer, the checkpoint or the index file.
//! Without such a list, a damaged record is a gap, and the next record is found through the lengths in the damaged one.
//! Records are reported in strictly increasing revision order, and as intact only after they have been verified.
//!
//! Bytes inside a key or value must never be reported as a record: a client can store a value that contains forged
//! records with valid checksums. So a record that follows the damage is accepted only if the damaged record certainly
//! ends before it. Otherwise a gap is reported.

use super::compressed::CompressedFile;
use super::contents::{CHECKSUM_BYTES, Contents};
use super::dead::DeadRecords;
use super::footer::{Footer, FooterBuilder, FooterCursor, TRAILER_BYTES, Trailer};
use super::header::{HEADER_BYTES, encode_header};
use super::record::{
    FRAME_BYTES, KeyFields, LoadedEntry, Location, Parts, RECORD_OVERHEAD, Reader, Record, decode, framed_length,
    key_fields, parts_of, payload_start,
};
use super::unreadable::is_bad_block;
use crate::kv::encode::u32_at;
use crate::kv::revision::Revision;
use crate::storage::disk::{DiskFile, read_exact_at};
use bytes::Bytes;
use quorate_proto::quoratepb::SegmentRef;
use std::io;
use std::sync::Arc;

/// The size of one read. If a read fails, it is retried in blocks of `BLOCK_BYTES`, because a disk loses whole blocks.
const READ_BYTES: usize = 1 << 20;
const BLOCK_BYTES: usize = 4 << 10;

/// The most further damaged records that are followed to confirm where a damaged record ends.
const CORRUPT_RECORDS_MAX: usize = 16;

/// The size of the largest expected record. By default, members accept requests of up to 1.5 MiB. Data that starts
/// farther than this after a damaged record is not part of that record.
const RECORD_BYTES_EXPECTED: usize = 2 << 20;

/// One item found in a segment.
pub(crate) enum Salvaged {
    Record(Record),
    CorruptRecord(CorruptRecord),
    /// Bytes from which no record can be recovered.
    Gap {
        offset: u64,
        bytes: u64,
    },
}

/// A record of which everything is known except its value and its author.
pub(crate) struct CorruptRecord {
    pub(crate) key: Bytes,
    /// The rest of what the key index keeps of the record. Its own key is empty.
    pub(crate) entry: LoadedEntry<'static>,
    /// The damaged bytes.
    pub(crate) bytes: Bytes,
    /// The record's checksum. Unless the checkpoint lists it, it comes from the damaged bytes and may be wrong.
    pub(crate) checksum: Bytes,
}

/// Returns the items of a segment, except for dead records. `file` is `None` if it is gone. The segment's revisions lie after
/// `last` and at most at `newest`. `substitute` is asked only if the footer is corrupt.
pub(crate) fn salvage(
    file: Option<&Arc<dyn DiskFile>>,
    reference: &SegmentRef,
    last: Revision,
    newest: i64,
    substitute: &dyn Fn() -> Option<Footer>,
) -> io::Result<Vec<Salvaged>> {
    let mut bytes = vec![0; usize::try_from(reference.length).unwrap_or(0)];
    if let Some(file) = file {
        read(&**as_compressed(file, reference).as_ref().unwrap_or(file), &mut bytes)?;
    }
    if is_foreign(&bytes, reference) {
        bytes.fill(0);
    }

    let bytes = Bytes::from(bytes);
    let dead = DeadRecords::decode_offsets(&reference.dead_offsets).unwrap_or_default();
    let mut pass = Pass { shared: &bytes, bytes: &bytes, dead, newest, last, found: Vec::new() };
    let listed =
        if reference.sealed { footer(&bytes) } else { Some(&reference.entries[..]).filter(|list| !list.is_empty()) };
    if let Some(entries) = listed {
        pass.by_footer(entries, reference);
    } else if let Some(footer) = substitute() {
        pass.by_footer(&footer.entries, reference);
    } else {
        // If only the footer's entries are damaged, the trailer still gives the end of the records.
        let end = if reference.sealed { records_end(&bytes) } else { Some(bytes.len()) };
        pass.bytes = &bytes[..end.unwrap_or(bytes.len())];
        pass.by_records(end.is_some());
    }
    Ok(pass.found)
}

/// Reads a file into zeros, which stay in place of missing bytes and bad blocks. Any other failure is no sign of damage.
fn read(file: &dyn DiskFile, bytes: &mut [u8]) -> io::Result<()> {
    for (number, part) in bytes.chunks_mut(READ_BYTES).enumerate() {
        let offset = (number * READ_BYTES) as u64;
        if file.read_at(part, offset).is_ok() {
            continue;
        }
        for (number, block) in part.chunks_mut(BLOCK_BYTES).enumerate() {
            match file.read_at(block, offset + (number * BLOCK_BYTES) as u64) {
                Err(error) if is_bad_block(&error) => block.fill(0),
                read => _ = read?,
            }
        }
    }
    Ok(())
}

/// Opens a file as a compressed one, even if its header is corrupt. A client's value can look like a directory, so a file that
/// has the header or the length of the plain segment is never taken for a compressed one.
fn as_compressed(file: &Arc<dyn DiskFile>, reference: &SegmentRef) -> Option<Arc<dyn DiskFile>> {
    let header = read_exact_at(&**file, 0, HEADER_BYTES as usize).unwrap_or_default();
    if !reference.sealed || header == encode_header(reference.id) || file.len().ok()? == reference.length {
        return None;
    }
    let compressed =
        CompressedFile::open(file.clone()).ok()?.filter(|file| file.segment_bytes() == reference.length)?;
    Some(Arc::new(compressed))
}

/// Returns whether all records of a sealed segment are intact, but are not those that the checkpoint describes.
fn is_foreign(bytes: &[u8], reference: &SegmentRef) -> bool {
    let Some(end) = records_end(bytes).filter(|_| reference.sealed) else { return false };
    let (mut rest, mut contents) = (&bytes[HEADER_BYTES as usize..end], Contents::default());
    while !rest.is_empty() {
        let record = rest.get(..FRAME_BYTES).and_then(|frame| rest.get(..framed_length(frame) as usize));
        let Some(record) = record.filter(|record| decode(record).is_ok()) else { return false };
        contents.push(record);
        rest = &rest[record.len()..];
    }
    !contents.are(&reference.contents)
}

/// Returns the footer's entries, if the footer is intact.
fn footer(bytes: &[u8]) -> Option<&[u8]> {
    let end = bytes.len().checked_sub(TRAILER_BYTES)?;
    let trailer = Trailer::decode(&bytes[end..])?;
    let start = trailer.footer_offset as usize;
    let entries = bytes.get(start..start.checked_add(trailer.footer_length as usize)?)?;
    (crc32c::crc32c(entries) == trailer.footer_checksum).then_some(entries)
}

/// Returns the offset at which a sealed segment's records end, if its trailer is intact.
fn records_end(bytes: &[u8]) -> Option<usize> {
    let trailer = Trailer::decode(&bytes[bytes.len().checked_sub(TRAILER_BYTES)?..])?;
    Some(trailer.footer_offset as usize).filter(|end| (HEADER_BYTES as usize..bytes.len()).contains(end))
}

/// The state of the scan of one segment.
struct Pass<'a> {
    /// The buffer of which `bytes` is a part. The items share it.
    shared: &'a Bytes,
    bytes: &'a [u8],
    dead: Vec<u32>,
    newest: i64,
    last: Revision,
    found: Vec<Salvaged>,
}

impl<'a> Pass<'a> {
    fn by_footer(&mut self, entries: &[u8], reference: &SegmentRef) {
        let (mut cursor, mut checksums) = (FooterCursor::new(HEADER_BYTES), reference.checksums.chunks(CHECKSUM_BYTES));
        while let Some(entry) = cursor.next(entries) {
            let (listed, location @ Location { offset, length, .. }) = (checksums.next(), entry.location(reference.id));
            let record = self.bytes.get(offset as usize..(offset + length) as usize);
            let Some(record) = record.filter(|_| !entry.is_filler() && !self.is_dead(offset as usize)) else {
                continue;
            };

            let checksum = listed.or(record.get(..CHECKSUM_BYTES)).unwrap_or_default();
            match decode(record) {
                Ok(parts) if parts.revision == entry.revision && record.starts_with(checksum) => {
                    self.keep(&parts, record)
                }
                Ok(_) | Err(_) => {
                    let KeyFields { key, create_revision, version, lease } = entry.fields;
                    self.found.push(Salvaged::CorruptRecord(CorruptRecord {
                        key: Bytes::copy_from_slice(key),
                        entry: LoadedEntry {
                            key: &[],
                            revision: entry.revision,
                            create_revision,
                            version,
                            lease,
                            location,
                        },
                        bytes: self.shared.slice_ref(record),
                        checksum: Bytes::copy_from_slice(checksum),
                    }));
                }
            }
        }
    }

    fn keep(&mut self, parts: &Parts, record: &[u8]) {
        let [author, key_value] =
            [parts.author(), parts.payload.clone()].map(|part| self.shared.slice_ref(&record[part]));
        self.found.push(Salvaged::Record(Record {
            revision: parts.revision,
            deletion: parts.deletion,
            key_value,
            author,
        }));
    }

    /// Scans the records without the help of a footer. If `is_end_known` is true, the bytes contain only records.
    /// Otherwise the records are followed by a footer whose trailer is damaged.
    fn by_records(&mut self, is_end_known: bool) {
        let mut position = HEADER_BYTES as usize;
        let mut expected = FooterBuilder::default();
        while position < self.bytes.len() {
            let left = self.bytes.len() - position;
            // Check for the start of the footer first, because the keys in the footer may look like records.
            if !is_end_known && left == expected.entries().len() + TRAILER_BYTES {
                return;
            }

            if let Some((parts, record)) = self.record_at(position) {
                let Parts { revision, deletion, .. } = parts;
                let fields = key_fields(deletion, &record[parts.payload.clone()]).expect("looked at");
                expected.push(revision, deletion, &fields, record.len() as u32, parts.author_bytes());
                self.last = revision;
                if !self.is_dead(position) {
                    self.keep(&parts, record);
                }
                position += record.len();
            } else if let Some((parts, fields)) = self.remainder_at(position, CORRUPT_RECORDS_MAX) {
                let (revision, deletion, length) = (parts.revision, parts.deletion, parts.payload.end);
                expected.push(revision, deletion, &fields, length as u32, parts.author_bytes());
                if !self.is_dead(position) {
                    self.found.push(Salvaged::Gap { offset: position as u64, bytes: length as u64 });
                }
                position += length;
            } else {
                // After a gap the footer's length cannot be predicted, so it cannot reveal where the records end.
                let end = if is_end_known { self.offset_after_corrupt_record(position) } else { self.bytes.len() };
                self.found.push(Salvaged::Gap { offset: position as u64, bytes: (end - position) as u64 });
                position = end;
            }
        }
    }

    /// Returns the offset of the next trustworthy record after a damaged record whose key is unreadable.
    fn offset_after_corrupt_record(&self, offset: usize) -> usize {
        if let Some(end) = self.end_by_payload(offset).or_else(|| self.end_by_frame(offset)) {
            return end;
        }

        // The checkpoint lists the offsets of dead records, so these are known record boundaries.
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

    /// Returns the end of a damaged record if only the length in its frame is wrong. The payload gives the true length,
    /// and the checksum confirms it.
    fn end_by_payload(&self, offset: usize) -> Option<usize> {
        let checksum = u32_at(self.bytes.get(offset..offset + FRAME_BYTES)?, 0);
        let is_proven = |end: &usize| {
            let body = &self.bytes[offset + FRAME_BYTES..*end];
            crc32c::crc32c_append(crc32c::crc32c(&(body.len() as u32).to_le_bytes()), body) == checksum
        };
        head_at(self.bytes, offset)?.ends.into_iter().find(is_proven)
    }

    /// Returns the end of a damaged record according to its frame, if an intact record starts there.
    fn end_by_frame(&self, offset: usize) -> Option<usize> {
        let length = framed_length(self.bytes.get(offset..offset + FRAME_BYTES)?);
        let end = offset.checked_add(usize::try_from(length).ok()?)?;
        self.record_at(end).map(|_| end)
    }

    /// Returns the parts and the key fields of a damaged record, if they are plausible. They
    /// often are, because most damage hits the value, which is the longest part. The record must end at the next record
    /// or at the end of the data. Up to `more` of the following records may be damaged in the same way.
    fn remainder_at(&self, offset: usize, more: usize) -> Option<(Parts, KeyFields<'a>)> {
        let record = self.framed_at(offset)?;
        let parts @ Parts { revision, deletion, .. } = parts_of(record)?;
        let fields = key_fields(deletion, &record[parts.payload.clone()])?;
        let is_likely = revision > self.last && revision.main <= self.newest && !fields.key.is_empty();
        let end = offset + record.len();

        // Check the frame against the payload. A wrong length could point into a value, and a wrong revision could
        // belong to another key's record.
        let head = head_at(self.bytes, offset)?;
        if !head.ends.contains(&end) || (!deletion && head.mod_revision != revision.main) {
            return None;
        }

        let next = || {
            let whole = self.record_at(end).map(|(next, _)| next.revision);
            whole.or_else(|| self.remainder_at(end, more.checked_sub(1)?).map(|(next, _)| next.revision))
        };
        let is_bounded = is_likely && (end == self.bytes.len() || next().is_some_and(|next| next > revision));
        is_bounded.then_some((parts, fields))
    }

    /// Returns the bytes of the record at `offset` according to its frame, or `None` if some are missing.
    fn framed_at(&self, offset: usize) -> Option<&'a [u8]> {
        let rest = self.bytes.get(offset..).filter(|rest| rest.len() >= RECORD_OVERHEAD)?;
        rest.get(..usize::try_from(framed_length(rest)).ok()?)
    }

    fn is_dead(&self, offset: usize) -> bool {
        u32::try_from(offset).is_ok_and(|offset| self.dead.binary_search(&offset).is_ok())
    }

    /// Returns the record at `offset` if it is intact and its revision can come next. The cheapest checks run first,
    /// because this function is called for every byte of a gap.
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

/// The fields that can be parsed from a payload even if its record is damaged.
struct Head {
    mod_revision: i64,
    /// The two possible ends of the payload: after the value, and after the optional lease.
    ends: [usize; 2],
}

/// Parses the payload of the record at `offset`. Its protobuf fields are in the order of their numbers, and each is optional. Returns
/// `None` if the payload is malformed or truncated.
fn head_at(bytes: &[u8], offset: usize) -> Option<Head> {
    const MOD_REVISION: u8 = 0x18;
    const LEASE: u8 = 0x30;
    let start = offset + payload_start(bytes.get(offset..)?)?;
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
