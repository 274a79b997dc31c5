//! Read access to the store from any thread. A read never waits for consensus, and waits for the writer only while the
//! writer holds the lock.
//!
//! Range requests are implemented in [`scan`], and read-only transactions in `txns`.

mod browse;
mod history;
mod needed_values;
mod txns;
pub mod upkeep;
mod usage;

pub use crate::mvcc::scan::{KeptFiles, LongRange, RangeItems, RangeReply, Ranged};
pub use needed_values::NeededValues;
pub use txns::{Turn, TxnReading};

use crate::apply::cost::{self, Cost};
use crate::auth::{Act, AuthError, AuthView};
use crate::error::Error;
use crate::kv::range::KeyRange;
use crate::meta::backup::{BackupView, Boundary};
use crate::meta::downgrade;
use crate::meta::feature_level::FeatureLevel;
use crate::meta::lease::Leases;
use crate::meta::times::Unknown;
use crate::mvcc::compaction_hashes::HashKv;
use crate::mvcc::hash;
use crate::mvcc::scan;
use crate::mvcc::scrub::Scrub;
use crate::mvcc::state::Core;
use crate::v2::{Action, Fault, Image, StatsCounts, Wake, WatchSpec, Watcher};
use crate::watch::WatchHub;
use bytes::Bytes;
use quorate_proto::etcdserverpb::{AlarmMember, AlarmType, Member, RangeRequest};
use quorate_proto::quoratepb::History;
use quorate_proto::quoratepb::command::Operation;
use quorate_proto::quoratepb::{Caller, LimitStatus};
use std::sync::Arc;
use std::sync::atomic::Ordering::{Acquire, Relaxed};

/// A handle for reading the store. It is cheap to clone.
#[derive(Clone)]
pub struct StoreReader {
    pub(crate) core: Arc<Core>,
    pub(crate) hub: WatchHub,
}

/// Statistics for status responses and metrics.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct StoreStats {
    /// The newest revision.
    pub revision: i64,
    /// The revision of the latest compaction; -1 if there was none.
    pub compact_revision: i64,
    /// Index of the last applied entry.
    pub applied_index: u64,
    /// Term of the last applied entry.
    pub applied_term: u64,
    /// Number of keys at the newest revision.
    pub keys: u64,
    /// Size of the store before compression, in bytes.
    pub disk_bytes: u64,
    /// The part of `disk_bytes` that holds live data.
    pub live_bytes: u64,
    /// Size of the store after compression, plus the size of the saved key index, in bytes.
    pub file_bytes: u64,
    /// Number of sealed segment files (no longer appended to) that wait for compression or are being compressed.
    pub pending_compressions: u64,
    /// Number of leases.
    pub leases: u64,
    /// Number of puts since the process started.
    pub puts: u64,
    /// Encoded size of the key-values put since the process started.
    pub put_bytes: u64,
    /// Number of range deletions since the process started.
    pub deletes: u64,
    /// Number of transactions since the process started.
    pub txns: u64,
    /// Number of range reads since the process started, including those in transactions.
    pub ranges: u64,
    /// Number of versions that compactions removed since the process started.
    pub versions_compacted: u64,
    /// Number of leases granted since the process started.
    pub leases_granted: u64,
    /// Number of leases that were revoked or expired since the process started.
    pub leases_revoked: u64,
    /// Number of leases that expired since the process started.
    pub leases_expired: u64,
    /// Digest of the applied state. All members have the same digest at the same applied index.
    pub digest: u64,
}

impl StoreReader {
    pub(crate) fn new(core: Arc<Core>, hub: WatchHub) -> Self {
        Self { core, hub }
    }

    /// Returns the newest revision.
    pub fn revision(&self) -> i64 {
        self.core.revision.load(Acquire)
    }

    /// Returns the term of the last applied entry. A read that begins afterwards sees all entries of earlier terms.
    pub fn applied_term(&self) -> u64 {
        self.core.applied_term.load(Acquire)
    }

    /// Returns the newest revision for which the store has recorded a wall-clock time, or 0 if there is none.
    pub fn marked_revision(&self) -> i64 {
        self.core.state.read().times.newest()
    }

    /// Returns the revision that was current at a time, given in seconds since 1970.
    pub fn revision_at(&self, unix_s: i64) -> Result<i64, Unknown> {
        self.core.state.read().times.revision_at(unix_s)
    }

