//! Builds a new member's data directory, for a restore, an import or a recovery.
//!
//! The steps are: write the records, apply further log entries, set the new cluster's members and timeline, and begin the
//! write-ahead log. Invariants:
//!
//! - A failed build removes its directory. A killed build leaves a marker file, which keeps a member from starting there.
//! - A build never changes a directory that another process has finished or is still building.

use crate::disk::{Durability, RealDisk, create_marker, create_new_directory_durably};
use crate::fingerprint::fingerprint;
use crate::initial_cluster::NewCluster;
use crate::layout::{DataDirectories, REVISION_LOG, STORE, is_vacant, wal_config};
use crate::lock::lock_directory;
use anyhow::{Context, bail};
use quorate_consensus::api::{HardState, Persist, SnapshotPoint};
use quorate_consensus::wal::{Identity, Wal};
use quorate_kubernetes::keys::is_event;
use quorate_proto::etcdserverpb::{AlarmMember, AlarmType, Member};
use quorate_proto::quoratepb::{Checkpoint, ConfState, LeaseRecord};
use quorate_store::lock_pause::{self, LockTtls};
use quorate_store::meta::admissions::Admissions;
use quorate_store::meta::members::{Membership, is_plain_learner};
use quorate_store::meta::timeline::{self, TimelineStart};
use quorate_store::storage::disk::Disk;
use quorate_store::store::builder::{StoreBuilder, amend};
use quorate_store::store::{Bootstrap, Store, StoreConfig};
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::path::Path;
use std::sync::Arc;

/// A step that changes the new store after its records are written, for example by replaying a log.
pub type ReplayStep<'a> = Box<dyn FnOnce(&mut Store) -> anyhow::Result<()> + 'a>;

/// The inputs of a build, apart from the records and the checkpoint.
#[derive(Default)]
pub struct BuildPlan<'a> {
    /// Runs on the store after its records are written.
    pub replay_step: Option<ReplayStep<'a>>,
    /// Alarms to add after that step.
    pub alarms: Vec<AlarmMember>,
    /// The index and term at which the new log begins. `None` keeps those of the store's last applied entry.
    pub position: Option<(u64, u64)>,
    /// How the new timeline begins. Its `parent_term` is raised to the store's applied term if that is higher.
    pub timeline_start: TimelineStart,
    /// Whether to clear the old cluster's CORRUPT alarms, because only readable records were copied.
    pub clears_corrupt_alarms: bool,
}

/// The result of a build.
#[derive(Clone, Debug, PartialEq)]
pub struct Built {
    /// The checkpoint of the new store.
    pub checkpoint: Checkpoint,
    /// The newest revision of the data, before any revision bump.
    pub latest_revision: i64,
}

/// Fails with etcdutl's message if the directories are occupied. The remains of an interrupted restore or import do not
/// count.
pub fn ensure_vacant(directories: &DataDirectories) -> anyhow::Result<()> {
    let is_unfinished = directories.is_unfinished();
    if !is_unfinished && !directories.holds_at_most(|_| false) {
        bail!(occupied(&directories.data));
    }
    match &directories.wal {
        Some(wal) if wal.exists() && !(is_unfinished && is_vacant(wal)) => bail!(wal_exists(wal)),
        _ => Ok(()),
    }
}

fn occupied(data: &Path) -> String {
    format!("data-dir {:?} not empty or could not be read", data.display().to_string())
}

fn wal_exists(wal: &Path) -> String {
    format!("wal-dir {:?} exists", wal.display().to_string())
}

/// Builds a data directory. `builder` appends the records, and returns the checkpoint and the plan for the remaining steps.
pub fn build<'a>(
    directories: &DataDirectories,
    cluster: &NewCluster,
    builder: impl FnOnce(&mut StoreBuilder) -> anyhow::Result<(Checkpoint, BuildPlan<'a>)>,
) -> anyhow::Result<Built> {
    ensure_vacant(directories)?;
    let claimed = Claimed::take(directories)?;
    let made = while_unfinished(directories, || {
        let made = make(directories, cluster, builder)?;
        directories.mark_for_scripts().map(|()| made)
    });
    if made.is_err() {
        // The remains must not be mistaken for a member's data.
        claimed.remove();
    }
    made
}

