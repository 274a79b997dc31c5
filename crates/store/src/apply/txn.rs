//! Checks and executes transactions.
//!
//! As in etcd, a transaction has three phases. First all comparisons, including nested ones, are evaluated on the state
//! before the transaction. Then every chosen operation is checked. Only then are the operations executed, so a
//! transaction that fails changes nothing.

mod choosing;

pub(crate) use choosing::{BranchChooser, Step, fails_comparison};

use crate::apply::change::Change;
use crate::apply::frozen_verdict;
use crate::apply::reply::{
    DeleteReply, OperationReply, PutReply, TAG_PREVIOUS_OF_DELETION, TAG_PREVIOUS_OF_PUT, TxnReply,
};
use crate::error::{DiskError, Error};
use crate::kv::range::KeyRange;
use crate::kv::union::KeyUnion;
use crate::meta::feature_level::FeatureLevel;
use crate::mvcc::scan::{RangeItems, range_in};
use crate::mvcc::state::{Core, Source, State, decode_key_value, visible};
use bytes::Bytes;
use quorate_proto::etcdserverpb::range_request::SortTarget;
use quorate_proto::etcdserverpb::{DeleteRangeRequest, PutRequest, RangeRequest, TxnRequest};
use quorate_proto::quoratepb::Verdict;
use std::slice;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

/// The reason why a command failed: either an error to return to the client, or a failure to read or write this
/// member's files.
pub(crate) enum Failure {
    Outcome(Error),
    Disk(DiskError),
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        Self::Outcome(error)
    }
}

impl From<DiskError> for Failure {
    fn from(error: DiskError) -> Self {
        Self::Disk(error)
    }
}

/// Evaluates all comparisons of a transaction at `revision`, with no limit on the work. Returns the operations
/// of the branches that the comparisons select, as a flat list of steps.
pub(crate) fn choose<'a>(source: Source<'_>, revision: i64, request: &'a TxnRequest) -> Result<Vec<Step<'a>>, Failure> {
    let mut choosing = BranchChooser::new(request);
    loop {
        if let Some(steps) = choosing.turn(source, revision, &mut { u64::MAX })? {
            return Ok(steps);
        }
    }
}

/// Evaluates a transaction's comparisons, and returns the operations of the selected branches if none of them is a put
/// or a deletion. Such a transaction can be served as a read, without a log entry. Returns `None` if the transaction
/// must go through the log.
pub(crate) fn choose_ranges<'a>(core: &Core, revision: i64, request: &'a TxnRequest) -> Option<Vec<Step<'a>>> {
    let steps = choose(Source::Shared(core), revision, request).ok()?;
    let writes = steps.iter().any(|step| matches!(step, Step::Put(_) | Step::DeleteRange(_)));

    // While an alarm is active, send the transaction through the log, because applying it may fail even if it writes
    // nothing. For example, a NOSPACE alarm refuses a transaction with a put in either branch, even if that branch is
    // not chosen.
    (!writes && core.state.read().alarms.is_empty()).then_some(steps)
}

