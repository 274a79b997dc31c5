//! Reading the store from any thread: never waits for consensus, hardly ever for the writer.
//!
//! Not here: ranges of keys ([`ranges`]) and transactions ([`txns`]).

mod txns;
pub mod upkeep;

pub use crate::ranges::{KeptFiles, LongRange, RangeItems, RangeReply, Ranged};
pub use txns::{Turn, TxnReading};

use crate::auth::{Act, AuthError, AuthView};
use crate::backup::{BackupView, Boundary};
use crate::compaction_hashes::HashKv;
use crate::cost::{self, Cost};
use crate::downgrade;
use crate::error::Error;
use crate::feature_level::FeatureLevel;
use crate::hash;
use crate::lease::Leases;
use crate::range::KeyRange;
use crate::ranges;
use crate::scrub::Scrub;
use crate::state::Core;
use crate::times::Unknown;
use crate::v2::{Action, Fault, Image, StatsCounts, Wake, WatchSpec, Watcher};
use crate::watch::WatchHub;
use bytes::Bytes;
use quorate_proto::etcdserverpb::{AlarmMember, Member, RangeRequest};
use quorate_proto::quoratepb::Caller;
use quorate_proto::quoratepb::command::Operation;
use std::sync::Arc;
use std::sync::atomic::Ordering::{Acquire, Relaxed};

/// Shared by everybody who reads. Cheap to clone.
#[derive(Clone)]
pub struct StoreReader {
    pub(crate) core: Arc<Core>,
    pub(crate) hub: WatchHub,
}

/// Figures for status and metrics.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct StoreStats {
    /// The newest revision.
    pub revision: i64,
    /// -1: never compacted.
    pub compact_revision: i64,
    /// The last applied index.
    pub applied_index: u64,
    /// Its term.
    pub applied_term: u64,
    /// Keys that exist.
    pub keys: u64,
    /// Bytes of files.
    pub disk_bytes: u64,
    /// Bytes that are alive in them.
    pub live_bytes: u64,
    /// Leases.
    pub leases: u64,
    /// Puts since start.
    pub puts: u64,
    /// Bytes of them, as they are kept.
    pub put_bytes: u64,
    /// Deletes since start.
    pub deletes: u64,
    /// Transactions since start.
    pub txns: u64,
    /// Ranges since start, those in transactions too.
    pub ranges: u64,
    /// Versions that compactions forgot since start.
    pub versions_compacted: u64,
    /// Leases granted since start.
    pub leases_granted: u64,
    /// Leases that ended since start.
    pub leases_revoked: u64,
    /// Those of them whose time ran out.
    pub leases_expired: u64,
    /// Digest of the applied state: equal on all members at one applied index.
    pub digest: u64,
}

impl StoreReader {
    pub(crate) fn new(core: Arc<Core>, hub: WatchHub) -> Self {
        Self { core, hub }
    }

    /// The newest revision.
    pub fn revision(&self) -> i64 {
        self.core.revision.load(Acquire)
    }

    /// The newest revision whose time is known; 0: there is none.
    pub fn marked_revision(&self) -> i64 {
        self.core.state.read().times.newest()
    }

    /// The revision that was the newest at a time, s since 1970.
    pub fn revision_at(&self, unix_s: i64) -> Result<i64, Unknown> {
        self.core.state.read().times.revision_at(unix_s)
    }

    /// The first known time at which the store had a revision, s since 1970.
    pub fn time_of(&self, revision: i64) -> Option<i64> {
        self.core.state.read().times.time_of(revision)
    }

    /// The store behind the last whole entry.
    pub fn boundary(&self) -> Boundary {
        self.core.state.read().boundary()
    }

    /// The continuous backup, and the data that it is there for.
    pub fn backup(&self) -> BackupView {
        let state = self.core.state.read();
        BackupView {
            state: state.backup.record().unwrap_or_default(),
            applied: state.boundary(),
            has_tokens: state.feature_level >= FeatureLevel::V0_3,
        }
    }

    /// The last applied index.
    pub fn applied_index(&self) -> u64 {
        self.core.applied_index.load(Acquire)
    }

    /// Figures.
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

    /// As [`Self::range`], but leaves a long one to the caller.
    pub fn begin_range(&self, request: &RangeRequest) -> Result<Ranged, Error> {
        ranges::begin(&self.core, request, None)
    }

    /// The cost of a write as of what is applied; `None` if its work is above `work_max`.
    pub fn cost(&self, operation: &Operation, work_max: u64, hidden: &cost::Hidden<'_>) -> Option<Cost> {
        cost::estimate(&self.core, operation, work_max, hidden)
    }

    /// HashKV at a revision (0: the newest). Reads the whole history: not on a network thread.
    pub fn hash_kv(&self, revision: i64) -> Result<HashKv, Error> {
        hash::hash_kv(&self.core, revision)
    }

    /// Whether a lease exists and has keys.
    pub fn lease_has_keys(&self, id: i64) -> bool {
        self.core.state.read().leases.get(id).is_some_and(|lease| !lease.keys.is_empty())
    }

    /// A lease's granted TTL in seconds; `None`: no such lease.
    pub fn lease_ttl(&self, id: i64) -> Option<i64> {
        self.core.state.read().leases.get(id).map(|lease| lease.ttl_s)
    }

    /// All leases: id and granted TTL, ascending ids.
    pub fn leases(&self) -> Vec<(i64, i64)> {
        self.core.state.read().leases.iter().map(|(id, lease)| (id, lease.ttl_s)).collect()
    }

    /// The keys attached to a lease, sorted.
    pub fn lease_keys(&self, id: i64) -> Vec<Bytes> {
        self.core.state.read().leases.get(id).map_or_else(Vec::new, |lease| lease.keys.iter().cloned().collect())
    }

