//! A follower's side of the replication of deadlines: how far its copy is, and what it tells a new leader.
//!
//! Invariant: updates are taken in their order, and only if they were made for this copy. An update for an earlier process could
//! otherwise take back a renewal that this member has acknowledged.

use super::LeaseClocks;
use quorate_proto::quoratepb::{DeadlinesReply, DeadlinesRequest, LeaseUpdate, LeaseUpdateAck};

/// The position of a follower's copy in its leader's sequence of changes.
#[derive(Debug)]
pub(crate) struct LeaseCopy {
    name: u64,
    term: u64,
    received: u64,
    complete: u64,
    /// When this process started, until it has had a complete copy.
    uninformed_since_ms: Option<u64>,
}

impl LeaseCopy {
    /// The empty copy of a process that starts. `name` is random.
    pub(crate) fn new(now_ms: u64, name: u64) -> Self {
        Self { name, term: 0, received: 0, complete: 0, uninformed_since_ms: Some(now_ms) }
    }

    /// The empty copy of the first process of a member, which cannot have forgotten a renewal.
    pub(crate) fn first(name: u64) -> Self {
        Self { uninformed_since_ms: None, ..Self::new(0, name) }
    }

    /// The name that the leader is told with each reply to a heartbeat.
    pub(crate) fn name(&self) -> u64 {
        self.name
    }

    /// The term of the newest update that was taken.
    pub(crate) fn term(&self) -> u64 {
        self.term
    }

    /// Asks the leader for all deadlines again.
    pub(crate) fn begin_anew(&mut self) {
        self.name = self.name.wrapping_add(1);
        (self.received, self.complete) = (0, 0);
    }

    /// Takes an update from the leader of the current term.
    pub(crate) fn take(
        &mut self,
        now_ms: u64,
        update: LeaseUpdate,
        clocks: &mut LeaseClocks,
    ) -> Option<LeaseUpdateAck> {
        let LeaseUpdate { term, copy, attempt, after, through, more, deadlines } = update;
        if copy != self.name {
            return None;
        }
        if term != self.term {
            (self.term, self.received, self.complete) = (term, 0, 0);
        }

        let gap = after > self.received;
        if !gap && through >= self.received {
            for deadline in deadlines {
                clocks.copy(now_ms, deadline);
            }
            self.received = through;
            if !more {
                self.complete = through;
                self.uninformed_since_ms = None;
            }
        }
        Some(LeaseUpdateAck { term, copy, attempt, received: self.received, complete: self.complete, gap })
    }

    /// Answers a new leader.
    pub(crate) fn reply(&self, now_ms: u64, request: DeadlinesRequest, clocks: &LeaseClocks) -> DeadlinesReply {
        let DeadlinesRequest { term, first_id } = request;
        let (deadlines, next_id) = clocks.page(now_ms, first_id);
        let uninformed_ms = self.uninformed_since_ms.map(|since_ms| now_ms.saturating_sub(since_ms));
        DeadlinesReply { term, first_id, deadlines, next_id, uninformed_ms }
    }
}
