//! Imports the data directory of a stopped etcd into a new directory of Quorate.
//!
//! The import copies etcd's backend file, and then replays the entries of etcd's log that the file lacks. Invariants:
//! every entry that etcd recorded as committed is imported, and the old directory is not changed.

use crate::build::{BuildPlan, Built, ReplayStep, build};
use crate::initial_cluster::NewCluster;
use crate::layout::DataDirectories;
use crate::lock::ensure_unused;
use crate::reading_disk::ReadingFile;
use crate::restore::checkpoint_of;
use anyhow::{Context, bail};
use quorate_etcd_files::bbolt::Reader;
use quorate_etcd_files::content::Content;
use quorate_etcd_files::import::load_records;
use quorate_etcd_files::members;
use quorate_etcd_files::replay::Replay;
use quorate_etcd_files::v2::{Snapshot, SnapshotError};
use quorate_etcd_files::wal::{WalFile, WalTail, read_tail};
use quorate_proto::etcdserverpb::AlarmMember;
use quorate_store::meta::timeline::TimelineStart;
use quorate_store::store::Store;
use std::fs::{File, TryLockError};
use std::path::Path;
use std::time::SystemTime;

/// The result of an import.
#[derive(Clone, Debug, PartialEq)]
pub struct Imported {
    /// The directory.
    pub built: Built,
    /// Number of records copied from the backend file.
    pub records: u64,
    /// Number of entries replayed from the log.
    pub replayed: u64,
    /// Number of replayed entries that were not known to be committed. They may have been acknowledged.
    pub uncommitted: u64,
    /// Whether the old cluster had other voters, which may have gone on without this member.
    pub has_other_voters: bool,
    /// Whether keys of the v2 API may be lost, because a snapshot or a part of the log is missing.
    pub lacks_v2: bool,
}

/// The newest snapshot of the v2 tree that is whole and that the data file goes beyond: the log holds what follows it.
fn v2_snapshot(directory: &Path, applied: u64) -> anyhow::Result<Snapshot> {
    let mut names = files_with_suffix(directory, ".snap")?;
    while let Some(name) = names.pop() {
        let path = directory.join(name);
        let bytes = std::fs::read(&path).with_context(|| format!("open {}", path.display()))?;
        match Snapshot::read(&bytes) {
            Ok(snapshot) if snapshot.index <= applied => return Ok(snapshot),
            Ok(_) | Err(SnapshotError::Damaged) => {}
            Err(error) => return Err(error).with_context(|| path.display().to_string()),
        }
    }
    Ok(Snapshot::default())
}

/// Names of files, ascending.
fn files_with_suffix(directory: &Path, suffix: &str) -> anyhow::Result<Vec<String>> {
    let entries = std::fs::read_dir(directory).with_context(|| format!("open {}", directory.display()))?;
    let names = entries.filter_map(|entry| entry.ok()?.file_name().into_string().ok());
    let mut names: Vec<String> = names.filter(|name| name.ends_with(suffix)).collect();
    names.sort();
    Ok(names)
}

/// Refuses the data file of a running etcd, which holds a lock on it.
pub fn ensure_stopped(file: &Path) -> anyhow::Result<()> {
    let opened = File::open(file).with_context(|| format!("open {}", file.display()))?;
    match opened.try_lock_shared() {
        Err(TryLockError::WouldBlock) => bail!("a running etcd uses {}: stop it first", file.display()),
        Ok(()) | Err(TryLockError::Error(_)) => Ok(()),
    }
}

fn wal_files(directory: &Path) -> anyhow::Result<Vec<WalFile>> {
    let open = |name: &String| {
        let path = directory.join(name);
        let file = ReadingFile::open(&path).with_context(|| format!("open {}", path.display()))?;
        Ok(WalFile { path: path.display().to_string(), file })
    };
    files_with_suffix(directory, ".wal")?.iter().map(open).collect()
}

