//! Encodes and decodes the header, frames and records of a segment. The format is in docs/formats-wal.md.
//!
//! This module does no I/O. Decoding never panics, whatever the input. Every frame starts with its segment's mark, a
//! secret random number that is drawn when the segment is created, so a client's value is never mistaken for a frame.

use super::Identity;
use crate::api::{HardState, SnapshotPoint};
use bytes::{Buf, BufMut, Bytes};
use prost::Message as _;
use quorate_proto::quoratepb::{ConfState, LogEntry};

/// The format version that this release writes. It also reads older versions.
pub const FORMAT_VERSION: u32 = 2;
/// The old format version, whose frames start with fixed bytes instead of a random number per segment (the mark).
const UNMARKED_VERSION: u32 = 1;
/// File offset of a segment's first frame. The gap after the segment's header keeps the header and the frames in
/// different disk sectors, so a torn write of a frame cannot damage the header.
pub(super) const FIRST_FRAME_OFFSET: u64 = 4096;
/// Every frame starts at a multiple of this many bytes.
pub(super) const FRAME_ALIGNMENT: u64 = 8;
/// Length of a frame's header, in bytes.
pub(super) const FRAME_HEADER_BYTES: usize = 32;
/// The frame number of an end mark: an empty frame that closes a segment. It is written only after the next segment was
/// created. So if recovery finds this frame in the last segment, a newer segment file is missing.
pub(super) const END_MARK_NUMBER: u64 = u64::MAX;
/// Length of a segment's header, in bytes.
pub(super) const SEGMENT_HEADER_BYTES: usize = 80;
/// Length of the first part of a segment's header, including that part's checksum. The part has the same layout in all
/// format versions.
const COMMON_HEADER_BYTES: usize = 64;
/// Maximum length of a frame's body, in bytes.
const BODY_BYTES_MAX: usize = 1 << 30;

const SEGMENT_MAGIC: [u8; 8] = *b"QRTWAL\r\n";
/// The bytes that start each frame in format version 1.
const UNMARKED_FRAME_MAGIC: [u8; 4] = *b"QFrm";

const HARD_STATE: u8 = 1;
const ENTRY: u8 = 2;
const SNAPSHOT: u8 = 3;
const POSITION: u8 = 4;
const CLEAN: u8 = 5;
/// Length of a record's header: one byte for the kind, and four for the payload length.
const RECORD_HEADER_BYTES: usize = 5;

/// The header at the start of a segment file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct SegmentHeader {
    pub(super) identity: Identity,
    pub(super) sequence: u64,
    /// Number of the segment's first frame.
    pub(super) first_frame: u64,
    /// Length of the file. It is 0 if the segment comes from an older release that did not record the length.
    pub(super) file_bytes: u64,
    /// The random number (mark) that starts each frame of the segment, or `None` in format version 1.
    pub(super) mark: Option<u64>,
}

/// The reason why a segment's header cannot be decoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum HeaderError {
    Damaged,
    Version(u32),
}

impl SegmentHeader {
    pub(super) fn encode(&self) -> [u8; SEGMENT_HEADER_BYTES] {
        let mut bytes = [0; SEGMENT_HEADER_BYTES];
        let version = if self.mark.is_some() { FORMAT_VERSION } else { UNMARKED_VERSION };
        bytes[..8].copy_from_slice(&SEGMENT_MAGIC);
        bytes[8..12].copy_from_slice(&version.to_le_bytes());
        bytes[16..24].copy_from_slice(&self.identity.cluster_id.to_le_bytes());
        bytes[24..32].copy_from_slice(&self.identity.member_id.to_le_bytes());
        bytes[32..40].copy_from_slice(&self.sequence.to_le_bytes());
        bytes[40..48].copy_from_slice(&self.first_frame.to_le_bytes());
        bytes[48..56].copy_from_slice(&self.file_bytes.to_le_bytes());

        // Checksum the part of the header that is the same in all format versions. This checksum lets an older release
        // tell a newer format from a damaged header.
        write_checksum(&mut bytes[..COMMON_HEADER_BYTES]);
        if let Some(mark) = self.mark {
            bytes[64..72].copy_from_slice(&mark.to_le_bytes());
            write_checksum(&mut bytes);
        }
        bytes
    }

