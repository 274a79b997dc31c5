//! The encoding of a record, and a parser for the few payload fields that the key index needs. `decode` accepts exactly
//! the bytes that `encode` writes.
//!
//! ```text
//! crc32c u32 | body length u32 | flags u8 | main u64 | sub u32 | [author length u8 | author] | payload
//! ```
//! Numbers are little endian. The checksum covers all bytes after it, and the body begins with the flags. Flag bit 0
//! marks a deletion, and bit 1 marks a record with an author (who made the write, and when).
//!
//! A `Location` holds the length of the record and the length of its author. The length of the payload follows from
//! these two, so the store can compute the size of a reply before it reads the records.

use crate::kv::encode::{u32_at, u64_at};
use crate::kv::revision::Revision;
use bytes::Bytes;
use prost::encoding::decode_varint;
use std::ops::Range;

/// Size of a record's frame, which consists of the checksum and the body length.
pub(crate) const FRAME_BYTES: usize = 8;
/// Number of bytes that a record has in addition to its payload and its author.
pub const RECORD_OVERHEAD: usize = FRAME_BYTES + 13;
const FLAG_DELETION: u8 = 1;
const FLAG_AUTHOR: u8 = 2;
/// Maximum length of an encoded author. With its one-byte length prefix, an author takes at most 255 bytes, so that
/// size fits in the `u8` [`Location::author_bytes`].
pub const AUTHOR_BYTES_MAX: usize = 254;
/// Maximum number of bytes in a record before its payload.
pub const RECORD_HEAD_BYTES_MAX: usize = RECORD_OVERHEAD + 1 + AUTHOR_BYTES_MAX;
/// Maximum length of a record. It keeps offsets within a segment below 2^32, with room for the segment's header.
const RECORD_BYTES_MAX: usize = (u32::MAX - 1024) as usize;

/// The position of a record in the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub struct Location {
    /// Id of the segment.
    pub segment: u32,
    /// Offset of the record in the segment.
    pub offset: u32,
    /// Length of the record in bytes, including its frame.
    pub length: u32,
    /// Number of bytes in the record that hold the author, including its one-byte length prefix. It is 0 for a record
    /// without an author.
    pub author_bytes: u8,
}

impl Location {
    /// Returns the length of the record's encoded key-value.
    pub fn key_value_bytes(self) -> usize {
        (self.length as usize).saturating_sub(RECORD_OVERHEAD + usize::from(self.author_bytes))
    }
}

/// A record that was read from the log and passed its checksum.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Record {
    /// The revision of the change.
    pub revision: Revision,
    /// Whether the change deletes the key.
    pub deletion: bool,
    /// The encoded `mvccpb.KeyValue`. For a deletion it holds only the key.
    pub key_value: Bytes,
    /// The encoded `quoratepb.Author`; empty if it is unknown.
    pub author: Bytes,
}

impl Record {
    /// Returns the record's bytes as they are stored in a segment.
    pub fn encode(&self) -> Bytes {
        let mut bytes = Vec::with_capacity(RECORD_OVERHEAD + self.key_value.len());
        encode(&mut bytes, self.revision, self.deletion, &self.key_value, &self.author);
        bytes.into()
    }
}

/// The metadata of a record that is loaded at start-up to build the key index.
#[derive(Clone, Copy, Debug)]
pub struct LoadedEntry<'a> {
    /// The key.
    pub key: &'a [u8],
    /// The revision of the change.
    pub revision: Revision,
    /// The revision that created the key; 0 for a deletion.
    pub create_revision: i64,
    /// Number of writes since the key was created; 0 for a deletion.
    pub version: i64,
    /// The key's lease, or 0 for none.
    pub lease: i64,
    /// The position of the record in the log.
    pub location: Location,
}

/// A decoded record whose payload is given as a range within the record's bytes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Parts {
    pub(crate) revision: Revision,
    pub(crate) deletion: bool,
    pub(crate) payload: Range<usize>,
}

impl Parts {
    /// Returns how many bytes of the record hold the author, including the length prefix ([`Location::author_bytes`]).
    pub(crate) fn author_bytes(&self) -> u8 {
        (self.payload.start - RECORD_OVERHEAD) as u8
    }

