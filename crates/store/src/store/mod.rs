//! The write side of the store. A single owner applies the log entries in order and manages the files.
//!
//! A checkpoint saves an applied index together with the records, leases, alarms and members as they were at exactly
//! that index. At startup, the store discards everything that was written after the latest checkpoint, and the later
//! entries are applied again from the Raft log. So the applied index always matches the data, even after a crash.

pub mod checkpoint;
mod index_saving;
pub mod record_repair;
pub mod salvage;
pub mod seed;

use crate::apply::outcome::{Outcome, Reply, ReplyBody};
use crate::apply::{AppliedCompaction, Applier};
use crate::auth::AuthView;
use crate::error::{DiskError, Error};
use crate::meta::backup::Backup;
use crate::meta::feature_level::FeatureLevel;
use crate::meta::integrity::Round;
use crate::meta::lease::Leases;
use crate::meta::limits::Limits;
use crate::meta::members::{Membership, decode_change};
use crate::meta::quota::SHORTAGE;
use crate::meta::times::Times;
use crate::mvcc::compaction::Compaction;
use crate::mvcc::compaction_hashes::CompactionHashes;
use crate::mvcc::state::{Alarm, Core, Counters, State, auth_mark};
use crate::reader::StoreReader;
use crate::storage::damage::Damage;
use crate::storage::disk::Disk;
use crate::storage::export::Moment;
use crate::storage::index_file;
use crate::storage::key_index::KeyIndex;
use crate::storage::loading::{Loaded, Loading};
pub use crate::storage::persist::BuiltSnapshot;
use crate::storage::persist::{Received, SnapshotSink, StoreFolder};
use crate::storage::revlog::{Compressed, Compression, RevLog, RevLogConfig, Shortage};
use crate::v2;
use crate::watch::{EventRecord, WatchHub};
use bytes::Bytes;
use index_saving::IndexSaving;
use parking_lot::{Mutex, RwLock};
use prost::Message;
use quorate_proto::etcdserverpb::{AlarmMember, Member};
use quorate_proto::quoratepb::{Checkpoint, CommandBatch, ConfState, LeaseRecord};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering::{Acquire, Relaxed, Release};
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU32, AtomicU64};

/// Maximum number of commands that are applied before the state's write lock is released. The limit keeps a reader's
/// wait for the lock to about 100 microseconds.
const COMMANDS_PER_TURN: usize = 64;
/// The revision of an empty store, as in etcd.
pub const FIRST_REVISION: i64 = 1;

/// The seed of a cluster that starts without data. A store takes this value when it applies the first log entry.
///
/// A *seed* identifies a cluster's initial data. The seed of a restored or imported cluster is a fingerprint of that
/// data, and never equals this value.
pub const EMPTY_SEED: u64 = 1;

/// Settings that may differ between members.
#[derive(Clone, Copy, Debug)]
pub struct StoreConfig {
    /// Segment and buffer sizes of the revision log.
    pub revlog: RevLogConfig,
}

/// The initial contents of a new store. They must be the same on every member of the cluster.
#[derive(Clone, Debug, Default)]
pub struct Bootstrap {
    /// The initial members of the cluster.
    pub members: Vec<Member>,
    /// The Raft configuration of the initial members.
    pub conf_state: ConfState,
}

/// A summary of the applied state. At startup, Raft continues from this position.
#[derive(Clone, Debug, Default)]
pub struct Position {
    /// Index of the last applied entry; 0 for a new store.
    pub applied_index: u64,
    /// Term of the last applied entry.
    pub applied_term: u64,
    /// The voters and learners. A bootstrapping member already has its initial voters at index 0. A joining member has
    /// none until it receives a snapshot.
    pub conf_state: ConfState,
    /// All existing leases.
    pub leases: Vec<LeaseRecord>,
    /// The table of members.
    pub members: Membership,
    /// Tells whether the last applied entry reached the store only through another member's snapshot. If so, this field
    /// equals `applied_index`, and this member's Raft log may lack that entry. Otherwise the field is 0.
    pub received_index: u64,
    /// The cluster's feature level, which every member supports.
    pub feature_level: FeatureLevel,
    /// The clock of the v2 tree as of its latest command, in ns since 1970; `None` if the clock was never set.
    pub v2_time_ns: Option<i64>,
}

