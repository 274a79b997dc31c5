//! The leader's stream of lease deadline updates to one follower. Deadline changes are numbered in sequence. If an
//! update is lost, the leader resends everything after the last change that the follower received (go-back-N).
//!
//! The stream needs no retransmission buffer. Only the newest deadline of each lease matters, and the leader reads it
//! from [`LeaseClocks`] again when it resends.

use super::{ITEMS_PER_MESSAGE_MAX, LeaseClocks};
use quorate_proto::quoratepb::{LeaseUpdate, LeaseUpdateAck};

/// The leader pauses its updates to a follower while that follower has this many unacknowledged deadline changes.
const WINDOW: u64 = ITEMS_PER_MESSAGE_MAX as u64;

/// The leader's progress in sending deadline changes to one follower: how far it has sent them, and how far the
/// follower has acknowledged them. Both positions are sequence numbers.
#[derive(Debug, Default)]
pub(super) struct Stream {
    /// A random number that identifies the follower's copy of the lease deadlines. The follower changes it when it
    /// needs all deadlines again, for example after a restart. Updates and acknowledgements carry the number, so that
    /// messages from before the change are ignored.
    pub(super) copy: u64,
    /// Number of times that the leader has rewound this stream to resend lost updates. Each update carries this number,
    /// and its acknowledgement repeats it. Several acknowledgements may report the same loss. To rewind only once for
    /// that loss, the leader ignores reports that carry an older number.
    attempt: u64,
    sent: u64,
    received: u64,
    /// The sequence number at which the follower was last fully up to date with the leader's deadlines. It normally
    /// equals `received`. If the leader splits its changes over several updates, `received` advances as the follower
    /// acknowledges each update, but this field advances only with the last one.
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

    /// Returns the next deadline update for this follower, if one is due. Changes are normally sent once per tick. But
    /// changes up to the sequence number `awaited` are sent at once, because the leader cannot reply to a client until
    /// a quorum has them.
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
            // The follower has not acknowledged everything that was sent, so an update or an acknowledgement may be
            // lost. Send an empty update. The follower answers it with a new acknowledgement, which also reports any
            // missing update.
            (Vec::new(), after)
        } else {
            return None;
        };

        let more = through < newest;
        self.sent = through;
        self.is_behind = more;
        Some(LeaseUpdate { term, copy: self.copy, attempt: self.attempt, after, through, more, deadlines })
    }

    /// Records the follower's acknowledgement. If `ack` reports a lost update, the leader will resend everything after
    /// the last deadline change that the follower received.
    ///
    /// `newest` is the highest sequence number that the leader has used. An `ack` for a higher number is invalid, and
    /// is ignored.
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
