//! The leader's side of the lease protocol: serves lease requests, replies once a quorum has the result, and picks the
//! leases that expire.
//!
//! A new leader first collects the deadlines of a quorum. This step is called the recovery. Until it ends, the leader
//! serves no request and expires no lease.
//!
//! After the recovery, a request waits for the store only if its own lease has a grant, revocation or expiry that is
//! not applied yet. So clients can renew all other leases even if every disk hangs.
//!
//! The leader does not renew a lease whose expiry it has proposed.

use super::LeaseClocks;
use super::recovery::Recovery;
use super::stream::Stream;
use quorate_proto::quoratepb::peer_message::Kind;
use quorate_proto::quoratepb::{DeadlinesReply, LeaseExpire, LeaseReply, LeaseRequest, LeaseUpdateAck};
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// Maximum number of `LeaseExpire` commands in one log entry. The leader proposes the next such entry only after the
/// previous one is applied, so that clients' commands get their turn in between.
const EXPIRIES_MAX: usize = 1_000;
/// The time after which the leader proposes a `LeaseExpire` command again. A retry is needed if the store
/// applied the command without ending the lease, for example during a CORRUPT alarm.
const EXPIRY_RETRY_MS: u64 = 500;

/// The sender of a lease request: a member's id, and the random id of its process. The process id lets a restarted
/// member ignore replies to requests from before the restart.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Requester {
    pub(crate) member: u64,
    pub(crate) process: u64,
}

#[derive(Debug)]
enum Phase {
    /// The leader waits for its store to apply the entries of earlier terms.
    Elected,
    Recovering(Recovery),
    Serving,
}

/// A reply to a lease request, which the leader holds back until a quorum has acknowledged the number `sequence`.
/// Replies and deadline changes take their sequence numbers from the same counter, so the acknowledgements also cover
/// all earlier deadline changes.
#[derive(Debug)]
struct Unconfirmed {
    sequence: u64,
    requester: Requester,
    reply: LeaseReply,
}

/// A grant or revocation of the lease `id` in the log entry at `index`. Values sort by `id`, and then by `index`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct PendingChange {
    id: i64,
    index: u64,
}

/// The leader's lease state for one term.
#[derive(Debug)]
pub(crate) struct LeaseLeader {
    term: u64,
    phase: Phase,
    streams: BTreeMap<u64, Stream>,
    /// Requests that wait for the next call of [`Self::serve`].
    arrived: Vec<(Requester, LeaseRequest)>,
    /// Requests that wait for the store to apply a grant, revocation or expiry of their lease. They do not count
    /// towards the length limit of `arrived`, so that they cannot crowd out requests for other leases.
    blocked: Vec<(Requester, LeaseRequest)>,
    /// Replies that wait for a quorum, in ascending order of sequence number.
    unconfirmed: VecDeque<Unconfirmed>,
    /// The sequence number that a follower must reach to have every renewal that was acknowledged to a client.
    ///
    /// It is the number of the newest reply that a quorum has confirmed. Before the first such reply, it is the
    /// leader's newest number at the time when it began to serve leases. That covers the renewals of earlier terms.
    promised: u64,
    /// The grants and revocations that are in the log but not applied, sorted by lease.
    changing: BTreeSet<PendingChange>,
    /// The same unapplied grants and revocations as in `changing`, but in log order.
    changing_order: VecDeque<PendingChange>,
    /// The leases whose expiry is proposed but not applied.
    expiring: BTreeSet<i64>,
    /// Index of the log entry that holds the `LeaseExpire` commands for the leases in `expiring`.
    expiring_index: u64,
}

impl LeaseLeader {
    /// Creates the state of a leader that was just elected in `term`.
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

    /// Returns whether this new leader has not yet begun the recovery, in which it collects a quorum's lease deadlines.
    pub(crate) fn awaits_recovery(&self) -> bool {
        matches!(self.phase, Phase::Elected)
    }

    /// Starts the recovery, in which a new leader collects a quorum's lease deadlines. The store must have applied all
    /// entries of earlier terms, so that it knows every lease and member. `other_voters` lists the other voters, which may
    /// know later deadlines.
    pub(crate) fn begin_recovery(&mut self, own_id: u64, other_voters: Vec<u64>) {
        assert!(self.awaits_recovery(), "a leader recovers only once in its term");
        self.phase = Phase::Recovering(Recovery::new(own_id, other_voters));
    }

    /// While this new leader is collecting lease deadlines from a quorum, returns the members whose deadlines it
    /// already has. Returns `None` at any other time.
    pub(crate) fn recovered_from(&self) -> Option<&[u64]> {
        if let Phase::Recovering(recovery) = &self.phase { Some(&recovery.done) } else { None }
    }

