//! Manages generations. A generation is a directory with a whole state of the store, and one generation is current.
//!
//! This module names the directories and decides when each may be removed. It does not interpret checkpoints. Invariants:
//! `CURRENT` names a directory that is durable. Every generation but the first has a checkpoint from its beginning.

use super::framed::{self, Kind};
use super::snapshot::{Received, SnapshotSink};
use crate::error::DiskError;
use crate::meta::feature_level::FeatureLevel;
use crate::storage::disk::{Disk, is_removed};
use crate::storage::revlog::SegmentSet;
use prost::Message;
use quorate_proto::quoratepb::Checkpoint;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

const CURRENT: &str = "CURRENT";
const CURRENT_KIND: Kind = Kind { magic: *b"QCUR", version: 1 };
const CHECKPOINT: &str = "CHECKPOINT";
/// A second copy of the checkpoint, in case the disk loses the first.
const CHECKPOINT_COPY: &str = "CHECKPOINT.copy";
/// Version 1 has the same body, and is only read.
const CHECKPOINT_KIND: Kind = Kind { magic: *b"QCKP", version: 2 };
const FIRST_GENERATION: u64 = 1;

/// The store's directory: `CURRENT` names the generation in use, each generation is a directory with its segments and its
/// checkpoint. A snapshot from another member is written as a new generation and becomes current by one rename.
pub struct StoreDirectory {
    disk: Arc<dyn Disk>,
    root: String,
    generation: u64,
    /// The generation of the next snapshot. No number is reused, so an abandoned sink cannot disturb a later one.
    next_generation: AtomicU64,
    /// Files of older generations may be left, because they were open when the rest was removed.
    has_leftovers: AtomicBool,
    has_failed: bool,
    /// The redundant files that were damaged or missing when the directory was opened.
    damaged: Vec<DiskError>,
}

fn directory_name(generation: u64) -> String {
    format!("{generation:08}")
}

/// The generation of a directory name, if it is one.
fn generation_of(name: &str) -> Option<u64> {
    name.parse().ok().filter(|&generation| directory_name(generation) == name)
}

/// Replaces the checkpoint of a generation, and then its copy. The segments it names are synced already. Durable when it
/// returns.
pub(crate) fn replace_checkpoint(disk: &dyn Disk, directory: &str, checkpoint: &Checkpoint) -> Result<(), DiskError> {
    let put_body = |bytes: &mut Vec<u8>| checkpoint.encode(bytes).expect("a vector grows as needed");
    let contents = framed::encode(CHECKPOINT_KIND, checkpoint.encoded_len(), put_body);
    framed::replace(disk, directory, CHECKPOINT, &contents)?;
    framed::replace(disk, directory, CHECKPOINT_COPY, &contents)
}

fn replace_current(disk: &dyn Disk, root: &str, generation: u64) -> Result<(), DiskError> {
    let contents = framed::encode(CURRENT_KIND, size_of::<u64>(), |bytes| bytes.extend(generation.to_le_bytes()));
    framed::replace(disk, root, CURRENT, &contents)
}

/// Reads the checkpoint from one of its two files.
fn read_checkpoint(disk: &dyn Disk, directory: &str, name: &str) -> Result<Option<Checkpoint>, DiskError> {
    let path = format!("{directory}/{name}");
    let Some(body) = framed::read(disk, &path, CHECKPOINT_KIND)? else { return Ok(None) };
    match Checkpoint::decode(&body[..]) {
        Ok(Checkpoint { feature_level: found, .. }) if FeatureLevel(found) > FeatureLevel::NEWEST => {
            let path = format!("the feature level in {path}");
            Err(DiskError::Version { path, found, supported: FeatureLevel::NEWEST.0 })
        }
        Ok(checkpoint) => Ok(Some(checkpoint)),
        Err(error) => Err(DiskError::corrupt(path, 0, format!("a body that is no checkpoint: {error}"))),
    }
}

