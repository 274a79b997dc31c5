//! A new cluster of one member, out of the folder of a member that survived its cluster.
//!
//! Owns what is taken and what is given up. Reads the old folder and never changes it. Invariant: everything in the old
//! member's log arrives, also what it did not know to be committed: that may have been acknowledged, and what was not is
//! of unknown outcome to whoever asked for it. Of a store that is damaged arrives what can be read.

use crate::build::{Built, Plan, build, replay};
use crate::initial_cluster::NewCluster;
use crate::layout::{Folders, REVISION_LOG, STORE};
use crate::lock::ensure_unused;
use crate::reading_disk::ReadingDisk;
use anyhow::{Context, ensure};
use quorate_etcd_files::wal::WalEntry;
use quorate_node::wal::{Identity, Recovered, Wal};
use quorate_proto::etcdserverpb::Member;
use quorate_proto::quoratepb::{Checkpoint, LogEntry};
use quorate_store::error::DiskError;
use quorate_store::meta::history::Beginning;
use quorate_store::storage::disk::Disk;
use quorate_store::storage::revlog::Record;
use quorate_store::store::salvage::{Losses, Salvage};
use quorate_store::store::seed::StoreSeed;
use quorate_store::store::{Bootstrap, Store, StoreConfig};
use std::sync::Arc;
use std::thread;
use std::time::Duration;

/// An entry of the log that holds commands, as the node numbers kinds.
const ENTRY_COMMANDS: u32 = 0;

/// The old member's store.
enum Source {
    Whole(Box<Store>),
    Damaged(Box<Salvage>),
}

/// What a surviving folder holds.
pub struct Survivor {
    source: Source,
    /// What the store says of itself beside its records.
    checkpoint: Checkpoint,
    recovered: Recovered,
    /// Where its log is damaged, and what cannot be read behind that.
    damage: Option<DiskError>,
    /// Whose folder it is.
    pub identity: Identity,
}

/// What a recovery keeps and what it gives up.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Outlook {
    /// The newest entry that will be applied.
    pub index: u64,
    /// The newest revision in the store's own files; entries of the log may raise it.
    pub revision: i64,
    /// Entries of the log that will be applied on top of the store.
    pub replayed: u64,
    /// Those of them that were not known to be committed.
    pub uncommitted: u64,
    /// The members that the new cluster has no more: names and peer URLs.
    pub members_lost: Vec<(u64, String, String)>,
    /// Keys that exist.
    pub keys: u64,
    /// Leases.
    pub leases: u64,
    /// Why the end of the log is given up.
    pub damage: Option<String>,
    /// What of the store cannot be read.
    pub losses: Losses,
}

/// Attempts to read the files of a running member, which replaces some of them now and then.
const ATTEMPTS_MAX: u32 = 20;
/// Between two of them.
const ATTEMPT_PAUSE: Duration = Duration::from_millis(50);

fn ensure_store(folders: &Folders) -> anyhow::Result<()> {
    folders.ensure_usable()?;
    ensure!(folders.has_store(), "{} is no data folder of a member", folders.data.display());
    Ok(())
}

