//! File operations relative to an open directory. Its path can lead elsewhere at any moment, but its descriptor cannot.

use rustix::fs::{self, AtFlags, CWD, Mode, OFlags, Stat};
use rustix::io::retry_on_intr;
use std::fs::File;
use std::io::{self, ErrorKind, Write};
use std::os::fd::{AsFd, OwnedFd};
use std::path::Path;

/// An open directory. Names are relative to it, and may have several parts.
pub(super) struct Handle {
    descriptor: OwnedFd,
    pub(super) identity: Identity,
}

/// The device and the inode of a directory.
pub(super) type Identity = (u64, u64);

fn open_at(directory: impl AsFd, path: &Path, flags: OFlags) -> io::Result<OwnedFd> {
    Ok(retry_on_intr(|| fs::openat(&directory, path, flags | OFlags::CLOEXEC, Mode::from(0o666)))?)
}

impl Handle {
    pub(super) fn open(path: &Path) -> io::Result<Self> {
        let descriptor = open_at(CWD, path, OFlags::DIRECTORY)?;
        let Stat { st_dev, st_ino, .. } = fs::fstat(&descriptor)?;
        Ok(Self { descriptor, identity: (st_dev, st_ino) })
    }

    pub(super) fn open_file(&self, name: &str) -> io::Result<File> {
        open_at(&self.descriptor, name.as_ref(), OFlags::RDONLY).map(File::from)
    }

    pub(super) fn names_in(&self, directory: &str) -> io::Result<Vec<String>> {
        let entries = fs::Dir::new(open_at(&self.descriptor, directory.as_ref(), OFlags::DIRECTORY)?)?;
        let names = entries.map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned()));
        names.filter(|name| !matches!(name.as_deref(), Ok("." | ".."))).collect()
    }

    pub(super) fn stat(&self, name: &str) -> io::Result<Stat> {
        Ok(fs::statat(&self.descriptor, name, AtFlags::empty())?)
    }

    pub(super) fn is_link(&self, name: &str) -> bool {
        fs::readlinkat(&self.descriptor, name, Vec::new()).is_ok()
    }

    pub(super) fn remove_file(&self, name: &str) -> io::Result<()> {
        Ok(fs::unlinkat(&self.descriptor, name, AtFlags::empty())?)
    }

    pub(super) fn remove_directory(&self, name: &str) -> io::Result<()> {
        Ok(fs::unlinkat(&self.descriptor, name, AtFlags::REMOVEDIR)?)
    }

    /// Creates a directory durably, unless it exists.
    pub(super) fn create_directory(&self, name: &str, mode: u32) -> io::Result<()> {
        match fs::mkdirat(&self.descriptor, name, Mode::from(mode)) {
            Ok(()) => self.sync_parent(name),
            Err(rustix::io::Errno::EXIST) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }

    fn sync_parent(&self, name: &str) -> io::Result<()> {
        self.open_file(name.rsplit_once('/').map_or(".", |(parent, _)| parent))?.sync_all()
    }

    /// Begins a file under its name with the first free suffix `#N`, by which pruning knows what a killed writer has left.
    pub(super) fn stage(self, name: &str) -> io::Result<StagedFile> {
        let mut number = 1_u64;
        loop {
            let staged = format!("{name}#{number}");
            match open_at(&self.descriptor, staged.as_ref(), OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL) {
                Err(error) if error.kind() == ErrorKind::AlreadyExists => number += 1,
                opened => {
                    let file = opened?.into();
                    let staged = StagedName { directory: self, name: Some(staged) };
                    return Ok(StagedFile { file, staged, name: name.to_owned() });
                }
            }
        }
    }
}

/// A file that appears under its name when it is complete and synced.
pub(super) struct StagedFile {
    file: File,
    staged: StagedName,
    name: String,
}

/// Removes a staged file that was not renamed.
struct StagedName {
    directory: Handle,
    name: Option<String>,
}

impl StagedFile {
    pub(super) fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.file.write_all(bytes)
    }

    pub(super) fn finish(self) -> io::Result<()> {
        let Self { file, mut staged, name } = self;
        file.sync_all()?;
        // Some network file systems report a failed write only here.
        nix::unistd::close(file)?;

        let (directory, from) =
            (&staged.directory.descriptor, staged.name.as_deref().expect("a file is finished once"));
        fs::renameat(directory, from, directory, &name)?;
        // Another writer may take the staged name from now on.
        staged.name = None;
        staged.directory.sync_parent(&name)
    }
}

impl Drop for StagedName {
    fn drop(&mut self) {
        if let Some(name) = &self.name {
            // What cannot be removed now is left to pruning.
            let _ = self.directory.remove_file(name);
        }
    }
}
