//! The cost of a write: the work of applying it, and the bytes that it stores.
//!
//! A transaction of a few kilobytes can read the whole store a thousand times, so its size says little about its cost.
//! The member that receives the request computes the cost from the key index, and puts an allowance (an upper bound on
//! the cost) into the command. Every member computes the cost again when it applies the command. If the data has grown
//! so that the cost exceeds the allowance, all members refuse the command.
//!
//! Work is counted in bytes that are visited or read, plus a fixed amount for each operation and key. Deleting keys
//! counts as no work, for two reasons. Repeating a deletion is cheap, since the keys are already gone. And a large
//! deletion must not be refused as too costly, since it is the way to free a full store.

use crate::apply::txn::fails_comparison;
use crate::kv::range::KeyRange;
use crate::meta::command::Footprint;
use crate::meta::feature_level::FeatureLevel;
use crate::meta::quota::{CHANGE_BYTES, put_bytes};
use crate::mvcc::scan::{Plan, SORT_WORK};
use crate::mvcc::state::{Core, READ_WORK, Source, State, TURN_WORK, key_work, read_work, visible};
use crate::storage::key_index::{Version, Versions};
use bytes::Bytes;
use quorate_proto::etcdserverpb::compare::CompareTarget;
use quorate_proto::etcdserverpb::request_op::Request;
use quorate_proto::etcdserverpb::{Compare, PutRequest, RangeRequest, RequestOp, TxnRequest};
use quorate_proto::quoratepb::command::Operation;
use std::collections::BTreeMap;
use std::ops::{Bound, ControlFlow};

pub use quorate_proto::quoratepb::Cost;

/// Maximum work of one write. Work estimates CPU time, and is counted in bytes processed. Applying a write with this
/// much work takes about a quarter of a second.
pub const WORK_MAX: u64 = 512 << 20;

/// The base cost of each operation or comparison in a transaction, in bytes processed. The cost of the keys that it
/// visits is added to this.
const OPERATION_WORK: u64 = 1 << 10;
/// The factor by which sorting a key or value costs more than visiting it.
const SORT_FACTOR: u64 = 4;
/// The factor by which a put with `ignore_value` costs more than reading the key's old value. Such a put keeps the old
/// value, so it must read that value, verify it and write it again.
const KEEP_FACTOR: u64 = 3;
/// Maximum number of operations and comparisons in a transaction that is proposed without measuring its cost first (see
/// `is_plain`). A larger transaction is always measured.
const PLAIN_OPERATIONS_MAX: usize = 512;

/// Extra work that a write may use beyond its estimate, because other clients may create keys between the estimate and
/// the moment when the write is applied. On the first attempt, a write may use `1.25 * estimate + SPARE_WORK`.
const SPARE_WORK: u64 = 256 << 10;
/// A margin for the bytes that a write stores. Retry `n` may store `SPARE_STORED * 4^n` bytes more than estimated:
/// 4 KiB, 16 KiB, and so on. The first attempt has no such margin.
const SPARE_STORED: u64 = 1 << 10;
/// Maximum number of attempts to propose one write. The apply loop refuses a write that costs more than its estimate
/// plus a margin. The member then proposes the write again with larger margins; see [`allowance`].
pub const ATTEMPTS_MAX: u32 = 6;

/// A callback that keeps a cost estimate from revealing the size of a value that the user may not read. Without it, the
/// user could infer that size by testing which writes are refused.
///
/// Given a key, it returns the size to assume for the key's value, or `None` if the user may read the key.
pub type Hidden<'a> = dyn Fn(&[u8]) -> Option<u64> + 'a;

/// Returns whether an operation's cost depends on the stored data, and not only on the size of the request. Such an
/// operation is measured before it is proposed, and carries an allowance: an upper bound on its cost.
pub fn needs_allowance(operation: &Operation) -> bool {
    match Footprint::of(operation) {
        Footprint::Put(put) => put.ignore_value,
        Footprint::Txn(txn) => !is_plain(txn),
        Footprint::Deletion | Footprint::V2(_) | Footprint::Lease | Footprint::Account | Footprint::Nothing => false,
    }
}

