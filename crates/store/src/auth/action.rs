//! The actions that a caller can request, distinguished as far as permissions require.

use crate::v2;
use bytes::Bytes;
use prost::Message as _;
use quorate_proto::etcdserverpb::{DeleteRangeRequest, PutRequest, RangeRequest, TxnRequest};
use quorate_proto::method::Method;
use quorate_proto::quoratepb::CommandBatch;
use quorate_proto::quoratepb::command::Operation;

/// An action to authorize. It borrows the fields of the request as the client sent them, so they may be invalid.
#[derive(Clone, Copy, Debug)]
pub enum AuthAction<'a> {
    /// A Range or RangeStream request.
    Range(&'a RangeRequest),
    /// A Put request.
    Put(&'a PutRequest),
    /// A DeleteRange request.
    DeleteRange(&'a DeleteRangeRequest),
    /// A Txn request, including its nested transactions.
    Txn(&'a TxnRequest),
    /// The creation of one watcher. The permission is the same with and without previous values.
    Watch {
        /// The first key. An empty key stands for the smallest possible key.
        key: &'a [u8],
        /// The end of the range. It is empty for a single key, and one zero byte for all keys from `key` on.
        range_end: &'a [u8],
    },
    /// A History or Browse request, which reads these keys.
    Inspect {
        /// The first key.
        key: &'a [u8],
        /// The end of the range, as in `Watch`.
        range_end: &'a [u8],
    },
    /// A Compact request.
    Compact,
    /// A LeaseGrant request.
    LeaseGrant,
    /// A LeaseRevoke request for the lease with this id.
    LeaseRevoke(i64),
    /// One LeaseKeepAlive message for the lease with this id.
    LeaseRenew(i64),
    /// A LeaseTimeToLive request.
    LeaseTimeToLive {
        /// The id of the lease.
        id: i64,
        /// Whether the client asks for the lease's keys.
        keys: bool,
    },
    /// A LeaseLeases request.
    LeaseLeases,
    /// A Lock or Campaign request. It creates the client's key below the name, and waits until all older keys there are
    /// deleted.
    LockOrCampaign {
        /// The name of the lock or election.
        name: &'a [u8],
        /// The lease to attach the key to, or 0 to grant a new lease.
        lease: i64,
    },
    /// An Unlock request for this key.
    Unlock(&'a [u8]),
    /// A Proclaim request.
    Proclaim {
        /// The key of the election's leader.
        key: &'a [u8],
        /// The lease that the key is attached to.
        lease: i64,
    },
    /// A Resign request for this leader key.
    Resign(&'a [u8]),
    /// A Leader or Observe request for the election with this name.
    Observe(&'a [u8]),
    /// An Alarm request with this `AlarmAction`.
    Alarm(i32),
    /// Any change of users or roles, and enabling or disabling auth.
    AuthChange,
    /// A UserGet request for this user.
    UserGet(&'a str),
    /// A RoleGet request for this role.
    RoleGet(&'a str),
    /// A call whose permission depends only on its method. A method whose permission depends on the request has its own
    /// variant, and is denied if it is passed as this one.
    Call(Method),
    /// A command that the apply loop always allows: members propose it on their own, or have authorized it before
    /// proposing it.
    Internal,
    /// An operation that this release does not know.
    Unknown,
}

impl<'a> AuthAction<'a> {
    /// Returns the action that a command in the log performs.
    pub fn of(operation: Option<&'a Operation>) -> Self {
        let Some(operation) = operation else {
            return Self::Unknown;
        };

        match operation {
            Operation::Put(request) => Self::Put(request),
            Operation::DeleteRange(request) => Self::DeleteRange(request),
            Operation::Txn(request) => Self::Txn(request),
            Operation::Compact(_) => Self::Compact,
            Operation::LeaseGrant(_) => Self::LeaseGrant,
            Operation::LeaseRevoke(request) => Self::LeaseRevoke(request.id),
            Operation::LeaseRenew(request) => Self::LeaseRenew(request.id),
            Operation::Alarm(request) => Self::Alarm(request.action),
            Operation::LimitChange(_) => Self::Call(Method::Limit),
            // As in etcd, the member that receives a call authorizes a change of the members or of the version, by its
            // method. That member also authorizes a change of the v2 tree, against the v2 users or the v3 role root.
            Operation::LeaseExpire(_)
            | Operation::MemberPublish(_)
            | Operation::ClusterVersionSet(_)
            | Operation::DowngradeSet(_)
            | Operation::AuthTokenKeySet(_)
            | Operation::AuthLogout(_)
            | Operation::MemberAllow(_)
            | Operation::MemberChange(_)
            | Operation::V2Change(_)
            | Operation::V2Expire(_)
            | Operation::V2Shift(_)
            | Operation::FeatureLevelSet(_)
            | Operation::DigestCheck(_)
            | Operation::DigestReport(_)
            | Operation::TimeMark(_)
            | Operation::BackupSeries(_)
            | Operation::BackupPreflight(_)
            | Operation::BackupReport(_)
            | Operation::BackupMark(_) => Self::Internal,
            Operation::AuthEnable(_)
            | Operation::AuthDisable(_)
            | Operation::AuthUserAdd(_)
            | Operation::AuthUserDelete(_)
            | Operation::AuthUserChangePassword(_)
            | Operation::AuthUserGrantRole(_)
            | Operation::AuthUserRevokeRole(_)
            | Operation::AuthRoleAdd(_)
            | Operation::AuthRoleDelete(_)
            | Operation::AuthRoleGrantPermission(_)
            | Operation::AuthRoleRevokePermission(_) => Self::AuthChange,
        }
    }

    /// Returns whether a log entry (an encoded batch of commands) changes permissions: it changes users or roles of v3
    /// or v2, or turns auth on or off.
    pub fn changes_permissions(batch: Bytes) -> bool {
        let Ok(batch) = CommandBatch::decode(batch) else { return false };
        batch.commands.iter().any(|command| match &command.operation {
            Some(Operation::V2Change(change)) => change.path.starts_with(v2::SECURITY),
            operation => matches!(AuthAction::of(operation.as_ref()), AuthAction::AuthChange),
        })
    }

    /// Returns whether the authorization of this action may depend on the keys that are attached to leases.
    pub(crate) fn names_lease(&self) -> bool {
        match self {
            Self::Put(request) => request.lease != 0,
            Self::Txn(_)
            | Self::LeaseRevoke(_)
            | Self::LeaseRenew(_)
            | Self::LeaseTimeToLive { .. }
            | Self::LeaseLeases
            | Self::LockOrCampaign { .. }
            | Self::Proclaim { .. } => true,
            _ => false,
        }
    }
}
