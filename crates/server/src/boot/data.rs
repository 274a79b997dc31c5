//! Opens the store and the log in the data directory, or creates them for a member that bootstraps or joins a cluster.

use super::disk_reserve::{self, release_reserve_if_full};
use crate::discovery;
use crate::join::{self, PortOpener};
use anyhow::{Context, Error, bail, ensure};
use quorate_consensus::wal::{self, Wal, WalConfig};
use quorate_datadir::adopt;
use quorate_datadir::disk::Durability;
use quorate_datadir::held::{HeldDirectories, Locks};
use quorate_datadir::layout::{DataDirectories, RESTORE_ADVICE, REVISION_LOG, STORE, WAL_SEGMENT_BYTES};
use quorate_datadir::lock::lock_directory_while;
use quorate_datadir::reading_disk::ReadingDisk;
use quorate_member::Storage;
use quorate_net::tls::TlsDialer;
use quorate_proto::etcdserverpb::Member;
use quorate_proto::quoratepb::{Checkpoint, ConfState, LeaseRecord};
use quorate_recovery_command::next_series;
use quorate_recovery_rules::start::{ForceRecord, HeldData, InitialData, LocalData, Plan};
use quorate_server_config::{Config, DiscoveryMethod, InitialClusterState};
use quorate_store::auth::AuthAction;
use quorate_store::error::{DiskError, advice};
use quorate_store::meta::members::provisional_name;
use quorate_store::meta::timeline::{self, TimelineId, TimelineStart};
use quorate_store::reader::StoreStats;
use quorate_store::storage::disk::Disk;
use quorate_store::storage::persist::StoreDirectory;
use quorate_store::store::builder::amend;
use quorate_store::store::{Bootstrap, Store, StoreConfig};
use quorate_telemetry::metrics::Metrics;
use std::fs::File;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::runtime::Runtime;

/// A member logs a warning once it has waited this long for another process to release a directory.
const LOCK_WARNING_AFTER: Duration = Duration::from_secs(1);

fn durability(config: &Config) -> Durability {
    if config.unsafe_no_fsync { Durability::Unsynced } else { Durability::Synced }
}

/// Reads the store's checkpoint without changing the directory. Damage is reported later, when the store is opened.
fn read_checkpoint(directories: &DataDirectories) -> Option<Checkpoint> {
    StoreDirectory::open(Arc::new(ReadingDisk::new(directories.member())), STORE).ok()?.1
}

/// Adds what to do to an error that is due to damaged files.
pub(super) fn with_advice(config: &Config, error: Error) -> Error {
    if !matches!(error.downcast_ref(), Some(DiskError::Corrupt { .. })) {
        return error;
    }
    let members = read_checkpoint(&config.directories).map_or(0, |checkpoint| checkpoint.members.len());
    Error::msg(format!("{error:#}. The file was changed or the disk is failing; {}", advice(members)))
}

/// The leases of a directory on which no member has run, with the times that they had left in etcd. A later process must not use
/// these times: it may have forgotten a renewal.
fn imported_leases(directories: &DataDirectories) -> Option<Vec<LeaseRecord>> {
    let is_first = directories.has_store() && !directories.has_begun();
    is_first.then(|| read_checkpoint(directories)).flatten().map(|checkpoint| checkpoint.leases)
}

/// Refuses a store without its log, unless a first start that was killed has left it.
fn ensure_never_ran(directories: &DataDirectories) -> anyhow::Result<()> {
    let Some(checkpoint) = read_checkpoint(directories) else { return Ok(()) };
    ensure!(
        checkpoint.applied_index == 0 && !directories.has_begun(),
        "{} has a store, but there is no log in {}. Is that the --wal-dir that the member ran with, and its disk mounted? Only if the log is \
         lost: {}",
        directories.data.display(),
        directories.wal_directory().display(),
        advice(checkpoint.members.len())
    );
    Ok(())
}

