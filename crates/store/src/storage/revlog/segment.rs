//! One segment file, which consists of a header, records and, once the segment is sealed, a footer.
//!
//! The first `written` bytes of a segment are in its file, and the rest is [`Unwritten`].

mod checks;
mod stored;
mod unwritten;

pub(crate) use stored::{StoredChecksum, StoredFile};

use super::compressed::CompressedFile;
use super::condition::Condition;
use super::contents::{Contents, OTHER_RECORDS};
use super::footer::{Footer, FooterBuilder};
use super::header::{
    COMPRESSED_VERSION, FORMAT_VERSION, HEADER_BYTES, encode_header, encode_header_of, is_intact_header,
};
use super::record::{Location, Parts, Record, decode};
use super::span::Span;
use super::unreadable::{is_bad_block, read_unless_lost};
use crate::error::DiskError;
use crate::kv::encode::u32_at;
use crate::storage::disk::{Disk, DiskFile};
use bytes::Bytes;
use parking_lot::{Mutex, RwLock};
use quorate_proto::quoratepb::SegmentRef;
use std::io;
use std::iter;
use std::mem;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use unwritten::Unwritten;

const NAME_SUFFIX: &str = ".seg";

/// Returns the path of a segment's file.
pub(crate) fn segment_path(directory: &str, id: u32) -> String {
    format!("{directory}/{id:016x}{NAME_SUFFIX}")
}

/// Returns whether a file name in the log's directory belongs to a segment, or to its unfinished compressed copy.
pub(crate) fn is_segment_name(name: &str) -> bool {
    name.strip_suffix(".new").unwrap_or(name).ends_with(NAME_SUFFIX)
}

/// Returns the id in a segment's file name, or `None` for any other name.
pub(crate) fn segment_id(name: &str) -> Option<u32> {
    u32::from_str_radix(name.strip_suffix(NAME_SUFFIX)?, 16).ok()
}

/// A segment, shared by the writer and all readers.
pub(crate) struct Segment {
    id: u32,
    path: String,
    file: RwLock<File>,
    /// Number of the segment's bytes that are in the file. A flush stores it under the `state` lock, and readers may
    /// load it without the lock.
    written: AtomicU64,
    /// Held while unwritten bytes move into the file.
    writing: Mutex<()>,
    state: RwLock<State>,
    condition: Condition,
    /// Whether the file was deleted. Its disk space is freed when the last handle is closed.
    is_deleted: AtomicBool,
}

/// The file of a segment. A plain and a compressed one read as the same bytes.
enum File {
    /// The file does not exist yet, because this disk was busy.
    Postponed(Arc<dyn Disk>),
    Plain(Arc<dyn DiskFile>),
    Compressed(Arc<CompressedFile>),
}

#[derive(Default)]
struct State {
    span: Span,
    records_end: u32,
    is_sealed: bool,
    /// Whether the segment is sealed and completely synced.
    is_durable: bool,
    contents: Contents,
    /// The footer so far, while this is the active segment.
    footer: FooterBuilder,
    unwritten: Unwritten,
}

impl Segment {
    /// Creates an empty segment. The header stays in memory until the first flush.
    pub(crate) fn create(disk: &Arc<dyn Disk>, directory: &str, id: u32) -> Result<Arc<Self>, DiskError> {
        let segment = Self::new(id, segment_path(directory, id), File::Postponed(disk.clone()), 0);
        segment.state.write().unwritten.appended.extend(encode_header(id));
        match segment.create_file() {
            Err(error) if error.kind() != io::ErrorKind::ResourceBusy => Err(segment.io(error)),
            _ => Ok(segment),
        }
    }

    /// Creates a segment that consists of `written` bytes in the file.
    fn new(id: u32, path: String, file: File, written: u64) -> Arc<Self> {
        let state = RwLock::new(State { records_end: HEADER_BYTES, ..State::default() });
        let written = AtomicU64::new(written);
        let is_deleted = AtomicBool::new(false);
        Arc::new(Self {
            id,
            path,
            file: RwLock::new(file),
            written,
            writing: Mutex::default(),
            state,
            condition: Condition::default(),
            is_deleted,
        })
    }

