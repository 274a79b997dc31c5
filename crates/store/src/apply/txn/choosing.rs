//! Evaluates the comparisons of a transaction, including those of nested transactions.
//!
//! The operations of the chosen branches are flattened into one list of steps, in pre-order. Later stages go through
//! this list and never have to choose a branch.

use super::Failure;
use crate::kv::range::KeyRange;
use crate::mvcc::state::{Source, TURN_WORK, decode_key_value, key_work, read_work};
use crate::storage::key_index::Version;
use bytes::Bytes;
use quorate_proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use quorate_proto::etcdserverpb::request_op::Request;
use quorate_proto::etcdserverpb::{Compare, DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest};
use std::cmp::Ordering;
use std::ops::ControlFlow;
use std::slice;

/// One operation of a chosen branch.
#[derive(Clone, Copy)]
pub(crate) enum Step<'a> {
    /// The start of a transaction. The next steps in the list belong to its chosen branch. `operations` is the number
    /// of operations in that branch, where a nested transaction counts as one, however many steps it has.
    Txn {
        /// Whether all comparisons of the transaction held.
        succeeded: bool,
        operations: usize,
    },
    Range(&'a RangeRequest),
    Put(&'a PutRequest),
    DeleteRange(&'a DeleteRangeRequest),
    /// An operation whose `request` field is not set.
    Nothing,
}

/// A resumable evaluation of a transaction's comparisons. One request may hold very many comparisons, and each may
/// cover every key of the store. So the evaluation can pause, which lets a reader release the store's lock in between.
pub(crate) struct BranchChooser<'a> {
    /// The transaction whose comparisons are being evaluated.
    comparing: Option<&'a TxnRequest>,
    /// Number of comparisons in `comparing` that have been evaluated so far. All of them were true.
    held: usize,
    /// Progress of the current comparison, if the previous call of `turn` ran out of work budget in the middle of it.
    paused: Option<Paused>,
    /// Stack of the chosen branches with their remaining operations. The innermost branch is last.
    entered: Vec<slice::Iter<'a, RequestOp>>,
    steps: Vec<Step<'a>>,
}

/// The point at which a comparison over a range of keys resumes.
struct Paused {
    /// The next key to compare.
    next_key: Bytes,
    /// Whether the range has an existing key before `next_key`.
    any_key_exists: bool,
}

impl<'a> BranchChooser<'a> {
    pub(crate) fn new(request: &'a TxnRequest) -> Self {
        Self { comparing: Some(request), held: 0, paused: None, entered: Vec::with_capacity(1), steps: Vec::new() }
    }

    /// Evaluates comparisons at `revision` until all are done or the budget `work_left` is used up. Returns `None` if
    /// the budget ran out; the next call then continues from there. Otherwise returns the steps of all chosen branches,
    /// starting with the `Step::Txn` of the outermost transaction.
    ///
    /// A reader must discard the result if `revision` is compacted when this returns.
    pub(crate) fn turn(
        &mut self,
        source: Source<'_>,
        revision: i64,
        work_left: &mut u64,
    ) -> Result<Option<Vec<Step<'a>>>, Failure> {
        loop {
            if let Some(request) = self.comparing {
                let mut holds = true;
                while holds && let Some(compare) = request.compare.get(self.held) {
                    match self.compare(source, compare, revision, work_left)? {
                        Some(outcome) => holds = outcome,
                        None => return Ok(None),
                    }
                    self.held += 1;
                }

                self.comparing = None;
                self.held = 0;
                let branch = if holds { &request.success } else { &request.failure };
                self.steps.push(Step::Txn { succeeded: holds, operations: branch.len() });
                self.entered.push(branch.iter());
            }

            let Some(branch) = self.entered.last_mut() else { return Ok(Some(std::mem::take(&mut self.steps))) };
            match branch.next().map(|operation| &operation.request) {
                None => drop(self.entered.pop()),
                Some(Some(Request::RequestTxn(nested))) => self.comparing = Some(nested),
                Some(Some(Request::RequestRange(range))) => self.steps.push(Step::Range(range)),
                Some(Some(Request::RequestPut(put))) => self.steps.push(Step::Put(put)),
                Some(Some(Request::RequestDeleteRange(delete))) => self.steps.push(Step::DeleteRange(delete)),
                Some(None) => self.steps.push(Step::Nothing),
            }
        }
    }

    /// Returns whether a comparison holds for every key of its range, or `None` if it needs another turn.
    fn compare(
        &mut self,
        source: Source<'_>,
        compare: &Compare,
        revision: i64,
        work_left: &mut u64,
    ) -> Result<Option<bool>, Failure> {
        let mut range = KeyRange::new(compare.key.clone(), compare.range_end.clone());
        let mut any = false;
        if let Some(paused) = self.paused.take() {
            range.start = paused.next_key;
            any = paused.any_key_exists;
        }

        // The walk decides by the index, and only notes where the values are.
        let reads_values = compare.target == CompareTarget::Value as i32;
        let (mut is_refuted, mut unread, mut next_key) = (false, Vec::new(), None);
        let turn_end = work_left.saturating_sub(TURN_WORK);
        let view = source.with(|state| {
            state.walk(&range, revision, &mut |key, version| {
                if *work_left <= turn_end {
                    next_key = Some(Bytes::copy_from_slice(key));
                    return ControlFlow::Break(());
                }
                let value_work = version.filter(|_| reads_values).map_or(0, read_work);
                *work_left = work_left.saturating_sub(key_work(key) + value_work);
                any |= version.is_some();
                match version {
                    Some(version) if reads_values => unread.push(version.location),
                    Some(version) => is_refuted = fails_comparison(compare, version),
                    None => {}
                }
                if is_refuted { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
            });
            reads_values.then(|| state.view.clone())
        });

        if let Some(view) = view {
            for location in unread {
                if !holds(compare, None, &decode_key_value(view.read(location)?.key_value)?.value) {
                    return Ok(Some(false));
                }
            }
        }
        if let Some(next_key) = next_key {
            self.paused = Some(Paused { next_key, any_key_exists: any });
            return Ok(None);
        }
        if any {
            return Ok(Some(!is_refuted));
        }

        *work_left = work_left.saturating_sub(key_work(&compare.key));
        // No key exists in the range. A comparison of values then fails. A comparison of a version, revision or lease
        // treats that field as 0.
        Ok(Some(!reads_values && holds(compare, None, &[])))
    }
}

/// Returns whether this version of a key makes the comparison false. A comparison over a range stops at the first such
/// key. The comparison's target must not be `Value`, because this function reads no value.
pub(crate) fn fails_comparison(compare: &Compare, version: &Version) -> bool {
    !holds(compare, Some(version), &[])
}

/// Returns whether a comparison holds for one version of a key. `stored` is the version's value.
fn holds(compare: &Compare, version: Option<&Version>, stored: &[u8]) -> bool {
    let number = |wanted: i64, got: fn(&Version) -> i64| version.map_or(0, got).cmp(&wanted);
    let union = compare.target_union.as_ref();
    let ordering = match CompareTarget::try_from(compare.target) {
        Ok(CompareTarget::Version) => {
            let wanted = if let Some(TargetUnion::Version(wanted)) = union { *wanted } else { 0 };
            number(wanted, |version| version.version)
        }
        Ok(CompareTarget::Create) => {
            let wanted = if let Some(TargetUnion::CreateRevision(wanted)) = union { *wanted } else { 0 };
            number(wanted, |version| version.create_revision)
        }
        Ok(CompareTarget::Mod) => {
            let wanted = if let Some(TargetUnion::ModRevision(wanted)) = union { *wanted } else { 0 };
            number(wanted, |version| version.main)
        }
        Ok(CompareTarget::Lease) => {
            let wanted = if let Some(TargetUnion::Lease(wanted)) = union { *wanted } else { 0 };
            number(wanted, |version| version.lease)
        }
        Ok(CompareTarget::Value) => {
            let wanted = if let Some(TargetUnion::Value(wanted)) = union { &wanted[..] } else { &[] };
            stored.cmp(wanted)
        }
        Err(_) => Ordering::Equal,
    };

    match CompareResult::try_from(compare.result) {
        Ok(CompareResult::Equal) => ordering.is_eq(),
        Ok(CompareResult::NotEqual) => ordering.is_ne(),
        Ok(CompareResult::Greater) => ordering.is_gt(),
        Ok(CompareResult::Less) => ordering.is_lt(),
        Err(_) => true,
    }
}
