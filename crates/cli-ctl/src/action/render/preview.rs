//! The temporary directory in which `--check` finds the new files.
//!
//! It lies outside the service's directory, because some services load every file below that, also a hidden one. It repeats the
//! path of the service's directory, with links to everything along that path, so that relative includes work.

use std::ffi::OsStr;
use std::fs::{self, DirBuilder, DirEntry};
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, PermissionsExt, symlink};
use std::path::{Path, PathBuf};

use rustix::fs::{Access, access};

use super::staging::{STAGING_PREFIX, Staging, failed};

/// The state file with the path of the last preview, which is still there if its process was killed.
const STATE_FILE: &str = "preview";
/// The most entries of a directory above the service's that get a link.
const LINKS_MAX: usize = 4_096;
const OTHERS_SEARCH: u32 = 0o001;

/// A private directory that is removed when it is dropped.
pub(super) struct Preview {
    root: PathBuf,
    /// The directory of the job's files, and its stand-in.
    real: PathBuf,
    directory: PathBuf,
}

impl Preview {
    /// Creates a preview with an empty stand-in for the directory of the job's files.
    pub(super) fn create(staging: &Staging) -> Result<Self, String> {
        let left = fs::read(staging.state_file(STATE_FILE)).unwrap_or_default();
        let left = Path::new(OsStr::from_bytes(&left));
        if left.file_name().is_some_and(is_own) {
            let _ = fs::remove_dir_all(left);
        }

        let real = staging.parent();
        let root = temporary_directory(real).join(format!("{STAGING_PREFIX}{:032x}", rand::random::<u128>()));
        staging.write_state_file(STATE_FILE, root.as_os_str().as_bytes())?;
        DirBuilder::new().mode(0o700).create(&root).map_err(|error| failed("create", &root, &error))?;

        let preview =
            Self { directory: root.join(real.strip_prefix("/").unwrap_or(real)), real: real.to_owned(), root };
        fs::create_dir_all(&preview.directory).map_err(|error| failed("create", &preview.directory, &error))?;
        for (real, stand_in) in real.ancestors().zip(preview.directory.ancestors()).skip(1) {
            preview.link_entries(real, stand_in, LINKS_MAX);
        }
        Ok(preview)
    }

    /// Returns the stand-in for the directory of the job's files.
    pub(super) fn directory(&self) -> &Path {
        &self.directory
    }

    /// Gives `stand_in` a link to each entry of `real` that it lacks. A check reports by itself if it misses one.
    ///
    /// A link such as those in `sites-enabled` must lead to the new file. So a directory in or beside the job's that has such a link
    /// gets a stand-in too.
    pub(super) fn link_entries(&self, real: &Path, stand_in: &Path, count_max: usize) {
        let is_near = self.real.ancestors().take(2).any(|near| near == real);
        for entry in entries(real).take(count_max) {
            let (path, link) = (entry.path(), stand_in.join(entry.file_name()));
            let directory = entry.metadata().ok().filter(|found| is_near && found.is_dir());
            match directory.filter(|_| entries(&path).take(LINKS_MAX).any(|entry| self.redirected(&entry).is_some())) {
                Some(found) if DirBuilder::new().mode(found.mode() & 0o755 | 0o700).create(&link).is_ok() => {
                    self.link_entries(&path, &link, usize::MAX);
                }
                _ => drop(symlink(self.redirected(&entry).unwrap_or(path), link)),
            }
        }
    }

    /// Returns the stand-in for the end of a link that leads into the job's directory.
    fn redirected(&self, entry: &DirEntry) -> Option<PathBuf> {
        let end = entry.file_type().ok()?.is_symlink().then(|| super::resolve(&entry.path()))?;
        Some(self.directory.join(end.strip_prefix(&self.real).ok()?))
    }

    /// Lets other users pass where they can pass on the way to the `real` directory, for a check that changes its user.
    pub(super) fn open_like(&self, real: &Path) -> io::Result<()> {
        for (real, stand_in) in real.ancestors().zip(self.directory.ancestors()) {
            let mode = if fs::metadata(real)?.mode() & OTHERS_SEARCH == 0 { 0o700 } else { 0o711 };
            fs::set_permissions(stand_in, fs::Permissions::from_mode(mode))?;
        }
        Ok(())
    }
}

impl Drop for Preview {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(&self.root);
    }
}

fn entries(directory: &Path) -> impl Iterator<Item = DirEntry> + use<> {
    fs::read_dir(directory).into_iter().flatten().flatten().filter(|entry| !is_own(&entry.file_name()))
}

fn is_own(name: &OsStr) -> bool {
    name.as_bytes().starts_with(STAGING_PREFIX.as_bytes())
}

/// Returns a directory for temporary files, if possible outside `avoided`. A container with a read-only root still has `/dev/shm`.
pub(super) fn temporary_directory(avoided: &Path) -> PathBuf {
    let choices = [std::env::temp_dir(), PathBuf::from("/dev/shm")].map(|path| super::resolve(&path));
    let drawbacks = |path: &PathBuf| (!is_writable(path), path.starts_with(avoided));
    choices.into_iter().min_by_key(drawbacks).expect("there are two choices")
}

/// Returns whether this process can create files in a directory.
pub(super) fn is_writable(directory: &Path) -> bool {
    access(directory, Access::WRITE_OK | Access::EXEC_OK).is_ok()
}
