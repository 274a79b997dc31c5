//! The sending end of a snapshot stream.

use super::{
    CHUNK_BYTES_MAX, FRAMES_PER_CHUNK_MAX, KIND_CHECKPOINT, KIND_COMPRESSED, KIND_DATA, KIND_END, KIND_SEGMENT,
    KIND_SHARED, PAYLOAD_BYTES_MAX, STREAM, checksum_of, encode_frame, encode_preamble, encode_segment,
};
use crate::error::DiskError;
use crate::storage::checksum::joined;
use crate::storage::persist::inventory::ReceiverInventory;
use crate::storage::revlog::{Segment, SegmentSet, StoredFile, check_segment};
use bytes::Bytes;
use prost::Message;
use quorate_proto::quoratepb::{Checkpoint, SegmentRef};
use std::sync::Arc;

/// A snapshot to send: the checkpoint and the files it names, held open, so that compaction may go on.
///
/// Every record is verified before it is sent, even a dead one. The receiver would refuse the whole stream for one corrupt
/// record, and only the sender can repair it.
pub struct SnapshotSource {
    checksum: u32,
    checkpoint: Vec<u8>,
    segments: Vec<(SegmentRef, Arc<Segment>)>,
    next: Next,
    known: ReceiverInventory,
    /// The compressed file that is being sent.
    stored: Option<StoredFile>,
    /// A frame that did not fit into the previous chunk, with its checksum.
    held: Option<(Vec<u8>, u32)>,
    chunk_checksum: u32,
}

#[derive(Clone, Copy)]
enum Next {
    Preamble,
    Checkpoint {
        offset: usize,
    },
    Segment {
        position: usize,
    },
    Data {
        position: usize,
        offset: u64,
    },
    /// The frame that announces a compressed file.
    Compressed {
        position: usize,
        file_bytes: u64,
    },
    Done,
}

impl SnapshotSource {
    /// Creates a source for the segments that `checkpoint` names. `segments` must be a view from the time of the checkpoint.
    pub fn new(checkpoint: &Checkpoint, segments: &Arc<SegmentSet>) -> Result<Self, DiskError> {
        let mut named = Vec::with_capacity(checkpoint.segments.len());
        for reference in &checkpoint.segments {
            let Some(segment) = segments.segment(reference.id) else {
                let what = format!("the checkpoint names segment {}, which is not in the view", reference.id);
                return Err(DiskError::corrupt(STREAM, 0, what));
            };
            if segment.length() < reference.length {
                let what = format!("the end of the segment, expected {} bytes", reference.length);
                return Err(segment.corrupt(segment.length(), what));
            }
            named.push((reference.clone(), segment.clone()));
        }
        Ok(Self {
            checksum: 0,
            checkpoint: checkpoint.encode_to_vec(),
            segments: named,
            next: Next::Preamble,
            known: ReceiverInventory::default(),
            stored: None,
            held: None,
            chunk_checksum: 0,
        })
    }

    /// Leaves out the segments that the receiver has.
    pub fn without(self, known: ReceiverInventory) -> Self {
        Self { known, ..self }
    }

    /// Chooses the form in which a segment is sent, and returns the first step of sending it.
    ///
    /// A compressed file goes as it is stored, which saves bytes on the network and on the receiver's disk.
    fn begin_segment(&mut self, position: usize) -> Result<Next, DiskError> {
        let (reference, segment) = &self.segments[position];
        check_segment(segment, reference)?;
        // A segment that was still growing when the snapshot was built may have more records than the checkpoint names.
        self.stored = if reference.sealed { segment.intact_compressed_file() } else { None };
        Ok(match &self.stored {
            Some(file) => Next::Compressed { position, file_bytes: file.bytes() },
            None => Next::Data { position, offset: 0 },
        })
    }

    /// Lets the disk read a segment while the previous one is sent, because old files are rarely in the page cache.
    fn prefetch(&self, position: usize) {
        if let Some((reference, segment)) = self.segments.get(position)
            && !self.known.has(reference)
        {
            segment.will_read(reference.length);
        }
    }