    pub(super) fn decode(bytes: &[u8]) -> Result<Self, HeaderError> {
        let common: &[u8; COMMON_HEADER_BYTES] = bytes.first_chunk().ok_or(HeaderError::Damaged)?;
        if common[..8] != SEGMENT_MAGIC || !has_valid_checksum(common) {
            return Err(HeaderError::Damaged);
        }

        let mark = match read_u32(common, 8) {
            UNMARKED_VERSION => None,
            FORMAT_VERSION => {
                let whole: &[u8; SEGMENT_HEADER_BYTES] = bytes.first_chunk().ok_or(HeaderError::Damaged)?;
                Some(has_valid_checksum(whole).then(|| read_u64(whole, 64)).ok_or(HeaderError::Damaged)?)
            }
            version => return Err(HeaderError::Version(version)),
        };
        Ok(Self {
            identity: Identity { cluster_id: read_u64(common, 16), member_id: read_u64(common, 24) },
            sequence: read_u64(common, 32),
            first_frame: read_u64(common, 40),
            file_bytes: read_u64(common, 48),
            mark,
        })
    }

    /// Reconstructs a corrupt header from the segment's first frame. No client's value can lie at that frame's offset.
    pub(super) fn of_first_frame(bytes: &[u8], identity: Identity, sequence: u64) -> Option<Self> {
        let mark = u64::from_le_bytes(*bytes.get(FIRST_FRAME_OFFSET as usize..)?.first_chunk()?);
        [Some(mark), None].into_iter().find_map(|mark| {
            let header = Self { identity, sequence, first_frame: 0, file_bytes: 0, mark };
            Some(Self { first_frame: frame_head(bytes, 0, &header, FIRST_FRAME_OFFSET)?.number, ..header })
        })
    }
}

/// Overwrites the last four bytes with the checksum of the bytes before them.
fn write_checksum(bytes: &mut [u8]) {
    let end = bytes.len() - 4;
    let sum = crc32c::crc32c(&bytes[..end]);
    bytes[end..].copy_from_slice(&sum.to_le_bytes());
}

fn has_valid_checksum(bytes: &[u8]) -> bool {
    let end = bytes.len() - 4;
    crc32c::crc32c(&bytes[..end]) == read_u32(bytes, end)
}

/// The header fields that tie a frame to its segment and to its position in the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Frame {
    /// The secret random number with which every frame of this segment starts.
    pub(super) mark: u64,
    /// File offset of the frame.
    pub(super) offset: u64,
    /// The frame's number. Numbers are consecutive across all segments.
    pub(super) number: u64,
}

/// Returns the total length of a frame: its header, a body of `body_bytes`, and the padding.
pub(super) fn frame_bytes(body_bytes: usize) -> u64 {
    ((FRAME_HEADER_BYTES + body_bytes) as u64).next_multiple_of(FRAME_ALIGNMENT)
}

/// Encodes a whole frame into `buffer`, replacing its contents.
pub(super) fn encode_frame<'a>(
    buffer: &mut Vec<u8>,
    frame: Frame,
    records: impl Iterator<Item = &'a Record<&'a LogEntry>>,
) {
    debug_assert!(frame.offset.is_multiple_of(FRAME_ALIGNMENT), "a frame must start at an aligned offset");

    buffer.clear();
    buffer.resize(FRAME_HEADER_BYTES, 0);
    for record in records {
        record.encode(buffer);
    }

    // Fill in the header, which needs the length and the checksum of the body.
    let body_bytes = buffer.len() - FRAME_HEADER_BYTES;
    assert!(body_bytes <= BODY_BYTES_MAX, "a frame of {body_bytes} bytes is beyond what a reader takes");
    let body_sum = crc32c::crc32c(&buffer[FRAME_HEADER_BYTES..]);
    buffer.resize(frame_bytes(body_bytes) as usize, 0);
    buffer[..8].copy_from_slice(&frame.mark.to_le_bytes());
    buffer[8..16].copy_from_slice(&frame.number.to_le_bytes());
    buffer[16..20].copy_from_slice(&encode_offset(frame.offset).to_le_bytes());
    buffer[20..24].copy_from_slice(&(body_bytes as u32).to_le_bytes());
    buffer[24..28].copy_from_slice(&body_sum.to_le_bytes());
    write_checksum(&mut buffer[..FRAME_HEADER_BYTES]);
}

