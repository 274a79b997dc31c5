//! What goes into a [`crate::Node`] and what comes out: the seam between consensus and the world.
//!
//! A node never waits. The world hands it an [`Input`] with the time, later collects its [`Effect`]s, carries them out,
//! and tells the results as further inputs. `server` does so with threads, `sim` with turns.

use bytes::Bytes;
use quorate_proto::quoratepb::{
    Command, ConfState, LeaseRecord, LeaseReply, LeaseRequest, LogEntry, PeerMessage, RaftMessage, RecordName,
    RecordsReply, RecordsRequest, SnapshotMeta,
};
use quorate_store::error::Error;
use quorate_store::feature_level::FeatureLevel;
use quorate_store::members::Membership;
use quorate_store::outcome::LeaseChange;

/// How a node is made. Every value that the members must agree on is marked so.
#[derive(Clone, Debug)]
pub struct NodeConfig {
    /// This member; never 0.
    pub id: u64,
    /// Ticks (heartbeat intervals) without a word from the leader before an election, 2 at least.
    pub election_ticks: usize,
    /// Length of a tick, ms.
    pub tick_ms: u64,
    /// Commands of one raft entry together at the most, bytes.
    pub entry_bytes_max: usize,
    /// Entries kept in memory for followers that lag, beyond those not applied yet, bytes. A follower that needs more
    /// gets a snapshot.
    pub log_bytes_max: usize,
    /// Commands that wait for a leader, for their turn, or for the log to be applied, at the most; more are refused.
    pub waiting_max: usize,
    /// Tickets of linearizable reads that wait at the most, and as many of leases; more are refused.
    pub reads_max: usize,
    /// How long a command waits for a leader before it is refused, ms.
    pub waiting_ms_max: u64,
    /// Seed of everything random (election jitter).
    pub seed: u64,
    /// How often a leader lets the members compare digests of their state, ms; 0: never.
    pub digest_interval_ms: u64,
    /// Whether a member asks for votes soon after its start unless it hears of a leader, instead of after an election
    /// timeout.
    pub early_election: bool,
    /// New at every start of the process, greater than before ([`crate::wal::Wal::begin_life`]): tells forwarded commands of
    /// different lives apart.
    pub incarnation: u64,
    /// Random for each process. Unlike the incarnation, it also differs between processes that start from copies of one folder.
    pub process: u64,
}

/// Raft's state that must survive a crash.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HardState {
    /// The newest term seen.
    pub term: u64,
    /// Whom this member voted for in it; 0: nobody.
    pub vote: u64,
    /// The highest index known to be committed.
    pub commit: u64,
}

/// The position of a snapshot.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct SnapshotPoint {
    /// The last index that it holds.
    pub index: u64,
    /// That entry's term.
    pub term: u64,
    /// Voters and learners at it.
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

