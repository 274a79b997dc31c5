//! The sending end of a snapshot stream.

use super::{
    CHUNK_BYTES_MAX, COMPRESSED_FILES_VERSION, DIFFERENCE_VERSION, END_PAYLOAD_BYTES, FORMAT_VERSION, FRAME_HEAD_BYTES,
    FRAMES_PER_CHUNK_MAX, KIND_CHECKPOINT, KIND_COMPRESSED, KIND_DATA, KIND_END, KIND_FOOTER, KIND_OWN, KIND_SEGMENT,
    KIND_SHARED, PAYLOAD_BYTES_MAX, PREAMBLE_BYTES, SEGMENT_PAYLOAD_BYTES, STREAM, checksum_of, encode_frame,
    encode_preamble, encode_segment, framed_bytes, seal_frame,
};
use crate::error::DiskError;
use crate::meta::feature_level::FeatureLevel;
use crate::storage::checksum::joined;
use crate::storage::persist::inventory::ReceiverInventory;
use crate::storage::revlog::{
    Blocks, HEADER_BYTES, RunDigest, Runs, Segment, SegmentSet, StoredFile, check_segment, copy_records, run_digest,
};
use bytes::Bytes;
use prost::Message;
use quorate_proto::quoratepb::{Checkpoint, SegmentRef};
use std::mem;
use std::sync::Arc;

/// If the receiver has nothing of this many bytes at the start of a segment, the rest is not compared.
const COMPARED_BYTES_MAX: usize = 1 << 20;

/// A snapshot to send: the checkpoint and the files it names, held open, so that compaction may go on.
///
/// Every record is verified before it is sent, even a dead one. The receiver would refuse the whole stream for one corrupt
/// record, and only the sender can repair it.
pub struct SnapshotSource {
    version: u32,
    /// The length of the stream in version 1.
    plain_bytes: u64,
    checksum: u32,
    checkpoint: Vec<u8>,
    segments: Vec<(SegmentRef, Arc<Segment>)>,
    next: Next,
    /// The receiver's inventory.
    known: Option<ReceiverInventory>,
    /// The segment that is being compared with the inventory.
    comparison: Option<Comparison>,
    /// The compressed file that is being sent.
    stored: Option<StoredFile>,
    /// A frame that did not fit into the previous chunk, with its checksum.
    held: Option<(Vec<u8>, u32)>,
    chunk_checksum: u32,
}

/// The comparison of one segment with the receiver's inventory.
struct Comparison {
    runs: Runs,
    /// The next data frame: space for its head, followed by bytes that the receiver lacks.
    frame: Vec<u8>,
    /// Further bytes that the receiver lacks, which follow `frame`.
    unsent: Bytes,
    /// A run that the receiver has, which follows `frame` and `unsent`.
    own: Option<RunDigest>,
    /// Bytes whose digests were looked up, and whether the receiver had any of them.
    compared_bytes: usize,
    is_known: bool,
    segment: Arc<Segment>,
    /// The offset at which the segment's records end.
    end: u64,
    /// The offset up to which the segment was copied, once the comparison has been given up.
    copied: Option<u64>,
}

impl Comparison {
    /// `end` is the offset at which the segment's records end.
    fn new(segment: &Arc<Segment>, end: u64, known: &ReceiverInventory) -> Result<Self, DiskError> {
        Ok(Self {
            runs: Runs::new(segment.clone(), end, known.run_bytes()),
            frame: Vec::new(),
            unsent: segment.read(0, HEADER_BYTES as usize)?.into(),
            own: None,
            compared_bytes: 0,
            is_known: false,
            segment: segment.clone(),
            end,
            copied: None,
        })
    }

    /// Returns whether the receiver is taken to lack the whole segment. A segment covers consecutive revisions, so a receiver
    /// that lacks its beginning usually lacks the rest. Hashing that rest would be the largest cost of the transfer.
    fn is_new(&self) -> bool {
        !self.is_known && self.compared_bytes >= COMPARED_BYTES_MAX
    }

