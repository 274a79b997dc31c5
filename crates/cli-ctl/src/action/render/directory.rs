//! `render --to-folder`: writes one file for each key.
//!
//! Clients choose the keys, so a key is a path only if it stays inside the directory, and no symbolic link is followed.
//! A manifest in the hidden directory lists the files and directories that this command created or adopted. The command
//! replaces and removes no others.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsStr;
use std::fs;
use std::io::{self, ErrorKind};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{MetadataExt, symlink};
use std::path::{Path, PathBuf};

use quorate_go_compat::quote;
use rustix::fs::{Access, access};
use rustix::io::Errno;

use super::mounts::Mounts;
use super::permissions::Permissions;
use super::preview::Preview;
use super::staging::{STAGING_PREFIX, Staging, failed, has_content, hash_of, hash_of_file};
use super::{Commands, Keys, report, resolve};

/// The name of the manifest. Each entry is the hash of a file's rendered content, a space, the path and a zero byte. A
/// directory has `DIRECTORY` in place of a hash.
const MANIFEST: &str = "written";
const DIRECTORY: &str = "folder";
/// The longest name of a file on Linux, and the longest path that a key may make.
const NAME_BYTES_MAX: usize = 255;
const PATH_BYTES_MAX: usize = 2_048;
/// The largest other file of which a check gets a copy instead of a link.
const COPY_BYTES_MAX: u64 = 1 << 20;
/// The most skipped keys that one error names.
const SKIPPED_SHOWN_MAX: usize = 10;

/// A directory that mirrors a prefix.
pub(super) struct Directory {
    root: PathBuf,
    staging: Staging,
    /// Whether files without a key are removed, even if another program wrote them.
    prunes: bool,
}

/// The paths below the root that this command owns.
#[derive(Clone, Default, PartialEq)]
struct Manifest {
    /// Each file with the hashes of its content. It has two while it is being replaced.
    files: BTreeMap<PathBuf, BTreeSet<String>>,
    directories: BTreeSet<PathBuf>,
}

/// A file that a key asks for.
struct Wanted<'a> {
    content: &'a [u8],
    is_current: bool,
}

impl Directory {
    pub(super) fn open(root: &Path, prefix: &str, prunes: bool) -> Result<Self, String> {
        let root = fs::create_dir_all(resolve(root))
            .and_then(|()| fs::canonicalize(root))
            .map_err(|error| failed("create", root, &error))?;
        let staging = Staging::open(&root, format!("folder {prefix}").as_bytes())?;
        Ok(Self { root, staging, prunes })
    }

    pub(super) fn path(&self) -> &Path {
        &self.root
    }

    pub(super) fn staging(&self) -> &Staging {
        &self.staging
    }

    /// Makes the directory mirror the keys. A key that cannot be a file is skipped; the result then has a text that names
    /// it.
    pub(super) async fn update(
        &self,
        keys: &Keys<'_>,
        permissions: &mut Permissions,
        commands: &Commands,
    ) -> Result<Option<String>, String> {
        let mut listed = self.read_manifest()?;
        let mut wanted = BTreeMap::new();
        let mut skipped = Vec::new();

        // Some programs write a key that ends in a slash for each directory.
        let keys =
            || keys.iter().filter(|(key, value)| !(value.is_empty() && key.last().is_none_or(|&last| last == b'/')));
        let needed: BTreeSet<&Path> = keys().filter_map(|(key, _)| path_of(key).ok()).flat_map(parents).collect();

        // A prefix without keys may be mistyped, and must not empty the directory.
        let mut owned = listed.clone();
        if self.prunes && keys().any(|(key, _)| path_of(key).is_ok()) {
            self.adopt_existing(Path::new(""), &mut owned).map_err(|error| failed("prune", &self.root, &error))?;
        }

        for &(key, content) in keys() {
            // If one key asks for a file and another for a directory at the same path, the one that is there already stays.
            let path = path_of(key).and_then(|path| match needed.contains(path) && !owned.files.contains_key(path) {
                true => Err("other keys need a directory where this one would be a file"),
                false => Ok(path),
            });
            match path.and_then(|path| Ok((path, self.inspect(path, content, &owned, &wanted, permissions)?))) {
                Ok((path, file)) => drop(wanted.insert(path, file)),
                Err(reason) => skipped
                    .push(format!("the key {} is skipped: {reason}", quote(&key[..key.len().min(PATH_BYTES_MAX)]))),
            }
        }

        // A file that has its key's value belongs to that key, also if another tool wrote it.
        for (path, file) in wanted.iter().filter(|(_, file)| file.is_current) {
            let hashes = BTreeSet::from([hash_of(file.content)]);
            listed.files.insert(path.to_path_buf(), hashes.clone());
            owned.files.insert(path.to_path_buf(), hashes);
        }
        self.write_manifest(&listed)?;

        let gone: Vec<&Path> =
            owned.files.keys().map(PathBuf::as_path).filter(|path| !wanted.contains_key(path)).collect();
        permissions.observe(&self.staging, wanted.keys().chain(&gone).copied())?;

        if !gone.is_empty() || wanted.values().any(|file| !file.is_current) {
            let changed = wanted.iter().filter(|(_, file)| !file.is_current).map(|(path, _)| path);
            changed.chain(&gone).try_for_each(|path| self.ensure_changeable(path))?;

            if commands.check.is_some() {
                let preview = self.preview(&wanted, permissions)?;
                let leaving = gone.iter().copied().filter(|path| self.is_as_written(path, &owned)).collect();
                let staged = self.stage_others(preview.directory(), Path::new(""), &leaving);
                staged.map_err(|error| failed("read", &self.root, &error))?;
                commands.check(preview.directory()).await?;
            }
            self.install(&wanted, &gone, owned.clone(), permissions)?;
            permissions.observe(&self.staging, wanted.keys().copied())?;
        }

        match skipped.len().checked_sub(SKIPPED_SHOWN_MAX) {
            _ if skipped.is_empty() => Ok(None),
            Some(more @ 1..) => Ok(Some(format!("{}\nand {more} more", skipped[..SKIPPED_SHOWN_MAX].join("\n")))),
            _ => Ok(Some(skipped.join("\n"))),
        }
    }

