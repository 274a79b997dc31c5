//! The replicated state in memory, shared by one writer and many readers.
//!
//! The key index holds only the locations of records. The records themselves are in the segment files that
//! `State::view` lists. One lock protects both the index and that list. A reader takes locations and the list under the
//! lock, and reads the files after releasing it, so that a slow read holds up no write.

use crate::auth::{AuthError, AuthView, Changed};
use crate::error::{DiskError, Error};
use crate::kv::range::KeyRange;
use crate::meta::admissions::Admissions;
use crate::meta::backup::{BackupTracker, Boundary};
use crate::meta::ended_leases::EndedLeases;
use crate::meta::feature_level::FeatureLevel;
use crate::meta::integrity::{DigestTag, Round};
use crate::meta::lease::Leases;
use crate::meta::limits::Limits;
use crate::meta::members::Membership;
use crate::meta::quota::LEASE_BYTES;
use crate::meta::timeline::{PAUSE_LEASE, is_pause_lease};
use crate::meta::times::Times;
use crate::mvcc::compaction_hashes::CompactionHashes;
use crate::mvcc::known_counts::KnownCounts;
use crate::mvcc::queue_order::QueueOrder;
use crate::storage::disk::Disk;
use crate::storage::health::Health;
use crate::storage::key_index::{KeyIndex, Version, Versions};
use crate::storage::revlog::SegmentSet;
use crate::v2;
use bytes::Bytes;
use parking_lot::RwLock;
use quorate_proto::etcdserverpb::{AlarmMember, AlarmType};
use quorate_proto::mvccpb::KeyValue;
use quorate_proto::quoratepb::command::Operation;
use quorate_proto::quoratepb::{Succession, Timeline};
use quorate_proto::shape;
use quorate_proto::shape::MVCCPB_KEYVALUE;
use std::collections::BTreeSet;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU32, AtomicU64, Ordering};

/// Maximum work that a reader does in one *turn*, that is, while it holds the state's lock without a break. The reader
/// then releases the lock to let the writer in. This much work takes about 0.25 ms of CPU time. One unit of work is the
/// time to process one byte (see [`crate::apply::cost`]).
pub(crate) const TURN_WORK: u64 = 1 << 20;

/// The estimated cost of reading a record, apart from the cost of its bytes. The unit is that of [`TURN_WORK`].
pub(crate) const READ_WORK: u64 = 4 << 10;

/// Returns the estimated cost of visiting a key in the index, in the unit of [`TURN_WORK`].
pub(crate) fn key_work(key: &[u8]) -> u64 {
    128 + key.len() as u64
}

/// Returns the estimated cost of reading a version's record, in the unit of [`TURN_WORK`].
pub(crate) fn read_work(version: &Version) -> u64 {
    READ_WORK + u64::from(version.location.length)
}

/// An active alarm. Alarms sort by member id, then by kind.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Alarm {
    /// The member that the alarm is about; 0 stands for the whole cluster.
    pub(crate) member_id: u64,
    /// An `AlarmType` or [`crate::meta::quota::QUOTA_ALARM`]. `QUOTA_ALARM` is Quorate's own alarm type for a store that has
    /// reached its quota.
    pub(crate) kind: i32,
}

impl Alarm {
    pub(crate) fn to_proto(self) -> AlarmMember {
        AlarmMember { member_id: self.member_id, alarm: self.kind }
    }
}