/// Imports `from` into `directories`. `wal` is the old `--wal-dir`, if it had one.
pub fn import(
    from: &Path,
    wal: Option<&Path>,
    directories: &DataDirectories,
    cluster: &NewCluster,
    timeline_start: TimelineStart,
    progress: &mut dyn FnMut(u64),
) -> anyhow::Result<Imported> {
    let source = DataDirectories::new(from);
    if source.has_store() {
        bail!("{} is a data directory of Quorate already: start a member on it, or see `utl recover`", from.display());
    }
    let Some(file) = source.etcd_file() else {
        bail!("{} is no data directory of etcd: it has no member/snap/db", from.display());
    };
    ensure_unused(&source.member())?;
    ensure_stopped(&file)?;
    let wal_directory = wal.map_or_else(|| source.member().join("wal"), Path::to_path_buf);
    if wal.is_none() && matches!(wal_directory.try_exists(), Ok(false)) {
        bail!("there is no log in {}: if etcd had a --wal-dir, name it with --etcd-wal-dir", wal_directory.display());
    }
    EtcdFiles::open(&file, &source.snapshots(), &wal_directory)?.import(
        directories,
        cluster,
        timeline_start,
        progress,
        &mut |_| {},
    )
}

/// The files of a stopped etcd, checked and read except for the records.
pub(crate) struct EtcdFiles {
    pub(crate) reader: Reader,
    pub(crate) content: Content,
    pub(crate) v2: Snapshot,
    pub(crate) tail: WalTail,
}

impl EtcdFiles {
    /// Opens the data file, the snapshot of the v2 tree, and the log.
    pub(crate) fn open(file: &Path, snapshots: &Path, wal_directory: &Path) -> anyhow::Result<Self> {
        let reader = Reader::open(ReadingFile::open(file)?).with_context(|| file.display().to_string())?;
        reader.check().with_context(|| format!("{} is damaged", file.display()))?;
        let content = Content::read(&reader)?;

        let applied = content.checkpoint.applied_index;
        let v2 = v2_snapshot(snapshots, applied)?;
        let tail = read_tail(&wal_files(wal_directory)?, applied, v2.index)?;
        Ok(Self { reader, content, v2, tail })
    }

    /// Returns the alarms that are active at the end of the log.
    pub(crate) fn alarms(&self) -> Vec<AlarmMember> {
        Replay::new(&self.content).alarms_after(&self.tail.entries)
    }

    /// Builds a new member's directory.
    pub(crate) fn import(
        self,
        directories: &DataDirectories,
        cluster: &NewCluster,
        timeline_start: TimelineStart,
        progress: &mut dyn FnMut(u64),
        observe: &mut dyn FnMut(&Store),
    ) -> anyhow::Result<Imported> {
        let alarms = self.alarms();
        let Self { reader, content, v2, tail } = self;
        // The only voter's log is all committed: it alone decides.
        let table = members::table(&content, &v2, &tail);
        let has_other_voters = table.members.iter().any(|member| !member.is_learner && member.id != tail.member_id);
        // Only another voter can have given clients a revision that this member lacks.
        let timeline_start =
            TimelineStart { bumps_at_start: timeline_start.bumps_at_start && has_other_voters, ..timeline_start };
        let uncommitted =
            tail.entries.iter().filter(|entry| has_other_voters && entry.index > tail.commit).count() as u64;
        let v2 = tail
            .v2_steps
            .map(|steps| quorate_etcd_files::v2::tree(v2, steps, quorate_go_compat::since_1970_ns(SystemTime::now())));
        // Releases from 3.6 on have no v2 API, and 3.8 writes no `.snap` files.
        let lacks_v2 = v2.is_none() && content.is_before_3_6();

        let replay = Replay::new(&content);
        let replay_step: ReplayStep<'_> = Box::new(|store| Ok(replay.run(store, &tail.entries, observe)?));
        let mut records = 0;
        let replayed = tail.entries.len() as u64;
        let built = build(directories, cluster, |builder| {
            let taken = load_records(&reader, builder, progress)?;
            records = taken.records;
            let mut checkpoint = checkpoint_of(content, taken);
            for lease in &mut checkpoint.leases {
                // etcd's leader confirms a renewal even if it cannot commit the end of the lease's checkpoint. So only the files of a
                // single voter prove the remaining time, and 0 gives the lease its full TTL.
                let logged = tail.lease_remainders_s.get(&lease.id).copied();
                lease.remaining_s = if has_other_voters { 0 } else { logged.unwrap_or(lease.remaining_s) };
            }
            checkpoint.applied_term = checkpoint.applied_term.max(1);
            checkpoint.applied_index = checkpoint.applied_index.max(1);
            checkpoint.v2 = v2.or(checkpoint.v2);
            checkpoint.alarms.clear();
            Ok((
                checkpoint,
                BuildPlan { replay_step: Some(replay_step), alarms, timeline_start, ..BuildPlan::default() },
            ))
        })?;
        Ok(Imported { built, records, replayed, uncommitted, has_other_voters, lacks_v2 })
    }
}
