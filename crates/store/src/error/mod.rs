//! The store's two kinds of errors. An `Error` is the result of a request, and is returned to the client. A `DiskError`
//! is a fault of this member's own files or disk.

pub(crate) mod auth;
mod codes;

use crate::error::auth::AuthError;
use thiserror::Error;

/// The reason why a well-formed request failed, with etcd's text where etcd has one. Each error maps to a gRPC status.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum Error {
    /// The key of a put with `ignore_value` or `ignore_lease` does not exist.
    #[error("etcdserver: key not found")]
    KeyNotFound,
    /// A read names a revision below the compact revision, or a compaction names a revision at or below it.
    #[error("etcdserver: mvcc: required revision has been compacted")]
    Compacted,
    /// The revision is greater than the store's current revision.
    #[error("etcdserver: mvcc: required revision is a future revision")]
    FutureRevision,
    /// The quota is used up, and the operation would make the store grow.
    #[error("etcdserver: mvcc: database space exceeded")]
    NoSpace,
    /// The lease does not exist.
    #[error("etcdserver: requested lease not found")]
    LeaseNotFound,
    /// A lease with this id already exists.
    #[error("etcdserver: lease already exists")]
    LeaseExists,
    /// The TTL is longer than 9,000,000,000 seconds.
    #[error("etcdserver: too large lease TTL")]
    LeaseTtlTooLarge,
    /// A stored record is corrupt, or a CORRUPT alarm refuses the operation.
    #[error("etcdserver: corrupt cluster")]
    Corrupt,
    /// The caller lacks permission, or a change of users and roles is invalid.
    #[error(transparent)]
    Auth(#[from] AuthError),
    /// A member with this id already exists.
    #[error("etcdserver: member ID already exist")]
    MemberExists,
    /// Another member already uses one of the peer URLs.
    #[error("etcdserver: Peer URLs already exists")]
    PeerUrlExists,
    /// The member does not exist or was removed.
    #[error("etcdserver: member not found")]
    MemberNotFound,
    /// The member to promote is not a learner.
    #[error("etcdserver: can only promote a learner member")]
    MemberNotLearner,
    /// The member to promote is a replica.
    #[error("quorate: a replica is never promoted: remove it, and start it empty without --quorate-replica")]
    MemberIsReplica,
    /// The cluster already has as many learners as `--max-learners` allows.
    #[error("etcdserver: too many learner members in cluster")]
    TooManyLearners,
    /// The membership change would leave no members, or too few that have ever started.
    #[error("etcdserver: re-configuration failed due to not enough started members")]
    NotEnoughStartedMembers,
    /// The cluster version has not been set yet.
    #[error("etcdserver: cluster version not found during downgrade")]
    ClusterVersionUnavailable,
    /// The downgrade target is not exactly one minor version below the cluster version.
    #[error("etcdserver: invalid downgrade target version")]
    InvalidDowngradeTarget,
    /// A downgrade is already in progress.
    #[error("etcdserver: cluster has a downgrade job in progress")]
    DowngradeInProcess,
    /// There is no downgrade to cancel.
    #[error("etcdserver: no inflight downgrade job")]
    NoInflightDowngrade,
    /// The logged command has no operation, because a leader of an older release dropped the operation that it did not
    /// know.
    #[error("quorate: the leader runs an older release that does not know this command; nothing was changed")]
    UnknownCommand,
    /// Holders of locks that were lost in a recovery may not have noticed yet.
    #[error("quorate: the cluster was just recovered, and takes no new locks for a moment; try again")]
    LocksPaused,
    /// The write costs more than [`crate::apply::cost::WORK_MAX`].
    #[error(
        "quorate: the transaction writes, and its comparisons and ranges visit too many keys or values: name fewer keys, or read \
         them in a transaction that does not write"
    )]
    TooCostly,
    /// The data changed after the write was measured, and the write exceeds its allowance. The write changed nothing
    /// and may be proposed again.
    #[error("etcdserver: too many requests")]
    OverAllowance,
    /// The read would exceed the memory limit for a single read.
    #[error("quorate: the answer needs too much memory: ask for fewer keys at a time")]
    AnswerTooLarge,
    /// The write would take a prefix beyond a limit on its keys or bytes.
    #[error("quorate: an operator has limited the keys or bytes of this prefix, and the write would exceed that limit")]
    OverLimit,
    /// The cluster has [`crate::meta::limits::LIMITS_MAX`] limits.
    #[error("quorate: the cluster has as many limits as it can hold: remove some first")]
    TooManyLimits,
}

/// A failure to open, read or write the member's own files. The member stops unless it can repair the damage. The text
/// names the file and, for damaged data, the offset. [`advice`] has the next step.
#[derive(Debug, Error)]
pub enum DiskError {
    /// The operating system returned an error.
    #[error("{path}: {cause}")]
    Io {
        /// Path of the file.
        path: String,
        /// The operating system's error. The message includes it, so it is not also the error's source.
        cause: std::io::Error,
    },
    /// The file's contents differ from the bytes that were written.
    #[error("{path}: corrupt at offset {offset}: {what}")]
    Corrupt {
        /// Path of the file.
        path: String,
        /// Byte offset of the damage in the file.
        offset: u64,
        /// A description of the data that was found and the data that was expected.
        what: String,
    },
    /// The file has a format version that this release cannot read.
    #[error("{path}: format version {found} is not supported (this release reads {supported}); use a matching release")]
    Version {
        /// Path of the file.
        path: String,
        /// The file's format version.
        found: u32,
        /// The format version that this release supports.
        supported: u32,
    },
}

impl DiskError {
    /// Wraps an I/O error with the path of its file.
    pub fn io(path: impl Into<String>, cause: std::io::Error) -> Self {
        Self::Io { path: path.into(), cause }
    }

    /// Creates the error for damaged data at `offset` in a file.
    pub fn corrupt(path: impl Into<String>, offset: u64, what: impl Into<String>) -> Self {
        Self::Corrupt { path: path.into(), offset, what: what.into() }
    }
}

/// Returns what to do about damage that keeps a member of a cluster of `members` from running. 0 stands for a number that is
/// unknown, because the store's checkpoint is lost.
pub fn advice(members: usize) -> &'static str {
    match members {
        0 => {
            "restore a backup (docs/backup.md), unless other members hold the data (docs/operations.md, \"Data corruption\")"
        }
        1 => {
            "this is the only member, so keep its directory: `etcdutl recover` makes a new one of all that can be read, and names \
             what is lost. Or restore a backup"
        }
        _ => {
            "if the other members serve the data, move this directory aside, and replace the member (`quorate ctl member \
             replace`). If they are lost, keep it: `etcdutl recover` makes a new cluster of all that can be read"
        }
    }
}

#[cfg(test)]
mod tests {
    use super::DiskError;
    use std::error::Error;

    #[test]
    fn a_chain_of_errors_has_the_cause_once() {
        let error = DiskError::io("wal", std::io::Error::other("the disk is full"));
        assert_eq!(error.to_string(), "wal: the disk is full");
        assert!(error.source().is_none());
    }
}
