//! A backup destination that is a directory. `object_store` writes its files, but its listing would hide half-written ones and
//! fail at `lost+found`.
//!
//! Invariant: a directory without a series is unreachable, not empty, unless the caller says that it may be new. A mount point
//! without its file system looks the same. The start of a backup creates the directory of its series, which serves as the marker.

use crate::{Contents, Purpose, errors, fstab};
use bytes::Bytes;
use object_store::local::LocalFileSystem;
use quorate_backup::names::{NOTICES, series_id_of};
use quorate_backup::storage::{ObjectInfo, SMALL_BYTES_MAX, StorageError};
use std::fs::{self, DirBuilder, File};
use std::io::{self, ErrorKind, Read};
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

/// The directories that a backup has within that of a series.
const KINDS: [&str; 3] = ["base", "log", "trial"];

/// Whether a listing fails at a series that this user cannot read, or skips it.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Forbidden {
    Fail,
    Skip,
}

pub(crate) struct Directory {
    root: PathBuf,
    contents: Contents,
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
        let names = names_in(Path::new(path)).map_err(|error| errors::from_io(path, &error))?;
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
        Ok((Self { root: path.into(), contents, progress: AtomicU64::new(0) }, store.with_fsync(true)))
    }

    /// Returns the names in the destination. Fails if it is gone, which can happen between any two calls.
    fn reach(&self) -> Result<Vec<String>, StorageError> {
        let names = names_in(&self.root).map_err(|error| self.failed("cannot list", "", &error))?;
        if self.contents == Contents::Backup && !has_series(&names) {
            return Err(StorageError::NoBackup { path: self.root.display().to_string() });
        }
        ensure_mounted(&self.root)?;
        Ok(names)
    }

    pub(crate) fn progress(&self) -> u64 {
        self.progress.load(Relaxed)
    }

    /// Makes the uppermost directory of an object. It is closed to other users, like a member's data.
    pub(crate) fn prepare(&self, name: &str) -> Result<(), StorageError> {
        self.reach()?;
        let Some((series, _)) = name.split_once('/') else { return Ok(()) };
        match DirBuilder::new().mode(0o700).create(self.root.join(series)) {
            Err(error) if error.kind() != ErrorKind::AlreadyExists => Err(self.failed("cannot write", series, &error)),
            _ => Ok(()),
        }
    }

    pub(crate) fn get(&self, name: &str) -> Result<Option<Bytes>, StorageError> {
        let mut bytes = Vec::new();
        let read = File::open(self.root.join(name)).and_then(|file| file.take(SMALL_BYTES_MAX).read_to_end(&mut bytes));
        let read = unless_absent(read).map_err(|error| self.failed("cannot read", name, &error))?;
        if read.is_none() {
            self.reach()?;
        }
        Ok(read.map(|_| bytes.into()))
    }

    /// The files below a directory (empty: below those of all series).
    pub(crate) fn list(&self, directory: &str, forbidden: Forbidden) -> Result<Vec<ObjectInfo>, StorageError> {
        let all_series = self.reach()?;
        let mut listed = Vec::new();
        if !directory.is_empty() {
            self.list_into(directory, &mut listed).map_err(|error| self.failed("cannot list", directory, &error))?;
        }

        for series in all_series.iter().filter(|name| directory.is_empty() && series_id_of(name).is_some()) {
            match self.list_into(series, &mut listed) {
                Err(error)
                    if matches!(error.kind(), ErrorKind::PermissionDenied | ErrorKind::NotFound)
                        && forbidden == Forbidden::Skip => {}
                outcome => outcome.map_err(|error| self.failed("cannot list", series, &error))?,
            }
        }
        listed.sort_unstable_by(|one, other| one.name.cmp(&other.name));
        Ok(listed)
    }

    fn list_into(&self, directory: &str, listed: &mut Vec<ObjectInfo>) -> io::Result<()> {
        for entry in unless_removed(&self.root.join(directory), names_in)?.unwrap_or_default() {
            self.progress.fetch_add(1, Relaxed);
            let name = format!("{directory}/{entry}");
            let Some(file) = unless_removed(&self.root.join(&name), |path| fs::metadata(path))? else { continue };
            if file.is_file() {
                let version = format!("{} {}.{}", file.ino(), file.ctime(), file.ctime_nsec());
                listed.push(ObjectInfo { name, bytes: file.len(), version });
            } else if KINDS.contains(&entry.as_str()) && !directory.contains('/') {
                self.list_into(&name, listed)?;
            }
        }
        Ok(())
    }

    /// Removes files, and the directories that this leaves empty.
    pub(crate) fn remove(&self, names: &[String]) -> Result<(), StorageError> {
        self.reach()?;
        for name in names {
            let removed = unless_absent(fs::remove_file(self.root.join(name)));
            removed.map_err(|error| self.failed("cannot remove", name, &error))?;

            let mut directories =
                Path::new(name).ancestors().skip(1).filter(|directory| !directory.as_os_str().is_empty());
            let _ = directories.try_for_each(|directory| fs::remove_dir(self.root.join(directory)));
        }
        Ok(())
    }

    fn failed(&self, what: &str, name: &str, error: &io::Error) -> StorageError {
        errors::from_io(&format!("{what} {}", self.root.join(name).display()), error)
    }
}

