//! The write side of the store. A single owner applies the log entries in order and manages the files.
//!
//! A checkpoint saves an applied index together with the records, leases, alarms and members as they were at exactly
//! that index. At startup, the store discards everything that was written after the latest checkpoint, and the later
//! entries are applied again from the Raft log. So the applied index always matches the data, even after a crash.

pub mod builder;
pub mod checkpoint;
mod entries;
mod index_saving;
mod logged_values;
mod maintenance;
mod open;
pub mod record_repair;
pub mod salvage;

use crate::meta::members::Membership;
use crate::mvcc::compaction::Compaction;
use crate::mvcc::state::Core;
use crate::reader::StoreReader;
use crate::storage::disk::Disk;
use crate::storage::export::PointInTime;
pub use crate::storage::persist::BuiltSnapshot;
use crate::storage::persist::StoreDirectory;
use crate::storage::revlog::{RevLog, RevLogConfig};
use crate::watch::WatchHub;
use entries::Unfinished;
use index_saving::IndexSaving;
use quorate_proto::etcdserverpb::Member;
use quorate_proto::quoratepb::{ConfState, LeaseRecord};
use std::sync::Arc;
use std::sync::atomic::Ordering::Acquire;

/// The revision of an empty store, as in etcd.
pub const FIRST_REVISION: i64 = 1;

/// The data fingerprint of a cluster that starts without data. A store takes this value when it applies the first log entry.
///
/// A *data fingerprint* identifies a cluster's initial data. That of a restored or imported cluster is computed from that data,
/// and never equals this value.
pub const EMPTY_FINGERPRINT: u64 = 1;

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
    /// The clock of the v2 tree as of its latest command, in ns since 1970; `None` if the clock was never set.
    pub v2_time_ns: Option<i64>,
}

/// The single writer of the replicated state and its files.
pub struct Store {
    pub(crate) disk: Arc<dyn Disk>,
    config: StoreConfig,
    pub(crate) store_dir: StoreDirectory,
    pub(crate) log: RevLog,
    pub(crate) core: Arc<Core>,
    hub: WatchHub,
    pub(crate) conf_state: ConfState,
    scratch: Vec<u8>,
    /// The applied index of the last snapshot that the store installed from another member; 0 if there was none.
    pub(crate) received_index: u64,
    pub(crate) bytes_since_checkpoint: u64,
    /// The encoded size of the latest checkpoint.
    checkpoint_bytes: u64,
    pub(crate) is_checkpoint_under_way: bool,
    compaction: Compaction,
    saving: IndexSaving,
    /// The size of the saved key index on disk, in bytes, as of the latest checkpoint.
    index_file_bytes: u64,
    unfinished: Option<Unfinished>,
}

impl Store {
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
            v2_time_ns: (state.v2.time_ns != 0).then_some(state.v2.time_ns),
        }
    }

    /// Returns a snapshot of the current state, which can be sent while more entries are applied. Taking the snapshot
    /// does not access the disk. In particular, the store's files need no fsync first, because every applied entry is
    /// already durable in the Raft logs of a quorum.
    pub fn snapshot(&self) -> BuiltSnapshot {
        BuiltSnapshot { checkpoint: self.checkpoint_of(self.log.references()), segments: self.log.view() }
    }

    /// Returns a snapshot of the current state for a backup.
    pub fn point_in_time(&self) -> PointInTime {
        PointInTime { snapshot: self.snapshot(), pruned_revision: self.core.pruned_revision.load(Acquire) }
    }

    /// Quarantines the store: no data may be served to clients until a snapshot is installed. Readers report `reason`,
    /// unless an earlier reason is already recorded.
    pub fn quarantine(&self, reason: &str) {
        self.core.health.quarantine(reason);
    }
}