    /// Handles a voter's reply to this new leader's request for lease deadlines. For each lease, the later of the local
    /// and the received deadline is kept.
    pub(crate) fn handle_deadlines(&mut self, now_ms: u64, from: u64, reply: DeadlinesReply, clocks: &mut LeaseClocks) {
        if let Phase::Recovering(recovery) = &mut self.phase
            && reply.term == self.term
        {
            recovery.merge_page(now_ms, from, reply, clocks);
        }
    }

    /// Returns whether this leader serves lease requests. It does so once it has recovered the deadlines after its
    /// election.
    pub(crate) fn is_serving(&self) -> bool {
        matches!(self.phase, Phase::Serving)
    }

    /// Starts to serve lease requests. Call it once this new leader has collected the lease deadlines of a quorum.
    pub(crate) fn begin_serving(&mut self, clocks: &mut LeaseClocks) {
        assert!(!self.is_serving(), "sequence numbers must not restart within a term");
        clocks.build_indexes();
        self.promised = clocks.sequence();
        self.phase = Phase::Serving;
    }

    /// Handles the number `copy` from a follower's heartbeat reply. The number identifies the follower's copy of the
    /// lease deadlines. If it is new, the leader starts to send that follower all deadlines. A follower changes the
    /// number to ask for that, for example after a restart.
    pub(crate) fn handle_copy_id(&mut self, from: u64, copy: u64) {
        if self.streams.get(&from).is_none_or(|stream| stream.copy != copy) {
            self.streams.insert(from, Stream::new(copy));
        }
    }

    /// Stops sending deadline updates to members that were removed from the cluster.
    pub(crate) fn retain_members(&mut self, is_member: impl Fn(u64) -> bool) {
        self.streams.retain(|&id, _| is_member(id));
    }

    /// Records a follower's acknowledgement of a deadline update, unless it is from another term.
    pub(crate) fn handle_ack(&mut self, from: u64, ack: LeaseUpdateAck, clocks: &LeaseClocks) {
        if let Some(stream) = self.streams.get_mut(&from).filter(|_| ack.term == self.term) {
            stream.acknowledged(ack, clocks.sequence());
        }
    }

    /// Queues lease requests, up to a limit of `max`. The limit counts both the queued requests and those whose reply
    /// waits for a quorum. Further requests are dropped, and their sender retries them.
    pub(crate) fn add(&mut self, requester: Requester, requests: Vec<LeaseRequest>, max: usize) {
        let room = max.saturating_sub(self.arrived.len() + self.unconfirmed.len());
        self.arrived.extend(requests.into_iter().take(room).map(|request| (requester, request)));
    }

    /// Records that the entry at `index` grants or revokes the lease `id`.
    pub(crate) fn proposed_change(&mut self, index: u64, id: i64) {
        let change = PendingChange { id, index };
        self.changing.insert(change);
        self.changing_order.push_back(change);
    }

    /// Records that the store has applied the log up to `index`. The caller must have updated `clocks` first.
    pub(crate) fn applied(&mut self, now_ms: u64, index: u64, clocks: &mut LeaseClocks) {
        while let Some(&change) = self.changing_order.front()
            && change.index <= index
        {
            self.changing_order.pop_front();
            self.changing.remove(&change);
        }

        // A `LeaseExpire` command may be applied without ending its lease, for example during a CORRUPT alarm. So give
        // each lease that still exists a short new deadline, after which the leader proposes its expiry again. `extend`
        // ignores the leases that did end.
        if self.expiring_index <= index {
            for id in std::mem::take(&mut self.expiring) {
                clocks.extend(now_ms, id, EXPIRY_RETRY_MS);
            }
        }

        self.arrived.append(&mut self.blocked);
    }

    /// Returns whether this leader waits for the store to apply more entries. That is the case in two situations:
    /// - A lease request waits for the store to apply a grant, revocation or expiry of its lease.
    /// - The leader has proposed `LeaseExpire` commands that are not applied yet.
    pub(crate) fn awaits_applied(&self) -> bool {
        !self.blocked.is_empty() || !self.expiring.is_empty()
    }

