//! Reads the committed entries in order for a continuous backup, while the log is being written.
//!
//! The reader changes nothing, and shares no memory with the writer. It reads the log's segment files, and the old
//! segments that are held for the backup. It returns only committed entries, which are the same on every member. It
//! keeps back entries that a later leader may still replace.

use super::format::{
    FIRST_FRAME_OFFSET, FRAME_HEADER_BYTES, FrameHead, ReadRecord, SEGMENT_HEADER_BYTES, SegmentHeader, decode_frame,
    decode_records, frame_bytes, frame_head,
};
use super::held;
use super::recovery::decode_header;
use super::sequence_of;
use bytes::Bytes;
use quorate_proto::quoratepb::LogEntry;
use quorate_store::error::DiskError;
use quorate_store::storage::disk::{Disk, DiskFile, read_exact_at};
use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::sync::Arc;

/// Number of bytes that are read from a file at once, unless a frame is longer.
const BLOCK_BYTES: u64 = 256 << 10;

/// A cursor that reads committed entries from a log that is being written.
pub struct LogReader {
    disk: Arc<dyn Disk>,
    directory: String,
    cursor: Option<Cursor>,
    /// Index of the next entry to return.
    next: u64,
    /// Entries that were read but not returned yet. They start at `next` and have no gaps.
    entries: VecDeque<LogEntry>,
    /// Highest index that is known to be committed.
    committed: u64,
}

/// A position between two frames of a segment.
struct Cursor {
    sequence: u64,
    path: String,
    file: Arc<dyn DiskFile>,
    header: SegmentHeader,
    /// File offset of the next frame.
    offset: u64,
    /// Number of the next frame.
    number: u64,
    /// The part of the file that was read last.
    block: Block,
}

/// A cached part of a segment file.
#[derive(Default)]
struct Block {
    /// File offset of `bytes`.
    start: u64,
    bytes: Bytes,
}

impl Cursor {
    fn open(disk: &dyn Disk, directory: &str, sequence: u64, name: &str) -> Result<Self, DiskError> {
        let path = format!("{directory}/{name}");
        let read = || {
            let file = disk.open(&path)?;
            let head = read_exact_at(&*file, 0, SEGMENT_HEADER_BYTES)?;
            Ok((file, head))
        };
        let (file, head) = read().map_err(|error: io::Error| DiskError::io(&path, error))?;
        let header = decode_header(&path, &head)?;
        let number = header.first_frame;
        Ok(Self { sequence, path, file, header, offset: FIRST_FRAME_OFFSET, number, block: Block::default() })
    }

    /// Returns the records of the next frame, or `None` if that frame is not written yet.
    fn next(&mut self) -> Result<Option<Vec<ReadRecord>>, DiskError> {
        let Some(body) = self.next_body().map_err(|error| DiskError::io(&self.path, error))? else { return Ok(None) };
        let records = decode_records(body);
        let what = "a frame holds what this release never writes";
        records.map(Some).ok_or_else(|| DiskError::corrupt(&self.path, self.offset, what))
    }

    fn next_body(&mut self) -> io::Result<Option<Bytes>> {
        let mut body = self.find_body()?;
        if body.is_none() {
            // The cached bytes may have been read before the writer added the frame, so read the file again.
            self.block = Block::default();
            body = self.find_body()?;
        }
        if let Some(body) = &body {
            self.offset += frame_bytes(body.len());
            self.number += 1;
        }
        Ok(body)
    }

    fn find_body(&mut self) -> io::Result<Option<Bytes>> {
        self.fill(FRAME_HEADER_BYTES as u64)?;
        let head = frame_head(&self.block.bytes, self.block.start, &self.header, self.offset);
        let Some(FrameHead { body_bytes, .. }) = head.filter(|head| head.number == self.number) else {
            return Ok(None);
        };
        self.fill(frame_bytes(body_bytes))?;
        Ok(decode_frame(&self.block.bytes, self.block.start, &self.header, self.offset).map(|(_, body)| body))
    }

    /// Makes `block` cover `wanted` bytes from the start of the next frame, or as many as the file has.
    fn fill(&mut self, wanted: u64) -> io::Result<()> {
        let block_end = self.block.start + self.block.bytes.len() as u64;
        if self.block.start <= self.offset && self.offset + wanted <= block_end {
            return Ok(());
        }

        let left = self.file.len()?.saturating_sub(self.offset);
        let bytes = read_exact_at(&*self.file, self.offset, left.min(wanted.max(BLOCK_BYTES)) as usize)?;
        self.block = Block { start: self.offset, bytes: bytes.into() };
        Ok(())
    }
}

impl LogReader {
    /// Creates a reader for the log that a [`super::Wal`] writes in `directory`.
    pub fn new(disk: Arc<dyn Disk>, directory: &str) -> Self {
        Self { disk, directory: directory.to_owned(), cursor: None, next: 0, entries: VecDeque::new(), committed: 0 }
    }

    /// Returns consecutive entries, beginning at the index `from`. If that entry is gone from the log, begins at the
    /// next entry that still exists.
    ///
    /// Stops after about `bytes_max` bytes. Returns no entry after `applied`, the last index that this member's store
    /// has applied.
    pub fn read(&mut self, from: u64, applied: u64, bytes_max: usize) -> Result<Vec<LogEntry>, DiskError> {
        if self.cursor.is_none() || from != self.next {
            self.seek(from)?;
        }
        let read = self.read_from_cursor(applied, bytes_max);
        if read.is_err() {
            self.cursor = None;
        }
        read
    }

