//! Judges a write by its keys and values: how far it may exceed a quota, and whether it may take a lock.
//!
//! The command carries the [`Verdict`] into the log, so these rules may change with any release. A key that the user may not read
//! counts as new, so that a refusal reveals nothing about it.

use super::Authorized;
use quorate_kubernetes::keys::{COMPACTOR_KEY, is_leased};
use quorate_proto::etcdserverpb::request_op::Request;
use quorate_proto::etcdserverpb::{PutRequest, TxnRequest};
use quorate_proto::quoratepb::command::Operation;
use quorate_proto::quoratepb::{Rank, Verdict};
use quorate_store::kv::lock_queue::is_queue_key;
use quorate_store::meta::feature_level::FeatureLevel;
use quorate_store::meta::rank::Ceiling;

/// A renewal changes a timestamp, and so makes a value at most this many bytes longer.
const RENEWAL_BYTES_MAX: u64 = 64;
/// The same for any other maintenance write.
const UPDATE_BYTES_MAX: u64 = 256;
/// The size of a small key with its value.
const SMALL_BYTES_MAX: u64 = 64;
/// The same for a key that is deleted when its lease ends.
const LEASED_BYTES_MAX: u64 = 768;
/// The most versions of the compactor's key that are admitted beyond the reserve. Each compaction leaves two.
const COMPACTOR_VERSIONS_MAX: usize = 1_024;

impl Authorized {
    /// Returns `None` for an operation that puts no keys, and while a member may run a release that would ignore the verdict.
    pub(super) fn verdict(&self, operation: &Operation) -> Option<Verdict> {
        let reader = self.reader();
        let has_puts = matches!(operation, Operation::Put(_) | Operation::Txn(_));
        (has_puts && reader.cluster().feature_level() >= FeatureLevel::V0_9).then(|| Verdict {
            rank: lowest(operation, &|put| reader.space().has_quota(&put.key).then(|| self.rank(put)))
                .unwrap_or(Rank::Growth) as i32,
            takes_no_lock: lowest(operation, &|put| (put.lease != 0).then(|| !may_take_lock(put))).unwrap_or(false),
        })
    }

    /// Returns how far an operation may fill the store.
    pub(super) fn ceiling(&self, operation: &Operation) -> Ceiling {
        let of_put = |put: &PutRequest| {
            let precedes_compaction = put.key == COMPACTOR_KEY
                && !put.ignore_value
                && bytes(put) <= SMALL_BYTES_MAX
                && self.may_read(COMPACTOR_KEY)
                && self.reader().space().versions_of(COMPACTOR_KEY) < COMPACTOR_VERSIONS_MAX;
            Some(if precedes_compaction { Ceiling::Unlimited } else { Ceiling::of(self.rank(put)) })
        };
        match operation {
            Operation::Put(_) | Operation::Txn(_) => lowest(operation, &of_put).unwrap_or(Ceiling::Unlimited),
            Operation::LeaseGrant(_) => Ceiling::Reserve,
            _ => Ceiling::Quota,
        }
    }

    fn rank(&self, put: &PutRequest) -> Rank {
        rank(put, self.reader().space().bytes_of(&put.key).filter(|_| self.may_read(&put.key)))
    }
}

/// Returns whether a put in a transaction may take a lock.
pub fn may_take_lock(put: &PutRequest) -> bool {
    put.lease != 0 && (!is_leased(&put.key, &put.value) || is_queue_key(&put.key, put.lease))
}

fn bytes(put: &PutRequest) -> u64 {
    (put.key.len() + put.value.len()) as u64
}

/// `old_bytes` is the size of the key with its value, or `None` for a new key.
fn rank(put: &PutRequest, old_bytes: Option<u64>) -> Rank {
    let by_size = match old_bytes {
        None if bytes(put) <= if put.lease == 0 { SMALL_BYTES_MAX } else { LEASED_BYTES_MAX } => Rank::SmallKey,
        Some(old) if bytes(put) <= old + RENEWAL_BYTES_MAX => Rank::Renewal,
        Some(old) if bytes(put) <= old + UPDATE_BYTES_MAX => Rank::Update,
        _ => Rank::Growth,
    };
    by_size.max(quorate_kubernetes::rank(&put.key, &put.value, old_bytes))
}

/// Returns the lowest grade of an operation's puts, in all branches.
fn lowest<T: Ord>(operation: &Operation, grade: &impl Fn(&PutRequest) -> Option<T>) -> Option<T> {
    match operation {
        Operation::Put(put) => grade(put),
        Operation::Txn(txn) => lowest_in(txn, grade),
        _ => None,
    }
}

fn lowest_in<T: Ord>(txn: &TxnRequest, grade: &impl Fn(&PutRequest) -> Option<T>) -> Option<T> {
    let grades = txn.success.iter().chain(&txn.failure).filter_map(|operation| match operation.request.as_ref()? {
        Request::RequestPut(put) => grade(put),
        Request::RequestTxn(nested) => lowest_in(nested, grade),
        Request::RequestRange(_) | Request::RequestDeleteRange(_) => None,
    });
    grades.min()
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_proto::etcdserverpb::RequestOp;

    fn put(bytes: usize, lease: i64) -> PutRequest {
        PutRequest { key: "k".into(), value: vec![b'x'; bytes - 1].into(), lease, ..Default::default() }
    }

    #[test]
    fn heartbeats_markers_and_leader_keys_rank_above_growth() {
        let updates = [10, 664, 665, 856, 857].map(|bytes| rank(&put(bytes, 0), Some(600)));
        assert_eq!(updates, [Rank::Renewal, Rank::Renewal, Rank::Update, Rank::Update, Rank::Growth]);
        let created = [(64, 0), (65, 0), (768, 7), (769, 7)].map(|(bytes, lease)| rank(&put(bytes, lease), None));
        assert_eq!(created, [Rank::SmallKey, Rank::Growth, Rank::SmallKey, Rank::Growth]);
    }

    #[test]
    fn a_transaction_ranks_as_its_least_important_put() {
        let branch = |request| vec![RequestOp { request: Some(request) }];
        let txn = |bytes| TxnRequest { success: branch(Request::RequestPut(put(bytes, 0))), ..Default::default() };
        let ranks = [10, 100].map(|bytes| {
            let outer = TxnRequest { failure: branch(Request::RequestTxn(txn(bytes))), ..txn(10) };
            lowest_in(&outer, &|put| Some(rank(put, None)))
        });
        assert_eq!(ranks, [Some(Rank::SmallKey), Some(Rank::Growth)]);
    }
}