/// The store's reaction to a damaged segment file while it is being opened.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum OnBroken {
    Refuse,
    Quarantine,
}

/// The single writer of the replicated state and its files.
pub struct Store {
    pub(crate) disk: Arc<dyn Disk>,
    config: StoreConfig,
    pub(crate) home: StoreFolder,
    pub(crate) log: RevLog,
    pub(crate) core: Arc<Core>,
    hub: WatchHub,
    pub(crate) conf_state: ConfState,
    scratch: Vec<u8>,
    /// The applied index of the last snapshot that the store installed from another member; 0 if there was none.
    pub(crate) received_index: u64,
    pub(crate) bytes_since_checkpoint: u64,
    pub(crate) is_checkpoint_under_way: bool,
    compaction: Compaction,
    saving: IndexSaving,
    /// The size of the saved key index on disk, in bytes, as of the latest checkpoint.
    index_file_bytes: u64,
    unfinished: Option<Unfinished>,
}

/// A partly applied log entry. Its next command needs a stored record that is damaged, and waits for the repair.
struct Unfinished {
    index: u64,
    /// Number of commands that are already applied.
    done: usize,
    outcome: Outcome,
    compacted: Vec<AppliedCompaction>,
}

impl Store {
    /// Opens the store in the folder `root`, or creates a new store there.
    pub fn open(disk: Arc<dyn Disk>, root: &str, config: StoreConfig, bootstrap: Bootstrap) -> Result<Self, DiskError> {
        Self::open_or(disk, root, config, bootstrap, OnBroken::Refuse)
    }

    /// Opens the store like [`Self::open`], but tolerates broken segments if the cluster has other members that can
    /// send a replacement.
    ///
    /// A store with broken segments opens quarantined and without records. The caller may then only receive and install
    /// a snapshot. The broken files stay untouched until then.
    pub fn open_to_repair(
        disk: Arc<dyn Disk>,
        root: &str,
        config: StoreConfig,
        bootstrap: Bootstrap,
    ) -> Result<Self, DiskError> {
        Self::open_or(disk, root, config, bootstrap, OnBroken::Quarantine)
    }