/// Reads the checkpoint of a generation. If it must fall back to the copy, it adds the reason to `damaged`.
fn find_checkpoint(
    disk: &dyn Disk,
    directory: &str,
    damaged: &mut Vec<DiskError>,
) -> Result<Option<Checkpoint>, DiskError> {
    let first = read_checkpoint(disk, directory, CHECKPOINT);
    if !matches!(first, Ok(None) | Err(DiskError::Corrupt { .. })) {
        return first;
    }
    match read_checkpoint(disk, directory, CHECKPOINT_COPY) {
        Ok(Some(copy)) => {
            damaged.push(first.err().unwrap_or_else(|| missing_checkpoint(directory)));
            Ok(Some(copy))
        }
        _ => first,
    }
}

/// Returns the error for a generation that has lost its checkpoint.
pub(super) fn missing_checkpoint(directory: &str) -> DiskError {
    DiskError::corrupt(format!("{directory}/{CHECKPOINT}"), 0, "the file is missing")
}

impl StoreDirectory {
    /// Opens the directory (creating it when absent), finds the current generation and its checkpoint, removes leftovers.
    ///
    /// No checkpoint means that none was ever written: the store is new.
    pub fn open(disk: Arc<dyn Disk>, root: &str) -> Result<(Self, Option<Checkpoint>), DiskError> {
        disk.create_directory(root).map_err(|error| DiskError::io(root, error))?;
        // A process crash can leave renames unsynced. They must be durable before the files that they replaced are removed.
        disk.sync_dir(root).map_err(|error| DiskError::io(root, error))?;
        let current_path = format!("{root}/{CURRENT}");
        let mut damaged = Vec::new();
        let generation = match read_current(&*disk, &current_path) {
            Ok(Some(generation)) => generation,
            Err(error) if !matches!(error, DiskError::Corrupt { .. }) => return Err(error),
            lost => match only_generation(&*disk, root)? {
                Some(generation) => {
                    let missing = || DiskError::corrupt(&current_path, 0, "the file is missing");
                    damaged.push(lost.err().unwrap_or_else(missing));
                    generation
                }
                None => {
                    lost?;
                    begin(&*disk, root)?;
                    FIRST_GENERATION
                }
            },
        };
        let directories = disk.list_directories(root).map_err(|error| DiskError::io(root, error))?;
        let directory = format!("{root}/{}", directory_name(generation));
        if !directories.contains(&directory_name(generation)) {
            return Err(DiskError::corrupt(directory, 0, "CURRENT names this directory, and it is not there"));
        }
        disk.sync_dir(&directory).map_err(|error| DiskError::io(&directory, error))?;
        let checkpoint = find_checkpoint(&*disk, &directory, &mut damaged)?;
        if checkpoint.is_none() && generation != FIRST_GENERATION {
            return Err(missing_checkpoint(&directory));
        }
        let mut store_dir = Self {
            disk,
            root: root.to_string(),
            generation,
            next_generation: AtomicU64::default(),
            has_leftovers: AtomicBool::default(),
            has_failed: false,
            damaged,
        };
        store_dir.remove_other_generations()?;
        // A snapshot needs an empty directory, so skip the generations that could not be removed.
        store_dir.next_generation = AtomicU64::new(store_dir.generations()?.into_iter().fold(generation, u64::max) + 1);
        store_dir.remove_file(&format!("{root}/{}", framed::temporary_name(CURRENT)))?;
        for name in [CHECKPOINT, CHECKPOINT_COPY] {
            store_dir.remove_file(&format!("{directory}/{}", framed::temporary_name(name)))?;
        }
        Ok((store_dir, checkpoint))
    }

    /// The directory of the current generation, where the revision log lives.
    pub fn directory(&self) -> String {
        format!("{}/{}", self.root, directory_name(self.generation))
    }

    /// Fails if the store has segments but no checkpoint, because a member writes a checkpoint before anything else.
    pub(crate) fn ensure_new(&self) -> Result<(), DiskError> {
        let directory = self.directory();
        let files = self.disk.list(&directory).map_err(|error| DiskError::io(&directory, error))?;
        match files.iter().any(|file| file.ends_with(".seg")) {
            true => Err(missing_checkpoint(&directory)),
            false => Ok(()),
        }
    }

    /// Returns the redundant files that were damaged or missing when the directory was opened. Later calls return nothing.
    pub fn take_damaged(&mut self) -> Vec<DiskError> {
        std::mem::take(&mut self.damaged)
    }

