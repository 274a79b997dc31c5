//! The reasons why a member rejects a peer's connection.

use crate::membership::{DUPLICATE_PROCESS, REMOVED, SUPERSEDED, SUPERSEDED_UNCONFIRMED};
use http::StatusCode;
use thiserror::Error;

/// The start of the text of [`Rejection::ClusterMismatch`]. That rejection has no HTTP status of its own, so the rejected member
/// recognizes it by this text.
pub(super) const CLUSTER_MISMATCH: &str = "cluster ID mismatch";

/// The reason why a peer's request to upgrade a connection is rejected. Its text is the body of the response.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub(super) enum Rejection {
    /// The request names another protocol, or lacks an id.
    #[error("incompatible version")]
    IncompatibleVersion,
    /// The sender has bootstrapped a cluster of its own, or has the data of another cluster.
    #[error(
        "{CLUSTER_MISMATCH}: the data of one of the two members is another cluster's, and both keep theirs. \
         Before you move either directory aside, compare them with `quorate utl check`: one may be the last copy"
    )]
    ClusterMismatch,
    /// The sender was removed from the cluster.
    #[error("{REMOVED}")]
    Removed,
    /// A recovery has replaced the sender's cluster.
    #[error("{SUPERSEDED}")]
    Superseded,
    /// This cluster was recovered from the sender's backup, but no member of the sender's cluster took part.
    #[error("{SUPERSEDED_UNCONFIRMED}")]
    SupersededUnconfirmed,
    /// The sender comes from another bootstrap, restore or recovery. Its ids may be the same, and Raft or a repair would
    /// overwrite its data.
    #[error(
        "history mismatch: the two members are on different timelines, from different bootstraps, restores or recoveries, \
         and both keep their data. `quorate recover --dry-run` shows what each member has. To make a copy for \
         staging, use `quorate recover --drill` (docs/disaster-recovery.md)"
    )]
    TimelineMismatch,
    /// The request is meant for another member, or came over a reverse connection that was opened for another peer.
    #[error("member ID mismatch")]
    MemberMismatch,
    /// The sender started from other data. Raft would take both stores for equal, because their logs begin at the same index.
    #[error(
        "data fingerprint mismatch: the two members were restored or imported from different data, or one began \
         without any. Keep the members that have the right data. If they are a majority, replace each other one \
         (`quorate ctl member replace`). If not, stop the others, move their data directories aside, and run \
         `quorate recover`"
    )]
    FingerprintMismatch,
    /// The sender's release does not understand the cluster's feature level.
    #[error(
        "the member's release is too old for the feature level of its cluster: upgrade it to the release that the other \
         members run"
    )]
    ReleaseTooOld,
    /// The sender's release is older than the previous one.
    #[error(
        "Quorate 0.9 does not talk to releases before 0.8: upgrade all members to 0.8.0 first, or stop them all and start \
         them with 0.9"
    )]
    ReleaseSkipped,
    /// Another process is connected as the same member.
    #[error("{DUPLICATE_PROCESS}")]
    DuplicateProcess,
    /// The sender is not in the member table, and cannot get a provisional link.
    #[error("the sender is not a member of the cluster")]
    UnknownMember,
}

impl Rejection {
    /// Returns the status of the response. `dial` maps each status that only one rejection has back to an error.
    pub(super) fn status(self) -> StatusCode {
        match self {
            Self::Removed => StatusCode::GONE,
            Self::DuplicateProcess => StatusCode::CONFLICT,
            Self::Superseded => StatusCode::LOCKED,
            Self::SupersededUnconfirmed => StatusCode::FAILED_DEPENDENCY,
            Self::IncompatibleVersion
            | Self::ClusterMismatch
            | Self::TimelineMismatch
            | Self::MemberMismatch
            | Self::FingerprintMismatch
            | Self::ReleaseTooOld
            | Self::ReleaseSkipped
            | Self::UnknownMember => StatusCode::PRECONDITION_FAILED,
        }
    }

    /// Returns the message that the rejecting member logs. It is etcd's message if etcd has one, because operators search for it.
    pub(super) fn log_message(self) -> &'static str {
        match self {
            Self::Removed => "rejected stream from remote peer because it was removed",
            Self::ClusterMismatch => "request cluster ID mismatch",
            Self::FingerprintMismatch => "refused a member that started from other data",
            Self::Superseded | Self::SupersededUnconfirmed => "refused a member with the data from before the recovery",
            Self::TimelineMismatch => "refused a member with the data of another timeline",
            Self::IncompatibleVersion
            | Self::MemberMismatch
            | Self::ReleaseTooOld
            | Self::ReleaseSkipped
            | Self::DuplicateProcess
            | Self::UnknownMember => "ignored streaming request",
        }
    }
}
