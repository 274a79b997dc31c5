//! Turns the data directory of a stopped etcd into a member's directory where it lies, with the same ids.
//!
//! [`Adoption::import`] builds the new files in a work directory. Its last step replaces etcd's data file with our placeholder,
//! in one rename. [`finish`] then moves etcd's files aside and ours in. Invariants, wherever the process is killed:
//!
//! - Before the rename, etcd's files are unchanged. etcd may run again, so the next start begins anew.
//! - After the rename, etcd refuses the directory, and the next start goes on with [`finish`].
//! - No file of etcd is lost.

use crate::disk::{Durability, create_directory_durably, free_bytes};
use crate::import::{EtcdFiles, Imported};
use crate::initial_cluster::NewCluster;
use crate::layout::{DataDirectories, KEPT_OF_ETCD, STORE, WAL_SEGMENT_BYTES, is_vacant};
use crate::lock::{LOCK, RETRY_PAUSE, is_found_at};
use crate::switch::{move_files, sync, unless_absent};
use anyhow::{Context, ensure};
use quorate_etcd_files::bbolt::Usage;
use quorate_go_compat::{Timestamp, size_text};
use quorate_proto::etcdserverpb::Member;
use quorate_store::meta::timeline::TimelineStart;
use rustix::fs::{FlockOperation, fcntl_lock};
use rustix::io::Errno;
use std::collections::BTreeSet;
use std::fs::{self, File, TryLockError};
use std::io;
use std::path::{Path, PathBuf};

/// The work directory, in the data directory and in the log's.
const WORK: &str = "etcd-import";
/// The disk space that a new log and its spare segments take.
const LOG_BYTES: u64 = 3 * WAL_SEGMENT_BYTES;

/// Returns whether a start on these directories begins or finishes an adoption.
pub fn is_due(directories: &DataDirectories) -> bool {
    !directories.has_store() && (directories.etcd_file().is_some() || is_committed(directories))
}

fn is_committed(directories: &DataDirectories) -> bool {
    directories.has_placeholder() && prepared(directories).has_store()
}

fn prepared(directories: &DataDirectories) -> DataDirectories {
    DataDirectories {
        data: directories.data.join(WORK).join("new"),
        wal: directories.wal.as_ref().map(|wal| wal.join(WORK)),
    }
}

/// A directory of etcd that no other process can use while this lives.
pub struct Adoption<'a> {
    directories: &'a DataDirectories,
    file: PathBuf,
    source: EtcdFiles,
    _lock: File,
}

impl<'a> Adoption<'a> {
    /// Locks and reads the directories, if they are etcd's. It calls `waiting` if another process holds them, and waits for its end.
    pub fn begin(directories: &'a DataDirectories, waiting: impl FnOnce()) -> anyhow::Result<Option<Self>> {
        let (name, mut waiting) = (directories.data.display(), Some(waiting));
        while let Some(file) = directories.etcd_file().filter(|_| !directories.has_store()) {
            if let Some(lock) = lock_out(&file, &directories.wal_directory())? {
                let source = EtcdFiles::open(&file, &directories.wal_directory()).with_context(|| {
                    format!("{name} is a data directory of etcd, and was left as it is. Is this its --wal-dir?")
                })?;
                return Ok(Some(Self { directories, file, source, _lock: lock }));
            }
            waiting.take().into_iter().for_each(|waiting| waiting());
            std::thread::sleep(RETRY_PAUSE);
        }
        Ok(None)
    }

    /// Refuses the directory of a cluster with other members, which would go on without this one.
    pub fn ensure_alone(&self) -> anyhow::Result<()> {
        let EtcdFiles { content, v2, tail, .. } = &self.source;
        let (members, name) = (quorate_etcd_files::members::ids(content, v2, tail), self.directories.data.display());
        ensure!(
            members == BTreeSet::from([tail.member_id]),
            "{name} is a data directory of etcd, and was left as it is: its cluster has other members, and members of etcd and of \
             Quorate cannot form one cluster. Either remove the others with `etcdctl member remove` while etcd runs, and start again. \
             Or stop etcd everywhere, run `quorate utl import {name} --data-dir NEW` on one machine (with --name, --initial-cluster \
             and so on, as for a restore), and start with --data-dir NEW. Then add the other members with empty directories \
             (docs/migration.md)"
        );
        Ok(())
    }

