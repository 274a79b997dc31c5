//! A file that was created while its disk was busy. It stays in memory until its first sync, which no restart can tell from a
//! file in the page cache.
//!
//! The store bounds such files: it does not compact while the disk is busy, and waits for a checkpoint if too much is unsaved.

use super::{lock, parent_of};
use quorate_store::storage::disk::{Disk, DiskFile};
use std::io;
use std::sync::{Arc, Mutex, OnceLock};

pub(super) struct DeferredFile {
    disk: Arc<dyn Disk>,
    path: String,
    /// The contents, until `file` is set. That happens under this lock.
    bytes: Mutex<Vec<u8>>,
    file: OnceLock<Arc<dyn DiskFile>>,
    /// Held during a sync, so that the file is created only once.
    syncing: Mutex<()>,
}

impl DeferredFile {
    pub(super) fn new(disk: Arc<dyn Disk>, path: &str) -> Self {
        Self { disk, path: path.to_owned(), bytes: Mutex::default(), file: OnceLock::new(), syncing: Mutex::default() }
    }

    fn with<T>(
        &self,
        on_disk: impl FnOnce(&dyn DiskFile) -> io::Result<T>,
        in_memory: impl FnOnce(&mut Vec<u8>) -> T,
    ) -> io::Result<T> {
        let mut bytes = lock(&self.bytes);
        let Some(file) = self.file.get() else { return Ok(in_memory(&mut bytes)) };
        drop(bytes);
        on_disk(&**file)
    }
}

impl DiskFile for DeferredFile {
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        let bytes = lock(&self.bytes);
        let Some(file) = self.file.get() else {
            return io::Read::read(&mut bytes.get(offset as usize..).unwrap_or_default(), buffer);
        };
        drop(bytes);
        file.read_at(buffer, offset)
    }
    fn write_at(&self, data: &[u8], offset: u64) -> io::Result<()> {
        let range = offset as usize..offset as usize + data.len();
        let in_memory = |bytes: &mut Vec<u8>| {
            bytes.resize(bytes.len().max(range.end), 0);
            bytes[range].copy_from_slice(data);
        };
        self.with(|file| file.write_at(data, offset), in_memory)
    }
    fn sync(&self) -> io::Result<()> {
        let _syncing = lock(&self.syncing);
        if let Some(file) = self.file.get() {
            return file.sync();
        }

        let file = self.disk.create(&self.path)?;
        {
            let mut bytes = lock(&self.bytes);
            file.write_at(&bytes, 0)?;
            self.file.get_or_init(|| file.clone());
            *bytes = Vec::new();
        }

        // The caller may have synced the directory before the name was there.
        file.sync()?;
        self.disk.sync_dir(parent_of(&self.path))
    }
    fn set_len(&self, length: u64) -> io::Result<()> {
        self.with(|file| file.set_len(length), |bytes| bytes.resize(length as usize, 0))
    }
    fn len(&self) -> io::Result<u64> {
        self.with(|file| file.len(), |bytes| bytes.len() as u64)
    }
}
