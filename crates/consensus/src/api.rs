//! The inputs and effects of a [`crate::Node`].
//!
//! A node never blocks. Its driver passes in an [`Input`] with the current time, collects the resulting [`Effect`]s,
//! carries them out, and reports the results as further inputs. The driver is either the server, which uses real
//! threads, or the single-threaded simulator.

use bytes::Bytes;
use quorate_proto::quoratepb::{
    Command, ConfState, LeaseRecord, LeaseReply, LeaseRequest, LogEntry, PeerMessage, RaftMessage, RecordName,
    RecordsReply, RecordsRequest, SnapshotMeta,
};
use quorate_store::apply::outcome::LeaseChange;
use quorate_store::error::Error;
use quorate_store::meta::members::Membership;

/// The settings of a node.
#[derive(Clone, Debug)]
pub struct NodeConfig {
    /// The id of this member. It is never 0.
    pub id: u64,
    /// The election timeout, in ticks (heartbeat intervals) without a message from the leader. It is at least 2.
    pub election_ticks: usize,
    /// Length of a tick, ms.
    pub tick_ms: u64,
    /// Maximum number of bytes of commands in one log entry. A larger command gets an entry of its own.
    pub entry_bytes_max: usize,
    /// Maximum number of bytes of applied entries that stay in memory for lagging followers. A follower that needs
    /// older entries gets a snapshot.
    pub log_bytes_max: usize,
    /// The same bound while a follower catches up from a snapshot, or while a voter lags.
    pub catch_up_bytes_max: usize,
    /// For how many ms the leader keeps the entries that a silent voter lacks. With 0, it keeps none for voters.
    pub absence_ms_max: u64,
    /// Maximum number of commands that wait to be proposed or forwarded. Further commands are refused.
    pub waiting_max: usize,
    /// Maximum number of linearizable reads that may wait in the node. Further reads are refused. The same number also
    /// limits the waiting lease requests, which are counted separately.
    pub reads_max: usize,
    /// How many ms a command, read or lease request may wait in the node before it is refused. A request waits, for
    /// example, while there is no leader.
    pub waiting_ms_max: u64,
    /// Seed for the random election jitter.
    pub seed: u64,
    /// Time between two consistency checks, ms. In each check, the leader asks all members for a digest (hash) of their
    /// state, and the digests are compared. 0 turns the checks off.
    pub digest_interval_ms: u64,
    /// Whether to hold an election soon after start-up. If set, a member that hears from no leader campaigns after a
    /// few ticks, instead of after a full election timeout.
    pub early_election: bool,
    /// Whether another voter may still run etcd after a takeover, and confirm lease renewals as its leader.
    pub etcd_may_lead: bool,
    /// A leader transfers leadership to a healthy voter with a higher number.
    pub leader_priority: i64,
    /// A number that grows with every start of the process (see [`crate::wal::Wal::next_incarnation`]). This member
    /// sends it with the commands that it forwards to the leader, to distinguish them from commands that it forwarded
    /// before a restart.
    pub incarnation: u64,
    /// A random id of this process. Unlike `incarnation`, it differs even between two processes that start from copies
    /// of the same data directory.
    pub process: u64,
}

/// Raft's state that must survive a crash.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HardState {
    /// The newest term seen.
    pub term: u64,
    /// The candidate that this member voted for in that term, or 0 if it has not voted.
    pub vote: u64,
    /// The highest index known to be committed.
    pub commit: u64,
}

/// The position of a snapshot in the Raft log.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct SnapshotPoint {
    /// Index of the last log entry that the snapshot contains.
    pub index: u64,
    /// Term of the entry at `index`.
    pub term: u64,
    /// The voters and learners as of that entry.
    pub conf_state: ConfState,
}

impl From<SnapshotMeta> for SnapshotPoint {
    fn from(SnapshotMeta { index, term, conf_state }: SnapshotMeta) -> Self {
        Self { index, term, conf_state: conf_state.unwrap_or_default() }
    }
}

impl From<SnapshotPoint> for SnapshotMeta {
    fn from(SnapshotPoint { index, term, conf_state }: SnapshotPoint) -> Self {
        Self { index, term, conf_state: Some(conf_state) }
    }
}

