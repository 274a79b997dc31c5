//! A backup destination that is a directory. `object_store` only reads parts of its files. Its listing would hide half-written ones
//! and fail at `lost+found`, and its writes would create a directory again that has just disappeared.
//!
//! Invariant: a directory without a series is unreachable, not empty, unless the caller says that it may be new. A mount point
//! without its file system looks the same. The start of a backup creates the directory of its series, which serves as the marker.
//!
//! A mount can go away at any moment, and one manifest in the bare mount point would make that pass for the backup. So each call
//! opens the directory once, and works in the one that it has checked. A call changes only the directory that the call before it
//! saw. Nothing stays open between calls, since that would prevent an unmount.

mod handle;

use crate::{Contents, Purpose, errors, fstab};
use bytes::Bytes;
use handle::{Handle, Identity, StagedFile};
use object_store::local::LocalFileSystem;
use quorate_backup::names::{NOTICES, series_id_of};
use quorate_backup::storage::{ObjectInfo, SMALL_BYTES_MAX, StorageError, Upload};
use rustix::fs::FileType;
use std::io::{self, ErrorKind, Read};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Mutex, PoisonError};

/// The directories that a backup has within that of a series.
const KINDS: [&str; 3] = ["base", "log", "trial"];

/// How often a write makes its directories. Another member removes them while they are empty.
const CREATE_ATTEMPTS: u32 = 10;

/// Whether a listing fails at a series that this user cannot read, or skips it.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Forbidden {
    Fail,
    Skip,
}

pub(crate) struct Directory {
    root: PathBuf,
    contents: Contents,
    /// The directory to which `root` led at the last call.
    last_seen: Mutex<Identity>,
    /// Counts the files that listings have examined, so that a slow listing can be told from one that hangs.
    progress: AtomicU64,
}

/// A series in the directory does not show that its storage is there. It may be from before that was mounted.
fn ensure_mounted(directory: &Path) -> Result<(), StorageError> {
    match fstab::missing_mount(directory) {
        Some(mount_point) => Err(StorageError::NotMounted { mount_point: mount_point.display().to_string() }),
        None => Ok(()),
    }
}

impl Directory {
    /// To write, the directory must be empty or hold backups: a user who may start a backup must not fill any other directory.
    pub(crate) fn open(
        path: &str,
        purpose: Purpose,
        contents: Contents,
    ) -> Result<(Self, LocalFileSystem), StorageError> {
        if !path.starts_with('/') {
            return Err(StorageError::RelativePath { path: path.to_owned() });
        }
        let opened = Handle::open(Path::new(path)).and_then(|root| Ok((root.identity, root.names_in(".")?)));
        let (identity, names) = opened.map_err(|error| errors::from_io(path, &error))?;
        let (parent, last) = path.trim_end_matches('/').rsplit_once('/').unwrap_or_default();
        if series_id_of(last).is_some() && names.iter().any(|name| KINDS.contains(&name.as_str())) {
            return Err(StorageError::SeriesDirectory { parent: parent.to_owned(), series: last.to_owned() });
        }

        ensure_mounted(Path::new(path))?;

        let is_ours = |name: &String| name == "lost+found" || name == NOTICES || series_id_of(name).is_some();
        if purpose == Purpose::Upload && !names.is_empty() && !names.iter().any(is_ours) {
            return Err(StorageError::ForeignDirectory { path: path.to_owned() });
        }

        let store = LocalFileSystem::new_with_prefix(path).map_err(|error| errors::from_object_store(path, &error))?;
        Ok((Self { root: path.into(), contents, last_seen: identity.into(), progress: AtomicU64::new(0) }, store))
    }

    /// Returns the directory to which the path leads now, and whether the last call saw the same.
    fn open_root(&self) -> Result<(Handle, bool), StorageError> {
        let root = Handle::open(&self.root).map_err(|error| self.failed("cannot list", "", &error))?;
        let mut last_seen = self.last_seen.lock().unwrap_or_else(PoisonError::into_inner);
        let is_same = std::mem::replace(&mut *last_seen, root.identity) == root.identity;
        Ok((root, is_same))
    }

