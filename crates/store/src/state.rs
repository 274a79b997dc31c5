//! The replicated state in memory, shared by one writer and many readers.
//!
//! Invariant: `index` and `view` fit together: under the lock, every location in the index can be read from the view.

use crate::auth::{AuthError, AuthView, Changed};
use crate::backup::{Backup, Boundary};
use crate::compaction_hashes::CompactionHashes;
use crate::damage::Damage;
use crate::error::{DiskError, Error};
use crate::feature_level::FeatureLevel;
use crate::integrity::Round;
use crate::key_index::{KeyIndex, Version};
use crate::lease::Leases;
use crate::members::Membership;
use crate::quota::LEASE_BYTES;
use crate::range::KeyRange;
use crate::revlog::SegmentSet;
use crate::times::Times;
use crate::v2;
use bytes::Bytes;
use parking_lot::RwLock;
use quorate_proto::etcdserverpb::{AlarmMember, AlarmType};
use quorate_proto::mvccpb::KeyValue;
use quorate_proto::quoratepb::command::Operation;
use quorate_proto::shape;
use quorate_proto::shape::MVCCPB_KEYVALUE;
use std::collections::BTreeSet;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU32, AtomicU64, Ordering};

/// The work that a reader does under one hold of the lock: about a quarter of a millisecond. [`crate::cost`] explains the unit.
pub(crate) const TURN_WORK: u64 = 1 << 20;

/// The work of reading a record, beside its bytes.
pub(crate) const READ_WORK: u64 = 4 << 10;

/// The work of visiting a key in the index.
pub(crate) fn key_work(key: &[u8]) -> u64 {
    128 + key.len() as u64
}

/// The work of reading a version's record.
pub(crate) fn read_work(version: &Version) -> u64 {
    READ_WORK + u64::from(version.location.length)
}

/// Everything that commands change.
pub(crate) struct State {
    pub(crate) index: KeyIndex,
    pub(crate) view: Arc<SegmentSet>,
    /// The newest revision; an empty store is at 1.
    pub(crate) revision: i64,
    /// -1: never compacted.
    pub(crate) compact_revision: i64,
    pub(crate) leases: Leases,
    pub(crate) alarms: BTreeSet<(u64, i32)>,
    /// Those of `alarms` that the cluster raised by itself.
    pub(crate) own_alarms: BTreeSet<(u64, i32)>,
    /// The newest round of digests.
    pub(crate) digest_round: Round,
    /// When the store was at which revision.
    pub(crate) times: Times,
    /// The continuous backup.
    pub(crate) backup: Backup,
    /// The store before the entry that is being applied; `None` between entries.
    pub(crate) entry_begun: Option<Boundary>,
    pub(crate) members: Membership,
    pub(crate) feature_level: FeatureLevel,
    pub(crate) cluster_version: String,
    /// Empty: no downgrade is under way.
    pub(crate) downgrade_target: String,
    /// Users and roles; [`Core::set_auth`] shares what it is set to.
    pub(crate) auth: Arc<AuthView>,
    /// etcd's v2 keys.
    pub(crate) v2: v2::Tree,
    /// Running digest of all changes.
    pub(crate) digest: u64,
    /// See [`crate::reader::StoreReader::seed`].
    pub(crate) seed: u64,
    /// The revision of the empty record that etcd's `--bump-revision` left; 0: none. It is at or below the compact revision.
    pub(crate) bump_marker: i64,
    pub(crate) applied_index: u64,
    pub(crate) applied_term: u64,
}

