//! The receiving end of a snapshot stream.

use super::{
    COMPRESSED_PAYLOAD_BYTES, END_PAYLOAD_BYTES, FRAME_HEAD_BYTES, KIND_CHECKPOINT, KIND_COMPRESSED, KIND_DATA,
    KIND_END, KIND_SEGMENT, KIND_SHARED, MAGIC, PAYLOAD_BYTES_MAX, PREAMBLE_BYTES, SEGMENT_PAYLOAD_BYTES, STREAM,
    STREAM_VERSION, checksum_of,
};
use crate::error::DiskError;
use crate::kv::encode::{u32_at, u64_at};
use crate::storage::checksum::joined;
use crate::storage::disk::{Disk, DiskFile};
use crate::storage::loading::Loading;
use crate::storage::persist::generations::replace_checkpoint;
use crate::storage::persist::inventory::{Destination, LocalInventory};
use crate::storage::revlog::{
    COMPRESSED_VERSION, FORMAT_VERSION, HEADER_BYTES, SegmentSet, encode_header_of, segment_path, verify_segment,
};
use parking_lot::Mutex;
use quorate_proto::quoratepb::{Checkpoint, SegmentRef};
use quorate_proto::shape;
use quorate_proto::shape::QUORATEPB_CHECKPOINT;
use std::collections::VecDeque;
use std::mem;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

/// Writes an arriving snapshot, verifying it chunk by chunk.
pub struct SnapshotSink {
    disk: Arc<dyn Disk>,
    directory: String,
    /// The bytes of an incomplete frame, at most `CHUNK_BYTES_MAX`.
    pending: Vec<u8>,
    /// The length and the checksum of the complete frames so far.
    consumed: u64,
    checksum: u32,
    state: State,
    /// The segments of the current store, which supply those that the sender leaves out.
    own: Arc<SegmentSet>,
    /// Whether the current store has no known damage.
    is_sound: bool,
    inventory: LocalInventory,
    /// The largest id of a hard-linked segment. Received segments get ids after it. If it is 0, no segment is linked, and
    /// received segments keep the sender's ids.
    shared_id_max: u32,
    reused: u64,
    compressed_files: usize,
    /// Complete segments that the caller has not yet taken for syncing and verification.
    arrived: Vec<ArrivedSegment>,
    verification: Arc<Verification>,
}

/// The state that the segments of a snapshot share while they are synced and verified.
#[derive(Default)]
struct Verification {
    /// The number of complete segments that are not yet synced and verified.
    left: AtomicUsize,
    preload: Mutex<Preload>,
}

/// Builds the key index while segments arrive, so that installing the snapshot does not have to wait for it.
#[derive(Default)]
struct Preload {
    /// `None` after an error or a segment out of order. The installation then reads all segments again, and reports any error.
    loading: Option<Loading>,
    /// The position of the next segment in the checkpoint.
    position: usize,
}

impl Preload {
    fn read(&mut self, position: usize, reference: &SegmentRef) {
        let is_next = position == self.position;
        self.position += 1;
        self.loading = self.loading.take().filter(|_| is_next);
        if self.loading.as_mut().is_some_and(|loading| loading.read(reference).is_err()) {
            self.loading = None;
        }
    }
}

enum State {
    Preamble,
    Checkpoint { encoded: Vec<u8> },
    Segments { checkpoint: Checkpoint, missing: VecDeque<SegmentRef>, writing: Option<Box<Writing>> },
    Complete { checkpoint: Checkpoint },
    Failed,
}

/// A segment that is arriving.
struct Writing {
    /// The segment's position in the checkpoint.
    position: usize,
    reference: SegmentRef,
    file: Arc<dyn DiskFile>,
    /// The format version of the file, which is either plain or compressed.
    version: u32,
    /// The length of the complete file.
    file_bytes: u64,
    written: u64,
}

impl SnapshotSink {
    /// Creates a sink that writes into an existing, empty directory.
    pub(in crate::storage::persist) fn new(
        disk: Arc<dyn Disk>,
        directory: String,
        own: Arc<SegmentSet>,
        is_sound: bool,
    ) -> Self {
        Self {
            disk,
            directory,
            pending: Vec::new(),
            consumed: 0,
            checksum: 0,
            state: State::Preamble,
            own,
            is_sound,
            inventory: LocalInventory::default(),
            shared_id_max: 0,
            reused: 0,
            compressed_files: 0,
            arrived: Vec::new(),
            verification: Arc::default(),
        }
    }