/// Refuses settings with which no member can begin, before anything is written.
pub(super) fn ensure_can_begin(config: &Config) -> anyhow::Result<()> {
    let directories = config.directories.clone();
    directories.ensure_readable()?;
    adopt::way_back::ensure_not_returning(&directories)?;
    if adopt::is_due(&directories) {
        return Ok(());
    }

    directories.ensure_usable()?;
    let is_new = !directories.has_log() && !directories.has_store();
    ensure!(
        !is_new || !adopt::is_closed(&directories) || adopt::kept(&directories).is_none(),
        "{} has lost its store and its log, as after an unfinished return to etcd. Move them back from quorate-*, or run \
         `quorate utl return-to-etcd`. To start without data instead, remove its directory member",
        directories.data.display()
    );
    // The member would ignore the snapshot, or start empty and overwrite it.
    let ignores_file = config.cluster.force_new_cluster && directories.etcd_file().is_some();
    ensure!(
        !ignores_file && (!is_new || !directories.has_snapshot()),
        "{} was left as it is, because Quorate does not start from member/snap/db. {RESTORE_ADVICE}",
        directories.data.display()
    );
    // A member writes the text only after its store and its log. One that may join a cluster gets the data from there.
    let may_join =
        config.cluster.initial_cluster_state != InitialClusterState::New && config.cluster.initial_cluster.len() > 1;
    ensure!(
        !is_new || !directories.has_placeholder() || may_join || directories.is_set_aside(),
        "{} has no data: its member/snap/db is only a text for start scripts, and member/store is missing. Copy the whole directory \
         member, or restore a snapshot. To start without data instead, remove that file",
        directories.data.display()
    );
    ensure!(
        !is_new || !directories.data.join("proxy/cluster").exists(),
        "{} belongs to etcd's v2 proxy, and this process would become a member. Use `etcd gateway start --endpoints=...` \
         instead (docs/proxies.md)",
        directories.data.display()
    );
    if is_new && config.cluster.is_replica {
        return config.cluster.verify_replica().map_err(Error::msg);
    }
    if is_new && matches!(config.cluster.discovery, DiscoveryMethod::Static) && !directories.is_set_aside() {
        config.cluster.verify_first_start().map_err(Error::msg)?;
    }
    Ok(())
}

/// Creates the directories, and locks them until the result is dropped.
pub(super) fn lock_directories(config: &Config) -> anyhow::Result<Locks> {
    let member = lock(config, &config.directories.member())?;
    Ok(Locks { member, wal: config.directories.wal.as_deref().map(|directory| lock(config, directory)).transpose()? })
}

/// Opens the locked directories. All later writes of the member go through the result.
pub(super) fn hold_directories(config: &Config, locks: Locks, metrics: &Metrics) -> anyhow::Result<HeldDirectories> {
    HeldDirectories::open(&config.directories, locks, durability(config), metrics.wal_times.clone())
}

/// Waits as etcd does until another process lets go of a directory: an old container may outlive the beginning of the new one.
fn lock(config: &Config, directory: &Path) -> anyhow::Result<File> {
    let mut has_logged = false;
    lock_directory_while(directory, durability(config), &mut |waited| {
        if waited >= LOCK_WARNING_AFTER && !has_logged {
            has_logged = true;
            tracing::warn!(
                "path" = directory.display().to_string(),
                "another process uses this directory; waiting until it exits. If two members are meant to run here, \
                 give each its own --data-dir"
            );
        }
        true
    })
}

/// The ids and the first store of a member without data.
pub(super) struct Start {
    identity: wal::Identity,
    bootstrap: Bootstrap,
    /// Whether the cluster's history is one that `--quorate-new-data-retention` may compact.
    has_new_data: bool,
}

/// Asks the other members before anything is written, if the data directory is new. Scripts take a directory that is not empty for a
/// member's, and start it without the flags for joining. So a failed join must leave nothing.
pub(super) fn find_start_first(
    config: &Config,
    runtime: &Runtime,
    dialer: &TlsDialer,
    ports: &dyn PortOpener,
) -> anyhow::Result<Option<Start>> {
    let is_new = !config.directories.member().exists() && !config.directories.has_log();
    // With `auto` or a discovery service, asking changes something elsewhere, so the directory must be known to work.
    let only_asks = config.cluster.initial_cluster_state != InitialClusterState::Auto
        && matches!(config.cluster.discovery, DiscoveryMethod::Static);
    (is_new && only_asks).then(|| find_start(config, runtime, dialer, ports)).transpose()
}