/// The replicated state that commands change.
pub(crate) struct State {
    /// The versions of all keys.
    pub(crate) index: KeyIndex,
    pub(crate) view: Arc<SegmentSet>,
    /// Counts that readers have taken from `index`. They are not replicated, and a snapshot replaces them with the index.
    pub(crate) known_counts: Arc<parking_lot::Mutex<KnownCounts>>,
    pub(crate) queue_order: QueueOrder,
    /// The newest revision; an empty store is at 1.
    pub(crate) revision: i64,
    /// The revision of the latest compaction; -1 if there was none.
    pub(crate) compact_revision: i64,
    pub(crate) leases: Leases,
    pub(crate) alarms: BTreeSet<Alarm>,
    /// The subset of `alarms` that the cluster raised itself, without a client's request.
    pub(crate) automatic_alarms: BTreeSet<Alarm>,
    /// The latest consistency check, in which each member reports its `digest` for the same Raft log entry.
    pub(crate) digest_round: Round,
    /// Samples of the store's revision with their wall-clock times, used to find the revision at a given time.
    pub(crate) times: Times,
    /// The replicated state of the continuous backup.
    pub(crate) backup: BackupTracker,
    /// The limits that operators have set, such as request rates or the maximum number of keys under a prefix. Code
    /// that changes them must call [`Core::publish_limits`].
    pub(crate) limits: Limits,
    /// While a Raft log entry is being applied, a summary of the state as it was before that entry. It is `None`
    /// between entries. See [`State::boundary`].
    pub(crate) entry_begun: Option<Boundary>,
    pub(crate) members: Membership,
    pub(crate) admissions: Admissions,
    pub(crate) feature_level: FeatureLevel,
    pub(crate) cluster_version: String,
    /// The version to which the cluster is being downgraded; empty if no downgrade is in progress.
    pub(crate) downgrade_target: String,
    /// Users and roles. Code that replaces this field must publish the new value with [`Core::set_auth`].
    pub(crate) auth: Arc<AuthView>,
    /// etcd's v2 keys.
    pub(crate) v2: v2::Tree,
    /// A running hash of the applied changes to keys, leases, members, users and so on. Members compare their digests
    /// to detect whether their data differs.
    pub(crate) digest: u64,
    /// A fingerprint of the data with which the cluster started after a restore or an import. Members compare it when
    /// they connect, to refuse a peer that started with other data. See [`crate::reader::ClusterReader::fingerprint`] for its
    /// special values.
    pub(crate) fingerprint: u64,
    /// The timeline that this store belongs to.
    pub(crate) timeline: Timeline,
    /// The timelines and voters that this timeline has replaced, if a recovery began it.
    pub(crate) succession: Option<Succession>,
    /// The revision of the empty record that etcd's `snapshot restore --bump-revision` writes to raise the revision, or
    /// 0 if there is none. HashKV must include that record to match etcd. The value is at most `compact_revision`.
    pub(crate) bump_marker: i64,
    pub(crate) applied_index: u64,
    pub(crate) applied_term: u64,
}

/// Data that the writer shares with all readers: the locked state, and values that can be read without that lock.
pub(crate) struct Core {
    /// The disk that holds the store's files. Only the writer changes which files there are.
    pub(crate) disk: Arc<dyn Disk>,
    pub(crate) state: RwLock<State>,
    pub(crate) applied_index: AtomicU64,
    pub(crate) applied_term: AtomicU64,
    pub(crate) revision: AtomicI64,
    pub(crate) feature_level: AtomicU32,
    pub(crate) counters: Counters,
    pub(crate) health: Health,
    /// Number of snapshots that were installed since the store was opened.
    pub(crate) installs: AtomicU64,
    /// The HashKV results that recent compactions computed, so that members can be compared at those revisions.
    pub(crate) compaction_hashes: parking_lot::Mutex<CompactionHashes>,
    pub(crate) ended_leases: parking_lot::Mutex<EndedLeases>,
    /// The revision up to which compaction has removed old versions from the key index.
    ///
    /// The value can be too high after the store is opened or a snapshot is installed. It then starts at the compact
    /// revision, although the index may still hold some versions that compaction must remove.
    pub(crate) pruned_revision: AtomicI64,
    /// The same users and roles as in `state`, for readers that do not need the state's lock.
    pub(crate) auth: RwLock<Arc<AuthView>>,
    /// The auth revision and the "auth is enabled" flag, packed as `revision << 1 | enabled`. Every request needs both
    /// values, and this atomic provides them without a lock.
    pub(crate) auth_generation: AtomicU64,
    /// A number that changes whenever `State::limits` changes, and is 0 while there are no limits. Readers use it to
    /// notice a change without taking the state's lock.
    pub(crate) limits_generation: AtomicU64,
    /// The watchers of the v2 tree. `v2_hub` has its own lock. A thread that also needs the lock of `state` must take
    /// the lock of `state` first.
    pub(crate) v2_hub: v2::Hub,
    /// Counters of the requests to the v2 tree.
    pub(crate) v2_stats: v2::Stats,
}