    /// Rewrites `CURRENT`, the file that names the generation in use.
    pub fn write_current(&mut self) -> Result<(), DiskError> {
        self.guarded(|store_dir| replace_current(&*store_dir.disk, &store_dir.root, store_dir.generation))
    }

    /// Fails if the copy of the checkpoint is corrupt. A missing copy, or a copy of the previous checkpoint, is no error.
    pub(super) fn verify_copy(&self) -> Result<(), DiskError> {
        read_checkpoint(&*self.disk, &self.directory(), CHECKPOINT_COPY).map(drop)
    }

    /// Replaces the checkpoint, durably; after an error nothing more is written.
    pub fn write_checkpoint(&mut self, checkpoint: &Checkpoint) -> Result<(), DiskError> {
        self.guarded(|store_dir| replace_checkpoint(&*store_dir.disk, &store_dir.directory(), checkpoint))
    }

    /// Begins to receive a snapshot as a new generation, and removes any unfinished earlier one. `own` holds the segments in
    /// use, which the sender may leave out. If `is_sound` is false, the store has known damage, and its segments are
    /// verified before they are reused.
    pub fn receive(&self, own: Arc<SegmentSet>, is_sound: bool) -> Result<SnapshotSink, DiskError> {
        self.remove_other_generations()?;
        let generation = self.next_generation.fetch_add(1, Ordering::Relaxed);
        let directory = format!("{}/{}", self.root, directory_name(generation));
        self.disk.create_directory(&directory).map_err(|error| DiskError::io(&directory, error))?;
        Ok(SnapshotSink::new(self.disk.clone(), directory, own, is_sound))
    }

    /// Durably makes a received generation the current one. Removes the old generation's files, except open files that cannot
    /// be removed yet.
    ///
    /// A generation that a later `receive` removed is refused, and nothing changes.
    pub fn promote(&mut self, received: &Received) -> Result<(), DiskError> {
        let refused = |what: &str| DiskError::corrupt(&received.directory, 0, what);
        let name = received.directory.strip_prefix(&self.root).and_then(|rest| rest.strip_prefix('/'));
        let Some(generation) = name.and_then(generation_of).filter(|&generation| generation > self.generation) else {
            return Err(refused("a directory that is no newer generation of this store"));
        };
        // On a file system where open files keep their directory alive, an abandoned sink can still write into the remains of
        // its generation.
        if generation + 1 != self.next_generation.load(Ordering::Relaxed) {
            return Err(refused("a generation that was given up for a later one"));
        }
        if read_checkpoint(&*self.disk, &received.directory, CHECKPOINT)?.as_ref() != Some(&received.checkpoint) {
            return Err(refused("a received generation without its checkpoint"));
        }
        self.guarded(|store_dir| {
            replace_current(&*store_dir.disk, &store_dir.root, generation)?;
            store_dir.generation = generation;
            store_dir.remove_other_generations()
        })
    }

    /// Records that a checkpoint written outside this type has failed. All later writes are refused.
    pub(crate) fn fail(&mut self) {
        self.has_failed = true;
    }

    fn guarded<T>(&mut self, operation: impl FnOnce(&mut Self) -> Result<T, DiskError>) -> Result<T, DiskError> {
        if self.has_failed {
            let source = io::Error::other("nothing more is written after the disk failed");
            return Err(DiskError::io(&self.root, source));
        }
        let outcome = operation(self);
        self.has_failed = outcome.is_err();
        outcome
    }

    /// The generations that have a directory.
    fn generations(&self) -> Result<Vec<u64>, DiskError> {
        let directories = self.disk.list_directories(&self.root).map_err(|error| DiskError::io(&self.root, error))?;
        Ok(directories.iter().filter_map(|name| generation_of(name)).collect())
    }

    /// Removes the leftover files of older generations that are no longer open. Does no I/O if there are no leftovers.
    pub(crate) fn remove_leftovers(&self) -> Result<(), DiskError> {
        if !self.has_leftovers.load(Ordering::Relaxed) {
            return Ok(());
        }
        // A newer generation is a snapshot that is arriving.
        match self.remove_generations(|generation| generation < self.generation) {
            // The next checkpoint tries again.
            Err(DiskError::Io { cause, .. }) if cause.kind() == io::ErrorKind::ResourceBusy => Ok(()),
            removed => removed,
        }
    }