/// The state behind its lock, and what is read so often that it stands beside it.
pub(crate) struct Core {
    pub(crate) state: RwLock<State>,
    pub(crate) applied_index: AtomicU64,
    pub(crate) revision: AtomicI64,
    pub(crate) feature_level: AtomicU32,
    pub(crate) counters: Counters,
    /// A stored record was found broken: the member must not go on as if nothing were.
    pub(crate) corrupt: AtomicBool,
    /// The text of the first such finding.
    pub(crate) corrupt_reason: parking_lot::Mutex<Option<String>>,
    /// Broken records that other members may have.
    pub(crate) damage: parking_lot::Mutex<Damage>,
    /// Stores that were installed over this one.
    pub(crate) installs: AtomicU64,
    /// The member does not trust this state any more: nothing of it may be told to clients.
    pub(crate) quarantined: AtomicBool,
    /// What compactions hashed.
    pub(crate) compaction_hashes: parking_lot::Mutex<CompactionHashes>,
    /// The compaction up to which everything unreachable was forgotten.
    pub(crate) compacted_revision: AtomicI64,
    /// Users and roles, for who does not need the rest of the state.
    pub(crate) auth: RwLock<Arc<AuthView>>,
    /// Twice the auth revision, plus 1 while auth is on: what every request looks at, without a lock.
    pub(crate) auth_mark: AtomicU64,
    /// Who waits for changes of the v2 tree. Locked after `state`, never before.
    pub(crate) v2_hub: v2::Hub,
    /// What was asked of the v2 tree.
    pub(crate) v2_stats: v2::Stats,
}

/// Since start; sizes as of the last write.
#[derive(Default)]
pub(crate) struct Counters {
    pub(crate) puts: AtomicU64,
    /// Encoded bytes of them.
    pub(crate) put_bytes: AtomicU64,
    pub(crate) deletes: AtomicU64,
    pub(crate) txns: AtomicU64,
    pub(crate) ranges: AtomicU64,
    pub(crate) leases_granted: AtomicU64,
    pub(crate) leases_revoked: AtomicU64,
    pub(crate) leases_expired: AtomicU64,
    pub(crate) disk_bytes: AtomicU64,
    pub(crate) live_bytes: AtomicU64,
    /// Whether a member is short of space ([`crate::quota::SHORTAGE`]).
    pub(crate) is_short: AtomicBool,
    /// Of users and roles.
    pub(crate) auth_bytes: AtomicU64,
    /// Versions that compactions forgot.
    pub(crate) versions_compacted: AtomicU64,
}

impl Core {
    /// Shares the state's users and roles with the readers.
    pub(crate) fn set_auth(&self, auth: &Arc<AuthView>) {
        *self.auth.write() = auth.clone();
        self.counters.auth_bytes.store(auth.bytes(), Ordering::Relaxed);
        self.auth_mark.store(auth_mark(auth), Ordering::Release);
    }

    /// Changes the state's users and roles, and shares them. Nobody but a reader at this moment has the former ones then, so that a
    /// change seldom costs a copy of all.
    pub(crate) fn change_auth(&self, auth: &mut Arc<AuthView>, operation: &Operation) -> Result<Changed, AuthError> {
        let mut shared = self.auth.write();
        *shared = Arc::default();
        let bytes_before = auth.bytes_named_by(operation);
        let changed = Arc::make_mut(auth).change(operation);
        *shared = auth.clone();
        let bytes = &self.counters.auth_bytes;
        let others = bytes.load(Ordering::Relaxed) - bytes_before;
        bytes.store(others + auth.bytes_named_by(operation), Ordering::Relaxed);
        self.auth_mark.store(auth_mark(auth), Ordering::Release);
        changed
    }

    /// Keeps the reason and answers what a caller is told.
    pub(crate) fn broken(&self, error: &DiskError) -> Error {
        let mut reason = self.corrupt_reason.lock();
        if reason.is_none() {
            *reason = Some(error.to_string());
        }
        self.corrupt.store(true, Ordering::Release);
        Error::Corrupt
    }
}

fn named(alarms: &BTreeSet<(u64, i32)>) -> Vec<AlarmMember> {
    alarms.iter().map(|&(member_id, alarm)| AlarmMember { member_id, alarm }).collect()
}

/// What [`Core::auth_mark`] is for a view.
pub(crate) fn auth_mark(auth: &AuthView) -> u64 {
    auth.revision() << 1 | u64::from(auth.enabled())
}

/// What a walk as of a revision shows each key and what is visible of it to; it says whether to go on.
type VisitVisible<'a> = dyn FnMut(&[u8], Option<&Version>) -> ControlFlow<()> + 'a;

/// The version of a key that is visible at a revision.
pub(crate) fn visible(versions: &[Version], revision: i64) -> Option<&Version> {
    let newest = match versions.last() {
        Some(last) if last.main <= revision => last,
        _ => versions[..versions.partition_point(|version| version.main <= revision)].last()?,
    };
    (!newest.is_deletion()).then_some(newest)
}

