//! The leader's stream of lease deadline updates to one follower. Deadline changes are numbered in sequence. If an
//! update is lost, the leader resends everything after the last change that the follower received (go-back-N).
//!
//! The stream needs no retransmission buffer. Only the newest deadline of each lease matters, and the leader reads it
//! from [`LeaseClocks`] again when it resends.

use super::{ITEMS_PER_MESSAGE_MAX, LeaseClocks};
use quorate_proto::quoratepb::{LeaseUpdate, LeaseUpdateAck};

/// The leader pauses its updates to a follower while that follower has this many unacknowledged deadline changes.
const WINDOW: u64 = ITEMS_PER_MESSAGE_MAX as u64;

/// The sequence numbers that the leader has sent to one follower, and that the follower has acknowledged.
#[derive(Debug, Default)]
pub(super) struct Stream {
    /// The id of the follower's copy of the deadlines. Updates and acknowledgements carry it, so that messages for an
    /// earlier copy, such as the one before a restart, are ignored.
    pub(super) copy: u64,
    /// Number of times that the leader has rewound this stream to resend lost updates. Each update carries this number,
    /// and its acknowledgement echoes it. Several acknowledgements may report the same loss. The leader rewinds for the
    /// first one, and does not rewind for the others because their number is then outdated.
    attempt: u64,
    sent: u64,
    received: u64,
    /// The sequence number at which the follower was last fully up to date: it holds each deadline that the leader had
    /// at that point, or a later one. Unlike `received`, it stays put while the follower catches up.
    pub(super) complete: u64,
    /// Whether the follower is catching up on a backlog of changes. If so, the next update is sent as soon as possible.
    /// Otherwise changes gather until the next tick, unless a reply to a client waits for them.
    is_behind: bool,
}

impl Stream {
    /// Creates the stream for a follower that needs all deadlines.
    pub(super) fn new(copy: u64) -> Self {
        Self { copy, is_behind: true, ..Self::default() }
    }

    /// Returns the next deadline update for this follower, if one is due. Changes are normally sent once per tick, but
    /// those up to the sequence number `awaited` are sent at once. A reply to a client is waiting for a quorum to
    /// acknowledge them.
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
            // The follower has not acknowledged everything that was sent. Send an empty update to make it answer again.
            // If an update was lost, the answer reports the gap. If only an acknowledgement was lost, the answer
            // replaces it.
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