/// An event that the driver reports to the node.
#[derive(Debug)]
pub enum Input {
    /// One heartbeat interval passed.
    Tick,
    /// Local callers want these commands replicated. Each command has a unique id.
    Propose(Vec<Command>),
    /// The callers of the commands with these ids have stopped waiting. The node will not send or retry these commands.
    /// A command that is already in the log, or on its way to the leader, may still take effect. The others are refused.
    Abandoned(Vec<u64>),
    /// A local caller wants a linearizable read. The node answers with [`Effect::ReadReady`] or [`Effect::ReadFailed`].
    Read {
        /// A number that identifies the request. The node's answer repeats it.
        ticket: u64,
    },
    /// Local callers want to renew leases or to query their remaining time. The node answers with
    /// [`Effect::LeaseReplies`] or [`Effect::LeasesRefused`].
    LeaseRequests(Vec<LeaseRequest>),
    /// A reading of the wall clock. The driver reports one about twice a second.
    TimeOfDay {
        /// Nanoseconds since 1970.
        unix_ns: i64,
        /// The time at which the wall clock was read, in ms on the monotonic clock. The driver takes the `now_ms` of
        /// each input from the same monotonic clock.
        at_ms: u64,
        /// The earliest expiry time of any key in etcd's v2 API, in ns since 1970, or `None` if no v2 key has a TTL.
        v2_deadline_ns: Option<i64>,
    },
    /// The store has applied a command that carries this timestamp from the leader, in ns since 1970. Keys of etcd's v2
    /// API expire according to these timestamps, not according to each member's own wall clock.
    V2Time(i64),
    /// A message arrived from another member.
    Peer {
        /// The sender, as identified by its connection.
        from: u64,
        /// The message.
        message: PeerMessage,
    },
    /// The connection to a member broke.
    PeerLost {
        /// The member at the other end of the connection.
        peer: u64,
        /// Whether an attempt to reconnect was refused, which shows that the member's process is gone.
        refused: bool,
    },
    /// A [`Persist`] is durable. Writes complete in order, so all earlier writes are durable, too.
    Persisted {
        /// The sequence number of the write.
        number: u64,
    },
    /// The store applied everything up to `index`.
    Applied {
        /// The last applied index.
        index: u64,
        /// The lease changes that the newly applied entries made, in order.
        leases: Vec<LeaseChange>,
    },
    /// The store's checkpoint at `index` is durable, so a restart does not need the log up to that index.
    Checkpointed {
        /// Index of the last log entry that the checkpoint contains.
        index: u64,
    },
    /// The result of [`Effect::BuildSnapshot`]: a snapshot that can be sent, or `None` if the store cannot be trusted.
    SnapshotBuilt(Option<SnapshotPoint>),
    /// The driver could not read a snapshot's files while sending them. The node discards that snapshot, and requests a
    /// new one when a follower next needs one.
    SnapshotUnreadable {
        /// Index of the last log entry that the snapshot contains.
        index: u64,
    },
    /// The transfer of a snapshot to another member has ended.
    SnapshotSent {
        /// The receiver.
        to: u64,
        /// Whether the receiver got the whole snapshot.
        delivered: bool,
    },
    /// A complete snapshot has arrived. Its files are verified and durable, but they have not replaced the current
    /// store yet.
    SnapshotArrived {
        /// The Raft message that came with the snapshot.
        message: RaftMessage,
    },
    /// The snapshot has durably replaced the store, as [`Effect::InstallSnapshot`] requested.
    SnapshotInstalled {
        /// The position of the snapshot.
        point: SnapshotPoint,
        /// The leases in the snapshot. They replace the leases whose deadlines the node tracks.
        leases: Vec<LeaseRecord>,
        /// The members in the snapshot.
        members: Membership,
    },
    /// The store is in quarantine, because it is unreadable or its data differs from that of most members. It applies no more
    /// entries, and waits to be replaced with a copy of another member's store (see [`crate::apply`]).
    StoreQuarantined,
    /// The store has corrupt records that no member can supply for now. It stays in use, and the member raises its alarm.
    StoreDamaged,
    /// All records of the store are readable again. This cancels an earlier [`Input::StoreDamaged`].
    StoreIntact,
    /// The records that are currently corrupt (have a wrong checksum). The node should fetch intact copies from other members. An
    /// empty list means that no record needs repair. The driver reports the list again after each [`Effect::RepairRecords`].
    RecordsWanted(Vec<RecordName>),
    /// Whether the store holds a CORRUPT alarm for this member. The driver reports this at start-up, and whenever the
    /// alarms may have changed.
    OwnAlarm {
        /// Whether the alarm is active.
        is_active: bool,
    },
    /// The store applied an entry that asks all members for a digest (hash) of their state. The node reports this
    /// member's digest through the log, so that the members can compare them.
    DigestRequested {
        /// Index of that entry.
        index: u64,
        /// The hash of the store's state after that entry.
        digest: u64,
    },
    /// Asks the leader to transfer leadership. A follower ignores this input.
    TransferLeader {
        /// The successor, or 0 to let the leader choose the best one.
        to: u64,
    },
    /// A recovery has replaced this member's cluster, and the driver has closed its connections. The node never leads
    /// again, not even as the only voter.
    Superseded,
}

