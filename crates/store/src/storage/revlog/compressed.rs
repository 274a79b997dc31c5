//! Reads a compressed segment file as if it were the plain one.
//!
//! Offsets, lengths and checksums everywhere else are those of the plain segment. So the key index, checkpoints
//! and the quota are the same whether or not a member has compressed a file.
//!
//! Each value is compressed by itself, so a read decompresses nothing else and damage costs one value. A value that
//! cannot be decompressed reads as zeros. The checksum of its record then fails, and the record is repaired like any
//! other. The directory is needed for every record, so the file has it at both ends. It has an entry for each value, so
//! a start leaves it unread until the first read of the file.
//!
//! No reader needs the plain segment's header, so its last four bytes hold a checksum of the following stored bytes and
//! of the list after them. While that checksum is right, the records are as intact as their writer found them.
//!
//! ```text
//! header | directory | stored bytes | crc32c u32 of each payload | crc32c u32 of these | directory | its length u32
//! ```

use super::directory::{Directory, HEAD_BYTES};
use super::header::{COMPRESSED_VERSION, HEADER_BYTES, encode_header_of};
use super::unreadable::{lost, read_unless_lost};
use crate::kv::encode::u32_at;
use crate::storage::disk::{DiskFile, read_exact_at};
use parking_lot::Mutex;
use std::cell::RefCell;
use std::io;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, OnceLock};
use zstd_safe::DCtx;

/// The bytes that are read at a time for the checksum of a whole file.
const CHUNK_BYTES: usize = 128 << 10;

thread_local! {
    /// The decompressor's working memory, which takes longer to allocate than a small value takes to read.
    static DECOMPRESSOR: RefCell<DCtx<'static>> = RefCell::new(DCtx::create());
}

/// An open compressed file.
pub(super) struct CompressedFile {
    file: Arc<dyn DiskFile>,
    /// The length of the segment before compression.
    segment_bytes: u32,
    /// The length that the file has if it is complete.
    file_bytes: u64,
    /// The directory, once it has been read.
    directory: OnceLock<Directory>,
    /// Whether the latest attempt to read the directory found both copies corrupt. Reads then fail at once.
    is_lost: AtomicBool,
    /// The stored checksum at which this process found all records intact, for files that have none written into them.
    intact_checksum: Mutex<Option<u32>>,
}

impl CompressedFile {
    pub(super) fn new(file: Arc<dyn DiskFile>, directory: Directory) -> Self {
        let (segment_bytes, file_bytes) = (directory.segment_bytes, directory.file_bytes());
        Self { directory: OnceLock::from(directory), ..Self::unread(file, segment_bytes, file_bytes) }
    }

    fn unread(file: Arc<dyn DiskFile>, segment_bytes: u32, file_bytes: u64) -> Self {
        let (directory, is_lost, intact_checksum) = Default::default();
        Self { file, segment_bytes, file_bytes, directory, is_lost, intact_checksum }
    }

    /// Opens a file and reads its directory. Returns `None` if neither copy of the directory is intact.
    pub(super) fn open(file: Arc<dyn DiskFile>) -> io::Result<Option<Self>> {
        Ok(read_directory(&*file)?.map(|directory| Self::new(file, directory)))
    }

    /// Opens a file without reading its directory. Returns `None` unless the file begins and ends like the complete file
    /// of a segment with `segment_bytes` bytes.
    pub(super) fn open_lazily(file: Arc<dyn DiskFile>, segment_bytes: u32) -> io::Result<Option<Self>> {
        let file_bytes = file.len()?;
        let head = read_unless_lost(&*file, HEADER_BYTES.into(), HEAD_BYTES)?;
        let tail = read_unless_lost(&*file, file_bytes.saturating_sub(4), 4)?;

        let is_complete = head.zip(tail).is_some_and(|(head, tail)| {
            Directory::announced_bytes(&head) == u32_at(&tail, 0)
                && Directory::announced_segment_bytes(&head) == segment_bytes
        });
        Ok(is_complete.then(|| Self::unread(file, segment_bytes, file_bytes)))
    }

    /// Returns the directory, and reads it first if necessary. A read that merely failed is repeated by the next call.
    fn directory(&self) -> io::Result<&Directory> {
        if self.directory.get().is_none() && !self.is_lost.load(Relaxed) {
            match read_directory(&*self.file)?.filter(|directory| directory.segment_bytes == self.segment_bytes) {
                Some(directory) => _ = self.directory.set(directory),
                None => self.is_lost.store(true, Relaxed),
            }
        }
        self.directory.get().ok_or_else(|| lost("both directories of the compressed file are broken"))
    }