    /// Compares the beginning of the segment, and returns whether the receiver has none of it.
    fn proves_new(mut self, known: &ReceiverInventory) -> Result<bool, DiskError> {
        while !self.is_known
            && !self.is_new()
            && let Some(run) = self.runs.next()?
        {
            self.known_digest(&run.bytes, known);
        }
        Ok(!self.is_known)
    }

    /// Returns the digest of a run if the receiver has the run.
    fn known_digest(&mut self, run: &[u8], known: &ReceiverInventory) -> Option<RunDigest> {
        if self.is_new() {
            return None;
        }
        self.compared_bytes += run.len();
        let digest = run_digest(run);
        let is_known = known.contains(&digest);
        self.is_known |= is_known;
        is_known.then_some(digest)
    }

    /// Fills the frame with records without comparing them. A record that is too long for any frame goes into `unsent`.
    fn copy(&mut self) -> Result<(), DiskError> {
        let start = self.copied.unwrap_or_else(|| self.runs.position());
        let capacity = CHUNK_BYTES_MAX - self.frame.len();
        let mut position = copy_records(&self.segment, start, self.end, capacity, &mut self.frame)?;
        if position == start && position < self.end && self.frame.len() == FRAME_HEAD_BYTES {
            let mut blocks = Blocks::new(self.segment.clone(), start as u32, self.end);
            let record = blocks.next().transpose()?;
            self.unsent = record.map(|record| Bytes::copy_from_slice(record.bytes)).unwrap_or_default();
            position += self.unsent.len() as u64;
        }
        self.copied = Some(position);
        Ok(())
    }

    /// Returns the next frame, or `None` at the end of the segment. Data that the receiver lacks is packed into as few frames
    /// as possible, however short the runs are.
    fn next(&mut self, known: &ReceiverInventory) -> Result<Option<Vec<u8>>, DiskError> {
        loop {
            if self.frame.is_empty() {
                self.frame.reserve_exact(CHUNK_BYTES_MAX);
                self.frame.extend_from_slice(&[0; FRAME_HEAD_BYTES]);
            }
            let capacity = CHUNK_BYTES_MAX - self.frame.len();
            let is_begun = self.frame.len() > FRAME_HEAD_BYTES;
            // Data that does not fit starts the next frame, so only data longer than a frame is split.
            if self.unsent.len() <= capacity || !is_begun {
                let count = self.unsent.len().min(capacity);
                self.frame.extend_from_slice(&self.unsent.split_to(count));
            }
            let is_more_wanted = self.unsent.is_empty() && self.own.is_none();
            if is_more_wanted && self.is_new() {
                self.copy()?;
                if !self.unsent.is_empty() {
                    continue;
                }
            }
            let run = if is_more_wanted && self.copied.is_none() { self.runs.next()? } else { None };
            if let Some(run) = run {
                self.own = self.known_digest(&run.bytes, known);
                if self.own.is_none() {
                    self.unsent = run.bytes.into();
                }
            } else if self.frame.len() > FRAME_HEAD_BYTES {
                return Ok(Some(seal_frame(KIND_DATA, mem::take(&mut self.frame))));
            } else {
                return Ok(self.own.take().map(|digest| encode_frame(KIND_OWN, &digest)));
            }
        }
    }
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
    /// The data of a segment of which the receiver may have a part.
    Runs {
        position: usize,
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
        let checkpoint_bytes = checkpoint.encode_to_vec();
        let head = PREAMBLE_BYTES + FRAME_HEAD_BYTES + END_PAYLOAD_BYTES;
        let mut total = head as u64 + framed_bytes(checkpoint_bytes.len() as u64);
        for reference in &checkpoint.segments {
            let Some(segment) = segments.segment(reference.id) else {
                let what = format!("the checkpoint names segment {}, which is not in the view", reference.id);
                return Err(DiskError::corrupt(STREAM, 0, what));
            };
            if segment.length() < reference.length {
                let what = format!("the end of the segment, expected {} bytes", reference.length);
                return Err(segment.corrupt(segment.length(), what));
            }
            total += (FRAME_HEAD_BYTES + SEGMENT_PAYLOAD_BYTES) as u64 + framed_bytes(reference.length);
            named.push((reference.clone(), segment.clone()));
        }
        let next = Next::Preamble;
        let sends_files = FeatureLevel(checkpoint.feature_level) >= FeatureLevel::V0_5;
        Ok(Self {
            version: if sends_files { COMPRESSED_FILES_VERSION } else { FORMAT_VERSION },
            plain_bytes: total,
            checksum: 0,
            checkpoint: checkpoint_bytes,
            segments: named,
            next,
            known: None,
            comparison: None,
            stored: None,
            held: None,
            chunk_checksum: 0,
        })
    }

