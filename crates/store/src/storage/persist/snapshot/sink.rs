//! The receiving end of a snapshot stream.

use super::{
    COMPRESSED_FILES_VERSION, COMPRESSED_PAYLOAD_BYTES, END_PAYLOAD_BYTES, FRAME_HEAD_BYTES, KIND_CHECKPOINT,
    KIND_COMPRESSED, KIND_DATA, KIND_END, KIND_FOOTER, KIND_OWN, KIND_SEGMENT, KIND_SHARED, MAGIC, PAYLOAD_BYTES_MAX,
    PREAMBLE_BYTES, SEGMENT_PAYLOAD_BYTES, STREAM, checksum_of,
};
use crate::error::DiskError;
use crate::kv::encode::{u32_at, u64_at};
use crate::storage::checksum::joined;
use crate::storage::disk::{Disk, DiskFile};
use crate::storage::loading::Loading;
use crate::storage::persist::generations::replace_checkpoint;
use crate::storage::persist::holdings::{Destination, Holdings};
use crate::storage::revlog::{
    COMPRESSED_VERSION, FORMAT_VERSION, HEADER_BYTES, SegmentSet, complete_segment, encode_header_of, segment_path,
    verify_segment,
};
use parking_lot::Mutex;
use quorate_proto::quoratepb::{Checkpoint, SegmentRef};
use quorate_proto::shape;
use quorate_proto::shape::QUORATEPB_CHECKPOINT;
use std::collections::VecDeque;
use std::mem;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

/// Writes an arriving snapshot, verifying it piece by piece.
pub struct SnapshotSink {
    disk: Arc<dyn Disk>,
    directory: String,
    /// Bytes that do not make a whole frame yet: at most `PIECE_BYTES_MAX`.
    pending: Vec<u8>,
    /// Bytes of whole frames so far, and their checksum.
    taken: u64,
    checksum: u32,
    total: u64,
    state: State,
    /// The store in use, from which what the sender leaves out is taken.
    own: Arc<SegmentSet>,
    /// Whether nothing was found broken in it.
    is_sound: bool,
    holdings: Option<Holdings>,
    /// The largest id of a segment that is shared with the store in use: those that arrive get ids behind it. 0: none is, and they keep
    /// the sender's.
    shared_id_max: u32,
    reused: u64,
    compressed_files: usize,
    /// Segments that nobody has taken to settle them.
    arrived: Vec<Arrived>,
    settling: Arc<Settling>,
}

/// What the segments of a snapshot have in common while they are settled.
#[derive(Default)]
struct Settling {
    /// How many are not settled.
    left: AtomicUsize,
    ahead: Mutex<Ahead>,
}

/// What was read of the segments so far, so that the snapshot's end does not have to wait for it.
#[derive(Default)]
struct Ahead {
    /// `None`: something went wrong, and whoever installs the snapshot reads it all and says what.
    loading: Option<Loading>,
    /// The place of the next segment in the checkpoint.
    position: usize,
}