    /// Builds the new files, and locks etcd out. `given` has the member's name, and the peer URLs for the case that etcd's data
    /// file has none. `now` goes into the name of the kept files.
    pub fn import(self, given: Member, now: Timestamp, progress: &mut dyn FnMut(u64)) -> anyhow::Result<Imported> {
        let Self { directories, file, source, _lock } = self;
        discard(directories)?;
        ensure_free_space(directories, &source)?;
        ensure_movable(directories)?;

        let (member_id, cluster_id) = (source.tail.member_id, source.tail.cluster_id);
        ensure!(
            member_id != 0,
            "there is no log in {}: is this the --wal-dir that etcd ran with?",
            directories.wal_directory().display()
        );
        let known = source.content.checkpoint.members.iter().find(|member| member.id == member_id);
        let peer_ur_ls = known.map_or(given.peer_ur_ls, |known| known.peer_ur_ls.clone());
        let members = vec![Member { id: member_id, name: given.name, peer_ur_ls, ..Member::default() }];
        let timeline_start = TimelineStart { parent_term: source.tail.term, ..TimelineStart::default() };

        let kept =
            DataDirectories::new(directories.data.join(WORK).join(format!("{KEPT_OF_ETCD}{}", now.for_file_name())));
        let steps = || {
            // The link comes first, so that a file system without links fails before the long work.
            create_directory_durably(&kept.snapshots(), Durability::Synced)?;
            fs::hard_link(&file, kept.etcd_db_path())
                .context("cannot make a hard link: use `quorate utl import` instead")?;
            sync(&kept.snapshots())?;
            let cluster = NewCluster { members, member_id, cluster_id };
            let imported = source.import(&prepared(directories), &cluster, timeline_start, progress)?;

            let note = prepared(directories).etcd_db_path();
            File::open(&note)?.sync_all()?;
            fs::rename(note, &file)?;
            anyhow::Ok(imported)
        };
        let imported = steps().inspect_err(|_| drop(discard(directories)))?;
        sync(&directories.snapshots())?;
        Ok(imported)
    }
}

/// Takes the lock on etcd's data file, which keeps etcd from starting. Returns `None` if etcd or another adoption runs.
fn lock_out(file: &Path, wal_directory: &Path) -> anyhow::Result<Option<File>> {
    let lock = File::options().read(true).write(true).open(file).with_context(|| format!("open {}", file.display()))?;
    match lock.try_lock() {
        Ok(()) => {}
        Err(TryLockError::WouldBlock) => return Ok(None),
        Err(TryLockError::Error(error)) => {
            return Err(error).with_context(|| format!("cannot lock {}", file.display()));
        }
    }

    // etcd lets go of its data file while it defragments, and replaces the file. It never lets go of its log.
    let is_held = |log: File| {
        matches!(fcntl_lock(&log, FlockOperation::NonBlockingLockShared), Err(Errno::AGAIN | Errno::ACCESS))
    };
    let mut logs =
        fs::read_dir(wal_directory).into_iter().flatten().flatten().filter_map(|entry| File::open(entry.path()).ok());
    Ok((!logs.any(is_held) && is_found_at(&lock, file)).then_some(lock))
}

/// Refuses a log in a directory from which no file can be renamed into the work directory, since that would fail after the commit.
fn ensure_movable(directories: &DataDirectories) -> anyhow::Result<()> {
    // The kernel compares the mounts before it looks for the file.
    let (log, absent) = (directories.wal_directory(), "etcd-import.absent");
    let tried = fs::rename(log.join(absent), directories.data.join(absent));
    ensure!(
        directories.wal.is_some() || !tried.is_err_and(|error| error.kind() == io::ErrorKind::CrossesDevices),
        "its log is on another file system. Nothing was changed: add --wal-dir={}",
        log.display()
    );
    Ok(())
}