/// Converts a file offset to the form in which a frame's header stores it.
///
/// A frame is valid only at the offset that its header names. So a copy of a frame elsewhere in the file, such as
/// inside a client's value, is never mistaken for a real frame.
fn encode_offset(offset: u64) -> u32 {
    (offset / FRAME_ALIGNMENT) as u32
}

/// The decoded header of a frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct FrameHead {
    pub(super) number: u64,
    pub(super) body_bytes: usize,
    /// Offset of the body in the slice that was passed to [`frame_head`].
    body_start: usize,
    body_sum: u32,
}

/// Decodes the header of the frame at the file offset `offset`. `bytes` holds the segment's contents from the file
/// offset `base` on. Returns `None` if there is no valid frame header at that offset.
pub(super) fn frame_head(bytes: &[u8], base: u64, header: &SegmentHeader, offset: u64) -> Option<FrameHead> {
    let start = usize::try_from(offset.checked_sub(base)?).ok()?;
    let bytes: &[u8; FRAME_HEADER_BYTES] = bytes.get(start..)?.first_chunk()?;
    let (number, length) = match header.mark {
        Some(mark) if read_u64(bytes, 0) == mark && read_u32(bytes, 16) == encode_offset(offset) => {
            (read_u64(bytes, 8), read_u32(bytes, 20))
        }
        None if bytes[..4] == UNMARKED_FRAME_MAGIC && read_u64(bytes, 8) == header.sequence => {
            (read_u64(bytes, 16), read_u32(bytes, 4))
        }
        _ => return None,
    };

    let body_start = start + FRAME_HEADER_BYTES;
    let head = FrameHead { number, body_bytes: length as usize, body_start, body_sum: read_u32(bytes, 24) };
    has_valid_checksum(bytes).then_some(head)
}

/// Returns the offsets from `from` on that have the first bytes of a frame. `bytes` is the whole segment. Each start searches
/// the unused part of a segment, where this is much quicker than an attempt to decode a frame at each offset.
pub(super) fn possible_frames(bytes: &[u8], header: &SegmentHeader, from: u64) -> impl Iterator<Item = u64> {
    const WORD_BYTES: usize = FRAME_ALIGNMENT as usize;
    let mark = header.mark.map(u64::to_le_bytes);
    let begins_frame = move |word: &[u8; WORD_BYTES]| {
        mark.map_or_else(|| word.starts_with(&UNMARKED_FRAME_MAGIC), |mark| *word == mark)
    };
    let words = bytes.get(from as usize..).unwrap_or_default().as_chunks::<WORD_BYTES>().0.iter().enumerate();
    words.filter(move |(_, word)| begins_frame(word)).map(move |(number, _)| from + (number * WORD_BYTES) as u64)
}

/// Decodes the frame at `offset` and returns its number and body, or `None` if the frame is invalid or incomplete. The
/// arguments are those of [`frame_head`].
pub(super) fn decode_frame(bytes: &Bytes, base: u64, header: &SegmentHeader, offset: u64) -> Option<(u64, Bytes)> {
    let FrameHead { number, body_bytes, body_start, body_sum } = frame_head(bytes, base, header, offset)?;
    let body_end = body_start.checked_add(body_bytes)?;
    let is_whole = crc32c::crc32c(bytes.get(body_start..body_end)?) == body_sum;
    is_whole.then(|| (number, bytes.slice(body_start..body_end)))
}

/// One record in a frame. `E` is the entry type: a reference for writing, and an owned entry for reading.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum Record<E> {
    /// Replaces Raft's hard state: the term, the vote and the commit index.
    HardState(HardState),
    /// Appends an entry, replacing any existing entries from its index on.
    Entry(E),
    /// Discards all entries and restarts the log after this snapshot.
    Snapshot(SnapshotPoint),
    /// The index and term of the log's last entry when the segment was created. Every segment starts with this record.
    Position { index: u64, term: u64 },
    /// Marks a clean shutdown.
    Clean,
}

