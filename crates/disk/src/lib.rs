//! The disk as everything in `store` and `node` sees it: named files below one root directory.
//!
//! `datadir` implements it over the real file system, `testing` over a disk in memory that loses what was not synced, tears
//! writes and fails on demand. Paths are relative, with `/`, for example `data/00000001/0000000000000001.seg`.
//!
//! What we assume of a disk, and what the simulator takes away where it is not promised:
//! - bytes are durable once `sync` of their file returned, and a file's name once `sync_dir` of its directory returned;
//! - before that, any subset of the sectors written since the last sync may be there after a crash;
//! - `rename` replaces its target atomically;
//! - a failed sync says nothing about what is on the disk: the caller must stop (it may not try again);
//! - a file that is open can be removed and stays readable, but a trace of it may stay until it is closed. On NFS the client renames it
//!   to `.nfs…` in its directory: until then neither that name nor the directory can be removed.

use std::io;
use std::sync::Arc;
use std::time::Duration;

/// A directory tree. Cheap to share; every method may be called from any thread.
pub trait Disk: Send + Sync {
    /// Creates a file, or empties the one that is there.
    fn create(&self, path: &str) -> io::Result<Arc<dyn DiskFile>>;
    /// Opens a file that exists, for reading and writing. `NotFound` otherwise.
    fn open(&self, path: &str) -> io::Result<Arc<dyn DiskFile>>;
    /// File names (not paths, not directories) in a directory, sorted. An absent directory is empty.
    fn list(&self, directory: &str) -> io::Result<Vec<String>>;
    /// Names of the directories in a directory, sorted. An absent directory is empty.
    fn list_directories(&self, directory: &str) -> io::Result<Vec<String>>;
    /// Creates a directory and those above it; it may exist already. Durable when it returns.
    fn create_directory(&self, directory: &str) -> io::Result<()>;
    /// Renames a file, replacing `to`. Durable after `sync_dir` of the directory(s).
    fn rename(&self, from: &str, to: &str) -> io::Result<()>;
    /// Gives a file a second name, which must not exist. Durable after `sync_dir` of the new name's directory. Not every file system
    /// can do it.
    fn link(&self, from: &str, to: &str) -> io::Result<()>;
    /// Removes a file. Files that are open stay readable through their handle. `ResourceBusy`: it cannot be removed before it is closed.
    fn remove(&self, path: &str) -> io::Result<()>;
    /// Removes a directory with everything in it; an absent one is no error. Goes on behind what cannot be removed. `ResourceBusy`: all
    /// that is left is files that are open, and the directory.
    fn remove_directory(&self, directory: &str) -> io::Result<()>;
    /// Makes creations, renames and removals in a directory durable.
    fn sync_dir(&self, directory: &str) -> io::Result<()>;
    /// Returns how many more bytes fit on the disk, if that is known.
    fn free_bytes(&self) -> Option<u64> {
        None
    }
    /// Returns whether someone else has removed, moved or replaced files that are in use. From then on the disk refuses every
    /// call by name. Open files stay readable, but a restart may not find what is written to them.
    fn is_displaced(&self) -> bool {
        false
    }
}

/// The prefix that an NFS client gives to the name of a file that was removed while it was open.
const LEFT_BEHIND_PREFIX: &str = ".nfs";

/// Whether a name stands for a file that was removed while it was open. The client removes it when the file is closed; after a crash of
/// the machine nobody does.
pub fn is_left_behind(name: &str) -> bool {
    name.starts_with(LEFT_BEHIND_PREFIX)
}

/// An open file. Positional, so that readers never disturb a writer.
pub trait DiskFile: Send + Sync {
    /// Reads up to `buffer.len()` bytes at `offset`; fewer only at the end of the file.
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize>;
    /// Says that these bytes are read soon, so that nobody waits for them then. Does not wait itself, and promises nothing.
    fn will_read(&self, _offset: u64, _length: u64) {}
    /// Lets the next reads come from the disk itself, as far as the system can. After a write-back that failed, Linux goes on reading
    /// from memory what the disk never got, and writes to the same place may get lost, too.
    fn forget_cached(&self) {}
    /// Writes all of `data` at `offset`, growing the file where needed.
    fn write_at(&self, data: &[u8], offset: u64) -> io::Result<()>;
    /// Makes everything written so far durable (data and length).
    fn sync(&self) -> io::Result<()>;
    /// Cuts or grows (with zeros) the file.
    fn set_len(&self, length: u64) -> io::Result<()>;
    /// The file's length, bytes.
    fn len(&self) -> io::Result<u64>;
    /// Whether the file is empty.
    fn is_empty(&self) -> io::Result<bool> {
        Ok(self.len()? == 0)
    }
}

/// Reads exactly `length` bytes at `offset`; `UnexpectedEof` when the file ends before.
pub fn read_exact_at(file: &dyn DiskFile, offset: u64, length: usize) -> io::Result<Vec<u8>> {
    let mut buffer = vec![0; length];
    let mut done = 0;
    while done < length {
        match file.read_at(&mut buffer[done..], offset + done as u64)? {
            0 => return Err(io::ErrorKind::UnexpectedEof.into()),
            count => done += count,
        }
    }
    Ok(buffer)
}

/// Receives the durations of writes and syncs, for metrics.
pub trait DiskTimer: Send + Sync + std::fmt::Debug {
    /// Records the duration of a write.
    fn wrote(&self, took: Duration);
    /// Records the duration of a sync.
    fn synced(&self, took: Duration);
}
