//! Transactions: whether everything that their comparisons choose can be done, and the doing.
//!
//! As in etcd all comparisons, nested ones too, are judged on the state before the first operation; then every operation
//! that they choose is checked; only then is anything changed, so that a transaction that fails leaves nothing behind.

mod choosing;

pub(crate) use choosing::{Choosing, Step, ends_comparison};

use crate::answer::{
    DeleteAnswer, OperationAnswer, PutAnswer, TAG_PREVIOUS_OF_DELETION, TAG_PREVIOUS_OF_PUT, TxnAnswer,
};
use crate::change::Change;
use crate::error::{DiskError, Error};
use crate::key_union::KeyUnion;
use crate::range::KeyRange;
use crate::ranges::{RangeItems, range_in};
use crate::state::{Core, State, decode_key_value, visible};
use bytes::Bytes;
use quorate_proto::etcdserverpb::range_request::SortTarget;
use quorate_proto::etcdserverpb::{DeleteRangeRequest, PutRequest, RangeRequest, TxnRequest};
use std::slice;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

/// An outcome for the caller, or a fault that stops the member.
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

/// The steps of a transaction.
pub(crate) fn choose<'a>(state: &State, request: &'a TxnRequest) -> Result<Vec<Step<'a>>, Failure> {
    let mut choosing = Choosing::new(request);
    loop {
        if let Some(steps) = choosing.turn(state, state.revision, &mut { u64::MAX })? {
            return Ok(steps);
        }
    }
}

/// The steps of a transaction that is left nothing to write, as things stand, and that nothing but its comparisons stops: its answer
/// can be read instead of replicated. `None`: it has to be applied, if only to find out.
pub(crate) fn choose_ranges<'a>(state: &State, request: &'a TxnRequest) -> Option<Vec<Step<'a>>> {
    // What an alarm refuses depends on the whole of the transaction.
    let steps = if state.alarms.is_empty() { choose(state, request).ok()? } else { return None };
    let writes = steps.iter().any(|step| matches!(step, Step::Put(_) | Step::DeleteRange(_)));
    (!writes).then_some(steps)
}