/// Builds the directory of a member that knows its cluster, and has neither data nor a Raft configuration. So it cannot campaign
/// before the leader has sent it a snapshot.
pub(crate) fn build_empty(directories: &DataDirectories, cluster: &NewCluster) -> anyhow::Result<()> {
    let _claimed = Claimed::take(directories)?;
    let disk: Arc<dyn Disk> = Arc::new(RealDisk::new(directories.member(), Durability::Synced));
    let bootstrap = Bootstrap { members: cluster.members.clone(), conf_state: ConfState::default() };
    Store::open(disk, STORE, StoreConfig { revlog: REVISION_LOG }, bootstrap)?.close()?;
    open_log(directories, cluster).map(drop)
}

/// Directories that this process alone may fill, for as long as this lives.
struct Claimed<'directories> {
    directories: &'directories DataDirectories,
    /// Whether the data directory existed before. It then stays after a failure.
    had_data: bool,
    _lock: File,
}

impl<'directories> Claimed<'directories> {
    /// Takes a directory that was vacant a moment ago. If several processes want it, the first one gets it, and the others change
    /// nothing.
    fn take(directories: &'directories DataDirectories) -> anyhow::Result<Self> {
        let (had_data, was_unfinished) = (directories.data.is_dir(), directories.is_unfinished());
        let lock = lock_directory(&directories.member(), Durability::Synced)?;
        if !directories.is_unfinished() {
            bail!(occupied(&directories.data));
        }

        // The process that began here is gone, since it held the lock.
        let claimed = Self { directories, had_data, _lock: lock };
        claimed.clear_member().with_context(|| format!("cannot empty {}", directories.member().display()))?;

        if let Some(wal) = &directories.wal
            && !(was_unfinished && wal.is_dir() && is_vacant(wal))
            && let Err(error) = create_new_directory_durably(wal, Durability::Synced)
        {
            claimed.remove_member();
            match error.kind() {
                io::ErrorKind::AlreadyExists => bail!(wal_exists(wal)),
                _ => return Err(error).with_context(|| format!("cannot create {}", wal.display())),
            }
        }
        Ok(claimed)
    }

    /// Leaves both directories as vacant as they were. The marker of an unfinished build is removed after the data, and the
    /// lock last, because this process may be killed and another one may be waiting for the directory.
    fn remove(&self) {
        let _ = fs::remove_dir_all(self.directories.wal_directory());
        let _ = self.clear_member();
        self.remove_member();
    }

    /// Removes everything from the member's directory but the lock. The marker of an unfinished build goes last.
    fn clear_member(&self) -> io::Result<()> {
        let unless_absent = |removed: io::Result<()>| match removed {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            removed => removed,
        };
        unless_absent(fs::remove_dir_all(DataDirectories::new(&self.directories.data).wal_directory()))?;
        unless_absent(fs::remove_dir_all(self.directories.member().join(STORE)))?;
        unless_absent(fs::remove_file(self.directories.download()))?;
        self.directories.unmark_for_scripts();
        unless_absent(fs::remove_file(self.directories.unfinished()))
    }

    fn remove_member(&self) {
        let _ = fs::remove_dir_all(self.directories.member());
        if !self.had_data {
            let _ = fs::remove_dir(&self.directories.data);
        }
    }
}

