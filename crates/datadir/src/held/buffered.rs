//! A file of the store that keeps its end in memory while the disk is full and the reserve does not help.
//!
//! The write-ahead log has its blocks already, and makes the changes durable. So the member serves on, and only its next checkpoint
//! waits for space. Invariant: a sync succeeds only after all earlier writes are in the file. Until then, no restart can tell the
//! bytes in memory from bytes in the page cache.

use super::{RETRY_PAUSE, lock};
use crate::disk::{FileId, Reserve};
use quorate_store::storage::disk::{DiskFile, waits_while_busy};
use std::collections::BTreeMap;
use std::io;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst};
use std::sync::{Arc, Mutex, Weak};

/// The most bytes that all files keep in memory. The log has no more blocks ahead than this.
const BYTES_MAX: usize = 64 << 20;

/// The state that the files of a disk share.
pub(super) struct Buffers {
    reserve: Arc<Reserve>,
    bytes: AtomicUsize,
    /// The files that have bytes in memory. They stay open, so that a later handle reads and syncs those bytes, too.
    files: Mutex<BTreeMap<FileId, Arc<BufferedFile>>>,
}

impl Buffers {
    pub(super) fn new(reserve: Arc<Reserve>) -> Arc<Self> {
        Arc::new(Self { reserve, bytes: AtomicUsize::new(0), files: Mutex::default() })
    }

    /// Writes the bytes of closed files if they fit on the disk again. The next sync of a file reports its error.
    pub(super) fn flush(&self) {
        let files: Vec<_> = lock(&self.files).values().filter(|file| Arc::strong_count(file) == 1).cloned().collect();
        for file in files {
            let _ = file.flush();
        }
    }

    /// Drops the bytes of a file that was created again, and so is empty.
    pub(super) fn discard(&self, id: FileId) {
        let Some(known) = lock(&self.files).get(&id).cloned() else { return };
        known.forget(&mut lock(&known.tail));
    }

    /// Wraps a file. If it is open already and has bytes in memory, returns the handle that has them.
    pub(super) fn wrap(self: &Arc<Self>, id: FileId, file: Arc<dyn DiskFile>) -> Arc<dyn DiskFile> {
        let known = lock(&self.files).get(&id).cloned();
        known.unwrap_or_else(|| {
            let (tail, has_tail) = Default::default();
            Arc::new_cyclic(|own| BufferedFile { own: own.clone(), id, file, buffers: self.clone(), tail, has_tail })
        })
    }
}

struct BufferedFile {
    own: Weak<Self>,
    id: FileId,
    file: Arc<dyn DiskFile>,
    buffers: Arc<Buffers>,
    tail: Mutex<Tail>,
    /// Whether `tail` has bytes. Without any, no call takes its lock.
    has_tail: AtomicBool,
}

/// The contents of a file from `offset` to its end.
#[derive(Default)]
struct Tail {
    offset: u64,
    bytes: Vec<u8>,
}

impl BufferedFile {
    fn flush(&self) -> io::Result<()> {
        if self.has_tail.load(SeqCst) {
            let mut tail = lock(&self.tail);
            self.file.write_at(&tail.bytes, tail.offset)?;
            self.forget(&mut tail);
        }
        Ok(())
    }

    fn forget(&self, tail: &mut Tail) {
        self.buffers.bytes.fetch_sub(std::mem::take(tail).bytes.len(), SeqCst);
        self.has_tail.store(false, SeqCst);
        lock(&self.buffers.files).remove(&self.id);
    }

    /// Keeps `data` in memory if it is the new end of the file, and fits. Returns whether it did.
    fn keep(&self, data: &[u8], offset: u64) -> io::Result<bool> {
        let mut tail = lock(&self.tail);
        let is_append = match tail.bytes.len() {
            // The failed write may have added a part of its data.
            0 => (offset..=offset + data.len() as u64).contains(&self.file.len()?),
            length => offset == tail.offset + length as u64,
        };
        if !is_append || self.buffers.bytes.load(SeqCst) + data.len() > BYTES_MAX {
            return Ok(false);
        }

        tail.offset = offset - tail.bytes.len() as u64;
        tail.bytes.extend_from_slice(data);
        self.buffers.bytes.fetch_add(data.len(), SeqCst);
        self.has_tail.store(true, SeqCst);
        lock(&self.buffers.files).insert(self.id, self.own.upgrade().expect("the caller holds the file"));
        Ok(true)
    }
}

impl DiskFile for BufferedFile {
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        let tail = self.has_tail.load(SeqCst).then(|| lock(&self.tail)).filter(|tail| !tail.bytes.is_empty());
        let Some(tail) = tail else { return self.file.read_at(buffer, offset) };

        let (head, rest) = buffer.split_at_mut(buffer.len().min(tail.offset.saturating_sub(offset) as usize));
        let count = self.file.read_at(head, offset)?;
        if count < head.len() {
            return Ok(count);
        }
        let mut kept = tail.bytes.get(offset.saturating_sub(tail.offset) as usize..).unwrap_or_default();
        Ok(count + io::Read::read(&mut kept, rest)?)
    }
    fn will_read(&self, offset: u64, length: u64) {
        self.file.will_read(offset, length);
    }
    fn forget_cached(&self) {
        self.file.forget_cached();
    }
    fn write_at(&self, data: &[u8], offset: u64) -> io::Result<()> {
        match self.flush().and_then(|()| self.file.write_at(data, offset)) {
            Err(error) if self.buffers.reserve.is_useless_against(&error) && self.keep(data, offset)? => Ok(()),
            outcome => outcome,
        }
    }
    fn sync(&self) -> io::Result<()> {
        while let Err(error) = self.flush() {
            if !waits_while_busy() || !self.buffers.reserve.is_useless_against(&error) {
                return Err(error);
            }
            std::thread::sleep(RETRY_PAUSE);
        }
        self.file.sync()
    }
    fn set_len(&self, length: u64) -> io::Result<()> {
        self.flush()?;
        self.file.set_len(length)
    }
    fn len(&self) -> io::Result<u64> {
        let tail = self.has_tail.load(SeqCst).then(|| lock(&self.tail)).filter(|tail| !tail.bytes.is_empty());
        tail.map_or_else(|| self.file.len(), |tail| Ok(tail.offset + tail.bytes.len() as u64))
    }
}
