//! A follower's side of deadline replication: applies the leader's updates, and reports its deadlines to a new leader.
//!
//! The leader numbers its updates, and the follower applies them only in that order. So a delayed update cannot undo a
//! newer renewal.
//!
//! A restarted follower must ignore the updates that were sent before its restart, because it has forgotten which of
//! them it had applied. To recognize them, it picks a random number at each start, called `copy_id`. The leader puts that
//! number into each update, and the follower ignores updates with any other number.

use super::LeaseClocks;
use quorate_proto::quoratepb::{DeadlinesReply, DeadlinesRequest, LeaseUpdate, LeaseUpdateAck};

/// Tracks how many of the leader's deadline changes this follower has applied. The deadlines themselves are in
/// [`LeaseClocks`].
#[derive(Debug)]
pub(crate) struct LeaseFollower {
    /// A random number that identifies this follower's copy of the lease deadlines. When the leader sees that the
    /// number has changed, it sends all deadlines again.
    copy_id: u64,
    term: u64,
    /// The sequence number of the last deadline change that this follower has applied. The leader numbers its changes,
    /// and the follower applies them in that order.
    received: u64,
    /// The sequence number at which this follower was last fully up to date with the leader's deadlines. It normally
    /// equals `received`. If the leader splits its changes over several updates, `received` advances with each update,
    /// but this field advances only with the last one.
    complete: u64,
    /// Set while this member may have forgotten renewals that it acknowledged before it restarted. (Deadlines are kept
    /// only in memory.) The value is the time at which this process started. It becomes `None` once a leader has sent
    /// this process all deadlines.
    uninformed_since_ms: Option<u64>,
}

impl LeaseFollower {
    /// Creates a member's lease replication state at start-up, before any leader has sent it deadlines. `copy_id`
    /// identifies this member's copy of the deadlines. It must be random, so that the leader notices a restart and
    /// sends all deadlines again.
    pub(crate) fn new(now_ms: u64, copy_id: u64) -> Self {
        Self { copy_id, term: 0, received: 0, complete: 0, uninformed_since_ms: Some(now_ms) }
    }

    /// Like [`Self::new`], but for a member's first start after an import from etcd. After a normal start, a member may
    /// have forgotten renewals, so a new leader extends all leases as a precaution. An imported member has never run
    /// and has forgotten nothing, so it does not cause that extension.
    pub(crate) fn after_import(copy_id: u64) -> Self {
        Self { uninformed_since_ms: None, ..Self::new(0, copy_id) }
    }

    /// Returns the random number that identifies this copy of the deadlines. The follower reports it in each heartbeat
    /// reply.
    pub(crate) fn copy_id(&self) -> u64 {
        self.copy_id
    }

    /// Returns the term of the leader that most recently sent lease deadlines to this follower, or 0 if none has.
    pub(crate) fn term(&self) -> u64 {
        self.term
    }

    /// Makes the leader send all lease deadlines again. This works by changing `copy_id`, the number that identifies this
    /// follower's copy of the deadlines. The leader sees the new number in the next heartbeat reply, and assumes that
    /// the follower has no deadlines.
    pub(crate) fn request_all(&mut self) {
        self.copy_id = self.copy_id.wrapping_add(1);
        (self.received, self.complete) = (0, 0);
    }

    /// Applies an update of lease deadlines from the current leader, and returns the acknowledgement.
    /// - If the update arrives out of order, it is not applied, but an acknowledgement is still returned.
    /// - If the update is addressed to another copy of the deadlines (`copy` is not `self.copy_id`), returns `None`. That
    ///   happens, for example, if the leader sent it before this member restarted.
    pub(crate) fn apply_update(
        &mut self,
        now_ms: u64,
        update: LeaseUpdate,
        clocks: &mut LeaseClocks,
    ) -> Option<LeaseUpdateAck> {
        let LeaseUpdate { term, copy, attempt, after, through, more, deadlines } = update;
        if copy != self.copy_id {
            return None;
        }
        if term != self.term {
            (self.term, self.received, self.complete) = (term, 0, 0);
        }

        let gap = after > self.received;
        if !gap && through >= self.received {
            for deadline in deadlines {
                clocks.set_from_leader(now_ms, deadline);
            }
            self.received = through;
            if !more {
                self.complete = through;
                self.uninformed_since_ms = None;
            }
        }
        Some(LeaseUpdateAck { term, copy, attempt, received: self.received, complete: self.complete, gap })
    }

    /// Answers a new leader's request for this member's lease deadlines. The reply holds as many deadlines as fit into
    /// one message, starting at the requested lease id.
    pub(crate) fn reply(&self, now_ms: u64, request: DeadlinesRequest, clocks: &LeaseClocks) -> DeadlinesReply {
        let DeadlinesRequest { term, first_id } = request;
        let (deadlines, next_id) = clocks.page(now_ms, first_id);
        let uninformed_ms = self.uninformed_since_ms.map(|since_ms| now_ms.saturating_sub(since_ms));
        DeadlinesReply { term, first_id, deadlines, next_id, uninformed_ms }
    }
}
