//! Builds a store from its files: at a start, and when a snapshot replaces it.

use super::index_saving::IndexSaving;
use super::{Bootstrap, FIRST_REVISION, Store, StoreConfig};
use crate::auth::AuthView;
use crate::error::DiskError;
use crate::meta::admissions::Admissions;
use crate::meta::backup::BackupTracker;
use crate::meta::feature_level::FeatureLevel;
use crate::meta::integrity::Round;
use crate::meta::lease::Leases;
use crate::meta::limits::Limits;
use crate::meta::members::Membership;
use crate::meta::times::Times;
use crate::mvcc::compaction::Compaction;
use crate::mvcc::compaction_hashes::CompactionHashes;
use crate::mvcc::queue_order::QueueOrder;
use crate::mvcc::state::{Alarm, Core, Counters, State, auth_generation};
use crate::storage::disk::Disk;
use crate::storage::health::Health;
use crate::storage::index_file;
use crate::storage::key_index::KeyIndex;
use crate::storage::loading::{Loaded, Loading};
use crate::storage::persist::{Received, SnapshotSink, StoreDirectory};
use crate::storage::revlog::RevLog;
use crate::v2;
use crate::watch::WatchHub;
use parking_lot::{Mutex, RwLock};
use prost::Message;
use quorate_proto::etcdserverpb::AlarmMember;
use quorate_proto::quoratepb::Checkpoint;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering::{Relaxed, Release};
use std::sync::atomic::{AtomicI64, AtomicU32, AtomicU64};

/// The store's reaction to a segment file that is missing, or whose records cannot be listed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum OnCorruption {
    Refuse,
    Quarantine,
}

impl Store {
    /// Opens the store in the directory `root`, or creates a new store there.
    pub fn open(disk: Arc<dyn Disk>, root: &str, config: StoreConfig, bootstrap: Bootstrap) -> Result<Self, DiskError> {
        Self::open_or(disk, root, config, bootstrap, OnCorruption::Refuse)
    }

    /// Opens the store like [`Self::open`], but tolerates segments whose records cannot be listed if the cluster has other members that can
    /// send a replacement.
    ///
    /// Such a store opens quarantined and without records. The caller may then only receive and install a snapshot. The corrupt
    /// files stay untouched until then.
    pub fn open_to_repair(
        disk: Arc<dyn Disk>,
        root: &str,
        config: StoreConfig,
        bootstrap: Bootstrap,
    ) -> Result<Self, DiskError> {
        Self::open_or(disk, root, config, bootstrap, OnCorruption::Quarantine)
    }

    fn open_or(
        disk: Arc<dyn Disk>,
        root: &str,
        config: StoreConfig,
        bootstrap: Bootstrap,
        on_corruption: OnCorruption,
    ) -> Result<Self, DiskError> {
        let (store_dir, checkpoint) = StoreDirectory::open(disk.clone(), root)?;
        let is_new = checkpoint.is_none();
        if is_new {
            store_dir.ensure_new()?;
        }

        let checkpoint = checkpoint.unwrap_or_else(|| Checkpoint {
            revision: FIRST_REVISION,
            compact_revision: -1,
            v2: Some(v2::first_record(&bootstrap.members)),
            members: bootstrap.members,
            conf_state: Some(bootstrap.conf_state),
            ..Checkpoint::default()
        });

        let loaded =
            Loading::all(&disk, &store_dir.directory(), &checkpoint).and_then(|loading| loading.finish(config.revlog));
        let (Loaded { log, index, leases, covered }, corruption) = match loaded {
            Ok(loaded) => (loaded, None),
            Err(error @ DiskError::Corrupt { .. })
                if on_corruption == OnCorruption::Quarantine && checkpoint.members.len() > 1 =>
            {
                let log =
                    RevLog::without_records(disk.clone(), &store_dir.directory(), config.revlog, &checkpoint.segments);
                let leases = Leases::load(&checkpoint.leases, checkpoint.lease_count);
                (Loaded { log, index: KeyIndex::new(), leases, covered: Vec::new() }, Some(error))
            }
            Err(error) => return Err(error),
        };
        let state = state_of(&checkpoint, &log, index, leases);

        let revision = state.revision;
        let compact_revision = state.compact_revision;
        let core = Arc::new(Core {
            disk: disk.clone(),
            applied_index: AtomicU64::new(state.applied_index),
            applied_term: AtomicU64::new(state.applied_term),
            revision: AtomicI64::new(revision),
            feature_level: AtomicU32::new(state.feature_level.0),
            auth_generation: AtomicU64::new(auth_generation(&state.auth)),
            auth: RwLock::new(state.auth.clone()),
            state: RwLock::new(state),
            counters: Counters::default(),
            health: Health::default(),
            installs: AtomicU64::new(0),
            compaction_hashes: Mutex::new(CompactionHashes::default()),
            ended_leases: Mutex::default(),
            pruned_revision: AtomicI64::new(compact_revision),
            limits_generation: AtomicU64::new(0),
            v2_hub: v2::Hub::default(),
            v2_stats: v2::Stats::default(),
        });
        let hub = WatchHub::new(core.clone(), revision);
        let mut store = Self {
            index_file_bytes: index_file::file_bytes(&*disk, &store_dir.directory()),
            disk,
            config,
            store_dir,
            log,
            core,
            hub,
            checkpoint_bytes: checkpoint.encoded_len() as u64,
            conf_state: checkpoint.conf_state.unwrap_or_default(),
            received_index: checkpoint.received_index,
            scratch: Vec::new(),
            bytes_since_checkpoint: 0,
            is_checkpoint_under_way: false,
            compaction: Compaction::resume(compact_revision),
            saving: IndexSaving::found(covered),
            unfinished: None,
        };

        let auth = store.core.auth.read().clone();
        store.core.set_auth(&auth);
        store.core.publish_limits(&store.core.state.read());
        store.count_sizes();
        if let Some(error) = corruption {
            store.quarantine(&error.to_string());
        }
        store.reader().repair().damage_reason();
        if is_new {
            // Save the initial members now, so that a restart finds them even if no entry has been applied yet.
            store.checkpoint()?;
        }
        Ok(store)
    }