    /// Counts all regular files and directories below `directory` as made here, except for hidden ones such as `.git`.
    fn adopt_existing(&self, directory: &Path, owned: &mut Manifest) -> io::Result<()> {
        for entry in fs::read_dir(self.root.join(directory))? {
            let entry = entry?;
            let (name, kind) = (entry.file_name(), entry.file_type()?);
            if name.as_bytes().starts_with(STAGING_PREFIX.as_bytes()) && entry.path() != self.staging.path() {
                return Err(io::Error::other(format!(
                    "another render command writes there; if it has stopped for good, remove {:?}",
                    entry.path()
                )));
            }
            if name.as_bytes().starts_with(b".") {
                continue;
            }

            let path = directory.join(name);
            if kind.is_dir() {
                self.adopt_existing(&path, owned)?;
                owned.directories.insert(path);
            } else if kind.is_file() {
                owned.files.insert(path, [hash_of_file(&entry.path())?].into());
            }
        }
        Ok(())
    }

    /// Puts the files that stay into `new`, so that a check finds the directory as it will be.
    fn stage_others(&self, new: &Path, directory: &Path, leaving: &BTreeSet<&Path>) -> io::Result<()> {
        for entry in fs::read_dir(self.root.join(directory))? {
            let name = entry?.file_name();
            let path = directory.join(&name);
            let staged = new.join(&path);
            if name.as_bytes().starts_with(STAGING_PREFIX.as_bytes()) || leaving.contains(&*path) || staged.is_file() {
                continue;
            }

            let full_path = self.root.join(&path);
            let loses_files = leaving.range(&*path..).next().is_some_and(|next| next.starts_with(&path));
            if staged.is_dir() || loses_files {
                self.stage_others(new, &path, leaving)?;
            } else if !name.as_bytes().starts_with(b".") && self.is_directory(&path) && fs::read_dir(&full_path).is_ok()
            {
                fs::create_dir_all(staged)?;
                self.stage_others(new, &path, leaving)?;
            } else {
                // A link such as those in `sites-enabled` must lead to the new file.
                let end = resolve(&full_path);
                let inside = end.strip_prefix(&self.root).ok().filter(|inside| *inside != path);
                fs::create_dir_all(new.join(directory))?;

                // A check that writes must not change a file that is in use.
                let is_small = fs::symlink_metadata(&full_path)
                    .is_ok_and(|found| found.is_file() && found.len() <= COPY_BYTES_MAX);
                if !is_small || fs::copy(&full_path, &staged).is_err() {
                    symlink(inside.map_or(full_path, |inside| new.join(inside)), staged)?;
                }
            }
        }
        Ok(())
    }