    /// Returns the earliest time at which the store is known to have reached `revision`, in seconds since 1970.
    pub fn time_of(&self, revision: i64) -> Option<i64> {
        self.core.state.read().times.time_of(revision)
    }

    /// Returns a summary of the state after the last completely applied entry.
    pub fn boundary(&self) -> Boundary {
        self.core.state.read().boundary()
    }

    /// Returns the state of the continuous backup, together with a summary of the applied state.
    pub fn backup(&self) -> BackupView {
        let state = self.core.state.read();
        BackupView {
            state: state.backup.record().unwrap_or_default(),
            applied: state.boundary(),
            has_tokens: state.feature_level >= FeatureLevel::V0_3,
            history: state.history,
            seed: state.seed,
        }
    }

    /// Returns the history that the store belongs to.
    pub fn cluster_history(&self) -> History {
        self.core.state.read().history
    }

    /// Returns whether a recovery has frozen this lease, so that it must not be renewed.
    pub fn is_lease_frozen(&self, id: i64) -> bool {
        self.core.state.read().is_frozen(id)
    }

    /// Returns whether no transaction may put a key on a lease yet, because a recovery may have lost locks.
    pub fn are_locks_paused(&self) -> bool {
        self.core.state.read().are_locks_paused()
    }

    /// Returns the index of the last applied entry.
    pub fn applied_index(&self) -> u64 {
        self.core.applied_index.load(Acquire)
    }

    /// Returns the statistics for status responses and metrics.
    pub fn stats(&self) -> StoreStats {
        let state = self.core.state.read();
        let counters = &self.core.counters;
        StoreStats {
            revision: state.revision,
            compact_revision: state.compact_revision,
            applied_index: state.applied_index,
            applied_term: state.applied_term,
            keys: state.index.live(),
            disk_bytes: counters.disk_bytes.load(Relaxed),
            live_bytes: counters.live_bytes.load(Relaxed),
            file_bytes: counters.file_bytes.load(Relaxed),
            pending_compressions: counters.pending_compressions.load(Relaxed),
            leases: state.leases.len() as u64,
            puts: counters.puts.load(Relaxed),
            put_bytes: counters.put_bytes.load(Relaxed),
            versions_compacted: counters.versions_compacted.load(Relaxed),
            deletes: counters.deletes.load(Relaxed),
            txns: counters.txns.load(Relaxed),
            ranges: counters.ranges.load(Relaxed),
            leases_granted: counters.leases_granted.load(Relaxed),
            leases_revoked: counters.leases_revoked.load(Relaxed),
            leases_expired: counters.leases_expired.load(Relaxed),
            digest: state.digest,
        }
    }

    /// Runs a validated range request.
    pub fn range(&self, request: &RangeRequest) -> Result<RangeReply, Error> {
        match self.begin_range(request)? {
            Ranged::Done(reply) => Ok(reply),
            Ranged::Long(long) => long.run()?.ok_or(Error::Compacted),
        }
    }

    /// Runs a validated range request on this thread if it needs little CPU time. Otherwise returns [`Ranged::Long`],
    /// which the caller can run on another thread.
    pub fn begin_range(&self, request: &RangeRequest) -> Result<Ranged, Error> {
        scan::begin(&self.core, request, None)
    }

    /// Estimates the cost of a write on the applied state. Returns `None` if its work exceeds `work_max`.
    pub fn cost(&self, operation: &Operation, work_max: u64, hidden: &cost::Hidden<'_>) -> Option<Cost> {
        cost::estimate(&self.core, operation, work_max, hidden)
    }

    /// Computes HashKV at a revision, where 0 means the newest. This reads the whole history, so do not call it on a
    /// network thread.
    pub fn hash_kv(&self, revision: i64) -> Result<HashKv, Error> {
        hash::hash_kv(&self.core, revision)
    }

    /// Returns the number of a lease's keys, or 0 if there is no such lease.
    pub fn lease_key_count(&self, id: i64) -> usize {
        self.core.state.read().leases.get(id).map_or(0, |lease| lease.keys.len())
    }

    /// Returns a lease's granted TTL in seconds, or `None` if the lease does not exist.
    pub fn lease_ttl(&self, id: i64) -> Option<i64> {
        self.core.state.read().leases.get(id).map(|lease| lease.ttl_s)
    }

