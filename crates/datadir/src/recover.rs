//! Makes a new single-node cluster out of another member's directory, which it never changes.
//!
//! [`quorate_store::store::salvage`] and [`quorate_consensus::salvage`] decide what is kept of damaged files.

use crate::build::{BuildPlan, Built, build};
use crate::disk::UnnamedDisk;
use crate::initial_cluster::NewCluster;
use crate::layout::{DataDirectories, STORE};
use crate::lock::ensure_unused;
use crate::reading_disk::ReadingDisk;
use anyhow::{Context, bail, ensure};
pub use quorate_consensus::salvage::LogEnd;
use quorate_consensus::salvage::SalvagedLog;
use quorate_consensus::wal::Wal;
use quorate_etcd_files::export::Export;
use quorate_proto::etcdserverpb::Member;
use quorate_proto::quoratepb::{Checkpoint, DataSummary};
use quorate_store::meta::timeline::{TimelineStart, timeline_id_in};
use quorate_store::storage::disk::{Disk, DiskFile};
use quorate_store::store::Store;
use quorate_store::store::salvage::{Losses, Salvage};
use std::sync::Arc;
use std::thread;
use std::time::Duration;

/// Attempts to open the files of a running member, which replaces some of them now and then.
const ATTEMPTS_MAX: u32 = 100;
/// The pause between two attempts.
const ATTEMPT_PAUSE: Duration = Duration::from_millis(20);

/// The size of one write to an exported file.
const CHUNK_BYTES: usize = 1 << 20;

/// The open files of a surviving directory.
pub struct Survivor {
    store: Salvage,
    log: SalvagedLog,
}

/// What a recovery keeps and what it gives up.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RecoveryPreview {
    /// The newest entry that was applied.
    pub index: u64,
    /// The revision after that entry.
    pub revision: i64,
    /// The number of applied entries that were not known to be committed.
    pub uncommitted: u64,
    /// The id, name and peer URLs of each old member that the new cluster drops.
    pub members_lost: Vec<(u64, String, String)>,
    /// The number of keys in the new store.
    pub keys: u64,
    /// The number of its leases.
    pub leases: u64,
    /// Whether the log may have had later entries.
    pub log_end: LogEnd,
    /// The parts of the store that cannot be read.
    pub losses: Losses,
}

fn ensure_store(directories: &DataDirectories) -> anyhow::Result<()> {
    directories.ensure_usable()?;
    ensure!(directories.has_store(), "{} is no data directory of a member", directories.data.display());
    Ok(())
}

/// Opens the directory of a member that does not run. It may be damaged.
pub fn open_stopped(directories: &DataDirectories) -> anyhow::Result<Survivor> {
    ensure_store(directories)?;
    ensure_unused(&directories.member())?;
    let store = open_store(directories)?;

    let (root, name) = directories.wal_parts();
    let log = SalvagedLog::read(&ReadingDisk::new(root), &name, store.checkpoint());
    Ok(Survivor { store, log: log.with_context(|| format!("in {}", directories.wal_directory().display()))? })
}

/// Opens the directory of a member that may be running. The result has everything that the member wrote before this call.
pub fn open_in_use(directories: &DataDirectories) -> anyhow::Result<Survivor> {
    ensure_store(directories)?;
    let mut attempts = 1;
    loop {
        let opened = try_open_in_use(directories);
        if opened.is_ok() || attempts == ATTEMPTS_MAX || ensure_unused(&directories.member()).is_ok() {
            return opened;
        }
        attempts += 1;
        thread::sleep(ATTEMPT_PAUSE);
    }
}

fn open_store(directories: &DataDirectories) -> anyhow::Result<Salvage> {
    Salvage::open(Arc::new(ReadingDisk::new(directories.member())), STORE)
        .with_context(|| format!("in {}", directories.data.display()))
}

/// Reads the log first, since a store that is newer than it lacks nothing.
fn try_open_in_use(directories: &DataDirectories) -> anyhow::Result<Survivor> {
    let ((root, name), in_directory) = (directories.wal_parts(), || format!("in {}", directories.data.display()));
    let (identity, log) = Wal::read(&ReadingDisk::new(root), &name).with_context(in_directory)?.with_context(|| {
        format!("there is no log in {}: does it lie elsewhere?", directories.wal_directory().display())
    })?;

    // A member removes or compresses a file only after a newer checkpoint.
    let store = open_store(directories)?;
    ensure!(store.is_current(STORE), "the member replaces its files faster than they can be opened; try again");

    let applied = store.checkpoint().applied_index;
    log.check(&name, applied).with_context(in_directory)?;
    Ok(Survivor { store, log: SalvagedLog::from_intact(identity, &log, applied) })
}

fn ensure_whole(preview: &RecoveryPreview) -> anyhow::Result<()> {
    ensure!(
        preview.losses.is_empty(),
        "the member's store is damaged: stop the member, and ask `quorate utl check` what to do"
    );
    Ok(())
}

impl Survivor {
    /// Returns the id of the old cluster, or 0 if it is lost.
    pub fn cluster_id(&self) -> u64 {
        self.log.identity.cluster_id
    }

    /// Returns whether no entry is known to be missing.
    pub fn has_whole_log(&self) -> bool {
        !matches!(self.log.end, LogEnd::Lost(_))
    }