/// Opens a folder for reading, and reads all of its records: what is damaged is told from what is whole.
pub fn survey(folders: &Folders) -> anyhow::Result<Survivor> {
    ensure_store(folders)?;
    ensure_unused(&folders.member())?;
    let source = match open_store(folders).and_then(|store| check_records(&store).map(|()| store)) {
        Err(error) if is_corrupt(&error) => {
            let disk = Arc::new(ReadingDisk::new(folders.member()));
            let salvage = Salvage::open(disk, STORE).with_context(|| format!("in {}", folders.data.display()))?;
            Source::Damaged(salvage.context("there is no store")?.into())
        }
        store => Source::Whole(store?.into()),
    };
    let checkpoint = source.checkpoint();
    let (wal_root, wal_name) = folders.wal_parts();
    let wal_disk = ReadingDisk::new(wal_root);
    let (identity, mut recovered, mut damage) = match read_log(folders) {
        // The store alone is worth keeping.
        Err(_) if matches!(Wal::read(&wal_disk, &wal_name), Ok(None)) => {
            let missing = DiskError::corrupt(
                &wal_name,
                0,
                "there is no log; if it lies elsewhere, name its folder (--old-wal-dir)",
            );
            (Identity::default(), Recovered::default(), Some(missing))
        }
        Err(error) if is_corrupt(&error) => Wal::salvage(&wal_disk, &wal_name, checkpoint.applied_index),
        log => log.map(|(identity, recovered)| (identity, recovered, None))?,
    };
    let applied = (checkpoint.applied_index, checkpoint.applied_term);
    if let Err(gap) = recovered.check_whole(&wal_name, applied, checkpoint.received_index) {
        recovered.entries.clear();
        damage.get_or_insert(gap);
    }
    Ok(Survivor { source, checkpoint, recovered, damage, identity })
}

/// Without what is said to those who have another choice.
fn place_and_fault(error: &DiskError) -> String {
    match error {
        DiskError::Corrupt { path, what, .. } => format!("{path}: {what}"),
        DiskError::Io { .. } | DiskError::Version { .. } => error.to_string(),
    }
}

/// Whether files are damaged. One that may not be read is whole, for all that is known, and nothing is given up for it.
fn is_corrupt(error: &anyhow::Error) -> bool {
    matches!(error.downcast_ref(), Some(DiskError::Corrupt { .. }))
}

/// Reads all records. The scrub comes first, because only it notices a file of another store, which is then unreadable.
fn check_records(store: &Store) -> anyhow::Result<()> {
    let _ = store.reader().scrub().step(u64::MAX);
    each_record(store, &mut |_| Ok(()))
}

fn each_record(store: &Store, take: &mut dyn FnMut(Record) -> Result<(), DiskError>) -> anyhow::Result<()> {
    Ok(store.moment().records()?.try_for_each(|record| take(record?))?)
}

fn read_log(folders: &Folders) -> anyhow::Result<(Identity, Recovered)> {
    let (root, name) = folders.wal_parts();
    let found = Wal::read(&ReadingDisk::new(root), &name);
    let found = found.with_context(|| format!("in {}", folders.data.display()))?;
    found.with_context(|| format!("there is no log in {}: does it lie elsewhere?", folders.wal_folder().display()))
}

/// Opens a folder for reading whose member may run. What the member wrote before this began is there.
pub fn survey_in_use(folders: &Folders) -> anyhow::Result<Survivor> {
    ensure_store(folders)?;
    let mut attempts = 1;
    loop {
        let opened = open(folders);
        if opened.is_ok() || attempts == ATTEMPTS_MAX || ensure_unused(&folders.member()).is_ok() {
            return opened;
        }
        attempts += 1;
        thread::sleep(ATTEMPT_PAUSE);
    }
}

fn open_store(folders: &Folders) -> anyhow::Result<Store> {
    let disk: Arc<dyn Disk> = Arc::new(ReadingDisk::new(folders.member()));
    let config = StoreConfig { revlog: REVISION_LOG };
    Store::open(disk, STORE, config, Bootstrap::default()).with_context(|| format!("in {}", folders.data.display()))
}

/// The log first: a store that is newer than it lacks nothing.
fn open(folders: &Folders) -> anyhow::Result<Survivor> {
    let (identity, recovered) = read_log(folders)?;
    let store = open_store(folders)?;
    let fits = recovered.check(&folders.wal_parts().1, store.position().applied_index);
    fits.with_context(|| format!("in {}", folders.data.display()))?;
    let source = Source::Whole(store.into());
    Ok(Survivor { checkpoint: source.checkpoint(), source, recovered, damage: None, identity })
}

impl Source {
    fn checkpoint(&self) -> Checkpoint {
        match self {
            Self::Whole(store) => store.moment().checkpoint().clone(),
            Self::Damaged(salvage) => salvage.checkpoint().clone(),
        }
    }

