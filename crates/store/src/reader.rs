//! Read access to the store from any thread. A read never waits for consensus, and waits for the writer only while the
//! writer holds the lock.
//!
//! [`StoreReader`] itself reads keys and revisions. Each other part of the state has a reader of its own, such as
//! [`LeaseReader`]. Range requests are implemented in [`scan`], and read-only transactions in `txns`.

mod access;
mod browse;
mod cluster;
mod health;
mod history;
mod leases;
mod needed_values;
pub mod space;
mod times;
mod txns;
mod usage;
mod v2;

pub use crate::mvcc::scan::{KeptFiles, LongRange, RangeItems, RangeReply, RangeStart};
pub use access::AccessReader;
pub use cluster::ClusterReader;
pub use health::HealthReader;
pub use leases::LeaseReader;
pub use needed_values::NeededValues;
pub use space::SpaceReader;
pub use times::TimeReader;
pub use txns::{ReadOnlyTxn, TxnProgress};
pub use v2::V2Reader;

use crate::apply::cost::{self, Cost};
use crate::auth::{AuthAction, AuthError};
use crate::error::Error;
use crate::kv::range::KeyRange;
use crate::meta::backup::{BackupView, Boundary};
use crate::mvcc::compaction_hashes::HashKv;
use crate::mvcc::hash;
use crate::mvcc::scan;
use crate::mvcc::state::Core;
use crate::watch::WatchHub;
use quorate_proto::etcdserverpb::RangeRequest;
use quorate_proto::quoratepb::command::Operation;
use quorate_proto::quoratepb::{
    BrowseRequest, BrowseResponse, Caller, HistoryRequest, HistoryResponse, UsageRequest, UsageResponse,
};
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

    /// Returns the reader of the tree of the v2 API.
    pub fn v2(&self) -> V2Reader<'_> {
        V2Reader { core: &self.core }
    }

    /// Returns the reader of the leases and their keys.
    pub fn leases(&self) -> LeaseReader<'_> {
        LeaseReader { core: &self.core }
    }

    /// Returns the reader of the cluster's members, versions and origin.
    pub fn cluster(&self) -> ClusterReader<'_> {
        ClusterReader { core: &self.core }
    }

    /// Returns the reader of the users, roles and limits that decide what a client may do.
    pub fn access(&self) -> AccessReader<'_> {
        AccessReader { core: &self.core }
    }

    /// Returns the reader of the wall-clock times of revisions.
    pub fn times(&self) -> TimeReader<'_> {
        TimeReader { core: &self.core }
    }

    /// Returns the reader of the alarms and the known damage of the store.
    pub fn health(&self) -> HealthReader<'_> {
        HealthReader { core: &self.core }
    }

    /// Returns the reader of the space that the store uses, and that a write may use.
    pub fn space(&self) -> SpaceReader<'_> {
        SpaceReader { core: &self.core }
    }

    /// Returns the newest revision.
    pub fn revision(&self) -> i64 {
        self.core.revision.load(Acquire)
    }

    /// Returns the term of the last applied entry. A read that begins afterwards sees all entries of earlier terms.
    pub fn applied_term(&self) -> u64 {
        self.core.applied_term.load(Acquire)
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
            timeline: state.timeline,
            fingerprint: state.fingerprint,
        }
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
            RangeStart::Done(reply) => Ok(reply),
            RangeStart::Long(long) => long.run()?.ok_or(Error::Compacted),
        }
    }

    /// Runs a validated range request on this thread if it needs little CPU time. Otherwise returns [`RangeStart::Long`],
    /// which the caller can run on another thread.
    pub fn begin_range(&self, request: &RangeRequest) -> Result<RangeStart, Error> {
        scan::begin(&self.core, request, None)
    }

    /// Returns the next entries at the newest revision, without a header. Do not call this on a network thread.
    pub fn browse(&self, request: &BrowseRequest) -> BrowseResponse {
        browse::browse(&self.core, request)
    }

    /// Returns the versions that compaction has left, newest first. The header holds only the revision. Reads from disk.
    pub fn history(&self, request: &HistoryRequest) -> Result<HistoryResponse, Error> {
        history::history(&self.core, request)
    }

    /// Returns the largest directories below a prefix, largest first. This visits every key there, so do not call it
    /// on a network thread.
    pub fn usage(&self, request: &UsageRequest) -> UsageResponse {
        usage::usage(&self.core, request)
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

    /// Authorizes the caller and runs `read`. If users or roles changed during the read, authorizes the caller again.
    /// So the caller never sees data that was written after its permission was revoked.
    pub fn read_as<T>(
        &self,
        caller: Option<&Caller>,
        action: AuthAction<'_>,
        read: impl FnOnce(&Self) -> T,
    ) -> Result<T, AuthError> {
        let mark = self.core.auth_generation.load(Acquire);
        self.access().authorize(caller, action)?;
        let result = read(self);
        if self.core.auth_generation.load(Acquire) != mark {
            self.access().authorize(caller, action)?;
        }
        Ok(result)
    }
}