/// Checks that every step can be executed, and returns the error of the first step that cannot.
pub(crate) fn check(state: &State, steps: &[Step<'_>], verdict: Option<Verdict>) -> Result<(), Error> {
    let mut deleted = KeyUnion::default();
    let needs_deleted = steps.iter().any(|step| matches!(step, Step::Put(put) if keeps_previous(put)));
    for step in steps {
        match step {
            Step::Range(range) => check_range(state, range)?,
            Step::Put(put) => {
                check_lease(state, put)?;
                // Locks and elections take their keys in transactions. A plain put, as of a service instance, need not wait.
                if put.lease != 0 && state.are_locks_paused() && !takes_no_lock(state, put, verdict) {
                    return Err(Error::LocksPaused);
                }
                check_previous(state, put)?;
                // A put with `ignore_value` or `ignore_lease` needs an existing key, so it fails if an earlier step
                // deletes that key. Request validation catches most such transactions. But, as in etcd, validation
                // misses a deletion whose range extends to the end of the key space.
                if keeps_previous(put) && deleted.contains(&put.key) {
                    return Err(Error::KeyNotFound);
                }
            }
            Step::DeleteRange(delete) if needs_deleted => {
                deleted.add(KeyRange::new(delete.key.clone(), delete.range_end.clone()))
            }
            Step::DeleteRange(_) | Step::Txn { .. } | Step::Nothing => {}
        }
    }
    Ok(())
}

fn takes_no_lock(state: &State, put: &PutRequest, verdict: Option<Verdict>) -> bool {
    match verdict {
        Some(verdict) => verdict.takes_no_lock,
        None => state.feature_level >= FeatureLevel::V0_8 && frozen_verdict::takes_no_lock(put),
    }
}

fn check_range(state: &State, range: &RangeRequest) -> Result<(), Error> {
    match range.revision {
        0 => Ok(()),
        revision if revision > state.revision => Err(Error::FutureRevision),
        revision if revision < state.compact_revision => Err(Error::Compacted),
        _ => Ok(()),
    }
}

fn keeps_previous(put: &PutRequest) -> bool {
    put.ignore_value || put.ignore_lease
}

/// Checks that the key exists if the put keeps the previous value or lease.
pub(crate) fn check_previous(state: &State, put: &PutRequest) -> Result<(), Error> {
    if keeps_previous(put) && visible(state.index.get(&put.key), state.revision).is_none() {
        return Err(Error::KeyNotFound);
    }
    Ok(())
}

/// Checks that the lease of a put exists and may take keys, if the put names a lease.
pub(crate) fn check_lease(state: &State, put: &PutRequest) -> Result<(), Error> {
    if put.lease != 0 && (state.leases.get(put.lease).is_none() || state.is_frozen(put.lease)) {
        return Err(Error::LeaseNotFound);
    }
    Ok(())
}

/// Returns the key-values that a range holds before a write, to be encoded as field `tag` of the reply. Returns `None`
/// if the range holds no keys.
fn previous(core: &Arc<Core>, state: &State, range: &KeyRange, tag: u8) -> Option<Box<RangeItems>> {
    Some(RangeItems::newest(core, state, range, tag)).filter(|items| !items.is_empty()).map(Box::new)
}

/// Executes a put that has passed `check_lease` and `check_previous`.
pub(crate) fn put(
    core: &Arc<Core>,
    change: &mut Change<'_>,
    request: &PutRequest,
    answer: bool,
) -> Result<PutReply, Failure> {
    debug_assert!(check_lease(change.state, request).is_ok(), "a put's lease is checked before the put is executed");

    let shown = if request.prev_kv && answer {
        previous(core, change.state, &KeyRange::new(request.key.clone(), Bytes::new()), TAG_PREVIOUS_OF_PUT)
    } else {
        None
    };

    let mut value = request.value.clone();
    let mut lease = request.lease;
    if keeps_previous(request)
        && let Some(kept) = visible(change.state.index.get(&request.key), change.state.revision)
    {
        if request.ignore_value {
            value = decode_key_value(change.state.view.read(kept.location)?.key_value)?.value;
        }
        if request.ignore_lease {
            lease = kept.lease;
        }
    }

    change.put(&request.key, &value, lease)?;
    Ok(PutReply { revision: change.state.revision, previous: shown })
}

/// Deletes the keys of a range.
pub(crate) fn delete_range(
    core: &Arc<Core>,
    change: &mut Change<'_>,
    request: &DeleteRangeRequest,
    answer: bool,
) -> Result<DeleteReply, Failure> {
    let range = KeyRange::new(request.key.clone(), request.range_end.clone());
    let shown =
        if request.prev_kv && answer { previous(core, change.state, &range, TAG_PREVIOUS_OF_DELETION) } else { None };
    let deleted = change.delete_range(&range)?;
    Ok(DeleteReply { revision: change.state.revision, deleted, previous: shown })
}

/// Returns whether executing a range reads the values themselves, and not only their locations.
fn reads_values(range: &RangeRequest) -> bool {
    range.sort_target == SortTarget::Value as i32 && !range.count_only
}

/// Returns whether any step after the first write reads a stored value. Such a read could hit a damaged record when the
/// transaction is already partly applied.
///
/// `answer` says whether a client waits for the reply at this member. If it is false, range steps are ignored, because
/// `execute` skips them.
fn reads_late(steps: &[Step<'_>], answer: bool) -> bool {
    let first_change = steps.iter().position(|step| matches!(step, Step::Put(_) | Step::DeleteRange(_)));
    let later = first_change.map_or(&[][..], |first| &steps[first + 1..]);
    later.iter().any(|step| match step {
        Step::Range(range) => answer && reads_values(range),
        Step::Put(put) => put.ignore_value,
        Step::DeleteRange(_) | Step::Txn { .. } | Step::Nothing => false,
    })
}

/// Reads the stored values that the steps will need, only to find a damaged record before the first write. Does nothing
/// unless a step after the first write reads a value.
///
/// A transaction cannot be rolled back. But if it has written nothing yet, it can be retried after the record is
/// repaired.
pub(crate) fn read_ahead(core: &Arc<Core>, state: &State, steps: &[Step<'_>], answer: bool) -> Result<(), Failure> {
    if !reads_late(steps, answer) {
        return Ok(());
    }

    for step in steps {
        match step {
            Step::Range(range) if reads_values(range) => drop(range_in(core, state, range, state.revision)?),
            Step::Put(put) if put.ignore_value => drop(Source::Applying(state).key_value_at(&put.key, state.revision)?),
            _ => {}
        }
    }
    Ok(())
}

/// Executes steps that have passed `check`. `answer` says whether a client waits for the reply at this member. If no
/// client waits, the read steps (`Step::Range`) are skipped, since they change nothing.
pub(crate) fn execute(
    core: &Arc<Core>,
    change: &mut Change<'_>,
    steps: &[Step<'_>],
    answer: bool,
) -> Result<TxnReply, Failure> {
    answer_each(&mut steps.iter(), &mut |step| {
        Ok(match step {
            Step::Range(range) => {
                core.counters.ranges.fetch_add(1, Relaxed);
                if !answer {
                    return Ok(OperationReply::Nothing);
                }
                OperationReply::Range(range_in(core, change.state, range, change.state.revision)?)
            }
            Step::Put(request) => OperationReply::Put(put(core, change, request, answer)?),
            Step::DeleteRange(request) => OperationReply::DeleteRange(delete_range(core, change, request, answer)?),
            Step::Txn { .. } | Step::Nothing => OperationReply::Nothing,
        })
    })
}

/// Builds the reply to one transaction. `steps` must start with that transaction's `Step::Txn`. Calls `each` to get the
/// reply to each operation, and recurses into nested transactions.
///
/// The returned reply has revision 0. The caller fills in the revision of the outermost transaction; nested
/// transactions keep 0, as in etcd.
pub(crate) fn answer_each<E>(
    steps: &mut slice::Iter<'_, Step<'_>>,
    each: &mut dyn FnMut(&Step<'_>) -> Result<OperationReply, E>,
) -> Result<TxnReply, E> {
    let Some(&Step::Txn { succeeded, operations }) = steps.next() else {
        unreachable!("a transaction begins its steps")
    };

    let mut answers = Vec::with_capacity(operations);
    for _ in 0..operations {
        answers.push(match steps.as_slice().first() {
            Some(Step::Txn { .. }) => OperationReply::Txn(answer_each(steps, each)?),
            _ => each(steps.next().expect("as many as were counted"))?,
        });
    }
    Ok(TxnReply { revision: 0, succeeded, operations: answers })
}
