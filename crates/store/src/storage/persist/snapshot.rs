//! The snapshot stream, which carries a checkpoint and its segments from one member to another.
//!
//! This module encodes and decodes the stream. The caller transports it, and provides the thread that syncs and verifies
//! complete segments while more arrive. A sink that finishes has written exactly what the source read, and every record is
//! verified and durable. Any other input is an error.
//!
//! ```text
//! "QSNP" | version u32 | unused u64 | crc32c u32 (of these)
//! frames: kind u8 | payload length u32 | crc32c u32 (of kind, length and payload) | payload
//!   1 checkpoint, a chunk of its encoding     2 segment: id u32 | length u64 | sealed u8
//!   3 data, a chunk of the segment            4 end: crc32c u32 of all bytes of the stream before this frame
//!   7 shared: digest of the checkpoint's next segment, 16 bytes, in place of a segment in the [`super::ReceiverInventory`]
//!   8 compressed: length u64 of the file. It follows a segment frame, and the data after it are the file's bytes
//! ```

mod built;
mod sink;
mod source;

pub use built::BuiltSnapshot;
pub use sink::{ArrivedSegment, Received, SnapshotSink};
pub use source::SnapshotSource;

use crate::kv::encode::u32_at;
use crate::storage::checksum::joined;
use quorate_proto::quoratepb::SegmentRef;

const MAGIC: [u8; 4] = *b"QSNP";
/// The version that is written. Earlier ones only lack some kinds of frames.
const STREAM_VERSION: u32 = 3;
const PREAMBLE_BYTES: usize = 20;
const FRAME_HEAD_BYTES: usize = 9;
/// The most bytes in one chunk of the stream.
pub const CHUNK_BYTES_MAX: usize = 256 << 10;
const PAYLOAD_BYTES_MAX: usize = CHUNK_BYTES_MAX - FRAME_HEAD_BYTES;
/// The most frames in one chunk. A short frame may stand for a whole segment, whose keys the receiver has to index.
const FRAMES_PER_CHUNK_MAX: usize = 32;
const SEGMENT_PAYLOAD_BYTES: usize = 13;
const COMPRESSED_PAYLOAD_BYTES: usize = 8;
const END_PAYLOAD_BYTES: usize = 4;
/// The name that errors show in place of a path.
const STREAM: &str = "snapshot stream";

const KIND_CHECKPOINT: u8 = 1;
const KIND_SEGMENT: u8 = 2;
const KIND_DATA: u8 = 3;
const KIND_END: u8 = 4;
const KIND_SHARED: u8 = 7;
const KIND_COMPRESSED: u8 = 8;

fn encode_frame(kind: u8, payload: &[u8]) -> Vec<u8> {
    let mut frame = Vec::with_capacity(FRAME_HEAD_BYTES + payload.len());
    frame.push(kind);
    frame.extend_from_slice(&(payload.len() as u32).to_le_bytes());
    let checksum = crc32c::crc32c_append(crc32c::crc32c(&frame), payload);
    frame.extend_from_slice(&checksum.to_le_bytes());
    frame.extend_from_slice(payload);
    frame
}

/// Returns the checksum of all bytes of an intact frame, without reading its payload again.
fn checksum_of(frame: &[u8]) -> u32 {
    let (head, payload) = frame.split_at(FRAME_HEAD_BYTES);
    // The checksum in the frame covers its kind, length and payload.
    let own = u32_at(frame, 5) ^ joined(crc32c::crc32c(&head[..5]), 0, payload.len());
    joined(crc32c::crc32c(head), own, payload.len())
}

fn encode_preamble() -> Vec<u8> {
    let mut preamble = Vec::with_capacity(PREAMBLE_BYTES);
    preamble.extend_from_slice(&MAGIC);
    preamble.extend_from_slice(&STREAM_VERSION.to_le_bytes());
    preamble.extend_from_slice(&[0; 8]);
    preamble.extend_from_slice(&crc32c::crc32c(&preamble).to_le_bytes());
    preamble
}

fn encode_segment(reference: &SegmentRef) -> Vec<u8> {
    let mut payload = Vec::with_capacity(SEGMENT_PAYLOAD_BYTES);
    payload.extend_from_slice(&reference.id.to_le_bytes());
    payload.extend_from_slice(&reference.length.to_le_bytes());
    payload.push(reference.sealed.into());
    payload
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_frames_checksum_tells_that_of_its_bytes() {
        for length in [0, 1, 1_000, PAYLOAD_BYTES_MAX] {
            let payload: Vec<u8> = (0..length).map(|number| (number / 3) as u8).collect();
            let frame = encode_frame(KIND_DATA, &payload);
            assert_eq!(checksum_of(&frame), crc32c::crc32c(&frame), "{length} bytes");
        }
    }
}