/// A decoded record, which owns its entry.
pub(super) type ReadRecord = Record<LogEntry>;

impl Record<&LogEntry> {
    fn payload_bytes(&self) -> usize {
        match self {
            Self::HardState(_) => 24,
            Self::Entry(entry) => 24 + entry.data.len() + entry.context.len(),
            Self::Snapshot(point) => 16 + point.conf_state.encoded_len(),
            Self::Position { .. } => 16,
            Self::Clean => 0,
        }
    }

    pub(super) fn encoded_bytes(&self) -> usize {
        RECORD_HEADER_BYTES + self.payload_bytes()
    }

    fn encode(&self, buffer: &mut Vec<u8>) {
        let kind = match self {
            Self::HardState(_) => HARD_STATE,
            Self::Entry(_) => ENTRY,
            Self::Snapshot(_) => SNAPSHOT,
            Self::Position { .. } => POSITION,
            Self::Clean => CLEAN,
        };
        buffer.push(kind);
        buffer.put_u32_le(self.payload_bytes() as u32);

        match self {
            Self::HardState(hard_state) => {
                buffer.put_u64_le(hard_state.term);
                buffer.put_u64_le(hard_state.vote);
                buffer.put_u64_le(hard_state.commit);
            }
            Self::Entry(entry) => {
                buffer.put_u64_le(entry.index);
                buffer.put_u64_le(entry.term);
                buffer.put_u32_le(entry.entry_type);
                buffer.put_u32_le(entry.context.len() as u32);
                buffer.extend_from_slice(&entry.context);
                buffer.extend_from_slice(&entry.data);
            }
            Self::Snapshot(point) => {
                buffer.put_u64_le(point.index);
                buffer.put_u64_le(point.term);
                buffer.extend_from_slice(&point.conf_state.encode_to_vec());
            }
            Self::Position { index, term } => {
                buffer.put_u64_le(*index);
                buffer.put_u64_le(*term);
            }
            Self::Clean => {}
        }
    }
}

/// Decodes the records in a frame's body. Returns `None` if a record is malformed or of an unknown kind. The entries
/// share the body's buffer.
pub(super) fn decode_records(mut body: Bytes) -> Option<Vec<ReadRecord>> {
    let mut records = Vec::new();
    while !body.is_empty() {
        let kind = body.get_u8();
        records.push(decode_record(kind, take_counted(&mut body)?)?);
    }
    Some(records)
}

fn decode_record(kind: u8, mut payload: Bytes) -> Option<ReadRecord> {
    let mut number = || payload.try_get_u64_le().ok();
    let record = match kind {
        HARD_STATE => Record::HardState(HardState { term: number()?, vote: number()?, commit: number()? }),
        ENTRY => {
            let (index, term) = (number()?, number()?);
            let entry_type = payload.try_get_u32_le().ok()?;
            let context = take_counted(&mut payload)?;
            Record::Entry(LogEntry { entry_type, term, index, data: std::mem::take(&mut payload), context })
        }
        SNAPSHOT => {
            let (index, term) = (number()?, number()?);
            Record::Snapshot(SnapshotPoint { index, term, conf_state: ConfState::decode(&mut payload).ok()? })
        }
        POSITION => Record::Position { index: number()?, term: number()? },
        CLEAN => Record::Clean,
        _ => return None,
    };
    payload.is_empty().then_some(record)
}

/// Splits off a byte string with a 32-bit length prefix. Returns `None` if `bytes` is too short.
fn take_counted(bytes: &mut Bytes) -> Option<Bytes> {
    let length = bytes.try_get_u32_le().ok()? as usize;
    (length <= bytes.len()).then(|| bytes.split_to(length))
}

fn read_u32(bytes: &[u8], offset: usize) -> u32 {
    (&bytes[offset..]).get_u32_le()
}

fn read_u64(bytes: &[u8], offset: usize) -> u64 {
    (&bytes[offset..]).get_u64_le()
}