    /// Describes the data without applying the log.
    pub fn data_summary(&self) -> DataSummary {
        let (checkpoint, last) = (self.store.checkpoint(), self.log.entries.last());
        let mut timeline = checkpoint.timeline.unwrap_or_default();
        let naming = self.log.entries.iter().find_map(|entry| Some((timeline_id_in(entry.data.clone())?, entry.index)));
        if let Some(naming) = naming.filter(|_| timeline.id == 0) {
            (timeline.id, timeline.id_entry_index) = naming;
        }

        DataSummary {
            timeline: Some(timeline),
            revision: checkpoint.revision,
            index: last.map_or(checkpoint.applied_index, |entry| entry.index),
            term: last.map_or(checkpoint.applied_term, |entry| entry.term),
            current_term: self.log.term,
            unapplied: self.log.entries.len() as u64,
            cluster_id: self.cluster_id(),
            ..DataSummary::default()
        }
    }

    /// Returns the old member's name and peer URLs, which are empty if they are unknown.
    pub fn member(&self) -> (String, Vec<String>) {
        self.own().map(|member| (member.name.clone(), member.peer_urls.clone())).unwrap_or_default()
    }

    /// The member to which the directory belonged, if that is known.
    fn own(&self) -> Option<&Member> {
        match &self.store.checkpoint().members[..] {
            [only] => Some(only),
            members => members.iter().find(|member| member.id == self.log.identity.member_id),
        }
    }

    /// Works like [`Self::recover`], but fails if a record is lost.
    pub fn copy(
        &self,
        directories: &DataDirectories,
        cluster: &NewCluster,
        timeline_start: TimelineStart,
        progress: &mut dyn FnMut(u64),
    ) -> anyhow::Result<Built> {
        self.recover(directories, cluster, timeline_start, progress, ensure_whole)
    }

    /// Builds the new cluster's only member in `directories`. The losses are known only after the log is applied there. If
    /// `confirm` then fails, the directories are removed again. `progress` receives the count of copied records, and is dropped
    /// before `confirm` runs.
    pub fn recover(
        &self,
        directories: &DataDirectories,
        cluster: &NewCluster,
        timeline_start: TimelineStart,
        progress: impl FnMut(u64),
        confirm: impl FnOnce(&RecoveryPreview) -> anyhow::Result<()>,
    ) -> anyhow::Result<Built> {
        self.rebuild(directories, cluster, timeline_start, progress, |_, preview| confirm(preview))
    }

    /// Returns etcd's snapshot file of the data, as a temporary file. The log is applied in `directories`, which stay vacant.
    pub(crate) fn export(
        &self,
        directories: &DataDirectories,
        cluster: &NewCluster,
    ) -> anyhow::Result<Arc<dyn DiskFile>> {
        let mut exported = None;
        let built = self.rebuild(directories, cluster, TimelineStart::default(), drop, |store, preview| {
            ensure_whole(preview)?;
            let (file, mut export) = (UnnamedDisk::default().create("db")?, Export::new(&store.point_in_time())?);
            while let Some(chunk) = export.next(CHUNK_BYTES)? {
                file.write_at(&chunk, file.len()?)?;
            }
            exported = Some(file);
            bail!("the directories are not needed any more")
        });
        exported.ok_or_else(|| built.expect_err("the build was given up"))
    }

    fn rebuild(
        &self,
        directories: &DataDirectories,
        cluster: &NewCluster,
        timeline_start: TimelineStart,
        mut progress: impl FnMut(u64),
        confirm: impl FnOnce(&Store, &RecoveryPreview) -> anyhow::Result<()>,
    ) -> anyhow::Result<Built> {
        let timeline_start =
            TimelineStart { parent_term: timeline_start.parent_term.max(self.log.term), ..timeline_start };
        build(directories, cluster, move |builder| {
            let mut count = 0;
            let replay = self.store.copy(&self.log.batches, &mut |record| {
                count += 1;
                progress(count);
                builder.append_record(&record)
            })?;
            let replay_step = move |store: &mut Store| {
                let (revision, losses) = self.log.apply(store, replay)?;
                confirm(store, &self.preview(store, revision, losses))
            };
            let plan = BuildPlan {
                replay_step: Some(Box::new(replay_step)),
                timeline_start,
                clears_corrupt_alarms: true,
                ..BuildPlan::default()
            };

            let mut old = self.store.checkpoint().clone();
            // The old member may have renewed a lease since its first checkpoint.
            old.leases.iter_mut().for_each(|lease| lease.remaining_s = 0);
            // A log begins after an entry, and index 0 would mean a member that never ran.
            let (applied_index, applied_term) = (old.applied_index.max(1), old.applied_term.max(1));
            Ok((Checkpoint { applied_index, applied_term, ..old }, plan))
        })
    }

    fn preview(&self, store: &Store, revision: i64, losses: Losses) -> RecoveryPreview {
        let (stats, own_id) = (store.reader().stats(), self.own().map(|member| member.id));
        let others = self.store.checkpoint().members.iter().filter(|member| Some(member.id) != own_id);
        RecoveryPreview {
            index: stats.applied_index,
            revision,
            uncommitted: self.log.entries.iter().filter(|entry| entry.index > self.log.commit).count() as u64,
            members_lost: others.map(|member| (member.id, member.name.clone(), member.peer_urls.join(","))).collect(),
            keys: stats.keys,
            leases: stats.leases,
            log_end: self.log.end.clone(),
            losses,
        }
    }
}
