//! Renewals and questions of this member's own callers, until the leader has answered them.
//!
//! A request does no harm when it is served twice, so it is simply sent again. Invariant: each ticket gets one reply or refusal.

use quorate_proto::quoratepb::LeaseRequest;
use std::collections::BTreeMap;

struct Open {
    request: LeaseRequest,
    since_ms: u64,
    /// When it went to the leader, in ticks.
    sent: Option<u64>,
}

/// The requests without a reply.
#[derive(Default)]
pub(crate) struct LeaseCallers {
    open: BTreeMap<u64, Open>,
    has_unsent: bool,
    /// The lowest ticket that may be unsent, so that a turn need not look at all others.
    first_unsent: u64,
}

impl LeaseCallers {
    /// Queues a request; `false` when there are `max` already.
    pub(crate) fn add(&mut self, now_ms: u64, request: LeaseRequest, max: usize) -> bool {
        if self.open.len() >= max {
            return false;
        }
        self.first_unsent = if self.has_unsent { self.first_unsent.min(request.ticket) } else { request.ticket };
        self.has_unsent = true;
        self.open.insert(request.ticket, Open { request, since_ms: now_ms, sent: None });
        true
    }

    /// Takes the requests that go to the leader now.
    pub(crate) fn take_unsent(&mut self, tick: u64) -> Vec<LeaseRequest> {
        if !std::mem::take(&mut self.has_unsent) {
            return Vec::new();
        }
        let unsent = self.open.range_mut(self.first_unsent..).filter(|(_, open)| open.sent.is_none());
        let requests = unsent.map(|(_, open)| {
            open.sent = Some(tick);
            open.request
        });
        requests.collect()
    }

    /// Sends again what was sent at this tick or before.
    pub(crate) fn resend(&mut self, up_to_tick: u64) {
        for open in self.open.values_mut() {
            self.has_unsent |= open.sent.take_if(|sent| *sent <= up_to_tick).is_some();
        }
        self.first_unsent = 0;
    }

    /// Closes a request; `false` when it was closed before.
    pub(crate) fn close(&mut self, ticket: u64) -> bool {
        self.open.remove(&ticket).is_some()
    }

    /// Closes the requests that came at `before_ms` or earlier, and returns their tickets.
    pub(crate) fn take_expired(&mut self, before_ms: u64) -> Vec<u64> {
        let mut expired = Vec::new();
        self.open.retain(|&ticket, open| {
            let is_late = open.since_ms <= before_ms;
            expired.extend(is_late.then_some(ticket));
            !is_late
        });
        expired
    }
}
