//! Generations: whole states of the store, each in a folder, one of them current.
//!
//! Owns the names below the root and when each may go. Does not own what a checkpoint means. Invariant: `CURRENT` names
//! a folder that is durable; every generation but the first has had a checkpoint from its beginning.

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
/// The same once more, for a disk that loses the first.
const CHECKPOINT_COPY: &str = "CHECKPOINT.copy";
/// Version 2 has the same body. It keeps releases that do not know feature levels from opening a store that has one.
const CHECKPOINT_KIND: Kind = Kind { magic: *b"QCKP", version: 2 };
const FIRST_GENERATION: u64 = 1;

/// The store's folder: `CURRENT` names the generation in use, each generation is a folder with its segments and its
/// checkpoint. A snapshot from another member is written as a new generation and becomes current by one rename.
pub struct StoreFolder {
    disk: Arc<dyn Disk>,
    root: String,
    generation: u64,
    /// The next snapshot's generation. A number is used once, so that a sink that was given up disturbs no later one.
    next_generation: AtomicU64,
    /// Files of older generations may be left, because they were open when the rest was removed.
    has_leftovers: AtomicBool,
    has_failed: bool,
    /// Files that were damaged or missing when this was opened, and did not have to be whole.
    damaged: Vec<DiskError>,
}

fn folder_name(generation: u64) -> String {
    format!("{generation:08}")
}

/// The generation of a folder name, if it is one.
fn generation_of(name: &str) -> Option<u64> {
    name.parse().ok().filter(|&generation| folder_name(generation) == name)
}

/// Replaces the checkpoint of a generation, and then its copy. The segments it names are synced already. Durable when it
/// returns.
pub(crate) fn replace_checkpoint(disk: &dyn Disk, folder: &str, checkpoint: &Checkpoint) -> Result<(), DiskError> {
    let body = checkpoint.encode_to_vec();
    let has_level = FeatureLevel(checkpoint.feature_level) > FeatureLevel::BASE;
    let kind = if has_level { CHECKPOINT_KIND } else { Kind { version: 1, ..CHECKPOINT_KIND } };
    framed::replace(disk, folder, CHECKPOINT, kind, &body)?;
    framed::replace(disk, folder, CHECKPOINT_COPY, kind, &body)
}

