//! The leader's side of one follower's copy of the deadlines: go-back-N over the sequence of changes.
//!
//! Nothing is kept for a resend, since the leader's table has the newest change of every lease.

use super::{ITEMS_PER_MESSAGE_MAX, LeaseClocks};
use quorate_proto::quoratepb::{LeaseUpdate, LeaseUpdateAck};

/// Changes that may be on their way to a follower before the leader waits for its acknowledgement.
const WINDOW: u64 = ITEMS_PER_MESSAGE_MAX as u64;

/// The updates that one follower was sent and has acknowledged.
#[derive(Debug, Default)]
pub(super) struct Stream {
    pub(super) copy: u64,
    attempt: u64,
    sent: u64,
    received: u64,
    pub(super) complete: u64,
    /// The follower lacks more than the newest changes, so the next update does not wait for a tick.
    is_behind: bool,
}

impl Stream {
    /// The stream for a copy that has nothing.
    pub(super) fn new(copy: u64) -> Self {
        Self { copy, is_behind: true, ..Self::default() }
    }

    /// The update to send now, if any. `awaited`: the sequence number that callers wait for.
    pub(super) fn next(
        &mut self,
        now_ms: u64,
        term: u64,
        clocks: &LeaseClocks,
        awaited: u64,
        is_tick: bool,
    ) -> Option<LeaseUpdate> {
        let (after, newest) = (self.sent, clocks.sequence());
        let is_wanted = after < newest && (after < awaited || self.is_behind || is_tick);
        let (deadlines, through) = if is_wanted && after - self.received < WINDOW {
            clocks.changed_after(now_ms, after)
        } else if is_tick && self.complete < after {
            // An empty update finds out whether an earlier one, or its acknowledgement, was lost.
            (Vec::new(), after)
        } else {
            return None;
        };

        let more = through < newest;
        (self.sent, self.is_behind) = (through, more);
        Some(LeaseUpdate { term, copy: self.copy, attempt: self.attempt, after, through, more, deadlines })
    }

    /// Takes the follower's acknowledgement.
    pub(super) fn acknowledged(&mut self, ack: LeaseUpdateAck, newest: u64) {
        if ack.copy != self.copy || ack.received.max(ack.complete) > newest {
            return;
        }

        self.received = self.received.max(ack.received);
        self.complete = self.complete.max(ack.complete);
        self.sent = self.sent.max(self.received);
        if ack.gap && ack.attempt == self.attempt {
            self.attempt += 1;
            (self.sent, self.is_behind) = (self.received, true);
        }
    }
}