    fn open_or(
        disk: Arc<dyn Disk>,
        root: &str,
        config: StoreConfig,
        bootstrap: Bootstrap,
        on_broken: OnBroken,
    ) -> Result<Self, DiskError> {
        let (home, checkpoint) = StoreFolder::open(disk.clone(), root)?;
        let is_new = checkpoint.is_none();
        if is_new {
            home.ensure_new()?;
        }

        let checkpoint = checkpoint.unwrap_or_else(|| Checkpoint {
            revision: FIRST_REVISION,
            compact_revision: -1,
            v2: Some(v2::first_record(&bootstrap.members)),
            members: bootstrap.members,
            conf_state: Some(bootstrap.conf_state),
            ..Checkpoint::default()
        });

        let loaded = Loading::all(&disk, &home.folder(), &checkpoint).and_then(|loading| loading.finish(config.revlog));
        let (Loaded { log, index, leases, covered }, broken) = match loaded {
            Ok(loaded) => (loaded, None),
            Err(error @ DiskError::Corrupt { .. })
                if on_broken == OnBroken::Quarantine && checkpoint.members.len() > 1 =>
            {
                let log = RevLog::without_records(disk.clone(), &home.folder(), config.revlog, &checkpoint.segments);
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
            auth_mark: AtomicU64::new(auth_mark(&state.auth)),
            auth: RwLock::new(state.auth.clone()),
            state: RwLock::new(state),
            counters: Counters::default(),
            corrupt: AtomicBool::new(false),
            corrupt_reason: Mutex::new(None),
            quarantined: AtomicBool::new(false),
            damage: Mutex::default(),
            installs: AtomicU64::new(0),
            compaction_hashes: Mutex::new(CompactionHashes::default()),
            pruned_revision: AtomicI64::new(compact_revision),
            limits_mark: AtomicU64::new(0),
            v2_hub: v2::Hub::default(),
            v2_stats: v2::Stats::default(),
        });
        let hub = WatchHub::new(core.clone(), revision);
        let mut store = Self {
            index_file_bytes: index_file::file_bytes(&*disk, &home.folder()),
            disk,
            config,
            home,
            log,
            core,
            hub,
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
        if let Some(error) = broken {
            store.quarantine(&error.to_string());
        }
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
        let damaged = self.home.take_damaged();
        if !damaged.is_empty() && !self.reader().is_quarantined() {
            self.home.write_current()?;
            self.checkpoint()?;
        }
        Ok(damaged)
    }

    /// Returns a handle that reads the store from any thread.
    pub fn reader(&self) -> StoreReader {
        StoreReader::new(self.core.clone(), self.hub.clone())
    }

    /// Returns `applied_index` if the store installed another member's snapshot at exactly this index, and otherwise 0.
    pub(crate) fn received_index_at(&self, applied_index: u64) -> u64 {
        if self.received_index == applied_index { applied_index } else { 0 }
    }

    /// Returns a summary of the applied state.
    pub fn position(&self) -> Position {
        let state = self.core.state.read();
        Position {
            applied_index: state.applied_index,
            applied_term: state.applied_term,
            conf_state: self.conf_state.clone(),
            leases: state.leases.records(),
            members: state.members.clone(),
            received_index: self.received_index_at(state.applied_index),
            feature_level: state.feature_level,
            v2_time_ns: (state.v2.time_ns != 0).then_some(state.v2.time_ns),
        }
    }

    /// Applies a log entry that holds a batch of commands. Given a command's id, `wanted` returns whether a caller
    /// waits for that command's reply at this member.
    ///
    /// After a [`DiskError::Corrupt`], the entry can be resumed if [`Self::is_unfinished`] returns true. The failed
    /// command has then changed nothing. Once the damaged record is repaired, call this method again with the same
    /// entry, and it continues at that command.
    pub fn apply_commands(
        &mut self,
        index: u64,
        term: u64,
        batch: Bytes,
        wanted: &dyn Fn(u64) -> bool,
    ) -> Result<Outcome, DiskError> {
        self.bytes_since_checkpoint += batch.len() as u64;
        // Decoding should not fail: a member encoded the entry in this format, and the log's checksum has verified it.
        let batch = CommandBatch::decode(batch)
            .map_err(|error| DiskError::corrupt("log", index, format!("entry {index} is no command batch: {error}")))?;

        let resumed = self.unfinished.take();
        // `resumed` is set if an earlier call failed partway through this entry. That call's watch events are lost, so
        // collect none in this call either. The watchers then read all of the entry's changes from the revision log.
        let watched = resumed.is_none() && self.hub.is_watched();
        let begun = Unfinished { index, done: 0, outcome: Outcome::default(), compacted: Vec::new() };
        let Unfinished { index: begun_index, mut done, mut outcome, mut compacted } = resumed.unwrap_or(begun);
        assert_eq!(begun_index, index, "an unfinished entry is finished before the next one");

        let mut events: Vec<EventRecord> = Vec::new();
        let mut turns = batch.commands[done..].chunks(COMMANDS_PER_TURN).peekable();
        while let Some(commands) = turns.next() {
            let mut state = self.core.state.write();
            state.entry_begun = Some(state.boundary());
            let mut applier = Applier {
                core: &self.core,
                state: &mut state,
                log: &mut self.log,
                events: watched.then_some(&mut events),
                scratch: &mut self.scratch,
                outcome: &mut outcome,
                index,
                term,
                compacted: &mut compacted,
                author: &[],
            };

            for command in commands {
                let revision = applier.state.revision;
                let applied = applier.apply(command, command.id != 0 && wanted(command.id));
                if let Err(error) = applied {
                    // The entry can be resumed only if the failed command has written nothing, because a retry runs the
                    // whole command again. A write would have raised the revision.
                    if matches!(error, DiskError::Corrupt { .. }) && applier.state.revision == revision {
                        self.core.broken(&error);
                        self.unfinished = Some(Unfinished { index, done, outcome, compacted });
                    }
                    return Err(error);
                }
                done += 1;
            }

            if turns.peek().is_none() {
                (state.applied_index, state.applied_term, state.entry_begun) = (index, term, None);
            }
            self.core.revision.store(state.revision, Release);
        }

        for AppliedCompaction { previous, revision } in compacted {
            self.compaction.add(previous, revision);
        }
        self.applied(index, term, watched.then_some(&mut events));
        Ok(outcome)
    }

    /// Returns whether an entry is only partly applied, because a command needs a record that cannot be read. Until the
    /// record is repaired and the entry is applied again, the caller must not apply other entries or make a checkpoint
    /// or snapshot.
    pub fn is_unfinished(&self) -> bool {
        self.unfinished.is_some()
    }

    /// Applies an entry that changes nothing.
    pub fn apply_empty(&mut self, index: u64, term: u64) {
        self.applied(index, term, Some(&mut Vec::new()));
    }

    /// Applies a membership change.
    ///
    /// - `verdict` is the Raft configuration after the change, or the reason why the change was refused.
    /// - `change` is the encoded `Command` that requested the change. It is empty if Raft made the change by itself.
    /// - `is_local` takes a command's id, and returns whether a caller waits for its reply at this member.
    pub fn apply_members(
        &mut self,
        index: u64,
        term: u64,
        verdict: Result<ConfState, Error>,
        change: &Bytes,
        is_local: &dyn Fn(u64) -> bool,
    ) -> Outcome {
        self.bytes_since_checkpoint += change.len() as u64;
        let (id, change) = decode_change(change.clone());
        let mut outcome = Outcome::default();
        {
            let mut state = self.core.state.write();
            state.entry_begun = Some(state.boundary());
            if let Ok(conf_state) = &verdict {
                let before = state.members.removed();
                state.members.apply(change.as_ref(), conf_state);

                // etcd stores its member list among its v2 keys, so every change to a member increments the index that
                // v2 clients see. Increment that index here, too, to match etcd.
                let changed = change.as_ref().and_then(|change| change.member.as_ref()).map(|member| member.id);
                if let Some(id) = changed.filter(|id| !state.members.is_removed(*id)) {
                    state.v2.note_member(id);
                }
                for id in state.members.removed().into_iter().filter(|id| !before.contains(id)) {
                    // A removal increments the v2 index twice, because etcd makes two v2 writes for it: it deletes the
                    // member's record, and adds a record that marks the member as removed.
                    (0..2).for_each(|_| state.v2.note_member(id));
                }

                // Clear the alarms that were raised automatically for members that have since left the cluster.
                let gone = |state: &State, id: u64| id != 0 && state.members.get(id).is_none();
                let stale: Vec<_> =
                    state.own_alarms.iter().copied().filter(|alarm| gone(&state, alarm.member_id)).collect();
                for alarm in stale {
                    state.own_alarms.remove(&alarm);
                    state.alarms.remove(&alarm);
                    outcome.alarms_changed = true;
                }

                let members = state.members.to_vec();
                state.digest(&members.iter().flat_map(Message::encode_to_vec).collect::<Vec<u8>>());
            }

            outcome.members_changed = verdict.is_ok();
            if id != 0 && is_local(id) {
                let reply = verdict
                    .as_ref()
                    .map_err(Error::clone)
                    .map(|_| Reply { revision: state.revision, body: ReplyBody::Members(state.members.to_vec()) });
                outcome.replies.push((id, reply));
            }
        }

        if let Ok(conf_state) = verdict {
            self.conf_state = conf_state;
        }
        self.applied(index, term, Some(&mut Vec::new()));
        outcome
    }

    /// Records that a log entry is completely applied. The entry's events are queued for watchers before
    /// `core.applied_index` advances, and before any caller gets its reply.
    fn applied(&mut self, index: u64, term: u64, events: Option<&mut Vec<EventRecord>>) {
        let revision = {
            let mut state = self.core.state.write();
            (state.applied_index, state.applied_term, state.entry_begun) = (index, term, None);
            // Only a cluster that started without data has an entry 1. The log of a restored or imported cluster begins
            // at a later index. So set `seed`, the fingerprint of the cluster's initial data, to "empty".
            if index == 1 && state.seed == 0 {
                state.seed = EMPTY_SEED;
            }
            state.revision
        };

        self.core.applied_term.store(term, Release);
        self.hub.publish(revision, events);
        self.core.applied_index.store(index, Release);
        self.count_sizes();
    }

    /// Updates the counters that readers load without the state's lock: the store's sizes, the number of pending
    /// compressions, and whether any member has reached its quota.
    fn count_sizes(&mut self) {
        let counters = &self.core.counters;
        // The v2 tree, leases, users and roles are stored in the checkpoint, which holds no dead data. So they count
        // both as disk bytes and as live bytes.
        let (beside_log, is_short) = {
            let state = self.core.state.read();
            (state.bytes_beside_log(), state.alarms.iter().any(|alarm| alarm.kind == SHORTAGE))
        };
        let beside_log = beside_log + counters.auth_bytes.load(Relaxed);

        counters.disk_bytes.store(self.log.disk_bytes() + beside_log, Relaxed);
        counters
            .file_bytes
            .store(self.log.disk_bytes() - self.log.saved_bytes() + self.index_file_bytes + beside_log, Relaxed);
        let pending = if self.may_compress() { self.log.pending_compressions() } else { 0 };
        counters.pending_compressions.store(pending as u64, Relaxed);
        counters.is_short.store(is_short, Relaxed);
        counters.live_bytes.store(self.log.live_bytes() + beside_log, Relaxed);
    }

    /// Returns the bytes of the entries applied since the latest checkpoint began. A restart would have to apply these
    /// entries again.
    pub fn bytes_since_checkpoint(&self) -> u64 {
        self.bytes_since_checkpoint
    }

    /// Returns a snapshot of the current state, which can be sent while more entries are applied. Taking the snapshot
    /// does not access the disk. In particular, the store's files need no fsync first, because every applied entry is
    /// already durable in the Raft logs of a quorum.
    pub fn snapshot(&self) -> BuiltSnapshot {
        BuiltSnapshot { checkpoint: self.checkpoint_of(self.log.references()), segments: self.log.view() }
    }

    /// Returns a snapshot of the current state for a backup.
    pub fn moment(&self) -> Moment {
        Moment { snapshot: self.snapshot(), pruned_revision: self.core.pruned_revision.load(Acquire) }
    }

    /// Begins to receive a snapshot into a separate folder. The current store stays in use.
    pub fn receive(&self) -> Result<SnapshotSink, DiskError> {
        self.home.receive(self.log.view(), !self.core.corrupt.load(Acquire))
    }

    /// Durably replaces the store with a received snapshot. Existing readers and v3 watchers continue on the new state;
    /// v2 watches end.
    ///
    /// # Panics
    ///
    /// Panics if a checkpoint is being written, because its files would be removed during the write.
    pub fn install(&mut self, received: Received) -> Result<(), DiskError> {
        assert!(!self.is_checkpoint_under_way, "a store is replaced when its checkpoint has ended");

        self.home.promote(&received)?;
        let Received { checkpoint, loading, .. } = received;
        let read_now =
            || Loading::begin(self.disk.clone(), &self.home.folder(), &checkpoint).read_uncovered(&checkpoint);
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
            // `damage` lists the records that wait for repair in the old store's files. Clear it together with the old
            // state.
            let mut damage = self.core.damage.lock();
            let mut shared = self.core.state.write();
            self.core.set_auth(&state.auth);
            self.core.feature_level.store(state.feature_level.0, Relaxed);
            self.core.publish_limits(&state);
            *shared = state;
            *damage = Damage::default();
            self.core.installs.fetch_add(1, Release);
        }

        self.core.corrupt.store(false, Release);
        self.core.quarantined.store(false, Release);
        *self.core.corrupt_reason.lock() = None;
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

    /// Quarantines the store: no data may be served to clients until a snapshot is installed. Readers report `reason`,
    /// unless an earlier reason is already recorded.
    pub fn quarantine(&self, reason: &str) {
        self.core.corrupt_reason.lock().get_or_insert_with(|| reason.to_owned());
        self.core.corrupt.store(true, Release);
        self.core.quarantined.store(true, Release);
    }

    /// Does one bounded step of background work: deletes an obsolete file, advances compaction, or saves a part of the
    /// key index. Returns whether there is more to do.
    pub fn maintain(&mut self, bytes_max: usize) -> Result<bool, DiskError> {
        let compresses = self.may_compress();

        // Each of these tasks runs only if the tasks before it have nothing to do. So compaction pauses while the key
        // index is being saved. It must pause, because it would remove or move records that the saved index refers to.
        let more = self.delete_file()?
            || self.continue_saving(bytes_max)
            || self.compaction.step(&self.core, &mut self.log, bytes_max, compresses)?
            || self.begin_saving_if_due();
        self.count_sizes();
        Ok(more)
    }

    /// Returns `Some` if [`Self::maintain`] has postponed the rewriting of segment files because the disk is too full.
    /// The value says whether the lack of space is temporary.
    pub fn shortage(&self) -> Option<Shortage> {
        self.compaction.shortage
    }

    /// Returns a task that compresses the next sealed segment (one that is no longer appended to). Returns `None` if no
    /// segment is ready, or if another such task is running. The caller may run the task on any thread, and must pass
    /// its result to [`Self::end_compression`].
    pub fn begin_compression(&mut self) -> Option<Compression> {
        let task = if self.may_compress() { self.log.begin_compression() } else { None };
        self.count_sizes();
        task
    }

    /// Replaces a segment's file with its compressed copy. After an error, the store keeps using the uncompressed file,
    /// so the caller only needs to log the error.
    pub fn end_compression(&mut self, compressed: Compressed) -> Result<(), DiskError> {
        let outcome = self.log.end_compression(compressed);
        self.count_sizes();
        outcome
    }

    fn may_compress(&self) -> bool {
        FeatureLevel(self.core.feature_level.load(Relaxed)) >= FeatureLevel::V0_3
    }

    /// Returns whether any background work must wait for the next checkpoint. Such work is deleting obsolete files,
    /// putting a newly saved key index file into use, or compressing new segments.
    pub fn awaits_checkpoint(&self) -> bool {
        self.log.retired_bytes() > 0
            || self.saving.written.is_some()
            || (self.may_compress() && self.log.has_unsynced_segments())
    }

    /// Returns the bytes of memory that compacted versions still occupy. Only [`Self::give_back`] frees this memory.
    pub fn spent_bytes(&self) -> usize {
        self.compaction.spent.bytes()
    }

    /// Frees about `bytes` of the memory that [`Self::spent_bytes`] reports.
    pub fn give_back(&mut self, bytes: usize) {
        self.compaction.spent.give_back(bytes);
    }

    /// Makes the next steps of [`Self::maintain`] move the live records of damaged segments into new files. Call it
    /// once the damaged records are repaired, or have turned out to be no longer needed.
    ///
    /// The old files are deleted after the next checkpoint. If the member crashes before that checkpoint, it restarts
    /// with the old, damaged files.
    pub fn renew(&mut self) {
        self.compaction.look_for_files();
    }

    /// Makes the next steps of [`Self::maintain`] reclaim dead space even in segments that are mostly live. Normally a
    /// segment is rewritten only when half of it is dead.
    pub fn defragment(&mut self) {
        self.compaction.defragment();
    }

    /// Closes the store with a final checkpoint, so that the next start has no entries to apply again. The checkpoint
    /// is skipped if an entry is only partly applied.
    pub fn close(mut self) -> Result<(), DiskError> {
        if self.unfinished.is_some() {
            return Ok(());
        }

        // Write the checkpoint before the key index file. Saving a large index is slow, and the process may be killed
        // in the meantime. The index file only speeds up the next start, so losing it is harmless.
        self.checkpoint()?;
        self.save_index();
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
        revision: checkpoint.revision.max(FIRST_REVISION),
        compact_revision: checkpoint.compact_revision,
        leases,
        alarms: alarm_set(&checkpoint.alarms),
        own_alarms: alarm_set(&checkpoint.own_alarms),
        digest_round: Round::load(checkpoint.digest_round.as_ref()),
        times: Times::load(&checkpoint.time_marks),
        backup: Backup::load(checkpoint.backup.as_ref()),
        limits: Limits::load(&checkpoint.limits),
        entry_begun: None,
        members: Membership::load(checkpoint),
        feature_level: FeatureLevel(checkpoint.feature_level),
        cluster_version: checkpoint.cluster_version.clone(),
        downgrade_target: checkpoint.downgrade_target.clone(),
        auth: Arc::new(AuthView::load(checkpoint.auth.as_ref())),
        v2: v2::Tree::load(checkpoint.v2.as_ref()),
        digest: checkpoint.digest,
        seed: checkpoint.seed,
        history: checkpoint.history.unwrap_or_default(),
        bump_marker: checkpoint.bump_marker,
        applied_index: checkpoint.applied_index,
        applied_term: checkpoint.applied_term,
    };

    state.count_limited(0);
    state
}