    /// Returns the id and the granted TTL in seconds of every lease, sorted by id.
    pub fn leases(&self) -> Vec<(i64, i64)> {
        self.core.state.read().leases.iter().map(|(id, lease)| (id, lease.ttl_s)).collect()
    }

    /// Returns the keys attached to a lease, in sorted order.
    pub fn lease_keys(&self, id: i64) -> Vec<Bytes> {
        self.core.state.read().leases.get(id).map_or_else(Vec::new, |lease| lease.keys.iter().cloned().collect())
    }

    /// Returns the members, sorted by id.
    pub fn members(&self) -> Vec<Member> {
        self.core.state.read().members.to_vec()
    }

    /// Returns the table of members, including replacements that are in progress.
    pub fn membership(&self) -> crate::meta::members::Membership {
        self.core.state.read().members.clone()
    }

    /// Returns whether the member with this id was removed. A removed member cannot rejoin under its old id.
    pub fn is_removed(&self, id: u64) -> bool {
        self.core.state.read().members.is_removed(id)
    }

    /// Returns the active alarms as clients see them: Quorate's own quota alarm, `SHORTAGE`, appears as NOSPACE.
    pub fn alarms(&self) -> Vec<AlarmMember> {
        upkeep::shown(self.core.state.read().alarm_members())
    }

    /// Returns the cluster's feature level, which every member supports. Takes no lock.
    pub fn feature_level(&self) -> FeatureLevel {
        FeatureLevel(self.core.feature_level.load(Relaxed))
    }

    /// Returns the cluster's seed: a fingerprint of the restored or imported data with which the cluster started.
    /// Returns `EMPTY_SEED` if the cluster started without data, and 0 if this store does not know the seed.
    pub fn seed(&self) -> u64 {
        self.core.state.read().seed
    }

    /// Returns the cluster version, for example "3.7.0". It is empty until the first leader has set it.
    pub fn cluster_version(&self) -> String {
        self.core.state.read().cluster_version.clone()
    }

    /// Returns the target version of the downgrade in progress, for example "3.6.0", or an empty string if there is no
    /// downgrade.
    pub fn downgrade_target(&self) -> String {
        self.core.state.read().downgrade_target.clone()
    }

    /// Checks that a downgrade to this version could begin.
    pub fn check_downgrade(&self, target: &str) -> Result<(), Error> {
        let state = self.core.state.read();
        downgrade::check(&state.cluster_version, &state.downgrade_target, target)
    }

    /// Reads a node of the v2 tree from the applied state. Returns the tree's index, and the node or an error.
    /// Remaining TTLs are computed relative to `now_ns`.
    pub fn v2_get(&self, path: &[u8], recursive: bool, now_ns: i64) -> (u64, Result<Image, Fault>) {
        let (index, found) = {
            let state = self.core.state.read();
            (state.v2.index(), state.v2.get(path, recursive, now_ns))
        };

        self.core.v2_stats.count(Action::Get, found.is_ok());
        if recursive {
            self.core.v2_stats.count_recursive_get();
        }
        (index, found)
    }

    /// Returns the value of a key in the v2 tree, given its normalized path. As in etcd, this counts as a read in the
    /// v2 statistics.
    pub fn v2_value(&self, path: &[u8]) -> Option<Bytes> {
        let value = self.core.state.read().v2.value(path).cloned();
        self.core.v2_stats.count(Action::Get, value.is_some());
        value
    }

    /// Starts a watch on the v2 tree. `wake` is called, from any thread, when the watcher may have new events.
    pub fn v2_watch(&self, spec: &WatchSpec, wake: Wake) -> Result<Watcher, Fault> {
        self.core.v2_stats.count_watch();
        self.core.v2_hub.watch(&self.core.state.read().v2, spec, wake)
    }

    /// Returns a value that changes whenever the users or roles of the v2 or v3 API change. A long-running v2 request,
    /// such as a watch, must then be authorized again.
    pub fn v2_rights_mark(&self) -> (u64, u64) {
        (self.core.v2_hub.accounts_index(), self.core.auth_mark.load(Acquire))
    }

    /// Returns the current index of the v2 API, a counter that every change to the v2 keys increments.
    pub fn v2_index(&self) -> u64 {
        self.core.state.read().v2.index()
    }

    /// Returns the time at which the next node of the v2 tree expires, in ns since 1970.
    pub fn v2_next_deadline_ns(&self) -> Option<i64> {
        self.core.state.read().v2.next_deadline_ns()
    }