/// Removes the work directories. Before the rename, they hold nothing but copies.
fn discard(directories: &DataDirectories) -> anyhow::Result<()> {
    for work in directories.wal.iter().chain([&directories.data]).map(|directory| directory.join(WORK)) {
        unless_absent(fs::remove_dir_all(&work)).with_context(|| format!("cannot remove {}", work.display()))?;
    }
    Ok(())
}

/// Refuses a disk that cannot hold a second copy of the data.
fn ensure_free_space(directories: &DataDirectories, source: &EtcdFiles) -> anyhow::Result<()> {
    // After a compaction, most of the file may be free pages.
    let mut usage = Usage::default();
    for bucket in source.reader.buckets()? {
        source.reader.measure(&bucket, &mut usage)?;
    }
    let logged: usize =
        source.tail.entries.iter().filter_map(|entry| entry.batch.as_ref()).map(|batch| batch.len()).sum();
    let store_bytes = usage.leaves.used_bytes + usage.inline.used_bytes + logged as u64;

    let data_bytes = store_bytes + store_bytes / 10 + LOG_BYTES;
    for (directory, needed) in
        directories.wal.iter().map(|wal| (wal, LOG_BYTES)).chain([(&directories.data, data_bytes)])
    {
        let free = free_bytes(directory).unwrap_or(u64::MAX);
        ensure!(
            free >= needed,
            "it needs {} of free space in {}, and there are {}. Nothing was changed: make room, or start etcd again",
            size_text(needed),
            directory.display(),
            size_text(free)
        );
    }
    Ok(())
}

/// Puts an import in place, if one is committed. Returns whether it did. Only the process that has locked the member's directory
/// may call this.
pub fn finish(directories: &DataDirectories) -> anyhow::Result<bool> {
    let (work, is_pending) = (directories.data.join(WORK), !directories.has_store() && is_committed(directories));
    let steps = || -> io::Result<()> {
        if is_pending {
            put_aside(directories, &work)?;
            move_in(directories)?;
        }

        // The work directory itself goes only if it holds no file of etcd.
        if directories.has_store() && work.exists() {
            let DataDirectories { data, wal } = prepared(directories);
            wal.iter().chain([&data]).try_for_each(|directory| unless_absent(fs::remove_dir_all(directory)))?;
            if is_vacant(&work) {
                fs::remove_dir(&work)?;
            }
        }
        Ok(())
    };
    steps().with_context(|| format!("cannot finish the import in {}", directories.data.display()))?;
    Ok(is_pending)
}

/// Returns the directories that keep etcd's files of the latest import, unless the operator has deleted them.
pub fn kept(directories: &DataDirectories) -> Option<DataDirectories> {
    kept_in(&directories.data, directories)
}

/// Finds etcd's files below `parent`. Their log lies in a directory of the same name below `--wal-dir`.
fn kept_in(parent: &Path, directories: &DataDirectories) -> Option<DataDirectories> {
    let names = fs::read_dir(parent).ok()?.flatten().filter_map(|entry| entry.file_name().into_string().ok());
    let name = names.filter(|name| name.strip_prefix(KEPT_OF_ETCD).is_some_and(Timestamp::is_for_file_name)).max()?;
    Some(DataDirectories { data: parent.join(&name), wal: directories.wal.as_ref().map(|wal| wal.join(name)) })
}

/// Moves etcd's files to their data file. Their directory leaves the work directory last, which shows that this step is done.
fn put_aside(directories: &DataDirectories, work: &Path) -> io::Result<()> {
    let Some(staged) = kept_in(work, directories) else { return Ok(()) };
    move_files(&directories.snapshots(), &staged.snapshots(), "db")?;
    move_files(&directories.wal_directory(), &staged.wal_directory(), LOCK)?;

    fs::rename(&staged.data, directories.data.join(staged.data.file_name().expect("it was found by its name")))?;
    sync(work).and_then(|()| sync(&directories.data))
}

/// The store comes last, since it makes the directory a member's.
fn move_in(directories: &DataDirectories) -> io::Result<()> {
    let prepared = prepared(directories);
    move_files(&prepared.wal_directory(), &directories.wal_directory(), LOCK)?;
    fs::rename(prepared.member().join(STORE), directories.member().join(STORE))?;
    sync(&directories.member())
}
