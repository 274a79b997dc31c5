//! The disk, as `quorate-disk` defines it, and how the store deals with removed files.

use crate::error::DiskError;
use std::io;

pub(crate) use quorate_disk::is_left_behind;
pub use quorate_disk::{Disk, DiskFile, DiskTimer, read_exact_at};

/// Interprets the result of removing a file. Returns `false` if the file is in use and must be removed later. A file that
/// does not exist counts as removed.
pub(crate) fn is_removed(path: &str, removed: io::Result<()>) -> Result<bool, DiskError> {
    match removed {
        Err(error) if error.kind() == io::ErrorKind::ResourceBusy => Ok(false),
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(DiskError::io(path, error)),
        Ok(()) | Err(_) => Ok(true),
    }
}

/// Copies an open file to `path` if that name is gone or belongs to another file. Returns whether it did so. A file that was removed
/// behind the member's back exists only as long as it is open.
pub fn put_back(disk: &dyn Disk, path: &str, file: &dyn DiskFile) -> Result<bool, DiskError> {
    match disk.open(path) {
        Ok(named) if named.identity() == file.identity() => return Ok(false),
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(DiskError::io(path, error)),
        Ok(_) | Err(_) => {}
    }

    let folder = path.rsplit_once('/').map_or("", |(folder, _)| folder);
    let copy = || {
        let unfinished = format!("{folder}/RESCUED.new");
        disk.create_folder(folder)?;
        let copy = disk.create(&unfinished)?;
        copy.write_at(&read_exact_at(file, 0, file.len()? as usize)?, 0)?;
        copy.sync()?;
        disk.rename(&unfinished, path)?;
        disk.sync_dir(folder)
    };
    copy().map(|()| true).map_err(|error| DiskError::io(path, error))
}

/// Returns whether at least `bytes` are free. A disk that does not say has enough.
pub(crate) fn has_room(disk: &dyn Disk, bytes: u64) -> bool {
    disk.free_bytes().is_none_or(|free| free >= bytes)
}
