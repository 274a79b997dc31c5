//! Tracks the lease renewals and TTL queries of local callers until the leader answers them.
//!
//! Serving a request twice does no harm, so an unanswered request is simply sent again. A request is identified by a
//! number, its ticket. Its caller gets exactly one reply or refusal.

use quorate_proto::quoratepb::LeaseRequest;
use std::collections::BTreeMap;

struct PendingRequest {
    request: LeaseRequest,
    since_ms: u64,
    /// The tick at which the request was sent to the leader, or `None` if it is still to be sent.
    sent: Option<u64>,
}

/// The lease requests that have no reply yet.
#[derive(Default)]
pub(crate) struct PendingLeaseRequests {
    open: BTreeMap<u64, PendingRequest>,
    has_unsent: bool,
    /// The key in `open` at which `take_unsent` starts to search, so that it need not scan the whole map. All requests
    /// with lower keys have been sent.
    first_unsent: u64,
}

impl PendingLeaseRequests {
    /// Queues a request. Returns `false` if `max` requests are open already.
    pub(crate) fn add(&mut self, now_ms: u64, request: LeaseRequest, max: usize) -> bool {
        if self.open.len() >= max {
            return false;
        }

        self.first_unsent = if self.has_unsent { self.first_unsent.min(request.ticket) } else { request.ticket };
        self.has_unsent = true;
        self.open.insert(request.ticket, PendingRequest { request, since_ms: now_ms, sent: None });
        true
    }

    /// Returns the unsent requests and marks them as sent at `tick`.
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

    /// Marks the requests that were sent at `up_to_tick` or earlier as unsent, so that they are sent again.
    pub(crate) fn resend(&mut self, up_to_tick: u64) {
        for open in self.open.values_mut() {
            self.has_unsent |= open.sent.take_if(|sent| *sent <= up_to_tick).is_some();
        }
        self.first_unsent = 0;
    }

    /// Stops tracking a request because its reply has arrived. Returns `false` if the request was already answered or
    /// has timed out.
    pub(crate) fn close(&mut self, ticket: u64) -> bool {
        self.open.remove(&ticket).is_some()
    }

    /// Removes the requests that have timed out, that is, were queued at `before_ms` or earlier. Returns their tickets.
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