/// Returns whether a transaction's cost can be told from the request alone, without looking at the stored data.
///
/// That holds if the transaction has at most `PLAIN_OPERATIONS_MAX` operations and comparisons, each read and each
/// comparison names a single key, no comparison tests a value, and no put uses `ignore_value`. A deletion may cover any
/// range, because deleting keys counts as no work.
pub fn is_plain(txn: &TxnRequest) -> bool {
    plain_operations(txn).is_some_and(|count| count <= PLAIN_OPERATIONS_MAX)
}

/// Counts the comparisons and operations of a transaction. Returns `None` if the cost of any of them depends on the
/// data.
fn plain_operations(txn: &TxnRequest) -> Option<usize> {
    let is_plain = |compare: &Compare| compare.range_end.is_empty() && compare.target != CompareTarget::Value as i32;
    let compares = txn.compare.iter().all(is_plain).then_some(txn.compare.len())?;

    let operations = txn.success.iter().chain(&txn.failure).map(|operation| match &operation.request {
        Some(Request::RequestRange(range)) => range.range_end.is_empty().then_some(1),
        Some(Request::RequestPut(put)) => (!put.ignore_value).then_some(1),
        Some(Request::RequestTxn(nested)) => plain_operations(nested).map(|count| count + 1),
        Some(Request::RequestDeleteRange(_)) | None => Some(1),
    });
    Some(compares + operations.sum::<Option<usize>>()?)
}

/// Returns the allowance for a write: its estimated `cost`, plus margins for data that is added before the write is
/// applied. `attempt` counts from 0, and later attempts get larger margins.
pub fn allowance(cost: Cost, attempt: u32) -> Cost {
    let spare_stored = if attempt == 0 { 0 } else { SPARE_STORED << (2 * attempt) };
    Cost {
        work: (cost.work + cost.work / 4 + (SPARE_WORK << (2 * attempt))).min(WORK_MAX),
        stored: cost.stored + spare_stored,
    }
}

/// Returns the work that a write will probably cause: its bytes, and its operations or what was measured for it.
pub fn expected_work(operation: &Operation, allowance: Option<Cost>) -> u64 {
    let applying = match (operation, allowance) {
        (_, Some(allowance)) => allowance.work.saturating_sub(SPARE_WORK),
        (Operation::Txn(txn), None) => OPERATION_WORK * plain_operations(txn).unwrap_or(0) as u64,
        _ => 0,
    };
    operation.encoded_len() as u64 + applying
}

/// Measures an operation in the apply loop, and returns whether its cost is at most `allowance`, the upper bound that
/// its command carries. The result is the same on every member.
pub(crate) fn is_within(state: &State, operation: &Operation, allowance: Cost) -> bool {
    let mut meter = Meter::new(Source::Applying(state), allowance.work, &|_| None);
    meter.operation(operation).is_some_and(|cost| cost.stored <= allowance.stored)
}

/// Estimates the cost of an operation on the applied state. Returns `None` if its work exceeds `work_max`.
pub(crate) fn estimate(core: &Core, operation: &Operation, work_max: u64, hidden: &Hidden<'_>) -> Option<Cost> {
    Meter::new(Source::Shared(core), work_max, hidden).operation(operation)
}

/// Returns whether visiting a key with these versions counts as work.
///
/// Outside the apply loop, every key counts. The apply loop skips keys that were deleted at or before the compact
/// revision. Compaction removes those keys from the index in the background, so only some members may still have
/// them. Counting them would give different costs on different members.
fn counts(source: Source<'_>, state: &State, versions: Versions<'_>) -> bool {
    let survives = |newest: Version| !newest.is_deletion() || newest.main > state.compact_revision;
    matches!(source, Source::Shared(_)) || versions.last().is_some_and(survives)
}