    /// Returns the range of the encoded author, which is empty if there is none.
    pub(crate) fn author(&self) -> Range<usize> {
        self.payload.start.min(RECORD_OVERHEAD + 1)..self.payload.start
    }

    /// Builds a `Record` from the record's `bytes`. The payload and the author are copied, so that the result does not
    /// keep a large read buffer in memory.
    pub(crate) fn to_record(&self, bytes: &[u8]) -> Record {
        Record {
            revision: self.revision,
            deletion: self.deletion,
            key_value: Bytes::copy_from_slice(&bytes[self.payload.clone()]),
            author: Bytes::copy_from_slice(&bytes[self.author()]),
        }
    }
}

/// The fields of an encoded `mvccpb.KeyValue` that the index keeps. For a deletion, all numbers are 0.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct KeyFields<'a> {
    pub(crate) key: &'a [u8],
    pub(crate) create_revision: i64,
    pub(crate) version: i64,
    pub(crate) lease: i64,
}

/// Returns the value for [`Location::author_bytes`] of a record with this author. Panics if the author is too long.
pub(crate) fn author_bytes(author: &[u8]) -> u8 {
    assert!(author.len() <= AUTHOR_BYTES_MAX, "an author of {} bytes fits no record", author.len());
    if author.is_empty() { 0 } else { author.len() as u8 + 1 }
}

/// Appends a record to a buffer and returns its length. Panics if the payload is too long for a segment.
pub(crate) fn encode(buffer: &mut Vec<u8>, revision: Revision, deletion: bool, key_value: &[u8], author: &[u8]) -> u32 {
    let start = buffer.len();
    buffer.extend_from_slice(&[0; FRAME_BYTES]);
    buffer.push(if deletion { FLAG_DELETION } else { 0 } | if author.is_empty() { 0 } else { FLAG_AUTHOR });
    let sub = u32::try_from(revision.sub).expect("a transaction has fewer than 2^32 changes");
    buffer.extend_from_slice(&revision.main.to_le_bytes());
    buffer.extend_from_slice(&sub.to_le_bytes());
    if !author.is_empty() {
        buffer.push(author_bytes(author) - 1);
        buffer.extend_from_slice(author);
    }
    buffer.extend_from_slice(key_value);

    // Fill in the body length and the checksum. Compute the checksum last, because it also covers the body length.
    let length = buffer.len() - start;
    assert!(length <= RECORD_BYTES_MAX, "a record of {length} bytes fits no segment");
    let body_length = (length - FRAME_BYTES) as u32;
    buffer[start + 4..start + 8].copy_from_slice(&body_length.to_le_bytes());
    let checksum = crc32c::crc32c(&buffer[start + 4..]);
    buffer[start..start + 4].copy_from_slice(&checksum.to_le_bytes());
    length as u32
}

/// Returns the length of the whole record that begins with `frame`.
pub(crate) fn framed_length(frame: &[u8]) -> u64 {
    FRAME_BYTES as u64 + u64::from(u32_at(frame, 4))
}

/// Verifies and decodes a record that fills `bytes` exactly. The error describes the defect.
pub(crate) fn decode(bytes: &[u8]) -> Result<Parts, String> {
    if bytes.len() < RECORD_OVERHEAD {
        return Err(format!("a record of {} bytes, expected at least {RECORD_OVERHEAD}", bytes.len()));
    }
    let length = framed_length(bytes);
    if length != bytes.len() as u64 {
        return Err(format!("a record of {length} bytes, expected {}", bytes.len()));
    }
    let (found, expected) = (crc32c::crc32c(&bytes[4..]), u32_at(bytes, 0));
    if found != expected {
        return Err(format!("a record with checksum {found:08x}, expected {expected:08x}"));
    }
    parts_of(bytes)
        .ok_or_else(|| format!("a record whose flags, {:02x}, are unknown or do not fit it", bytes[FRAME_BYTES]))
}