    /// Opens an existing segment file, truncates it to at most `length` bytes, and verifies its header. The caller then
    /// describes the records with `set_records`.
    pub(crate) fn open(disk: &dyn Disk, directory: &str, id: u32, length: u64) -> Result<Arc<Self>, DiskError> {
        let path = segment_path(directory, id);
        let file = disk.open(&path).map_err(|error| match error.kind() {
            io::ErrorKind::NotFound => {
                DiskError::corrupt(&path, 0, "the checkpoint names this file, and it is not there")
            }
            _ => DiskError::io(&path, error),
        })?;

        let header = read_unless_lost(&*file, 0, HEADER_BYTES as usize).map_err(|error| DiskError::io(&path, error))?;
        let header = header.unwrap_or_default();
        if header == encode_header_of(id, COMPRESSED_VERSION) {
            return Self::open_compressed(id, path, file, length);
        }

        // A compressed file can do without its header, because each of its directories identifies it as well.
        if !is_intact_header(&header) {
            match Self::open_compressed(id, path.clone(), file.clone(), length) {
                Err(DiskError::Corrupt { .. }) => {}
                opened => return opened,
            }
        }

        let mut file_length = file.len().map_err(|error| DiskError::io(&path, error))?;
        if file_length > length {
            file.set_len(length).map_err(|error| DiskError::io(&path, error))?;
            file_length = length;
        }

        let segment = Self::new(id, path, File::Plain(file), file_length);
        if is_intact_header(&header) {
            segment.check_header(&header)?;
        } else if file_length < length {
            // A file of the right length can do without its header, which holds nothing that the checkpoint lacks.
            return Err(segment.corrupt(0, "a segment header that is broken"));
        }
        Ok(segment)
    }

    /// Opens a file like [`Self::open`], but leaves the directory of a compressed file unread if the file looks complete.
    /// Returns `None` if the file cannot be opened.
    pub(super) fn open_lazily(disk: &dyn Disk, directory: &str, id: u32, length: u64) -> Option<Arc<Self>> {
        let path = segment_path(directory, id);
        let file = disk.open(&path).ok()?;
        let header = read_unless_lost(&*file, 0, HEADER_BYTES as usize).ok()?;

        if header.is_some_and(|header| header == encode_header_of(id, COMPRESSED_VERSION))
            && let Some(file) = CompressedFile::open_lazily(file, length.try_into().ok()?).ok()?
        {
            return Some(Self::new(id, path, File::Compressed(Arc::new(file)), length));
        }
        Self::open(disk, directory, id, length).ok()
    }

    fn open_compressed(id: u32, path: String, file: Arc<dyn DiskFile>, length: u64) -> Result<Arc<Self>, DiskError> {
        let Some(file) = CompressedFile::open(file).map_err(|error| DiskError::io(&path, error))? else {
            return Err(DiskError::corrupt(
                path,
                HEADER_BYTES.into(),
                "a compressed segment whose two directories are broken",
            ));
        };
        if file.segment_bytes() != length {
            let what = format!("a compressed segment of {} bytes, expected {length}", file.segment_bytes());
            return Err(DiskError::corrupt(path, HEADER_BYTES.into(), what));
        }

        let written = file.len().map_err(|error| DiskError::io(&path, error))?;
        Ok(Self::new(id, path, File::Compressed(Arc::new(file)), written))
    }

    fn check_header(&self, header: &[u8]) -> Result<(), DiskError> {
        let found = u32_at(header, 4);
        if !(FORMAT_VERSION..=COMPRESSED_VERSION).contains(&found) {
            return Err(DiskError::Version { path: self.path.clone(), found, supported: COMPRESSED_VERSION });
        }
        if u32_at(header, 8) != self.id {
            return Err(self.corrupt(8, format!("segment {}, expected {}", u32_at(header, 8), self.id)));
        }
        Ok(())
    }

    pub(crate) fn id(&self) -> u32 {
        self.id
    }

    pub(crate) fn path(&self) -> &str {
        &self.path
    }