    /// Returns the counts of v2 requests since the process started.
    pub fn v2_stats(&self) -> StatsCounts {
        self.core.v2_stats.counts(self.core.v2_hub.watchers())
    }

    /// Returns the hub at which watchers register.
    pub fn watch_hub(&self) -> &WatchHub {
        &self.hub
    }

    /// Returns whether any key of the range exists at the newest revision.
    pub fn any(&self, range: &KeyRange) -> bool {
        self.core.state.read().index.count_live(range) > 0
    }

    /// Returns the revision of the latest compaction, or -1 if there was none.
    pub fn compact_revision(&self) -> i64 {
        self.core.state.read().compact_revision
    }

    /// Returns the revision up to which compaction has finished removing old versions from the key index. A compaction
    /// request with `physical` set waits until this value reaches the request's revision.
    pub fn pruned_revision(&self) -> i64 {
        self.core.pruned_revision.load(Acquire)
    }

    /// Returns the users, roles and permissions of the applied state.
    pub fn auth(&self) -> Arc<AuthView> {
        self.core.auth.read().clone()
    }

    /// Returns the limits that operators have set, oldest first.
    pub fn limits(&self) -> Vec<LimitStatus> {
        self.core.state.read().limits.statuses()
    }

    /// Returns a number that changes whenever the limits change, and is 0 while there are none. Takes no lock.
    pub fn limits_mark(&self) -> u64 {
        self.core.limits_mark.load(Acquire)
    }

    /// Returns whether auth is enabled. Takes no lock.
    pub fn auth_enabled(&self) -> bool {
        self.core.auth_mark.load(Acquire) & 1 == 1
    }

    /// Returns a number that changes whenever users, roles or permissions change. Takes no lock.
    pub fn auth_mark(&self) -> u64 {
        self.core.auth_mark.load(Acquire)
    }

    /// Returns the auth revision. Takes no lock.
    pub fn auth_revision(&self) -> u64 {
        self.core.auth_mark.load(Acquire) >> 1
    }

    /// Checks that the applied state permits the caller to perform `act`. Takes no lock while auth is disabled.
    pub fn authorize(&self, caller: Option<&Caller>, act: Act<'_>) -> Result<(), AuthError> {
        if !self.auth_enabled() {
            return Ok(());
        }
        if act.names_lease() {
            let state = self.core.state.read();
            return state.auth.authorize(caller, act, &state.leases);
        }
        self.auth().authorize(caller, act, &Leases::default())
    }

    /// Authorizes the caller and runs `read`. If users or roles changed during the read, authorizes the caller again.
    /// So the caller never sees data that was written after its permission was revoked.
    pub fn read_as<T>(
        &self,
        caller: Option<&Caller>,
        act: Act<'_>,
        read: impl FnOnce(&Self) -> T,
    ) -> Result<T, AuthError> {
        let mark = self.core.auth_mark.load(Acquire);
        self.authorize(caller, act)?;
        let result = read(self);
        if self.core.auth_mark.load(Acquire) != mark {
            self.authorize(caller, act)?;
        }
        Ok(result)
    }

    /// Starts a scrub, which reads all records to find broken ones.
    pub fn scrub(&self) -> Scrub {
        Scrub::new(self.core.clone())
    }

    /// Returns whether the store is quarantined: its state cannot be trusted and must not be served to clients. Takes
    /// no lock.
    pub fn is_quarantined(&self) -> bool {
        self.core.health.is_quarantined()
    }

    /// Returns the alarms that the cluster raised automatically, without a client's request, sorted by member id.
    pub fn own_alarms(&self) -> Vec<AlarmMember> {
        self.core.state.read().own_alarm_members()
    }

    /// Returns whether a CORRUPT alarm that the cluster raised automatically is active for `member_id`. An alarm that a
    /// client raised does not count.
    pub fn has_corrupt_alarm(&self, member_id: u64) -> bool {
        self.own_alarms().iter().any(|alarm| alarm.member_id == member_id && alarm.alarm() == AlarmType::Corrupt)
    }

    /// Returns the bytes that count toward the quota, including keys, values and uncompacted history. Takes no lock.
    pub fn live_bytes(&self) -> u64 {
        self.core.counters.live_bytes.load(Relaxed)
    }

    /// Returns why the store is damaged or quarantined, or `None` if it is sound.
    pub fn corrupt_reason(&self) -> Option<String> {
        self.core.health.reason()
    }
}
