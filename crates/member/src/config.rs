//! The inputs from which a member starts: its settings and its open files.

use crate::handle::{Limits, leaderless_ms};
use crate::waiting::{COMMANDS_MAX, READS_MAX};
use quorate_consensus::api::NodeConfig;
use quorate_consensus::wal::{self, Wal};
use quorate_proto::REQUEST_BYTES_MAX;
use quorate_proto::quoratepb::LeaseRecord;
use quorate_store::meta::retention::AutoCompaction;
use quorate_store::storage::disk::Disk;
use quorate_store::store::Store;
use std::sync::Arc;
use std::time::Duration;

/// The largest message between members, in bytes. It holds one entry or several small ones. It depends on no flag, because a
/// member must receive the largest request that any other member may accept.
pub(crate) const FRAME_BYTES_MAX: usize = 2 * REQUEST_BYTES_MAX as usize;
/// The most bytes of commands in one Raft entry, unless a single command is larger.
const ENTRY_BYTES_MAX: usize = 2 << 20;
/// The most bytes of the log that stay in memory for followers that lag.
const LOG_BYTES_MAX: usize = 16 << 20;
/// While a follower catches up, the log may take this part of the member's memory, and at least [`CATCH_UP_BYTES_MIN`].
const CATCH_UP_DIVISOR: u64 = 8;
const CATCH_UP_BYTES_MIN: usize = 2 * LOG_BYTES_MAX;
/// How long the log waits for a silent voter. That is enough for a reboot.
const ABSENCE_MS_MAX: u64 = 120_000;
/// The term of a member before the first election. etcd writes a new cluster's first entries in this term, so the first leader has
/// term 2 in both programs.
pub const BOOTSTRAP_TERM: u64 = 1;

/// The settings of a member.
#[derive(Clone, Debug)]
pub struct MemberConfig {
    /// `--name`.
    pub name: String,
    /// The peer URLs that the flags give this member.
    pub explicit_peer_urls: Vec<String>,
    /// `--heartbeat-interval`.
    pub heartbeat_interval_ms: u64,
    /// `--election-timeout`.
    pub election_timeout_ms: u64,
    /// Whether a member that has just started may campaign before a whole election timeout has passed.
    pub early_election: bool,
    /// Whether another voter may still run etcd after a takeover, and take itself for the leader.
    pub etcd_may_lead: bool,
    /// `--quorate-leader-priority`.
    pub leader_priority: i64,
    /// `--snapshot-count`: the most entries between two checkpoints.
    pub snapshot_count: u64,
    /// Whether the leader keeps more of its log for a voter that lags or restarts.
    pub keeps_log_for_voters: bool,
    /// The memory of the machine, or the limit of the process if that is lower.
    pub memory_bytes: u64,
    /// The bounds on requests.
    pub limits: Limits,
    /// Whether the store is checked before the member serves.
    pub initial_check: bool,
    /// The time between two comparisons of the members' digests.
    pub digest_interval: Duration,
    /// The rate at which records are read to find corrupt ones. 0 turns that off.
    pub scrub_bytes_per_second: u64,
    /// `--quorate-compression`.
    pub compression: bool,
    /// The history that automatic compaction keeps, if it is on.
    pub auto_compaction: Option<AutoCompaction>,
    /// The time between two checks whether a downgrade is complete. Zero turns them off.
    pub downgrade_check: Duration,
}

/// The open store and write-ahead log of a member.
pub struct Storage {
    /// The directory `member`, which holds the store.
    pub disk: Arc<dyn Disk>,
    /// The store, as of its last checkpoint.
    pub store: Store,
    /// The log, ready for appends.
    pub wal: Wal,
    /// The entries and the Raft state that the log holds.
    pub recovered: wal::Recovered,
    /// The ids of the cluster and of this member.
    pub identity: wal::Identity,
    /// A number that is greater than that of every earlier process with this data.
    pub incarnation: u64,
    /// The leases with the times that they had left in etcd, if this is the first process after an import.
    pub imported_leases: Option<Vec<LeaseRecord>>,
    /// Whether an earlier process has learned that a recovery replaced this data's cluster.
    pub is_superseded: bool,
}

impl MemberConfig {
    /// Returns the settings of the member's node. `process` identifies this process to the other members.
    pub(crate) fn node(&self, id: u64, incarnation: u64, process: u64) -> NodeConfig {
        let election_ticks = self.election_timeout_ms / self.heartbeat_interval_ms;
        NodeConfig {
            id,
            election_ticks: usize::try_from(election_ticks).expect("bounded by the longest election timeout"),
            tick_ms: self.heartbeat_interval_ms,
            entry_bytes_max: ENTRY_BYTES_MAX,
            log_bytes_max: LOG_BYTES_MAX,
            catch_up_bytes_max: usize::try_from(self.memory_bytes / CATCH_UP_DIVISOR)
                .unwrap_or(usize::MAX)
                .max(CATCH_UP_BYTES_MIN),
            absence_ms_max: if self.keeps_log_for_voters { ABSENCE_MS_MAX } else { 0 },
            waiting_max: COMMANDS_MAX,
            // The node counts tickets, and each ticket stands for at least one read.
            reads_max: READS_MAX,
            waiting_ms_max: leaderless_ms(self.election_timeout_ms),
            seed: rand::random(),
            early_election: self.early_election,
            etcd_may_lead: self.etcd_may_lead,
            leader_priority: self.leader_priority,
            digest_interval_ms: u64::try_from(self.digest_interval.as_millis()).unwrap_or(u64::MAX),
            incarnation,
            process,
        }
    }
}
