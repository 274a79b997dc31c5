//! The cost of a write: the work of applying it, and the bytes that it stores.
//!
//! A request of a few kilobytes can name the whole store a thousand times, so its size says little. The member that takes it
//! computes the cost from the key index, and puts an allowance into the command. Every member computes the cost again when it
//! applies the command, and refuses it alike if the data has grown beyond the allowance since.
//!
//! Work is counted in bytes, with fixed amounts for each step. The keys that a deletion removes are not counted: a key can be
//! removed only once, and deleting is the way out of a full store.

use crate::key_index::Version;
use crate::quota::{CHANGE_BYTES, put_bytes};
use crate::range::KeyRange;
use crate::ranges::Plan;
use crate::state::{Core, READ_WORK, State, TURN_WORK, key_work, read_work, visible};
use crate::txn::ends_comparison;
use bytes::Bytes;
use quorate_proto::etcdserverpb::compare::CompareTarget;
use quorate_proto::etcdserverpb::request_op::Request;
use quorate_proto::etcdserverpb::{Compare, PutRequest, RangeRequest, RequestOp, TxnRequest};
use quorate_proto::quoratepb::command::Operation;
use std::collections::BTreeMap;
use std::ops::{Bound, ControlFlow};

pub use quorate_proto::quoratepb::Cost;

/// The most work that one write may cost: about a quarter of a second.
pub const WORK_MAX: u64 = 512 << 20;

/// The work of one operation or comparison, beside the keys that it visits.
const OPERATION_WORK: u64 = 1 << 10;
/// A sorted key or value costs so many times as much as a visited one.
const SORT_FACTOR: u64 = 4;
/// A kept value is read, checked and written.
const KEEP_FACTOR: u64 = 3;
/// A transaction with more operations and comparisons gets an allowance even if each names one key.
const PLAIN_OPERATIONS_MAX: usize = 512;

/// The work that the first allowance adds for keys that arrive meanwhile, such as those of a lock's other waiters.
const SPARE_WORK: u64 = 256 << 10;
/// The stored bytes that the second allowance adds.
const SPARE_STORED: u64 = 1 << 10;
/// How often a write is proposed. The spare amounts grow fourfold each time.
pub const ATTEMPTS_MAX: u32 = 6;

/// For a key that the caller may not read, the bytes to assume for its value. The true figure would show in the limits.
pub type Hidden<'a> = dyn Fn(&[u8]) -> Option<u64> + 'a;

/// Whether an operation needs an allowance: its cost does not follow from its size.
pub fn needs_allowance(operation: &Operation) -> bool {
    match operation {
        Operation::Put(put) => put.ignore_value,
        Operation::Txn(txn) => !is_plain(txn),
        _ => false,
    }
}

/// Whether a transaction is small, and each of its parts touches one key and reads no value.
pub fn is_plain(txn: &TxnRequest) -> bool {
    plain_operations(txn).is_some_and(|count| count <= PLAIN_OPERATIONS_MAX)
}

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

/// The allowance for a write of this cost. `attempt` counts from 0.
pub fn allowance(cost: Cost, attempt: u32) -> Cost {
    let spare_stored = if attempt == 0 { 0 } else { SPARE_STORED << (2 * attempt) };
    Cost {
        work: (cost.work + cost.work / 4 + (SPARE_WORK << (2 * attempt))).min(WORK_MAX),
        stored: cost.stored + spare_stored,
    }
}

/// Whether a command stays within its allowance. The answer is the same on every member.
pub(crate) fn is_within(state: &State, operation: &Operation, allowance: Cost) -> bool {
    let mut meter = Meter::new(Source::Applying(state), allowance.work, &|_| None);
    meter.operation(operation).is_some_and(|cost| cost.stored <= allowance.stored)
}

/// The cost of an operation as of what is applied; `None` if its work is above `work_max`.
pub(crate) fn estimate(core: &Core, operation: &Operation, work_max: u64, hidden: &Hidden<'_>) -> Option<Cost> {
    Meter::new(Source::Shared(core), work_max, hidden).operation(operation)
}