    /// Hard-links the segments of the sender's [`offer`](crate::storage::persist::offer) that this member has, and passes their
    /// list to `send` in chunks, for the sender's [`crate::storage::persist::ReceiverInventory`]. Stops early if `send` returns
    /// false. Call this before the first write.
    pub fn send_inventory(&mut self, offer: &[u8], send: &mut dyn FnMut(Vec<u8>) -> bool) {
        let destination = Destination { disk: &*self.disk, directory: &self.directory, is_sound: self.is_sound };
        self.inventory = LocalInventory::link(&self.own, offer, &destination, send);
        self.shared_id_max = self.inventory.shared_id_max();
    }

    /// Returns the bytes that came from the current store instead of from the sender.
    pub fn reused_bytes(&self) -> u64 {
        self.reused
    }

    /// Returns how many segments have come as compressed files.
    pub fn compressed_files(&self) -> usize {
        self.compressed_files
    }

    /// Writes the next bytes of the stream, which may be split anywhere. After an error, start again with
    /// `StoreDirectory::receive`.
    pub fn write(&mut self, chunk: &[u8]) -> Result<(), DiskError> {
        let outcome = self.consume_chunk(chunk);
        if outcome.is_err() {
            self.state = State::Failed;
        }
        outcome
    }

    fn consume_chunk(&mut self, chunk: &[u8]) -> Result<(), DiskError> {
        let mut rest = chunk;
        while !rest.is_empty() {
            if self.pending.is_empty() {
                // Most chunks are made of whole frames.
                let unit_bytes = self.unit_bytes(rest)?;
                if let Some((unit, later)) = rest.split_at_checked(unit_bytes) {
                    self.consume_unit(unit)?;
                    rest = later;
                    continue;
                }
            }
            let count = self.unit_bytes(&self.pending)?.saturating_sub(self.pending.len()).min(rest.len());
            self.pending.extend_from_slice(&rest[..count]);
            rest = &rest[count..];
            // A frame's length is known only once its head has arrived, so compute the length again.
            if self.pending.len() == self.unit_bytes(&self.pending)? {
                let mut unit = mem::take(&mut self.pending);
                self.consume_unit(&unit)?;
                unit.clear();
                self.pending = unit;
            }
        }
        Ok(())
    }

    /// Returns the segments that were completed since the last call. The caller syncs and verifies them while more arrive.
    pub fn take_arrived(&mut self) -> Vec<ArrivedSegment> {
        mem::take(&mut self.arrived)
    }

    /// Ends the stream. On success, the whole snapshot is verified and synced. This method handles the segments that the
    /// caller has not taken; the caller must already have synced and verified the others.
    pub fn finish(mut self) -> Result<Received, DiskError> {
        match self.state {
            State::Complete { mut checkpoint } if self.pending.is_empty() => {
                for segment in mem::take(&mut self.arrived) {
                    segment.sync_and_verify()?;
                }
                let left = self.verification.left.load(Ordering::Acquire);
                if left > 0 {
                    let what = format!("{left} segments that were neither verified nor synced");
                    return Err(DiskError::corrupt(STREAM, self.consumed, what));
                }
                checkpoint.received_index = checkpoint.applied_index;
                replace_checkpoint(&*self.disk, &self.directory, &checkpoint)?;
                let loading = self.verification.preload.lock().loading.take();
                Ok(Received { checkpoint, directory: self.directory, loading })
            }
            State::Failed => Err(DiskError::corrupt(STREAM, self.consumed, "an error before the end of the stream")),
            _ => {
                let end = self.consumed + self.pending.len() as u64;
                Err(DiskError::corrupt(STREAM, end, "the end of the stream, expected more frames"))
            }
        }
    }

    fn corrupt<T>(&self, what: impl Into<String>) -> Result<T, DiskError> {
        Err(DiskError::corrupt(STREAM, self.consumed, what))
    }

    /// Returns the length of the preamble or frame that starts with `begun`. If the frame's head is incomplete, returns the
    /// length of the head.
    fn unit_bytes(&self, begun: &[u8]) -> Result<usize, DiskError> {
        if let State::Preamble = self.state {
            return Ok(PREAMBLE_BYTES);
        }
        if begun.len() < FRAME_HEAD_BYTES {
            return Ok(FRAME_HEAD_BYTES);
        }
        let length = u32_at(begun, 1) as usize;
        if length > PAYLOAD_BYTES_MAX {
            return self.corrupt(format!("a frame of {length} bytes, expected at most {PAYLOAD_BYTES_MAX}"));
        }
        Ok(FRAME_HEAD_BYTES + length)
    }

    fn consume_unit(&mut self, unit: &[u8]) -> Result<(), DiskError> {
        let is_preamble = matches!(self.state, State::Preamble);
        self.read(unit)?;
        let checksum = if is_preamble { crc32c::crc32c(unit) } else { checksum_of(unit) };
        self.consumed += unit.len() as u64;
        self.checksum = joined(self.checksum, checksum, unit.len());
        Ok(())
    }

