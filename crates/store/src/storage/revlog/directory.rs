//! The directory of a compressed segment file, which says where each byte of the segment is stored.
//!
//! The file stores the segment's bytes in order. Some ranges of them, the *frames*, are compressed, and the bytes
//! between the frames are stored as they are. So the position of any byte follows from the frame before it.
//!
//! ```text
//! "QDIR" | crc32c u32 (of the rest) | directory length u32 | segment length u32 | records u32 | dictionary length u32
//!        | frames u32 | dictionary | for each frame: start u32, end u32, stored end u32 | zeros
//! ```

use super::header::HEADER_BYTES;
use crate::kv::encode::u32_at;
use std::ops::Range;

const MAGIC: [u8; 4] = *b"QDIR";
/// The length of the fields before the dictionary.
pub(super) const HEAD_BYTES: usize = 28;
const ENTRY_BYTES: usize = 12;
/// The most bytes of a segment in one frame. A read of a few bytes must decompress the whole frame.
const FRAME_BYTES_MAX: usize = 128 << 10;

/// A compressed range of the segment.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Frame {
    pub(super) start: u32,
    pub(super) end: u32,
    /// Where the compressed bytes end, counted from the first stored byte.
    pub(super) stored_end: u32,
}

/// Everything that is needed to read a compressed file.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Directory {
    /// The length of the encoded directory. The writer reserves it before the number of frames is known.
    pub(super) encoded_bytes: u32,
    /// The length of the segment before compression.
    pub(super) segment_bytes: u32,
    pub(super) records: u32,
    /// Sample values that all frames may refer to.
    pub(super) dictionary: Vec<u8>,
    /// The frames in ascending order.
    pub(super) frames: Vec<Frame>,
}

impl Directory {
    /// Returns the length of a directory with room for `frames` frames.
    pub(super) fn bytes_for(dictionary: &[u8], frames: usize) -> usize {
        HEAD_BYTES + dictionary.len() + frames * ENTRY_BYTES
    }

    /// Returns the length that the first `HEAD_BYTES` of a directory announce.
    pub(super) fn announced_bytes(head: &[u8]) -> u32 {
        u32_at(head, 8)
    }

    /// Returns the length of the segment that the first `HEAD_BYTES` of a directory announce.
    pub(super) fn announced_segment_bytes(head: &[u8]) -> u32 {
        u32_at(head, 12)
    }

    /// Returns the position in the file of the segment's byte at `offset`, which must not lie inside a frame.
    pub(super) fn position(&self, offset: u32) -> u64 {
        u64::from(HEADER_BYTES) + u64::from(self.encoded_bytes) + u64::from(self.stored_offset(offset))
    }

    /// Returns the frame that `offset` lies inside. Its first byte does not count.
    pub(super) fn frame_around(&self, offset: u32) -> Option<&Frame> {
        self.frames.get(self.frames.partition_point(|frame| frame.end <= offset)).filter(|frame| frame.start < offset)
    }

    /// Returns where the file has the checksums of the payloads, including the checksum of that list.
    pub(super) fn checksums_place(&self) -> Range<u64> {
        let start = self.position(self.segment_bytes);
        start..start + 4 * (u64::from(self.records) + 1)
    }

    /// Returns the length of the whole file.
    pub(super) fn file_bytes(&self) -> u64 {
        self.checksums_place().end + u64::from(self.encoded_bytes) + 4
    }

    /// Returns where the segment's byte at `offset` is stored. The offset must not lie inside a frame.
    pub(super) fn stored_offset(&self, offset: u32) -> u32 {
        let passed = self.frames.partition_point(|frame| frame.end <= offset);
        let before = self.frames[..passed].last().copied().unwrap_or_default();
        before.stored_end + (offset - before.end)
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(self.encoded_bytes as usize);
        let counts = [self.dictionary.len() as u32, self.frames.len() as u32];
        bytes.extend_from_slice(&MAGIC);
        for number in [0, self.encoded_bytes, self.segment_bytes, self.records].into_iter().chain(counts) {
            bytes.extend_from_slice(&number.to_le_bytes());
        }
        bytes.extend_from_slice(&self.dictionary);
        for number in self.frames.iter().flat_map(|frame| [frame.start, frame.end, frame.stored_end]) {
            bytes.extend_from_slice(&number.to_le_bytes());
        }

        assert!(bytes.len() <= self.encoded_bytes as usize, "the writer reserved room for every frame");
        bytes.resize(self.encoded_bytes as usize, 0);
        let checksum = crc32c::crc32c(&bytes[8..]);
        bytes[4..8].copy_from_slice(&checksum.to_le_bytes());
        bytes
    }

    /// Decodes a directory that fills `bytes`. Returns `None` if it is corrupt.
    pub(super) fn decode(bytes: &[u8]) -> Option<Self> {
        let (head, rest) = bytes.split_at_checked(HEAD_BYTES)?;
        let encoded_bytes = Self::announced_bytes(head);
        if head[..4] != MAGIC || encoded_bytes as usize != bytes.len() || u32_at(head, 4) != crc32c::crc32c(&bytes[8..])
        {
            return None;
        }

        let (dictionary, entries) = rest.split_at_checked(u32_at(head, 20) as usize)?;
        let entries = entries.as_chunks::<ENTRY_BYTES>().0.get(..u32_at(head, 24) as usize)?;
        let frame = |entry: &[u8; ENTRY_BYTES]| Frame {
            start: u32_at(entry, 0),
            end: u32_at(entry, 4),
            stored_end: u32_at(entry, 8),
        };
        let directory = Self {
            encoded_bytes,
            segment_bytes: Self::announced_segment_bytes(head),
            records: u32_at(head, 16),
            dictionary: dictionary.to_vec(),
            frames: entries.iter().map(frame).collect(),
        };
        directory.check_frames().map(|()| directory)
    }

    /// Returns `None` unless the frames lie in order within the segment, and each is shorter than what it stands for.
    fn check_frames(&self) -> Option<()> {
        let mut before = Frame::default();
        for &frame in &self.frames {
            let stored_start = before.stored_end + frame.start.checked_sub(before.end)?;
            let (bytes, stored_bytes) =
                (frame.end.checked_sub(frame.start)?, frame.stored_end.checked_sub(stored_start)?);
            if stored_bytes >= bytes || bytes as usize > FRAME_BYTES_MAX || frame.end > self.segment_bytes {
                return None;
            }
            before = frame;
        }
        Some(())
    }
}
