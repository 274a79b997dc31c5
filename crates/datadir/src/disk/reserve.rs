//! The file that reserves disk space for a member.
//!
//! A write that finds the disk full shrinks the file, and is repeated. The steps are small, because the process that has filled the
//! disk takes whatever is left over. Only a start releases the last [`RESTART_BYTES`], since it needs space to replay the log.
//!
//! Freed blocks may never reach the member: ext4 first refills the share that only root may use. The reserve then counts as
//! *useless*, and the member lives on blocks that it has already. Those are the log's files, and last the reserve's own.

use rustix::fs::{AtFlags, FallocateFlags, Mode, OFlags, fallocate, fstatvfs, openat, renameat, statat};
use std::fs::File;
use std::io::{self, ErrorKind};
use std::os::fd::BorrowedFd;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::sync::{Mutex, PoisonError};

/// Name of the file in the member's directory.
pub(crate) const RESERVE: &str = "reserve";
/// The part of the reserve that a running member keeps. The log that waits to be applied when a disk fills up is seldom larger.
pub const RESTART_BYTES: u64 = 16 << 20;
/// The least that one step frees.
const STEP_BYTES_MIN: u64 = 32 << 10;
/// A step that was too small is doubled up to this size.
const STEP_BYTES_MAX: u64 = 1 << 20;
/// The bytes that one call allocates of the part that writes may spend. btrfs makes an extent of each, and frees only whole
/// extents, so shrinking a file that was allocated at once frees nothing.
const EXTENT_BYTES: u64 = 64 << 10;
/// The space that an operator may have to free once the member has lived on its log's blocks.
const RECOVERY_BYTES: u64 = 64 << 20;

/// The reserve of a running member. The file is not kept open, so that an operator can free its space by deleting it.
#[derive(Debug)]
pub struct Reserve {
    directory: File,
    /// The member's directories on this file system.
    own_paths: Vec<PathBuf>,
    resizing: Mutex<()>,
    is_useless: AtomicBool,
    /// The bytes that the last step has left to spend.
    spent: Mutex<Option<u64>>,
}

impl Reserve {
    pub(crate) fn in_directory(directory: File, own_paths: Vec<PathBuf>) -> Self {
        Self {
            directory,
            own_paths,
            resizing: Mutex::default(),
            is_useless: AtomicBool::default(),
            spent: Mutex::default(),
        }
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

    /// Returns whether `error` is that of a full disk on which freed blocks do not reach this member.
    pub(crate) fn is_useless_against(&self, error: &io::Error) -> bool {
        is_full(error) && self.is_useless.load(SeqCst)
    }

    /// Moves a useless reserve to `path` below `base`, where it is a segment full of zeros. Returns whether it did.
    pub(super) fn become_segment(&self, base: BorrowedFd<'_>, path: &Path) -> bool {
        if !self.is_useless.load(SeqCst) {
            return false;
        }
        let _resizing = self.resizing.lock().unwrap_or_else(PoisonError::into_inner);
        self.bytes() == RESTART_BYTES && renameat(&self.directory, RESERVE, base, path).is_ok()
    }

    /// Grows the reserve's `file` to `bytes`. A failure leaves its size as it was.
    pub(crate) fn grow(&self, file: &File, bytes: u64) -> io::Result<()> {
        let _resizing = self.resizing.lock().unwrap_or_else(PoisonError::into_inner);
        let before = file.metadata()?;
        // The file may have become a segment since it was opened.
        if statat(&self.directory, RESERVE, AtFlags::empty())?.st_ino != before.ino() {
            return Err(ErrorKind::NotFound.into());
        }

        let allocate = |start: u64, end: u64| fallocate(file, FallocateFlags::empty(), start, end.min(bytes) - start);
        let mut extents = (RESTART_BYTES..bytes).step_by(EXTENT_BYTES as usize);
        allocate(0, RESTART_BYTES)
            .and_then(|()| extents.try_for_each(|start| allocate(start, start + EXTENT_BYTES)))
            .inspect_err(|_| drop(file.set_len(before.len())))?;
        if bytes >= 2 * RESTART_BYTES {
            self.is_useless.store(false, SeqCst);
        }
        Ok(())
    }

    /// Repeats a call that has found the disk full, and frees space before each attempt, at first `bytes`.
    fn spend_on<T>(&self, mut bytes: u64, call: impl Fn() -> io::Result<T>) -> io::Result<T> {
        // Other threads wait, so that none takes the reserve for used up while it proves useless.
        let _resizing = self.resizing.lock().unwrap_or_else(PoisonError::into_inner);
        loop {
            let has_freed = self.shrink(bytes).is_ok();
            match call() {
                Err(error) if is_full(&error) && has_freed => bytes = (2 * bytes).clamp(STEP_BYTES_MIN, STEP_BYTES_MAX),
                Err(error) if is_full(&error) => {
                    if !self.is_useless.load(SeqCst) && self.is_filled_by_others() {
                        self.is_useless.store(true, SeqCst);
                    }
                    *self.spent.lock().unwrap_or_else(PoisonError::into_inner) = Some(0);
                    return Err(error);
                }
                outcome => return outcome,
            }
        }
    }

    /// Returns whether the file system withholds free blocks, and has other files that an operator can delete. A member that has
    /// filled its disk alone must keep the rest of its reserve, since only that lets it start and compact.
    fn is_filled_by_others(&self) -> bool {
        let Ok(disk) = fstatvfs(&self.directory) else { return false };
        let used = disk.f_blocks.saturating_sub(disk.f_bfree) * disk.f_frsize;
        let own: io::Result<u64> = self.own_paths.iter().map(|path| allocated_bytes(path)).sum();
        disk.f_bfree > disk.f_bavail && own.is_ok_and(|own| used >= own + RECOVERY_BYTES)
    }

    fn shrink(&self, bytes: u64) -> io::Result<()> {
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
    match (call(), reserve) {
        (Err(error), Some(reserve)) if is_full(&error) => reserve.spend_on(bytes, call),
        (outcome, _) => outcome,
    }
}

/// Returns the space that the files below a directory take.
fn allocated_bytes(directory: &Path) -> io::Result<u64> {
    let mut bytes = 0;
    for entry in std::fs::read_dir(directory)? {
        let entry = entry?;
        // Another thread may have removed the file.
        let Ok(file) = entry.metadata() else { continue };
        bytes += if file.is_dir() { allocated_bytes(&entry.path())? } else { file.blocks() * 512 };
    }
    Ok(bytes)
}

fn is_full(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded)
}
