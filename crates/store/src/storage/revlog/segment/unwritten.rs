//! The end of a segment that is not in its file yet, and the way in which it gets there.
//!
//! Appended records gather in memory. A flush closes them into a *block*, and writes the blocks in their order. Readers find a
//! block in memory until its write has succeeded, so they never wait for the disk.
//!
//! An entry that is being applied can neither wait nor fail. So if the disk is [busy](crate::storage::disk::Disk::is_busy) or
//! lacks space for the moment, the blocks stay in memory, and even the creation of the file is postponed. The write-ahead log has
//! their changes, and it bounds them, because it is cut only after a checkpoint.
//!
//! Invariant: a sync succeeds only after all earlier blocks are in the file. Until then, no restart can tell the bytes in memory
//! from bytes in the page cache.

use super::{File, Segment};
use crate::error::DiskError;
use std::collections::VecDeque;
use std::io;
use std::mem;
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// The bytes that follow those in the file.
#[derive(Default)]
pub(super) struct Unwritten {
    blocks: VecDeque<Arc<Vec<u8>>>,
    /// The bytes that were appended after the last block.
    pub(super) appended: Vec<u8>,
}

impl Unwritten {
    pub(super) fn len(&self) -> u64 {
        self.parts().map(|part| part.len() as u64).sum()
    }

    fn parts(&self) -> impl Iterator<Item = &Vec<u8>> {
        self.blocks.iter().map(|block| &**block).chain([&self.appended])
    }

    /// Copies the bytes of the range `offset..offset + target.len()` that are in memory to their position in `target`. The
    /// unwritten bytes begin at the offset `start`.
    pub(super) fn copy(&self, mut start: u64, offset: u64, target: &mut [u8]) {
        for part in self.parts() {
            let end = start + part.len() as u64;
            let (low, high) = (offset.max(start), end.min(offset + target.len() as u64));
            if low < high {
                target[(low - offset) as usize..(high - offset) as usize]
                    .copy_from_slice(&part[(low - start) as usize..(high - start) as usize]);
            }
            start = end;
        }
    }

    /// Turns the appended bytes into a block.
    fn close_block(&mut self) {
        if !self.appended.is_empty() {
            self.blocks.push_back(Arc::new(mem::take(&mut self.appended)));
        }
    }

    /// Adds the footer, after which nothing is appended.
    pub(super) fn end_with(&mut self, footer: Vec<u8>) {
        self.close_block();
        self.appended = Vec::new();
        self.blocks.push_back(Arc::new(footer));
    }
}

impl Segment {
    /// Writes the appended bytes to the file, unless the disk is busy. Only the log's writer may call this.
    pub(crate) fn flush(&self) -> Result<(), DiskError> {
        self.state.write().unwritten.close_block();

        // A sync that holds the lock may be waiting for the disk. The blocks that it leaves go with the next flush or sync.
        let Some(_writing) = self.writing.try_lock() else { return Ok(()) };
        match self.write_blocks() {
            Err(error) if error.kind() == io::ErrorKind::ResourceBusy => Ok(()),
            written => written.map_err(|error| self.io(error)),
        }
    }

    /// Makes all bytes up to the latest flush durable.
    pub(crate) fn sync(&self) -> Result<(), DiskError> {
        let was_sealed = self.state.read().is_sealed;
        let written = {
            let _writing = self.writing.lock();
            self.write_blocks()
        };
        written.and_then(|()| self.file()?.sync()).map_err(|error| self.io(error))?;
        self.state.write().is_durable = was_sealed;
        Ok(())
    }

    /// Moves the blocks into the file. The caller holds the lock `writing`. After an error, the first block is still in memory,
    /// and a later call overwrites the part of it that has reached the file.
    fn write_blocks(&self) -> io::Result<()> {
        loop {
            let Some(block) = self.state.read().unwritten.blocks.front().cloned() else { return Ok(()) };
            self.create_file()?;
            let offset = self.written();
            self.file()?.write_at(&block, offset)?;

            let mut state = self.state.write();
            state.unwritten.blocks.pop_front();
            self.written.store(offset + block.len() as u64, Ordering::Release);

            // The next records reuse the allocation.
            if !state.is_sealed
                && state.unwritten.appended.is_empty()
                && let Ok(mut spare) = Arc::try_unwrap(block)
            {
                spare.clear();
                state.unwritten.appended = spare;
            }
        }
    }

    /// Creates the file if that was postponed.
    pub(super) fn create_file(&self) -> io::Result<()> {
        let disk = match &*self.file.read() {
            File::Postponed(disk) => disk.clone(),
            File::Plain(_) | File::Compressed(_) => return Ok(()),
        };
        let file = disk.create_vital(&self.path)?;
        *self.file.write() = File::Plain(file);
        Ok(())
    }
}
