//! Tells a damaged file from a read that merely failed.
//!
//! The two need different remedies. Damage lasts, and the member must be repaired or replaced. Any other error, such as
//! a timeout of a network disk, may be gone at the next start.

use crate::storage::disk::{DiskFile, read_exact_at};
use std::io;

/// The Unix error number for a disk block that cannot be read.
const EIO: i32 = 5;

/// Returns whether the error means that the disk has lost the bytes that were asked for.
pub(super) fn is_bad_block(error: &io::Error) -> bool {
    error.raw_os_error() == Some(EIO) || error.get_ref().is_some_and(|inner| inner.is::<Lost>())
}

/// Damage that makes a whole file unreadable, although the disk can read its blocks.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
struct Lost(&'static str);

/// Returns an error that counts as a bad block, for the given reason.
pub(super) fn lost(reason: &'static str) -> io::Error {
    io::Error::other(Lost(reason))
}

/// Reads `length` bytes at `offset`. Returns `None` if the file ends before them, or if they lie in a bad block.
pub(super) fn read_unless_lost(file: &dyn DiskFile, offset: u64, length: usize) -> io::Result<Option<Vec<u8>>> {
    if offset + length as u64 > file.len()? {
        return Ok(None);
    }
    match read_exact_at(file, offset, length) {
        Ok(bytes) => Ok(Some(bytes)),
        Err(error) if is_bad_block(&error) => Ok(None),
        Err(error) => Err(error),
    }
}
