//! The directories of a running member, and the check that they are still its own.
//!
//! Runbooks for etcd swap, move or empty the data directory before the process has exited. The member cannot tell that from
//! an accident, so it undoes neither. Invariants:
//!
//! - Every file is reached through the directory that was opened at the start, never through that directory's path.
//! - Once a directory, its lock or an open file is found removed or replaced, the member is *displaced* until it exits. It
//!   then opens, creates, renames and removes nothing.
//! - Only a definite answer of the file system displaces it. A failed check proves nothing.
//!
//! Closed files are not checked, because some file systems keep an inode number only while the file is open.

use crate::disk::{Durability, FileId, RealDisk, file_id, is_open, read_at};
use crate::layout::{DataDirectories, RESERVE, SUPERSEDED};
use crate::lock::LOCK;
use anyhow::Context;
use quorate_store::storage::disk::{Disk, DiskFile, DiskTimer};
use rustix::fs::{FallocateFlags, OFlags, fallocate};
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};

/// The maximum number of open files that a routine check covers on each disk. A large store has thousands, which are checked in
/// rotation.
const FILES_PER_CHECK: usize = 32;
/// The length of the token in a lock file.
const TOKEN_BYTES: usize = 17;

/// The locks of a member's directories.
pub struct Locks {
    /// The lock of `member`.
    pub member: File,
    /// The lock of `--wal-dir`, if that is given.
    pub wal: Option<File>,
}

/// The directories that a member has locked and opened. Clones share them.
#[derive(Clone)]
pub struct HeldDirectories {
    member: Arc<HeldDisk>,
    wal: Arc<HeldDisk>,
}

impl HeldDirectories {
    /// Opens the directories of `locks`, and keeps them locked. `wal_times` receives the durations of the log's writes and syncs.
    pub fn open(
        directories: &DataDirectories,
        locks: Locks,
        durability: Durability,
        wal_times: Arc<dyn DiskTimer>,
    ) -> anyhow::Result<Self> {
        let member = Arc::new(Directory::open(directories.member(), locks.member, durability)?);
        let wal = match directories.wal.clone().zip(locks.wal) {
            Some((path, lock)) => Arc::new(Directory::open(path, lock, durability)?),
            None => member.clone(),
        };

        let (wal_root, _) = directories.wal_parts();
        let wal_name = wal.path.strip_prefix(wal_root).context("the log lies outside its directory")?;
        let wal_disk = RealDisk::within(wal.handle.try_clone()?, wal_name, durability).timed(wal_times);
        let member_disk = RealDisk::within(member.handle.try_clone()?, Path::new(""), durability);

        let change = Arc::new(OnceLock::new());
        let held =
            |disk, directory| Arc::new(HeldDisk { disk, directory, files: Mutex::default(), change: change.clone() });
        Ok(Self { member: held(member_disk, member), wal: held(wal_disk, wal) })
    }

    /// Returns the disk of the directory `member`.
    pub fn member_disk(&self) -> Arc<dyn Disk> {
        self.member.clone()
    }

    /// Returns the disk of the log. Its paths begin with the name in [`DataDirectories::wal_parts`].
    pub fn wal_disk(&self) -> Arc<dyn Disk> {
        self.wal.clone()
    }

    /// Checks the directories and some of the open files. Returns [`Self::change`].
    pub fn check_some(&self) -> Option<&str> {
        self.check(FILES_PER_CHECK)
    }

    /// Checks the directories and all open files. Returns [`Self::change`].
    pub fn check_all(&self) -> Option<&str> {
        self.check(usize::MAX)
    }

    fn check(&self, files_max: usize) -> Option<&str> {
        for disk in [&self.member, &self.wal] {
            drop(disk.check(&[], files_max));
        }
        self.change()
    }

    /// Returns the change that has displaced the member, if one was found.
    pub fn change(&self) -> Option<&str> {
        self.member.change.get().map(String::as_str)
    }

    /// Allocates the file that reserves disk space. A failure leaves no file.
    pub fn reserve(&self, bytes: u64) -> io::Result<()> {
        let file = self.member.check(&[], 0).and_then(|_files| self.member.disk.open_file(RESERVE, OFlags::CREATE))?;
        let allocated = fallocate(&file, FallocateFlags::empty(), 0, bytes);
        Ok(allocated.inspect_err(|_| drop(self.member.remove(RESERVE)))?)
    }

    /// Records durably that a recovery has replaced the member's cluster.
    pub fn mark_superseded(&self) -> io::Result<()> {
        self.member.create(SUPERSEDED)?.sync()?;
        self.member.sync_dir("")
    }
}

/// A directory that is open and locked.
struct Directory {
    path: PathBuf,
    handle: File,
    lock: File,
    /// The text that this process has put into the lock file. `cp` overwrites files in place, which changes no inode but does
    /// change this text. There is none if the disk was too full for it.
    token: Option<String>,
}

impl Directory {
    fn open(path: PathBuf, lock: File, durability: Durability) -> anyhow::Result<Self> {
        let handle = File::open(&path).with_context(|| format!("cannot open {}", path.display()))?;

        let token = format!("{:016x}\n", rand::random::<u64>());
        let sync = |()| if durability == Durability::Synced { lock.sync_data() } else { Ok(()) };
        let written = lock.write_all_at(token.as_bytes(), 0).and_then(sync);
        Ok(Self { path, handle, lock, token: written.is_ok().then_some(token) })
    }