/// The checkpoint in one of the two files.
fn read_checkpoint(disk: &dyn Disk, folder: &str, name: &str) -> Result<Option<Checkpoint>, DiskError> {
    let path = format!("{folder}/{name}");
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

/// The checkpoint of a generation, from its copy if need be: then `damaged` says why.
fn find_checkpoint(
    disk: &dyn Disk,
    folder: &str,
    damaged: &mut Vec<DiskError>,
) -> Result<Option<Checkpoint>, DiskError> {
    let first = read_checkpoint(disk, folder, CHECKPOINT);
    if !matches!(first, Ok(None) | Err(DiskError::Corrupt { .. })) {
        return first;
    }
    match read_checkpoint(disk, folder, CHECKPOINT_COPY) {
        Ok(Some(copy)) => {
            damaged.push(first.err().unwrap_or_else(|| missing_checkpoint(folder)));
            Ok(Some(copy))
        }
        _ => first,
    }
}

/// What is wrong with a generation that had a checkpoint.
pub(super) fn missing_checkpoint(folder: &str) -> DiskError {
    DiskError::corrupt(format!("{folder}/{CHECKPOINT}"), 0, "the file is missing")
}

impl StoreFolder {
    /// Opens the folder (creating it when absent), finds the current generation and its checkpoint, removes leftovers.
    ///
    /// No checkpoint means that none was ever written: the store is new.
    pub fn open(disk: Arc<dyn Disk>, root: &str) -> Result<(Self, Option<Checkpoint>), DiskError> {
        disk.create_folder(root).map_err(|error| DiskError::io(root, error))?;
        // Names that an end of the process alone left undurable must not go back once what they replaced is removed.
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
        let folders = disk.list_folders(root).map_err(|error| DiskError::io(root, error))?;
        let folder = format!("{root}/{}", folder_name(generation));
        if !folders.contains(&folder_name(generation)) {
            return Err(DiskError::corrupt(folder, 0, "CURRENT names this folder, and it is not there"));
        }
        disk.sync_dir(&folder).map_err(|error| DiskError::io(&folder, error))?;
        let checkpoint = find_checkpoint(&*disk, &folder, &mut damaged)?;
        if checkpoint.is_none() && generation != FIRST_GENERATION {
            return Err(missing_checkpoint(&folder));
        }
        let mut home = Self {
            disk,
            root: root.to_string(),
            generation,
            next_generation: AtomicU64::default(),
            has_leftovers: AtomicBool::default(),
            has_failed: false,
            damaged,
        };
        home.remove_other_generations()?;
        // A snapshot needs an empty folder, and what could not be removed is still there.
        home.next_generation = AtomicU64::new(home.generations()?.into_iter().fold(generation, u64::max) + 1);
        home.remove_file(&format!("{root}/{}", framed::aside(CURRENT)))?;
        for name in [CHECKPOINT, CHECKPOINT_COPY] {
            home.remove_file(&format!("{folder}/{}", framed::aside(name)))?;
        }
        Ok((home, checkpoint))
    }

    /// The folder of the current generation, where the revision log lives.
    pub fn folder(&self) -> String {
        format!("{}/{}", self.root, folder_name(self.generation))
    }

    /// The error of a store that has segments though it never had a checkpoint: members write one before anything else.
    pub(crate) fn ensure_new(&self) -> Result<(), DiskError> {
        let folder = self.folder();
        let files = self.disk.list(&folder).map_err(|error| DiskError::io(&folder, error))?;
        match files.iter().any(|file| file.ends_with(".seg")) {
            true => Err(missing_checkpoint(&folder)),
            false => Ok(()),
        }
    }

    /// What was damaged or missing when this was opened, and did not have to be whole; told once.
    pub fn take_damaged(&mut self) -> Vec<DiskError> {
        std::mem::take(&mut self.damaged)
    }

    /// Writes anew which generation is in use.
    pub fn write_current(&mut self) -> Result<(), DiskError> {
        self.guarded(|home| {
            framed::replace(&*home.disk, &home.root, CURRENT, CURRENT_KIND, &home.generation.to_le_bytes())
        })
    }

    /// The error of a broken copy of the checkpoint. It may be missing, or that of the checkpoint before.
    pub(super) fn verify_copy(&self) -> Result<(), DiskError> {
        read_checkpoint(&*self.disk, &self.folder(), CHECKPOINT_COPY).map(drop)
    }

    /// Replaces the checkpoint, durably; after an error nothing more is written.
    pub fn write_checkpoint(&mut self, checkpoint: &Checkpoint) -> Result<(), DiskError> {
        self.guarded(|home| replace_checkpoint(&*home.disk, &home.folder(), checkpoint))
    }

    /// Begins to receive a snapshot as a new generation; one at a time, an older unfinished one is removed. `own`: the segments
    /// in use, of which parts need not be sent. `is_sound`: nothing was found broken in them; otherwise what of them becomes part
    /// of the new generation is read and verified first.
    pub fn receive(&self, own: Arc<SegmentSet>, is_sound: bool) -> Result<SnapshotSink, DiskError> {
        self.remove_other_generations()?;
        let generation = self.next_generation.fetch_add(1, Ordering::Relaxed);
        let folder = format!("{}/{}", self.root, folder_name(generation));
        self.disk.create_folder(&folder).map_err(|error| DiskError::io(&folder, error))?;
        Ok(SnapshotSink::new(self.disk.clone(), folder, own, is_sound))
    }

    /// Makes a received generation the current one; the old one's files are removed, but for those that are open and cannot be removed
    /// yet. Durable when it returns.
    ///
    /// A generation that a later `receive` removed is refused, and nothing changes.
    pub fn promote(&mut self, received: &Received) -> Result<(), DiskError> {
        let refused = |what: &str| DiskError::corrupt(&received.folder, 0, what);
        let name = received.folder.strip_prefix(&self.root).and_then(|rest| rest.strip_prefix('/'));
        let Some(generation) = name.and_then(generation_of).filter(|&generation| generation > self.generation) else {
            return Err(refused("a folder that is no newer generation of this store"));
        };
        // Where open files keep their folder, a sink that was given up can go on writing into what is left of its own.
        if generation + 1 != self.next_generation.load(Ordering::Relaxed) {
            return Err(refused("a generation that was given up for a later one"));
        }
        if read_checkpoint(&*self.disk, &received.folder, CHECKPOINT)?.as_ref() != Some(&received.checkpoint) {
            return Err(refused("a received generation without its checkpoint"));
        }
        self.guarded(|home| {
            let body = generation.to_le_bytes();
            framed::replace(&*home.disk, &home.root, CURRENT, CURRENT_KIND, &body)?;
            home.generation = generation;
            home.remove_other_generations()
        })
    }

    /// A checkpoint that was written apart from this failed: nothing more is written.
    pub(crate) fn fail(&mut self) {
        self.has_failed = true;
    }

    fn guarded<T>(&mut self, act: impl FnOnce(&mut Self) -> Result<T, DiskError>) -> Result<T, DiskError> {
        if self.has_failed {
            let source = io::Error::other("nothing more is written after the disk failed");
            return Err(DiskError::io(&self.root, source));
        }
        let outcome = act(self);
        self.has_failed = outcome.is_err();
        outcome
    }

    /// The generations that have a folder.
    fn generations(&self) -> Result<Vec<u64>, DiskError> {
        let folders = self.disk.list_folders(&self.root).map_err(|error| DiskError::io(&self.root, error))?;
        Ok(folders.iter().filter_map(|name| generation_of(name)).collect())
    }

    /// Removes what older generations left, as far as it is not open any more. Costs nothing when nothing was left.
    pub(crate) fn remove_leftovers(&self) -> Result<(), DiskError> {
        if !self.has_leftovers.load(Ordering::Relaxed) {
            return Ok(());
        }
        // A newer generation is a snapshot that is arriving.
        self.remove_generations(|generation| generation < self.generation)
    }

    fn remove_other_generations(&self) -> Result<(), DiskError> {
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

    /// Removes a generation; `false`: files of it are open and stay until later.
    ///
    /// Its checkpoint goes first, and durably: what is left of a generation must not pass for a whole one.
    fn remove_generation(&self, generation: u64) -> Result<bool, DiskError> {
        let folder = format!("{}/{}", self.root, folder_name(generation));
        let files = self.disk.list(&folder).map_err(|error| DiskError::io(&folder, error))?;
        let checkpoints =
            [CHECKPOINT, CHECKPOINT_COPY].into_iter().filter(|name| files.iter().any(|file| file == name));
        let mut had_checkpoint = false;
        for name in checkpoints {
            had_checkpoint = true;
            if !self.remove_file(&format!("{folder}/{name}"))? {
                return Ok(false);
            }
        }
        if had_checkpoint {
            self.disk.sync_dir(&folder).map_err(|error| DiskError::io(&folder, error))?;
        }
        is_removed(&folder, self.disk.remove_folder(&folder))
    }

    /// Removes a file, if there is one; `false`: it is open and stays.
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

/// The one generation with a whole checkpoint. There are two between the arrival of a snapshot and the removal of what was before.
fn only_generation(disk: &dyn Disk, root: &str) -> Result<Option<u64>, DiskError> {
    let folders = disk.list_folders(root).map_err(|error| DiskError::io(root, error))?;
    let mut whole = folders.iter().filter_map(|name| generation_of(name)).filter(|&generation| {
        let folder = format!("{root}/{}", folder_name(generation));
        matches!(find_checkpoint(disk, &folder, &mut Vec::new()), Ok(Some(_)))
    });
    let first = whole.next();
    Ok(first.filter(|_| whole.next().is_none()))
}

/// Makes the first generation. `CURRENT` exists from before the first checkpoint on, so a checkpoint without it means
/// that it was lost.
fn begin(disk: &dyn Disk, root: &str) -> Result<(), DiskError> {
    for name in disk.list_folders(root).map_err(|error| DiskError::io(root, error))? {
        let folder = format!("{root}/{name}");
        let files = disk.list(&folder).map_err(|error| DiskError::io(&folder, error))?;
        if generation_of(&name).is_some()
            && files.iter().any(|file| [CHECKPOINT, CHECKPOINT_COPY].contains(&file.as_str()))
        {
            let what = format!("no file, though {folder} holds a checkpoint");
            return Err(DiskError::corrupt(format!("{root}/{CURRENT}"), 0, what));
        }
    }
    let folder = format!("{root}/{}", folder_name(FIRST_GENERATION));
    disk.create_folder(&folder).map_err(|error| DiskError::io(&folder, error))?;
    framed::replace(disk, root, CURRENT, CURRENT_KIND, &FIRST_GENERATION.to_le_bytes())
}