    fn keys(&self) -> u64 {
        match self {
            Self::Whole(store) => store.reader().stats().keys,
            Self::Damaged(salvage) => salvage.keys(),
        }
    }

    /// Puts every record that can be read into a new store.
    fn copy(&self, seed: &mut StoreSeed, progress: &mut dyn FnMut(u64)) -> anyhow::Result<()> {
        let mut count = 0;
        let mut take = |record: Record| {
            seed.append_record(&record)?;
            count += 1;
            progress(count);
            Ok(())
        };
        match self {
            Self::Damaged(salvage) => Ok(salvage.each(&mut take)?),
            Self::Whole(store) => each_record(store, &mut take),
        }
    }
}

impl Survivor {
    /// Entries behind the store.
    fn entries(&self) -> Vec<&LogEntry> {
        let applied = self.checkpoint.applied_index;
        self.recovered.entries.iter().filter(|entry| entry.index > applied).collect()
    }

    /// What will be kept and given up, when `cluster` is the new one.
    pub fn outlook(&self) -> Outlook {
        let entries = self.entries();
        let commit = self.recovered.hard_state.commit;
        let own_id = self.own().map(|member| member.id);
        let others = self.checkpoint.members.iter().filter(|member| Some(member.id) != own_id);
        Outlook {
            index: entries.last().map_or(self.checkpoint.applied_index, |entry| entry.index),
            revision: self.checkpoint.revision,
            replayed: entries.len() as u64,
            uncommitted: entries.iter().filter(|entry| entry.index > commit).count() as u64,
            members_lost: others.map(|member| (member.id, member.name.clone(), member.peer_ur_ls.join(","))).collect(),
            keys: self.source.keys(),
            leases: self.checkpoint.leases.len() as u64,
            damage: self.damage.as_ref().map(place_and_fault),
            losses: match &self.source {
                Source::Whole(_) => Losses::default(),
                Source::Damaged(salvage) => salvage.losses().clone(),
            },
        }
    }

    /// The old member's own name and peer URLs; empty where nobody knows.
    pub fn member(&self) -> (String, Vec<String>) {
        self.own().map(|member| (member.name.clone(), member.peer_ur_ls.clone())).unwrap_or_default()
    }

    /// Which of the members this one was, as far as anybody knows.
    fn own(&self) -> Option<&Member> {
        match &self.checkpoint.members[..] {
            [only] => Some(only),
            members => members.iter().find(|member| member.id == self.identity.member_id),
        }
    }

    /// Makes the new cluster's only member in `folders`.
    pub fn recover(
        &self,
        folders: &Folders,
        cluster: &NewCluster,
        beginning: Beginning,
        progress: &mut dyn FnMut(u64),
    ) -> anyhow::Result<Built> {
        let entries = self.entries();
        let replayed = entries.iter().map(|entry| WalEntry {
            index: entry.index,
            term: entry.term,
            // Changes of members are those of the old cluster.
            batch: (entry.entry_type == ENTRY_COMMANDS && !entry.data.is_empty()).then(|| entry.data.clone()),
        });
        // Our own entries are refused by the same rules as when they were new.
        let denied = std::cell::Cell::default();
        let beginning =
            Beginning { parent_term: beginning.parent_term.max(self.recovered.hard_state.term), ..beginning };
        let plan = Plan { on_top: replay(replayed.collect(), &denied), position: None, beginning, ends_damage: true };
        build(folders, cluster, |seed| {
            self.source.copy(seed, progress)?;
            let mut old = self.checkpoint.clone();
            // The old member may have renewed a lease since its first checkpoint.
            old.leases.iter_mut().for_each(|lease| lease.remaining_s = 0);
            // A log begins behind an entry: 0 would be a member that never ran.
            let applied_index = old.applied_index.max(1);
            let applied_term = old.applied_term.max(1);
            Ok((Checkpoint { applied_index, applied_term, ..old }, plan))
        })
    }
}