    /// Rewrites the checkpoint file and the file `CURRENT` if either was damaged or missing when the store was opened.
    /// The store can open despite such damage, for example by reading the checkpoint's second copy. A quarantined store
    /// writes nothing. Returns the errors that were found in those files.
    pub fn repair_files(&mut self) -> Result<Vec<DiskError>, DiskError> {
        let damaged = self.store_dir.take_damaged();
        if !damaged.is_empty() && !self.reader().health().is_quarantined() {
            self.store_dir.write_current()?;
            self.checkpoint()?;
        }
        Ok(damaged)
    }

    /// Begins to receive a snapshot into a separate directory. The current store stays in use.
    pub fn receive(&self) -> Result<SnapshotSink, DiskError> {
        self.store_dir.receive(self.log.view(), self.core.health.is_sound())
    }

    /// Deletes the files of a snapshot that will not be installed. No snapshot may be arriving.
    pub fn delete_received(&self) -> Result<(), DiskError> {
        self.store_dir.remove_other_generations()
    }

    /// Durably replaces the store with a received snapshot. Existing readers and v3 watchers continue on the new state;
    /// v2 watches end.
    ///
    /// # Panics
    ///
    /// Panics if a checkpoint is being written, because its files would be removed during the write.
    pub fn install(&mut self, received: Received) -> Result<(), DiskError> {
        assert!(!self.is_checkpoint_under_way, "a store is replaced when its checkpoint has ended");

        self.store_dir.promote(&received)?;
        let Received { checkpoint, loading, .. } = received;
        let read_now =
            || Loading::begin(self.disk.clone(), &self.store_dir.directory(), &checkpoint).read_uncovered(&checkpoint);
        let Loaded { log, index, leases, .. } = loading.map_or_else(read_now, Ok)?.finish(self.config.revlog)?;
        let state = state_of(&checkpoint, &log, index, leases);
        let revision = state.revision;
        let (applied_index, applied_term) = (state.applied_index, state.applied_term);

        self.unfinished = None;
        self.compaction = Compaction::resume(state.compact_revision);
        self.core.pruned_revision.store(state.compact_revision, Release);
        *self.core.compaction_hashes.lock() = CompactionHashes::default();
        self.log = log;
        (self.saving, self.index_file_bytes) = (IndexSaving::default(), 0);
        {
            let mut shared = self.core.state.write();
            self.core.set_auth(&state.auth);
            self.core.feature_level.store(state.feature_level.0, Relaxed);
            self.core.publish_limits(&state);
            *shared = state;
            self.core.installs.fetch_add(1, Release);
        }

        self.core.health.note_replaced();
        self.checkpoint_bytes = checkpoint.encoded_len() as u64;
        self.conf_state = checkpoint.conf_state.unwrap_or_default();
        self.received_index = checkpoint.received_index;
        self.bytes_since_checkpoint = 0;

        self.core.revision.store(revision, Release);
        self.core.applied_term.store(applied_term, Release);
        self.hub.reset(revision);
        self.core.v2_hub.end_all();
        self.core.applied_index.store(applied_index, Release);
        self.count_sizes();
        Ok(())
    }
}

fn alarm_set(alarms: &[AlarmMember]) -> BTreeSet<Alarm> {
    alarms.iter().map(|alarm| Alarm { member_id: alarm.member_id, kind: alarm.alarm }).collect()
}

/// Builds the state from a checkpoint and from the log, key index and leases that were loaded for it.
fn state_of(checkpoint: &Checkpoint, log: &RevLog, index: KeyIndex, leases: Leases) -> State {
    let mut state = State {
        index,
        view: log.view(),
        known_counts: Arc::default(),
        queue_order: QueueOrder::default(),
        revision: checkpoint.revision.max(FIRST_REVISION),
        compact_revision: checkpoint.compact_revision,
        leases,
        alarms: alarm_set(&checkpoint.alarms),
        automatic_alarms: alarm_set(&checkpoint.automatic_alarms),
        digest_round: Round::load(checkpoint.digest_round.as_ref()),
        times: Times::load(&checkpoint.time_marks),
        backup: BackupTracker::load(checkpoint.backup.as_ref()),
        limits: Limits::load(&checkpoint.limits, &checkpoint.limit_bases),
        entry_begun: None,
        members: Membership::load(checkpoint),
        admissions: Admissions::load(&checkpoint.admissions),
        feature_level: FeatureLevel(checkpoint.feature_level),
        cluster_version: checkpoint.cluster_version.clone(),
        downgrade_target: checkpoint.downgrade_target.clone(),
        auth: Arc::new(AuthView::load(checkpoint.auth.as_ref())),
        v2: v2::Tree::load(checkpoint.v2.as_ref()),
        digest: checkpoint.digest,
        fingerprint: checkpoint.fingerprint,
        timeline: checkpoint.timeline.unwrap_or_default(),
        succession: checkpoint.succession.clone(),
        bump_marker: checkpoint.bump_marker,
        applied_index: checkpoint.applied_index,
        applied_term: checkpoint.applied_term,
    };

    state.count_limited(0);
    state
}
