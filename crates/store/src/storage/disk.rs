//! The disk, as `quorate-disk` defines it, and how the store deals with removed files.

use crate::error::DiskError;
use std::io;

pub(crate) use quorate_disk::is_nfs_leftover;
pub use quorate_disk::{Disk, DiskFile, DiskTimer, read_exact_at, wait_while_busy, waits_while_busy};

/// Interprets the result of removing a file. Returns `false` if the file is in use and must be removed later. A file that
/// does not exist counts as removed.
pub(crate) fn is_removed(path: &str, removed: io::Result<()>) -> Result<bool, DiskError> {
    match removed {
        Err(error) if error.kind() == io::ErrorKind::ResourceBusy => Ok(false),
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(DiskError::io(path, error)),
        Ok(()) | Err(_) => Ok(true),
    }
}

/// Returns whether at least `bytes` are free. Also returns true if the disk does not report its free space.
pub(crate) fn has_free_space(disk: &dyn Disk, bytes: u64) -> bool {
    disk.free_bytes().is_none_or(|free| free >= bytes)
}