    fn file(&self) -> io::Result<Arc<dyn DiskFile>> {
        match &*self.file.read() {
            File::Postponed(_) => Err(io::ErrorKind::NotFound.into()),
            File::Plain(file) => Ok(file.clone()),
            File::Compressed(file) => Ok(file.clone()),
        }
    }

    /// Returns the file if it is compressed.
    pub(super) fn compressed(&self) -> Option<Arc<CompressedFile>> {
        match &*self.file.read() {
            File::Postponed(_) | File::Plain(_) => None,
            File::Compressed(file) => Some(file.clone()),
        }
    }

    /// Reads from a compressed copy from now on. Reads in progress finish with the plain file.
    pub(super) fn use_compressed(&self, copy: CompressedFile) {
        let plain = mem::replace(&mut *self.file.write(), File::Compressed(Arc::new(copy)));
        drop(plain);
    }

    /// Returns by how much the file is smaller than the segment.
    pub(super) fn saved_bytes(&self) -> u64 {
        self.compressed().map_or(0, |file| file.segment_bytes().saturating_sub(file.file_bytes()))
    }

    /// Appends the segment's [`Span`] to `out`.
    pub(super) fn encode_span(&self, out: &mut Vec<u8>) {
        self.state.read().span.encode(out);
    }

    /// Returns what is known about damage to the file.
    pub(crate) fn condition(&self) -> &Condition {
        &self.condition
    }

    /// Lets the next read of a compressed file try its directories again.
    pub(crate) fn retry_directories(&self) {
        self.compressed().inspect(|file| file.retry_directories());
    }

    /// Records that the file was deleted.
    pub(crate) fn deleted(&self) {
        self.is_deleted.store(true, Ordering::Release);
    }

    pub(crate) fn is_deleted(&self) -> bool {
        self.is_deleted.load(Ordering::Acquire)
    }

    /// Marks the segment as suspect and returns an error for the damage at `offset`.
    pub(crate) fn corrupt(&self, offset: u64, what: impl Into<String>) -> DiskError {
        self.condition.suspect();
        DiskError::corrupt(&self.path, offset, what)
    }

    pub(super) fn io(&self, error: io::Error) -> DiskError {
        DiskError::io(&self.path, error)
    }

    /// Returns the offset at which the records end.
    pub(crate) fn records_end(&self) -> u32 {
        self.state.read().records_end
    }

    /// Returns the main revision of the last record.
    pub(super) fn last_revision(&self) -> i64 {
        self.state.read().span.last_main()
    }

    pub(super) fn record_count(&self) -> u64 {
        self.state.read().span.records()
    }

    /// Returns the total bytes of all records.
    pub(crate) fn record_bytes(&self) -> u64 {
        u64::from(self.records_end() - HEADER_BYTES)
    }

    /// Returns the length of the segment, including the bytes that are still in memory.
    pub(crate) fn length(&self) -> u64 {
        let state = self.state.read();
        self.written() + state.unwritten.len()
    }

    /// Returns the number of the segment's bytes that are in the file.
    fn written(&self) -> u64 {
        self.written.load(Ordering::Acquire)
    }

    /// Returns the number of buffered bytes that wait for the next flush.
    pub(crate) fn buffered(&self) -> usize {
        self.state.read().unwritten.appended.len()
    }

    /// Returns the reference by which a checkpoint lists this segment, without the dead records.
    pub(crate) fn reference(&self) -> SegmentRef {
        let state = self.state.read();
        SegmentRef {
            id: self.id,
            length: self.written() + state.unwritten.len(),
            sealed: state.is_sealed,
            contents: state.contents.encode(),
            ..SegmentRef::default()
        }
    }

    /// Returns [`Self::reference`] with the list of the records, if the file has no footer yet.
    pub(crate) fn listing_reference(&self) -> SegmentRef {
        let reference = self.reference();
        let state = self.state.read();
        let [entries, checksums] = [state.footer.entries(), state.contents.checksums()].map(Bytes::copy_from_slice);
        SegmentRef { entries, checksums, ..reference }
    }