/// The way to the state for code that runs both in the apply loop and in readers.
#[derive(Clone, Copy)]
pub(crate) enum Source<'a> {
    /// The apply loop already holds the lock.
    Applying(&'a State),
    /// A reader takes the lock for each access, so the state may change between two accesses.
    Shared(&'a Core),
}

impl Source<'_> {
    pub(crate) fn with<T>(self, read: impl FnOnce(&State) -> T) -> T {
        match self {
            Self::Applying(state) => read(state),
            Self::Shared(core) => read(&core.state.read()),
        }
    }

    /// Reads the encoded key-value of a key at `revision`. Returns `None` if the key did not exist or the revision is
    /// compacted.
    pub(crate) fn key_value_at(self, key: &[u8], revision: i64) -> Result<Option<Bytes>, DiskError> {
        self.read(|state| visible(state.index.get(key), revision).filter(|_| revision >= state.compact_revision))
    }

    /// Reads the encoded key-value of the version that `find` returns.
    pub(crate) fn read(self, find: impl FnOnce(&State) -> Option<Version>) -> Result<Option<Bytes>, DiskError> {
        let found = self.with(|state| Some((find(state)?.location, state.view.clone())));
        found.map(|(location, view)| Ok(view.read(location)?.key_value)).transpose()
    }
}

/// Counts of operations since the process started, and the store's sizes as of the last write.
#[derive(Default)]
pub(crate) struct Counters {
    pub(crate) puts: AtomicU64,
    /// Total size of the encoded key-values that were put.
    pub(crate) put_bytes: AtomicU64,
    pub(crate) deletes: AtomicU64,
    pub(crate) txns: AtomicU64,
    pub(crate) ranges: AtomicU64,
    pub(crate) leases_granted: AtomicU64,
    pub(crate) leases_revoked: AtomicU64,
    pub(crate) leases_expired: AtomicU64,
    pub(crate) disk_bytes: AtomicU64,
    pub(crate) live_bytes: AtomicU64,
    /// The part of `live_bytes` that is not history.
    pub(crate) current_bytes: AtomicU64,
    pub(crate) file_bytes: AtomicU64,
    pub(crate) pending_compressions: AtomicU64,
    /// Whether any member's store has reached the quota, that is, whether a [`crate::meta::quota::QUOTA_ALARM`] alarm is
    /// active.
    pub(crate) has_quota_alarm: AtomicBool,
    /// Size of all users and roles, in bytes.
    pub(crate) auth_bytes: AtomicU64,
    /// Number of versions that compactions removed.
    pub(crate) versions_compacted: AtomicU64,
}

impl Core {
    /// Makes `auth` (the users and roles) visible to readers that do not take the state's lock.
    pub(crate) fn set_auth(&self, auth: &Arc<AuthView>) {
        *self.auth.write() = auth.clone();
        self.counters.auth_bytes.store(auth.bytes(), Ordering::Relaxed);
        self.auth_generation.store(auth_generation(auth), Ordering::Release);
    }

    /// Tells readers that `state.limits` has changed, by giving `limits_generation` a new value. The state's digest serves as
    /// that value, because every change of the limits changes the digest. `| 1` ensures that the value is not 0, which
    /// is reserved for "no limits".
    pub(crate) fn publish_limits(&self, state: &State) {
        self.limits_generation.store(if state.limits.0.is_empty() { 0 } else { state.digest | 1 }, Ordering::Release);
    }

    /// Applies a change of users or roles, and publishes the result to the readers.
    pub(crate) fn change_auth(&self, auth: &mut Arc<AuthView>, operation: &Operation) -> Result<Changed, AuthError> {
        // `Arc::make_mut` copies all users and roles unless `auth` is the only reference to them. `self.auth` holds a
        // second reference, so clear it first. A copy is then made only if a reader still holds a reference.
        let mut shared = self.auth.write();
        *shared = Arc::default();
        let bytes_before = auth.bytes_named_by(operation);
        let changed = Arc::make_mut(auth).change(operation);
        *shared = auth.clone();

        let bytes = &self.counters.auth_bytes;
        let others = bytes.load(Ordering::Relaxed) - bytes_before;
        bytes.store(others + auth.bytes_named_by(operation), Ordering::Relaxed);
        self.auth_generation.store(auth_generation(auth), Ordering::Release);
        changed
    }

    /// Marks the store as damaged, and returns the error for the client.
    pub(crate) fn report_corruption(&self, error: &DiskError) -> Error {
        self.health.note_damage(error);
        Error::Corrupt
    }

    /// Returns whether the store has a corrupt record that another member may be able to repair.
    pub(crate) fn awaits_repair(&self) -> bool {
        !self.health.is_sound() && !self.health.is_quarantined() && self.state.read().members.iter().count() > 1
    }
}

