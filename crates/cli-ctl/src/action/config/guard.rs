//! The transactions of `config apply`, which write only if the configuration has not changed since it was read.
//!
//! The complete guard compares every key of the plan. With `--prune`, it also requires that each gap between two keys is
//! empty or holds only keys with leases, so locks never disturb it. A list of comparisons can express neither this "or"
//! nor more than `--max-txn-ops` conditions. Each condition is therefore a nested transaction.
//!
//! If the complete guard does not fit into a request, one comparison covers the whole range. That comparison notices every
//! write but no deletion, so the caller must read the keys again afterwards.

use std::collections::BTreeSet;

use bytes::Bytes;
use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use quorate_proto::mvccpb::KeyValue;

use crate::action::change::{Change, transaction};
use crate::action::nested::{FAN_OUT, OPERATIONS_MAX, abort, conditions, group, nest, or_else};

/// The most keys for which the complete guard is built. This bounds its memory.
const KEYS_MAX: usize = 32_768;

/// The state of the store that a plan depends on.
#[derive(Default)]
pub(super) struct Guard {
    /// The first key and the end of a range that holds all keys of the plan.
    pub(super) range: (Bytes, Bytes),
    /// The revision at which the keys were read.
    pub(super) revision: i64,
    /// The settings that already have their wanted value.
    pub(super) unchanged: Vec<KeyValue>,
    /// With `--prune`, the keys of the source and all stored keys without a lease. The gaps lie between them.
    pub(super) boundaries: BTreeSet<Bytes>,
}

impl Guard {
    /// Returns the transactions that notice every change of the configuration, in the order in which to try them. There are
    /// none if there are too many keys.
    pub(super) fn complete(&self, changes: &[Change]) -> Vec<pb::TxnRequest> {
        let count = changes.len() + self.unchanged.len();
        if count.max(self.boundaries.len()) > KEYS_MAX {
            return Vec::new();
        }

        let changed = changes.iter().map(|change| (&change.key, change.revision));
        let unchanged = self.unchanged.iter().map(|kv| (&kv.key, kv.mod_revision));
        let keys: Vec<_> = changed.chain(unchanged).map(key_is_unmodified).collect();
        let mut conditions = conditions(&keys, &self.range.0);
        conditions.extend(self.gaps().map(|(first, end)| self.no_configuration(&first, &end)));

        let conditions = group(nest(conditions));
        let guarded = |mut success: Vec<pb::RequestOp>| {
            success.push(conditions.clone());
            pb::TxnRequest { success, ..Default::default() }
        };

        // Nested writes leave more room for the conditions, but the cache of etcd's gRPC proxy does not notice them. A very
        // large change stays flat, so that the server's limit applies to it.
        let writes = transaction(changes).success;
        let nested = (FAN_OUT + 1..=OPERATIONS_MAX).contains(&writes.len()).then(|| nest(writes.clone()));
        std::iter::once(writes).chain(nested).map(guarded).collect()
    }

    /// Returns the transaction that fails if any key in the range was written, even one with a lease.
    pub(super) fn over_range(&self, changes: &[Change]) -> pb::TxnRequest {
        let (first, end) = &self.range;
        let unmodified = compare(first, end, CompareResult::Less, self.revision + 1);
        let existing = changes.iter().filter(|change| change.revision != 0);
        let keys = existing.map(|change| key_is_unmodified((&change.key, change.revision)));
        let compare = std::iter::once(unmodified).chain(keys).take(OPERATIONS_MAX).collect();
        pb::TxnRequest { compare, ..transaction(changes) }
    }

    /// Returns the ranges before, between and after the boundaries. Without boundaries, there are none.
    fn gaps(&self) -> impl Iterator<Item = (Bytes, Bytes)> {
        let after = self.boundaries.iter().map(|boundary| Bytes::from([boundary, &b"\0"[..]].concat()));
        let firsts = std::iter::once(self.range.0.clone()).chain(after);
        let ends = self.boundaries.iter().chain(self.boundaries.last().map(|_| &self.range.1)).cloned();
        firsts.zip(ends).filter(|(first, end)| first != end)
    }

    /// Returns the condition that a range is empty, or that all of its keys have leases.
    fn no_configuration(&self, first: &Bytes, end: &Bytes) -> pb::RequestOp {
        // The server compares an empty range as one key whose revisions and lease are 0.
        let empty = compare(first, end, CompareResult::Equal, 0);
        let leased = pb::Compare {
            result: CompareResult::NotEqual.into(),
            target: CompareTarget::Lease.into(),
            target_union: Some(TargetUnion::Lease(0)),
            ..empty.clone()
        };
        or_else(vec![empty], or_else(vec![leased], abort(&self.range.0)))
    }
}

fn key_is_unmodified((key, revision): (&Bytes, i64)) -> pb::Compare {
    compare(key, &Bytes::new(), CompareResult::Equal, revision)
}

fn compare(key: &Bytes, end: &Bytes, result: CompareResult, revision: i64) -> pb::Compare {
    pb::Compare {
        result: result.into(),
        target: CompareTarget::Mod.into(),
        key: key.clone(),
        range_end: end.clone(),
        target_union: Some(TargetUnion::ModRevision(revision)),
    }
}
