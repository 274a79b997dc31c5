//! Checks that a transaction writes no key twice.
//!
//! A request of 1.5 MB can hold some hundred thousand operations, so comparing them in pairs would be too slow. The
//! check collects the keys in sorted sets, and always merges the smaller set into the larger one (small-to-large
//! merging).

use quorate_net::grpc::failure::DUPLICATE_KEY;
use quorate_net::grpc::status::Status;
use quorate_proto::etcdserverpb::request_op::Request;
use quorate_proto::etcdserverpb::{DeleteRangeRequest, RequestOp};
use quorate_store::kv::range::{KeyRange, RangeEnd};
use quorate_store::kv::union::KeyUnion;
use std::collections::BTreeSet;
use std::mem;

/// The keys that a list of operations puts and deletes, nested transactions included.
#[derive(Default)]
pub(super) struct Writes<'a> {
    puts: BTreeSet<&'a [u8]>,
    /// Single keys are kept apart from ranges, because a set takes them several times as fast as a union.
    deleted_keys: BTreeSet<&'a [u8]>,
    deletes: KeyUnion,
}

/// Returns the range of a deletion as etcd interprets it in this check. A range end of one zero byte is an ordinary key
/// here, lower than all others, and does not mean "to the last key".
fn deleted(delete: &DeleteRangeRequest) -> KeyRange {
    KeyRange { start: delete.key.clone(), end: RangeEnd::Before(delete.range_end.clone()) }
}

impl<'a> Writes<'a> {
    /// Returns whether `nested` puts a key that `self` puts or deletes.
    fn collide(&self, nested: &Self) -> bool {
        !self.puts.is_disjoint(&nested.puts)
            || !self.deleted_keys.is_disjoint(&nested.puts)
            || self.deletes.contains_any(&nested.puts)
    }

    /// Adds the puts and deletions of `other` to `self`.
    fn join(&mut self, other: Self) {
        for (own, mut added) in [(&mut self.puts, other.puts), (&mut self.deleted_keys, other.deleted_keys)] {
            if added.len() > own.len() {
                mem::swap(own, &mut added);
            }
            own.extend(added);
        }
        self.deletes.join(other.deletes);
    }
}

/// Refuses operations that put a key twice, or both put and delete it. Otherwise returns the keys that they write.
///
/// The two branches of a nested transaction may write the same key, because only one of them runs.
pub(super) fn check_writes(operations: &[RequestOp]) -> Result<Writes<'_>, Status> {
    let mut writes = Writes::default();
    for operation in operations {
        if let Some(Request::RequestDeleteRange(delete)) = &operation.request {
            if delete.range_end.is_empty() {
                writes.deleted_keys.insert(&delete.key);
            } else {
                writes.deletes.add(deleted(delete));
            }
        }
    }

    // Check both branches of a nested transaction before adding either, so that they cannot collide with each other.
    for operation in operations {
        if let Some(Request::RequestTxn(txn)) = &operation.request {
            let branches = [check_writes(&txn.success)?, check_writes(&txn.failure)?];
            if branches.iter().any(|branch| writes.collide(branch)) {
                return Err(DUPLICATE_KEY);
            }
            branches.into_iter().for_each(|branch| writes.join(branch));
        }
    }

    // This list's own puts come last, so that they are checked against all deletions and all nested puts.
    for operation in operations {
        if let Some(Request::RequestPut(put)) = &operation.request
            && (writes.deleted_keys.contains(&put.key[..])
                || writes.deletes.contains(&put.key)
                || !writes.puts.insert(&put.key))
        {
            return Err(DUPLICATE_KEY);
        }
    }
    Ok(writes)
}
