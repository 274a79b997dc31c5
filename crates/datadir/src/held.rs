//! The directories of a running member, and the check that they are still its own.
//!
//! Runbooks for etcd swap, move or empty the data directory before the process has exited. The member cannot tell that from
//! an accident, so it undoes neither. Invariants:
//!
//! - Every file is reached through the directory that was opened at the start, never through that directory's path.
//! - While a directory, its lock or an open file is found removed or replaced, the member is *displaced*. It then opens, creates,
//!   renames and removes nothing: its disks are [busy](Disk::is_busy), as they are without file descriptors.
//! - Only a definite answer of the file system begins or ends that state. A failed check proves nothing.
//!
//! Closed files are not checked, because some file systems keep an inode number only while the file is open.

mod snapshot;

use crate::disk::{Durability, FileId, RESERVE, RETRY_PAUSE, RealDisk, Reserve, file_id, is_open, read_at};
use crate::layout::{DataDirectories, SUPERSEDED};
use crate::lock::LOCK;
use anyhow::Context;
use quorate_store::storage::disk::{Disk, DiskFile, DiskTimer, waits_while_busy};
use rustix::fs::OFlags;
use rustix::io::Errno;
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// The maximum number of other open files that a call by name checks. A large store has thousands.
const FILES_PER_CALL: usize = 4;
/// The flags of [`Disk::create`].
const CREATE: OFlags = OFlags::CREATE.union(OFlags::TRUNC);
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
    member: HeldDisk,
    wal: HeldDisk,
    reserve: Arc<Reserve>,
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

        let is_one_file_system = wal.handle.metadata()?.dev() == member.handle.metadata()?.dev();
        let own_paths =
            directories.wal.clone().filter(|_| is_one_file_system).into_iter().chain([directories.member()]);
        let reserve = Arc::new(Reserve::in_directory(member.handle.try_clone()?, own_paths.collect()));

        let (wal_root, _) = directories.wal_parts();
        let wal_name = wal.path.strip_prefix(wal_root).context("the log lies outside its directory")?;
        let wal_disk = RealDisk::within(wal.handle.try_clone()?, wal_name, durability)
            .timed(wal_times)
            .spending(is_one_file_system.then(|| reserve.clone()));
        let member_disk = RealDisk::within(member.handle.try_clone()?, Path::new(""), durability)
            .spending(Some(reserve.clone()))
            .waiting_for_space(is_one_file_system);

        let state = Arc::<State>::default();
        let held = |disk, directory, is_log| HeldDisk {
            disk: Arc::new(disk),
            directory,
            is_log,
            files: Arc::default(),
            state: state.clone(),
        };
        Ok(Self { member: held(member_disk, member, false), wal: held(wal_disk, wal, true), reserve })
    }

    /// Returns the disk of the directory `member`.
    pub fn member_disk(&self) -> Arc<dyn Disk> {
        Arc::new(self.member.clone())
    }

    /// Returns the disk of the log. Its paths begin with the name in [`DataDirectories::wal_parts`].
    pub fn wal_disk(&self) -> Arc<dyn Disk> {
        Arc::new(self.wal.clone())
    }

    /// Checks the directories and all open files, and returns [`Self::change`]. Only this check ends a displacement.
    pub fn check(&self) -> Option<String> {
        let state = &self.member.state;
        state.lacks_descriptors.fetch_and(self.member.directory.handle.try_clone().is_err(), SeqCst);

        let was_displaced = self.member.is_displaced();
        let in_place = [&self.member, &self.wal].map(|disk| disk.check(&mut lock(&disk.files), &[], usize::MAX));
        if was_displaced && in_place == [true; 2] {
            state.set_change(None);
        }
        self.change()
    }

    /// Returns the change that displaces the member, if there is one.
    pub fn change(&self) -> Option<String> {
        lock(&self.member.state.change).clone()
    }

    pub fn reserve(&self) -> &Reserve {
        &self.reserve
    }

    /// Creates the file that reserves disk space, or grows it to `bytes`.
    pub fn grow_reserve(&self, bytes: u64) -> io::Result<()> {
        let file = self.member.call(&[], None, |_files| self.member.disk.open_file(RESERVE, OFlags::CREATE))?;
        self.reserve.grow(&file, bytes)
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

    /// Every change of the directory as a whole also changes the lock file's path.
    fn lock_change(&self) -> Finding {
        change_at(&self.path.join(LOCK), Some(file_id(&self.lock)?))
    }

    fn changes(&self) -> [Finding; 3] {
        let overwritten = || {
            let mut text = [0; TOKEN_BYTES];
            let length = read_at(&self.lock, &mut text, 0)?;
            let token = self.token.as_ref().filter(|token| &text[..length] != token.as_bytes());
            Ok(token.map(|_| format!("{} was overwritten", self.path.join(LOCK).display())))
        };
        [file_id(&self.handle).and_then(|id| change_at(&self.path, Some(id))), self.lock_change(), overwritten()]
    }
}

