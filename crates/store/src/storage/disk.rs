//! The disk, as `quorate-disk` defines it, and what the outcome of a removal means to the store.

use crate::error::DiskError;
use std::io;

pub(crate) use quorate_disk::is_left_behind;
pub use quorate_disk::{Disk, DiskFile, read_exact_at};

/// Takes the outcome of a removal: `false` when something is in use, and is to be removed later. What is absent is gone.
pub(crate) fn is_removed(path: &str, removed: io::Result<()>) -> Result<bool, DiskError> {
    match removed {
        Err(error) if error.kind() == io::ErrorKind::ResourceBusy => Ok(false),
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(DiskError::io(path, error)),
        Ok(()) | Err(_) => Ok(true),
    }
}