/// Returns the offset of the payload in the record at the start of `bytes`. Returns `None` if the record is too short
/// or has unknown flags.
pub(crate) fn payload_start(bytes: &[u8]) -> Option<usize> {
    let start = match *bytes.get(FRAME_BYTES)? & !FLAG_DELETION {
        0 => RECORD_OVERHEAD,
        FLAG_AUTHOR => {
            let length = usize::from(*bytes.get(RECORD_OVERHEAD)?);
            (1..=AUTHOR_BYTES_MAX).contains(&length).then_some(RECORD_OVERHEAD + 1 + length)?
        }
        _ => return None,
    };
    (start <= bytes.len()).then_some(start)
}

/// Decodes a record without verifying its checksum. Returns `None` if it is too short or has unknown flags.
pub(crate) fn parts_of(bytes: &[u8]) -> Option<Parts> {
    let start = payload_start(bytes)?;
    Some(Parts {
        revision: Revision { main: u64_at(bytes, 9) as i64, sub: u32_at(bytes, 17).into() },
        deletion: bytes[FRAME_BYTES] & FLAG_DELETION != 0,
        payload: start..bytes.len(),
    })
}

/// Parses the fields of a payload that the key index needs. Returns `None` if the payload is not an encoded
/// `mvccpb.KeyValue`.
pub(crate) fn key_fields(deletion: bool, key_value: &[u8]) -> Option<KeyFields<'_>> {
    let mut reader = Reader { bytes: key_value, position: 0 };
    let mut fields = KeyFields { key: &[], create_revision: 0, version: 0, lease: 0 };
    while reader.position < key_value.len() {
        let tag = reader.varint()?;
        // A protobuf tag consists of a field number and a wire type. For a field that the index does not need, the wire
        // type tells how to skip it.
        match (tag >> 3, tag & 7) {
            (0, _) => return None,
            (1, 2) => fields.key = reader.delimited()?,
            (2, 0) => fields.create_revision = reader.varint()? as i64,
            (4, 0) => fields.version = reader.varint()? as i64,
            (6, 0) => fields.lease = reader.varint()? as i64,
            (_, 0) => drop(reader.varint()?),
            (_, 1) => drop(reader.take(8)?),
            (_, 2) => drop(reader.delimited()?),
            (_, 5) => drop(reader.take(4)?),
            _ => return None,
        }
    }
    Some(if deletion { KeyFields { create_revision: 0, version: 0, lease: 0, ..fields } } else { fields })
}

/// Returns the byte range of the value within an encoded `mvccpb.KeyValue`. The range is empty if there is no value, or
/// if the fields are not in the order in which the store writes them.
pub(crate) fn value_range(key_value: &[u8]) -> Range<usize> {
    let mut reader = Reader { bytes: key_value, position: 0 };
    let mut find = || loop {
        match reader.u8()? {
            0x0a => drop(reader.delimited()?),
            0x10 | 0x18 | 0x20 => drop(reader.varint()?),
            0x2a => return reader.delimited().map(|value| reader.position - value.len()..reader.position),
            _ => return None,
        }
    };
    find().unwrap_or_default()
}

/// A cursor that reads numbers and byte strings from a slice. Its methods return `None` if the slice ends too early.
pub(crate) struct Reader<'a> {
    pub(crate) bytes: &'a [u8],
    pub(crate) position: usize,
}

impl<'a> Reader<'a> {
    pub(crate) fn u8(&mut self) -> Option<u8> {
        let byte = *self.bytes.get(self.position)?;
        self.position += 1;
        Some(byte)
    }

    pub(crate) fn varint(&mut self) -> Option<u64> {
        let mut rest = self.bytes.get(self.position..)?;
        let value = decode_varint(&mut rest).ok()?;
        self.position = self.bytes.len() - rest.len();
        Some(value)
    }

    pub(crate) fn take(&mut self, count: usize) -> Option<&'a [u8]> {
        let taken = self.bytes.get(self.position..self.position.checked_add(count)?)?;
        self.position += count;
        Some(taken)
    }

    fn delimited(&mut self) -> Option<&'a [u8]> {
        let length = usize::try_from(self.varint()?).ok()?;
        self.take(length)
    }
}