/// What happened outside.
#[derive(Debug)]
pub enum Input {
    /// One heartbeat interval passed.
    Tick,
    /// Callers here want these commands replicated. Each has an id of its own.
    Propose(Vec<Command>),
    /// Nobody here waits for these commands any more, by their ids: those that stand in no log yet never will.
    GivenUp(Vec<u64>),
    /// A caller here wants to read what is newest; answered by [`Effect::ReadReady`] or [`Effect::ReadFailed`].
    Read {
        /// The caller's ticket.
        ticket: u64,
    },
    /// Callers here renew leases or ask for their time; answered by [`Effect::LeaseReplies`] or [`Effect::LeasesRefused`]. Below
    /// [`FeatureLevel::V0_3`] a renewal must be proposed as a command instead.
    AskLeases(Vec<LeaseRequest>),
    /// The time of day, about twice a second.
    TimeOfDay {
        /// Nanoseconds since 1970.
        unix_ns: i64,
        /// When that was, on the clock of the inputs.
        at_ms: u64,
        /// The earliest deadline in the store's v2 tree.
        v2_deadline_ns: Option<i64>,
    },
    /// The store has applied a reading of the v2 tree's clock, ns since 1970.
    V2Time(i64),
    /// The store has reached this feature level.
    FeatureLevel(FeatureLevel),
    /// A member said something.
    Peer {
        /// The sender, as its connection proved.
        from: u64,
        /// Its words.
        message: PeerMessage,
    },
    /// The connection to a member broke. `refused`: connecting again was refused, so that its process is gone.
    PeerLost {
        /// The member.
        peer: u64,
        /// Whether nobody listens there any more.
        refused: bool,
    },
    /// A [`Persist`] is durable (they complete in order; this covers all up to it).
    Persisted {
        /// Its number.
        number: u64,
    },
    /// The store applied everything up to `index`.
    Applied {
        /// The last applied index.
        index: u64,
        /// What happened to leases on the way, in order.
        leases: Vec<LeaseChange>,
    },
    /// The store's checkpoint at `index` is durable: older log is no longer needed for start-up.
    Checkpointed {
        /// What it covers.
        index: u64,
    },
    /// The answer to [`Effect::BuildSnapshot`]: a snapshot that can be sent, or `None` when the store is not to be trusted.
    SnapshotBuilt(Option<SnapshotPoint>),
    /// The snapshot built at this index cannot be read: the next one who needs a snapshot gets another, which is made of the
    /// files as they are then.
    SnapshotUnreadable {
        /// What it covers.
        index: u64,
    },
    /// Sending a snapshot came to its end.
    SnapshotSent {
        /// To whom.
        to: u64,
        /// Whether the receiver has all of it.
        delivered: bool,
    },
    /// A snapshot arrived whole, verified and durable, beside the store in use.
    SnapshotArrived {
        /// The raft message that came with it.
        message: RaftMessage,
    },
    /// The store is that of the snapshot ([`Effect::InstallSnapshot`]), durably.
    SnapshotInstalled {
        /// Its position.
        point: SnapshotPoint,
        /// The leases in it. With their renewals: an expiry that names another count is void.
        leases: Vec<LeaseRecord>,
        /// The members in it.
        members: Membership,
    },
    /// The store turned out wrong or unreadable and applies nothing more ([`crate::held`]): another one is needed.
    StoreBroken,
    /// These records of the store are broken as of now, and wanted from other members; none: all are whole. Told again after
    /// each [`Effect::RepairRecords`].
    RecordsWanted(Vec<RecordName>),
    /// Whether an alarm that the cluster raised over this member's data stands in what was applied. At start, too.
    OwnAlarm {
        /// Whether it does.
        stands: bool,
    },
    /// The store applied the beginning of a round of digests.
    DigestAsked {
        /// The entry with it.
        index: u64,
        /// The store's digest there.
        digest: u64,
    },
    /// Hand leadership to a member; 0: to whoever is best placed. Ignored by followers.
    TransferLeader {
        /// The member.
        to: u64,
    },
}