    pub(crate) fn remove_other_generations(&self) -> Result<(), DiskError> {
        self.remove_generations(|generation| generation != self.generation)
    }

    fn remove_generations(&self, is_over: impl Fn(u64) -> bool) -> Result<(), DiskError> {
        let mut has_leftovers = false;
        for generation in self.generations()?.into_iter().filter(|&generation| is_over(generation)) {
            has_leftovers |= !self.remove_generation(generation)?;
        }
        self.has_leftovers.store(has_leftovers, Ordering::Relaxed);
        Ok(())
    }

    /// Removes a generation. Returns `false` if some of its files are open and must be removed later.
    ///
    /// The checkpoint is removed first, and durably, so that a partly removed generation cannot be mistaken for a complete
    /// one.
    fn remove_generation(&self, generation: u64) -> Result<bool, DiskError> {
        let directory = format!("{}/{}", self.root, directory_name(generation));
        let files = self.disk.list(&directory).map_err(|error| DiskError::io(&directory, error))?;
        let checkpoints =
            [CHECKPOINT, CHECKPOINT_COPY].into_iter().filter(|name| files.iter().any(|file| file == name));
        let mut had_checkpoint = false;
        for name in checkpoints {
            had_checkpoint = true;
            if !self.remove_file(&format!("{directory}/{name}"))? {
                return Ok(false);
            }
        }
        if had_checkpoint {
            self.disk.sync_dir(&directory).map_err(|error| DiskError::io(&directory, error))?;
        }
        is_removed(&directory, self.disk.remove_directory(&directory))
    }

    /// Removes a file if it exists. Returns `false` if the file is open and must be removed later.
    fn remove_file(&self, path: &str) -> Result<bool, DiskError> {
        is_removed(path, self.disk.remove(path))
    }
}

fn read_current(disk: &dyn Disk, path: &str) -> Result<Option<u64>, DiskError> {
    let Some(body) = framed::read(disk, path, CURRENT_KIND)? else { return Ok(None) };
    match <[u8; 8]>::try_from(&body[..]) {
        Ok(number) => Ok(Some(u64::from_le_bytes(number))),
        Err(_) => Err(DiskError::corrupt(path, 8, format!("a body of {} bytes, expected 8", body.len()))),
    }
}

/// Returns the only generation with an intact checkpoint. Two such generations exist from the arrival of a snapshot until the
/// old generation is removed.
fn only_generation(disk: &dyn Disk, root: &str) -> Result<Option<u64>, DiskError> {
    let directories = disk.list_directories(root).map_err(|error| DiskError::io(root, error))?;
    let mut whole = directories.iter().filter_map(|name| generation_of(name)).filter(|&generation| {
        let directory = format!("{root}/{}", directory_name(generation));
        matches!(find_checkpoint(disk, &directory, &mut Vec::new()), Ok(Some(_)))
    });
    let first = whole.next();
    Ok(first.filter(|_| whole.next().is_none()))
}

/// Makes the first generation. `CURRENT` exists from before the first checkpoint on, so a checkpoint without it means
/// that it was lost.
fn begin(disk: &dyn Disk, root: &str) -> Result<(), DiskError> {
    for name in disk.list_directories(root).map_err(|error| DiskError::io(root, error))? {
        let directory = format!("{root}/{name}");
        let files = disk.list(&directory).map_err(|error| DiskError::io(&directory, error))?;
        if generation_of(&name).is_some()
            && files.iter().any(|file| [CHECKPOINT, CHECKPOINT_COPY].contains(&file.as_str()))
        {
            let what = format!("no file, though {directory} holds a checkpoint");
            return Err(DiskError::corrupt(format!("{root}/{CURRENT}"), 0, what));
        }
    }
    let directory = format!("{root}/{}", directory_name(FIRST_GENERATION));
    disk.create_directory(&directory).map_err(|error| DiskError::io(&directory, error))?;
    replace_current(disk, root, FIRST_GENERATION)
}