/// Whether every step can be done.
pub(crate) fn check(state: &State, steps: &[Step<'_>]) -> Result<(), Error> {
    let mut deleted = KeyUnion::default();
    for step in steps {
        match step {
            Step::Range(range) => check_range(state, range)?,
            Step::Put(put) => {
                check_lease(state, put)?;
                check_previous(state, put)?;
                // Most such requests were refused for naming a key twice, but for an open range end, as in etcd.
                if keeps_previous(put) && deleted.contains(&put.key) {
                    return Err(Error::KeyNotFound);
                }
            }
            Step::DeleteRange(delete) => deleted.add(KeyRange::new(delete.key.clone(), delete.range_end.clone())),
            Step::Txn { .. } | Step::Nothing => {}
        }
    }
    Ok(())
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

/// A put that keeps the value or the lease needs a key that exists.
pub(crate) fn check_previous(state: &State, put: &PutRequest) -> Result<(), Error> {
    if keeps_previous(put) && visible(state.index.get(&put.key), state.revision).is_none() {
        return Err(Error::KeyNotFound);
    }
    Ok(())
}

/// A put attaches to a lease that exists only.
pub(crate) fn check_lease(state: &State, put: &PutRequest) -> Result<(), Error> {
    if put.lease != 0 && state.leases.get(put.lease).is_none() {
        return Err(Error::LeaseNotFound);
    }
    Ok(())
}

/// What a range held before a write, as the field `tag` of its answer.
fn previous(core: &Arc<Core>, state: &State, range: &KeyRange, tag: u8) -> Option<Box<RangeItems>> {
    Some(RangeItems::newest(core, state, range, tag)).filter(|items| !items.is_empty()).map(Box::new)
}

/// Puts; everything was checked.
pub(crate) fn put(
    core: &Arc<Core>,
    change: &mut Change<'_>,
    request: &PutRequest,
    answer: bool,
) -> Result<PutAnswer, Failure> {
    let shown = if request.prev_kv && answer {
        previous(core, change.state, &KeyRange::new(request.key.clone(), Bytes::new()), TAG_PREVIOUS_OF_PUT)
    } else {
        None
    };
    let (mut value, mut lease) = (request.value.clone(), request.lease);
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
    Ok(PutAnswer { revision: change.state.revision, previous: shown })
}

/// Deletes.
pub(crate) fn delete_range(
    core: &Arc<Core>,
    change: &mut Change<'_>,
    request: &DeleteRangeRequest,
    answer: bool,
) -> Result<DeleteAnswer, Failure> {
    let range = KeyRange::new(request.key.clone(), request.range_end.clone());
    let shown =
        if request.prev_kv && answer { previous(core, change.state, &range, TAG_PREVIOUS_OF_DELETION) } else { None };
    let deleted = change.delete_range(&range)?;
    Ok(DeleteAnswer { revision: change.state.revision, deleted, previous: shown })
}

/// Whether the answer to a range needs the values themselves, and not only where they are.
fn reads_values(range: &RangeRequest) -> bool {
    range.sort_target == SortTarget::Value as i32 && !range.count_only
}

/// Whether steps read stored values behind the first change.
fn reads_late(steps: &[Step<'_>], answer: bool) -> bool {
    let first_change = steps.iter().position(|step| matches!(step, Step::Put(_) | Step::DeleteRange(_)));
    let behind = first_change.map_or(&[][..], |first| &steps[first + 1..]);
    behind.iter().any(|step| match step {
        Step::Range(range) => answer && reads_values(range),
        Step::Put(put) => put.ignore_value,
        Step::DeleteRange(_) | Step::Txn { .. } | Step::Nothing => false,
    })
}

/// Reads what steps behind the first change are going to read, so that a record that cannot be read is met while the state is still
/// what it was.
pub(crate) fn read_ahead(core: &Arc<Core>, state: &State, steps: &[Step<'_>], answer: bool) -> Result<(), Failure> {
    if !reads_late(steps, answer) {
        return Ok(());
    }
    for step in steps {
        match step {
            Step::Range(range) if reads_values(range) => drop(range_in(core, state, range, state.revision)?),
            Step::Put(put) if put.ignore_value => drop(state.key_value_at(&put.key, state.revision)?),
            _ => {}
        }
    }
    Ok(())
}

/// Does the steps.
pub(crate) fn execute(
    core: &Arc<Core>,
    change: &mut Change<'_>,
    steps: &[Step<'_>],
    answer: bool,
) -> Result<TxnAnswer, Failure> {
    answer_each(&mut steps.iter(), &mut |step| {
        Ok(match step {
            Step::Range(range) => {
                core.counters.ranges.fetch_add(1, Relaxed);
                if !answer {
                    return Ok(OperationAnswer::Nothing);
                }
                OperationAnswer::Range(range_in(core, change.state, range, change.state.revision)?)
            }
            Step::Put(request) => OperationAnswer::Put(put(core, change, request, answer)?),
            Step::DeleteRange(request) => OperationAnswer::DeleteRange(delete_range(core, change, request, answer)?),
            Step::Txn { .. } | Step::Nothing => OperationAnswer::Nothing,
        })
    })
}

/// The answer to the transaction that `steps` begin with, of what `each` says of every operation but nested transactions. Those have
/// no header of their own, as in etcd.
pub(crate) fn answer_each<E>(
    steps: &mut slice::Iter<'_, Step<'_>>,
    each: &mut dyn FnMut(&Step<'_>) -> Result<OperationAnswer, E>,
) -> Result<TxnAnswer, E> {
    let Some(&Step::Txn { succeeded, operations }) = steps.next() else {
        unreachable!("a transaction begins its steps")
    };
    let mut answers = Vec::with_capacity(operations);
    for _ in 0..operations {
        answers.push(match steps.as_slice().first() {
            Some(Step::Txn { .. }) => OperationAnswer::Txn(answer_each(steps, each)?),
            _ => each(steps.next().expect("as many as were counted"))?,
        });
    }
    Ok(TxnAnswer { revision: 0, succeeded, operations: answers })
}
