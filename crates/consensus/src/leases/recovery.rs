//! Recovery after an election: the new leader collects the deadlines of a quorum, page by page, and keeps the latest
//! deadline of each lease.

use super::LeaseClocks;
use quorate_proto::quoratepb::{DeadlinesReply, DeadlinesRequest};
use std::collections::BTreeMap;

/// Ticks before an unanswered request for deadlines is first repeated. The pause doubles each time (exponential
/// backoff) up to `RETRY_TICKS_MAX`, because a reply may be large and the network slow.
const RETRY_TICKS_MIN: u64 = 2;
const RETRY_TICKS_MAX: u64 = 16;

/// The next page of lease deadlines to request from one voter, and when to send or repeat that request.
#[derive(Debug)]
struct PageRequest {
    first_id: i64,
    send_tick: u64,
    pause_ticks: u64,
}

impl PageRequest {
    fn from(first_id: i64) -> Self {
        Self { first_id, send_tick: 0, pause_ticks: RETRY_TICKS_MIN }
    }
}

/// A new leader's progress in collecting the lease deadlines of the other voters.
#[derive(Debug)]
pub(super) struct Recovery {
    wanted: BTreeMap<u64, PageRequest>,
    /// The members whose lease deadlines the new leader has received in full. The list includes the leader itself.
    pub(super) done: Vec<u64>,
}

impl Recovery {
    /// Starts to collect the lease deadlines of `other_voters`. The leader already has its own deadlines, so `own_id`
    /// counts as done from the start.
    pub(super) fn new(own_id: u64, other_voters: Vec<u64>) -> Self {
        Self {
            wanted: other_voters.into_iter().map(|id| (id, PageRequest::from(i64::MIN))).collect(),
            done: vec![own_id],
        }
    }

    /// Returns the requests for lease deadlines that must be sent or repeated at this tick, each with its receiver.
    pub(super) fn requests(&mut self, term: u64, tick: u64) -> impl Iterator<Item = (u64, DeadlinesRequest)> {
        self.wanted.iter_mut().filter(move |(_, wanted)| wanted.send_tick <= tick).map(move |(&to, wanted)| {
            wanted.send_tick = tick + wanted.pause_ticks;
            wanted.pause_ticks = (2 * wanted.pause_ticks).min(RETRY_TICKS_MAX);
            (to, DeadlinesRequest { term, first_id: wanted.first_id })
        })
    }

    /// Takes one page of a voter's lease deadlines, and keeps the later deadline for each lease. Ignores a page other
    /// than the one that the leader is waiting for.
    pub(super) fn merge_page(&mut self, now_ms: u64, from: u64, reply: DeadlinesReply, clocks: &mut LeaseClocks) {
        if self.wanted.get(&from).is_none_or(|wanted| wanted.first_id != reply.first_id) {
            return;
        }

        for deadline in reply.deadlines {
            clocks.extend(now_ms, deadline.id, deadline.remaining_ms);
        }
        // If `uninformed_ms` is set, the voter restarted that many ms ago, and no leader has sent it all deadlines
        // since. Just before the restart, the voter may have acknowledged a renewal of any lease, which it has now
        // forgotten. So treat every lease as renewed at the moment of the restart.
        if let Some(ago_ms) = reply.uninformed_ms {
            clocks.assume_renewed(now_ms, ago_ms);
        }

        if let Some(next_id) = reply.next_id {
            self.wanted.insert(from, PageRequest::from(next_id));
        } else {
            self.wanted.remove(&from);
            self.done.push(from);
        }
    }
}
