//! An in-memory disk for tests and the simulator. It keeps only the data that a real disk guarantees to keep, and injects
//! faults.
//!
//! Files and directory entries have two states: the one that programs see, and the one that a power loss may leave. Every
//! random choice follows from a seed. Invariants: `sync` makes exactly that file's sectors durable, and `sync_dir` exactly the
//! names in that directory. A power loss keeps any subset of the other 512-byte sectors and names. As on Linux, a failed sync
//! marks its sectors clean: reads still return the new data, but later syncs succeed without writing it, unless the sectors
//! are written again.

use crate::random::SeededRandom;
use parking_lot::{Mutex, MutexGuard};
use quorate_disk::{Disk, DiskFile, is_nfs_leftover, waits_while_busy};
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;

/// The size of a sector, the unit that a power loss keeps or loses.
pub const SECTOR_BYTES: usize = 512;
/// The most earlier versions that an unsynced sector can revert to. The oldest is the synced one.
const SECTOR_VERSIONS_MAX: usize = 4;

/// The disk. Clones share it; `fork` makes an independent copy.
#[derive(Clone, Default)]
pub struct MemoryDisk {
    state: Arc<Mutex<State>>,
    /// The incarnation of the process that owns this handle, which stops working when that process ends. `None` for the disk
    /// itself.
    incarnation: Option<u64>,
}

/// The data that is lost when a process ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Loss {
    /// Only the process crashed, so the operating system still has every write.
    Nothing,
    /// The machine lost power, so each unsynced sector and name may be lost.
    Unsynced,
}

/// The reason why the files below a directory are busy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Busy {
    /// No file can grow.
    Full,
    /// No call by name is possible.
    Displaced,
    /// No file can grow, but writes report success. This is a planted bug.
    SilentlyFull,
}

/// A fault to inject at the operation with the given number.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Fault {
    #[default]
    None,
    /// This operation fails and does nothing.
    FailOnce(u64),
    /// This operation gets half done, and it and all later ones fail.
    Halt(u64),
}

#[derive(Clone)]
struct State {
    /// The number of processes that have ended. A handle of an earlier incarnation is stale.
    incarnation: u64,
    random: SeededRandom,
    operations: u64,
    bytes_read: u64,
    bytes_written: u64,
    fault: Fault,
    /// The number of reads that succeed before the injected read failure.
    reads_left: Option<u64>,
    /// Whether only that one read fails, and the disk works again afterwards.
    is_read_failure_transient: bool,
    before_read: Option<Arc<dyn Fn() + Send + Sync>>,
    /// Whether a permanent injected failure has occurred.
    has_failed: bool,
    /// Removed files keep a name while they are open.
    is_nfs: bool,
    capacity_bytes: Option<u64>,
    /// Why the disk is busy, and the prefix of the paths that are affected.
    busy: Option<(Busy, String)>,
    /// The number of calls that have found the disk busy.
    busy_calls: u64,
    next_inode: u64,
    inodes: BTreeMap<u64, Inode>,
    directories: BTreeSet<String>,
    names: BTreeMap<String, u64>,
    durable_names: BTreeMap<String, u64>,
    /// Changes of names since the last `sync_dir` of their directory, oldest first.
    pending: Vec<NameChange>,
}

impl Default for State {
    fn default() -> Self {
        Self {
            incarnation: 0,
            random: SeededRandom::new(0),
            operations: 0,
            bytes_read: 0,
            bytes_written: 0,
            fault: Fault::None,
            reads_left: None,
            is_read_failure_transient: false,
            before_read: None,
            has_failed: false,
            is_nfs: false,
            capacity_bytes: None,
            busy: None,
            busy_calls: 0,
            next_inode: 0,
            inodes: BTreeMap::new(),
            directories: BTreeSet::new(),
            names: BTreeMap::new(),
            durable_names: BTreeMap::new(),
            pending: Vec::new(),
        }
    }
}

/// One atomic change of directory entries.
#[derive(Clone)]
struct NameChange {
    removed: Option<(String, u64)>,
    set: Option<(String, u64)>,
}

impl NameChange {
    fn apply(&self, names: &mut BTreeMap<String, u64>) {
        if let Some((name, inode)) = &self.removed
            && names.get(name) == Some(inode)
        {
            names.remove(name);
        }
        if let Some((name, inode)) = &self.set {
            names.insert(name.clone(), *inode);
        }
    }