/// A callback that estimates the work of visiting one key, given the key and its versions.
type KeyCostFn<'a> = dyn FnMut(&State, &[u8], Versions<'_>) -> KeyCost + 'a;

/// The result of visiting one key while `Meter::walk` iterates over a range.
struct KeyCost {
    work: u64,
    /// Whether the range request or comparison would stop at this key, so that later keys cost nothing.
    is_last: bool,
}

/// A running sum of the work that a write needs. For a transaction, the sum covers all comparisons and both branches.
/// The meter's methods return `None` as soon as the sum exceeds `work_max`, so measuring never takes long.
struct Meter<'a> {
    source: Source<'a>,
    hidden: &'a Hidden<'a>,
    work: u64,
    work_max: u64,
    /// The keys that the transaction has put so far, each with the number of bytes that its put stores. Measuring
    /// executes nothing, so these keys may be missing from the index. They are tracked here because later reads in the
    /// same transaction will visit them.
    puts: BTreeMap<&'a [u8], u64>,
    has_deleted: bool,
}

impl<'a> Meter<'a> {
    fn new(source: Source<'a>, work_max: u64, hidden: &'a Hidden<'a>) -> Self {
        Self { source, hidden, work: 0, work_max, puts: BTreeMap::new(), has_deleted: false }
    }

    fn add(&mut self, work: u64) -> Option<()> {
        self.work += work;
        (self.work <= self.work_max).then_some(())
    }

    fn operation(&mut self, operation: &'a Operation) -> Option<Cost> {
        let stored = match operation {
            Operation::Put(put) => self.put(put)?,
            Operation::Txn(txn) => self.txn(txn)?,
            _ => 0,
        };
        Some(Cost { work: self.work, stored })
    }

    /// Adds the work of a transaction to `self.work`. Returns the number of bytes that it may store, which is the
    /// larger of the amounts that its two branches store.
    fn txn(&mut self, txn: &'a TxnRequest) -> Option<u64> {
        txn.compare.iter().try_for_each(|compare| self.compare(compare))?;
        Some(self.branch(&txn.success)?.max(self.branch(&txn.failure)?))
    }

    fn branch(&mut self, operations: &'a [RequestOp]) -> Option<u64> {
        let mut stored = 0;
        for operation in operations {
            self.add(OPERATION_WORK)?;
            match &operation.request {
                Some(Request::RequestRange(range)) => self.range(range)?,
                Some(Request::RequestPut(put)) => stored += self.put(put)?,
                Some(Request::RequestTxn(nested)) => stored += self.txn(nested)?,
                Some(Request::RequestDeleteRange(_)) => self.has_deleted = true,
                None => {}
            }
        }
        Some(stored)
    }

    fn put(&mut self, put: &'a PutRequest) -> Option<u64> {
        let newest = |state: &State| visible(state.index.get(&put.key), state.revision);
        let kept_bytes =
            || self.source.with(newest).map(|kept| u64::from(kept.location.length)).max((self.hidden)(&put.key));
        let stored = match put.ignore_value.then(kept_bytes).flatten() {
            Some(bytes) => {
                self.add(KEEP_FACTOR * (READ_WORK + bytes))?;
                CHANGE_BYTES + bytes
            }
            None => put_bytes(put),
        };

        let known = self.puts.entry(&put.key).or_default();
        *known = stored.max(*known);
        Some(stored)
    }

    fn compare(&mut self, compare: &Compare) -> Option<()> {
        self.add(OPERATION_WORK)?;
        let keys = KeyRange::new(compare.key.clone(), compare.range_end.clone());
        let reads_values = compare.target == CompareTarget::Value as i32;
        self.walk(keys, false, &mut |_, key, versions| match versions.last() {
            Some(newest) if reads_values => KeyCost { work: key_work(key) + read_work(&newest), is_last: false },
            Some(newest) => KeyCost { work: key_work(key), is_last: fails_comparison(compare, &newest) },
            None => KeyCost { work: key_work(key), is_last: false },
        })
    }