    fn read_from_cursor(&mut self, applied: u64, bytes_max: usize) -> Result<Vec<LogEntry>, DiskError> {
        let mut result: Vec<LogEntry> = Vec::new();
        let mut bytes = 0;
        let mut is_end = false;

        // Stop at a gap that a snapshot left in the log. The next call continues after the gap.
        let is_gap = |result: &[LogEntry], next: u64| result.last().is_some_and(|last| last.index + 1 != next);
        while bytes < bytes_max && self.next <= applied && !is_gap(&result, self.next) {
            if self.next <= self.committed
                && let Some(entry) = self.entries.pop_front()
            {
                bytes += entry.data.len() + entry.context.len();
                self.next = entry.index + 1;
                result.push(entry);
            } else if is_end {
                break;
            } else if !self.advance()? {
                // The whole log has been read, so the buffered entries up to `applied` are the ones that the store
                // applied. They are committed, even if the commit index in the log is lower. This is safe to conclude
                // only at the end of the log, because an unread frame could replace a buffered entry.
                self.committed = self.committed.max(applied);
                is_end = true;
            }
        }
        Ok(result)
    }

    /// Reads the next frame or moves to the next segment. Returns `false` at the end of the log.
    fn advance(&mut self) -> Result<bool, DiskError> {
        let Some(cursor) = &mut self.cursor else { return Ok(false) };
        let mut records = cursor.next()?;
        if records.is_none() {
            // This segment has no further frame, so look for the next segment file. Its sequence number may be more
            // than one higher, because the writer may have deleted segments that this reader has not read yet.
            let segments = segments(&*self.disk, &self.directory)?;
            let Some((&sequence, name)) = segments.range(cursor.sequence + 1..).next() else { return Ok(false) };
            // Read the current segment once more. Since the first attempt, the writer may have added a last frame to it
            // and then created the next segment.
            records = cursor.next()?;
            if records.is_none() {
                self.cursor = Some(Cursor::open(&*self.disk, &self.directory, sequence, name)?);
                return Ok(true);
            }
        }
        records.into_iter().flatten().for_each(|record| self.replay_record(record));
        Ok(true)
    }

    /// Skips a gap in the log, so that reading continues after the entry `index`. Never moves `next` backwards.
    ///
    /// Also drops the buffered entries, because the missing part of the log may have overwritten them.
    fn continue_after(&mut self, index: u64) {
        if index >= self.next || !self.entries.is_empty() {
            self.entries.clear();
            self.next = self.next.max(index + 1);
        }
    }

    fn replay_record(&mut self, record: ReadRecord) {
        match record {
            ReadRecord::HardState(hard_state) => self.committed = self.committed.max(hard_state.commit),
            ReadRecord::Entry(entry) if entry.index >= self.next => {
                let position = (entry.index - self.next) as usize;
                if position > self.entries.len() {
                    // The log has a gap: this entry follows a snapshot, or is the oldest entry that still exists.
                    self.entries.clear();
                    self.next = entry.index;
                }
                self.entries.truncate((entry.index - self.next) as usize);
                // Copy the bytes, so that one entry does not keep the whole read buffer in memory.
                let (data, context) = (Bytes::copy_from_slice(&entry.data), Bytes::copy_from_slice(&entry.context));
                self.entries.push_back(LogEntry { data, context, ..entry });
            }
            ReadRecord::Snapshot(point) => self.continue_after(point.index),
            ReadRecord::Position { index, term } => {
                let last = self.entries.back().map_or((self.next - 1, term), |entry| (entry.index, entry.term));
                if last != (index, term) {
                    // This segment continues after the entry `index`, but this reader expected another position. There
                    // are two possible causes:
                    // - The writer deleted segments that this reader had not read. `continue_after` skips the gap.
                    // - The reader was asked to start in the middle of this segment. `continue_after` does nothing.
                    self.continue_after(index);
                }
            }
            ReadRecord::Entry(_) | ReadRecord::Clean => {}
        }
    }

    /// Moves to the newest segment that starts at or before the entry `from`. If all segments start after that entry,
    /// moves to the oldest segment.
    fn seek(&mut self, from: u64) -> Result<(), DiskError> {
        self.entries.clear();
        self.cursor = None;
        self.next = from;
        self.committed = 0;

        for (&sequence, name) in segments(&*self.disk, &self.directory)?.iter().rev() {
            let mut cursor = Cursor::open(&*self.disk, &self.directory, sequence, name)?;
            let Some(records) = cursor.next()? else { continue };
            let before = records.iter().find_map(|record| match record {
                ReadRecord::Position { index, .. } => Some(*index),
                _ => None,
            });
            self.cursor = Some(Cursor::open(&*self.disk, &self.directory, sequence, name)?);
            if before.is_some_and(|index| index < from) {
                break;
            }
        }
        Ok(())
    }
}

/// Returns the file names of all segments by sequence number. This includes the old segments that are kept only for the
/// backup (see the module `held`).
fn segments(disk: &dyn Disk, directory: &str) -> Result<BTreeMap<u64, String>, DiskError> {
    let names = disk.list(directory).map_err(|error| DiskError::io(directory, error))?;
    let sequence = |name: &str| sequence_of(name).or_else(|| held::parse_name(name).map(|(sequence, _)| sequence));
    Ok(names.into_iter().filter_map(|name| Some((sequence(&name)?, name))).collect())
}
