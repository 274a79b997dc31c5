//! The results of applying a log entry: replies for callers, and changes that the rest of the member must act on.

use crate::apply::operation_counts::OperationCounts;
use crate::apply::reply::{DeleteReply, PutReply, TxnReply};
use crate::error::Error;
use crate::meta::feature_level::FeatureLevel;
use crate::v2::ChangeOutcome;
use quorate_proto::etcdserverpb::{AlarmMember, Member};
use quorate_proto::quoratepb::LimitResponse;

/// The result of applying one log entry.
#[derive(Debug, Default)]
pub struct Outcome {
    /// The id and the result of each command whose caller waits at this member.
    pub replies: Vec<(u64, Result<Reply, Error>)>,
    /// The changes to leases, in the order of the commands.
    pub leases: Vec<LeaseChange>,
    /// Whether members, their addresses, the cluster version or the feature level changed.
    pub members_changed: bool,
    /// The feature level, if the entry raised it.
    pub feature_level: Option<FeatureLevel>,
    /// The new time of the v2 clock in ns since 1970, if the entry set it. Keys of the v2 API expire by this clock,
    /// which the leader advances through the Raft log.
    pub v2_time_ns: Option<i64>,
    /// Whether alarms were raised or cleared.
    pub alarms_changed: bool,
    /// Set if the entry started a consistency check: the entry's index, and this member's digest (a hash of its state)
    /// at that entry. The member must report both to the cluster, which compares the members' digests.
    pub digest_asked: Option<(u64, u64)>,
    /// If the entry completed a consistency check, the ids of the members whose digest (state hash) differs from the
    /// majority's. If no majority agrees on a digest, the list holds only id 0, which stands for the whole cluster.
    pub differing: Vec<u64>,
    /// Counts of the entry's operations.
    pub operations: OperationCounts,
}

/// The reply to a command, without the response header. The member that answers the client adds the header.
#[derive(Clone, Debug)]
pub struct Reply {
    /// The store's revision after the command.
    pub revision: i64,
    /// The part of the reply that depends on the kind of command.
    pub body: ReplyBody,
}

/// The reply to each kind of command. Large variants are boxed to keep every reply small.
#[derive(Clone, Debug)]
pub enum ReplyBody {
    /// The reply to a put.
    Put(Box<PutReply>),
    /// The reply to a deletion.
    DeleteRange(Box<DeleteReply>),
    /// The reply to a transaction.
    Txn(Box<TxnReply>),
    /// The reply to a lease grant or renewal.
    Lease {
        /// The lease's id.
        id: i64,
        /// The granted TTL, in seconds.
        ttl_s: i64,
    },
    /// The alarms that an alarm request raised, cleared or listed.
    Alarms(Vec<AlarmMember>),
    /// All members after a membership change, sorted by id.
    Members(Vec<Member>),
    /// The reply to a change of the v2 tree.
    V2(Box<ChangeOutcome>),
    /// The reply to a command that changes an operator's limits, such as the maximum number of keys under a prefix. The
    /// store leaves the response's `header` empty, and the server fills it in.
    Limits(Box<LimitResponse>),
    /// A reply that consists only of the header.
    Done,
}

/// A change to a lease. The store has no clock, so it reports these changes to the `node` crate, which tracks when each
/// lease expires.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LeaseChange {
    /// The lease was granted.
    Granted {
        /// The lease's id.
        id: i64,
        /// The granted TTL, in seconds.
        ttl_s: i64,
        /// The sequence number of this grant. Grants and renewals of all leases take their numbers from one counter;
        /// see [`crate::meta::lease::Lease::renewals`].
        renewals: u64,
    },
    /// The lease was renewed, so its TTL starts again.
    Renewed {
        /// The lease's id.
        id: i64,
        /// The sequence number of this renewal, among the grants and renewals of all leases.
        renewals: u64,
    },
    /// The lease was revoked or has expired.
    Ended {
        /// The lease's id.
        id: i64,
    },
}
