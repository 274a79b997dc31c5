//! Transactions that write nothing, as of one revision, in turns.
//!
//! A request of a few kilobytes can have every key of the store compared and read a thousand times. So whoever answers it goes on turn
//! by turn, and does something else in between; the lock is free between them. The index keeps the versions of the revision;
//! should compaction overtake it, the reading has to begin again.

use super::{RangeReply, StoreReader};
use crate::answer::{OperationAnswer, TxnAnswer};
use crate::error::Error;
use crate::ranges::{self, LongRange, RESTARTS_MAX, Ranged};
use crate::state::{Core, TURN_WORK, key_work};
use crate::txn::{Choosing, Failure, Step, answer_each, check, choose_ranges};
use quorate_proto::etcdserverpb::TxnRequest;
use std::sync::atomic::Ordering::Relaxed;

/// A transaction on its way to its answer.
pub struct TxnReading<'a> {
    revision: i64,
    choosing: Choosing<'a>,
    /// What the comparisons chose, once all are judged.
    steps: Option<Vec<Step<'a>>>,
    /// How many of the steps were looked at.
    passed: usize,
    found: Vec<RangeReply>,
    held_bytes: usize,
    /// The work that was not reported yet.
    work: u64,
}

/// What a turn came to.
pub enum Turn {
    /// There is more to do.
    GoesOn,
    /// The next range is long. The caller runs it, and passes the reply to [`TxnReading::found`].
    Needs(LongRange),
    /// The answer.
    Done(TxnAnswer),
    /// Compaction forgot what is still to be read.
    Overtaken,
}

impl StoreReader {
    /// Begins to read a transaction without writes, as of what is applied.
    pub fn begin_txn<'a>(&self, request: &'a TxnRequest) -> TxnReading<'a> {
        TxnReading::new(request, self.revision())
    }

    /// Whether a transaction that may write would have nothing to write, as of what is applied.
    pub fn txn_only_reads(&self, request: &TxnRequest) -> bool {
        choose_ranges(&self.core.state.read(), request).is_some()
    }

    /// Begins to read such a transaction; `None`: it would write, and has to be replicated.
    pub fn begin_txn_unless_it_writes<'a>(&self, request: &'a TxnRequest) -> Option<TxnReading<'a>> {
        let state = self.core.state.read();
        let steps = choose_ranges(&state, request)?;
        // What refuses it is told when it is applied.
        check(&state, &steps).ok()?;
        Some(TxnReading { steps: Some(steps), ..TxnReading::new(request, state.revision) })
    }

    /// All turns of a transaction without writes, one after the other.
    pub fn read_txn(&self, request: &TxnRequest) -> Result<TxnAnswer, Error> {
        for _ in 0..RESTARTS_MAX {
            let mut reading = self.begin_txn(request);
            loop {
                match reading.turn(self)? {
                    Turn::GoesOn => {}
                    Turn::Needs(long) => match long.run()? {
                        Some(reply) => reading.found(reply),
                        None => break,
                    },
                    Turn::Done(answer) => return Ok(answer),
                    Turn::Overtaken => break,
                }
            }
        }
        Err(Error::Compacted)
    }
}

impl<'a> TxnReading<'a> {
    fn new(request: &'a TxnRequest, revision: i64) -> Self {
        let choosing = Choosing::new(request);
        Self { revision, choosing, steps: None, passed: 0, found: Vec::new(), held_bytes: 0, work: 0 }
    }

    /// Memory that the answer takes so far, until it is sent.
    pub fn held_bytes(&self) -> usize {
        self.held_bytes
    }

    /// The work of the turns since the last call.
    pub fn take_work(&mut self) -> u64 {
        std::mem::take(&mut self.work)
    }

    /// Takes the reply to the next range.
    pub fn found(&mut self, reply: RangeReply) {
        self.held_bytes += size_of::<RangeReply>() + reply.items.held_bytes();
        self.found.push(reply);
    }

    /// Goes on for a quarter of a millisecond, or for one short range.
    pub fn turn(&mut self, reader: &StoreReader) -> Result<Turn, Error> {
        if self.steps.is_none() {
            let state = reader.core.state.read();
            if self.revision < state.compact_revision {
                return Ok(Turn::Overtaken);
            }
            let mut work_left = TURN_WORK;
            let chosen = self.choosing.turn(&state, self.revision, &mut work_left);
            self.work += TURN_WORK - work_left;
            let Some(steps) = chosen.map_err(|failure| told(&reader.core, failure))? else {
                return Ok(Turn::GoesOn);
            };
            check(&state, &steps)?;
            self.steps = Some(steps);
        }

        let turn_end = self.work + TURN_WORK;
        while let Some(&step) = self.steps.as_deref().unwrap_or_default().get(self.passed) {
            self.passed += 1;
            let Step::Range(range) = step else { continue };
            let reply = match ranges::begin(&reader.core, range, Some(self.revision))? {
                Ranged::Done(reply) => reply,
                Ranged::Long(long) => {
                    self.work += ranges::SHORT_WORK_MAX;
                    return Ok(Turn::Needs(long));
                }
            };
            self.work += reply.work + key_work(&range.key);
            self.found(reply);
            if self.work >= turn_end {
                return Ok(Turn::GoesOn);
            }
        }

        let steps = self.steps.as_deref().unwrap_or_default();
        reader.core.counters.txns.fetch_add(1, Relaxed);
        let mut found = std::mem::take(&mut self.found).into_iter();
        let answer = answer_each(&mut steps.iter(), &mut |step| {
            let reply = if matches!(step, Step::Range(_)) { found.next() } else { None };
            Ok::<_, Error>(reply.map_or(OperationAnswer::Nothing, OperationAnswer::Range))
        })?;
        Ok(Turn::Done(TxnAnswer { revision: self.revision, ..answer }))
    }
}

fn told(core: &Core, failure: Failure) -> Error {
    match failure {
        Failure::Outcome(error) => error,
        Failure::Disk(error) => core.broken(&error),
    }
}