    /// Returns the names in the destination. Fails if `root` is not the destination, which can happen at any call.
    fn check(&self, root: &Handle) -> Result<Vec<String>, StorageError> {
        let names = root.names_in(".").map_err(|error| self.failed("cannot list", "", &error))?;
        if self.contents == Contents::Backup && !has_series(&names) {
            return Err(StorageError::NoBackup { path: self.root.display().to_string() });
        }
        ensure_mounted(&self.root)?;
        Ok(names)
    }

    /// Opens and checks the destination for a change, which the caller has decided by what it read before.
    fn open_for_change(&self) -> Result<(Handle, Vec<String>), StorageError> {
        let (root, is_same) = self.open_root()?;
        let names = self.check(&root)?;
        if !is_same {
            return Err(self.failed(
                "cannot change",
                "",
                &io::Error::other("it was just mounted, unmounted or replaced"),
            ));
        }
        Ok((root, names))
    }

    pub(crate) fn progress(&self) -> u64 {
        self.progress.load(Relaxed)
    }

    /// Opens the destination, and makes the uppermost directory of an object. It is closed to other users, like a member's data.
    fn prepare(&self, name: &str) -> Result<Handle, StorageError> {
        let (root, names) = self.open_for_change()?;
        // A series that was there at the check, and is gone now, must not come back.
        if let Some((series, _)) = name.split_once('/').filter(|(series, _)| !names.iter().any(|name| name == series)) {
            root.create_directory(series, 0o700).map_err(|error| self.failed("cannot write", series, &error))?;
        }
        Ok(root)
    }

    /// The series gets an empty `log`. Otherwise its directory would be removed with the next test object in it.
    pub(crate) fn create_series(&self, directory: &str) -> Result<(), StorageError> {
        let log = format!("{directory}/log");
        self.prepare(&log)?.create_directory(&log, 0o777).map_err(|error| self.failed("cannot write", &log, &error))
    }

    /// Writes a whole object, which may be the first of its series.
    pub(crate) fn put(&self, name: &str, bytes: Bytes) -> Result<(), StorageError> {
        let mut upload = self.create(name, || self.prepare(name))?;
        upload.write(bytes).and_then(|()| upload.finish())
    }

    /// Begins a copy of the store. That follows the manifest, so a directory that lacks the series is not the destination.
    pub(crate) fn begin(&self, name: &str) -> Result<Box<dyn Upload>, StorageError> {
        self.create(name, || self.open_for_change().map(|(root, _)| root))
    }

    fn create(
        &self,
        name: &str,
        open: impl Fn() -> Result<Handle, StorageError>,
    ) -> Result<Box<dyn Upload>, StorageError> {
        let mut attempts = 1;
        loop {
            let root = open()?;
            let mut parents = name.match_indices('/').skip(1).map(|(end, _)| &name[..end]);
            match parents.try_for_each(|parent| root.create_directory(parent, 0o777)).and_then(|()| root.stage(name)) {
                Ok(file) => return Ok(Box::new(FileUpload { file, path: self.root.join(name) })),
                Err(error) if error.kind() == ErrorKind::NotFound && attempts < CREATE_ATTEMPTS => attempts += 1,
                Err(error) => return Err(self.failed("cannot write", name, &error)),
            }
        }
    }

    pub(crate) fn get(&self, name: &str) -> Result<Option<Bytes>, StorageError> {
        let (root, _) = self.open_root()?;
        let mut bytes = Vec::new();
        let read = root.open_file(name).and_then(|file| file.take(SMALL_BYTES_MAX).read_to_end(&mut bytes));
        let read = unless_absent(read).map_err(|error| self.failed("cannot read", name, &error))?;
        if read.is_none() {
            self.check(&root)?;
        }
        Ok(read.map(|_| bytes.into()))
    }