    /// Returns the affected directories. A sync of either makes the whole change durable.
    fn directories(&self) -> impl Iterator<Item = &str> {
        self.removed.iter().chain(&self.set).map(|(name, _)| directory_of(name))
    }
}

type Sector = [u8; SECTOR_BYTES];

#[derive(Clone, Default)]
struct Inode {
    bytes: Vec<u8>,
    durable_length: usize,
    /// What each sector written since the last sync held before, oldest first.
    earlier: BTreeMap<usize, Vec<Sector>>,
    /// The on-disk contents of sectors whose sync failed. The cache treats these sectors as clean.
    failed_sectors: BTreeMap<usize, Sector>,
    open_handles: u64,
}

impl Inode {
    fn sector(&self, number: usize) -> Sector {
        let mut sector = [0; SECTOR_BYTES];
        let start = (number * SECTOR_BYTES).min(self.bytes.len());
        let end = (start + SECTOR_BYTES).min(self.bytes.len());
        sector[..end - start].copy_from_slice(&self.bytes[start..end]);
        sector
    }

    fn remember(&mut self, start: usize, end: usize) {
        if start >= end {
            return;
        }
        for number in start / SECTOR_BYTES..=(end - 1) / SECTOR_BYTES {
            let sector = self.sector(number);
            let on_disk = self.failed_sectors.remove(&number);
            let versions = self.earlier.entry(number).or_default();
            versions.extend(on_disk);
            if versions.len() == SECTOR_VERSIONS_MAX {
                versions.remove(1);
            }
            versions.push(sector);
        }
    }

    fn write(&mut self, data: &[u8], offset: usize) {
        let end = offset + data.len();
        self.remember(offset, end);
        if self.bytes.len() < end {
            self.bytes.resize(end, 0);
        }
        self.bytes[offset..end].copy_from_slice(data);
    }

    fn set_length(&mut self, length: usize) {
        self.remember(length, self.bytes.len());
        self.bytes.resize(length, 0);
    }

    fn sync(&mut self) {
        self.earlier.clear();
        self.durable_length = self.bytes.len();
    }

    fn restore_sector(&mut self, number: usize, sector: &Sector) {
        let start = number * SECTOR_BYTES;
        let end = (start + SECTOR_BYTES).min(self.bytes.len());
        if start < end {
            self.bytes[start..end].copy_from_slice(&sector[..end - start]);
        }
    }

    /// Reverts some of the sectors whose sync failed to their on-disk contents. The others model pages that cannot be evicted.
    fn forget_cached(&mut self, random: &mut SeededRandom) {
        for (number, on_disk) in std::mem::take(&mut self.failed_sectors) {
            if random.one_in(2) {
                self.restore_sector(number, &on_disk);
            } else {
                self.failed_sectors.insert(number, on_disk);
            }
        }
    }

    /// Simulates a failed sync, in which only some sectors reach the disk.
    fn fail_to_sync(&mut self, random: &mut SeededRandom) {
        for (number, versions) in std::mem::take(&mut self.earlier) {
            if random.one_in(2) {
                self.failed_sectors.insert(number, versions[0]);
            }
        }
    }

    fn lose_power(&mut self, random: &mut SeededRandom) {
        for (number, on_disk) in std::mem::take(&mut self.failed_sectors) {
            self.restore_sector(number, &on_disk);
        }
        if self.earlier.is_empty() && self.durable_length == self.bytes.len() {
            return;
        }
        // One crash in four keeps all, one none: the extremes are where most mistakes show.
        let keep_permille = [0, 300, 700, 1000][random.below(4) as usize];
        let (durable_length, length) = (self.durable_length, self.bytes.len());
        let (low, high) = (durable_length.min(length), durable_length.max(length));
        let length_kept = match random.below(3) {
            0 => durable_length,
            1 => length,
            _ => low + random.below((high - low) as u64 + 1) as usize,
        };
        self.bytes.resize(length.max(length_kept), 0);
        for (number, versions) in std::mem::take(&mut self.earlier) {
            if random.below(1000) < keep_permille {
                continue;
            }
            // Mostly what was synced; sometimes a state in between that reached the platter.
            let version = if random.one_in(4) { random.below(versions.len() as u64) as usize } else { 0 };
            self.restore_sector(number, &versions[version]);
        }
        self.bytes.resize(length_kept, 0);
        self.durable_length = length_kept;
    }
}

fn power_off() -> io::Error {
    io::Error::other("the disk has no power")
}

