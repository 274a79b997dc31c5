//! The leader's stream of deadline updates to one follower. It uses go-back-N over the sequence of deadline changes.
//!
//! The stream needs no retransmission buffer. Only the newest deadline of each lease matters, and the leader reads it
//! from [`LeaseClocks`] again when it resends.

use super::{ITEMS_PER_MESSAGE_MAX, LeaseClocks};
use quorate_proto::quoratepb::{LeaseUpdate, LeaseUpdateAck};

/// Number of unacknowledged changes at which the leader stops sending to a follower.
const WINDOW: u64 = ITEMS_PER_MESSAGE_MAX as u64;

/// The sequence numbers that the leader has sent to one follower, and that the follower has acknowledged.
#[derive(Debug, Default)]
pub(super) struct Stream {
    /// The id of the follower's copy of the deadlines. Updates and acknowledgements carry it, so that messages for an
    /// earlier copy, such as the one before a restart, are ignored.
    pub(super) copy: u64,
    /// How often the leader has gone back to resend. Acknowledgements echo this number. Several of them may report the
    /// same gap, and only the first still has the current number, so the leader goes back once for each gap.
    attempt: u64,
    sent: u64,
    received: u64,
    /// The sequence number at which the follower was last fully up to date: it holds each deadline that the leader had
    /// at that point, or a later one. Unlike `received`, it stays put while the follower catches up.
    pub(super) complete: u64,
    /// Whether the follower is catching up. If so, the next update does not wait for a tick.
    is_behind: bool,
}

impl Stream {
    /// Creates the stream for a follower that needs all deadlines.
    pub(super) fn new(copy: u64) -> Self {
        Self { copy, is_behind: true, ..Self::default() }
    }

    /// Returns the next update to send, if any. `awaited` is the highest sequence number that a caller waits for.
    pub(super) fn next(
        &mut self,
        now_ms: u64,
        term: u64,
        clocks: &LeaseClocks,
        awaited: u64,
        is_tick: bool,
    ) -> Option<LeaseUpdate> {
        let after = self.sent;
        let newest = clocks.sequence();
        let is_wanted = after < newest && (after < awaited || self.is_behind || is_tick);
        let (deadlines, through) = if is_wanted && after - self.received < WINDOW {
            clocks.changed_after(now_ms, after)
        } else if is_tick && self.complete < after {
            // The follower has not confirmed all updates. Send an empty one: the reply either reports a gap, if an
            // update was lost, or replaces a lost acknowledgement.
            (Vec::new(), after)
        } else {
            return None;
        };

        let more = through < newest;
        self.sent = through;
        self.is_behind = more;
        Some(LeaseUpdate { term, copy: self.copy, attempt: self.attempt, after, through, more, deadlines })
    }

    /// Records the follower's acknowledgement. If it reports a gap, the stream goes back to the last change that the
    /// follower received.
    pub(super) fn acknowledged(&mut self, ack: LeaseUpdateAck, newest: u64) {
        if ack.copy != self.copy || ack.received.max(ack.complete) > newest {
            return;
        }

        self.received = self.received.max(ack.received);
        self.complete = self.complete.max(ack.complete);
        self.sent = self.sent.max(self.received);
        if ack.gap && ack.attempt == self.attempt {
            self.attempt += 1;
            self.sent = self.received;
            self.is_behind = true;
        }
    }
}