/// What is to be done outside.
#[derive(Debug)]
pub enum Effect {
    /// Write and sync, then tell [`Input::Persisted`]. In order. A failure ends the process.
    Persist(Persist),
    /// Send to a member; may get lost.
    Send {
        /// To whom.
        to: u64,
        /// What.
        message: PeerMessage,
    },
    /// Stream the built snapshot of the message's position together with the message; tell [`Input::SnapshotSent`].
    SendSnapshot {
        /// To whom.
        to: u64,
        /// The raft message.
        message: RaftMessage,
    },
    /// Committed entries, for the store, in order; then tell [`Input::Applied`].
    Apply(Vec<CommittedEntry>),
    /// Make a snapshot of the store as it is; tell [`Input::SnapshotBuilt`].
    BuildSnapshot,
    /// Replace the store by the arrived snapshot; tell [`Input::SnapshotInstalled`]. Entries that it holds already may be
    /// handed out afterwards: the store passes them over.
    InstallSnapshot(SnapshotPoint),
    /// Read records for another member, and send it [`quorate_proto::quoratepb::RecordsReply`]; it may get lost.
    LendRecords {
        /// Who wants them.
        to: u64,
        /// Which.
        request: RecordsRequest,
    },
    /// Another member has these records: put them in the place of the broken ones.
    RepairRecords {
        /// Who sent them.
        from: u64,
        /// What it has.
        reply: RecordsReply,
    },
    /// Nobody could give the records that are wanted: the store needs to be replaced as a whole.
    RecordsLost,
    /// Segments of the log that hold nothing beyond this index may be recycled.
    TruncateLog {
        /// The last index not needed.
        up_to: u64,
    },
    /// These callers may read the store as it is.
    ReadReady {
        /// Their tickets.
        tickets: Vec<u64>,
    },
    /// These callers can't read what is newest.
    ReadFailed {
        /// Their tickets.
        tickets: Vec<u64>,
        /// Why.
        reason: Refusal,
    },
    /// The answers to [`Input::AskLeases`].
    LeaseReplies(Vec<LeaseReply>),
    /// These callers get no answer about their leases. A renewal may have taken effect all the same.
    LeasesRefused {
        /// Their tickets.
        tickets: Vec<u64>,
        /// Why.
        reason: Refusal,
    },
    /// These commands were certainly not proposed, here or anywhere.
    Refused {
        /// Their ids.
        ids: Vec<u64>,
        /// Why.
        reason: Refusal,
    },
    /// This member acknowledged more of the log than it has: its files were lost, or replaced by older ones. It must not go on, since
    /// its vote and its acknowledgements would count for what it does not hold.
    LogTooShort {
        /// How far the leader knows it to have the log, at least.
        acknowledged: u64,
        /// How far it has it.
        last_index: u64,
    },
    /// This member has a committed entry that its leader does not have: the log is that of another history, as after a restore of
    /// one member only. It must not go on: it can take nothing from the leader, and nobody may rely on it.
    LogDiffers {
        /// The first entry that is known to differ.
        index: u64,
    },
    /// The store turned out wrong ([`Input::StoreBroken`]), and no other member has the data that it should hold.
    NobodyToRepair,
    /// The node's view of the cluster changed.
    Status(NodeStatus),
}

/// Why a request cannot be served.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// Nobody leads, for too long.
    NoLeader,
    /// Too much waits already.
    TooManyRequests,
    /// Leadership was lost on the way.
    LeaderChanged,
    /// The member is stopping.
    Stopped,
    /// The learner that is to be promoted lacks too much of the log.
    LearnerNotReady,
    /// The learner that is to be promoted is no member.
    MemberNotFound,
}

/// One write to the log: the disk makes all of it durable with one sync, or none of it counts.
#[derive(Clone, Debug, Default)]
pub struct Persist {
    /// Counts up by one.
    pub number: u64,
    /// The new hard state, when it changed.
    pub hard_state: Option<HardState>,
    /// Entries; the first one's index cuts off whatever the log holds from there on.
    pub entries: Vec<LogEntry>,
    /// The log begins anew behind this position (the store holds the snapshot already).
    pub snapshot: Option<SnapshotPoint>,
}

/// A committed entry, decoded as far as raft's own part goes.
#[derive(Clone, Debug)]
pub struct CommittedEntry {
    /// Its index.
    pub index: u64,
    /// Its term.
    pub term: u64,
    /// What it says.
    pub payload: Payload,
}

/// The kinds of entries.
#[derive(Clone, Debug)]
pub enum Payload {
    /// A new leader's empty entry.
    Empty,
    /// An encoded `CommandBatch`.
    Commands(Bytes),
    /// A change of members.
    Members {
        /// The configuration from here on, or why the change was refused: the same on every member.
        verdict: Result<ConfState, Error>,
        /// The encoded `Command` that asked for it; empty when raft changed by itself.
        change: Bytes,
    },
}

/// What a node knows of the cluster.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct NodeStatus {
    /// This member.
    pub id: u64,
    /// The current term.
    pub term: u64,
    /// Who leads; 0: nobody known.
    pub leader: u64,
    /// Whether this member is a learner.
    pub is_learner: bool,
    /// Whether this member is the only voter and leads.
    pub sole_voter: bool,
    /// Whether nobody can know of anything newer than what this member has applied: reads need no round.
    pub is_newest: bool,
    /// The highest committed index known.
    pub commit: u64,
    /// The last index in the log.
    pub last_index: u64,
    /// Votes or leaders changed this often since start.
    pub leader_changes: u64,
}
