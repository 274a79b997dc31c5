//! The leader's part: it serves requests about leases, replies when a quorum has the result, and picks the leases that end.
//!
//! Invariants: nothing is served or ended before the recovery is over. A lease whose expiry is proposed is not renewed. A request
//! waits for the store only if the log has changed its own lease, so that other sessions live through a stall of every disk.

use super::LeaseClocks;
use super::recovery::Recovery;
use super::stream::Stream;
use quorate_proto::quoratepb::peer_message::Kind;
use quorate_proto::quoratepb::{DeadlinesReply, LeaseExpire, LeaseReply, LeaseRequest, LeaseUpdateAck};
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// Expiries in one entry at the most. One entry is under way at a time, so that clients' commands get their turns in between.
const EXPIRIES_MAX: usize = 1_000;
/// A lease that outlives its expiry, as under a CORRUPT alarm, is tried again after so long, ms.
const EXPIRY_RETRY_MS: u64 = 500;

/// The process that waits for a reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Asker {
    pub(crate) member: u64,
    pub(crate) process: u64,
}

#[derive(Debug)]
enum Phase {
    /// The store has not applied the entries of earlier terms.
    Elected,
    Recovering(Recovery),
    Serving,
}

/// The state of one term of leadership.
#[derive(Debug)]
pub(crate) struct LeaseLeader {
    term: u64,
    phase: Phase,
    streams: BTreeMap<u64, Stream>,
    /// Requests that were not looked at.
    arrived: Vec<(Asker, LeaseRequest)>,
    /// Requests that wait for the store. They have a bound of their own, so that they cannot keep other leases' requests out.
    blocked: Vec<(Asker, LeaseRequest)>,
    /// Replies by rising sequence number, until a quorum has that.
    unconfirmed: VecDeque<(u64, Asker, LeaseReply)>,
    /// Every acknowledged renewal, of earlier terms too, is at or below this sequence number.
    promised: u64,
    /// Grants and revocations in the log that are not applied: lease and index, and the same by index.
    changing: BTreeSet<(i64, u64)>,
    changing_order: VecDeque<(u64, i64)>,
    /// The leases in the entry of expiries that is under way, and its index.
    expiring: BTreeSet<i64>,
    expiring_index: u64,
}

impl LeaseLeader {
    /// This member was elected.
    pub(crate) fn new(term: u64) -> Self {
        Self {
            term,
            phase: Phase::Elected,
            streams: BTreeMap::new(),
            arrived: Vec::new(),
            blocked: Vec::new(),
            unconfirmed: VecDeque::new(),
            promised: 0,
            changing: BTreeSet::new(),
            changing_order: VecDeque::new(),
            expiring: BTreeSet::new(),
            expiring_index: 0,
        }
    }

    /// Whether [`Self::begin_recovery`] is still to be called.
    pub(crate) fn awaits_recovery(&self) -> bool {
        matches!(self.phase, Phase::Elected)
    }

    /// The store has every lease and every member of earlier terms. `asked`: the voters that may know later deadlines.
    pub(crate) fn begin_recovery(&mut self, own_id: u64, asked: Vec<u64>) {
        self.phase = Phase::Recovering(Recovery::new(own_id, asked));
    }

    /// The members whose deadlines the recovery has; `None`: none is under way.
    pub(crate) fn recovered_from(&self) -> Option<&[u64]> {
        if let Phase::Recovering(recovery) = &self.phase { Some(&recovery.done) } else { None }
    }

    /// Takes a page of a voter's deadlines.
    pub(crate) fn hear_deadlines(&mut self, now_ms: u64, from: u64, reply: DeadlinesReply, clocks: &mut LeaseClocks) {
        if let Phase::Recovering(recovery) = &mut self.phase
            && reply.term == self.term
        {
            recovery.take(now_ms, from, reply, clocks);
        }
    }

    /// Whether the recovery is over.
    pub(crate) fn is_serving(&self) -> bool {
        matches!(self.phase, Phase::Serving)
    }

    /// Ends the recovery.
    pub(crate) fn begin_serving(&mut self, clocks: &mut LeaseClocks) {
        clocks.begin_order();
        self.promised = clocks.sequence();
        self.phase = Phase::Serving;
    }

    /// A follower names its copy. Another name than before means that it has nothing.
    pub(crate) fn hear_copy(&mut self, from: u64, copy: u64) {
        if self.streams.get(&from).is_none_or(|stream| stream.copy != copy) {
            self.streams.insert(from, Stream::new(copy));
        }
    }

    /// Drops the streams of members that were removed.
    pub(crate) fn retain_members(&mut self, is_member: impl Fn(u64) -> bool) {
        self.streams.retain(|&id, _| is_member(id));
    }

    /// Takes a follower's acknowledgement.
    pub(crate) fn hear_ack(&mut self, from: u64, ack: LeaseUpdateAck, clocks: &LeaseClocks) {
        if let Some(stream) = self.streams.get_mut(&from).filter(|_| ack.term == self.term) {
            stream.acknowledged(ack, clocks.sequence());
        }
    }