    /// Forgets that both copies of the directory were corrupt, because a disk may report bad blocks for only a moment.
    pub(super) fn retry_directories(&self) {
        self.is_lost.store(false, Relaxed);
    }

    /// Returns the length of the segment before compression.
    pub(super) fn segment_bytes(&self) -> u64 {
        self.segment_bytes.into()
    }

    /// Returns the length of the whole file.
    pub(super) fn file_bytes(&self) -> u64 {
        self.file_bytes
    }

    /// Reads bytes of the file without decompressing them.
    pub(super) fn read_stored(&self, offset: u64, length: usize) -> io::Result<Vec<u8>> {
        read_exact_at(&*self.file, offset, length)
    }

    /// Reads the records, the footer and the list of checksums as they are stored, and returns their CRC-32C.
    pub(super) fn read_stored_checksum(&self) -> io::Result<u32> {
        let directory = self.directory()?;
        let (start, end) = (directory.position(HEADER_BYTES), directory.checksums_place().end);
        (start..end).step_by(CHUNK_BYTES).try_fold(0, |checksum, offset| {
            let length = (end - offset).min(CHUNK_BYTES as u64) as usize;
            Ok(crc32c::crc32c_append(checksum, &self.read_stored(offset, length)?))
        })
    }

    /// Writes the stored checksum into a new file, which may be used only after its records have been verified.
    pub(super) fn write_stored_checksum(&self) -> io::Result<()> {
        self.file.write_at(&self.read_stored_checksum()?.to_le_bytes(), self.stored_checksum_position()?)
    }

    fn stored_checksum_position(&self) -> io::Result<u64> {
        Ok(self.directory()?.position(HEADER_BYTES - 4))
    }

    /// Returns whether the file's writer or this process found all records intact while the file had this stored checksum.
    pub(super) fn was_intact_with(&self, checksum: u32) -> bool {
        let written = self.stored_checksum_position().and_then(|position| self.read_stored(position, 4));
        written.is_ok_and(|written| u32_at(&written, 0) == checksum) || *self.intact_checksum.lock() == Some(checksum)
    }

    pub(super) fn set_intact_checksum(&self, checksum: u32) {
        *self.intact_checksum.lock() = Some(checksum);
    }

    /// Returns the end of the frame that `offset` lies inside, or else `offset`. A read that ends there decompresses nothing in vain.
    pub(super) fn end_of_frame_around(&self, offset: u64) -> u64 {
        let frame = self.directory().ok().and_then(|directory| directory.frame_around(offset.try_into().ok()?));
        frame.map_or(offset, |frame| frame.end.into())
    }

    /// Writes the CRC-32C of each record's payload.
    pub(super) fn write_checksums(&self, checksums: &[u32]) -> io::Result<()> {
        let mut bytes: Vec<u8> = checksums.iter().flat_map(|checksum| checksum.to_le_bytes()).collect();
        bytes.extend_from_slice(&crc32c::crc32c(&bytes).to_le_bytes());
        self.file.write_at(&bytes, self.directory()?.checksums_place().start)
    }

    /// Reads the CRC-32C of each record's payload. Returns `None` if the list is corrupt.
    pub(super) fn read_checksums(&self) -> Option<Vec<u32>> {
        let place = self.directory().ok()?.checksums_place();
        let bytes = read_unless_lost(&*self.file, place.start, (place.end - place.start) as usize).ok()??;
        let (list, checksum) = bytes.split_last_chunk()?;
        let is_intact = crc32c::crc32c(list) == u32::from_le_bytes(*checksum);
        is_intact.then(|| list.as_chunks().0.iter().copied().map(u32::from_le_bytes).collect())
    }

    /// Returns the position and the right bytes of each end of the file that does not have them.
    pub(super) fn wrong_ends(&self, id: u32) -> io::Result<Vec<(u64, Vec<u8>)>> {
        let directory = self.directory()?;
        let encoded = directory.encode();
        let first = [&encode_header_of(id, COMPRESSED_VERSION)[..], &encoded].concat();
        let last = [&encoded[..], &directory.encoded_bytes.to_le_bytes()].concat();

        let mut ends = vec![(0, first), (directory.checksums_place().end, last)];
        ends.retain(|(position, right)| {
            !read_exact_at(&*self.file, *position, right.len()).is_ok_and(|read| read == *right)
        });
        Ok(ends)
    }

    /// Writes and syncs the header and the directories where the file does not have them.
    pub(super) fn write_ends(&self, id: u32) -> io::Result<()> {
        let ends = self.wrong_ends(id)?;
        if ends.is_empty() {
            return Ok(());
        }
        ends.iter().try_for_each(|(position, bytes)| self.file.write_at(bytes, *position))?;
        self.file.sync()
    }

