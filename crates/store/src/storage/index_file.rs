//! `INDEX` is a copy of the key index on disk, which spares a start from inserting every version of the log one by one.
//!
//! The file covers the segments that were sealed when it was begun, and a start reads only the later ones. It is a cache: if it
//! is missing or corrupt, or if a compaction has changed a covered segment, the start builds the index from the footers instead.
//! So no failure here is an error.
//!
//! ```text
//! "QKEY" | version u32 | frames: length u32 | crc32c u32 (of all payloads so far) | payload
//! ```
//! The first frame describes the covered segments, the following ones hold the index, and the last one is empty.

use crate::kv::encode::u32_at;
use crate::storage::disk::{Disk, DiskFile, read_exact_at};
use crate::storage::key_index::{Export, Import, KeyIndex};
use crate::storage::revlog::{Coverage, Description, RevLog};
use quorate_proto::quoratepb::SegmentRef;
use std::io;
use std::sync::Arc;

/// The name of the file while it is being written.
const UNFINISHED_NAME: &str = "INDEX.new";
/// A second cache that release 0.3 writes. It holds nothing that the segments lack.
const OBSOLETE_NAME: &str = "KEYS";
const HEADER: &[u8] = b"QKEY\x01\0\0\0";
const HEADER_BYTES: usize = HEADER.len();
const FRAME_HEAD_BYTES: usize = 8;
/// A frame is written when it has this many bytes.
const FRAME_BYTES: usize = 256 << 10;
/// Exporting a leaf uses this many bytes of a step's budget, in addition to the bytes that it yields.
const LEAF_COST_BYTES: usize = 4 << 10;

fn path_of(directory: &str) -> String {
    format!("{directory}/INDEX")
}

/// An index file that is being written. The index must not be pruned or relocated until the last step.
pub(crate) struct IndexWriter {
    disk: Arc<dyn Disk>,
    directory: String,
    file: Arc<dyn DiskFile>,
    pub(crate) coverage: Coverage,
    export: Export,
    /// The next frame, beginning with room for its head.
    frame: Vec<u8>,
    written: u64,
    checksum: u32,
}

impl IndexWriter {
    /// Begins a file that covers all sealed segments. Every version that is not in the index must be marked dead.
    pub(crate) fn begin(disk: Arc<dyn Disk>, directory: String, log: &RevLog) -> io::Result<Self> {
        let file = disk.create(&format!("{directory}/{UNFINISHED_NAME}"))?;
        file.write_at(HEADER, 0)?;

        let mut frame = vec![0; FRAME_HEAD_BYTES];
        let coverage = log.describe_sealed(&mut frame);
        let (export, written) = (Export::new(), HEADER_BYTES as u64);
        let mut writer = Self { disk, directory, file, coverage, export, frame, written, checksum: 0 };
        writer.write_frame().map(|()| writer)
    }

    /// Does about `bytes_max` bytes of work. Returns whether there is more to do.
    pub(crate) fn step(&mut self, index: &KeyIndex, bytes_max: usize) -> io::Result<bool> {
        let mut budget = bytes_max.max(1);
        while budget > 0 {
            let before = self.frame.len();
            let has_more = self.export.step(index, |version| self.coverage.includes(version.location), &mut self.frame);
            budget = budget.saturating_sub(LEAF_COST_BYTES + self.frame.len() - before);

            if self.frame.len() >= FRAME_BYTES || (!has_more && self.frame.len() > FRAME_HEAD_BYTES) {
                self.write_frame()?;
            }
            if !has_more {
                return self.write_frame().map(|()| false);
            }
        }
        Ok(true)
    }

    fn write_frame(&mut self) -> io::Result<()> {
        let (head, payload) = self.frame.split_at_mut(FRAME_HEAD_BYTES);
        self.checksum = crc32c::crc32c_append(self.checksum, payload);
        head[..4].copy_from_slice(&u32::try_from(payload.len()).map_err(io::Error::other)?.to_le_bytes());
        head[4..].copy_from_slice(&self.checksum.to_le_bytes());

        self.file.write_at(&self.frame, self.written)?;
        self.written += self.frame.len() as u64;
        self.frame.truncate(FRAME_HEAD_BYTES);
        Ok(())
    }

    /// Syncs the finished file and replaces the previous one. The new file is of use only with a checkpoint that lists
    /// all covered segments, so the caller first makes such a checkpoint durable.
    pub(crate) fn publish(self) {
        let Self { disk, directory, file, .. } = self;
        let rename = || disk.rename(&format!("{directory}/{UNFINISHED_NAME}"), &path_of(&directory));
        if file.sync().and_then(|()| rename()).is_err() {
            remove_unused(&*disk, &directory);
        }
    }
}

/// Removes the files that no start reads. If that fails, they only take space.
pub(crate) fn remove_unused(disk: &dyn Disk, directory: &str) {
    for name in [UNFINISHED_NAME, OBSOLETE_NAME] {
        let _ = disk.remove(&format!("{directory}/{name}"));
    }
}

/// Returns the size of the published file, whether or not it is valid.
pub(crate) fn file_bytes(disk: &dyn Disk, directory: &str) -> u64 {
    disk.open(&path_of(directory)).and_then(|file| file.len()).unwrap_or(0)
}

/// An index file that is being read.
pub(crate) struct IndexReader {
    pub(crate) description: Description,
    frames: Frames,
}

impl IndexReader {
    /// Opens a file and reads its first frame. Returns `None` unless the file covers the first of `references`.
    pub(crate) fn open(disk: &dyn Disk, directory: &str, references: &[SegmentRef]) -> Option<Self> {
        let file = disk.open(&path_of(directory)).ok()?;
        if read_exact_at(&*file, 0, HEADER_BYTES).ok()? != HEADER {
            return None;
        }

        let length = file.len().ok()?;
        let mut frames = Frames { file, length, position: HEADER_BYTES as u64, checksum: 0, payload: Vec::new() };
        let description = Description::decode(frames.next()?, references)?;
        Some(Self { description, frames })
    }

    /// Reads the index, and calls `leased` with each key that has a lease. Returns `None` if the file is corrupt.
    pub(crate) fn read(mut self, leased: &mut dyn FnMut(&[u8], i64)) -> Option<KeyIndex> {
        let mut import = Import::new(self.frames.length);
        loop {
            match self.frames.next()? {
                [] => return import.finish(),
                items => import.read(items, leased)?,
            }
        }
    }
}

/// A cursor over the frames of a file.
struct Frames {
    file: Arc<dyn DiskFile>,
    length: u64,
    position: u64,
    checksum: u32,
    payload: Vec<u8>,
}

impl Frames {
    /// Returns the payload of the next frame, or `None` if it is missing or corrupt.
    fn next(&mut self) -> Option<&[u8]> {
        let head = read_exact_at(&*self.file, self.position, FRAME_HEAD_BYTES).ok()?;
        let (start, length) = (self.position + FRAME_HEAD_BYTES as u64, u32_at(&head, 0));
        self.position = Some(start + u64::from(length)).filter(|&end| end <= self.length)?;

        self.payload.resize(length as usize, 0);
        self.file.read_at(&mut self.payload, start).ok()?;
        self.checksum = crc32c::crc32c_append(self.checksum, &self.payload);
        (self.checksum == u32_at(&head, 4)).then_some(&self.payload)
    }
}