/// Where the index is read.
#[derive(Clone, Copy)]
enum Source<'a> {
    /// The apply loop holds the state.
    Applying(&'a State),
    /// A reader takes the lock for one turn at a time.
    Shared(&'a Core),
}

impl Source<'_> {
    fn with<T>(self, read: impl FnOnce(&State) -> T) -> T {
        match self {
            Self::Applying(state) => read(state),
            Self::Shared(core) => read(&core.state.read()),
        }
    }

    /// Whether a key with these versions costs a visit. Members forget compacted keys at their own pace, so the apply loop must
    /// not count those.
    fn counts(self, state: &State, versions: &[Version]) -> bool {
        let survives = |newest: &Version| !newest.is_deletion() || newest.main > state.compact_revision;
        matches!(self, Self::Shared(_)) || versions.last().is_some_and(survives)
    }
}

/// The work of one key with its versions, and whether the walk ends with it.
type Price<'a> = dyn FnMut(&State, &[u8], &[Version]) -> (u64, bool) + 'a;

/// Adds up the work of all comparisons and of both branches. Its methods return `None` as soon as there is too much, so that
/// measuring costs no more than the limit either.
struct Meter<'a> {
    source: Source<'a>,
    hidden: &'a Hidden<'a>,
    work: u64,
    work_max: u64,
    /// The keys put so far with the bytes of their records, since later ranges see them.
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

    /// Returns the stored bytes of the larger branch.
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
        let newest = |state: &State| visible(state.index.get(&put.key), state.revision).copied();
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
            Some(newest) if reads_values => (key_work(key) + read_work(newest), false),
            Some(newest) => (key_work(key), ends_comparison(compare, newest)),
            None => (key_work(key), false),
        })
    }

    fn range(&mut self, range: &RangeRequest) -> Option<()> {
        let is_historic = range.revision > 0;
        let is_refused = |state: &State| range.revision < state.compact_revision || range.revision > state.revision;
        // The index counts the keys of the newest revision without a walk.
        let needs_no_walk = if is_historic { self.source.with(is_refused) } else { range.count_only };
        if needs_no_walk {
            return Some(());
        }

        let plan = Plan::new(range);
        let factor = if plan.is_sorted { SORT_FACTOR } else { 1 };
        let price =
            |key: &[u8], value_work: u64| factor * (key_work(key) + if plan.sorts_values() { value_work } else { 0 });

        // After a deletion, a limited range may reach any of its keys.
        let is_limited = plan.gather_max > 0 && !is_historic && !self.has_deleted;
        let keys_max = if is_limited { plan.gather_max.saturating_add(1) } else { usize::MAX };
        let mut visited = 0;
        self.walk(plan.keys.clone(), is_historic, &mut |state, key, versions| {
            let seen = visible(versions, if is_historic { range.revision } else { state.revision });
            visited += 1;
            (price(key, seen.map_or(0, read_work)), visited >= keys_max)
        })?;

        let own = self.puts.range::<[u8], _>((Bound::Included(&range.key[..]), Bound::Unbounded));
        for (key, &stored) in own.take_while(|(key, _)| plan.keys.contains(key)).take(keys_max) {
            self.work += price(key, OPERATION_WORK + stored);
            if self.work > self.work_max {
                return None;
            }
        }
        Some(())
    }

    /// Adds the price of each key that exists. `is_historic`: deleted keys are visited, too.
    fn walk(&mut self, mut keys: KeyRange, is_historic: bool, price: &mut Price<'_>) -> Option<()> {
        let source = self.source;
        loop {
            let (mut turn_work, mut resume) = (0, None);
            source.with(|state| {
                let mut visit = |key: &[u8], versions: &[Version]| {
                    if turn_work >= TURN_WORK {
                        resume = Some(Bytes::copy_from_slice(key));
                        return ControlFlow::Break(());
                    }
                    if !source.counts(state, versions) {
                        return ControlFlow::Continue(());
                    }
                    let (work, is_last) = price(state, key, versions);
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
