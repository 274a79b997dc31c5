//! The feature level: what every member of the cluster understands, and the level that each command needs.
//!
//! Releases up to 0.2.0 skip a command that they do not know and report success, so nothing new may enter the log while one of
//! them is a member. Invariant: the cluster's level never falls, and no member is below it.

use quorate_proto::quoratepb::command::Operation;

/// A set of commands, messages and formats. Each level includes the lower ones.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct FeatureLevel(pub u32);

impl FeatureLevel {
    /// Releases 0.1.0 and 0.2.0, which publish no level.
    pub const BASE: Self = Self(0);
    /// Release 0.3.0: renewals without the log, the clock of the v2 tree, allowances of writes, members that rejoin,
    /// limits, records with authors, checkpoints of version 2, compressed segments, and index files.
    pub const V0_3: Self = Self(3);
    /// Release 0.4.0: the id of a timeline, the leases that a recovery has frozen, backup marks that follow the digest,
    /// a follower's reads without a round of heartbeats, and replicas.
    pub const V0_4: Self = Self(4);
    /// Release 0.5.0: snapshots in which compressed segments travel as they are stored.
    pub const V0_5: Self = Self(5);
    /// Release 0.8.0: the names of removed members, the revision that a restored cluster raises at its first start, and
    /// limits that suspend a permanent one.
    pub const V0_8: Self = Self(6);
    /// The highest level that this release understands.
    pub const NEWEST: Self = Self::V0_8;

    /// The level from which on a command may be proposed.
    pub fn of(operation: &Operation) -> Self {
        match operation {
            // Release 0.2.0 knows backup series, but cannot be told from 0.1.0 by its level.
            Operation::BackupSeries(_) => Self::V0_3,
            Operation::BackupPreflight(_) | Operation::BackupReport(_) | Operation::V2Shift(_) => Self::V0_3,
            Operation::LimitChange(_) => Self::V0_3,
            Operation::MemberAllow(_) => Self::V0_8,
            Operation::MemberChange(change) if change.member.as_ref().is_some_and(|member| member.is_replica) => {
                Self::V0_4
            }
            Operation::MemberChange(change) if change.rejoins => Self::V0_3,
            // Release 0.1.0 skips these two, and nothing is lost: each mark is followed by another.
            Operation::TimeMark(_) | Operation::BackupMark(_) => Self::BASE,
            // The leader proposes it only after every member has published the level.
            Operation::FeatureLevelSet(_) => Self::BASE,
            Operation::Put(_)
            | Operation::DeleteRange(_)
            | Operation::Txn(_)
            | Operation::Compact(_)
            | Operation::LeaseGrant(_)
            | Operation::LeaseRevoke(_)
            | Operation::LeaseRenew(_)
            | Operation::LeaseExpire(_)
            | Operation::Alarm(_)
            | Operation::MemberPublish(_)
            | Operation::ClusterVersionSet(_)
            | Operation::DowngradeSet(_)
            | Operation::AuthEnable(_)
            | Operation::AuthDisable(_)
            | Operation::AuthUserAdd(_)
            | Operation::AuthUserDelete(_)
            | Operation::AuthUserChangePassword(_)
            | Operation::AuthUserGrantRole(_)
            | Operation::AuthUserRevokeRole(_)
            | Operation::AuthRoleAdd(_)
            | Operation::AuthRoleDelete(_)
            | Operation::AuthRoleGrantPermission(_)
            | Operation::AuthRoleRevokePermission(_)
            | Operation::AuthTokenKeySet(_)
            | Operation::MemberChange(_)
            | Operation::V2Change(_)
            | Operation::V2Expire(_)
            | Operation::DigestCheck(_)
            | Operation::DigestReport(_) => Self::BASE,
        }
    }

    /// What a user must do to get this level.
    pub fn requirement(self) -> String {
        let minor = if self >= Self::V0_8 { 8 } else { self.0.max(1) };
        format!("all members must run Quorate 0.{minor} or later")
    }
}
