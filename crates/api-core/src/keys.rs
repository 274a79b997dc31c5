//! Extracts the keys from a request (an `AuthAction`). They are matched against rate limits on key prefixes, and counted in
//! the statistics of the busiest keys.

use bytes::Bytes;
use quorate_proto::etcdserverpb::request_op::Request;
use quorate_proto::etcdserverpb::{RequestOp, TxnRequest};
use quorate_store::auth::AuthAction;

/// A predicate on a key range, given as `key` and `range_end`. An empty `range_end` means the single key.
type Test<'a> = dyn FnMut(&[u8], &[u8]) -> bool + 'a;

/// Returns whether `test` returns true for any key or range that the request names. For a transaction, this covers the
/// comparisons and both branches.
pub(super) fn any(action: AuthAction<'_>, test: &mut Test<'_>) -> bool {
    match action {
        AuthAction::Range(range) => test(&range.key, &range.range_end),
        AuthAction::Put(put) => test(&put.key, b""),
        AuthAction::DeleteRange(delete) => test(&delete.key, &delete.range_end),
        AuthAction::Txn(txn) => any_of_txn(txn, test),
        AuthAction::Watch { key, range_end } | AuthAction::Inspect { key, range_end } => test(key, range_end),
        AuthAction::LockOrCampaign { name, .. } | AuthAction::Observe(name) => test(&[name, b"/"].concat(), b""),
        AuthAction::Unlock(key) | AuthAction::Resign(key) | AuthAction::Proclaim { key, .. } => test(key, b""),
        _ => false,
    }
}

fn any_of_txn(txn: &TxnRequest, test: &mut Test<'_>) -> bool {
    let mut operations = txn.success.iter().chain(&txn.failure).filter_map(|operation| operation.request.as_ref());
    let in_operations = operations.any(|operation| match operation {
        Request::RequestRange(range) => any(AuthAction::Range(range), test),
        Request::RequestPut(put) => any(AuthAction::Put(put), test),
        Request::RequestDeleteRange(delete) => any(AuthAction::DeleteRange(delete), test),
        Request::RequestTxn(nested) => any_of_txn(nested, test),
    });
    in_operations || txn.compare.iter().any(|compare| test(&compare.key, &compare.range_end))
}

/// Returns the first key that a request names, for the statistics of the busiest keys. The key of a `Range` or a `Put`
/// is returned whole, because cloning its `Bytes` is cheap. Any other key is copied, and cut to `bytes_max`.
pub(super) fn first(action: AuthAction<'_>, bytes_max: usize) -> Option<Bytes> {
    match action {
        AuthAction::Range(range) => Some(range.key.clone()),
        AuthAction::Put(put) => Some(put.key.clone()),
        _ => {
            let mut first = None;
            any(action, &mut |key, _| {
                first = Some(Bytes::copy_from_slice(&key[..key.len().min(bytes_max)]));
                true
            });
            first
        }
    }
}

/// Returns the key that a request deletes, if the request has a form that clients use to release a lock or a
/// leadership. These forms are Unlock, Resign, the deletion of a single key, and a transaction that only compares one
/// key and then deletes it.
pub(super) fn released(action: AuthAction<'_>) -> Option<&[u8]> {
    match action {
        AuthAction::Unlock(key) | AuthAction::Resign(key) => Some(key),
        AuthAction::DeleteRange(delete) if delete.range_end.is_empty() => Some(&delete.key),
        AuthAction::Txn(TxnRequest { compare, success, failure }) => match (&compare[..], &success[..], &failure[..]) {
            ([guard], [RequestOp { request: Some(Request::RequestDeleteRange(delete)) }], []) => {
                released(AuthAction::DeleteRange(delete)).filter(|key| guard.key == key && guard.range_end.is_empty())
            }
            _ => None,
        },
        _ => None,
    }
}

/// Returns whether the range from `key` to `range_end` can contain a key that starts with `prefix`. An empty
/// `range_end` means the single key.
pub(super) fn overlaps(key: &[u8], range_end: &[u8], prefix: &[u8]) -> bool {
    key.starts_with(prefix) || (key < prefix && (range_end == [0] || range_end > prefix))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_range_overlaps_a_prefix_only_if_it_can_hold_one_of_its_keys() {
        let overlaps = |key: &str, end: &str| overlaps(key.as_bytes(), end.as_bytes(), b"m/");
        assert!(
            overlaps("m/", "")
                && overlaps("m/a", "z")
                && overlaps("a", "z")
                && overlaps("", "\0")
                && overlaps("a", "m/\0")
        );
        assert!(!overlaps("a", "") && !overlaps("a", "m/") && !overlaps("m0", "\0") && !overlaps("m", ""));
    }
}