fn has_series(names: &[String]) -> bool {
    names.iter().any(|name| series_id_of(name).is_some())
}

/// Reads a path that may have been removed meanwhile. A link to nothing is an error, since its volume may only be unmounted.
fn unless_removed<T>(path: &Path, read: impl FnOnce(&Path) -> io::Result<T>) -> io::Result<Option<T>> {
    match read(path) {
        Err(error) if error.kind() == ErrorKind::NotFound && path.is_symlink() => {
            let advice = "is a link to nothing; mount its volume, or remove the link";
            Err(io::Error::new(ErrorKind::NotFound, format!("{} {advice}", path.display())))
        }
        outcome => unless_absent(outcome),
    }
}

fn names_in(directory: &Path) -> io::Result<Vec<String>> {
    fs::read_dir(directory)?.map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned())).collect()
}

/// `None`: there is no such file. Files come and go while a backup runs.
fn unless_absent<T>(outcome: io::Result<T>) -> io::Result<Option<T>> {
    match outcome {
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => Ok(None),
        outcome => outcome.map(Some),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SERIES: &str = "2026-01-02T03-04-05.000-0000000000000001";

    #[test]
    fn every_call_fails_while_the_directory_holds_no_series() {
        let root = std::env::temp_dir().join(format!("quorate-bare-{}", std::process::id()));
        fs::create_dir_all(root.join(NOTICES)).unwrap();
        let directory = |contents| Directory { root: root.clone(), contents, progress: AtomicU64::new(0) };
        let (existing, name) = (directory(Contents::Backup), format!("{SERIES}/manifest"));
        let calls = || {
            let (read, listed) = (existing.get(&name).map(drop), existing.list("", Forbidden::Fail).map(drop));
            [read, listed, existing.prepare(&name), existing.remove(&[])]
        };
        assert!(calls().iter().all(|outcome| matches!(outcome, Err(StorageError::NoBackup { .. }))));

        directory(Contents::MayBeEmpty).prepare(&name).unwrap();
        assert!(calls().iter().all(Result::is_ok));
        fs::remove_dir_all(&root).unwrap();
    }

    #[test]
    fn a_link_to_an_unmounted_volume_is_no_empty_series() {
        assert!(series_id_of(SERIES).is_some());

        let root = std::env::temp_dir().join(format!("quorate-dangling-{}", std::process::id()));
        for link in [root.join(SERIES), root.join(SERIES).join(KINDS[0])] {
            fs::create_dir_all(link.parent().unwrap()).unwrap();
            std::os::unix::fs::symlink(root.join("unmounted"), &link).unwrap();
            let directory = Directory { root: root.clone(), contents: Contents::Backup, progress: AtomicU64::new(0) };
            assert!(directory.list("", Forbidden::Fail).is_err(), "{}", link.display());
            assert!(directory.list("", Forbidden::Skip).unwrap().is_empty());
            fs::remove_dir_all(&root).unwrap();
        }
    }
}