    /// Fills `target` with the segment's bytes from `start` on. Neither end of the range may lie inside a frame.
    fn read_whole_frames(&self, target: &mut [u8], start: u32) -> io::Result<()> {
        let end = start + target.len() as u32;
        let directory = self.directory()?;
        let position = directory.position(start);
        let Directory { frames, dictionary, .. } = directory;
        let following = &frames[frames.partition_point(|frame| frame.end <= start)..];

        // Where the file was cut off, the bytes are zeros.
        if following.first().is_none_or(|frame| frame.end > end) {
            let length = self.file.read_at(target, position)?;
            target[length..].fill(0);
            return Ok(());
        }
        let mut stored = vec![0; (directory.position(end) - position) as usize];
        self.file.read_at(&mut stored, position)?;

        let stored_start = directory.stored_offset(start);
        let (mut read, mut filled) = (0, 0);
        for frame in following.iter().take_while(|frame| frame.end <= end) {
            let place = (frame.start - start) as usize..(frame.end - start) as usize;
            let compressed = read + place.start - filled..(frame.stored_end - stored_start) as usize;
            target[filled..place.start].copy_from_slice(&stored[read..compressed.start]);
            (read, filled) = (compressed.end, place.end);
            decompress(&stored[compressed], dictionary, &mut target[place]);
        }
        target[filled..].copy_from_slice(&stored[read..]);
        Ok(())
    }
}

/// Reads one of the two directories of a file. Returns `None` if neither is intact.
fn read_directory(file: &dyn DiskFile) -> io::Result<Option<Directory>> {
    let read = |offset: u64, bytes: u32| -> io::Result<Option<Directory>> {
        Ok(read_unless_lost(file, offset, bytes as usize)?.and_then(|bytes| Directory::decode(&bytes)))
    };

    if let Some(head) = read_unless_lost(file, HEADER_BYTES.into(), HEAD_BYTES)?
        && let Some(directory) = read(HEADER_BYTES.into(), Directory::announced_bytes(&head))?
    {
        return Ok(Some(directory));
    }

    let end = file.len()?.saturating_sub(4);
    let Some(bytes) = read_unless_lost(file, end, 4)?.map(|tail| u32_at(&tail, 0)) else { return Ok(None) };
    let Some(start) = end.checked_sub(bytes.into()) else { return Ok(None) };
    read(start, bytes)
}

/// Fills `target` with the contents of a frame, or with zeros if the frame is corrupt.
fn decompress(frame: &[u8], dictionary: &[u8], target: &mut [u8]) {
    let length = DECOMPRESSOR.with_borrow_mut(|context| context.decompress_using_dict(target, frame, dictionary));
    if length != Ok(target.len()) {
        target.fill(0);
    }
}

impl DiskFile for CompressedFile {
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        let start = offset.min(self.segment_bytes()) as u32;
        let end = offset.saturating_add(buffer.len() as u64).min(self.segment_bytes()) as u32;
        let buffer = &mut buffer[..(end - start) as usize];

        // Widen the range to whole frames. The range of a record needs no widening, and so no copy.
        let directory = self.directory()?;
        let first = directory.frame_around(start).map_or(start, |frame| frame.start);
        let last = directory.frame_around(end).map_or(end, |frame| frame.end);
        if (first, last) == (start, end) {
            self.read_whole_frames(buffer, start)?;
        } else {
            let mut wide = vec![0; (last - first) as usize];
            self.read_whole_frames(&mut wide, first)?;
            buffer.copy_from_slice(&wide[(start - first) as usize..(end - first) as usize]);
        }
        Ok(buffer.len())
    }

    fn will_read(&self, _offset: u64, _length: u64) {
        self.file.will_read(0, self.file_bytes());
    }

    /// Only the bytes after the last frame can be written, which is enough to repair the footer.
    fn write_at(&self, data: &[u8], offset: u64) -> io::Result<()> {
        let directory = self.directory()?;
        let frames_end = directory.frames.last().map_or(0, |frame| frame.end);
        if offset < frames_end.into() || offset + data.len() as u64 > self.segment_bytes() {
            return Err(io::Error::other("the records of a compressed segment cannot be written"));
        }
        self.file.write_at(data, directory.position(offset as u32))
    }

    fn sync(&self) -> io::Result<()> {
        self.file.sync()
    }

    fn set_len(&self, _length: u64) -> io::Result<()> {
        Err(io::Error::other("a compressed segment cannot be cut"))
    }

    /// A file that was cut off stands for a segment that is shorter by at least as much.
    fn len(&self) -> io::Result<u64> {
        let missing = self.directory()?.position(self.segment_bytes).saturating_sub(self.file.len()?);
        Ok(self.segment_bytes().saturating_sub(missing))
    }
}