    /// The members, ascending ids.
    pub fn members(&self) -> Vec<Member> {
        self.core.state.read().members.to_vec()
    }

    /// The table of members, with the replacements under way.
    pub fn membership(&self) -> crate::members::Membership {
        self.core.state.read().members.clone()
    }

    /// Members that were removed and may not come back under their old id.
    pub fn is_removed(&self, id: u64) -> bool {
        self.core.state.read().members.is_removed(id)
    }

    /// Raised alarms, as clients see them.
    pub fn alarms(&self) -> Vec<AlarmMember> {
        upkeep::shown(self.core.state.read().alarm_members())
    }

    /// What every member understands. Takes no lock.
    pub fn feature_level(&self) -> FeatureLevel {
        FeatureLevel(self.core.feature_level.load(Relaxed))
    }

    /// The fingerprint of the data that a restore or an import gave the cluster. `EMPTY_SEED`: it began without
    /// data. 0: this store does not know.
    pub fn seed(&self) -> u64 {
        self.core.state.read().seed
    }

    /// The cluster version, for example "3.7.0"; empty before the first leader set it.
    pub fn cluster_version(&self) -> String {
        self.core.state.read().cluster_version.clone()
    }

    /// The version that the cluster goes down to, for example "3.6.0"; empty: it does not.
    pub fn downgrade_target(&self) -> String {
        self.core.state.read().downgrade_target.clone()
    }

    /// Whether a downgrade to this version could begin.
    pub fn check_downgrade(&self, target: &str) -> Result<(), Error> {
        let state = self.core.state.read();
        downgrade::check(&state.cluster_version, &state.downgrade_target, target)
    }

    /// Reads a node of the v2 tree as of what is applied: the tree's index, and the node or why not. `now_ns` is what
    /// times to live are counted from.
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

    /// The content of a file of the v2 tree, by its clean path. Counts as a read, as in etcd.
    pub fn v2_value(&self, path: &[u8]) -> Option<Bytes> {
        let value = self.core.state.read().v2.value(path).cloned();
        self.core.v2_stats.count(Action::Get, value.is_some());
        value
    }

    /// Begins to watch the v2 tree. `wake` is called, from any thread, when there may be something to take.
    pub fn v2_watch(&self, spec: &WatchSpec, wake: Wake) -> Result<Watcher, Fault> {
        self.core.v2_stats.count_watch();
        self.core.v2_hub.watch(&self.core.state.read().v2, spec, wake)
    }

    /// Changes whenever users and roles of the v2 API do, or those of the v3 API: whoever was let through to the v2 tree for long is
    /// judged again then.
    pub fn v2_rights_mark(&self) -> (u64, u64) {
        (self.core.v2_hub.accounts_index(), self.core.auth_mark.load(Acquire))
    }

    /// The v2 tree's index.
    pub fn v2_index(&self) -> u64 {
        self.core.state.read().v2.index()
    }

    /// When the next node of the v2 tree dies, ns since 1970.
    pub fn v2_next_deadline_ns(&self) -> Option<i64> {
        self.core.state.read().v2.next_deadline_ns()
    }

    /// What was asked of the v2 tree since start.
    pub fn v2_stats(&self) -> StatsCounts {
        self.core.v2_stats.counts(self.core.v2_hub.watchers())
    }

    /// Where watchers register.
    pub fn watch_hub(&self) -> &WatchHub {
        &self.hub
    }

    /// Whether any key of the range exists at the head revision.
    pub fn any(&self, range: &KeyRange) -> bool {
        self.core.state.read().index.count_live(range) > 0
    }

    /// The compact revision; -1: never compacted.
    pub fn compact_revision(&self) -> i64 {
        self.core.state.read().compact_revision
    }

    /// The compaction up to which unreachable versions are forgotten (the `physical` part of a compaction).
    pub fn compacted_revision(&self) -> i64 {
        self.core.compacted_revision.load(Acquire)
    }

    /// Users, roles and permissions as of what is applied.
    pub fn auth(&self) -> Arc<AuthView> {
        self.core.auth.read().clone()
    }

    /// Whether auth is on: one atomic load.
    pub fn auth_enabled(&self) -> bool {
        self.core.auth_mark.load(Acquire) & 1 == 1
    }

    /// A number that changes whenever users, roles or rights do: one atomic load.
    pub fn auth_mark(&self) -> u64 {
        self.core.auth_mark.load(Acquire)
    }

    /// The auth revision: one atomic load.
    pub fn auth_revision(&self) -> u64 {
        self.core.auth_mark.load(Acquire) >> 1
    }

    /// Whether a caller may do something, as of what is applied. One atomic load while auth is off.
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

    /// Reads on a caller's behalf: its right is judged before, and once more when users or roles changed meanwhile, so
    /// that nothing is shown that was written after it was taken away.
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

    /// A pass over all records, to find broken ones.
    pub fn scrub(&self) -> Scrub {
        Scrub::new(self.core.clone())
    }

    /// Whether nothing may be told to clients: the state is known to be wrong. One atomic load.
    pub fn is_quarantined(&self) -> bool {
        self.core.quarantined.load(Acquire)
    }

    /// The alarms that the cluster raised by itself, in order.
    pub fn own_alarms(&self) -> Vec<AlarmMember> {
        self.core.state.read().own_alarm_members()
    }

    /// Bytes that count for the quota: keys, values and the history that is kept. One atomic load.
    pub fn live_bytes(&self) -> u64 {
        self.core.counters.live_bytes.load(Relaxed)
    }

    /// Why the member may not be trusted any more, once a stored record was found broken.
    pub fn corrupt_reason(&self) -> Option<String> {
        if !self.core.corrupt.load(Acquire) {
            return None;
        }
        self.core.corrupt_reason.lock().clone()
    }
}