    fn range(&mut self, range: &RangeRequest) -> Option<()> {
        let is_historic = range.revision > 0;
        let is_refused = |state: &State| range.revision < state.compact_revision || range.revision > state.revision;
        // Two kinds of range request visit no keys, and so add no work here. A request for a compacted or future
        // revision fails before it reads a key. A `count_only` request for the newest revision gets its count directly
        // from the index.
        let needs_no_walk = if is_historic { self.source.with(is_refused) } else { range.count_only };
        if needs_no_walk {
            return Some(());
        }

        let plan = Plan::new(range);
        let factor = if plan.is_sorted { SORT_FACTOR } else { 1 };
        // All members must come to the same cost, also for old entries. So the lower prices wait for the feature level.
        let is_refined = self.source.with(|state| state.feature_level >= FeatureLevel::V0_4);
        let sorts_numbers = is_refined && plan.is_sorted && !plan.sorts_values() && !range.keys_only;
        let price = |key: &[u8], value_work: u64| match sorts_numbers {
            true => key_work(key) + SORT_WORK as u64,
            false => factor * (key_work(key) + if plan.sorts_values() { value_work } else { 0 }),
        };
        let may_skip = is_refined && !is_historic && !self.has_deleted;
        let tail = may_skip.then(|| self.source.with(|state| plan.tail(state, state.revision))).flatten();

        // A read with a `limit` normally stops after that many keys. But an earlier deletion in this transaction may
        // remove those keys, and the read then continues with later ones. So after a deletion, count the whole range.
        let is_limited = plan.gather_max > 0 && !is_historic && !self.has_deleted;
        let keys_max = if is_limited { plan.gather_max.saturating_add(1) } else { usize::MAX };
        let mut visited = 0;
        self.walk(tail.unwrap_or_else(|| plan.keys.clone()), is_historic, &mut |state, key, versions| {
            let seen = visible(versions, if is_historic { range.revision } else { state.revision });
            visited += 1;
            KeyCost { work: price(key, seen.as_ref().map_or(0, read_work)), is_last: visited >= keys_max }
        })?;

        // The read also visits the keys that earlier puts of this transaction write into its range.
        let own = self.puts.range::<[u8], _>((Bound::Included(&range.key[..]), Bound::Unbounded));
        for (key, &stored) in own.take_while(|(key, _)| plan.keys.contains(key)).take(keys_max) {
            self.work += price(key, OPERATION_WORK + stored);
            if self.work > self.work_max {
                return None;
            }
        }
        Some(())
    }

    /// Adds to `self.work` the work of visiting each existing key in `keys`, as computed by `price`. If `is_historic`
    /// is true, the read is at a past revision, so deleted keys are visited, too.
    fn walk(&mut self, mut keys: KeyRange, is_historic: bool, price: &mut KeyCostFn<'_>) -> Option<()> {
        let source = self.source;
        loop {
            let mut turn_work = 0;
            let mut resume = None;
            source.with(|state| {
                let mut visit = |key: &[u8], versions: Versions<'_>| {
                    if turn_work >= TURN_WORK {
                        resume = Some(Bytes::copy_from_slice(key));
                        return ControlFlow::Break(());
                    }
                    if !counts(source, state, versions) {
                        return ControlFlow::Continue(());
                    }
                    let KeyCost { work, is_last } = price(state, key, versions);
                    turn_work += work;
                    if is_last { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
                };
                if is_historic { state.index.walk(&keys, &mut visit) } else { state.index.walk_live(&keys, &mut visit) }
            });

            self.add(turn_work)?;
            let Some(next) = resume else { return Some(()) };
            keys.start = next;
        }
    }
}