fn directory_of(path: &str) -> &str {
    path.rsplit_once('/').map_or("", |(directory, _)| directory)
}

fn name_of(path: &str) -> &str {
    path.rsplit_once('/').map_or(path, |(_, name)| name)
}

impl MemoryDisk {
    /// An empty disk.
    pub fn new() -> Self {
        Self::default()
    }

    /// An empty disk whose seed decides what a loss of power keeps.
    pub fn seeded(seed: u64) -> Self {
        let disk = Self::default();
        disk.state.lock().random = SeededRandom::new(seed);
        disk
    }

    /// An empty disk that behaves like a directory of NFS: a file that is removed while it is open keeps a name (`.nfs…`) until its last
    /// handle is closed; before that neither this name nor the directory can be removed. After a crash the name stays for good.
    ///
    /// A file with several names keeps one for each that is removed; a real client keeps one for that by which it was opened.
    pub fn nfs() -> Self {
        let disk = Self::default();
        disk.state.lock().is_nfs = true;
        disk
    }

    /// Returns the handle through which a new process accesses the disk.
    pub fn handle(&self) -> Arc<dyn Disk> {
        Arc::new(Self { state: self.state.clone(), incarnation: Some(self.state.lock().incarnation) })
    }

    /// How many operations that change the disk (creations, writes, cuts, syncs, renames, removals) were asked for.
    pub fn operations(&self) -> u64 {
        self.state.lock().operations
    }

    /// How many bytes were read from all files.
    pub fn bytes_read(&self) -> u64 {
        self.state.lock().bytes_read
    }

    /// Returns the number of bytes that were passed to writes.
    pub fn bytes_written(&self) -> u64 {
        self.state.lock().bytes_written
    }

    /// Lets `count` more operations succeed, and makes the next one fail without effect. Later operations succeed again.
    pub fn fail_after(&self, count: u64) {
        let mut state = self.state.lock();
        state.fault = Fault::FailOnce(state.operations + count);
    }

    /// Cuts the power after `count` more operations. The next operation may or may not reach the disk, and everything fails
    /// until the process ends.
    pub fn halt_after(&self, count: u64) {
        let mut state = self.state.lock();
        state.fault = Fault::Halt(state.operations + count);
    }

    /// After this many further reads one fails, and everything after it fails too.
    pub fn halt_after_reads(&self, reads: u64) {
        let mut state = self.state.lock();
        (state.reads_left, state.is_read_failure_transient) = (Some(reads), false);
    }

    /// After this many further reads one times out. Later ones work again.
    pub fn fail_read_after(&self, reads: u64) {
        let mut state = self.state.lock();
        (state.reads_left, state.is_read_failure_transient) = (Some(reads), true);
    }

    /// Sets the free space that the disk reports now. The figure then follows the files, but writes succeed regardless.
    pub fn report_free_bytes(&self, bytes: u64) {
        let capacity_bytes = self.total_bytes() + bytes;
        self.state.lock().capacity_bytes = Some(capacity_bytes);
    }

    /// Makes the paths that begin with `prefix` busy. That lasts until the process ends, [`Self::end_busy`] is called, or a call
    /// [waits](quorate_disk::wait_while_busy) for it.
    pub fn make_busy(&self, busy: Busy, prefix: &str) {
        self.state.lock().busy = Some((busy, prefix.to_owned()));
    }

    /// Undoes [`Self::make_busy`].
    pub fn end_busy(&self) {
        self.state.lock().busy = None;
    }

    /// Returns why the disk is busy, if it is.
    pub fn busy(&self) -> Option<Busy> {
        self.state.lock().busy.as_ref().map(|(busy, _)| *busy)
    }

    /// Returns how many calls have found the disk busy.
    pub fn busy_calls(&self) -> u64 {
        self.state.lock().busy_calls
    }

    /// Cancels all planned failures. A failure that has already occurred lasts until the process ends.
    pub fn cancel_failures(&self) {
        let mut state = self.state.lock();
        (state.fault, state.reads_left) = (Fault::None, None);
    }

    /// Returns whether a permanent injected failure has occurred since the process started.
    pub fn has_failed(&self) -> bool {
        self.state.lock().has_failed
    }

    /// A power cut: what was not synced is lost, except for a subset of sectors and names chosen by `seed`. Open handles
    /// become stale, and faults are forgotten.
    pub fn crash(&self, seed: u64) {
        self.state.lock().random = SeededRandom::new(seed);
        self.end_process(Loss::Unsynced);
    }

