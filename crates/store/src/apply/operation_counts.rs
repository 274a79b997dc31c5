//! Counts the commands of a log entry by kind, for metrics.

use crate::meta::command::{Kind, classify};
use quorate_proto::quoratepb::command::Operation;

/// The numbers of successful and failed commands of each kind.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct OperationCounts {
    succeeded: [u32; Kind::NAMES.len()],
    failed: [u32; Kind::NAMES.len()],
}

impl OperationCounts {
    /// Number of kinds of commands, such as `Put` or `Txn`, that are counted separately.
    pub const KINDS: usize = Kind::NAMES.len();

    pub(crate) fn count(&mut self, operation: Option<&Operation>, succeeded: bool) {
        let counts = if succeeded { &mut self.succeeded } else { &mut self.failed };
        let kind = operation.map_or(Kind::Other, |operation| classify(operation).0);
        counts[kind as usize] += 1;
    }

    /// Returns the number of successful compactions.
    pub fn compactions(&self) -> u32 {
        self.succeeded[Kind::Compaction as usize]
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
            .map(|kind| (kind, Kind::NAMES[kind], self.succeeded[kind], self.failed[kind]))
            .filter(|(_, _, succeeded, failed)| succeeded + failed > 0)
    }

    /// Returns the name of a kind. `kind` must be less than [`Self::KINDS`].
    pub fn name(kind: usize) -> &'static str {
        Kind::NAMES[kind]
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
            [(0, "Put", 2, 0), (3, "Compaction", 0, 1), (Kind::Other as usize, "Other", 1, 0)]
        );
        assert_eq!(OperationCounts::name(Kind::Other as usize), "Other");
        let last = Operation::AuthRoleRevokePermission(AuthRoleRevokePermissionRequest::default());
        let mut counts = OperationCounts::default();
        counts.count(Some(&last), true);
        assert_eq!(counts.occurring().collect::<Vec<_>>(), [(20, "AuthRoleRevokePermission", 1, 0)]);
    }
}