/// Waits for the plan of a member without data, and returns its ids and its first store.
fn find_start(config: &Config, runtime: &Runtime, dialer: &TlsDialer, ports: &dyn PortOpener) -> anyhow::Result<Start> {
    let (found, local) = if config.directories.is_set_aside() {
        // A discovery service must not count the member a second time.
        let mut rejoining = config.clone();
        rejoining.cluster.initial_cluster_state = InitialClusterState::Auto;
        (discovery::find_members(&rejoining, runtime)?.into_owned(), LocalData::SetAside)
    } else {
        let found = discovery::find_members(config, runtime)?.into_owned();
        found.cluster.verify_first_start().map_err(Error::msg)?;
        (found, LocalData::Empty)
    };

    let token = &config.cluster.initial_cluster_token;
    match runtime.block_on(join::plan_without_data(&found, token, local, ports, dialer))? {
        Plan::Bootstrap { data, beside, has_new_data } => {
            if let Some(id) = beside {
                tracing::warn!(
                    "cluster-id" = format!("{id:x}"),
                    reason = "the peer URLs are the same, but --initial-cluster-token is not. Stop the old members",
                    "another cluster runs at these addresses; this member makes a new one"
                );
            }
            let (identity, bootstrap) = as_initial_member(&found, data);
            Ok(Start { identity, bootstrap, has_new_data })
        }
        Plan::Join { cluster_id, member_id, members, has_new_data } => {
            let (identity, bootstrap) = as_added(cluster_id, member_id, members);
            Ok(Start { identity, bootstrap, has_new_data })
        }
        Plan::Refuse(refusal) => Err(refusal.into()),
        plan => unreachable!("a member without data has the plan {plan:?}"),
    }
}

/// Removes the empty store of a start that was killed before it made its log. It names the members of that attempt.
fn remove_unused_store(directories: &DataDirectories) -> anyhow::Result<()> {
    let is_empty = |checkpoint: Checkpoint| checkpoint.applied_index == 0 && checkpoint.revision <= 1;
    if read_checkpoint(directories).is_some_and(is_empty) && !directories.has_begun() {
        let store = directories.member().join(STORE);
        std::fs::remove_dir_all(&store).with_context(|| format!("cannot remove {}", store.display()))?;
    }
    Ok(())
}

/// The open files of a member.
pub(super) struct Data {
    storage: Storage,
    /// The members that a new store was given. It is empty at a restart.
    initial_members: Vec<Member>,
}