/// Returns the value of [`Core::auth_generation`] for these users and roles.
pub(crate) fn auth_generation(auth: &AuthView) -> u64 {
    auth.revision() << 1 | u64::from(auth.enabled())
}

/// The callback of [`State::walk`]. It gets a key and the key's version at the revision being read, or `None` if the
/// key did not exist at that revision. It returns whether to continue.
type VisitVisible<'a> = dyn FnMut(&[u8], Option<&Version>) -> ControlFlow<()> + 'a;

/// Returns the version of a key that is visible at `revision`, or `None` if the key did not exist at that revision.
pub(crate) fn visible(versions: Versions<'_>, revision: i64) -> Option<Version> {
    versions.at(revision).filter(|version| !version.is_deletion())
}

impl State {
    /// Returns the revision at which to serve a read that requests revision `asked`. `current` is the newest revision
    /// that the read may see, and is used if `asked` is 0 or less.
    pub(crate) fn read_revision(&self, asked: i64, current: i64) -> Result<i64, Error> {
        if asked > current {
            return Err(Error::FutureRevision);
        }
        let revision = if asked <= 0 { current } else { asked };
        if revision < self.compact_revision {
            return Err(Error::Compacted);
        }
        Ok(revision)
    }

    /// Returns the length of the record that a key had just before `revision`, or 0 if the key did not exist.
    pub(crate) fn previous_bytes(&self, key: &[u8], revision: i64) -> u32 {
        visible(self.index.get(key), revision - 1).map_or(0, |version| version.location.length)
    }

    /// Returns the number of keys in a range that exist at `revision`.
    pub(crate) fn count(&self, range: &KeyRange, revision: i64) -> i64 {
        if revision >= self.revision {
            return self.index.count_live(range) as i64;
        }
        let mut count = 0;
        self.walk(range, revision, &mut |_, version| {
            count += i64::from(version.is_some());
            ControlFlow::Continue(())
        });
        count
    }

    /// Visits the keys of a range in order, each with its version at `revision`. At the newest revision, only existing
    /// keys are visited. At an older revision, every key in the index is visited, with `None` if it did not exist then.
    pub(crate) fn walk(&self, range: &KeyRange, revision: i64, visit: &mut VisitVisible<'_>) {
        if revision >= self.revision {
            self.index.walk_live(range, &mut |key, versions| visit(key, versions.last().as_ref()));
        } else {
            self.index.walk(range, &mut |key, versions| visit(key, visible(versions, revision).as_ref()));
        }
    }

    /// Visits the keys of a range that exist at `revision`, and adds the estimated cost of every scanned key to `work`.
    /// Stops once `work` has grown by `TURN_WORK`, so that the caller can release the state's lock. Returns the key at
    /// which the next call must continue, or `None` if the range is finished or `visit` ended the walk.
    pub(crate) fn walk_turn(
        &self,
        range: &KeyRange,
        revision: i64,
        work: &mut u64,
        mut visit: impl FnMut(&[u8], &Version) -> ControlFlow<()>,
    ) -> Option<Bytes> {
        let turn_end = *work + TURN_WORK;
        let mut resume = None;
        self.walk(range, revision, &mut |key, version| {
            if *work >= turn_end {
                resume = Some(Bytes::copy_from_slice(key));
                return ControlFlow::Break(());
            }
            *work += key_work(key);
            version.map_or(ControlFlow::Continue(()), |version| visit(key, version))
        });
        resume
    }

    /// Computes the current usage (`used`) of each limit on the keys or bytes under a prefix. Handles only the limits
    /// from index `first` on. Their `used` fields must be 0 before the call.
    pub(crate) fn count_limited(&mut self, first: usize) {
        for tracked in self.limits.0[first..].iter_mut().filter(|tracked| tracked.bounds_storage()) {
            self.index.walk_live(&KeyRange::of_prefix(&tracked.limit.name), &mut |key, versions| {
                tracked.used += tracked.weight(key, versions.last().map(|version| version.stored_bytes(key)));
                ControlFlow::Continue(())
            });
        }
    }

    /// Returns whether a NOSPACE alarm is active. The store then refuses puts and lease grants.
    pub(crate) fn is_alarmed_full(&self) -> bool {
        self.is_alarmed(AlarmType::Nospace)
    }

