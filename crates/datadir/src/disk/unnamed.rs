//! A disk whose files have names only in this process. The system frees them when the process ends, even if it is killed.

use super::{Durability, RealDisk};
use quorate_store::storage::disk::{Disk, DiskFile};
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// A directory has no file, and its path ends with a slash.
type Files = BTreeMap<String, Option<Arc<dyn DiskFile>>>;

/// Files in the temporary directory, by their paths on this disk.
#[derive(Default)]
pub struct UnnamedDisk(Mutex<Files>);

impl UnnamedDisk {
    fn files(&self) -> MutexGuard<'_, Files> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the names that `name` takes from the paths below a directory.
    fn names(&self, directory: &str, name: fn(&str) -> Option<&str>) -> Vec<String> {
        let files = self.files();
        let names: BTreeSet<&str> = files.keys().filter_map(|path| name(below(path, directory)?)).collect();
        names.into_iter().map(str::to_owned).collect()
    }
}

/// Returns the rest of a path that lies below `directory`.
fn below<'a>(path: &'a str, directory: &str) -> Option<&'a str> {
    if directory.is_empty() { Some(path) } else { path.strip_prefix(directory)?.strip_prefix('/') }
}

impl Disk for UnnamedDisk {
    fn create(&self, path: &str) -> io::Result<Arc<dyn DiskFile>> {
        let file = RealDisk::new("", Durability::Unsynced).opened(tempfile::tempfile()?)?;
        self.files().insert(path.to_owned(), Some(file.clone()));
        Ok(file)
    }
    fn open(&self, path: &str) -> io::Result<Arc<dyn DiskFile>> {
        self.files().get(path).cloned().flatten().ok_or_else(|| io::ErrorKind::NotFound.into())
    }
    fn list(&self, directory: &str) -> io::Result<Vec<String>> {
        Ok(self.names(directory, |rest| (!rest.is_empty() && !rest.contains('/')).then_some(rest)))
    }
    fn list_directories(&self, directory: &str) -> io::Result<Vec<String>> {
        Ok(self.names(directory, |rest| Some(rest.split_once('/')?.0)))
    }
    fn create_directory(&self, directory: &str) -> io::Result<()> {
        self.files().insert(format!("{directory}/"), None);
        Ok(())
    }
    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        let mut files = self.files();
        let file = files.remove(from).ok_or(io::ErrorKind::NotFound)?;
        files.insert(to.to_owned(), file);
        Ok(())
    }
    fn link(&self, from: &str, to: &str) -> io::Result<()> {
        let file = self.open(from)?;
        self.files().insert(to.to_owned(), Some(file));
        Ok(())
    }
    fn remove(&self, path: &str) -> io::Result<()> {
        self.files().remove(path).map(drop).ok_or_else(|| io::ErrorKind::NotFound.into())
    }
    fn remove_directory(&self, directory: &str) -> io::Result<()> {
        self.files().retain(|path, _| below(path, directory).is_none());
        Ok(())
    }
    fn sync_dir(&self, _directory: &str) -> io::Result<()> {
        Ok(())
    }
    fn free_bytes(&self) -> Option<u64> {
        super::free_bytes(&std::env::temp_dir())
    }
}