/// Opens store and log, or makes them for a new member. `ports` opens those on which it answers while it waits to join.
pub(super) fn open_data(
    config: &Config,
    start: Option<Start>,
    held: &HeldDirectories,
    runtime: &Runtime,
    dialer: &TlsDialer,
    ports: &dyn PortOpener,
) -> anyhow::Result<Data> {
    let directories = config.directories.clone();
    let member_directory = directories.member();
    let (wal_root, wal_name) = directories.wal_parts();
    let (member_disk, wal_disk) = (held.member_disk(), held.wal_disk());
    let kept_identity = Wal::identity_of(&*wal_disk, &wal_name).context("cannot read the log's first segment")?;
    let has_wal = kept_identity.is_some();
    let has_store = directories.has_store();
    if has_store && !has_wal {
        ensure_never_ran(&directories)?;
    }
    tracing::info!("{} local member", if has_wal { "restarting" } else { "starting" });
    let mut bootstrap = Bootstrap::default();
    let mut identity = kept_identity.unwrap_or_default();
    if !has_wal {
        remove_unused_store(&directories)?;
        let start = start.map_or_else(|| find_start(config, runtime, dialer, ports), Ok)?;
        (identity, bootstrap) = (start.identity, start.bootstrap);
        if config.operations.new_data_compaction.is_some() && !has_store && start.has_new_data {
            directories.mark_new_data()?;
        }
    } else if !has_store {
        bail!(
            "there is a log in {}, but no store in {}. Is this the --data-dir that the member ran with, and its disk mounted? Only if the \
             store is lost: {}",
            directories.wal_directory().display(),
            directories.member().display(),
            advice(0)
        );
    }
    let imported_leases = imported_leases(&directories);
    // The store writes when it is opened, too.
    let keeps_spares = release_reserve_if_full(&directories);
    let store_config = StoreConfig { revlog: REVISION_LOG };
    let initial_members = bootstrap.members.clone();
    let opened = match config.cluster.force_new_cluster {
        true => Store::open(member_disk.clone(), "store", store_config, bootstrap),
        false => Store::open_to_repair(member_disk.clone(), "store", store_config, bootstrap),
    };
    let in_member_directory = || format!("in {}", member_directory.display());
    let mut store = opened.with_context(in_member_directory)?;
    for damaged in store.repair_files().with_context(in_member_directory)? {
        if let DiskError::Corrupt { path, what, .. } = damaged {
            tracing::warn!(
                "path" = path,
                "error" = what,
                "a file is damaged; its copy was used, and it is written anew. Look at the disk"
            );
        }
    }
    ensure!(
        store.position().members.iter().next().is_some(),
        "{} has a store that names no members: its newest CHECKPOINT is missing; {}",
        member_directory.display(),
        advice(0)
    );
    let sync = !config.unsafe_no_fsync;
    let wal_config = WalConfig { segment_bytes: WAL_SEGMENT_BYTES, sync, keeps_spares, mark_seed: rand::random() };
    let in_wal_root = || format!("in {}", wal_root.display());
    let position = store.position();
    let opened = Wal::open_for_store(wal_disk, &wal_name, wal_config, identity, position.applied_index);
    let (mut wal, mut recovered, damage) = opened.with_context(in_wal_root)?;
    if let Some(DiskError::Corrupt { path, what, .. }) = damage {
        tracing::warn!(
            "path" = path,
            "error" = what,
            "a file of the log was damaged, of which nothing was needed any more: it was removed. Look at the disk"
        );
    }
    directories.mark_begun()?;
    if let Err(error) = directories.mark_for_scripts() {
        tracing::warn!(
            error = format!("{error:#}"),
            "start scripts that are written for etcd may take this directory for empty"
        );
    }
    let applied = (position.applied_index, position.applied_term);
    recovered.check_contains_applied(&wal_name, applied, position.received_index).with_context(in_wal_root)?;
    let held_data = HeldData {
        cluster_id: identity.cluster_id,
        member_id: identity.member_id,
        timeline: TimelineId::of(&store.reader().cluster().timeline(), position.applied_index),
        members: quorate_consensus::members_at_end(&recovered, &position),
        last_index: recovered.entries.last().map_or(0, |entry| entry.index).max(position.applied_index),
        force_record: directories.force_record(),
    };
    // With fewer voters, this member was part of every quorum.
    let may_lack_writes = held_data.members.iter().filter(|member| !member.is_learner).count() > 2;
    let mut force_record =
        if has_wal { held_data.force_record.or(Some(ForceRecord::Used)) } else { Some(ForceRecord::Inherited) };
    if has_wal && runtime.block_on(join::must_force(config, held_data, dialer))? {
        force_new_cluster(&store, &mut wal, &mut recovered, identity).context("--force-new-cluster")?;
        let timeline_start = TimelineStart {
            backup: Some(next_series(config, None)),
            bumps_at_start: may_lack_writes,
            ..TimelineStart::default()
        };
        store = begin_timeline(&timeline_start, store, &recovered, member_disk).context("--force-new-cluster")?;
        directories.unmark_superseded()?;
        force_record = Some(ForceRecord::Used);
    }
    directories.set_force_record(force_record.filter(|_| config.cluster.force_new_cluster))?;
    let incarnation = wal.next_incarnation().with_context(in_wal_root)?;
    if !keeps_spares {
        // The store needs the disk space more than lagging followers need the log. They get a snapshot instead.
        wal.truncate(position.applied_index).with_context(in_wal_root)?;
    }
    let is_superseded = directories.is_superseded();
    let storage = Storage {
        disk: held.member_disk(),
        store,
        wal,
        recovered,
        identity,
        incarnation,
        imported_leases,
        is_superseded,
    };
    Ok(Data { storage, initial_members })
}

impl Data {
    /// Returns whether the store has the current users and roles. It may not if the log holds a change of them that this member
    /// does not know to be committed or dropped.
    pub(super) fn permissions_are_certain(&self) -> bool {
        !self.storage.recovered.undecided().iter().any(|entry| AuthAction::changes_permissions(entry.data.clone()))
    }

    /// Logs the members of a new store, and returns the files for the member's start.
    pub(super) fn into_storage(self, config: &Config) -> anyhow::Result<Storage> {
        let Self { mut storage, initial_members } = self;
        for member in &initial_members {
            tracing::info!(
                "cluster-id" = format!("{:x}", storage.identity.cluster_id),
                "local-member-id" = format!("{:x}", storage.identity.member_id),
                "added-peer-id" = format!("{:x}", member.id),
                "added-peer-peer-urls" = member.peer_urls.join(","),
                "added member"
            );
        }

        // The first checkpoint must not release entries that the backup still lacks.
        let reader = storage.store.reader();
        let free_bytes = disk_reserve::free_bytes(&config.directories.wal_directory());
        let (from, bytes_max) =
            quorate_backup_uploader::log_to_retain(&reader.backup(), config.backup.hold_bytes, free_bytes);
        storage.wal.hold(from, bytes_max)?;

        log_replica_flag_mismatch(config, reader.cluster().membership().get(storage.identity.member_id));
        log_defragmentation(config.operations.bootstrap_defrag_megabytes, &reader.stats());
        Ok(storage)
    }
}