    /// Returns whether a CORRUPT alarm blocks changes to the data. As in etcd, reads are still served.
    ///
    /// - An alarm that a client raised always blocks changes.
    /// - An automatic alarm for a single member does not, so that one damaged member cannot stop all writes.
    /// - An automatic alarm for the whole cluster (member id 0) blocks changes. It means that no majority of the
    ///   members reported the same digest (hash of the state).
    pub(crate) fn is_alarmed_corrupt(&self) -> bool {
        let corrupt = AlarmType::Corrupt as i32;
        let blocks_all = |alarm: &Alarm| alarm.member_id == 0 || !self.automatic_alarms.contains(alarm);
        self.alarms.iter().any(|alarm| alarm.kind == corrupt && blocks_all(alarm))
    }

    fn is_alarmed(&self, kind: AlarmType) -> bool {
        self.alarms.iter().any(|alarm| alarm.kind == kind as i32)
    }

    /// Returns whether a lease is left from a timeline that lost writes. Its holder must not believe in it any longer.
    pub(crate) fn is_frozen(&self, id: i64) -> bool {
        let frozen = self.timeline.frozen_up_to_renewal;
        (frozen != 0 || is_pause_lease(id)) && self.leases.get(id).is_some_and(|lease| lease.renewals <= frozen)
    }

    /// Returns whether the holders of locks that a recovery has lost may not have noticed yet.
    pub(crate) fn are_locks_paused(&self) -> bool {
        self.is_frozen(PAUSE_LEASE)
    }

    /// Returns all alarms, sorted by member id.
    pub(crate) fn alarm_members(&self) -> Vec<AlarmMember> {
        self.alarms.iter().copied().map(Alarm::to_proto).collect()
    }

    /// Returns the alarms that the cluster raised automatically, without a client's request, sorted by member id.
    pub(crate) fn automatic_alarm_members(&self) -> Vec<AlarmMember> {
        self.automatic_alarms.iter().copied().map(Alarm::to_proto).collect()
    }

    /// Returns the bytes that count toward the quota but are stored outside the revision log: the v2 tree and the
    /// leases.
    pub(crate) fn bytes_beside_log(&self) -> u64 {
        self.v2.bytes() + self.leases.len() as u64 * LEASE_BYTES
    }

    /// Returns a summary of the state (revision, digest and more) after the last completely applied Raft log entry.
    ///
    /// A reader may see a partly applied entry, because the writer releases the lock during long entries. The result is
    /// then `entry_begun`, the summary that the writer saved before that entry.
    pub(crate) fn boundary(&self) -> Boundary {
        self.entry_begun.unwrap_or_else(|| {
            let others = [self.leases.count(), self.leases.len() as u64, self.compact_revision as u64];
            let others = others.into_iter().fold(u64::from(self.auth.enabled()), mixed);
            Boundary {
                index: self.applied_index,
                revision: self.revision,
                digest: self.digest,
                v2_index: self.v2.index(),
                auth_revision: self.auth.revision(),
                others: match self.feature_level {
                    level if level >= FeatureLevel::V0_4 => self.digest,
                    FeatureLevel::V0_3 => others,
                    // Renewals of leases would change it.
                    _ => 0,
                },
            }
        })
    }

    /// Mixes `bytes` into `self.digest`, the running hash by which members compare their data.
    pub(crate) fn digest(&mut self, bytes: &[u8]) {
        let sum = u64::from(crc32c::crc32c(bytes)) | ((bytes.len() as u64) << 32);
        self.digest = mixed(self.digest, sum);
    }

    /// Mixes a change into the digest: its tag, followed by its parts.
    pub(crate) fn digest_tagged(&mut self, tag: DigestTag, parts: &[&[u8]]) {
        let mut bytes = vec![tag as u8];
        parts.iter().for_each(|part| bytes.extend_from_slice(part));
        self.digest(&bytes);
    }
}

fn mixed(hash: u64, word: u64) -> u64 {
    (hash.rotate_left(5) ^ word).wrapping_mul(0x517c_c1b7_2722_0a95)
}

/// Decodes a stored key-value. The bytes are validated, because they may come from another member's snapshot.
pub(crate) fn decode_key_value(bytes: Bytes) -> Result<KeyValue, Error> {
    shape::decode(bytes, &MVCCPB_KEYVALUE).map_err(|_| Error::Corrupt)
}