    /// Ends the process: invalidates its handles, cancels planned failures, and discards the data that `loss` names.
    pub fn end_process(&self, loss: Loss) {
        let mut guard = self.state.lock();
        let state = &mut *guard;
        state.incarnation += 1;
        (state.fault, state.reads_left, state.has_failed, state.busy) = (Fault::None, None, false, None);
        let open: Vec<u64> =
            state.inodes.iter().filter(|(_, inode)| inode.open_handles > 0).map(|(id, _)| *id).collect();
        state.inodes.values_mut().for_each(|inode| inode.open_handles = 0);
        match loss {
            Loss::Nothing => open.into_iter().for_each(|inode| state.closed(inode)),
            Loss::Unsynced => state.lose_power(),
        }
        let inodes: Vec<u64> = state.inodes.keys().copied().collect();
        inodes.into_iter().for_each(|inode| state.collect(inode));
    }

    /// Makes reads slow: each of them lasts until `hook` has returned.
    pub fn during_reads(&self, hook: impl Fn() + Send + Sync + 'static) {
        self.state.lock().before_read = Some(Arc::new(hook));
    }

    /// An independent copy of the disk as it is, unsynced bytes and power included. Handles stay with the original.
    pub fn fork(&self) -> Self {
        let mut state = self.state.lock().clone();
        state.inodes.values_mut().for_each(|inode| inode.open_handles = 0);
        Self { state: Arc::new(Mutex::new(state)), incarnation: None }
    }

    /// Paths of all files, sorted.
    pub fn paths(&self) -> Vec<String> {
        self.state.lock().names.keys().cloned().collect()
    }

    /// A file's bytes as a process would read them.
    pub fn contents(&self, path: &str) -> Option<Vec<u8>> {
        let state = self.state.lock();
        state.names.get(path).map(|inode| state.inodes[inode].bytes.clone())
    }

    /// Replaces a file's bytes behind the program's back, durably.
    ///
    /// Panics when there is no such file.
    pub fn overwrite(&self, path: &str, contents: &[u8]) {
        self.change_durably(path, |bytes| *bytes = contents.to_vec());
    }

    /// Flips one bit of a file on the disk.
    pub fn flip_bit(&self, path: &str, byte: usize, bit: u8) {
        let mut state = self.state.lock();
        let inode = state.names[path];
        state.inodes.get_mut(&inode).expect("a name's file exists").bytes[byte] ^= 1 << bit;
    }

    fn change_durably(&self, path: &str, change: impl FnOnce(&mut Vec<u8>)) {
        let mut state = self.state.lock();
        let inode = *state.names.get(path).unwrap_or_else(|| panic!("no file {path}"));
        let inode = state.inodes.entry(inode).or_default();
        change(&mut inode.bytes);
        inode.failed_sectors.clear();
        inode.sync();
    }

    /// Bytes of all files that have a name.
    pub fn total_bytes(&self) -> u64 {
        let state = self.state.lock();
        state.names.values().map(|inode| state.inodes[inode].bytes.len() as u64).sum()
    }

    /// Locks the state. Fails if this handle's process has ended.
    fn lock_if_alive(&self) -> io::Result<MutexGuard<'_, State>> {
        let state = self.state.lock();
        match self.incarnation {
            Some(incarnation) if incarnation != state.incarnation => {
                Err(io::Error::other("a handle of a process that ended"))
            }
            _ => Ok(state),
        }
    }

    /// Locks the state for a call on `path`. Also fails if that path is displaced.
    fn lock_for(&self, path: &str) -> io::Result<MutexGuard<'_, State>> {
        let mut state = self.lock_if_alive()?;
        if state.meets(Busy::Displaced, path) { Err(io::ErrorKind::ResourceBusy.into()) } else { Ok(state) }
    }
}

/// How far an operation may go.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Permit {
    Whole,
    /// The operation may take partial effect, and returns an error.
    Half,
}

impl State {
    /// Returns whether a call on `path` finds the disk busy for this reason. A call that waits returns after that has ended.
    fn meets(&mut self, reason: Busy, path: &str) -> bool {
        if self.busy.as_ref().is_some_and(|(busy, prefix)| *busy == reason && path.starts_with(prefix)) {
            self.busy_calls += 1;
            self.busy.take_if(|_| waits_while_busy());
            return self.busy.is_some();
        }
        false
    }