    fn read(&mut self, unit: &[u8]) -> Result<(), DiskError> {
        if let State::Preamble = self.state {
            return self.on_preamble(unit);
        }
        let payload = &unit[FRAME_HEAD_BYTES..];
        let found = crc32c::crc32c_append(crc32c::crc32c(&unit[..5]), payload);
        if found != u32_at(unit, 5) {
            return self.corrupt(format!("a frame with checksum {found:08x}, expected {:08x}", u32_at(unit, 5)));
        }
        match unit[0] {
            KIND_CHECKPOINT => self.on_checkpoint(payload),
            KIND_SEGMENT if payload.len() == SEGMENT_PAYLOAD_BYTES => self.on_segment(payload),
            KIND_DATA if !payload.is_empty() => self.on_data(payload),
            KIND_END if payload.len() == END_PAYLOAD_BYTES => self.on_end(payload),
            KIND_SHARED => self.on_shared(payload),
            KIND_COMPRESSED if payload.len() == COMPRESSED_PAYLOAD_BYTES => self.on_compressed(u64_at(payload, 0)),
            kind => self.corrupt(format!("a frame of kind {kind} and {} bytes", payload.len())),
        }
    }

    fn on_preamble(&mut self, unit: &[u8]) -> Result<(), DiskError> {
        if unit[..4] != MAGIC || crc32c::crc32c(&unit[..16]) != u32_at(unit, 16) {
            return self.corrupt("bytes that do not begin a snapshot");
        }
        let found = u32_at(unit, 4);
        let supported = STREAM_VERSION;
        if found == 0 || found > supported {
            return Err(DiskError::Version { path: STREAM.to_string(), found, supported });
        }
        self.state = State::Checkpoint { encoded: Vec::new() };
        Ok(())
    }

    fn on_checkpoint(&mut self, payload: &[u8]) -> Result<(), DiskError> {
        match &mut self.state {
            State::Checkpoint { encoded } => {
                encoded.extend_from_slice(payload);
                Ok(())
            }
            _ => self.corrupt("a piece of a checkpoint behind the segments' beginning"),
        }
    }

    /// Decodes the checkpoint and starts to expect segments. This happens at the first frame that is not part of the
    /// checkpoint.
    fn begin_segments(&mut self) -> Result<(), DiskError> {
        if let State::Checkpoint { encoded } = &mut self.state {
            match shape::decode::<Checkpoint>(mem::take(encoded).into(), &QUORATEPB_CHECKPOINT) {
                Ok(checkpoint) => {
                    let loading = Loading::begin(self.disk.clone(), &self.directory, &checkpoint);
                    self.verification.preload.lock().loading = Some(loading);
                    let missing = checkpoint.segments.iter().cloned().collect();
                    self.state = State::Segments { checkpoint, missing, writing: None };
                }
                Err(error) => return self.corrupt(format!("a checkpoint that cannot be read: {error}")),
            }
        }
        Ok(())
    }

    fn on_segment(&mut self, payload: &[u8]) -> Result<(), DiskError> {
        self.begin_segments()?;
        let sealed = payload[12];
        let (id, length) = (u32_at(payload, 0), u64_at(payload, 4));
        let State::Segments { checkpoint, missing, writing } = &mut self.state else {
            return self.corrupt("a segment behind the end");
        };
        let position = checkpoint.segments.len() - missing.len();
        let is_next = |named: &SegmentRef| (named.id, named.length, u8::from(named.sealed)) == (id, length, sealed);
        let Some(mut reference) = missing.pop_front().filter(is_next).filter(|_| writing.is_none()) else {
            return self.corrupt(format!("segment {id}, which the checkpoint does not name here"));
        };
        if self.shared_id_max > 0 {
            reference.id = self.shared_id_max + 1 + position as u32;
            checkpoint.segments[position].id = reference.id;
        }
        let path = segment_path(&self.directory, reference.id);
        let file = self.disk.create(&path).map_err(|error| DiskError::io(&path, error))?;
        *writing = Some(Box::new(Writing {
            position,
            reference,
            file,
            version: FORMAT_VERSION,
            file_bytes: length,
            written: 0,
        }));
        Ok(())
    }

    /// Notes that the data of the current segment are a compressed file of `file_bytes` bytes.
    fn on_compressed(&mut self, file_bytes: u64) -> Result<(), DiskError> {
        let State::Segments { writing: Some(current), .. } = &mut self.state else {
            return self.corrupt("a compressed file outside of a segment");
        };
        let is_possible = current.reference.sealed && (HEADER_BYTES.into()..current.file_bytes).contains(&file_bytes);
        if !is_possible || current.written > 0 {
            return self.corrupt(format!("a compressed file of {file_bytes} bytes that does not fit its segment"));
        }
        (current.version, current.file_bytes) = (COMPRESSED_VERSION, file_bytes);
        self.compressed_files += 1;
        Ok(())
    }