fn make<'a>(
    directories: &DataDirectories,
    cluster: &NewCluster,
    builder: impl FnOnce(&mut StoreBuilder) -> anyhow::Result<(Checkpoint, BuildPlan<'a>)>,
) -> anyhow::Result<Built> {
    let disk: Arc<dyn Disk> = Arc::new(RealDisk::new(directories.member(), Durability::Synced));
    let mut store_builder = StoreBuilder::begin(disk.clone(), STORE, REVISION_LOG)?;
    let (checkpoint, mut plan) = builder(&mut store_builder)?;
    let leases = store_builder.finish(checkpoint)?.leases;
    let (outage_s, mut ttls) = (plan.timeline_start.loss.and_then(|loss| loss.outage_s), LockTtls::default());
    if plan.replay_step.is_some() || outage_s.is_some() {
        let mut store = Store::open(disk.clone(), STORE, StoreConfig { revlog: REVISION_LOG }, Bootstrap::default())?;
        plan.replay_step.take().map_or(Ok(()), |replay_step| replay_step(&mut store))?;
        ttls = outage_s.map_or(ttls, |_| lock_pause::longest_ttls(store.reader().leases(), is_event));
        store.close()?;
    }
    i64::try_from(plan.timeline_start.revision_bump).ok().context("--bump-revision is too large")?;
    let mut conf_state = ConfState::default();
    let mut latest_revision = 0;
    let mut begun = Ok(());
    let checkpoint = amend(disk, STORE, |checkpoint| {
        latest_revision = checkpoint.revision;
        // Only the data tells which members were removed, and a backup's log has just been applied.
        let members = cluster.admitted(&Admissions::load(&checkpoint.admissions));
        let ids = |is_wanted: fn(&Member) -> bool| -> Vec<u64> {
            members.iter().filter(|member| is_wanted(member)).map(|member| member.id).collect()
        };
        (conf_state.voters, conf_state.learners) = (ids(|member| !member.is_learner), ids(|member| member.is_learner));
        assert!(conf_state.voters.contains(&cluster.member_id), "the new member is a voter of its cluster");
        Membership::new(members.iter().cloned()).save(checkpoint);
        if cluster.promotes_learners {
            checkpoint.auto_promoted = ids(is_plain_learner);
        }
        checkpoint.conf_state = Some(conf_state.clone());
        // The first leader says which version its cluster speaks.
        checkpoint.cluster_version = String::new();
        checkpoint.downgrade_target = String::new();
        // It also starts the clock of the v2 tree at the time of day. The feature level stays, since the records may need it.
        if let Some(tree) = &mut checkpoint.v2 {
            ttls.any_s = ttls.any_s.max(lock_pause::longest_v2_ttl_s(tree));
            tree.time_ns = 0;
        }
        if let Some(loss) = &mut plan.timeline_start.loss {
            loss.wait_for(ttls);
        }
        let parent_term = plan.timeline_start.parent_term.max(checkpoint.applied_term);
        if let Some((index, term)) = plan.position {
            (checkpoint.applied_index, checkpoint.applied_term) = (index, term);
        }
        begun = timeline::begin(checkpoint, &TimelineStart { parent_term, ..plan.timeline_start });
        checkpoint
            .timeline
            .iter_mut()
            .for_each(|timeline| timeline.first_term = timeline.first_term.max(checkpoint.applied_term));
        checkpoint.alarms.extend(&plan.alarms);
        if plan.clears_corrupt_alarms {
            for alarms in [&mut checkpoint.alarms, &mut checkpoint.automatic_alarms] {
                alarms.retain(|raised| raised.alarm != AlarmType::Corrupt as i32);
            }
        }
        keep_remaining_times(checkpoint, &leases);
        adopt_space_alarms(checkpoint);
        checkpoint.fingerprint = fingerprint(checkpoint);
    })?;
    begun?;
    assert!(checkpoint.revision >= latest_revision, "a new history never lowers the revision");
    debug_assert_eq!(checkpoint.fingerprint, fingerprint(&checkpoint), "the seed covers the final state of the store");

    begin_log(directories, cluster, &checkpoint, conf_state)?;
    Ok(Built { checkpoint, latest_revision })
}

/// Gives the leases of `before` their remaining times back: a store that applied entries on top has dropped them.
fn keep_remaining_times(checkpoint: &mut Checkpoint, before: &[LeaseRecord]) {
    let times: BTreeMap<_, _> = before.iter().map(|lease| ((lease.id, lease.renewals), lease.remaining_s)).collect();
    for lease in &mut checkpoint.leases {
        lease.remaining_s = times.get(&(lease.id, lease.renewals)).copied().unwrap_or(0);
    }
}

/// A NOSPACE alarm was about the quota of the old cluster. The new one counts it as its own, and so clears it once
/// there is room.
fn adopt_space_alarms(checkpoint: &mut Checkpoint) {
    let is_own =
        |alarm: &&AlarmMember| checkpoint.automatic_alarms.contains(alarm) || alarm.alarm == AlarmType::Nospace as i32;
    checkpoint.automatic_alarms = checkpoint.alarms.iter().filter(is_own).copied().collect();
}

