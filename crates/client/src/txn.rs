//! The parts of transactions that many recipes use, and the keys in their answers.
//!
//! [`crate::store`] sends the transactions.

use etcd_client::{Compare, CompareOp, GetOptions, KeyValue, SortOrder, SortTarget, TxnOp, TxnOpResponse, TxnResponse};

/// Holds while the key that this revision created exists.
pub(crate) fn created_at(key: impl Into<Vec<u8>>, revision: i64) -> Compare {
    Compare::create_revision(key, CompareOp::Equal, revision)
}

/// Holds while the key does not exist.
pub(crate) fn absent(key: impl Into<Vec<u8>>) -> Compare {
    created_at(key, 0)
}

/// Gives the key this value; none deletes it.
pub(crate) fn set((key, value): (impl Into<Vec<u8>>, Option<Vec<u8>>)) -> TxnOp {
    match value {
        Some(value) => TxnOp::put(key, value, None),
        None => TxnOp::delete(key, None),
    }
}

/// Reads the keys under a prefix without their values, in the order of their creation or against it.
pub(crate) fn by_creation(order: SortOrder) -> GetOptions {
    GetOptions::new().with_prefix().with_keys_only().with_sort(SortTarget::Create, order)
}

/// The keys that an operation found; `None` if it was no read.
pub(crate) fn found(answer: TxnOpResponse) -> Option<Vec<KeyValue>> {
    match answer {
        TxnOpResponse::Get(mut got) => Some(got.take_kvs()),
        _ => None,
    }
}

/// Returns the keys that a transaction's first operation found.
pub(crate) fn found_first(response: &TxnResponse) -> Option<Vec<KeyValue>> {
    response.op_responses().into_iter().next().and_then(found)
}