impl State {
    /// Where a read at `asked` (0 or less: newest) happens, when `current` is the newest revision the reader may see.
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

    /// The bytes of the record that a key had before a revision; 0 if it had none.
    pub(crate) fn previous_bytes(&self, key: &[u8], revision: i64) -> u32 {
        visible(self.index.get(key), revision - 1).map_or(0, |version| version.location.length)
    }

    /// The stored key-value of a key as of a revision, encoded; `None` when it did not exist or is compacted away.
    pub(crate) fn key_value_at(&self, key: &[u8], revision: i64) -> Result<Option<Bytes>, DiskError> {
        if revision < self.compact_revision {
            return Ok(None);
        }
        match visible(self.index.get(key), revision) {
            Some(version) => Ok(Some(self.view.read(version.location)?.key_value)),
            None => Ok(None),
        }
    }

    /// Keys of a range that exist at a revision.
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

    /// Visits keys of a range in order, with what is visible of them at a revision. Keys of which nothing is are passed by where that
    /// saves looking at them.
    pub(crate) fn walk(&self, range: &KeyRange, revision: i64, visit: &mut VisitVisible<'_>) {
        if revision >= self.revision {
            self.index.walk_live(range, &mut |key, versions| visit(key, versions.last()));
        } else {
            self.index.walk(range, &mut |key, versions| visit(key, visible(versions, revision)));
        }
    }

    /// One turn of a walk: visits the keys that exist at the revision, and adds to `work` for each key that it passes. Returns the key
    /// at which the next turn begins.
    pub(crate) fn walk_turn(
        &self,
        range: &KeyRange,
        revision: i64,
        work: &mut u64,
        mut visit: impl FnMut(&[u8], &Version) -> ControlFlow<()>,
    ) -> Option<Bytes> {
        let (turn_end, mut resume) = (*work + TURN_WORK, None);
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

    /// Whether some member's store is full: what would make it grow is refused.
    pub(crate) fn is_alarmed_full(&self) -> bool {
        self.is_alarmed(AlarmType::Nospace)
    }

    /// Whether members were found to differ and nobody can say whose data is right, so none is changed. As in etcd it can
    /// still be read. A single member that the others named is none of their business.
    pub(crate) fn is_alarmed_corrupt(&self) -> bool {
        let corrupt = AlarmType::Corrupt as i32;
        self.alarms.iter().any(|alarm| alarm.1 == corrupt && (alarm.0 == 0 || !self.own_alarms.contains(alarm)))
    }

    fn is_alarmed(&self, kind: AlarmType) -> bool {
        self.alarms.iter().any(|&(_, alarm)| alarm == kind as i32)
    }

    /// The alarms in order.
    pub(crate) fn alarm_members(&self) -> Vec<AlarmMember> {
        named(&self.alarms)
    }

    /// Those that the cluster raised by itself, in order.
    pub(crate) fn own_alarm_members(&self) -> Vec<AlarmMember> {
        named(&self.own_alarms)
    }

    /// What keys of the v2 tree and leases count for the quota, bytes.
    pub(crate) fn bytes_beside_log(&self) -> u64 {
        self.v2.bytes() + self.leases.len() as u64 * LEASE_BYTES
    }

    /// The store behind the last whole entry. The lock is released within long entries.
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
                others: if self.feature_level >= FeatureLevel::V0_3 { others } else { 0 },
            }
        })
    }

    /// Folds bytes into the digest.
    pub(crate) fn digest(&mut self, bytes: &[u8]) {
        let sum = u64::from(crc32c::crc32c(bytes)) | ((bytes.len() as u64) << 32);
        self.digest = mixed(self.digest, sum);
    }
}

fn mixed(hash: u64, word: u64) -> u64 {
    (hash.rotate_left(5) ^ word).wrapping_mul(0x517c_c1b7_2722_0a95)
}

/// Decodes what a store encoded: this one, or that of the member whose snapshot it took.
pub(crate) fn decode_key_value(bytes: Bytes) -> Result<KeyValue, Error> {
    shape::decode(bytes, &MVCCPB_KEYVALUE).map_err(|_| Error::Corrupt)
}
