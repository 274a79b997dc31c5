//! The disk as everything in `store` and `node` sees it: named files below one root directory.
//!
//! `datadir` implements it over the real file system, `testing` over a disk in memory that loses what was not synced, tears
//! writes and fails on demand. Paths are relative, with `/`, for example `data/00000001/0000000000000001.seg`.
//!
//! The code assumes only the following of a disk, and the simulated disk guarantees nothing more:
//! - bytes are durable once `sync` of their file returned, and a file's name once `sync_dir` of its directory returned;
//! - before that, any subset of the sectors written since the last sync may be there after a crash;
//! - `rename` replaces its target atomically;
//! - a failed sync says nothing about what is on the disk: the caller must stop (it may not try again);
//! - a file that is open can be removed and stays readable, but a trace of it may stay until it is closed. On NFS the client renames it
//!   to `.nfs…` in its directory: until then neither that name nor the directory can be removed;
//! - a call by name may find the disk [busy](Disk::is_busy). It then fails with `ResourceBusy` and has changed nothing, or it
//!   [waits](wait_while_busy);
//! - a write does the same if the disk is full and the member can outlast that. It may have written a part, and can be repeated.

use std::cell::Cell;
use std::io;
use std::sync::Arc;
use std::time::Duration;

/// A directory tree. Cheap to share; every method may be called from any thread.
pub trait Disk: Send + Sync {
    /// Creates a file, or empties the one that is there.
    fn create(&self, path: &str) -> io::Result<Arc<dyn DiskFile>>;
    /// Works like [`Disk::create`] for a file that the store cannot do without. If its directory is missing, the disk is
    /// [displaced](Disk::is_displaced).
    fn create_vital(&self, path: &str) -> io::Result<Arc<dyn DiskFile>> {
        self.create(path)
    }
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
    /// Creates a hard link at `to`, which must not exist. Durable after `sync_dir` of its directory. Some file systems do not
    /// support this.
    fn link(&self, from: &str, to: &str) -> io::Result<()>;
    /// Removes a file. An open file stays readable through its handle. Fails with `ResourceBusy` if the file must be closed
    /// first.
    fn remove(&self, path: &str) -> io::Result<()>;
    /// Removes a directory with its contents; an absent directory is no error. Continues after entries that cannot be removed.
    /// Fails with `ResourceBusy` if only open files and the directory remain.
    fn remove_directory(&self, directory: &str) -> io::Result<()>;
    /// Makes creations, renames and removals in a directory durable.
    fn sync_dir(&self, directory: &str) -> io::Result<()>;
    /// Returns how many more bytes fit on the disk, if that is known.
    fn free_bytes(&self) -> Option<u64> {
        None
    }
    /// Returns whether someone else has removed, moved or replaced files that are in use. Open files stay readable, but a restart
    /// may not find what is written to them.
    fn is_displaced(&self) -> bool {
        false
    }
    /// Returns whether the disk is displaced, or the process has run out of file descriptors. Both can end at any time.
    fn is_busy(&self) -> bool {
        false
    }
    /// Blocks until a restart would find the disk's directory.
    fn wait_until_in_place(&self) {}
}

thread_local! {
    static WAITS: Cell<bool> = const { Cell::new(false) };
}

/// Runs `work`, whose calls wait for a busy disk instead of failing. The caller must hold no lock that readers need.
pub fn wait_while_busy<T>(work: impl FnOnce() -> T) -> T {
    let before = WAITS.replace(true);
    let done = work();
    WAITS.set(before);
    done
}

/// Returns whether this thread is inside [`wait_while_busy`].
pub fn waits_while_busy() -> bool {
    WAITS.get()
}

/// The prefix that an NFS client gives to the name of a file that was removed while it was open.
const NFS_LEFTOVER_PREFIX: &str = ".nfs";

/// Returns whether a name belongs to a file that was removed while it was open (an NFS "silly rename"). The NFS client removes
/// the name when the file is closed, but not after a crash of the machine.
pub fn is_nfs_leftover(name: &str) -> bool {
    name.starts_with(NFS_LEFTOVER_PREFIX)
}

/// An open file. Positional, so that readers never disturb a writer.
pub trait DiskFile: Send + Sync {
    /// Reads up to `buffer.len()` bytes at `offset`; fewer only at the end of the file.
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize>;
    /// Hints that these bytes will be read soon, so that the system can read ahead. Does not block, and may have no effect.
    fn will_read(&self, _offset: u64, _length: u64) {}
    /// Evicts the file from the page cache, as far as the system allows. After a failed write-back, Linux keeps serving cached
    /// data that never reached the disk, and later writes to the same range may be lost too.
    fn forget_cached(&self) {}
    /// Writes all of `data` at `offset`, growing the file where needed.
    fn write_at(&self, data: &[u8], offset: u64) -> io::Result<()>;
    /// Makes everything written so far durable (data and length).
    fn sync(&self) -> io::Result<()>;
    /// Truncates the file, or extends it with zeros.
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
