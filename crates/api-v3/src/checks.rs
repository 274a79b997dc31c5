//! Validates key-value requests with etcd's checks, in etcd's order. No check reads the store.

use prost::Message;
use prost::encoding::encoded_len_varint;
use quorate_net::grpc::failure::{
    INVALID_SORT_OPTION, KEY_NOT_FOUND, KEY_NOT_PROVIDED, LEASE_PROVIDED, REQUEST_TOO_LARGE, TOO_MANY_OPERATIONS,
    VALUE_PROVIDED,
};
use quorate_net::grpc::status::Status;
use quorate_proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use quorate_proto::etcdserverpb::request_op::Request;
use quorate_proto::etcdserverpb::{DeleteRangeRequest, PutRequest, RangeRequest, TxnRequest};
use writes::check_writes;

/// Checks that a range has a key and known sort options.
pub(super) fn check_range(request: &RangeRequest) -> Result<(), Status> {
    if request.key.is_empty() {
        return Err(KEY_NOT_PROVIDED);
    }
    if SortOrder::try_from(request.sort_order).is_err() || SortTarget::try_from(request.sort_target).is_err() {
        return Err(INVALID_SORT_OPTION);
    }
    Ok(())
}

/// Checks that a put has a key, no value with `ignore_value`, and no lease with `ignore_lease`.
pub(super) fn check_put(request: &PutRequest) -> Result<(), Status> {
    if request.key.is_empty() {
        return Err(KEY_NOT_PROVIDED);
    }
    if request.ignore_value && !request.value.is_empty() {
        return Err(VALUE_PROVIDED);
    }
    if request.ignore_lease && request.lease != 0 {
        return Err(LEASE_PROVIDED);
    }
    Ok(())
}

/// Checks that a deletion has a key.
pub(super) fn check_delete(request: &DeleteRangeRequest) -> Result<(), Status> {
    if request.key.is_empty() { Err(KEY_NOT_PROVIDED) } else { Ok(()) }
}

/// Checks that a transaction has at most `operations_max` operations, that each operation is valid, and that operations
/// which can run together do not write the same key.
pub(super) fn check_txn(request: &TxnRequest, operations_max: usize) -> Result<(), Status> {
    check_operations(request, operations_max)?;
    check_writes(&request.success)?;
    check_writes(&request.failure)?;
    Ok(())
}

/// Returns the lowest `--max-txn-ops` that allows a transaction.
pub(super) fn counted_operations(request: &TxnRequest) -> usize {
    let nested = request.success.iter().chain(&request.failure).filter_map(|operation| match &operation.request {
        Some(Request::RequestTxn(txn)) => Some(counted_operations(txn)),
        _ => None,
    });
    longest_list(request) + nested.max().unwrap_or(0)
}

fn longest_list(request: &TxnRequest) -> usize {
    request.compare.len().max(request.success.len()).max(request.failure.len())
}

/// Checks the number of operations and each single operation. The limit for a nested transaction is `operations_max`
/// minus the length of its parent's longest list (comparisons, success or failure).
fn check_operations(request: &TxnRequest, operations_max: usize) -> Result<(), Status> {
    let operations = longest_list(request);
    if operations > operations_max {
        return Err(TOO_MANY_OPERATIONS);
    }
    if request.compare.iter().any(|compare| compare.key.is_empty()) {
        return Err(KEY_NOT_PROVIDED);
    }

    for operation in request.success.iter().chain(&request.failure) {
        match &operation.request {
            Some(Request::RequestRange(range)) => check_range(range)?,
            Some(Request::RequestPut(put)) => check_put(put)?,
            Some(Request::RequestDeleteRange(delete)) => check_delete(delete)?,
            Some(Request::RequestTxn(txn)) => check_operations(txn, operations_max - operations)?,
            None => return Err(KEY_NOT_FOUND),
        }
    }
    Ok(())
}

/// Returns whether any range, put or deletion of a transaction passes `test`, in either branch and at any depth.
fn any_operation(request: &TxnRequest, test: fn(&Request) -> bool) -> bool {
    request.success.iter().chain(&request.failure).any(|operation| match &operation.request {
        Some(Request::RequestTxn(txn)) => any_operation(txn, test),
        other => other.as_ref().is_some_and(test),
    })
}

/// Returns whether a transaction contains no put and no deletion. Such a transaction is served as a read.
pub(super) fn is_read_only_txn(request: &TxnRequest) -> bool {
    !any_operation(request, |operation| matches!(operation, Request::RequestPut(_) | Request::RequestDeleteRange(_)))
}

/// Returns whether a read-only transaction may be served from this member's store without a read barrier. That requires
/// at least one range, and all ranges must be serializable.
pub(super) fn is_serializable(request: &TxnRequest) -> bool {
    any_operation(request, |operation| matches!(operation, Request::RequestRange(_)))
        && !any_operation(request, |operation| matches!(operation, Request::RequestRange(range) if !range.serializable))
}

/// Bytes that a command adds to its operation: the command's id and the operation's tag.
const COMMAND_BYTES: usize = 9 + 1;

/// Refuses an operation whose command would be larger than `request_bytes_max`.
///
/// `received_bytes` is the size of the message as it arrived. It is never less than the encoded size of `request`, so a
/// small message does not have to be measured.
pub(super) fn check_size<M: Message>(
    request: &M,
    received_bytes: usize,
    request_bytes_max: usize,
) -> Result<(), Status> {
    let with_head = |bytes: usize| COMMAND_BYTES + encoded_len_varint(bytes as u64) + bytes;
    if with_head(received_bytes) > request_bytes_max && with_head(request.encoded_len()) > request_bytes_max {
        return Err(REQUEST_TOO_LARGE);
    }
    Ok(())
}

mod writes;

#[cfg(test)]
mod tests;