/// An action that the node asks its driver to carry out.
#[derive(Debug)]
pub enum Effect {
    /// Write to the log and fsync, then report [`Input::Persisted`]. Writes must keep their order. A failure must end
    /// the process.
    Persist(Persist),
    /// Send a message to a member. The message may be lost.
    Send {
        /// The receiver.
        to: u64,
        /// The message.
        message: PeerMessage,
    },
    /// Send the message to a member, and stream the files of the snapshot that it refers to. Then report
    /// [`Input::SnapshotSent`].
    SendSnapshot {
        /// The receiver.
        to: u64,
        /// The Raft message, which has the position of the snapshot.
        message: RaftMessage,
    },
    /// Apply these committed entries to the store in order, then report [`Input::Applied`].
    Apply(Vec<CommittedEntry>),
    /// Build a snapshot of the store's current state, then report [`Input::SnapshotBuilt`].
    BuildSnapshot,
    /// Replace the store with the snapshot that arrived, then report [`Input::SnapshotInstalled`]. A later
    /// [`Effect::Apply`] may have entries that the snapshot already contains; the store skips them.
    InstallSnapshot(SnapshotPoint),
    /// Read the stored records that another member needs to repair its own copies, and send them in a
    /// [`quorate_proto::quoratepb::RecordsReply`]. The reply may be lost.
    SendRecords {
        /// The member that requested the records.
        to: u64,
        /// The requested records.
        request: RecordsRequest,
    },
    /// Replace corrupt records with the copies that another member sent.
    RepairRecords {
        /// The member that sent the copies.
        from: u64,
        /// The copies.
        reply: RecordsReply,
    },
    /// No other member could supply the corrupt records.
    RecordsLost,
    /// The log entries up to and including `up_to` are no longer needed. Log segments that contain only such entries
    /// may be recycled.
    TruncateLog {
        /// Index of the last entry that may be dropped.
        up_to: u64,
    },
    /// These linearizable reads may run now: their read index is confirmed, and the store has applied the log up to
    /// that index.
    ReadReady {
        /// The numbers that identify the reads, from [`Input::Read`].
        tickets: Vec<u64>,
    },
    /// These linearizable reads failed, because no read index could be confirmed for them.
    ReadFailed {
        /// The numbers that identify the reads, from [`Input::Read`].
        tickets: Vec<u64>,
        /// Why the reads failed.
        reason: Refusal,
    },
    /// The answers to [`Input::LeaseRequests`].
    LeaseReplies(Vec<LeaseReply>),
    /// These lease requests failed. A renewal among them may still have taken effect.
    LeasesRefused {
        /// The numbers that identify the requests, from [`Input::LeaseRequests`].
        tickets: Vec<u64>,
        /// Why the requests failed.
        reason: Refusal,
    },
    /// These commands were refused. They are certainly in no member's log, so they will never take effect.
    Refused {
        /// The ids of the commands.
        ids: Vec<u64>,
        /// Why the commands were refused.
        reason: Refusal,
    },
    /// This member's log lacks entries that it acknowledged earlier, which means that its files were lost or replaced
    /// by older ones. The member must stop, because Raft's elections and commits are safe only if members keep every
    /// entry that they have acknowledged.
    LogTooShort {
        /// The member has acknowledged the log at least up to this index, according to the leader.
        acknowledged: u64,
        /// Index of the last entry in the member's log.
        last_index: u64,
    },
    /// This member has a committed entry that its leader lacks. So the two logs have diverged, for example because only
    /// one of the two members was restored from a backup. This member must stop, because it cannot accept the leader's
    /// entries, and clients and peers must not rely on its data.
    LogDiffers {
        /// The first entry that is known to differ.
        index: u64,
    },
    /// The snapshot that [`Effect::BuildSnapshot`] built is not sent again. Release it, because it keeps the store's files open.
    /// Transfers that have begun go on.
    ReleaseSnapshot {
        /// Index of the last log entry that the snapshot contains.
        index: u64,
    },
    /// The store is corrupt ([`Input::StoreQuarantined`]), and no other member has the data to replace it.
    NoRepairSource,
    /// This leader has begun to transfer leadership to a voter of a higher priority.
    TransferringLeadership {
        /// The voter.
        to: u64,
    },
    /// The node's view of the cluster changed.
    Status(NodeStatus),
}