    /// Returns the footer so far, or `None` if the segment is sealed.
    pub(super) fn growing_footer(&self) -> Option<Footer> {
        let state = self.state.read();
        (!state.is_sealed).then(|| state.footer.to_footer(state.records_end))
    }

    /// Lets an opened segment that is not sealed continue this footer.
    pub(super) fn continue_footer(&self, footer: FooterBuilder) {
        self.state.write().footer = footer;
    }

    /// Seals the active segment with the footer that its appends have built.
    pub(super) fn seal_growing(&self) -> Result<(), DiskError> {
        let footer = {
            let state = self.state.read();
            state.footer.finish(state.records_end)
        };
        self.seal(footer)
    }

    /// Returns a range of offsets that contains all records from revision `from` on, or `None` if there are none. The
    /// range may begin with older records.
    pub(crate) fn records_from(&self, from: i64) -> Option<Range<u32>> {
        let state = self.state.read();
        Some(state.span.start_of(from)?..state.records_end)
    }

    /// Advises the operating system that the first `length` bytes will be read soon.
    pub(crate) fn will_read(&self, length: u64) {
        if let Ok(file) = self.file() {
            file.will_read(0, length);
        }
    }

    /// Reads `length` bytes at `offset`, from the file or from memory.
    pub(crate) fn read(&self, offset: u64, length: usize) -> Result<Vec<u8>, DiskError> {
        let mut bytes = Vec::new();
        self.read_after(0, offset, length, &mut bytes)?;
        Ok(bytes)
    }

    /// Reads like [`Self::read`], but appends to `bytes`.
    pub(crate) fn read_appending(&self, offset: u64, length: usize, bytes: &mut Vec<u8>) -> Result<(), DiskError> {
        self.read_after(bytes.len(), offset, length, bytes)
    }

    /// Keeps the first `kept` elements of `bytes`, and replaces the rest with `length` bytes from `offset`.
    pub(super) fn read_after(
        &self,
        kept: usize,
        offset: u64,
        length: usize,
        bytes: &mut Vec<u8>,
    ) -> Result<(), DiskError> {
        let end = offset + length as u64;
        let mut in_file = length;

        // The lock is needed only if a part of the range may still be in memory.
        if end > self.written.load(Ordering::Acquire) {
            let state = self.state.read();
            let written = self.written.load(Ordering::Acquire);
            let known_end = written + state.unwritten.len();
            if end > known_end {
                return Err(
                    self.corrupt(known_end, format!("the end of the segment, expected {length} bytes at {offset}"))
                );
            }
            bytes.resize(kept + length, 0);
            state.unwritten.copy(written, offset, &mut bytes[kept..]);
            in_file = usize::try_from(written.saturating_sub(offset)).map_or(length, |count| count.min(length));
        }

        bytes.resize(kept + length, 0);
        self.fill_from_file(&mut bytes[kept..kept + in_file], offset)
    }

    /// Fills `target` from the file, substituting the repaired records that other members have supplied.
    fn fill_from_file(&self, target: &mut [u8], offset: u64) -> Result<(), DiskError> {
        if self.condition.is_foreign() {
            return Err(self.corrupt(offset, OTHER_RECORDS));
        }
        if self.condition.is_patched() {
            self.condition.fill(target, offset, &|target, offset| self.fill_unpatched(target, offset))?;
        } else {
            self.fill_unpatched(target, offset)?;
        }

        // No reader verifies the header, and a member that received a corrupt one would refuse the whole snapshot.
        if offset < HEADER_BYTES.into() {
            iter::zip(target, &encode_header(self.id)[offset as usize..]).for_each(|(byte, right)| *byte = *right);
        }
        Ok(())
    }

