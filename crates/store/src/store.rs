//! The store's writer: one owner applies the log's entries in order and keeps the files.
//!
//! Invariant: a checkpoint names an applied index and exactly the records, leases, alarms and members that applying up to
//! it made, so that the index and its effects can't part. What lies beyond is cut off at the next start and made again
//! from the log.

use crate::apply::Applier;
use crate::auth::AuthView;
use crate::backup::Backup;
use crate::compaction::Compaction;
use crate::compaction_hashes::CompactionHashes;
use crate::damage::Damage;
use crate::disk::Disk;
use crate::error::{DiskError, Error};
use crate::export::Moment;
use crate::feature_level::FeatureLevel;
pub use crate::home::BuiltSnapshot;
use crate::home::{Home, Received, SnapshotSink};
use crate::integrity::Round;
use crate::key_index::KeyIndex;
use crate::lease::Leases;
use crate::loading::{Loaded, Loading};
use crate::members::{Membership, decode_change};
use crate::outcome::{Outcome, Reply, ReplyBody};
use crate::quota::SHORTAGE;
use crate::reader::StoreReader;
use crate::revlog::{RevLog, RevLogConfig};
use crate::state::{Core, Counters, State, auth_mark};
use crate::times::Times;
use crate::v2;
use crate::watch::{EventRecord, WatchHub};
use bytes::Bytes;
use parking_lot::{Mutex, RwLock};
use prost::Message;
use quorate_proto::etcdserverpb::{AlarmMember, Member};
use quorate_proto::quoratepb::{Checkpoint, CommandBatch, ConfState, LeaseRecord};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering::{Acquire, Relaxed, Release};
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU32, AtomicU64};

/// Commands applied under one hold of the lock, so that readers wait some 100 us at the most.
const COMMANDS_PER_TURN: usize = 64;
/// The revision of an empty store, as in etcd.
pub const FIRST_REVISION: i64 = 1;

/// The seed of a cluster that began without data, from its first entry on. No fingerprint has this value.
pub const EMPTY_SEED: u64 = 1;

/// Sizes that a member may choose for itself.
#[derive(Clone, Copy, Debug)]
pub struct StoreConfig {
    /// Of the revision log.
    pub revlog: RevLogConfig,
}

/// How a new store begins; the same on every member of the cluster.
#[derive(Clone, Debug, Default)]
pub struct Bootstrap {
    /// The first members.
    pub members: Vec<Member>,
    /// Raft's view of them.
    pub conf_state: ConfState,
}

/// Where the store stands.
#[derive(Clone, Debug, Default)]
pub struct Position {
    /// The last applied index; 0: a new store.
    pub applied_index: u64,
    /// That entry's term.
    pub applied_term: u64,
    /// Voters and learners. A cluster that bootstraps names its first voters at index 0; a member that joins names none, and
    /// begins with a snapshot.
    pub conf_state: ConfState,
    /// The leases.
    pub leases: Vec<LeaseRecord>,
    /// The members.
    pub members: Membership,
    /// The applied index, if the store came from another member and nothing was applied since; else 0.
    pub received_index: u64,
    /// What every member understands.
    pub feature_level: FeatureLevel,
    /// The clock of the v2 tree at its newest command, ns since 1970; `None`: it has none yet.
    pub v2_time_ns: Option<i64>,
}

/// What becomes of a store whose segments are broken.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum OnBroken {
    Refuse,
    Quarantine,
}

/// The writer.
pub struct Store {
    pub(crate) disk: Arc<dyn Disk>,
    config: StoreConfig,
    pub(crate) home: Home,
    pub(crate) log: RevLog,
    pub(crate) core: Arc<Core>,
    hub: WatchHub,
    pub(crate) conf_state: ConfState,
    scratch: Vec<u8>,
    /// The applied index at which it came from another member; 0: it did not.
    pub(crate) received_index: u64,
    pub(crate) bytes_since_checkpoint: u64,
    pub(crate) is_checkpoint_under_way: bool,
    compaction: Compaction,
    unfinished: Option<Unfinished>,
}

/// An entry of which some commands are applied: the next one needs a record that cannot be read.
struct Unfinished {
    index: u64,
    /// Commands that are applied.
    done: usize,
    outcome: Outcome,
    compacted: Vec<(i64, i64)>,
}

