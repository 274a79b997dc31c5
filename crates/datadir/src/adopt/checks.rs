//! The checks that come before any change to etcd's directory.

use crate::disk::free_bytes;
use crate::import::EtcdFiles;
use crate::layout::{DataDirectories, WAL_SEGMENT_BYTES};
use crate::lock::is_found_at;
use anyhow::{Context, ensure};
use quorate_etcd_files::bbolt::Usage;
use quorate_go_compat::size_text;
use rustix::fs::{Access, FlockOperation, access, fcntl_lock};
use rustix::io::Errno;
use std::fs::{self, File, TryLockError};
use std::io;
use std::path::Path;

/// The disk space that a new log and its spare segments take.
const LOG_BYTES: u64 = 3 * WAL_SEGMENT_BYTES;
/// The most by which etcd's data file is longer than its `dbSize`. bbolt extends it by 16 MiB beyond the next page.
const FILE_GROWTH_BYTES: u64 = (16 << 20) + (64 << 10);

/// Takes the lock on etcd's data file, which keeps etcd from starting. Returns `None` if etcd or another adoption runs.
pub(super) fn lock_out(file: &Path, wal_directory: &Path) -> anyhow::Result<Option<File>> {
    let lock = File::options().read(true).write(true).open(file).with_context(|| format!("open {}", file.display()))?;
    match lock.try_lock() {
        Ok(()) => {}
        Err(TryLockError::WouldBlock) => return Ok(None),
        Err(TryLockError::Error(error)) => {
            return Err(error).with_context(|| format!("cannot lock {}", file.display()));
        }
    }

    // etcd lets go of its data file while it defragments, and replaces the file. It never lets go of its log.
    let is_held = |log: File| {
        matches!(fcntl_lock(&log, FlockOperation::NonBlockingLockShared), Err(Errno::AGAIN | Errno::ACCESS))
    };
    let mut logs =
        fs::read_dir(wal_directory).into_iter().flatten().flatten().filter_map(|entry| File::open(entry.path()).ok());
    Ok((!logs.any(is_held) && is_found_at(&lock, file)).then_some(lock))
}

/// Refuses files that could not be read, changed or moved, since that would fail only after etcd has lost its quorum.
pub(super) fn ensure_usable(directories: &DataDirectories, file: &Path) -> anyhow::Result<()> {
    let (snapshots, log) = (directories.snapshots(), directories.wal_directory());
    for path in [&directories.data, &directories.member(), &snapshots, file, &log] {
        let permitted = access(path, Access::READ_OK | Access::WRITE_OK).map_err(io::Error::from);
        permitted.with_context(|| format!("this user cannot write {}", path.display()))?;
    }
    for entry in [&snapshots, &log].into_iter().flat_map(fs::read_dir).flatten().flatten() {
        let is_of_etcd = entry.path().extension().is_some_and(|ending| ending == "wal" || ending == "snap");
        let is_denied = is_of_etcd && access(entry.path(), Access::READ_OK) == Err(Errno::ACCESS);
        ensure!(!is_denied, "this user cannot read {}", entry.path().display());
    }

    // The kernel compares the mounts before it looks for the file.
    let is_apart = |directory: &Path| {
        let absent = "etcd-import.absent";
        let tried = fs::rename(directory.join(absent), directories.data.join(absent));
        tried.is_err_and(|error| error.kind() == io::ErrorKind::CrossesDevices)
    };
    ensure!(
        !is_apart(&snapshots),
        "{} is on another file system than the data directory: move it there, or use `quorate utl import`",
        snapshots.display()
    );
    ensure!(
        directories.wal.is_some() || !is_apart(&log),
        "its log is on another file system: add --wal-dir={}",
        log.display()
    );
    Ok(())
}

/// Runs the checks that are possible while etcd serves. The size of the data file stands in for that of the data.
pub fn check_unlocked(directories: &DataDirectories) -> anyhow::Result<()> {
    let Some(file) = directories.etcd_file().filter(|_| !directories.has_store()) else { return Ok(()) };
    let log = directories.wal_directory();
    ensure!(directories.has_etcd_log(), "there is no log in {}: is this etcd's --wal-dir?", log.display());

    ensure_usable(directories, &file)?;
    ensure_free_space(directories, file.metadata()?.len()).context("unless `etcdctl defrag` shrinks the data file")
}

/// Returns the size of the data in etcd's files.
pub(super) fn data_bytes(source: &EtcdFiles) -> anyhow::Result<u64> {
    // After a compaction, most of the file may be free pages.
    let mut usage = Usage::default();
    for bucket in source.reader.buckets()? {
        source.reader.measure(&bucket, &mut usage)?;
    }
    let logged: usize = source.tail.entries.iter().map(|entry| entry.request.len()).sum();
    Ok(usage.leaves.used_bytes + usage.inline.used_bytes + logged as u64)
}

/// Returns the most free space that [`check_unlocked`] asks for beside an etcd whose status has this `dbSize`.
pub fn space_needed_beside(db_size: u64) -> u64 {
    space_needed(db_size + FILE_GROWTH_BYTES)
}

/// Returns the free space that an adoption of so much data needs in the data directory.
fn space_needed(data_bytes: u64) -> u64 {
    data_bytes + data_bytes / 10 + LOG_BYTES
}

/// Refuses a disk that cannot hold a second copy of the data.
pub(super) fn ensure_free_space(directories: &DataDirectories, data_bytes: u64) -> anyhow::Result<()> {
    for (directory, needed) in
        directories.wal.iter().map(|wal| (wal, LOG_BYTES)).chain([(&directories.data, space_needed(data_bytes))])
    {
        let free = free_bytes(directory).unwrap_or(u64::MAX);
        ensure!(
            free >= needed,
            "it needs {} of free space in {}, and there are {}: make room",
            size_text(needed),
            directory.display(),
            size_text(free)
        );
    }
    Ok(())
}