    /// Counts an operation that changes the disk, and says whether it may go on.
    fn permit(&mut self) -> io::Result<Permit> {
        let number = self.operations;
        self.operations += 1;
        if self.has_failed {
            return Err(power_off());
        }
        match self.fault {
            Fault::FailOnce(at) if number == at => Err(io::Error::other("the disk failed on demand")),
            Fault::Halt(at) if number >= at => {
                self.has_failed = true;
                Ok(Permit::Half)
            }
            _ => Ok(Permit::Whole),
        }
    }

    /// Runs an atomic operation, subject to injected faults. At a power loss, it fails but may still have taken effect.
    fn change(&mut self, apply: impl FnOnce(&mut Self)) -> io::Result<()> {
        match self.permit()? {
            Permit::Whole => {
                apply(self);
                Ok(())
            }
            Permit::Half => {
                if self.random.one_in(2) {
                    apply(self);
                }
                Err(power_off())
            }
        }
    }

    fn read(&mut self) -> io::Result<()> {
        if self.is_read_failure_transient && self.reads_left.take_if(|reads| *reads == 0).is_some() {
            return Err(io::ErrorKind::TimedOut.into());
        }
        if self.reads_left == Some(0) {
            self.has_failed = true;
        }
        if self.has_failed {
            return Err(power_off());
        }
        self.reads_left = self.reads_left.map(|reads| reads - 1);
        Ok(())
    }

    fn inode_of(&self, path: &str) -> io::Result<u64> {
        self.names.get(path).copied().ok_or_else(|| io::Error::new(io::ErrorKind::NotFound, format!("no file {path}")))
    }

    fn change_names(&mut self, removed: Option<(String, u64)>, set: Option<(String, u64)>) {
        let change = NameChange { removed, set };
        change.apply(&mut self.names);
        self.pending.push(change);
    }

    /// Removes a file's name. Returns `false` if the file keeps an NFS leftover name until it is closed.
    fn unlink(&mut self, path: &str) -> bool {
        let inode = self.names[path];
        let is_kept = self.is_nfs && self.inodes.get(&inode).is_some_and(|inode| inode.open_handles > 0);
        if is_kept && is_nfs_leftover(name_of(path)) {
            return false;
        }
        let left = |number: u32| format!("{}/.nfs{inode:08x}{number:04x}", directory_of(path));
        let unused = || (0..).map(left).find(|left| !self.names.contains_key(left));
        let set = if is_kept { unused().map(|left| (left, inode)) } else { None };
        self.change_names(Some((path.to_owned(), inode)), set);
        !is_kept
    }

    /// The last handle of a file was closed: names that it kept only for that are removed.
    fn closed(&mut self, inode: u64) {
        if !self.is_nfs || self.has_failed {
            return;
        }
        let is_kept =
            |(path, named): (&String, &u64)| (*named == inode && is_nfs_leftover(name_of(path))).then(|| path.clone());
        let kept: Vec<String> = self.names.iter().filter_map(is_kept).collect();
        for path in kept {
            self.unlink(&path);
        }
    }

    fn lose_power(&mut self) {
        let pending = std::mem::take(&mut self.pending);
        // A journal keeps a first part of the changes; without one any of them may be lost.
        let is_in_order = self.random.one_in(2);
        let kept_first = self.random.below(pending.len() as u64 + 1) as usize;
        for (number, change) in pending.iter().enumerate() {
            if if is_in_order { number < kept_first } else { self.random.one_in(2) } {
                change.apply(&mut self.durable_names);
            }
        }
        self.names = self.durable_names.clone();
        for path in self.names.keys() {
            let mut directory = directory_of(path);
            while !directory.is_empty() && self.directories.insert(directory.to_owned()) {
                directory = directory_of(directory);
            }
        }
        let Self { inodes, random, .. } = self;
        inodes.values_mut().for_each(|inode| inode.lose_power(random));
    }

    /// Frees an inode that no name, pending change or handle refers to.
    fn collect(&mut self, inode: u64) {
        let is_reachable = self.inodes.get(&inode).is_none_or(|inode| inode.open_handles > 0)
            || self.names.values().chain(self.durable_names.values()).any(|&named| named == inode)
            || self.pending.iter().any(|change| change.set.as_ref().is_some_and(|(_, set)| *set == inode));
        if !is_reachable {
            self.inodes.remove(&inode);
        }
    }
}