impl Ahead {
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
    /// Its place in the checkpoint.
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
    /// Into a directory that exists and is empty.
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
            taken: 0,
            checksum: 0,
            total: 0,
            state: State::Preamble,
            own,
            is_sound,
            holdings: None,
            shared_id_max: 0,
            reused: 0,
            compressed_files: 0,
            arrived: Vec::new(),
            settling: Arc::default(),
        }
    }

    /// Reads what this member has already, and gives `tell` pieces for the sender ([`crate::storage::persist::Known::take`]); when that answers `false` the
    /// rest is not told. `offer`: the sender's ([`crate::storage::persist::offer`]); empty when it makes none. To be called before anything is
    /// written, if the sender wants to know.
    pub fn list_own(&mut self, offer: &[u8], tell: &mut dyn FnMut(Vec<u8>) -> bool) {
        let destination = Destination { disk: &*self.disk, directory: &self.directory, is_sound: self.is_sound };
        let holdings = Holdings::read(&self.own, offer, &destination, tell);
        self.shared_id_max = holdings.shared_id_max();
        self.holdings = Some(holdings);
    }

    /// Bytes that were taken from the store in use instead of being sent.
    pub fn reused_bytes(&self) -> u64 {
        self.reused
    }

    /// Returns how many segments have come as compressed files.
    pub fn compressed_files(&self) -> usize {
        self.compressed_files
    }

    /// Takes bytes in any cut. After an error the snapshot is lost: begin again with `StoreDirectory::receive`.
    pub fn write(&mut self, piece: &[u8]) -> Result<(), DiskError> {
        let outcome = self.take_piece(piece);
        if outcome.is_err() {
            self.state = State::Failed;
        }
        outcome
    }

    fn take_piece(&mut self, piece: &[u8]) -> Result<(), DiskError> {
        let mut rest = piece;
        while !rest.is_empty() {
            if self.pending.is_empty() {
                // Most pieces are made of whole frames.
                let wanted = self.wanted(rest)?;
                if let Some((unit, later)) = rest.split_at_checked(wanted) {
                    self.take(unit)?;
                    rest = later;
                    continue;
                }
            }
            let count = self.wanted(&self.pending)?.saturating_sub(self.pending.len()).min(rest.len());
            self.pending.extend_from_slice(&rest[..count]);
            rest = &rest[count..];
            // The head of a frame tells how long it is: only when that is there, too, the frame is whole.
            if self.pending.len() == self.wanted(&self.pending)? {
                let mut unit = mem::take(&mut self.pending);
                self.take(&unit)?;
                unit.clear();
                self.pending = unit;
            }
        }
        Ok(())
    }

    /// The segments that arrived whole since the last call, to be settled while more arrives.
    pub fn take_arrived(&mut self) -> Vec<Arrived> {
        mem::take(&mut self.arrived)
    }

    /// The stream ended: everything is verified and synced, or the reason why not. Settles the segments that nobody took; those
    /// that were taken have to be settled by now.
    pub fn finish(mut self) -> Result<Received, DiskError> {
        match self.state {
            State::Complete { mut checkpoint } if self.pending.is_empty() => {
                for segment in mem::take(&mut self.arrived) {
                    segment.settle()?;
                }
                let left = self.settling.left.load(Ordering::Acquire);
                if left > 0 {
                    let what = format!("{left} segments that were neither verified nor synced");
                    return Err(DiskError::corrupt(STREAM, self.taken, what));
                }
                checkpoint.received_index = checkpoint.applied_index;
                replace_checkpoint(&*self.disk, &self.directory, &checkpoint)?;
                let loading = self.settling.ahead.lock().loading.take();
                Ok(Received { checkpoint, directory: self.directory, loading })
            }
            State::Failed => Err(DiskError::corrupt(STREAM, self.taken, "an error before the end of the stream")),
            _ => {
                let end = self.taken + self.pending.len() as u64;
                Err(DiskError::corrupt(STREAM, end, format!("the end of the stream, expected {} bytes", self.total)))
            }
        }
    }

    fn corrupt<T>(&self, what: impl Into<String>) -> Result<T, DiskError> {
        Err(DiskError::corrupt(STREAM, self.taken, what))
    }

    /// How many bytes make the unit that begins with `begun`, as far as it can be told from those.
    fn wanted(&self, begun: &[u8]) -> Result<usize, DiskError> {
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

    fn take(&mut self, unit: &[u8]) -> Result<(), DiskError> {
        let is_preamble = matches!(self.state, State::Preamble);
        self.read(unit)?;
        let checksum = if is_preamble { crc32c::crc32c(unit) } else { checksum_of(unit) };
        self.taken += unit.len() as u64;
        self.checksum = joined(self.checksum, checksum, unit.len());
        Ok(())
    }

    fn read(&mut self, unit: &[u8]) -> Result<(), DiskError> {
        if let State::Preamble = self.state {
            return self.take_preamble(unit);
        }
        let payload = &unit[FRAME_HEAD_BYTES..];
        let found = crc32c::crc32c_append(crc32c::crc32c(&unit[..5]), payload);
        if found != u32_at(unit, 5) {
            return self.corrupt(format!("a frame with checksum {found:08x}, expected {:08x}", u32_at(unit, 5)));
        }
        match unit[0] {
            KIND_CHECKPOINT => self.take_checkpoint(payload),
            KIND_SEGMENT if payload.len() == SEGMENT_PAYLOAD_BYTES => self.take_segment(payload),
            KIND_DATA if !payload.is_empty() => self.take_data(payload),
            KIND_END if payload.len() == END_PAYLOAD_BYTES => self.take_end(payload),
            KIND_OWN => self.take_own(payload),
            KIND_FOOTER if payload.is_empty() => self.take_footer(),
            KIND_SHARED => self.take_shared(payload),
            KIND_COMPRESSED if payload.len() == COMPRESSED_PAYLOAD_BYTES => self.take_compressed(u64_at(payload, 0)),
            kind => self.corrupt(format!("a frame of kind {kind} and {} bytes", payload.len())),
        }
    }

    fn take_preamble(&mut self, unit: &[u8]) -> Result<(), DiskError> {
        if unit[..4] != MAGIC || crc32c::crc32c(&unit[..16]) != u32_at(unit, 16) {
            return self.corrupt("bytes that do not begin a snapshot");
        }
        let found = u32_at(unit, 4);
        let supported = COMPRESSED_FILES_VERSION;
        if found == 0 || found > supported {
            return Err(DiskError::Version { path: STREAM.to_string(), found, supported });
        }
        self.total = u64_at(unit, 8);
        self.state = State::Checkpoint { encoded: Vec::new() };
        Ok(())
    }

    fn take_checkpoint(&mut self, payload: &[u8]) -> Result<(), DiskError> {
        match &mut self.state {
            State::Checkpoint { encoded } => {
                encoded.extend_from_slice(payload);
                Ok(())
            }
            _ => self.corrupt("a piece of a checkpoint behind the segments' beginning"),
        }
    }

    /// Goes from the checkpoint to the segments, at the first frame that is no piece of it.
    fn begin_segments(&mut self) -> Result<(), DiskError> {
        if let State::Checkpoint { encoded } = &mut self.state {
            match shape::decode::<Checkpoint>(mem::take(encoded).into(), &QUORATEPB_CHECKPOINT) {
                Ok(checkpoint) => {
                    let loading = Loading::begin(self.disk.clone(), &self.directory, &checkpoint);
                    self.settling.ahead.lock().loading = Some(loading);
                    let missing = checkpoint.segments.iter().cloned().collect();
                    self.state = State::Segments { checkpoint, missing, writing: None };
                }
                Err(error) => return self.corrupt(format!("a checkpoint that cannot be read: {error}")),
            }
        }
        Ok(())
    }

    fn take_segment(&mut self, payload: &[u8]) -> Result<(), DiskError> {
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
    fn take_compressed(&mut self, file_bytes: u64) -> Result<(), DiskError> {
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

    fn take_data(&mut self, payload: &[u8]) -> Result<(), DiskError> {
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
            self.keep_arrived(*whole, true)?;
        }
        Ok(())
    }

    /// A run that the sender left out.
    fn take_own(&mut self, payload: &[u8]) -> Result<(), DiskError> {
        let digest = payload.first_chunk().filter(|digest| digest.len() == payload.len());
        let run = digest.and_then(|digest| self.holdings.as_ref()?.take(digest));
        let Some(run) = run else {
            return self.corrupt("records that this member does not have, or can't read any more");
        };
        self.reused += run.len() as u64;
        self.take_data(&run)
    }

    /// A whole segment that the sender left out: it has its name here already.
    fn take_shared(&mut self, contents: &[u8]) -> Result<(), DiskError> {
        self.begin_segments()?;
        let State::Segments { checkpoint, missing, writing } = &mut self.state else {
            return self.corrupt("a segment behind the end");
        };
        let position = checkpoint.segments.len() - missing.len();
        let named = missing.pop_front().filter(|named| named.contents == contents && writing.is_none());
        let shared = self.holdings.as_mut().and_then(|holdings| holdings.take_shared(contents));
        let Some((shared, _)) = shared.zip(named).filter(|(shared, named)| shared.length == named.length) else {
            return self.corrupt("a segment that this member does not have, or the checkpoint does not name here");
        };
        let reference = &mut checkpoint.segments[position];
        reference.id = shared.id;
        self.reused += shared.length;
        let reference = reference.clone();
        self.push_arrived(position, reference, Came::Shared);
        Ok(())
    }

    /// The records of a sealed segment are there: what follows from them was left out.
    fn take_footer(&mut self) -> Result<(), DiskError> {
        let State::Segments { writing, .. } = &mut self.state else {
            return self.corrupt("a footer outside of a segment");
        };
        let Some(current) = writing.take_if(|current| current.reference.sealed && current.version == FORMAT_VERSION)
        else {
            return self.corrupt("a footer outside of a sealed segment");
        };
        self.keep_arrived(*current, false)
    }

    fn keep_arrived(&mut self, whole: Writing, has_footer: bool) -> Result<(), DiskError> {
        if self.shared_id_max > 0 {
            // The header that arrived has the sender's id for the segment.
            let written = whole.file.write_at(&encode_header_of(whole.reference.id, whole.version), 0);
            written.map_err(|error| DiskError::io(segment_path(&self.directory, whole.reference.id), error))?;
        }
        self.push_arrived(whole.position, whole.reference, Came::Written { file: whole.file, has_footer });
        Ok(())
    }

    fn push_arrived(&mut self, position: usize, reference: SegmentRef, came: Came) {
        self.settling.left.fetch_add(1, Ordering::Relaxed);
        self.arrived.push(Arrived {
            disk: self.disk.clone(),
            directory: self.directory.clone(),
            position,
            reference,
            came,
            settling: self.settling.clone(),
        });
    }

    fn take_end(&mut self, payload: &[u8]) -> Result<(), DiskError> {
        self.begin_segments()?;
        let State::Segments { checkpoint, missing, writing } = &mut self.state else {
            return self.corrupt("a second end");
        };
        if !missing.is_empty() || writing.is_some() {
            return self.corrupt("the end, expected more segments");
        }
        let checkpoint = mem::take(checkpoint);
        let end = self.taken + (FRAME_HEAD_BYTES + payload.len()) as u64;
        if u32_at(payload, 0) != self.checksum || (end != self.total && self.total != 0) {
            return self.corrupt("an end that does not belong to what came before it");
        }
        self.state = State::Complete { checkpoint };
        Ok(())
    }
}

/// A segment that is there, neither verified nor durable yet if it was written. Any thread may see to that; what follows is
/// quickest when they are settled in their order.
pub struct Arrived {
    disk: Arc<dyn Disk>,
    directory: String,
    /// Its place in the checkpoint.
    position: usize,
    reference: SegmentRef,
    came: Came,
    settling: Arc<Settling>,
}

/// How a segment came.
enum Came {
    /// Its bytes did, and with them the footer of a sealed one or not.
    Written { file: Arc<dyn DiskFile>, has_footer: bool },
    /// The member has it already.
    Shared,
}

impl Arrived {
    /// Syncs the segment and verifies its records; writes the footer that follows from them, if that was left out. Then reads
    /// what the store will want to know of it.
    pub fn settle(self) -> Result<(), DiskError> {
        match &self.came {
            Came::Written { file, has_footer: true } => {
                let synced = file.sync();
                synced.map_err(|error| DiskError::io(segment_path(&self.directory, self.reference.id), error))?;
                verify_segment(&*self.disk, &self.directory, &self.reference)?;
            }
            Came::Written { has_footer: false, .. } => complete_segment(&*self.disk, &self.directory, &self.reference)?,
            Came::Shared => {}
        }
        self.settling.ahead.lock().read(self.position, &self.reference);
        self.settling.left.fetch_sub(1, Ordering::Release);
        Ok(())
    }
}

/// A complete, durable generation that is not current yet.
pub struct Received {
    /// Its checkpoint.
    pub checkpoint: Checkpoint,
    /// Its directory.
    pub directory: String,
    /// What was read of its segments already.
    pub(crate) loading: Option<Loading>,
}
