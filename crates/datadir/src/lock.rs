//! Keeps every other process out of a directory.
//!
//! Invariants: the lock is released however the process ends. The locked file is the one at the lock's path, never one
//! that was removed meanwhile.

use crate::disk::{Durability, create_directory_durably};
use anyhow::{Context, bail};
use std::fs::{self, File, TryLockError};
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::{Duration, Instant};

/// The file that is locked, in the directory.
pub(crate) const LOCK: &str = "lock";
/// How long a tool waits for an older process to let go of the directory.
const LOCK_WAIT: Duration = Duration::from_secs(1);
/// Pause between two attempts.
pub(crate) const RETRY_PAUSE: Duration = Duration::from_millis(50);

/// Creates a directory, and locks it until the returned file is dropped. Fails if another process holds the lock for more
/// than a second.
pub fn lock_directory(directory: &Path, durability: Durability) -> anyhow::Result<File> {
    lock_directory_while(directory, durability, &mut |waited| waited < LOCK_WAIT)
}

/// Works like [`lock_directory`], but retries while `should_retry` returns true for the time waited so far.
pub fn lock_directory_while(
    directory: &Path,
    durability: Durability,
    should_retry: &mut dyn FnMut(Duration) -> bool,
) -> anyhow::Result<File> {
    let path = directory.join(LOCK);
    let began = Instant::now();
    loop {
        create_directory_durably(directory, durability)
            .with_context(|| format!("cannot create {}", directory.display()))?;
        let file = match File::options().create(true).truncate(false).read(true).write(true).open(&path) {
            // A tool that failed has just removed the directory.
            Err(error) if error.kind() == ErrorKind::NotFound && should_retry(began.elapsed()) => continue,
            file => file.with_context(|| format!("cannot open {}", path.display()))?,
        };
        match file.try_lock() {
            Ok(()) if is_found_at(&file, &path) => return Ok(file),
            // The directory was removed meanwhile: this file keeps nobody out.
            Ok(()) => {}
            Err(TryLockError::WouldBlock) if should_retry(began.elapsed()) => std::thread::sleep(RETRY_PAUSE),
            Err(TryLockError::WouldBlock) => {
                bail!("another process uses {}: stop it, or choose another --data-dir", directory.display())
            }
            Err(TryLockError::Error(error)) => {
                return Err(error).with_context(|| format!("cannot lock {}", path.display()));
            }
        }
    }
}

/// Whether the path still leads to this file: it may have been removed or renamed between opening and locking.
pub fn is_found_at(file: &File, path: &Path) -> bool {
    let id = |found: io::Result<fs::Metadata>| found.ok().map(|found| (found.dev(), found.ino()));
    let own = id(file.metadata());
    own.is_some() && own == id(fs::metadata(path))
}

/// Refuses a directory that a running member holds; writes nothing. A directory without a lock file is free.
pub fn ensure_unused(directory: &Path) -> anyhow::Result<()> {
    let Ok(file) = File::options().read(true).open(directory.join(LOCK)) else { return Ok(()) };
    match file.try_lock_shared() {
        Err(TryLockError::WouldBlock) => bail!("a running member uses {}: stop it first", directory.display()),
        Ok(()) | Err(TryLockError::Error(_)) => Ok(()),
    }
}
