//! Serves read-only transactions at a single revision, in short slices of work called *turns*.
//!
//! A request of a few kilobytes can compare and read every key of the store a thousand times. So the caller runs the
//! transaction one turn at a time. Between turns, the store's lock is released and the caller can do other work. The
//! result is still consistent, because the index keeps the versions of the transaction's revision. If that revision is
//! compacted meanwhile, the caller must restart the transaction.

use super::{RangeReply, StoreReader};
use crate::apply::reply::{OperationReply, TxnReply};
use crate::apply::txn::{BranchChooser, Failure, Step, answer_each, check, choose_ranges};
use crate::error::Error;
use crate::mvcc::scan::{self, LongRange, RESTARTS_MAX, RangeStart};
use crate::mvcc::state::{Core, Source, TURN_WORK, key_work};
use quorate_proto::etcdserverpb::TxnRequest;
use std::sync::atomic::Ordering::Relaxed;

/// A read-only transaction in progress.
pub struct ReadOnlyTxn<'a> {
    revision: i64,
    choosing: BranchChooser<'a>,
    /// The operations of the branches that the comparisons chose; `None` until all comparisons are evaluated.
    steps: Option<Vec<Step<'a>>>,
    /// The position in `steps` of the next step to start.
    passed: usize,
    /// The replies to the ranges so far, in the order of the steps.
    found: Vec<RangeReply>,
    held_bytes: usize,
    /// The estimated CPU time spent since the last call of `take_work`, in units of the time to process one byte.
    work: u64,
}

/// The result of [`ReadOnlyTxn::turn`], which runs a read-only transaction for a short time.
pub enum TxnProgress {
    /// The transaction is not finished, so the caller must call [`ReadOnlyTxn::turn`] again.
    Pending,
    /// The transaction's next range request needs too much CPU time to run here. The caller must run it, and pass the
    /// reply to [`ReadOnlyTxn::found`].
    NeedsRange(LongRange),
    /// The transaction is complete.
    Done(TxnReply),
    /// The transaction's revision was compacted, so the caller must restart the transaction.
    Compacted,
}

impl StoreReader {
    /// Starts a read-only transaction at the newest applied revision.
    pub fn begin_txn<'a>(&self, request: &'a TxnRequest) -> ReadOnlyTxn<'a> {
        ReadOnlyTxn::new(request, self.revision())
    }

    /// Returns whether the branches that a transaction would take in the applied state contain no writes. Always
    /// returns false while an alarm is active, because an alarm may refuse even such a transaction.
    pub fn txn_only_reads(&self, request: &TxnRequest) -> bool {
        choose_ranges(&self.core, self.revision(), request).is_some()
    }

    /// Evaluates a transaction's comparisons, and starts it as a read-only transaction if the chosen branches contain
    /// no writes. Returns `None` if the transaction must go through the Raft log instead.
    pub fn begin_txn_unless_it_writes<'a>(&self, request: &'a TxnRequest) -> Option<ReadOnlyTxn<'a>> {
        let revision = self.revision();
        let steps = choose_ranges(&self.core, revision, request)?;
        let state = Some(self.core.state.read()).filter(|state| revision >= state.compact_revision)?;

        // If a step would fail, return `None`. The transaction then goes through the Raft log, and the client gets the
        // error from the apply loop.
        check(&state, &steps, None).ok()?;
        Some(ReadOnlyTxn { steps: Some(steps), ..ReadOnlyTxn::new(request, revision) })
    }

    /// Runs a read-only transaction to its end on this thread. Restarts it a limited number of times if its revision is
    /// compacted.
    pub fn read_txn(&self, request: &TxnRequest) -> Result<TxnReply, Error> {
        for _ in 0..RESTARTS_MAX {
            let mut reading = self.begin_txn(request);
            loop {
                match reading.turn(self)? {
                    TxnProgress::Pending => {}
                    TxnProgress::NeedsRange(long) => match long.run()? {
                        Some(reply) => reading.found(reply),
                        None => break,
                    },
                    TxnProgress::Done(answer) => return Ok(answer),
                    TxnProgress::Compacted => break,
                }
            }
        }
        Err(Error::Compacted)
    }
}

impl<'a> ReadOnlyTxn<'a> {
    fn new(request: &'a TxnRequest, revision: i64) -> Self {
        let choosing = BranchChooser::new(request);
        Self { revision, choosing, steps: None, passed: 0, found: Vec::new(), held_bytes: 0, work: 0 }
    }

    /// Returns the bytes of memory that the replies so far occupy until they are sent.
    pub fn held_bytes(&self) -> usize {
        self.held_bytes
    }

    /// Returns the estimated CPU time spent since the previous call, in units of the time to process one byte.
    pub fn take_work(&mut self) -> u64 {
        std::mem::take(&mut self.work)
    }

    /// Records `reply` as the result of the transaction's next range request.
    pub fn found(&mut self, reply: RangeReply) {
        self.held_bytes += size_of::<RangeReply>() + reply.items.held_bytes();
        self.found.push(reply);
    }

    /// Continues the transaction for one turn: about 0.25 ms of comparisons or range requests. A turn can take longer,
    /// because it does not pause inside a range request. If one range request needs more than about 2 ms, this method
    /// returns it to the caller as [`TxnProgress::NeedsRange`].
    pub fn turn(&mut self, reader: &StoreReader) -> Result<TxnProgress, Error> {
        // Evaluate the comparisons, which may take several turns.
        if self.steps.is_none() {
            let mut work_left = TURN_WORK;
            let chosen = self.choosing.turn(Source::Shared(&reader.core), self.revision, &mut work_left);
            self.work += TURN_WORK - work_left;

            let state = reader.core.state.read();
            if self.revision < state.compact_revision {
                return Ok(TxnProgress::Compacted);
            }
            let Some(steps) = chosen.map_err(|failure| client_error(&reader.core, failure))? else {
                return Ok(TxnProgress::Pending);
            };
            check(&state, &steps, None)?;
            self.steps = Some(steps);
        }

        // Run the ranges of the chosen branches.
        let turn_end = self.work + TURN_WORK;
        while let Some(&step) = self.steps.as_deref().unwrap_or_default().get(self.passed) {
            self.passed += 1;
            let Step::Range(range) = step else { continue };
            let reply = match scan::begin(&reader.core, range, Some(self.revision))? {
                RangeStart::Done(reply) => reply,
                RangeStart::Long(long) => {
                    self.work += scan::SHORT_WORK_MAX;
                    return Ok(TxnProgress::NeedsRange(long));
                }
            };
            self.work += reply.work + key_work(&range.key);
            self.found(reply);
            if self.work >= turn_end {
                return Ok(TxnProgress::Pending);
            }
        }

        // All ranges are done. Arrange their replies in the shape of the nested transactions.
        let steps = self.steps.as_deref().unwrap_or_default();
        reader.core.counters.txns.fetch_add(1, Relaxed);
        let mut found = std::mem::take(&mut self.found).into_iter();
        let answer = answer_each(&mut steps.iter(), &mut |step| {
            let reply = if matches!(step, Step::Range(_)) { found.next() } else { None };
            Ok::<_, Error>(reply.map_or(OperationReply::Nothing, OperationReply::Range))
        })?;
        Ok(TxnProgress::Done(TxnReply { revision: self.revision, ..answer }))
    }
}

/// Converts a failure into the error for the client. A disk error also marks the store as corrupt.
fn client_error(core: &Core, failure: Failure) -> Error {
    match failure {
        Failure::Outcome(error) => error,
        Failure::Disk(error) => core.report_corruption(&error),
    }
}