    /// The files below a directory (empty: below those of all series).
    pub(crate) fn list(&self, directory: &str, forbidden: Forbidden) -> Result<Vec<ObjectInfo>, StorageError> {
        let (root, _) = self.open_root()?;
        let all_series = self.check(&root)?;
        let mut listed = Vec::new();
        if !directory.is_empty() {
            let outcome = self.list_into(&root, directory, &mut listed);
            outcome.map_err(|error| self.failed("cannot list", directory, &error))?;
        }

        for series in all_series.iter().filter(|name| directory.is_empty() && series_id_of(name).is_some()) {
            match self.list_into(&root, series, &mut listed) {
                Err(error)
                    if matches!(error.kind(), ErrorKind::PermissionDenied | ErrorKind::NotFound)
                        && forbidden == Forbidden::Skip => {}
                outcome => outcome.map_err(|error| self.failed("cannot list", series, &error))?,
            }
        }
        listed.sort_unstable_by(|one, other| one.name.cmp(&other.name));
        Ok(listed)
    }

    fn list_into(&self, root: &Handle, directory: &str, listed: &mut Vec<ObjectInfo>) -> io::Result<()> {
        for entry in self.unless_removed(root, directory, Handle::names_in)?.unwrap_or_default() {
            self.progress.fetch_add(1, Relaxed);
            let name = format!("{directory}/{entry}");
            let Some(file) = self.unless_removed(root, &name, Handle::stat)? else { continue };
            if FileType::from_raw_mode(file.st_mode).is_file() {
                let version = format!("{} {}.{}", file.st_ino, file.st_ctime, file.st_ctime_nsec);
                listed.push(ObjectInfo { name, bytes: file.st_size.unsigned_abs(), version });
            } else if KINDS.contains(&entry.as_str()) && !directory.contains('/') {
                self.list_into(root, &name, listed)?;
            }
        }
        Ok(())
    }

    /// Reads a name that may have been removed meanwhile. A link to nothing is an error, since its volume may only be unmounted.
    fn unless_removed<T>(
        &self,
        root: &Handle,
        name: &str,
        read: impl FnOnce(&Handle, &str) -> io::Result<T>,
    ) -> io::Result<Option<T>> {
        match read(root, name) {
            Err(error) if error.kind() == ErrorKind::NotFound && root.is_link(name) => {
                let advice = "is a link to nothing; mount its volume, or remove the link";
                Err(io::Error::new(ErrorKind::NotFound, format!("{} {advice}", self.root.join(name).display())))
            }
            outcome => unless_absent(outcome),
        }
    }

    /// Removes files, and the directories that this leaves empty.
    pub(crate) fn remove(&self, names: &[String]) -> Result<(), StorageError> {
        let (root, _) = self.open_for_change()?;
        for name in names {
            unless_absent(root.remove_file(name)).map_err(|error| self.failed("cannot remove", name, &error))?;
            let _ = name.rmatch_indices('/').try_for_each(|(end, _)| root.remove_directory(&name[..end]));
        }
        Ok(())
    }

    fn failed(&self, what: &str, name: &str, error: &io::Error) -> StorageError {
        failed(what, &self.root.join(name), error)
    }
}

fn failed(what: &str, path: &Path, error: &io::Error) -> StorageError {
    errors::from_io(&format!("{what} {}", path.display()), error)
}

/// An object that is being written, and its path for error messages.
struct FileUpload {
    file: StagedFile,
    path: PathBuf,
}

impl Upload for FileUpload {
    fn write(&mut self, bytes: Bytes) -> Result<(), StorageError> {
        self.file.write(&bytes).map_err(|error| failed("cannot write", &self.path, &error))
    }

    fn finish(self: Box<Self>) -> Result<(), StorageError> {
        self.file.finish().map_err(|error| failed("cannot write", &self.path, &error))
    }
}

fn has_series(names: &[String]) -> bool {
    names.iter().any(|name| series_id_of(name).is_some())
}