    /// Returns the next chunk of the stream (at most 256 KiB), or `None` at the end. See also [`Self::chunk_checksum`].
    #[expect(clippy::should_implement_trait, reason = "a source that failed is not an iterator that ended")]
    pub fn next(&mut self) -> Result<Option<Bytes>, DiskError> {
        let (mut chunk, mut checksum) = self.held.take().unwrap_or_default();
        for _ in 0..FRAMES_PER_CHUNK_MAX {
            match self.next_frame()? {
                None => break,
                Some(frame) if chunk.is_empty() => (chunk, checksum) = frame,
                Some((frame, own)) if chunk.len() + frame.len() <= CHUNK_BYTES_MAX => {
                    chunk.extend_from_slice(&frame);
                    checksum = joined(checksum, own, frame.len());
                }
                frame => {
                    self.held = frame;
                    break;
                }
            }
            // A few bytes of a compressed file can be a whole segment to verify and sync, so a chunk holds at most one.
            if let (Next::Data { offset, .. }, Some(file)) = (self.next, &self.stored)
                && offset == file.bytes()
            {
                break;
            }
        }
        self.chunk_checksum = checksum;
        Ok((!chunk.is_empty()).then(|| chunk.into()))
    }

    /// Returns the CRC-32C of the chunk that [`Self::next`] returned last.
    pub fn chunk_checksum(&self) -> u32 {
        self.chunk_checksum
    }

    /// Returns the next frame with the checksum of all its bytes.
    fn next_frame(&mut self) -> Result<Option<(Vec<u8>, u32)>, DiskError> {
        loop {
            let is_preamble = matches!(self.next, Next::Preamble);
            let frame = match self.next {
                Next::Preamble => {
                    self.next = Next::Checkpoint { offset: 0 };
                    encode_preamble()
                }
                Next::Checkpoint { offset } if offset == self.checkpoint.len() => {
                    self.next = Next::Segment { position: 0 };
                    continue;
                }
                Next::Checkpoint { offset } => {
                    let end = self.checkpoint.len().min(offset + PAYLOAD_BYTES_MAX);
                    self.next = Next::Checkpoint { offset: end };
                    encode_frame(KIND_CHECKPOINT, &self.checkpoint[offset..end])
                }
                Next::Segment { position } => match self.segments.get(position) {
                    Some((reference, _)) if self.known.has(reference) => {
                        self.next = Next::Segment { position: position + 1 };
                        encode_frame(KIND_SHARED, &reference.contents)
                    }
                    Some((reference, _)) => {
                        let frame = encode_frame(KIND_SEGMENT, &encode_segment(reference));
                        if position == 0 {
                            self.prefetch(position);
                        }
                        self.prefetch(position + 1);
                        self.next = self.begin_segment(position)?;
                        frame
                    }
                    None => {
                        self.next = Next::Done;
                        encode_frame(KIND_END, &self.checksum.to_le_bytes())
                    }
                },
                Next::Compressed { position, file_bytes } => {
                    self.next = Next::Data { position, offset: 0 };
                    encode_frame(KIND_COMPRESSED, &file_bytes.to_le_bytes())
                }
                Next::Data { position, offset } => {
                    let (reference, segment) = &self.segments[position];
                    let left = self.stored.as_ref().map_or(reference.length, StoredFile::bytes) - offset;
                    if left == 0 {
                        self.stored = None;
                        self.next = Next::Segment { position: position + 1 };
                        continue;
                    }
                    let count = left.min(PAYLOAD_BYTES_MAX as u64);
                    let bytes = match &self.stored {
                        Some(file) => file.read(offset, count as usize)?,
                        None => segment.read(offset, count as usize)?,
                    };
                    self.next = Next::Data { position, offset: offset + count };
                    encode_frame(KIND_DATA, &bytes)
                }
                Next::Done => return Ok(None),
            };
            let checksum = if is_preamble { crc32c::crc32c(&frame) } else { checksum_of(&frame) };
            self.checksum = joined(self.checksum, checksum, frame.len());
            return Ok(Some((frame, checksum)));
        }
    }
}
