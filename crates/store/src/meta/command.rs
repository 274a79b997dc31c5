//! Classifies each replicated command: its name in metrics, and what it stores.
//!
//! [`classify`] has no default, so the compiler asks about every new command. The quota, the NOSPACE alarm, allowances
//! and priorities all follow from the answer.

use quorate_proto::etcdserverpb::alarm_request::AlarmAction;
use quorate_proto::etcdserverpb::{PutRequest, TxnRequest};
use quorate_proto::quoratepb::V2Change;
use quorate_proto::quoratepb::command::Operation;

/// An upper bound on the length of a bcrypt hash, even in base64.
const HASH_BYTES_MAX: usize = 128;

/// Returns the kind and the footprint of a command. It takes constant time.
pub fn classify(operation: &Operation) -> (Kind, Footprint<'_>) {
    match operation {
        Operation::Put(put) => (Kind::Put, Footprint::Put(put)),
        Operation::DeleteRange(_) => (Kind::DeleteRange, Footprint::Deletion),
        Operation::Txn(txn) => (Kind::Txn, Footprint::Txn(txn)),
        Operation::V2Change(change) => (Kind::Other, Footprint::V2(change)),
        Operation::Compact(_) => (Kind::Compaction, Footprint::Nothing),

        Operation::LeaseGrant(_) => (Kind::LeaseGrant, Footprint::Lease),
        Operation::LeaseRevoke(_) | Operation::LeaseExpire(_) => (Kind::LeaseRevoke, Footprint::Nothing),
        Operation::LeaseRenew(_) => (Kind::LeaseRenew, Footprint::Nothing),

        Operation::AuthUserAdd(_) => (Kind::AuthUserAdd, Footprint::Account),
        Operation::AuthUserGrantRole(_) => (Kind::AuthUserGrantRole, Footprint::Account),
        Operation::AuthRoleAdd(_) => (Kind::AuthRoleAdd, Footprint::Account),
        Operation::AuthRoleGrantPermission(_) => (Kind::AuthRoleGrantPermission, Footprint::Account),
        // A new password hash replaces the old one, so it needs space only if a client supplies an unusually long hash.
        Operation::AuthUserChangePassword(change) if change.hashed_password.len() > HASH_BYTES_MAX => {
            (Kind::AuthUserChangePassword, Footprint::Account)
        }
        Operation::AuthUserChangePassword(_) => (Kind::AuthUserChangePassword, Footprint::Nothing),
        Operation::AuthEnable(_) => (Kind::AuthEnable, Footprint::Nothing),
        Operation::AuthDisable(_) => (Kind::AuthDisable, Footprint::Nothing),
        Operation::AuthUserDelete(_) => (Kind::AuthUserDelete, Footprint::Nothing),
        Operation::AuthUserRevokeRole(_) => (Kind::AuthUserRevokeRole, Footprint::Nothing),
        Operation::AuthRoleDelete(_) => (Kind::AuthRoleDelete, Footprint::Nothing),
        Operation::AuthRoleRevokePermission(_) => (Kind::AuthRoleRevokePermission, Footprint::Nothing),

        // Members propose a listing of the alarms as a no-op, for example in health checks.
        Operation::Alarm(alarm) if alarm.action() == AlarmAction::Get => (Kind::Other, Footprint::Nothing),
        Operation::Alarm(_) => (Kind::Alarm, Footprint::Nothing),
        Operation::ClusterVersionSet(_) => (Kind::ClusterVersionSet, Footprint::Nothing),
        Operation::MemberPublish(_) => (Kind::ClusterMemberAttrSet, Footprint::Nothing),
        Operation::DowngradeSet(_) => (Kind::DowngradeInfoSet, Footprint::Nothing),
        Operation::AuthTokenKeySet(_)
        | Operation::AuthLogout(_)
        | Operation::BackupMark(_)
        | Operation::BackupSeries(_)
        | Operation::BackupReport(_)
        | Operation::BackupPreflight(_)
        | Operation::DigestCheck(_)
        | Operation::DigestReport(_)
        | Operation::FeatureLevelSet(_)
        | Operation::LimitChange(_)
        | Operation::MemberAllow(_)
        | Operation::MemberChange(_)
        | Operation::TimeMark(_)
        | Operation::V2Expire(_)
        | Operation::V2Shift(_) => (Kind::Other, Footprint::Nothing),
    }
}

/// What a command may store for a client. Match it without a default, so that a new variant reaches every rule.
#[derive(Clone, Copy, Debug)]
pub enum Footprint<'a> {
    /// One version of a key.
    Put(&'a PutRequest),
    /// The deletion of keys. It counts for no space, so that a full store can be emptied.
    Deletion,
    /// The writes of one branch of a transaction.
    Txn(&'a TxnRequest),
    /// A change of the v2 tree.
    V2(&'a V2Change),
    /// A new lease.
    Lease,
    /// An addition to the users and roles, about as large as the command.
    Account,
    /// Nothing that counts toward the quota.
    Nothing,
}

impl<'a> Footprint<'a> {
    /// Returns the footprint that [`classify`] gives a command.
    pub fn of(operation: &'a Operation) -> Self {
        classify(operation).1
    }

    /// Returns whether the command is a client's write of keys, as opposed to work on leases or administration.
    pub fn writes_keys(self) -> bool {
        match self {
            Self::Put(_) | Self::Deletion | Self::Txn(_) | Self::V2(_) => true,
            Self::Lease | Self::Account | Self::Nothing => false,
        }
    }
}

macro_rules! kinds {
    ($($kind:ident,)*) => {
        /// A command's label in metrics. If etcd has the same kind, it has etcd's name, because dashboards expect that.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Kind { $($kind,)* }

        impl Kind {
            /// The labels, indexed by `kind as usize`.
            pub const NAMES: &[&str] = &[$(stringify!($kind),)*];
        }
    };
}

kinds! {
    Put,
    DeleteRange,
    Txn,
    Compaction,
    LeaseGrant,
    LeaseRevoke,
    LeaseRenew,
    Alarm,
    ClusterMemberAttrSet,
    ClusterVersionSet,
    AuthEnable,
    AuthDisable,
    AuthUserAdd,
    AuthUserDelete,
    AuthUserChangePassword,
    AuthUserGrantRole,
    AuthUserRevokeRole,
    AuthRoleAdd,
    AuthRoleDelete,
    AuthRoleGrantPermission,
    AuthRoleRevokePermission,
    DowngradeInfoSet,
    Other,
}