/// Why a request cannot be served.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// The cluster had no leader for too long.
    NoLeader,
    /// Too many requests are waiting.
    TooManyRequests,
    /// The leader changed, or did not answer, while the request was in progress.
    LeaderChanged,
    /// The member is stopping, or the caller has stopped waiting.
    Stopped,
    /// A learner cannot be promoted, because its log is too far behind the leader's.
    LearnerNotReady,
    /// The request names a member that is not in the cluster.
    MemberNotFound,
}

/// One atomic write to the log. A single fsync makes it durable. If a crash interrupts it, none of it takes effect.
#[derive(Clone, Debug, Default)]
pub struct Persist {
    /// Sequence number of the write. It grows by one with each write.
    pub number: u64,
    /// The new hard state, if it changed.
    pub hard_state: Option<HardState>,
    /// The entries to append. If the log already has an entry at the first new index, that entry and all later ones are
    /// discarded.
    pub entries: Vec<LogEntry>,
    /// If set, all existing log entries are discarded, and the log continues after this snapshot's last entry. The
    /// store has already installed the snapshot.
    pub snapshot: Option<SnapshotPoint>,
}

/// A committed log entry. Its index, term and kind are decoded, but the commands in it are still encoded.
#[derive(Clone, Debug)]
pub struct CommittedEntry {
    /// The index of the entry.
    pub index: u64,
    /// The term of the entry.
    pub term: u64,
    /// The content of the entry.
    pub payload: Payload,
}

/// The kinds of entries.
#[derive(Clone, Debug)]
pub enum Payload {
    /// An empty entry, such as the first entry of a new leader.
    Empty,
    /// An encoded `CommandBatch`.
    Commands(Bytes),
    /// A membership change.
    Members {
        /// The voters and learners after this entry, or the reason why the change was refused. Each member checks the
        /// change when it is committed, and all get the same result.
        verdict: Result<ConfState, Error>,
        /// The encoded `Command` that requested the change. It is empty in the entry that ends a joint configuration,
        /// because the leader proposes that entry on its own, without a request.
        change: Bytes,
    },
}

/// A node's view of the cluster.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct NodeStatus {
    /// The id of this member.
    pub id: u64,
    /// The current term.
    pub term: u64,
    /// The id of the leader, or 0 if no leader is known.
    pub leader: u64,
    /// Whether this member is a learner.
    pub is_learner: bool,
    /// Whether it is a replica: a learner that stays one, and serves every call.
    pub is_replica: bool,
    /// Whether the node has had [`Input::Superseded`].
    pub is_superseded: bool,
    /// Whether this member is the only voter and leads.
    pub sole_voter: bool,
    /// Whether this member's store is known to have the newest data, so that linearizable reads can skip Raft's
    /// read-index round. Two conditions must hold:
    /// - This member is the only one in the cluster.
    /// - Its store has applied every write that a client may have seen. That includes writes that clients saw on other
    ///   members before those members were removed.
    pub is_up_to_date: bool,
    /// Whether this member's disk or store has had work and finished none for an election timeout.
    pub is_stalled: bool,
    /// The highest committed index known.
    pub commit: u64,
    /// The last index in the log.
    pub last_index: u64,
    /// The term of the entry at `last_index`.
    pub last_term: u64,
    /// Number of leader changes that this member has seen since it started. The first leader counts as a change.
    pub leader_changes: u64,
}
