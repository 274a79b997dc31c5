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
    deletes: KeyUnion,
}

/// Returns the range of a deletion as etcd interprets it in this check. A range end of one zero byte is an ordinary key
/// here, lower than all others, and does not mean "to the last key".
fn deleted(delete: &DeleteRangeRequest) -> KeyRange {
    let end = if delete.range_end.is_empty() { RangeEnd::Single } else { RangeEnd::Before(delete.range_end.clone()) };
    KeyRange { start: delete.key.clone(), end }
}

impl<'a> Writes<'a> {
    /// Returns whether `nested` puts a key that `self` puts or deletes.
    fn collide(&self, nested: &Self) -> bool {
        let (fewer, more) = if nested.puts.len() < self.puts.len() { (nested, self) } else { (self, nested) };
        fewer.puts.iter().any(|key| more.puts.contains(key)) || self.deletes.contains_any(&nested.puts)
    }

    /// Adds the puts and deletions of `other` to `self`.
    fn join(&mut self, mut other: Self) {
        if other.puts.len() > self.puts.len() {
            mem::swap(&mut self.puts, &mut other.puts);
        }
        self.puts.extend(other.puts);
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
            writes.deletes.add(deleted(delete));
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
            && (writes.deletes.contains(&put.key) || !writes.puts.insert(&put.key))
        {
            return Err(DUPLICATE_KEY);
        }
    }
    Ok(writes)
}