    /// Queues requests up to a bound. Their senders repeat the others.
    pub(crate) fn add(&mut self, asker: Asker, requests: Vec<LeaseRequest>, max: usize) {
        let room = max.saturating_sub(self.arrived.len() + self.unconfirmed.len());
        self.arrived.extend(requests.into_iter().take(room).map(|request| (asker, request)));
    }

    /// The entry at `index` grants or revokes this lease.
    pub(crate) fn proposed_change(&mut self, index: u64, id: i64) {
        self.changing.insert((id, index));
        self.changing_order.push_back((index, id));
    }

    /// The store has applied the log up to `index`, and the clocks have followed.
    pub(crate) fn applied(&mut self, now_ms: u64, index: u64, clocks: &mut LeaseClocks) {
        while let Some(&(changed, id)) = self.changing_order.front()
            && changed <= index
        {
            self.changing_order.pop_front();
            self.changing.remove(&(id, changed));
        }
        if self.expiring_index <= index {
            for id in std::mem::take(&mut self.expiring) {
                clocks.extend(now_ms, id, EXPIRY_RETRY_MS);
            }
        }
        self.arrived.append(&mut self.blocked);
    }

    /// Whether the store's progress would let something go on at once.
    pub(crate) fn awaits_applied(&self) -> bool {
        !self.blocked.is_empty() || !self.expiring.is_empty()
    }

    /// Serves the requests that can be served, and keeps up to `max` of the others. `commit`: no member has applied more than this.
    pub(crate) fn serve(&mut self, now_ms: u64, commit: u64, max: usize, clocks: &mut LeaseClocks) {
        if !self.is_serving() {
            return;
        }

        for (asker, request) in self.arrived.drain(..) {
            let LeaseRequest { ticket, id, renews } = request;
            // Another member may have told a client of a committed change already. An uncommitted change comes after this.
            let is_changed = self.changing.range((id, 0)..=(id, commit)).next().is_some();
            if is_changed || (renews && self.expiring.contains(&id)) {
                if self.blocked.len() < max {
                    self.blocked.push((asker, request));
                }
                continue;
            }

            let remaining_ms = if renews { clocks.renew(now_ms, id) } else { clocks.remaining_ms(now_ms, id) };
            self.unconfirmed.push_back((clocks.next_sequence(), asker, LeaseReply { ticket, remaining_ms }));
        }
    }

    /// The messages to send now, with their receivers.
    pub(crate) fn messages(&mut self, now_ms: u64, tick: u64, is_tick: bool, clocks: &LeaseClocks) -> Vec<(u64, Kind)> {
        match &mut self.phase {
            Phase::Elected => Vec::new(),
            Phase::Recovering(recovery) => {
                recovery.requests(self.term, tick).map(|(to, request)| (to, Kind::DeadlinesRequest(request))).collect()
            }
            Phase::Serving => {
                let awaited = self.unconfirmed.back().map_or(0, |(sequence, ..)| *sequence);
                let updates = self.streams.iter_mut().filter_map(|(&to, stream)| {
                    Some((to, Kind::LeaseUpdate(stream.next(now_ms, self.term, clocks, awaited, is_tick)?)))
                });
                updates.collect()
            }
        }
    }

    /// The followers whose copies have this sequence number.
    fn holders(&self, sequence: u64) -> impl Iterator<Item = u64> {
        self.streams.iter().filter(move |(_, stream)| stream.complete >= sequence).map(|(&id, _)| id)
    }

    /// Takes the replies that a quorum has confirmed. `is_quorum`: whether these followers and the leader are one.
    pub(crate) fn take_confirmed(
        &mut self,
        is_quorum: impl Fn(&mut dyn Iterator<Item = u64>) -> bool,
    ) -> BTreeMap<Asker, Vec<LeaseReply>> {
        let count = self.unconfirmed.partition_point(|(sequence, ..)| is_quorum(&mut self.holders(*sequence)));
        let mut replies: BTreeMap<Asker, Vec<LeaseReply>> = BTreeMap::new();
        for (sequence, asker, reply) in self.unconfirmed.drain(..count) {
            self.promised = sequence;
            replies.entry(asker).or_default().push(reply);
        }
        replies
    }

    /// Whether a quorum of the present voters holds every acknowledged renewal.
    pub(crate) fn is_replicated(&self, is_quorum: impl Fn(&mut dyn Iterator<Item = u64>) -> bool) -> bool {
        self.is_serving() && (self.promised == 0 || is_quorum(&mut self.holders(self.promised)))
    }

    /// Takes leases whose time is over, for the entry that will have this index.
    pub(crate) fn take_expiries(&mut self, now_ms: u64, index: u64, clocks: &mut LeaseClocks) -> Vec<LeaseExpire> {
        if !self.expiring.is_empty() {
            return Vec::new();
        }

        let due = std::iter::from_fn(|| clocks.take_due(now_ms)).take(EXPIRIES_MAX);
        let expiries: Vec<LeaseExpire> =
            due.map(|(id, renewals)| LeaseExpire { id, term: self.term, renewals }).collect();
        self.expiring.extend(expiries.iter().map(|expiry| expiry.id));
        self.expiring_index = index;
        expiries
    }
}