/// Marks the directory durably as unfinished until `work` has succeeded. The process may be killed at any moment, and a store
/// without a log would be mistaken for a new member's.
fn while_unfinished<T>(directories: &DataDirectories, work: impl FnOnce() -> anyhow::Result<T>) -> anyhow::Result<T> {
    let path = directories.unfinished();
    let directory = create_marker(&path).with_context(|| format!("cannot write {}", path.display()))?;
    let made = work()?;
    let removed = fs::remove_file(&path).and_then(|()| directory.sync_all());
    removed.with_context(|| format!("cannot remove {}", path.display()))?;
    Ok(made)
}

fn open_log(directories: &DataDirectories, cluster: &NewCluster) -> anyhow::Result<Wal> {
    let (root, directory) = directories.wal_parts();
    let disk: Arc<dyn Disk> = Arc::new(RealDisk::new(root, Durability::Synced));
    let identity = Identity { cluster_id: cluster.cluster_id, member_id: cluster.member_id };
    Ok(Wal::open(disk, &directory, wal_config(), identity)?.0)
}

fn begin_log(
    directories: &DataDirectories,
    cluster: &NewCluster,
    checkpoint: &Checkpoint,
    conf_state: ConfState,
) -> anyhow::Result<()> {
    let mut wal = open_log(directories, cluster)?;
    let (index, term) = (checkpoint.applied_index, checkpoint.applied_term);
    assert!(
        checkpoint.timeline.is_some_and(|timeline| timeline.first_term >= term),
        "the member starts in a term that is not below that of its last entry"
    );
    wal.append(&[Persist {
        number: 1,
        hard_state: Some(HardState {
            term: checkpoint.timeline.map_or(term, |timeline| timeline.first_term),
            vote: 0,
            commit: index,
        }),
        entries: Vec::new(),
        snapshot: Some(SnapshotPoint { index, term, conf_state }),
    }])?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_proto::mvccpb::KeyValue;
    use quorate_store::kv::revision::Revision;
    use std::path::PathBuf;

    fn scene(name: &str) -> (PathBuf, NewCluster) {
        let directory = std::env::temp_dir().join(format!("quorate-build-{name}-{}", std::process::id()));
        let _ = fs::remove_dir_all(&directory);
        let url = "http://127.0.0.1:1";
        (directory, NewCluster::parse(&format!("m0={url}"), "token", "m0", url).expect("a cluster"))
    }

    fn one_key(builder: &mut StoreBuilder) -> anyhow::Result<(Checkpoint, BuildPlan<'static>)> {
        let key_value =
            KeyValue { key: "k".into(), create_revision: 2, mod_revision: 2, version: 1, ..KeyValue::default() };
        builder.append(Revision { main: 2, sub: 0 }, false, &prost::Message::encode_to_vec(&key_value))?;
        Ok((Checkpoint { applied_index: 1, applied_term: 1, ..Checkpoint::default() }, BuildPlan::default()))
    }

    #[test]
    fn a_build_writes_one_segment_of_the_log() {
        let (directory, cluster) = scene("segment");
        let directories = DataDirectories::new(&directory);
        build(&directories, &cluster, one_key).expect("built");
        let files = fs::read_dir(directories.wal_directory()).expect("it has a log");
        let bytes: u64 = files.map(|file| file.unwrap().metadata().unwrap().len()).sum();
        assert_eq!(bytes, crate::layout::WAL_SEGMENT_BYTES);
        fs::remove_dir_all(&directory).expect("removed");
    }

    /// A store without a log looks like that of a new member. A file marks a directory that is still being made, so that a
    /// member does not start empty after a restore was killed.
    #[test]
    fn no_member_starts_on_an_unfinished_build() {
        let (directory, cluster) = scene("kill");
        let directories = DataDirectories::new(&directory);
        assert!(directories.ensure_usable().is_ok(), "there is nothing");
        build(&directories, &cluster, |builder| {
            let reason = directories.ensure_usable().expect_err("it is not whole").to_string();
            assert!(reason.contains("interrupted"), "{reason}");
            one_key(builder)
        })
        .expect("built");
        assert!(directories.ensure_usable().is_ok() && directories.has_store());
        fs::remove_dir_all(&directory).expect("removed");
    }

    /// Two restores that began at the same time both saw a vacant place. The later one looks again once it has the
    /// lock, and must not remove what the first one made.
    #[test]
    fn of_two_builds_in_one_directory_the_first_wins() {
        let (directory, cluster) = scene("two");
        let directories = DataDirectories { data: directory.join("data"), wal: Some(directory.join("wal")) };
        let refusal =
            |directories: &DataDirectories| Claimed::take(directories).err().expect("it is taken").to_string();
        let other_data = DataDirectories { data: directory.join("other"), ..directories.clone() };
        build(&directories, &cluster, |builder| {
            assert!(refusal(&directories).contains("another process uses"));
            assert!(refusal(&other_data).contains("exists"), "the log's directory is taken, too");
            one_key(builder)
        })
        .expect("built");
        assert!(refusal(&directories).contains("not empty"));
        assert!(directories.has_store() && directories.has_log() && !other_data.data.exists());
        fs::remove_dir_all(&directory).expect("removed");
    }

    /// A kill may come before the mark, during the download or while the store is written.
    #[test]
    fn a_build_replaces_the_remains_of_a_killed_one() {
        let (directory, cluster) = scene("again");
        let cases = [&["lock"][..], &["lock", "unfinished", "download"], &["unfinished", "store/CURRENT", "wal/old"]];
        for (left, wal) in cases.into_iter().flat_map(|left| [(left, "wal"), (left, "data/wal")]) {
            let directories = DataDirectories { data: directory.join("data"), wal: Some(directory.join(wal)) };
            fs::create_dir_all(directory.join(wal)).expect("a directory");
            for path in left.iter().map(|name| directories.member().join(name)) {
                fs::create_dir_all(path.parent().expect("in the member's directory")).expect("a directory");
                fs::write(path, "old").expect("a file");
            }
            build(&directories, &cluster, one_key).expect("taken over");
            assert!(
                directories.ensure_usable().is_ok() && directories.has_log() && !directories.download().exists(),
                "{left:?}"
            );
            assert!(build(&directories, &cluster, one_key).is_err(), "a finished directory stays");

            // A log that is there may be another member's.
            fs::write(directories.unfinished(), "").expect("a mark");
            assert!(build(&directories, &cluster, one_key).is_err() && directories.has_log());
            fs::remove_dir_all(&directory).expect("removed");
        }
    }

    /// Runbooks for etcd move `member` away, and restore into the same directory.
    #[test]
    fn data_that_was_put_aside_stays_and_blocks_no_restore() {
        let (directory, cluster) = scene("kept");
        let directories = DataDirectories::new(&directory);
        let kept =
            ["etcd-2026-01-02T03-04-05.678", "before-recovery-1"].map(|name| directory.join(name).join("member"));
        kept.iter().for_each(|path| fs::create_dir_all(path).expect("a directory"));

        assert!(build(&directories, &cluster, |_| bail!("no")).is_err());
        build(&directories, &cluster, one_key).expect("restored");
        assert!(directories.has_store() && kept.iter().all(|path| path.exists()));

        fs::rename(directories.member(), directory.join("etcd-old")).expect("moved");
        assert!(build(&directories, &cluster, one_key).is_err(), "anything else blocks it, as in etcd");
        fs::remove_dir_all(&directory).expect("removed");
    }

    #[test]
    fn a_failed_build_leaves_the_directories_as_they_were() {
        let (directory, cluster) = scene("fails");
        let directories = DataDirectories { data: directory.join("data"), wal: Some(directory.join("wal")) };
        let fail = |directories: &DataDirectories| {
            build(directories, &cluster, |_| bail!("no")).expect_err("it fails").to_string()
        };
        assert_eq!(fail(&directories), "no");
        assert!(!directories.data.exists() && !directory.join("wal").exists());
        fs::create_dir(&directories.data).expect("made by the user");
        assert_eq!(fail(&directories), "no");
        assert!(is_vacant(&directories.data) && directories.data.exists());
        build(&directories, &cluster, one_key).expect("the place is as good as new");
        fs::remove_dir_all(&directory).expect("removed");
    }
}