    fn on_data(&mut self, payload: &[u8]) -> Result<(), DiskError> {
        let State::Segments { writing: Some(current), .. } = &mut self.state else {
            return self.corrupt("data outside of a segment");
        };
        let end = current.written + payload.len() as u64;
        let length = current.file_bytes;
        if end > length {
            return self.corrupt(format!("more data than the segment's {length} bytes"));
        }
        let written = current.file.write_at(payload, current.written);
        written.map_err(|error| DiskError::io(segment_path(&self.directory, current.reference.id), error))?;
        current.written = end;
        if end == length
            && let State::Segments { writing, .. } = &mut self.state
            && let Some(whole) = writing.take()
        {
            self.keep_arrived(*whole)?;
        }
        Ok(())
    }

    /// Accepts a whole segment that the sender left out. It is already hard-linked into the new generation.
    fn on_shared(&mut self, contents: &[u8]) -> Result<(), DiskError> {
        self.begin_segments()?;
        let State::Segments { checkpoint, missing, writing } = &mut self.state else {
            return self.corrupt("a segment behind the end");
        };
        let position = checkpoint.segments.len() - missing.len();
        let named = missing.pop_front().filter(|named| named.contents == contents && writing.is_none());
        let shared = self.inventory.take_shared(contents);
        let Some((shared, _)) = shared.zip(named).filter(|(shared, named)| shared.length == named.length) else {
            return self.corrupt("a segment that this member does not have, or the checkpoint does not name here");
        };
        let reference = &mut checkpoint.segments[position];
        reference.id = shared.id;
        self.reused += shared.length;
        let reference = reference.clone();
        self.push_arrived(position, reference, SegmentSource::Shared);
        Ok(())
    }

    fn keep_arrived(&mut self, whole: Writing) -> Result<(), DiskError> {
        if self.shared_id_max > 0 {
            // The header that arrived has the sender's id for the segment.
            let written = whole.file.write_at(&encode_header_of(whole.reference.id, whole.version), 0);
            written.map_err(|error| DiskError::io(segment_path(&self.directory, whole.reference.id), error))?;
        }
        self.push_arrived(whole.position, whole.reference, SegmentSource::Written(whole.file));
        Ok(())
    }

    fn push_arrived(&mut self, position: usize, reference: SegmentRef, source: SegmentSource) {
        self.verification.left.fetch_add(1, Ordering::Relaxed);
        self.arrived.push(ArrivedSegment {
            disk: self.disk.clone(),
            directory: self.directory.clone(),
            position,
            reference,
            source,
            verification: self.verification.clone(),
        });
    }

    fn on_end(&mut self, payload: &[u8]) -> Result<(), DiskError> {
        self.begin_segments()?;
        let State::Segments { checkpoint, missing, writing } = &mut self.state else {
            return self.corrupt("a second end");
        };
        if !missing.is_empty() || writing.is_some() {
            return self.corrupt("the end, expected more segments");
        }
        let checkpoint = mem::take(checkpoint);
        if u32_at(payload, 0) != self.checksum {
            return self.corrupt("an end that does not belong to what came before it");
        }
        self.state = State::Complete { checkpoint };
        Ok(())
    }
}

/// A complete segment that, unless it is hard-linked, is not yet verified or durable. Any thread may sync and verify it.
/// Installing the snapshot is fastest if this happens in the order of the segments.
pub struct ArrivedSegment {
    disk: Arc<dyn Disk>,
    directory: String,
    /// The segment's position in the checkpoint.
    position: usize,
    reference: SegmentRef,
    source: SegmentSource,
    verification: Arc<Verification>,
}

/// The source of a segment's file.
enum SegmentSource {
    /// The sink wrote the file.
    Written(Arc<dyn DiskFile>),
    /// The file is hard-linked from the current store.
    Shared,
}

impl ArrivedSegment {
    /// Syncs the segment and verifies its records. Then adds them to the new key index.
    pub fn sync_and_verify(self) -> Result<(), DiskError> {
        if let SegmentSource::Written(file) = &self.source {
            file.sync().map_err(|error| DiskError::io(segment_path(&self.directory, self.reference.id), error))?;
            verify_segment(&*self.disk, &self.directory, &self.reference)?;
        }
        self.verification.preload.lock().read(self.position, &self.reference);
        self.verification.left.fetch_sub(1, Ordering::Release);
        Ok(())
    }
}

/// A complete, durable generation that is not current yet.
pub struct Received {
    /// Its checkpoint.
    pub checkpoint: Checkpoint,
    /// Its directory.
    pub directory: String,
    /// The key index and leases that were built while the segments arrived.
    pub(crate) loading: Option<Loading>,
}