    fn change(&self) -> Option<String> {
        let lock_path = self.path.join(LOCK);
        let change_of = |path: &Path, file: &File| change_at(path, file_id(file).ok()?);
        let overwritten = || {
            let (token, mut text) = (self.token.as_ref()?, [0; TOKEN_BYTES]);
            let length = read_at(&self.lock, &mut text, 0).ok()?;
            (&text[..length] != token.as_bytes()).then(|| format!("{} was overwritten", lock_path.display()))
        };

        change_of(&self.path, &self.handle).or_else(|| change_of(&lock_path, &self.lock)).or_else(overwritten)
    }
}

/// Says what has happened to `path`, if it does not lead to the file `id`.
fn change_at(path: &Path, id: FileId) -> Option<String> {
    match fs::metadata(path) {
        Ok(found) if (found.dev(), found.ino()) == id => None,
        Ok(_) => Some(format!("{} was replaced", path.display())),
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => {
            Some(format!("{} was removed or moved away", path.display()))
        }
        Err(_) => None,
    }
}

/// A disk that checks its directory before each call by name.
struct HeldDisk {
    disk: RealDisk,
    directory: Arc<Directory>,
    /// The lock is held across each change of a name, so that no check takes the member's own change for someone else's.
    files: Mutex<Files>,
    change: Arc<OnceLock<String>>,
}

/// The files that a disk has opened.
#[derive(Default)]
struct Files {
    ids: BTreeMap<String, FileId>,
    /// The path after which the next check continues.
    checked: String,
}

impl Files {
    /// Returns the next `count` paths, round-robin.
    fn next_batch(&mut self, count: usize) -> Vec<String> {
        let (done, due): (Vec<_>, Vec<_>) = self.ids.keys().partition(|path| **path <= self.checked);
        let paths: Vec<String> = due.into_iter().chain(done).take(count).cloned().collect();
        if let Some(last) = paths.last() {
            self.checked.clone_from(last);
        }
        paths
    }
}

impl HeldDisk {
    /// Checks the directory, the files at `paths`, and up to `files_max` others. Fails if the member is displaced.
    fn check(&self, paths: &[&str], files_max: usize) -> io::Result<MutexGuard<'_, Files>> {
        let mut files = self.files.lock().unwrap_or_else(PoisonError::into_inner);
        if self.change.get().is_none() {
            files.ids.retain(|_, id| is_open(*id));
            let others = files.next_batch(files_max);
            let mut paths = paths.iter().copied().chain(others.iter().map(String::as_str));
            let change_of = |path: &str| change_at(&self.full_path(path), *files.ids.get(path)?);

            if let Some(change) = self.directory.change().or_else(|| paths.find_map(change_of)) {
                self.change.get_or_init(|| change);
            }
        }

        match self.change.get() {
            Some(change) => Err(io::Error::other(format!("{change} while the member ran"))),
            None => Ok(files),
        }
    }

    fn full_path(&self, path: &str) -> PathBuf {
        self.directory.path.join(self.disk.path(path)).components().collect()
    }

    fn open_with(&self, path: &str, flags: OFlags, files_max: usize) -> io::Result<Arc<dyn DiskFile>> {
        let mut files = self.check(&[path], files_max)?;
        let file = self.disk.open_file(path, flags)?;
        let id = file_id(&file)?;
        let opened = self.disk.opened(file)?;
        files.ids.insert(path.to_owned(), id);
        Ok(opened)
    }
}

impl Disk for HeldDisk {
    fn create(&self, path: &str) -> io::Result<Arc<dyn DiskFile>> {
        self.open_with(path, OFlags::CREATE | OFlags::TRUNC, FILES_PER_CHECK)
    }
    fn open(&self, path: &str) -> io::Result<Arc<dyn DiskFile>> {
        self.open_with(path, OFlags::empty(), 0)
    }
    fn list(&self, directory: &str) -> io::Result<Vec<String>> {
        self.disk.list(directory)
    }
    fn list_directories(&self, directory: &str) -> io::Result<Vec<String>> {
        self.disk.list_directories(directory)
    }
    fn create_directory(&self, directory: &str) -> io::Result<()> {
        // It syncs, and no other thread should wait for that.
        drop(self.check(&[], FILES_PER_CHECK)?);
        self.disk.create_directory(directory)
    }
    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        let mut files = self.check(&[from, to], FILES_PER_CHECK)?;

        // A rename that fails may have happened all the same, so both names are forgotten first.
        let (moved, _) = (files.ids.remove(from), files.ids.remove(to));
        self.disk.rename(from, to)?;
        files.ids.extend(moved.map(|id| (to.to_owned(), id)));
        Ok(())
    }
    fn link(&self, from: &str, to: &str) -> io::Result<()> {
        let mut files = self.check(&[from], FILES_PER_CHECK)?;
        self.disk.link(from, to)?;

        let linked = files.ids.get(from).copied();
        files.ids.extend(linked.map(|id| (to.to_owned(), id)));
        Ok(())
    }
    fn remove(&self, path: &str) -> io::Result<()> {
        let mut files = self.check(&[path], FILES_PER_CHECK)?;
        files.ids.remove(path);
        self.disk.remove(path)
    }
    fn remove_directory(&self, directory: &str) -> io::Result<()> {
        let mut files = self.check(&[], usize::MAX)?;
        files.ids.retain(|path, _| !Path::new(path).starts_with(directory));
        self.disk.remove_directory(directory)
    }
    fn sync_dir(&self, directory: &str) -> io::Result<()> {
        self.disk.sync_dir(directory)
    }
    fn free_bytes(&self) -> Option<u64> {
        self.disk.free_bytes()
    }
    fn is_displaced(&self) -> bool {
        self.change.get().is_some()
    }
}

#[cfg(test)]
mod tests;