/// Names directly below a directory.
fn children<'a>(paths: impl Iterator<Item = &'a String>, directory: &str) -> Vec<String> {
    paths.filter(|path| directory_of(path) == directory).map(|path| name_of(path).to_owned()).collect()
}

impl MemoryDisk {
    fn open_inode(&self, state: &mut State, inode: u64, path: &str) -> Arc<dyn DiskFile> {
        state.inodes.entry(inode).or_default().open_handles += 1;
        Arc::new(MemoryFile { state: self.state.clone(), inode, path: path.to_owned(), incarnation: state.incarnation })
    }
}

impl Disk for MemoryDisk {
    fn free_bytes(&self) -> Option<u64> {
        let capacity_bytes = self.state.lock().capacity_bytes?;
        Some(capacity_bytes.saturating_sub(self.total_bytes()))
    }

    fn create(&self, path: &str) -> io::Result<Arc<dyn DiskFile>> {
        let mut state = self.lock_for(path)?;
        let directory = directory_of(path);
        if !directory.is_empty() && !state.directories.contains(directory) {
            return Err(io::Error::new(io::ErrorKind::NotFound, format!("no directory for {path}")));
        }
        let known = state.names.get(path).copied();
        let inode = known.unwrap_or(state.next_inode);
        state.change(|state| match known {
            Some(inode) => state.inodes.entry(inode).or_default().set_length(0),
            None => {
                state.next_inode += 1;
                state.inodes.insert(inode, Inode::default());
                state.change_names(None, Some((path.to_owned(), inode)));
            }
        })?;
        Ok(self.open_inode(&mut state, inode, path))
    }

    fn open(&self, path: &str) -> io::Result<Arc<dyn DiskFile>> {
        let mut state = self.lock_for(path)?;
        state.read()?;
        let inode = state.inode_of(path)?;
        Ok(self.open_inode(&mut state, inode, path))
    }

    fn list(&self, directory: &str) -> io::Result<Vec<String>> {
        let mut state = self.lock_for(directory)?;
        state.read()?;
        Ok(children(state.names.keys(), directory))
    }

    fn list_directories(&self, directory: &str) -> io::Result<Vec<String>> {
        let mut state = self.lock_for(directory)?;
        state.read()?;
        Ok(children(state.directories.iter(), directory))
    }

    fn create_directory(&self, directory: &str) -> io::Result<()> {
        self.lock_for(directory)?.change(|state| {
            let mut directory = directory;
            while !directory.is_empty() && state.directories.insert(directory.to_owned()) {
                directory = directory_of(directory);
            }
        })
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        let mut state = self.lock_for(from)?;
        let inode = state.inode_of(from)?;
        state.change(|state| state.change_names(Some((from.to_owned(), inode)), Some((to.to_owned(), inode))))
    }

    fn link(&self, from: &str, to: &str) -> io::Result<()> {
        let mut state = self.lock_for(from)?;
        let inode = state.inode_of(from)?;
        if state.names.contains_key(to) {
            return Err(io::Error::new(io::ErrorKind::AlreadyExists, format!("{to} exists")));
        }
        state.change(|state| state.change_names(None, Some((to.to_owned(), inode))))
    }

    fn remove(&self, path: &str) -> io::Result<()> {
        let mut state = self.lock_for(path)?;
        let inode = state.inode_of(path)?;
        let mut is_busy = false;
        state.change(|state| {
            is_busy = !state.unlink(path) && is_nfs_leftover(name_of(path));
            state.collect(inode);
        })?;
        if is_busy { Err(io::ErrorKind::ResourceBusy.into()) } else { Ok(()) }
    }

    fn remove_directory(&self, directory: &str) -> io::Result<()> {
        let mut state = self.lock_for(directory)?;
        let below = format!("{directory}/");
        let mut left = 0;
        state.change(|state| {
            let paths: Vec<String> = state.names.keys().filter(|path| path.starts_with(&below)).cloned().collect();
            left = paths.iter().filter(|path| !state.unlink(path)).count();
            if left == 0 {
                state.directories.retain(|name| name != directory && !name.starts_with(&below));
            }
        })?;
        if left > 0 { Err(io::ErrorKind::ResourceBusy.into()) } else { Ok(()) }
    }