/// `None`: there is no such file. Files come and go while a backup runs.
fn unless_absent<T>(outcome: io::Result<T>) -> io::Result<Option<T>> {
    match outcome {
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => Ok(None),
        outcome => outcome.map(Some),
    }
}

#[cfg(test)]
mod unmount_tests;

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;
    use std::os::unix::fs::MetadataExt;

    const SERIES: &str = "2026-01-02T03-04-05.000-0000000000000001";

    fn open(root: &Path, contents: Contents) -> Directory {
        Directory::open(root.to_str().unwrap(), Purpose::Upload, contents).unwrap().0
    }

    #[test]
    fn every_call_fails_while_the_directory_holds_no_series() {
        let root = std::env::temp_dir().join(format!("quorate-bare-{}", std::process::id()));
        fs::create_dir_all(root.join(NOTICES)).unwrap();
        let directory = |contents| open(&root, contents);
        let (existing, name) = (directory(Contents::Backup), format!("{SERIES}/manifest"));
        let calls = || {
            let (read, listed) = (existing.get(&name).map(drop), existing.list("", Forbidden::Fail).map(drop));
            [read, listed, existing.put(&name, Bytes::new()), existing.remove(&[])]
        };
        assert!(calls().iter().all(|outcome| matches!(outcome, Err(StorageError::NoBackup { .. }))));

        directory(Contents::MayBeEmpty).create_series(SERIES).unwrap();
        assert!(calls().iter().all(Result::is_ok));
        fs::remove_dir_all(&root).unwrap();
    }

    #[test]
    fn a_test_object_takes_its_series_along_only_if_that_has_not_begun() {
        let root = tempfile::tempdir().unwrap();
        let (directory, name) = (open(root.path(), Contents::MayBeEmpty), format!("{SERIES}/trial/1"));
        let survives = || {
            directory.put(&name, Bytes::new()).unwrap();
            directory.remove(std::slice::from_ref(&name)).unwrap();
            root.path().join(SERIES).exists()
        };

        assert!(!survives());
        directory.create_series(SERIES).unwrap();
        assert!(survives());
    }

    #[test]
    fn writers_of_one_object_do_not_mix_and_leave_nothing_behind() {
        let root = tempfile::tempdir().unwrap();
        let directory = open(root.path(), Contents::MayBeEmpty);
        let name = format!("{SERIES}/base/1");
        assert!(directory.begin(&name).is_err(), "a copy does not create its series");
        directory.create_series(SERIES).unwrap();
        let begin = |text: &'static str| {
            let mut upload = directory.begin(&name).unwrap();
            upload.write(text.into()).unwrap();
            upload
        };
        let listed = || -> Vec<String> {
            directory.list("", Forbidden::Fail).unwrap().into_iter().map(|object| object.name).collect()
        };

        let (finished, dropped) = (begin("finished"), begin("dropped"));
        assert_eq!(listed(), [format!("{name}#1"), format!("{name}#2")]);
        finished.finish().unwrap();
        drop(dropped);
        assert_eq!(listed(), [name.as_str()]);
        assert_eq!(directory.get(&name), Ok(Some("finished".into())));
        assert_eq!(fs::metadata(root.path().join(SERIES)).unwrap().mode() & 0o777, 0o700);
    }

    #[test]
    fn a_link_to_an_unmounted_volume_is_no_empty_series() {
        assert!(series_id_of(SERIES).is_some());

        let root = std::env::temp_dir().join(format!("quorate-dangling-{}", std::process::id()));
        for link in [root.join(SERIES), root.join(SERIES).join(KINDS[0])] {
            fs::create_dir_all(link.parent().unwrap()).unwrap();
            std::os::unix::fs::symlink(root.join("unmounted"), &link).unwrap();
            let directory = open(&root, Contents::Backup);
            assert!(directory.list("", Forbidden::Fail).is_err(), "{}", link.display());
            assert!(directory.list("", Forbidden::Skip).unwrap().is_empty());
            fs::remove_dir_all(&root).unwrap();
        }
    }
}
