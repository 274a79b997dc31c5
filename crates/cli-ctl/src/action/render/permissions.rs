//! The owner and the permissions that a new file gets.
//!
//! They are those of the file that was last at its path, also if that was removed meanwhile: a secret must not come
//! back readable by everyone. `--mode` replaces the mode.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File, Metadata};
use std::io::{self, Write};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{FileExt, MetadataExt, PermissionsExt, fchown};
use std::path::Path;

use rustix::fs::{FallocateFlags, XattrFlags, fallocate, fremovexattr, fsetxattr, lgetxattr};
use rustix::io::Errno;
use serde::{Deserialize, Serialize};

use super::staging::{Staging, hash_of};

/// The name of the state file in the hidden directory.
const STATE_FILE: &str = "permissions";
/// The most files that are remembered although no key asks for them.
const REMOVED_FILES_MAX: usize = 4_096;
/// The extended attribute with a file's access control list, and the largest attribute on Linux.
const ACCESS_LIST: &str = "system.posix_acl_access";
const ATTRIBUTE_BYTES_MAX: usize = 64 << 10;
const MODE_BITS: u32 = 0o7777;
const GROUP_BITS: u32 = 0o070;
const OTHERS_READ: u32 = 0o004;

/// The permissions of the files of one job.
pub(super) struct Permissions {
    mode: Option<u32>,
    /// The files by the hashes of their relative paths.
    seen: BTreeMap<String, FilePermissions>,
}

#[derive(Serialize, Deserialize)]
struct FilePermissions {
    owner: u32,
    group: u32,
    mode: u32,
    access_list: Vec<u8>,
}

/// Reads the value of `--mode`.
pub(super) fn parse_mode(text: &str) -> Result<u32, String> {
    let mode = u32::from_str_radix(text, 8).ok().filter(|mode| (0o400..=0o777).contains(mode));
    mode.ok_or_else(|| format!("--mode needs an octal mode with which the owner can read, like 0640, not {text:?}"))
}

impl Permissions {
    /// Loads the permissions that an earlier process has recorded.
    pub(super) fn load(staging: &Staging, mode: Option<u32>) -> Self {
        let seen = fs::read(staging.state_file(STATE_FILE))
            .ok()
            .and_then(|state_file| serde_json::from_slice(&state_file).ok());
        Self { mode, seen: seen.unwrap_or_default() }
    }

    /// Returns whether a file has the mode that `--mode` asks for.
    pub(super) fn has_mode(&self, found: &Metadata) -> bool {
        self.mode.is_none_or(|mode| found.mode() & MODE_BITS == mode)
    }

    /// Remembers the permissions that the job's files have now.
    pub(super) fn observe<'a>(
        &mut self,
        staging: &Staging,
        paths: impl IntoIterator<Item = &'a Path>,
    ) -> Result<(), String> {
        let mut present = BTreeSet::new();
        for path in paths {
            let name = name_of(path);
            self.seen.extend(FilePermissions::at(&staging.parent().join(path)).map(|seen| (name.clone(), seen)));
            present.insert(name);
        }

        // Files that all users could read are forgotten first.
        let gone = self.seen.iter().filter(|(name, _)| !present.contains(*name));
        let gone: BTreeSet<_> = gone.map(|(name, seen)| (seen.mode & OTHERS_READ, name.clone())).collect();
        for (_, name) in gone.iter().skip(REMOVED_FILES_MAX) {
            self.seen.remove(name);
        }

        staging.write_state_file(STATE_FILE, &serde_json::to_vec(&self.seen).expect("the names are texts"))
    }

    /// Writes and syncs the file `new`, which is to become the job's file at the relative `path`.
    pub(super) fn write(&self, staging: &Staging, path: &Path, new: &Path, content: &[u8]) -> io::Result<()> {
        let mut file = File::create(new)?;
        file.write_all(content)?;

        let mut mode = None;
        if let Some(seen) = self.seen.get(&name_of(path)) {
            mode = match seen.set_owner(&file) {
                Ok(()) => Some(seen.mode),
                Err(error) if staging.parent().join(path).exists() => return Err(error),
                // The removal of a file is the way to hand it to another user, whose group must gain nothing.
                Err(_) => Some(seen.mode & !GROUP_BITS),
            };

            // With an access control list, the group's bits of the mode are the list's mask. Alone they would open the file to the group.
            match &seen.access_list[..] {
                [] => drop(fremovexattr(&file, ACCESS_LIST)),
                list => fsetxattr(&file, ACCESS_LIST, list, XattrFlags::empty())?,
            }
        }

        if let Some(mode) = self.mode.or(mode) {
            file.set_permissions(fs::Permissions::from_mode(mode))?;
        }
        file.sync_all()
    }

    /// Gives a private `copy` the mode of the job's file at the relative `path`.
    pub(super) fn set_mode(&self, path: &Path, copy: &Path) -> io::Result<()> {
        let mode = self.mode.or_else(|| Some(self.seen.get(&name_of(path))?.mode));
        mode.map_or(Ok(()), |mode| fs::set_permissions(copy, fs::Permissions::from_mode(mode)))
    }

    /// Writes into a file that cannot be replaced. It is never empty meanwhile, and keeps its owner.
    pub(super) fn overwrite(&self, path: &Path, content: &[u8]) -> io::Result<()> {
        let file = File::options().write(true).open(path)?;
        if let Some(mode) = self.mode
            && !self.has_mode(&file.metadata()?)
        {
            file.set_permissions(fs::Permissions::from_mode(mode))?;
        }

        // A full disk must not leave a fragment. Not every file system can reserve space, so the old bytes are kept too.
        if let Err(error @ (Errno::NOSPC | Errno::DQUOT)) =
            fallocate(&file, FallocateFlags::KEEP_SIZE, 0, content.len() as u64)
        {
            return Err(error.into());
        }
        let old = fs::read(path);
        let fill = |content: &[u8]| {
            file.write_all_at(content, 0)?;
            file.set_len(content.len() as u64)?;
            file.sync_all()
        };
        fill(content).inspect_err(|_| drop(old.and_then(|old| fill(&old))))
    }
}

impl FilePermissions {
    /// Returns `None` if no regular file is at the path.
    fn at(path: &Path) -> Option<Self> {
        let found = fs::symlink_metadata(path).ok().filter(Metadata::is_file)?;

        let mut buffer = vec![0; ATTRIBUTE_BYTES_MAX];
        let length = lgetxattr(path, ACCESS_LIST, &mut buffer[..]).unwrap_or(0);
        let access_list = buffer[..length].to_vec();

        Some(Self { owner: found.uid(), group: found.gid(), mode: found.mode() & MODE_BITS, access_list })
    }

    fn set_owner(&self, file: &File) -> io::Result<()> {
        let own = file.metadata()?;
        if (own.uid(), own.gid()) == (self.owner, self.group) {
            return Ok(());
        }
        fchown(file, Some(self.owner), Some(self.group))
    }
}

fn name_of(path: &Path) -> String {
    hash_of(path.as_os_str().as_bytes())
}