/// A change that a check has found, no change, or the error of a check that could not tell.
type Finding = io::Result<Option<String>>;

/// Says what has happened to `path`, if it does not lead to the file `id`. Without an id, any file will do.
fn change_at(path: &Path, id: Option<FileId>) -> Finding {
    match fs::metadata(path) {
        Ok(found) if id.is_none_or(|id| id == (found.dev(), found.ino())) => Ok(None),
        Ok(_) => Ok(Some(format!("{} was replaced", path.display()))),
        Err(error) if is_missing(&error) || Errno::from_io_error(&error) == Some(Errno::LOOP) => {
            Ok(Some(format!("{} was removed or moved away", path.display())))
        }
        // A directory that root has restored denies access to this user. The next start could not open that path either.
        Err(error) if error.kind() == ErrorKind::PermissionDenied => {
            Ok(Some(format!("{} was closed to this member's user", path.display())))
        }
        Err(error) => Err(error),
    }
}

fn is_missing(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory)
}

fn parent_of(path: &str) -> &str {
    path.rsplit_once('/').map_or("", |(parent, _)| parent)
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The reasons why the disks of a member are busy.
#[derive(Default)]
struct State {
    change: Mutex<Option<String>>,
    /// Whether there is a `change`. Every request reads this, and takes no lock.
    is_displaced: AtomicBool,
    lacks_descriptors: AtomicBool,
}

impl State {
    fn set_change(&self, change: Option<String>) {
        let mut current = lock(&self.change);
        self.is_displaced.store(change.is_some(), SeqCst);
        *current = change;
    }
}

/// The reason why an attempt at a call has failed.
enum Failure {
    /// The disk is busy, and the call has changed nothing.
    Busy(String),
    Call(io::Error),
}

impl From<Failure> for io::Error {
    fn from(failure: Failure) -> Self {
        match failure {
            Failure::Busy(reason) => Self::new(ErrorKind::ResourceBusy, reason),
            Failure::Call(error) => error,
        }
    }
}

/// The paths that must stay in place, with the ids of the open files among them.
type Files = BTreeMap<String, Option<FileId>>;

/// A disk that checks its directory before each call by name. Clones share everything.
#[derive(Clone)]
struct HeldDisk {
    disk: Arc<RealDisk>,
    directory: Arc<Directory>,
    is_log: bool,
    /// The lock is held across each change of a name, so that no check takes the member's own change for someone else's.
    files: Arc<Mutex<Files>>,
    state: Arc<State>,
}

impl HeldDisk {
    /// Checks the directory, the files at `paths`, and up to `files_max` others. Records a change, and returns whether all of
    /// them are certainly in place.
    fn check(&self, files: &mut Files, paths: &[&str], files_max: usize) -> bool {
        // A displaced member forgets no file, because closing a removed file does not bring it back.
        if !self.is_displaced() {
            files.retain(|_, id| id.is_some_and(is_open));
        }

        let named = paths.iter().filter_map(|path| files.get_key_value(*path)).chain(files.iter().take(files_max));
        let of_files = named.map(|(path, id)| change_at(&self.full_path(path), id.filter(|id| is_open(*id))));
        let mut is_certain = true;
        for finding in self.directory.changes().into_iter().chain(of_files) {
            is_certain &= finding.is_ok();
            if let Ok(Some(change)) = finding {
                self.state.set_change(Some(change));
                return false;
            }
        }
        is_certain
    }

    /// Runs a call on `paths` unless the disk is busy. Otherwise it waits, or fails with `ResourceBusy`.
    ///
    /// A thread that waits cannot go on without the path `needed`. So the member is displaced if that path is missing.
    fn call<T>(
        &self,
        paths: &[&str],
        needed: Option<&str>,
        call: impl Fn(MutexGuard<'_, Files>) -> io::Result<T>,
    ) -> io::Result<T> {
        loop {
            match self.attempt(paths, needed.filter(|_| waits_while_busy()), &call) {
                Err(Failure::Busy(_)) if waits_while_busy() => std::thread::sleep(RETRY_PAUSE),
                outcome => return Ok(outcome?),
            }
        }
    }

    /// Runs a call once, unless the disk is busy.
    fn attempt<T>(
        &self,
        paths: &[&str],
        needed: Option<&str>,
        call: impl Fn(MutexGuard<'_, Files>) -> io::Result<T>,
    ) -> Result<T, Failure> {
        let checked = |paths: &[&str]| {
            let mut files = lock(&self.files);
            if !self.is_displaced() {
                self.check(&mut files, paths, FILES_PER_CALL);
            }
            let change = lock(&self.state.change).clone();
            change.map_or(Ok(files), |change| Err(Failure::Busy(format!("{change} while the member ran"))))
        };

        match call(checked(paths)?) {
            Err(error) if matches!(Errno::from_io_error(&error), Some(Errno::MFILE | Errno::NFILE)) => {
                self.state.lacks_descriptors.store(true, SeqCst);
                Err(Failure::Busy(error.to_string()))
            }
            // The directory may have changed since the check.
            Err(error) if is_missing(&error) => {
                let mut files = checked(&[])?;
                let Some(path) = needed else { return Err(Failure::Call(error)) };
                files.entry(path.to_owned()).or_default();
                self.state.set_change(Some(format!("{} was removed or moved away", self.full_path(path).display())));
                Err(Failure::Busy(error.to_string()))
            }
            outcome => outcome.map_err(Failure::Call),
        }
    }

    fn full_path(&self, path: &str) -> PathBuf {
        self.directory.path.join(self.disk.path(path)).components().collect()
    }

    fn open_with(&self, files: &mut Files, path: &str, flags: OFlags) -> io::Result<Arc<dyn DiskFile>> {
        // The log creates only segments, and its next step is to fill them with zeros.
        let is_reserve = flags == CREATE && self.is_log && self.disk.take_reserve_as_segment(path);
        let file = self.disk.open_file(path, if is_reserve { OFlags::empty() } else { flags })?;
        let id = file_id(&file)?;
        let opened = self.disk.opened(file)?;
        files.insert(path.to_owned(), Some(id));
        Ok(opened)
    }
}

impl Disk for HeldDisk {
    fn create(&self, path: &str) -> io::Result<Arc<dyn DiskFile>> {
        self.call(&[path], Some(parent_of(path)), |mut files| self.open_with(&mut files, path, CREATE))
    }
    fn create_vital(&self, path: &str) -> io::Result<Arc<dyn DiskFile>> {
        match self.attempt(&[path], Some(parent_of(path)), |mut files| self.open_with(&mut files, path, CREATE)) {
            Err(Failure::Busy(_)) if waits_while_busy() => self.create(path),
            created => Ok(created?),
        }
    }
    fn open(&self, path: &str) -> io::Result<Arc<dyn DiskFile>> {
        self.call(&[path], None, |mut files| self.open_with(&mut files, path, OFlags::empty()))
    }
    fn list(&self, directory: &str) -> io::Result<Vec<String>> {
        self.call(&[], None, |_files| self.disk.list(directory))
    }
    fn list_directories(&self, directory: &str) -> io::Result<Vec<String>> {
        self.call(&[], None, |_files| self.disk.list_directories(directory))
    }
    fn create_directory(&self, directory: &str) -> io::Result<()> {
        self.call(&[], None, |files| {
            // It syncs, and no other thread should wait for that.
            drop(files);
            self.disk.create_directory(directory)
        })
    }
    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        self.call(&[from, to], Some(from), |mut files| {
            // A rename that fails may have happened all the same, so both names are forgotten first.
            let (moved, _) = (files.remove(from), files.remove(to));
            self.disk.rename(from, to)?;

            // Some file systems derive the inode number from the name.
            let has_own_id = |id| fs::metadata(self.full_path(to)).is_ok_and(|new| Some((new.dev(), new.ino())) != id);
            files.extend(moved.filter(|id| !has_own_id(*id)).map(|id| (to.to_owned(), id)));
            Ok(())
        })
    }
    fn link(&self, from: &str, to: &str) -> io::Result<()> {
        // The new name may have an inode number of its own, so it is checked only once it is opened.
        self.call(&[from], None, |_files| self.disk.link(from, to))
    }
    fn remove(&self, path: &str) -> io::Result<()> {
        self.call(&[path], None, |mut files| {
            files.remove(path);
            self.disk.remove(path).or_else(|error| if is_missing(&error) { Ok(()) } else { Err(error) })
        })
    }
    fn remove_directory(&self, directory: &str) -> io::Result<()> {
        self.call(&[], None, |mut files| {
            // Any file in it may be someone else's by now. The error makes the call look at the state again.
            if !self.check(&mut files, &[], usize::MAX) && self.is_displaced() {
                return Err(ErrorKind::NotFound.into());
            }
            files.retain(|path, _| !Path::new(path).starts_with(directory));
            self.disk.remove_directory(directory)
        })
    }
    fn sync_dir(&self, directory: &str) -> io::Result<()> {
        self.call(&[], Some(directory), |files| {
            drop(files);
            self.disk.sync_dir(directory)
        })
    }
    fn free_bytes(&self) -> Option<u64> {
        self.disk.free_bytes()
    }
    fn is_displaced(&self) -> bool {
        self.state.is_displaced.load(SeqCst)
    }
    fn is_busy(&self) -> bool {
        self.is_displaced() || self.state.lacks_descriptors.load(SeqCst)
    }
    fn wait_until_in_place(&self) {
        // This follows every sync of the log, so it looks at one path only.
        if let Ok(Some(_)) = self.directory.lock_change() {
            self.check(&mut lock(&self.files), &[], 0);
        }
        while self.is_displaced() {
            std::thread::sleep(RETRY_PAUSE);
        }
    }
}

#[cfg(test)]
mod tests;