/// Warns if the cluster's table and `--quorate-replica` disagree. The table counts.
fn log_replica_flag_mismatch(config: &Config, own: Option<&Member>) {
    if let Some(own) = own.filter(|own| own.is_replica != config.cluster.is_replica) {
        tracing::warn!(
            advice =
                "to change that, remove it, run `quorate ctl member allow`, and start it with an empty data directory",
            "this member is {} replica, whatever --quorate-replica says",
            if own.is_replica { "a" } else { "no" }
        );
    }
}

/// Logs etcd's line for `--bootstrap-defrag-threshold-megabytes`. The store frees its space without a defragmentation.
fn log_defragmentation(threshold_megabytes: u64, stats: &StoreStats) {
    if threshold_megabytes > 0 {
        tracing::info!(
            "current-db-size-bytes" = stats.disk_bytes,
            "current-db-size-in-use-bytes" = stats.live_bytes,
            "bootstrap-defrag-threshold-bytes" = threshold_megabytes.saturating_mul(1 << 20),
            "Skipping defragmentation"
        );
    }
}

/// The start of a member that the settings name as one of the first.
fn as_initial_member(config: &Config, initial_data: InitialData) -> (wal::Identity, Bootstrap) {
    let (mut members, cluster_id) = config.cluster.initial_members();
    let own = members.iter().find(|member| member.name == config.cluster.name).expect("only a first member founds");
    let identity = wal::Identity { cluster_id, member_id: own.id };
    if matches!(config.cluster.discovery, DiscoveryMethod::Dns { .. }) {
        members.iter_mut().for_each(|member| member.name = provisional_name(member.id));
    }

    let mut conf_state = ConfState::default();
    if initial_data == InitialData::Empty {
        conf_state.voters = members.iter().map(|member| member.id).collect();
        conf_state.voters.sort_unstable();
    }
    (identity, Bootstrap { members, conf_state })
}

/// The start of a member that a running cluster has added: it knows the others, and has nothing of the log.
fn as_added(cluster_id: u64, member_id: u64, members: Vec<Member>) -> (wal::Identity, Bootstrap) {
    tracing::info!(
        "local-member-id" = format!("{member_id:x}"),
        "cluster-id" = format!("{cluster_id:x}"),
        "joining a running cluster"
    );
    (wal::Identity { cluster_id, member_id }, Bootstrap { members, conf_state: ConfState::default() })
}

/// Removes all other members from this member's cluster.
fn force_new_cluster(
    store: &Store,
    wal: &mut Wal,
    recovered: &mut wal::Recovered,
    identity: wal::Identity,
) -> anyhow::Result<()> {
    let forced = quorate_consensus::force_new_cluster(identity.member_id, recovered, &store.position());
    match forced.map_err(Error::msg)? {
        None => tracing::info!("--force-new-cluster: this member is alone already"),
        Some(persist) => {
            wal.append(&[persist])?;
            tracing::warn!(
                "cluster-id" = format!("{:x}", identity.cluster_id),
                "local-member-id" = format!("{:x}", identity.member_id),
                "commit-index" = recovered.hard_state.commit,
                "forced a new cluster of this member alone; the others' directories must not be started again. If they had later \
                 writes, a lock can get two holders: restart the clients that hold locks. `quorate recover` protects them, and `quorate recover --drill` makes a harmless copy (docs/disaster-recovery.md)"
            );
        }
    }
    Ok(())
}

/// Applies the whole log of a member that is alone, and begins a timeline behind it. The log keeps the term.
fn begin_timeline(
    timeline_start: &TimelineStart,
    mut store: Store,
    log: &wal::Recovered,
    disk: Arc<dyn Disk>,
) -> anyhow::Result<Store> {
    let applied_index = store.reader().applied_index();
    for entry in log.entries.iter().filter(|entry| entry.index > applied_index) {
        quorate_consensus::replay::apply(&mut store, entry.clone())?;
    }
    store.close()?;

    amend(disk.clone(), STORE, |checkpoint| {
        timeline::begin(checkpoint, timeline_start).expect("the revision is not raised")
    })?;
    Ok(Store::open(disk, STORE, StoreConfig { revlog: REVISION_LOG }, Bootstrap::default())?)
}
