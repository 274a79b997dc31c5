//! Trees of transactions, which hold more conditions and writes than `--max-txn-ops` allows in one list.
//!
//! A condition in such a tree reads at a future revision if it fails. The server checks for such a read before it writes, and
//! rejects the whole request.

use bytes::Bytes;
use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::request_op::Request;

/// The default of `--max-txn-ops`.
pub(super) const OPERATIONS_MAX: usize = 128;
/// The most entries of a nested transaction. The server adds up the longest lists of a transaction and of those around
/// it, and applies `--max-txn-ops` to that sum, so a tree of short lists holds far more than one long list.
pub(super) const FAN_OUT: usize = 16;

/// Returns operations that reject the request unless all comparisons hold. The user must be allowed to read `readable`.
pub(super) fn conditions(compare: &[pb::Compare], readable: &Bytes) -> Vec<pb::RequestOp> {
    compare.chunks(FAN_OUT).map(|some| or_else(some.to_vec(), abort(readable))).collect()
}

/// Returns the read that makes the server reject the request.
pub(super) fn abort(readable: &Bytes) -> pb::RequestOp {
    let read = pb::RangeRequest { key: readable.clone(), revision: i64::MAX, ..Default::default() };
    pb::RequestOp { request: Some(Request::RequestRange(read)) }
}

/// Groups operations into a tree of transactions, until at most [`FAN_OUT`] are left at its top.
pub(super) fn nest(mut operations: Vec<pb::RequestOp>) -> Vec<pb::RequestOp> {
    while operations.len() > FAN_OUT {
        operations = operations.chunks(FAN_OUT).map(|some| group(some.to_vec())).collect();
    }
    operations
}

pub(super) fn group(success: Vec<pb::RequestOp>) -> pb::RequestOp {
    pb::RequestOp { request: Some(Request::RequestTxn(pb::TxnRequest { success, ..Default::default() })) }
}

/// Returns a transaction that runs an operation unless all comparisons hold.
pub(super) fn or_else(compare: Vec<pb::Compare>, operation: pb::RequestOp) -> pb::RequestOp {
    let request = pb::TxnRequest { compare, failure: vec![operation], ..Default::default() };
    pb::RequestOp { request: Some(Request::RequestTxn(request)) }
}
