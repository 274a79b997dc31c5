//! Creates, lists, syncs and removes directories. Paths begin at an open directory, `base`, so that a caller can stay
//! inside a directory that is moved meanwhile.

use super::Durability;
use rustix::fs::{AtFlags, CWD, Dir, FileType, Mode, OFlags, mkdirat, openat, statat, unlinkat};
use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::io;
use std::os::fd::{BorrowedFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

/// Creates a directory and its missing ancestors with mode 0700, and syncs the parent of each.
pub fn create_directory_durably(directory: &Path, durability: Durability) -> io::Result<()> {
    create(CWD, directory, durability)
}

/// Works like [`create_directory_durably`], but fails if the directory exists. So only one of several processes succeeds.
pub fn create_new_directory_durably(directory: &Path, durability: Durability) -> io::Result<()> {
    create_new(CWD, directory, durability)
}

pub(super) fn create(base: BorrowedFd<'_>, directory: &Path, durability: Durability) -> io::Result<()> {
    if directory.as_os_str().is_empty() || kind_of(base, directory, AtFlags::empty()).is_ok_and(FileType::is_dir) {
        return Ok(());
    }
    match create_new(base, directory, durability) {
        // Another process was faster, and may not have synced the parent yet.
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => sync(base, parent_of(directory), durability),
        created => created,
    }
}

fn create_new(base: BorrowedFd<'_>, directory: &Path, durability: Durability) -> io::Result<()> {
    create(base, directory.parent().unwrap_or(Path::new("")), durability)?;

    // The parent is opened first, so that a lack of file descriptors leaves no directory that a retry would take for durable.
    let parent = (durability == Durability::Synced).then(|| open(base, parent_of(directory))).transpose()?;
    mkdirat(base, directory, Mode::RWXU)?;
    parent.map_or(Ok(()), |parent| File::from(parent).sync_all())
}

fn parent_of(directory: &Path) -> &Path {
    directory.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

pub(super) fn sync(base: BorrowedFd<'_>, directory: &Path, durability: Durability) -> io::Result<()> {
    match durability {
        Durability::Synced => File::from(open(base, directory)?).sync_all(),
        Durability::Unsynced => Ok(()),
    }
}

fn open(base: BorrowedFd<'_>, directory: &Path) -> io::Result<OwnedFd> {
    Ok(openat(base, directory, OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC, Mode::empty())?)
}

fn kind_of(base: BorrowedFd<'_>, path: &Path, flags: AtFlags) -> io::Result<FileType> {
    Ok(FileType::from_raw_mode(statat(base, path, flags)?.st_mode))
}

/// Returns the names and kinds of everything in a directory. An absent directory is empty.
pub(super) fn entries(base: BorrowedFd<'_>, directory: &Path) -> io::Result<Vec<(OsString, FileType)>> {
    let opened = match open(base, directory) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        opened => opened?,
    };

    let mut entries = Vec::new();
    for entry in Dir::new(opened)? {
        let entry = entry?;
        let name = OsStr::from_bytes(entry.file_name().to_bytes());
        let kind = match entry.file_type() {
            _ if name == "." || name == ".." => continue,
            // Some file systems list names only.
            FileType::Unknown => kind_of(base, &directory.join(name), AtFlags::SYMLINK_NOFOLLOW)?,
            kind => kind,
        };
        entries.push((name.to_owned(), kind));
    }
    Ok(entries)
}

/// Removes a directory with everything in it, and continues after an entry that cannot be removed. Of several errors it
/// returns the gravest: `ResourceBusy` means that nothing is in the way but files that are open.
pub(super) fn remove_tree(
    base: BorrowedFd<'_>,
    directory: &Path,
    remove_file: &dyn Fn(&Path) -> io::Result<()>,
) -> io::Result<()> {
    // The whole list is read first, because some file systems skip names when others are removed meanwhile.
    let mut outcome = Ok(());
    for (name, kind) in entries(base, directory)? {
        let path = directory.join(name);
        let removed = if kind.is_dir() { remove_tree(base, &path, remove_file) } else { remove_file(&path) };
        outcome = graver(outcome, removed);
    }
    graver(outcome, unlinkat(base, directory, AtFlags::REMOVEDIR).map_err(io::Error::from))
}

fn graver(first: io::Result<()>, second: io::Result<()>) -> io::Result<()> {
    let second = match second {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        // On NFS, files that are open keep a name in the directory. If a file could not be removed for another reason, `first` has it.
        Err(error) if error.kind() == io::ErrorKind::DirectoryNotEmpty => Err(io::ErrorKind::ResourceBusy.into()),
        second => second,
    };
    match (first, second) {
        (Err(first), Err(second)) if first.kind() == io::ErrorKind::ResourceBusy => Err(second),
        (Err(first), _) => Err(first),
        (Ok(()), second) => second,
    }
}