impl Store {
    /// Opens the store below `root`, or makes a new one.
    pub fn open(disk: Arc<dyn Disk>, root: &str, config: StoreConfig, bootstrap: Bootstrap) -> Result<Self, DiskError> {
        Self::open_or(disk, root, config, bootstrap, OnBroken::Refuse)
    }

    /// Like [`Self::open`]; but with segments that are broken it opens without any records, quarantined, if there are other
    /// members that could give this one another store. Nothing may be done with it then but to receive and install one.
    /// The broken files stay as they are until then.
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
        let (home, checkpoint) = Home::open(disk.clone(), root)?;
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
        let (log, state, broken) = match load(&disk, &home, config, &checkpoint, None) {
            Ok((log, state)) => (log, state, None),
            Err(error @ DiskError::Corrupt { .. })
                if on_broken == OnBroken::Quarantine && checkpoint.members.len() > 1 =>
            {
                let log = RevLog::without_records(disk.clone(), &home.folder(), config.revlog, &checkpoint.segments);
                let leases = Leases::load(&checkpoint.leases, checkpoint.lease_count);
                let state = state_of(&checkpoint, &log, KeyIndex::new(), leases);
                (log, state, Some(error))
            }
            Err(error) => return Err(error),
        };
        let revision = state.revision;
        let compact_revision = state.compact_revision;
        let core = Arc::new(Core {
            applied_index: AtomicU64::new(state.applied_index),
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
            compacted_revision: AtomicI64::new(compact_revision),
            v2_hub: v2::Hub::default(),
            v2_stats: v2::Stats::default(),
        });
        let hub = WatchHub::new(core.clone(), revision);
        let mut store = Self {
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
            unfinished: None,
        };
        let auth = store.core.auth.read().clone();
        store.core.set_auth(&auth);
        store.count_sizes();
        if let Some(error) = broken {
            store.quarantine(&error.to_string());
        }
        if is_new {
            // The cluster's first members must be known at the next start even before anything is applied.
            store.checkpoint()?;
        }
        Ok(store)
    }

    /// Writes files anew that were broken or missing when this was opened, and of which there was a copy; answers what was wrong.
    pub fn repair_files(&mut self) -> Result<Vec<DiskError>, DiskError> {
        let damaged = self.home.take_damaged();
        if !damaged.is_empty() && !self.reader().is_quarantined() {
            self.home.write_current()?;
            self.checkpoint()?;
        }
        Ok(damaged)
    }

    /// For reading, from any thread.
    pub fn reader(&self) -> StoreReader {
        StoreReader::new(self.core.clone(), self.hub.clone())
    }

    pub(crate) fn received_index_at(&self, applied_index: u64) -> u64 {
        if self.received_index == applied_index { applied_index } else { 0 }
    }

    /// Where the store stands.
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

    /// Applies an entry of commands; `wanted` says whose callers wait here.
    ///
    /// After [`DiskError::Corrupt`] the store may be [`Self::is_unfinished`]: then what the entry needs was only read, and the
    /// same call goes on where it stopped, once the record can be read again.
    pub fn apply_commands(
        &mut self,
        index: u64,
        term: u64,
        batch: Bytes,
        wanted: &dyn Fn(u64) -> bool,
    ) -> Result<Outcome, DiskError> {
        self.bytes_since_checkpoint += batch.len() as u64;
        // The entry was encoded by a member of this release's format and checked by the log's checksum.
        let batch = CommandBatch::decode(batch)
            .map_err(|error| DiskError::corrupt("log", index, format!("entry {index} is no command batch: {error}")))?;
        let resumed = self.unfinished.take();
        // Events of what was applied before are gone: watchers read them from history.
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
            };
            for command in commands {
                let revision = applier.state.revision;
                let applied = applier.apply(command, command.id != 0 && wanted(command.id));
                if let Err(error) = applied {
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
        for (previous, revision) in compacted {
            self.compaction.add(previous, revision);
        }
        self.applied(index, term, watched.then_some(&mut events));
        Ok(outcome)
    }

    /// Whether an entry is applied in part, because a command needs a record that cannot be read. Until it is repaired, and the
    /// entry applied again, nothing else may be applied, and no checkpoint or snapshot made.
    pub fn is_unfinished(&self) -> bool {
        self.unfinished.is_some()
    }

    /// Applies an entry that changes nothing.
    pub fn apply_empty(&mut self, index: u64, term: u64) {
        self.applied(index, term, Some(&mut Vec::new()));
    }

    /// Applies a change of members: `verdict` is the configuration behind it, or why it was refused; `change` is the
    /// encoded `Command` that asked for it (empty: raft changed by itself). `is_local` says whose callers wait here.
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
                let changed = change.as_ref().and_then(|change| change.member.as_ref()).map(|member| member.id);
                if let Some(id) = changed.filter(|id| !state.members.is_removed(*id)) {
                    state.v2.note_member(id);
                }
                for id in state.members.removed().into_iter().filter(|id| !before.contains(id)) {
                    // etcd deletes a removed member's record and makes another.
                    (0..2).for_each(|_| state.v2.note_member(id));
                }
                let gone = |state: &State, id: u64| id != 0 && state.members.get(id).is_none();
                let over: Vec<_> = state.own_alarms.iter().copied().filter(|alarm| gone(&state, alarm.0)).collect();
                for alarm in over {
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

    /// The end of every entry: watchers first, so that whoever is answered finds its event already handed out.
    fn applied(&mut self, index: u64, term: u64, events: Option<&mut Vec<EventRecord>>) {
        let revision = {
            let mut state = self.core.state.write();
            (state.applied_index, state.applied_term, state.entry_begun) = (index, term, None);
            // Restored and imported stores begin at a later entry.
            if index == 1 && state.seed == 0 {
                state.seed = EMPTY_SEED;
            }
            state.revision
        };
        self.hub.publish(revision, events);
        self.core.applied_index.store(index, Release);
        self.count_sizes();
    }

    fn count_sizes(&mut self) {
        let counters = &self.core.counters;
        // It lies in the checkpoint, and none of it is ever dead there.
        let (beside_log, is_short) = {
            let state = self.core.state.read();
            (state.bytes_beside_log(), state.alarms.iter().any(|&(_, alarm)| alarm == SHORTAGE))
        };
        let beside_log = beside_log + counters.auth_bytes.load(Relaxed);
        counters.disk_bytes.store(self.log.disk_bytes() + beside_log, Relaxed);
        counters.is_short.store(is_short, Relaxed);
        counters.live_bytes.store(self.log.live_bytes() + beside_log, Relaxed);
    }

    /// Bytes of entries applied since the latest checkpoint was begun: what a start would have to apply again.
    pub fn bytes_since_checkpoint(&self) -> u64 {
        self.bytes_since_checkpoint
    }

    /// The store as it is, to be sent while it goes on. Touches no disk: what was applied is durable in the logs of a quorum,
    /// so nothing of it needs to be durable here.
    pub fn snapshot(&self) -> BuiltSnapshot {
        BuiltSnapshot { checkpoint: self.checkpoint_of(self.log.references()), segments: self.log.view() }
    }

    /// The store as it is, for a backup.
    pub fn moment(&self) -> Moment {
        Moment { snapshot: self.snapshot(), compacted_revision: self.core.compacted_revision.load(Acquire) }
    }

    /// Begins to receive a snapshot beside the store in use.
    pub fn receive(&self) -> Result<SnapshotSink, DiskError> {
        self.home.receive(self.log.view(), !self.core.corrupt.load(Acquire))
    }

    /// Replaces the store by a received snapshot, durably; readers and watchers go on with it.
    ///
    /// # Panics
    ///
    /// While a checkpoint is under way: its files would be removed beneath it.
    pub fn install(&mut self, received: Received) -> Result<(), DiskError> {
        assert!(!self.is_checkpoint_under_way, "a store is replaced when its checkpoint has ended");
        self.home.promote(&received)?;
        let Received { checkpoint, loading, .. } = received;
        let (log, state) = load(&self.disk, &self.home, self.config, &checkpoint, loading)?;
        let (revision, applied_index) = (state.revision, state.applied_index);
        self.unfinished = None;
        self.compaction = Compaction::resume(state.compact_revision);
        self.core.compacted_revision.store(state.compact_revision, Release);
        *self.core.compaction_hashes.lock() = CompactionHashes::default();
        self.log = log;
        {
            // What was wanted is of the old store's files.
            let mut damage = self.core.damage.lock();
            let mut shared = self.core.state.write();
            self.core.set_auth(&state.auth);
            self.core.feature_level.store(state.feature_level.0, Relaxed);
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
        self.hub.reset(revision);
        self.core.v2_hub.end_all();
        self.core.applied_index.store(applied_index, Release);
        self.count_sizes();
        Ok(())
    }

    /// From here on nothing of this state may be told to clients, until another one is installed. `reason`: for whoever
    /// asks why.
    pub fn quarantine(&self, reason: &str) {
        self.core.corrupt_reason.lock().get_or_insert_with(|| reason.to_owned());
        self.core.corrupt.store(true, Release);
        self.core.quarantined.store(true, Release);
    }

    /// One bounded step of compaction: forgets unreachable versions, then gives their space back. Answers whether there
    /// is more to do.
    pub fn maintain(&mut self, bytes_max: usize) -> Result<bool, DiskError> {
        let more = self.delete_file()? || self.compaction.step(&self.core, &mut self.log, bytes_max)?;
        self.count_sizes();
        Ok(more)
    }

    /// Memory of what compaction forgot, bytes. It stays until it is asked for with [`Self::give_back`].
    pub fn spent_bytes(&self) -> usize {
        self.compaction.spent.bytes()
    }

    /// Gives about `bytes` of [`Self::spent_bytes`] back.
    pub fn give_back(&mut self, bytes: usize) {
        self.compaction.spent.give_back(bytes);
    }

    /// Records were repaired, or found broken that nobody needs: the next steps of [`Self::maintain`] move what lives in their files
    /// into new ones. The old files go with the next checkpoint; a crash before that finds them, broken as they were.
    pub fn renew(&mut self) {
        self.compaction.look_for_files();
    }

    /// The next steps of [`Self::maintain`] give back the space of everything that is dead: without this, a file stays until half of
    /// it is.
    pub fn defragment(&mut self) {
        self.compaction.defragment();
    }

    /// The end of a graceful stop: what is applied need not be applied again.
    pub fn close(mut self) -> Result<(), DiskError> {
        if self.unfinished.is_some() { Ok(()) } else { self.checkpoint().map(|_| ()) }
    }
}

fn alarm_set(alarms: &[AlarmMember]) -> BTreeSet<(u64, i32)> {
    alarms.iter().map(|alarm| (alarm.member_id, alarm.alarm)).collect()
}

/// Reads what a checkpoint names, or what is left of it. `ahead`: its segments, if they were read when they arrived.
fn load(
    disk: &Arc<dyn Disk>,
    home: &Home,
    config: StoreConfig,
    checkpoint: &Checkpoint,
    ahead: Option<Loading>,
) -> Result<(RevLog, State), DiskError> {
    let loading = match ahead {
        Some(loading) => loading,
        None => {
            let mut loading = Loading::begin(disk.clone(), &home.folder(), checkpoint);
            checkpoint.segments.iter().try_for_each(|reference| loading.read(reference))?;
            loading
        }
    };
    let Loaded { log, index, leases } = loading.finish(config.revlog)?;
    let state = state_of(checkpoint, &log, index, leases);
    Ok((log, state))
}

/// The state of a checkpoint with these records.
fn state_of(checkpoint: &Checkpoint, log: &RevLog, index: KeyIndex, leases: Leases) -> State {
    State {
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
        entry_begun: None,
        members: Membership::load(checkpoint),
        feature_level: FeatureLevel(checkpoint.feature_level),
        cluster_version: checkpoint.cluster_version.clone(),
        downgrade_target: checkpoint.downgrade_target.clone(),
        auth: Arc::new(AuthView::load(checkpoint.auth.as_ref())),
        v2: v2::Tree::load(checkpoint.v2.as_ref()),
        digest: checkpoint.digest,
        seed: checkpoint.seed,
        bump_marker: checkpoint.bump_marker,
        applied_index: checkpoint.applied_index,
        applied_term: checkpoint.applied_term,
    }
}