    /// Serves the queued renewals and TTL queries. A request that must wait for the store moves to `blocked`, or is
    /// dropped if `max` requests wait there already. `commit` is Raft's commit index.
    pub(crate) fn serve(&mut self, now_ms: u64, commit: u64, max: usize, clocks: &mut LeaseClocks) {
        if !self.is_serving() {
            return;
        }

        for (requester, request) in self.arrived.drain(..) {
            let LeaseRequest { ticket, id, renews } = request;
            // The request must wait if a grant or revocation of this lease is committed but not applied here. Another
            // member may already have applied that change and told a client, so our reply must reflect it.
            //
            // The request need not wait for an uncommitted change. No client knows the outcome of that change yet, so
            // the request can count as having come first.
            let committed = PendingChange { id, index: 0 }..=PendingChange { id, index: commit };
            let is_changed = self.changing.range(committed).next().is_some();
            // The request also waits if a `LeaseExpire` command for this lease is committed but not applied. A renewal
            // waits even for an uncommitted `LeaseExpire`, which could still commit and end the lease just after the
            // client was told that the renewal succeeded.
            let is_expiring = self.expiring.contains(&id) && (renews || self.expiring_index <= commit);
            if is_changed || is_expiring {
                if self.blocked.len() < max {
                    self.blocked.push((requester, request));
                }
                continue;
            }

            let remaining_ms = if renews { clocks.renew(now_ms, id) } else { clocks.remaining_ms(now_ms, id) };
            let reply = LeaseReply { ticket, remaining_ms };
            self.unconfirmed.push_back(Unconfirmed { sequence: clocks.next_sequence(), requester, reply });
        }
    }

    /// Returns the messages that are due, each with its receiver. No reply waits for a member without a vote, so that gets its
    /// deadlines only at a tick.
    pub(crate) fn messages(
        &mut self,
        now_ms: u64,
        tick: u64,
        is_tick: bool,
        clocks: &LeaseClocks,
        has_vote: impl Fn(u64) -> bool,
    ) -> Vec<(u64, Kind)> {
        match &mut self.phase {
            Phase::Elected => Vec::new(),
            Phase::Recovering(recovery) => {
                recovery.requests(self.term, tick).map(|(to, request)| (to, Kind::DeadlinesRequest(request))).collect()
            }
            Phase::Serving => {
                let newest = self.unconfirmed.back().map(|newest| newest.sequence);
                let updates = self.streams.iter_mut().filter_map(|(&to, stream)| {
                    let awaited = newest.filter(|_| has_vote(to)).unwrap_or(0);
                    Some((to, Kind::LeaseUpdate(stream.next(now_ms, self.term, clocks, awaited, is_tick)?)))
                });
                updates.collect()
            }
        }
    }

    /// Returns the followers that have acknowledged all of the leader's deadline changes up to `sequence`.
    fn holders(&self, sequence: u64) -> impl Iterator<Item = u64> {
        self.streams.iter().filter(move |(_, stream)| stream.complete >= sequence).map(|(&id, _)| id)
    }

    /// Removes and returns the replies that a quorum has confirmed. `is_quorum` checks whether the given followers and
    /// the leader form a quorum.
    pub(crate) fn take_confirmed(
        &mut self,
        is_quorum: impl Fn(&mut dyn Iterator<Item = u64>) -> bool,
    ) -> BTreeMap<Requester, Vec<LeaseReply>> {
        let count = self.unconfirmed.partition_point(|waiting| is_quorum(&mut self.holders(waiting.sequence)));
        let mut replies: BTreeMap<Requester, Vec<LeaseReply>> = BTreeMap::new();
        for Unconfirmed { sequence, requester, reply } in self.unconfirmed.drain(..count) {
            self.promised = sequence;
            replies.entry(requester).or_default().push(reply);
        }
        replies
    }

    /// Returns whether a quorum of the current voters holds every renewal that was acknowledged to a client.
    pub(crate) fn is_replicated(&self, is_quorum: impl Fn(&mut dyn Iterator<Item = u64>) -> bool) -> bool {
        self.is_serving() && (self.promised == 0 || is_quorum(&mut self.holders(self.promised)))
    }

    /// Returns a `LeaseExpire` command for each overdue lease, up to [`EXPIRIES_MAX`]. The caller must propose them in
    /// one log entry, at `index`. Returns an empty list until the store has applied the previous such entry.
    pub(crate) fn take_expiries(&mut self, now_ms: u64, index: u64, clocks: &mut LeaseClocks) -> Vec<LeaseExpire> {
        if !self.expiring.is_empty() {
            return Vec::new();
        }

        let due = std::iter::from_fn(|| clocks.take_due(now_ms)).take(EXPIRIES_MAX);
        let expiries: Vec<LeaseExpire> =
            due.map(|(id, renewals)| LeaseExpire { id, term: self.term, renewals, unix_s: 0 }).collect();
        self.expiring.extend(expiries.iter().map(|expiry| expiry.id));
        self.expiring_index = index;
        expiries
    }
}