    /// Compares a wanted file with what is there. The keys come in order, so a key that is a parent of this one is in
    /// `earlier`.
    fn inspect<'a>(
        &self,
        path: &Path,
        content: &'a [u8],
        owned: &Manifest,
        earlier: &BTreeMap<&Path, Wanted<'_>>,
        permissions: &Permissions,
    ) -> Result<Wanted<'a>, &'static str> {
        let missing = Wanted { content, is_current: false };
        if parents(path).any(|parent| earlier.contains_key(parent)) {
            return Err("another key is a file where this one needs a directory");
        }

        for parent in parents(path) {
            match fs::symlink_metadata(self.root.join(parent)) {
                Ok(found) if found.is_dir() => {}
                // The file of a key that is gone is removed before this one is written.
                Ok(_) if self.is_as_written(parent, owned) => return Ok(missing),
                Ok(_) => return Err("a file or a symbolic link is where it needs a directory"),
                Err(_) => return Ok(missing),
            }
        }

        let full_path = self.root.join(path);
        match fs::symlink_metadata(&full_path) {
            Err(_) => Ok(missing),
            Ok(found) if has_content(&full_path, &found, content) => {
                Ok(Wanted { content, is_current: permissions.has_mode(&found) })
            }
            Ok(found) if found.is_file() && owned.files.contains_key(path) => Ok(missing),
            Ok(found) if found.is_dir() && self.holds_only_own(path, owned) => Ok(missing),
            Ok(_) => {
                Err("this command did not write the file at its path; remove that file so that the key can be written")
            }
        }
    }

    /// Fails if a file could not be moved to this path. A failure halfway through [`Self::install`] would leave old and
    /// new files mixed.
    fn ensure_changeable(&self, path: &Path) -> Result<(), String> {
        let directory = self
            .root
            .join(parents(path).take_while(|parent| self.is_directory(parent)).last().unwrap_or(Path::new("")));
        let device = |path: &Path| fs::metadata(path).map(|found| found.dev()).ok();

        let outcome = match access(&directory, Access::WRITE_OK | Access::EXEC_OK) {
            Ok(()) if device(&directory) != device(&self.root) => Err(Errno::XDEV),
            outcome => outcome,
        };
        outcome.map_err(|errno| failed("change", &self.root.join(path), &errno.into()))
    }

    /// Returns whether a directory and all that it holds were made here.
    fn holds_only_own(&self, directory: &Path, owned: &Manifest) -> bool {
        let is_own = |entry: fs::DirEntry| {
            let path = directory.join(entry.file_name());
            let is_directory = entry.file_type().is_ok_and(|kind| kind.is_dir());
            if is_directory { self.holds_only_own(&path, owned) } else { self.is_as_written(&path, owned) }
        };
        let entries = fs::read_dir(self.root.join(directory));
        owned.directories.contains(directory)
            && entries.is_ok_and(|mut entries| entries.all(|entry| entry.is_ok_and(is_own)))
    }

    /// Returns a preview with the files of all keys.
    fn preview(&self, wanted: &BTreeMap<&Path, Wanted<'_>>, permissions: &Permissions) -> Result<Preview, String> {
        let preview = Preview::create(&self.staging)?;
        for (path, file) in wanted {
            let copy = preview.directory().join(path);
            let written = copy.parent().map_or(Ok(()), fs::create_dir_all).and_then(|()| {
                fs::write(&copy, file.content)?;
                permissions.set_mode(path, &copy)
            });
            written.map_err(|error| failed("write", &copy, &error))?;
        }
        Ok(preview)
    }

    /// Removes the files whose keys are gone, and moves the changed files into place.
    fn install(
        &self,
        wanted: &BTreeMap<&Path, Wanted<'_>>,
        gone: &[&Path],
        mut owned: Manifest,
        permissions: &Permissions,
    ) -> Result<(), String> {
        let changed = || wanted.iter().filter(|(_, file)| !file.is_current).map(|(path, _)| *path);

        // All files are written before the first one moves, so that a full disk changes none.
        let (new, mounts) = (&self.staging.clear()?, Mounts::read());
        let mut staged = BTreeMap::new();
        for path in changed().filter(|path| !mounts.has_file(&self.root.join(path))) {
            let file = new.join(staged.len().to_string());
            let written = permissions.write(&self.staging, path, &file, wanted[path].content);
            written.map_err(|error| failed("write", &self.root.join(path), &error))?;
            staged.insert(path, file);
        }

        // The manifest lists a path before it is created. Otherwise a crash could leave a file that the next process
        // treats as foreign.
        for path in changed() {
            owned.files.entry(path.to_owned()).or_default().insert(hash_of(wanted[path].content));
            owned.directories.extend(parents(path).filter(|parent| !self.is_directory(parent)).map(Path::to_owned));
        }
        self.write_manifest(&owned)?;
        self.staging.begin_change()?;

        for path in gone {
            self.remove(path, &owned)?;
            owned.files.remove(*path);
        }

        // A directory is removed after those below it. A directory that is not empty stays.
        let needed: BTreeSet<&Path> = wanted.keys().flat_map(|path| parents(path)).collect();
        let unneeded: Vec<PathBuf> =
            owned.directories.iter().rev().filter(|path| !needed.contains(path.as_path())).cloned().collect();
        let mode = |path: &Path| fs::metadata(path).map_or(0, |found| found.mode() & 0o777);
        for directory in unneeded {
            // A directory also stays if recreating it would open it to more users, unless a file needs its path.
            let full_path = self.root.join(&directory);
            let stays =
                mode(new) & !mode(&full_path) != 0 && !directory.ancestors().any(|path| wanted.contains_key(path));
            if !self.is_directory(&directory) || (!stays && fs::remove_dir(full_path).is_ok()) {
                owned.directories.remove(&directory);
            }
        }

        for path in changed() {
            let full_path = self.root.join(path);
            self.create_parents(path)?;
            let replaced = match staged.get(path) {
                Some(file) => fs::rename(file, &full_path),
                None => permissions.overwrite(&full_path, wanted[path].content),
            };
            replaced.map_err(|error| failed("replace", &full_path, &error))?;
            report("wrote", &full_path);
            owned.files.insert(path.to_owned(), [hash_of(wanted[path].content)].into());
        }
        self.write_manifest(&owned)?;
        self.staging.clear().map(drop)
    }

    /// Returns whether a path leads to a file that holds what was written there. Only such a file may be removed.
    fn is_as_written(&self, path: &Path, owned: &Manifest) -> bool {
        let Some(hashes) = owned.files.get(path) else { return false };
        let full_path = self.root.join(path);
        let is_inside = path.parent().is_none_or(|parent| self.is_directory(parent));
        let is_file = is_inside && fs::symlink_metadata(&full_path).is_ok_and(|found| found.is_file());
        is_file && hash_of_file(&full_path).is_ok_and(|hash| hashes.contains(&hash))
    }

    fn remove(&self, path: &Path, owned: &Manifest) -> Result<(), String> {
        if self.is_as_written(path, owned) {
            let full_path = self.root.join(path);
            fs::remove_file(&full_path).map_err(|error| failed("remove", &full_path, &error))?;
            report("removed", &full_path);
        }
        Ok(())
    }

    fn create_parents(&self, path: &Path) -> Result<(), String> {
        // This fails where a symbolic link has appeared since the inspection.
        for parent in parents(path).filter(|parent| !self.is_directory(parent)) {
            let full_path = self.root.join(parent);
            fs::create_dir(&full_path).map_err(|error| failed("create", &full_path, &error))?;
        }
        Ok(())
    }

    /// Returns whether a path leads to a directory without passing a symbolic link.
    fn is_directory(&self, path: &Path) -> bool {
        path.ancestors().all(|part| fs::symlink_metadata(self.root.join(part)).is_ok_and(|found| found.is_dir()))
    }

    fn read_manifest(&self) -> Result<Manifest, String> {
        let list = self.staging.state_file(MANIFEST);
        let bytes = match fs::read(&list) {
            Err(error) if error.kind() == ErrorKind::NotFound => Vec::new(),
            read => read.map_err(|error| failed("read", &list, &error))?,
        };

        let mut owned = Manifest::default();
        for entry in bytes.split(|&byte| byte == 0) {
            let mut parts = entry.splitn(2, |&byte| byte == b' ');
            let (Some(hash), Some(Ok(path))) = (parts.next(), parts.next().map(path_of)) else { continue };
            match String::from_utf8_lossy(hash).into_owned() {
                hash if hash == DIRECTORY => owned.directories.insert(path.to_owned()),
                hash => owned.files.entry(path.to_owned()).or_default().insert(hash),
            };
        }
        Ok(owned)
    }

    fn write_manifest(&self, owned: &Manifest) -> Result<(), String> {
        let files = owned.files.iter().flat_map(|(path, hashes)| hashes.iter().map(move |hash| (hash.as_str(), path)));
        let entries = files.chain(owned.directories.iter().map(|path| (DIRECTORY, path)));
        let parts = entries.flat_map(|(hash, path)| [hash.as_bytes(), b" ", path.as_os_str().as_bytes(), b"\0"]);
        let bytes: Vec<u8> = parts.flatten().copied().collect();
        self.staging.write_state_file(MANIFEST, &bytes)
    }
}

/// Returns the path that a key names below the directory.
fn path_of(key: &[u8]) -> Result<&Path, &'static str> {
    for name in key.split(|&byte| byte == b'/') {
        if matches!(name, b"" | b"." | b"..") || name.contains(&0) {
            return Err("a part of it is empty, \".\" or \"..\", or has a zero byte");
        }
        if name.len() > NAME_BYTES_MAX || key.len() > PATH_BYTES_MAX {
            return Err("it is too long for a path");
        }
        if name.starts_with(STAGING_PREFIX.as_bytes()) {
            return Err("this command needs that name itself");
        }
    }
    Ok(Path::new(OsStr::from_bytes(key)))
}

/// Returns the directories above a relative path, from the top down.
fn parents(path: &Path) -> impl Iterator<Item = &Path> {
    let upwards: Vec<&Path> = path.ancestors().skip(1).filter(|parent| !parent.as_os_str().is_empty()).collect();
    upwards.into_iter().rev()
}
