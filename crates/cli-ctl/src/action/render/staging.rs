//! The hidden directory in which `render` prepares files and keeps its state.
//!
//! It lies beside the files, so that a rename moves them into place in one step. Only one process at a time can use it. Some
//! services load files by their extension even from hidden directories, so no name in it has the extension of a key's file.
//! A marker in it says that files have changed and the service was not reloaded, so a reload is not lost when the
//! process is killed.

use std::fs::{self, DirBuilder, File, Metadata, TryLockError};
use std::io::{self, BufRead, BufReader, ErrorKind, Write};
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};

use quorate_go_compat::{escape, hex, io_text};
use ring::digest::{Context, SHA256, digest};

/// The beginning of the names of these directories.
pub(super) const STAGING_PREFIX: &str = ".quorate-render-";
/// The directory for new files, and the marker of a reload that is due.
const NEW: &str = "new";
const RELOAD: &str = "reload";
const HASH_BYTES: usize = 16;

/// A hidden directory that this process has locked.
pub(super) struct Staging {
    path: PathBuf,
    /// The directory of the job's files.
    parent: PathBuf,
    lock: File,
}

impl Staging {
    /// Opens the hidden directory in `parent` for one job. Jobs with different names can share a parent.
    pub(super) fn open(parent: &Path, job: &[u8]) -> Result<Self, String> {
        Self::open_in(parent, parent, job)
    }

    /// Opens a hidden directory in `host`, for a job whose files are in `parent`.
    pub(super) fn open_in(host: &Path, parent: &Path, job: &[u8]) -> Result<Self, String> {
        let path = host.join(format!("{STAGING_PREFIX}{}", hex(&digest(&SHA256, job).as_ref()[..6])));

        // New files may hold secrets, and have their final permissions only when they are whole.
        match DirBuilder::new().mode(0o700).create(&path) {
            Err(error) if error.kind() != ErrorKind::AlreadyExists => return Err(failed("write in", host, &error)),
            _ => {}
        }
        let found = fs::symlink_metadata(&path).map_err(|error| failed("open", &path, &error))?;
        if !found.is_dir() || found.uid() != rustix::process::geteuid().as_raw() {
            return Err(format!("{} is not a directory of this user: run as its owner, or remove it", path.display()));
        }

        let lock = File::open(&path).map_err(|error| failed("open", &path, &error))?;
        match lock.try_lock() {
            Ok(()) => {
                // A process that was killed may have left new files.
                let staging = Self { path, parent: parent.to_owned(), lock };
                staging.clear().map(|_| staging)
            }
            Err(TryLockError::WouldBlock) => {
                Err(format!("another process renders the same files in {}", parent.display()))
            }
            Err(TryLockError::Error(error)) => Err(failed("lock", &path, &error)),
        }
    }

    /// Returns whether the directory that was locked is still at its path.
    pub(super) fn is_intact(&self) -> bool {
        let identity = |found: Metadata| (found.dev(), found.ino());
        fs::symlink_metadata(&self.path).ok().map(identity) == self.lock.metadata().ok().map(identity)
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    /// Returns the directory of the job's files.
    pub(super) fn parent(&self) -> &Path {
        &self.parent
    }

    /// Atomically replaces a state file, unless it has this content.
    pub(super) fn write_state_file(&self, name: &str, content: &[u8]) -> Result<(), String> {
        let state_file = self.state_file(name);
        if fs::read(&state_file).is_ok_and(|read| read == content) {
            return Ok(());
        }

        let next = state_file.with_extension("next");
        let written = File::create(&next).and_then(|mut file| {
            file.write_all(content)?;
            file.sync_all()?;
            fs::rename(&next, &state_file)
        });
        written.map_err(|error| failed("write", &state_file, &error))
    }

    /// Returns the path of a state file in the hidden directory.
    pub(super) fn state_file(&self, name: &str) -> PathBuf {
        self.path.join(name)
    }

    /// Returns an empty directory for new files.
    pub(super) fn clear(&self) -> Result<PathBuf, String> {
        let new = self.path.join(NEW);
        match fs::remove_dir_all(&new) {
            Err(error) if error.kind() != ErrorKind::NotFound => return Err(failed("remove", &new, &error)),
            _ => {}
        }

        fs::create_dir(&new).map_err(|error| failed("create", &new, &error))?;
        Ok(new)
    }

    /// Notes that files are about to change.
    pub(super) fn begin_change(&self) -> Result<(), String> {
        let marker = self.path.join(RELOAD);
        File::create(&marker).map(drop).map_err(|error| failed("create", &marker, &error))
    }

    pub(super) fn is_reload_due(&self) -> bool {
        self.path.join(RELOAD).exists()
    }

    /// Notes that the service has the changed files.
    pub(super) fn end_change(&self) -> Result<(), String> {
        let marker = self.path.join(RELOAD);
        fs::remove_file(&marker).map_err(|error| failed("remove", &marker, &error))
    }
}

/// Returns the hash that identifies some content in a state file.
pub(super) fn hash_of(bytes: &[u8]) -> String {
    hex(&digest(&SHA256, bytes).as_ref()[..HASH_BYTES])
}

/// Returns [`hash_of`] a file's content, which may be larger than the memory.
pub(super) fn hash_of_file(path: &Path) -> io::Result<String> {
    let (mut file, mut hash) = (BufReader::new(File::open(path)?), Context::new(&SHA256));
    while !file.fill_buf()?.is_empty() {
        hash.update(file.buffer());
        file.consume(file.buffer().len());
    }
    Ok(hex(&hash.finish().as_ref()[..HASH_BYTES]))
}

/// Returns whether a regular file has this content.
pub(super) fn has_content(path: &Path, found: &Metadata, content: &[u8]) -> bool {
    found.is_file() && found.len() == content.len() as u64 && fs::read(path).is_ok_and(|read| read == content)
}

/// Returns the text for an operation on a file that has failed.
pub(super) fn failed(verb: &str, path: &Path, error: &io::Error) -> String {
    format!("cannot {verb} {}: {}", escape(path.as_os_str().as_encoded_bytes()), io_text::reason(error))
}
