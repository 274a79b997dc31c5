//! The queue of linearizable reads, which use Raft's read-index protocol.
//!
//! Each read is identified by a number, its ticket. A ticket waits for the next read-index round, then for the result
//! of that round, and then until the store has applied the resulting index. One round serves all tickets that were
//! waiting when it began; later tickets wait for the next round. This module tracks only the tickets, and Raft runs the
//! rounds.
//!
//! Every ticket is answered exactly once. It succeeds only when the store has applied at least everything that was
//! committed before the ticket arrived.

use std::collections::VecDeque;
use std::ops::RangeInclusive;

/// Ticks after which an unanswered read-index request is repeated.
const RETRY_TICKS: u64 = 2;

#[derive(Clone, Copy, Debug)]
struct Ticket {
    number: u64,
    since_ms: u64,
}

/// The read-index round in progress.
struct Round {
    /// The sequence numbers of the round's read-index requests, from the first attempt to the latest retry. A reply to
    /// any of them ends the round. This is safe because all reads in `tickets` arrived before the first attempt.
    counters: RangeInclusive<u64>,
    tickets: Vec<Ticket>,
    attempt: Attempt,
}

/// Records when the latest read-index request was sent, and to which leader in which term. The request is repeated
/// after a timeout, or when the leader or the term changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Attempt {
    pub(crate) leader: u64,
    pub(crate) term: u64,
    pub(crate) tick: u64,
}

/// Reads whose read index is known. They may run once the store has applied `index`.
struct Confirmed {
    index: u64,
    tickets: Vec<Ticket>,
}

/// All linearizable reads that are not answered yet.
#[derive(Default)]
pub(crate) struct Reads {
    /// Reads that wait for the next read-index round to start.
    waiting: VecDeque<Ticket>,
    round: Option<Round>,
    /// Reads whose read index is known, in ascending order of that index.
    confirmed: VecDeque<Confirmed>,
    /// Total number of reads in `waiting`, `round` and `confirmed`.
    count: usize,
}

impl Reads {
    /// Queues the read that `number` identifies. Returns `false` if `max` reads are queued already.
    pub(crate) fn add(&mut self, now_ms: u64, number: u64, max: usize) -> bool {
        if self.count >= max {
            return false;
        }

        self.count += 1;
        self.waiting.push_back(Ticket { number, since_ms: now_ms });
        true
    }

    /// Gives the read index `index` to all reads that have none yet, without a read-index round. This is for a leader
    /// that is the only voter, and so has no quorum to ask.
    pub(crate) fn confirm_waiting(&mut self, index: u64) {
        let mut tickets: Vec<Ticket> = self.waiting.drain(..).collect();
        if let Some(round) = self.round.take() {
            tickets.extend(round.tickets);
        }
        self.confirm(index, tickets);
    }

    /// Returns whether the caller should send a read-index request now. A request either starts a round for the waiting
    /// reads, or retries the current round.
    ///
    /// If the result is `true`, `counter` is recorded as the request's sequence number. `counter` must be higher than
    /// in all earlier requests.
    pub(crate) fn begin_attempt(&mut self, counter: u64, attempt: Attempt) -> bool {
        if let Some(round) = &mut self.round {
            let same = round.attempt.leader == attempt.leader && round.attempt.term == attempt.term;
            if same && attempt.tick < round.attempt.tick + RETRY_TICKS {
                return false;
            }
            round.attempt = attempt;
            round.counters = *round.counters.start()..=counter;
            return true;
        }

        if self.waiting.is_empty() {
            return false;
        }
        self.round = Some(Round { counters: counter..=counter, tickets: self.waiting.drain(..).collect(), attempt });
        true
    }

    /// Handles the reply to the read-index request with the sequence number `counter`. If that request belongs to the
    /// current round, the round ends and its reads get the read index `index`.
    pub(crate) fn round_ended(&mut self, counter: u64, index: u64) {
        if let Some(round) = self.round.take_if(|round| round.counters.contains(&counter)) {
            self.confirm(index, round.tickets);
        }
    }

    fn confirm(&mut self, index: u64, tickets: Vec<Ticket>) {
        if tickets.is_empty() {
            return;
        }

        // After a leader change, `index` may be lower than the read index of reads that are already in `confirmed`. Use
        // the higher of the two, which keeps the queue sorted. Waiting for a higher index is always safe for a read.
        let index = self.confirmed.back().map_or(index, |newest| index.max(newest.index));
        self.confirmed.push_back(Confirmed { index, tickets });
    }

    /// Returns whether any read has its read index and waits only for the store to apply the log up to that index.
    pub(crate) fn awaits_applied(&self) -> bool {
        !self.confirmed.is_empty()
    }

    /// Removes the reads whose read index is at most `applied`. Returns the numbers that identify them.
    pub(crate) fn take_ready(&mut self, applied: u64) -> Vec<u64> {
        let mut ready = Vec::new();
        while self.confirmed.front().is_some_and(|confirmed| confirmed.index <= applied)
            && let Some(Confirmed { tickets, .. }) = self.confirmed.pop_front()
        {
            ready.extend(tickets.iter().map(|ticket| ticket.number));
        }
        self.count -= ready.len();
        ready
    }

    /// Removes the reads that arrived at `before_ms` or earlier and still have no read index. Returns the numbers that
    /// identify them.
    pub(crate) fn take_expired(&mut self, before_ms: u64) -> Vec<u64> {
        let mut expired = Vec::new();
        if let Some(round) = &mut self.round {
            let late = round.tickets.extract_if(.., |ticket| ticket.since_ms <= before_ms);
            expired.extend(late.map(|ticket| ticket.number));
            if round.tickets.is_empty() {
                self.round = None;
            }
        }

        while self.waiting.front().is_some_and(|ticket| ticket.since_ms <= before_ms)
            && let Some(ticket) = self.waiting.pop_front()
        {
            expired.push(ticket.number);
        }

        self.count -= expired.len();
        expired
    }
}
