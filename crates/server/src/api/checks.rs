//! What makes a key-value request well-formed: etcd's checks, in etcd's order. Nothing here looks at the store.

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

/// A range: its key, and known sort options.
pub(super) fn check_range(request: &RangeRequest) -> Result<(), Status> {
    if request.key.is_empty() {
        return Err(KEY_NOT_PROVIDED);
    }
    if SortOrder::try_from(request.sort_order).is_err() || SortTarget::try_from(request.sort_target).is_err() {
        return Err(INVALID_SORT_OPTION);
    }
    Ok(())
}

/// A put: its key, and nothing given that is to be left as it is.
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

/// A deletion: its key.
pub(super) fn check_delete(request: &DeleteRangeRequest) -> Result<(), Status> {
    if request.key.is_empty() { Err(KEY_NOT_PROVIDED) } else { Ok(()) }
}

/// A transaction: no more operations than `operations_max` (a nested one has what the longest list around it left over),
/// every operation in order, and no key written twice by what may run together.
pub(super) fn check_txn(request: &TxnRequest, operations_max: usize) -> Result<(), Status> {
    check_operations(request, operations_max)?;
    check_writes(&request.success)?;
    check_writes(&request.failure)?;
    Ok(())
}

fn check_operations(request: &TxnRequest, operations_max: usize) -> Result<(), Status> {
    let operations = request.compare.len().max(request.success.len()).max(request.failure.len());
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

/// Whether any range, put or deletion of a transaction passes `test`, in either branch and however deep it is nested.
fn any_operation(request: &TxnRequest, test: fn(&Request) -> bool) -> bool {
    request.success.iter().chain(&request.failure).any(|operation| match &operation.request {
        Some(Request::RequestTxn(txn)) => any_operation(txn, test),
        other => other.as_ref().is_some_and(test),
    })
}

/// Whether a transaction can change anything: one that can't is a read.
pub(super) fn writes_nothing(request: &TxnRequest) -> bool {
    !any_operation(request, |operation| matches!(operation, Request::RequestPut(_) | Request::RequestDeleteRange(_)))
}

/// Whether a transaction that writes nothing is content with this member's own copy: it has ranges, and all of them are
/// serializable.
pub(super) fn reads_own_copy(request: &TxnRequest) -> bool {
    any_operation(request, |operation| matches!(operation, Request::RequestRange(_)))
        && !any_operation(request, |operation| matches!(operation, Request::RequestRange(range) if !range.serializable))
}

/// Bytes of a command around its operation: its id, the operation's tag.
const COMMAND_BYTES: usize = 9 + 1;

/// Refuses an operation whose command would be larger than `request_bytes_max`. `received_bytes` is what arrived of it,
/// never less than its own encoding, and saves measuring where it is small.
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