    /// Fills `target` with the raw bytes of the file, without substituting repaired records.
    fn fill_unpatched(&self, target: &mut [u8], offset: u64) -> Result<(), DiskError> {
        let mut done = 0;
        while done < target.len() {
            let position = offset + done as u64;
            match self.file().and_then(|file| file.read_at(&mut target[done..], position)) {
                Ok(0) => return Err(self.corrupt(position, "the end of the file, expected more bytes")),
                Ok(count) => done += count,
                // A bad block is treated like any other corrupt record. It does not imply that writes to other blocks
                // fail.
                Err(error) if is_bad_block(&error) => {
                    return Err(self.corrupt(position, format!("a block that the disk cannot read ({error})")));
                }
                // The store counts as whole again only after the records of all suspect segments were read back.
                Err(error) => {
                    self.condition.suspect();
                    return Err(self.io(error));
                }
            }
        }
        Ok(())
    }

    /// Returns a record's raw bytes from the file without verifying them, or `None` if the disk cannot read them.
    pub(crate) fn read_raw(&self, location: Location) -> Option<Vec<u8>> {
        let mut bytes = vec![0; location.length as usize];
        self.fill_unpatched(&mut bytes, location.offset.into()).ok().map(|()| bytes)
    }

    /// Reads and verifies the record at a location that the log has returned.
    pub(crate) fn read_record(&self, location: Location) -> Result<Record, DiskError> {
        let mut bytes = Vec::new();
        let parts = self.read_record_appending(location, &mut bytes)?;
        let mut key_value = Bytes::from(bytes);
        let author = key_value.split_to(parts.payload.start).slice(parts.author());
        Ok(Record { revision: parts.revision, deletion: parts.deletion, key_value, author })
    }

    /// Reads and verifies like [`Self::read_record`], but appends the record to `bytes`. After an error, `bytes` is as it was.
    pub(super) fn read_record_appending(&self, location: Location, bytes: &mut Vec<u8>) -> Result<Parts, DiskError> {
        let (start, offset) = (bytes.len(), location.offset.into());
        self.read_appending(offset, location.length as usize, bytes)
            .and_then(|()| decode(&bytes[start..]).map_err(|what| self.corrupt(offset, what)))
            .inspect_err(|_| bytes.truncate(start))
    }

    /// Appends one record of revision `main` to the buffer. `write` adds the record's bytes and returns their length.
    /// Returns the record's offset and length. Only the log's writer may call this.
    pub(crate) fn append(&self, main: i64, write: impl FnOnce(&mut Vec<u8>, &mut FooterBuilder) -> u32) -> (u32, u32) {
        let mut guard = self.state.write();
        let state = &mut *guard;
        assert!(!state.is_sealed, "a sealed segment never changes");

        let offset = state.records_end;
        let appended = &mut state.unwritten.appended;
        let start = appended.len();
        let length = write(appended, &mut state.footer);
        state.contents.push(&appended[start..]);
        state.span.push(main, offset);
        state.records_end = offset.checked_add(length).expect("a segment is shorter than 4 GiB");
        (offset, length)
    }

    /// Adds the footer after the records, and flushes. The segment never changes afterwards.
    pub(crate) fn seal(&self, footer: Vec<u8>) -> Result<(), DiskError> {
        {
            let mut state = self.state.write();
            state.unwritten.end_with(footer);
            state.is_sealed = true;
            state.contents.seal();
            state.footer = FooterBuilder::default();
            state.span.shrink_to_fit();
        }
        self.flush()
    }

    /// Overwrites a corrupt footer with a rebuilt one, and syncs the file.
    pub(crate) fn repair_footer(&self, footer: &[u8], offset: u32) -> Result<(), DiskError> {
        self.file().and_then(|file| file.write_at(footer, offset.into())).map_err(|error| self.io(error))?;
        self.sync()?;
        self.written.store(u64::from(offset) + footer.len() as u64, Ordering::Release);
        Ok(())
    }

    /// Sets the description of the records after an existing segment was opened.
    pub(crate) fn set_records(&self, span: Span, records_end: u32, is_sealed: bool, contents: Contents) {
        let mut state = self.state.write();
        state.span = span;
        state.records_end = records_end;
        state.is_sealed = is_sealed;
        // The segment comes from a checkpoint, which lists only durable data.
        state.is_durable = is_sealed;
        state.contents = contents;
    }

    /// Returns whether the segment is sealed and completely synced.
    pub(crate) fn is_durable(&self) -> bool {
        self.state.read().is_durable
    }
}