    fn sync_dir(&self, directory: &str) -> io::Result<()> {
        let mut state = self.lock_for(directory)?;
        state.change(|state| {
            let below = format!("{directory}/");
            let State { pending, durable_names, directories, .. } = state;
            // The entries of a directory that was removed are durably gone once the directory above is synced.
            let is_here = |other: &str| other == directory || other.starts_with(&below) && !directories.contains(other);
            pending.retain(|change| {
                let is_synced = change.directories().any(is_here);
                if is_synced {
                    change.apply(durable_names);
                }
                !is_synced
            });
            let inodes: Vec<u64> = state.inodes.keys().copied().collect();
            inodes.into_iter().for_each(|inode| state.collect(inode));
        })
    }
}

struct MemoryFile {
    state: Arc<Mutex<State>>,
    inode: u64,
    /// The path by which the file was opened.
    path: String,
    incarnation: u64,
}

impl MemoryFile {
    fn with<T>(&self, work: impl FnOnce(&mut State) -> io::Result<T>) -> io::Result<T> {
        let mut state = self.state.lock();
        if state.incarnation != self.incarnation {
            return Err(io::Error::other("a handle of a process that ended"));
        }
        work(&mut state)
    }
}

/// Returns the inode of a valid handle, and the disk's random generator.
fn parts(state: &mut State, inode: u64) -> (&mut Inode, &mut SeededRandom) {
    (state.inodes.get_mut(&inode).expect("a file outlives the handles of its life"), &mut state.random)
}

impl Drop for MemoryFile {
    fn drop(&mut self) {
        let _ = self.with(|state| {
            let (inode, _) = parts(state, self.inode);
            inode.open_handles -= 1;
            if inode.open_handles == 0 {
                state.closed(self.inode);
            }
            state.collect(self.inode);
            Ok(())
        });
    }
}

impl DiskFile for MemoryFile {
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        if let Some(hook) = self.with(|state| Ok(state.before_read.clone()))? {
            hook();
        }

        self.with(|state| {
            state.read()?;
            let bytes = &parts(state, self.inode).0.bytes;
            let start = usize::try_from(offset).unwrap_or(usize::MAX).min(bytes.len());
            let count = buffer.len().min(bytes.len() - start);
            buffer[..count].copy_from_slice(&bytes[start..start + count]);
            state.bytes_read += count as u64;
            Ok(count)
        })
    }

    fn forget_cached(&self) {
        // A handle of a process that ended reads nothing more.
        let _ = self.with(|state| {
            let (inode, random) = parts(state, self.inode);
            inode.forget_cached(random);
            Ok(())
        });
    }

    fn write_at(&self, data: &[u8], offset: u64) -> io::Result<()> {
        self.with(|state| {
            let permit = state.permit()?;
            let offset = usize::try_from(offset).map_err(io::Error::other)?;
            state.bytes_written += data.len() as u64;
            let grows = offset + data.len() > state.inodes[&self.inode].bytes.len();
            if grows && state.meets(Busy::SilentlyFull, &self.path) {
                return Ok(());
            }
            let is_full = grows && state.meets(Busy::Full, &self.path);

            let (inode, random) = parts(state, self.inode);
            if permit == Permit::Half {
                // The write that fails got as far as some byte.
                inode.write(&data[..random.below(data.len() as u64 + 1) as usize], offset);
                return Err(power_off());
            }
            if is_full {
                // The file's last sector still has room.
                let room = inode.bytes.len().next_multiple_of(SECTOR_BYTES).saturating_sub(offset);
                inode.write(&data[..room.min(data.len())], offset);
                return Err(io::ErrorKind::ResourceBusy.into());
            }
            inode.write(data, offset);
            Ok(())
        })
    }

    fn sync(&self) -> io::Result<()> {
        self.with(|state| {
            let permit = state.permit();
            let (inode, random) = parts(state, self.inode);
            match permit {
                Ok(Permit::Whole) => inode.sync(),
                Ok(Permit::Half) | Err(_) => inode.fail_to_sync(random),
            }
            if permit? == Permit::Half { Err(power_off()) } else { Ok(()) }
        })
    }

    fn set_len(&self, length: u64) -> io::Result<()> {
        self.with(|state| {
            let length = usize::try_from(length).map_err(io::Error::other)?;
            state.change(|state| parts(state, self.inode).0.set_length(length))
        })
    }

    fn len(&self) -> io::Result<u64> {
        self.with(|state| {
            if state.has_failed {
                return Err(power_off());
            }
            Ok(parts(state, self.inode).0.bytes.len() as u64)
        })
    }
}

#[cfg(test)]
mod tests;
