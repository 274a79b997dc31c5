//! Counts the commands of a log entry by kind, for metrics.
//!
//! Each kind's name becomes a metric label. If etcd has the same kind, we use etcd's name, because dashboards expect
//! it.

use quorate_proto::etcdserverpb::alarm_request::AlarmAction;
use quorate_proto::quoratepb::command::Operation;

/// A kind of command: its name in metrics, and a function that checks whether an operation is of that kind.
type Kind = (&'static str, fn(&Operation) -> bool);

/// All kinds of commands. An index into this array identifies a kind. `OperationCounts::count` takes the first kind
/// that matches, so the most frequent kinds come first.
const ALL: [Kind; 23] = [
    ("Put", |operation| matches!(operation, Operation::Put(_))),
    ("DeleteRange", |operation| matches!(operation, Operation::DeleteRange(_))),
    ("Txn", |operation| matches!(operation, Operation::Txn(_))),
    ("Compaction", |operation| matches!(operation, Operation::Compact(_))),
    ("LeaseGrant", |operation| matches!(operation, Operation::LeaseGrant(_))),
    ("LeaseRevoke", |operation| matches!(operation, Operation::LeaseRevoke(_) | Operation::LeaseExpire(_))),
    ("LeaseRenew", |operation| matches!(operation, Operation::LeaseRenew(_))),
    // A command that only lists the alarms counts as `Other`, not as `Alarm`. Members propose such a command as a
    // no-op, for example in health checks.
    ("Alarm", |operation| matches!(operation, Operation::Alarm(alarm) if alarm.action() != AlarmAction::Get)),
    ("ClusterMemberAttrSet", |operation| matches!(operation, Operation::MemberPublish(_))),
    ("ClusterVersionSet", |operation| matches!(operation, Operation::ClusterVersionSet(_))),
    ("AuthEnable", |operation| matches!(operation, Operation::AuthEnable(_))),
    ("AuthDisable", |operation| matches!(operation, Operation::AuthDisable(_))),
    ("AuthUserAdd", |operation| matches!(operation, Operation::AuthUserAdd(_))),
    ("AuthUserDelete", |operation| matches!(operation, Operation::AuthUserDelete(_))),
    ("AuthUserChangePassword", |operation| matches!(operation, Operation::AuthUserChangePassword(_))),
    ("AuthUserGrantRole", |operation| matches!(operation, Operation::AuthUserGrantRole(_))),
    ("AuthUserRevokeRole", |operation| matches!(operation, Operation::AuthUserRevokeRole(_))),
    ("AuthRoleAdd", |operation| matches!(operation, Operation::AuthRoleAdd(_))),
    ("AuthRoleDelete", |operation| matches!(operation, Operation::AuthRoleDelete(_))),
    ("AuthRoleGrantPermission", |operation| matches!(operation, Operation::AuthRoleGrantPermission(_))),
    ("AuthRoleRevokePermission", |operation| matches!(operation, Operation::AuthRoleRevokePermission(_))),
    ("DowngradeInfoSet", |operation| matches!(operation, Operation::DowngradeSet(_))),
    // All operations without a label of their own.
    ("Other", |_| true),
];
const COMPACTION: usize = 3;
const OTHER: usize = ALL.len() - 1;

/// The numbers of successful and failed commands of each kind.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct OperationCounts {
    succeeded: [u32; ALL.len()],
    failed: [u32; ALL.len()],
}

impl OperationCounts {
    /// Number of kinds of commands, such as `Put` or `Txn`, that are counted separately.
    pub const KINDS: usize = ALL.len();

    pub(crate) fn count(&mut self, operation: Option<&Operation>, succeeded: bool) {
        let counts = if succeeded { &mut self.succeeded } else { &mut self.failed };
        let kind = operation.and_then(|operation| ALL.iter().position(|(_, is_of_kind)| is_of_kind(operation)));
        counts[kind.unwrap_or(OTHER)] += 1;
    }

    /// Returns the number of successful compactions.
    pub fn compactions(&self) -> u32 {
        self.succeeded[COMPACTION]
    }

    /// Adds the counts in `other` to these counts.
    pub fn add(&mut self, other: &Self) {
        for kind in 0..Self::KINDS {
            self.succeeded[kind] += other.succeeded[kind];
            self.failed[kind] += other.failed[kind];
        }
    }

    /// Returns the number of all commands.
    pub fn total(&self) -> u32 {
        self.succeeded.iter().chain(&self.failed).sum()
    }

    /// Returns a tuple for each kind that occurred: its index, its name, and its numbers of successes and failures.
    pub fn occurring(&self) -> impl Iterator<Item = (usize, &'static str, u32, u32)> + '_ {
        (0..Self::KINDS)
            .map(|kind| (kind, ALL[kind].0, self.succeeded[kind], self.failed[kind]))
            .filter(|(_, _, succeeded, failed)| succeeded + failed > 0)
    }

    /// Returns the name of a kind. `kind` must be less than [`Self::KINDS`].
    pub fn name(kind: usize) -> &'static str {
        ALL[kind].0
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_proto::etcdserverpb::{AuthRoleRevokePermissionRequest, CompactionRequest, PutRequest};

    #[test]
    fn kinds_are_counted_apart() {
        let put = Operation::Put(PutRequest::default());
        let compact = Operation::Compact(CompactionRequest::default());
        let mut counts = OperationCounts::default();
        counts.count(Some(&put), true);
        counts.count(Some(&put), true);
        counts.count(Some(&compact), false);
        counts.count(None, true);
        let mut twice = counts;
        twice.add(&counts);
        assert_eq!((counts.total(), twice.total(), counts.compactions()), (4, 8, 0));
        assert_eq!(
            counts.occurring().collect::<Vec<_>>(),
            [(0, "Put", 2, 0), (3, "Compaction", 0, 1), (OTHER, "Other", 1, 0)]
        );
        assert_eq!(OperationCounts::name(OTHER), "Other");
        let last = Operation::AuthRoleRevokePermission(AuthRoleRevokePermissionRequest::default());
        let mut counts = OperationCounts::default();
        counts.count(Some(&last), true);
        assert_eq!(counts.occurring().collect::<Vec<_>>(), [(20, "AuthRoleRevokePermission", 1, 0)]);
    }
}
