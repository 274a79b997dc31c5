//! The file that reserves disk space for a member.
//!
//! A write that finds the disk full shrinks the file, and is repeated. The steps are small, because the process that has filled the
//! disk takes whatever is left over. Only a start releases the last [`RESTART_BYTES`], since it needs space to replay the log.

use crate::layout::RESERVE;
use rustix::fs::{AtFlags, FallocateFlags, Mode, OFlags, fallocate, openat, statat};
use std::fs::File;
use std::io::{self, ErrorKind};
use std::sync::{Mutex, PoisonError};

/// The part of the reserve that a running member keeps. The log that waits to be applied when a disk fills up is seldom larger.
pub const RESTART_BYTES: u64 = 16 << 20;
/// The least that one step frees.
const STEP_BYTES_MIN: u64 = 32 << 10;

/// The reserve of a running member. The file is not kept open, so that an operator can free its space by deleting it.
#[derive(Debug)]
pub struct Reserve {
    directory: File,
    resizing: Mutex<()>,
    /// The bytes that the last step has left to spend.
    spent: Mutex<Option<u64>>,
}

impl Reserve {
    pub(crate) fn in_directory(directory: File) -> Self {
        Self { directory, resizing: Mutex::default(), spent: Mutex::default() }
    }

    /// Returns the size of the file, or 0 if there is none.
    pub fn bytes(&self) -> u64 {
        statat(&self.directory, RESERVE, AtFlags::empty()).map_or(0, |file| file.st_size.unsigned_abs())
    }

    /// Returns the bytes that writes can still take.
    pub(super) fn spendable_bytes(&self) -> u64 {
        self.bytes().saturating_sub(RESTART_BYTES)
    }

    /// If a write has needed the reserve since the last call, returns the bytes that are left to spend. It does no I/O.
    pub fn take_spent(&self) -> Option<u64> {
        self.spent.lock().unwrap_or_else(PoisonError::into_inner).take()
    }

    /// Grows the reserve's `file` to `bytes`. A failure leaves its size as it was.
    pub(crate) fn grow(&self, file: &File, bytes: u64) -> io::Result<()> {
        let _resizing = self.resizing.lock().unwrap_or_else(PoisonError::into_inner);
        let before = file.metadata()?.len();
        Ok(fallocate(file, FallocateFlags::empty(), 0, bytes).inspect_err(|_| drop(file.set_len(before)))?)
    }

    fn spend(&self, bytes: u64) -> io::Result<()> {
        let _resizing = self.resizing.lock().unwrap_or_else(PoisonError::into_inner);
        let flags = OFlags::WRONLY | OFlags::CLOEXEC | OFlags::NOFOLLOW;
        let file = File::from(openat(&self.directory, RESERVE, flags, Mode::empty())?);
        let length = file.metadata()?.len();
        if length <= RESTART_BYTES {
            return Err(ErrorKind::StorageFull.into());
        }

        let left = (length - RESTART_BYTES).saturating_sub(bytes.max(STEP_BYTES_MIN));
        *self.spent.lock().unwrap_or_else(PoisonError::into_inner) = Some(left);
        file.set_len(RESTART_BYTES + left)
    }
}

/// Repeats a call that needs about `bytes` while the disk is full and the reserve lasts. The call must not sync, because a sync
/// that follows a failed one proves nothing.
pub(super) fn with_reserve<T>(
    reserve: Option<&Reserve>,
    bytes: u64,
    call: impl Fn() -> io::Result<T>,
) -> io::Result<T> {
    let is_full = |error: &io::Error| matches!(error.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded);
    loop {
        match (call(), reserve) {
            (Err(error), Some(reserve)) if is_full(&error) => reserve.spend(bytes).map_err(|_| error)?,
            (outcome, _) => return outcome,
        }
    }
}