    /// Leaves out the data that the receiver has.
    pub fn without(self, known: Option<ReceiverInventory>) -> Self {
        let version = if known.is_some() { self.version.max(DIFFERENCE_VERSION) } else { self.version };
        Self { version, known, ..self }
    }

    /// Returns the length of the whole stream, or 0 if it is not known in advance.
    pub fn total_bytes(&self) -> u64 {
        if self.version == FORMAT_VERSION { self.plain_bytes } else { 0 }
    }

    /// Chooses the form in which a segment is sent, and returns the first step of sending it.
    ///
    /// A compressed file that is new to the receiver goes as it is stored, which saves bytes on the network and on the
    /// receiver's disk. If the receiver has a part of a segment, only the other records are sent, uncompressed.
    fn begin_segment(&mut self, position: usize) -> Result<Next, DiskError> {
        let (reference, segment) = &self.segments[position];
        // A segment that was still growing when the snapshot was built may have more records than the checkpoint names.
        let may_send_file = self.version >= COMPRESSED_FILES_VERSION && reference.sealed && segment.is_compressed();

        if let Some(known) = &self.known {
            let end = if reference.sealed { segment.records_end().into() } else { reference.length };
            if !(may_send_file && Comparison::new(segment, end, known)?.proves_new(known)?) {
                self.comparison = Some(Comparison::new(segment, end, known)?);
                return Ok(Next::Runs { position });
            }
        }

        check_segment(segment, reference)?;
        self.stored = if may_send_file { segment.intact_compressed_file() } else { None };
        Ok(match &self.stored {
            Some(file) => Next::Compressed { position, file_bytes: file.bytes() },
            None => Next::Data { position, offset: 0 },
        })
    }

    /// Lets the disk read a segment while the previous one is sent, because old files are rarely in the page cache.
    fn prefetch(&self, position: usize) {
        if let Some((reference, segment)) = self.segments.get(position)
            && !self.known.as_ref().is_some_and(|known| known.has_all_of(reference))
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
                    encode_preamble(self.version, self.total_bytes())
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
                    Some((reference, _)) if self.known.as_ref().is_some_and(|known| known.has_all_of(reference)) => {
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
                Next::Runs { position } => {
                    if let (Some(comparison), Some(known)) = (&mut self.comparison, &self.known)
                        && let Some(frame) = comparison.next(known)?
                    {
                        frame
                    } else {
                        self.comparison = None;
                        self.next = Next::Segment { position: position + 1 };
                        if !self.segments[position].0.sealed {
                            continue;
                        }
                        encode_frame(KIND_FOOTER, &[])
                    }
                }
                Next::Done => return Ok(None),
            };
            let checksum = if is_preamble { crc32c::crc32c(&frame) } else { checksum_of(&frame) };
            self.checksum = joined(self.checksum, checksum, frame.len());
            return Ok(Some((frame, checksum)));
        }
    }
}
