//! The disk, as `quorate-disk` defines it, and what the outcome of a removal means to the store.

use crate::error::DiskError;
use std::io;

pub(crate) use quorate_disk::is_left_behind;
pub use quorate_disk::{Disk, DiskFile, read_exact_at};

/// Interprets the result of removing a file. Returns `false` if the file is in use and must be removed later. A file that
/// does not exist counts as removed.
pub(crate) fn is_removed(path: &str, removed: io::Result<()>) -> Result<bool, DiskError> {
    match removed {
        Err(error) if error.kind() == io::ErrorKind::ResourceBusy => Ok(false),
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(DiskError::io(path, error)),
        Ok(()) | Err(_) => Ok(true),
    }
}
