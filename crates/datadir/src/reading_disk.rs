//! A read-only disk, for offline tools that must leave a directory unchanged.
//!
//! Opening a store or a log truncates torn tails, removes leftover files and syncs. This disk ignores those calls. It
//! refuses to create files, so code that really needs to write fails.

use crate::disk::{Durability, RealDisk, read_at};
use quorate_store::storage::disk::{Disk, DiskFile};
use std::fs::{File, TryLockError};
use std::io;
use std::path::PathBuf;
use std::sync::Arc;

/// A read-only view of the files below a root directory.
#[derive(Debug)]
pub struct ReadingDisk(RealDisk);

impl ReadingDisk {
    /// Creates a view of `root`.
    pub fn new(root: impl Into<PathBuf>) -> Self {
        Self(RealDisk::new(root, Durability::Unsynced))
    }
}

fn refused(path: &str) -> io::Error {
    io::Error::new(io::ErrorKind::PermissionDenied, format!("{path} would be created: the directory is read only"))
}

impl Disk for ReadingDisk {
    fn create(&self, path: &str) -> io::Result<Arc<dyn DiskFile>> {
        Err(refused(path))
    }
    fn open(&self, path: &str) -> io::Result<Arc<dyn DiskFile>> {
        // The lock keeps a running member from emptying the file when it removes it.
        let file = File::open(self.0.path(path))?;
        if let Err(TryLockError::WouldBlock) = file.try_lock_shared() {
            return Err(io::ErrorKind::NotFound.into());
        }
        Ok(Arc::new(ReadingFile(file)))
    }
    fn list(&self, directory: &str) -> io::Result<Vec<String>> {
        self.0.list(directory)
    }
    fn list_directories(&self, directory: &str) -> io::Result<Vec<String>> {
        self.0.list_directories(directory)
    }
    fn create_directory(&self, _directory: &str) -> io::Result<()> {
        Ok(())
    }
    fn rename(&self, _from: &str, _to: &str) -> io::Result<()> {
        Ok(())
    }
    fn link(&self, _from: &str, to: &str) -> io::Result<()> {
        Err(refused(to))
    }
    fn remove(&self, _path: &str) -> io::Result<()> {
        Ok(())
    }
    fn remove_directory(&self, _directory: &str) -> io::Result<()> {
        Ok(())
    }
    fn sync_dir(&self, _directory: &str) -> io::Result<()> {
        Ok(())
    }
}

/// A read-only file, which ignores writes.
pub struct ReadingFile(File);

impl ReadingFile {
    /// Opens a file anywhere.
    pub fn open(path: &std::path::Path) -> io::Result<Arc<dyn DiskFile>> {
        Ok(Arc::new(Self(File::open(path)?)))
    }
}

impl DiskFile for ReadingFile {
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        read_at(&self.0, buffer, offset)
    }
    fn write_at(&self, _data: &[u8], _offset: u64) -> io::Result<()> {
        Ok(())
    }
    fn sync(&self) -> io::Result<()> {
        Ok(())
    }
    fn set_len(&self, _length: u64) -> io::Result<()> {
        Ok(())
    }
    fn len(&self) -> io::Result<u64> {
        Ok(self.0.metadata()?.len())
    }
}
