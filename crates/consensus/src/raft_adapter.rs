//! The adapter over the `raft` crate. Only this module and its submodules use that crate.
//!
//! `RaftAdapter` wraps Raft's state machine and the log in memory. The node feeds it messages, ticks and proposals, and
//! collects the resulting work as a `ReadyBatch`. Queues of commands and reads, the disk and the clock belong to the node
//! and its driver.
//!
//! The adapter keeps three invariants:
//!
//! - Election jitter comes from a seed, so a run can be repeated. The adapter overrides the election timeouts that the
//!   `raft` crate draws from its own unseeded generator.
//! - A message that makes a promise (a vote or an acknowledgement) is sent only after the write that backs it is
//!   durable.
//! - A member that has accepted a snapshot does not campaign until the snapshot is durably installed.

mod acks;
mod convert;
mod election;
mod flow_control;
mod log;
mod membership;
mod snapshot_requests;

use crate::api::{CommittedEntry, HardState, Payload, SnapshotPoint};
use acks::LatestAck;
use bytes::Bytes;
pub(crate) use convert::{ConfChangeStep, check_entries};
use convert::{
    conf_change_from_entry, entry_from_raft, entry_to_raft, message_from_raft, message_to_raft, snapshot_from_raft,
};
use election::Election;
pub(crate) use log::ENTRY_OVERHEAD_BYTES;
use log::MemoryLog;
pub(crate) use membership::Joint;
use prost::Message as _;
use quorate_proto::quoratepb::{ConfState, LogEntry, RaftMessage};
use quorate_store::meta::members::Membership;
use raft::eraftpb::{Entry, EntryType, Message, MessageType};
use raft::{RawNode, ReadOnlyOption, StateRole};
use rand::SeedableRng;
use rand::rngs::StdRng;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// Maximum total size of a leader's uncommitted entries, in bytes.
const UNCOMMITTED_BYTES_MAX: usize = 64 << 20;
/// Maximum total size of the committed entries in one [`ReadyBatch`], in bytes. A larger entry is delivered alone.
const COMMITTED_BYTES_MAX: u64 = 8 << 20;

/// The settings and the recovered state from which [`RaftAdapter`] starts.
pub(crate) struct RaftStartState {
    pub(crate) id: u64,
    pub(crate) election_ticks: usize,
    pub(crate) seed: u64,
    pub(crate) hard_state: HardState,
    pub(crate) conf_state: ConfState,
    /// Index and term of the entry before the first of `entries`.
    pub(crate) start: (u64, u64),
    pub(crate) entries: Vec<LogEntry>,
    pub(crate) applied: u64,
    /// The member table as of the log index `applied`.
    pub(crate) members: Membership,
}

/// One batch of work that Raft asks the node to do. It is the `raft` crate's `Ready`, converted to our types.
#[derive(Default)]
pub(crate) struct ReadyBatch {
    /// Raft's number for this batch of work. The node passes it to [`RaftAdapter::persisted`] once the writes are
    /// durable.
    pub(crate) number: u64,
    /// Messages that may be sent at once.
    pub(crate) messages: Vec<RaftMessage>,
    /// Messages that may be sent only when the log writes of this `ReadyBatch` and of all earlier ones are durable.
    pub(crate) messages_persisted: Vec<RaftMessage>,
    /// The new hard state, if it changed.
    pub(crate) hard_state: Option<HardState>,
    /// Whether `hard_state` and `entries` need an fsync before the node may report them to Raft as persisted.
    pub(crate) must_sync: bool,
    pub(crate) entries: Vec<LogEntry>,
    /// A snapshot that the store must install before `hard_state` and `entries` are written to the log.
    pub(crate) snapshot: Option<SnapshotPoint>,
    pub(crate) committed: Vec<CommittedEntry>,
    /// The read-index requests that have completed. Each pair holds the context (the bytes that identify the request)
    /// and the confirmed index.
    pub(crate) reads: Vec<(Bytes, u64)>,
}

/// The kinds of messages that the node handles specially before or after Raft sees them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum MessageClass {
    Snapshot,
    ReadIndex,
    PreVote,
    Append,
    HeartbeatReply,
    TimeoutNow,
    Other,
}

/// Returns the class of a message.
pub(crate) fn classify(message: &RaftMessage) -> MessageClass {
    match message.message_type {
        kind if kind == MessageType::MsgSnapshot as u32 => MessageClass::Snapshot,
        kind if kind == MessageType::MsgReadIndex as u32 => MessageClass::ReadIndex,
        kind if kind == MessageType::MsgRequestPreVote as u32 => MessageClass::PreVote,
        kind if kind == MessageType::MsgAppend as u32 => MessageClass::Append,
        kind if kind == MessageType::MsgHeartbeatResponse as u32 => MessageClass::HeartbeatReply,
        kind if kind == MessageType::MsgTimeoutNow as u32 => MessageClass::TimeoutNow,
        _ => MessageClass::Other,
    }
}

/// Builds a log entry for the membership change `step`, in the form in which a leader would write it. `context` is the
/// encoded command that requested the change. If `step` is `None`, the entry is the empty change that makes Raft leave
/// a joint configuration.
pub(crate) fn change_entry(index: u64, term: u64, step: Option<ConfChangeStep>, context: Bytes) -> LogEntry {
    let changes = step.into_iter().collect();
    let data = convert::ConfChangeEntry { transition: 0, changes, context }.encode_to_vec().into();
    let entry_type = EntryType::EntryConfChangeV2 as u32;
    LogEntry { entry_type, term, index, data, context: Bytes::new() }
}

/// Returns the encoded command in a membership change entry, or `None` for any other entry.
pub(crate) fn change_context(entry: &LogEntry) -> Option<Bytes> {
    let is_change = entry.entry_type == EntryType::EntryConfChangeV2 as u32;
    is_change.then(|| conf_change_from_entry(entry.data.clone())).flatten().map(|(_, context)| context)
}

/// A contradiction between the logs of two members. It can occur only if a member's files were lost or replaced.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LogFault {
    /// This member's log ends before an index that the member has acknowledged.
    TooShort { acknowledged: u64 },
    /// This member has committed an entry at `index` that differs from the leader's entry.
    Differs { index: u64 },
    /// A follower acknowledged entries beyond the end of this leader's log.
    SenderAhead,
}

/// The Raft state of one member.
pub(crate) struct RaftAdapter {
    raw: RawNode<MemoryLog>,
    election: Election,
    /// The followers that were sent an empty append since the last tick, to find out about a loss.
    checked_for_loss: BTreeSet<u64>,
    /// The members that have just received a snapshot, with the ticks for which their requests for one are still ignored.
    just_delivered: BTreeMap<u64, usize>,
    latest_ack: LatestAck,
    /// A counter that `step` appends to the id of each read-index request from a follower, to make the id unique.
    reads_forwarded: u64,
    id: u64,
    /// The member table as of the log index `dispatched_index`. It changes together with Raft's configuration.
    members: Membership,
    /// Whether Raft's configuration is joint (a voter is being replaced), as of the log index `dispatched_index`.
    joint: Joint,
    /// Index of the last committed entry that was handed to the apply loop in a [`ReadyBatch`].
    dispatched_index: u64,
}

impl RaftAdapter {
    pub(crate) fn new(start: RaftStartState) -> Self {
        let entries: VecDeque<Entry> = start
            .entries
            .iter()
            .map(|entry| entry_to_raft(entry).expect("the log holds only entries that passed the checks on arrival"))
            .collect();

        let config = raft::Config {
            id: start.id,
            election_tick: start.election_ticks.max(2),
            max_election_tick: election::TIMEOUTS_MAX * start.election_ticks.max(2),
            heartbeat_tick: 1,
            applied: start.applied,
            max_size_per_msg: convert::APPEND_BYTES_MAX as u64,
            max_inflight_msgs: flow_control::INFLIGHT_MESSAGES_MAX,
            check_quorum: true,
            pre_vote: true,
            read_only_option: ReadOnlyOption::Safe,
            batch_append: true,
            // `has_proposal_capacity` needs Raft's count of uncommitted bytes, but Raft keeps that count only if this limit is set.
            // So set a limit that is never reached. `has_proposal_capacity` enforces the real limit, `UNCOMMITTED_BYTES_MAX`.
            max_uncommitted_size: raft::NO_LIMIT - 1,
            max_committed_size_per_ready: COMMITTED_BYTES_MAX,
            ..raft::Config::default()
        };

        let joins = start.conf_state.voters.is_empty();
        let joint = Joint::of(&start.conf_state, start.id);
        let log = MemoryLog::new(start.hard_state, start.conf_state, start.start, entries, start.applied);
        let logger = slog::Logger::root(slog::Discard, slog::o!());
        let mut raw = RawNode::new(&config, log, &logger).expect("the configuration is within raft's bounds");
        if joins {
            // The cluster's initial voters appear in no log entry, so a joining member can learn of them only from a
            // snapshot. Setting `pending_request_snapshot` makes Raft answer every append with a snapshot request. The
            // value is the lowest acceptable snapshot index, so 1 accepts any snapshot.
            raw.raft.pending_request_snapshot = 1;
        }

        Self {
            raw,
            election: Election::new(
                StdRng::seed_from_u64(start.seed ^ start.id.rotate_left(32)),
                start.hard_state.term,
            ),
            checked_for_loss: BTreeSet::new(),
            just_delivered: BTreeMap::new(),
            latest_ack: LatestAck::default(),
            reads_forwarded: 0,
            id: start.id,
            members: start.members,
            joint,
            dispatched_index: start.applied,
        }
    }

    /// Passes a peer's message to Raft, or drops it if it breaks the protocol. Returns a fault if the message proves
    /// that this member's log or the sender's log is wrong. The node passes a snapshot message only after all of the
    /// snapshot's files have arrived.
    pub(crate) fn step(&mut self, from: u64, message: RaftMessage) -> Option<LogFault> {
        if message.from != from || message.to != self.id {
            return None;
        }
        let mut message = message_to_raft(message)?;

        // The leader caps a heartbeat's commit index at the last entry that the receiver has acknowledged. So a commit
        // index beyond the end of our log means that this member has lost acknowledged entries. Report a fault instead
        // of passing the heartbeat to Raft, which would panic.
        let raft = &self.raw.raft;
        if message.msg_type == MessageType::MsgHeartbeat
            && message.term >= raft.term
            && message.commit > raft.raft_log.last_index()
        {
            return Some(LogFault::TooShort { acknowledged: message.commit });
        }

        // An append carries the `index` and `log_term` of the entry just before its new entries. If we have committed
        // that index, our entry must have the same term, because a leader has every committed entry. Different terms
        // mean that the logs have diverged. Raft would not report that, so check it here.
        if message.msg_type == MessageType::MsgAppend && message.term >= raft.term && message.index <= self.commit() {
            let own_term = raft.raft_log.term(message.index).unwrap_or(0);
            if own_term != 0 && own_term != message.log_term {
                return Some(LogFault::Differs { index: message.index });
            }
        }

        if message.msg_type == MessageType::MsgTimeoutNow && !(self.raw.raft.promotable() && self.may_campaign()) {
            return None;
        }

        // Drop an acknowledgement for an index beyond the end of our log. Otherwise Raft would record that the follower
        // has everything up to that index. Entries that we append later would then count as replicated to that
        // follower, and could be committed without a real quorum.
        let raft = &self.raw.raft;
        if message.msg_type == MessageType::MsgAppendResponse
            && !message.reject
            && message.term == raft.term
            && message.index > raft.raft_log.last_index()
        {
            // Report a fault only if we are the leader. On a follower, such an acknowledgement can be harmless. For
            // example, suppose that this member was the leader, sent entries, and crashed before its own fsync. It
            // restarts as a follower without those entries, and then receives a late acknowledgement for them.
            return self.is_leader().then_some(LogFault::SenderAhead);
        }

        // Append a counter to the id (Raft's "context") of a follower's read-index request, so that the id is unique
        // even if the request arrives twice. `next_ready` strips the counter from the reply.
        //
        // Raft matches heartbeat replies to requests by id. When a quorum confirms one request, Raft also confirms all
        // requests ahead of it in the queue. So a repeated id could cause a stale read:
        // 1. Request A is confirmed, but one heartbeat reply for A is delayed.
        // 2. Request B is queued, and then a duplicate of A.
        // 3. The delayed reply confirms the duplicate, and so also B. But that reply was sent before B began, so it
        //    does not prove that we still lead.
        if message.msg_type == MessageType::MsgReadIndex {
            if !self.is_leader() {
                return None;
            }
            self.reads_forwarded += 1;
            let context = &mut message.entries[0].data;
            *context = [context, &self.reads_forwarded.to_le_bytes()[..]].concat().into();
        }

        self.step_within_window(message);
        None
    }

    /// Appends an entry to the log. Returns `false` and does nothing if this member cannot propose.
    pub(crate) fn propose(&mut self, data: Bytes) -> bool {
        self.can_propose() && self.propose_entry(Entry { data, ..Default::default() })
    }

    /// Returns whether this member can propose and its uncommitted entries leave room for another batch.
    pub(crate) fn has_proposal_capacity(&self) -> bool {
        self.can_propose() && self.raw.raft.uncommitted_size() < UNCOMMITTED_BYTES_MAX
    }

    fn propose_entry(&mut self, entry: Entry) -> bool {
        let entries = vec![entry].into();
        let message = Message { msg_type: MessageType::MsgPropose, from: self.id, entries, ..Default::default() };
        self.raw.raft.step(message).is_ok()
    }

    /// Returns whether this member leads and is not transferring leadership.
    pub(crate) fn can_propose(&self) -> bool {
        self.is_leader() && self.raw.raft.lead_transferee.is_none()
    }

    /// Starts (or repeats) a read-index round.
    pub(crate) fn read_index(&mut self, context: &[u8]) {
        self.raw.read_index(context.to_vec());
    }

    /// Returns the reply that gives a read-index request the commit index. The caller must know that this is safe without
    /// a round of heartbeats.
    pub(crate) fn read_index_reply(&self, request: RaftMessage) -> RaftMessage {
        RaftMessage {
            message_type: MessageType::MsgReadIndexResp as u32,
            to: request.from,
            from: self.id,
            term: self.term(),
            index: self.commit(),
            entries: request.entries,
            ..RaftMessage::default()
        }
    }

    /// Transfers leadership to a voter. Does nothing if this member does not lead.
    pub(crate) fn transfer_leader(&mut self, to: u64) {
        if self.is_leader() {
            self.raw.transfer_leader(to);
        }
    }

    /// Returns the voter to which this leader is transferring leadership.
    pub(crate) fn transferee(&self) -> Option<u64> {
        self.raw.raft.lead_transferee
    }

    pub(crate) fn report_unreachable(&mut self, peer: u64) {
        self.raw.report_unreachable(peer);
    }

    /// Tells Raft that the log writes of the [`ReadyBatch`] with this `number`, and of all earlier ones, are durable.
    pub(crate) fn persisted(&mut self, number: u64) {
        self.raw.on_persist_ready(number);
    }

    /// Tells Raft that the store has applied all entries up to `index`. The index is capped at the last entry that is
    /// both committed and durable on this member.
    pub(crate) fn applied(&mut self, index: u64) {
        let log = &self.raw.raft.raft_log;
        let index = index.min(log.committed).min(log.persisted);
        if index > log.applied {
            self.raw.advance_apply_to(index);
            self.raw.mut_store().set_applied(index);
        }
    }

    /// Lets this member campaign although its store is corrupt and applies no entries. If no other member has the newest log
    /// entries, this member may be the only one that can win an election.
    ///
    /// Raft refuses to campaign until all committed membership changes are applied. So this function tells Raft that
    /// the committed entries are applied, although they are not.
    pub(crate) fn store_stopped(&mut self) {
        self.applied(self.dispatched_index);
    }

    /// Returns the index of the last committed entry that was handed to the apply loop.
    pub(crate) fn dispatched_index(&self) -> u64 {
        self.dispatched_index
    }

    /// Drops old applied entries from memory; see [`MemoryLog::trim`].
    pub(crate) fn trim(&mut self, bytes_max: usize, keep_after: u64) {
        self.raw.mut_store().trim(bytes_max, keep_after);
    }

    pub(crate) fn offer_snapshot(&mut self, point: SnapshotPoint) {
        self.raw.mut_store().offer_snapshot(point);
        // Raft sends the snapshot to a waiting follower when that follower next answers a heartbeat. Send heartbeats at
        // once, so that the follower does not wait for the next tick.
        self.raw.ping();
    }

    pub(crate) fn withdraw_snapshot(&mut self, index: u64) {
        self.raw.mut_store().withdraw_snapshot(index);
    }

    pub(crate) fn take_snapshot_wanted(&mut self) -> bool {
        self.raw.store().take_snapshot_wanted()
    }

    /// Returns the next batch of work, or `None` if Raft has nothing to do.
    pub(crate) fn next_ready(&mut self) -> Option<ReadyBatch> {
        if !self.raw.has_ready() {
            return None;
        }
        let mut ready = self.raw.ready();
        let mut batch = ReadyBatch { number: ready.number(), must_sync: ready.must_sync(), ..ReadyBatch::default() };

        // Collect the messages to send. A read-index reply carries the id of the follower's request, to which `step`
        // appended a counter to make it unique. Strip that counter, so that the follower recognizes its id.
        for mut message in ready.take_messages() {
            if message.msg_type == MessageType::MsgReadIndexResp {
                let context = &mut message.entries[0].data;
                context.truncate(context.len() - size_of_val(&self.reads_forwarded));
            }
            self.shorten_probe(&mut message);
            message_from_raft(message, &mut batch.messages);
        }
        for message in ready.take_persisted_messages() {
            if self.latest_ack.is_repeated_by(&message) {
                continue;
            }
            // Raft asks us to delay its "persisted messages" until the log write of this `Ready` is durable. But
            // heartbeat replies and read-index requests promise nothing about the disk, so we send those two kinds at
            // once. Linearizable reads then do not wait for an fsync.
            let is_immediate =
                matches!(message.msg_type, MessageType::MsgHeartbeatResponse | MessageType::MsgReadIndex);
            message_from_raft(message, if is_immediate { &mut batch.messages } else { &mut batch.messages_persisted });
        }

        batch.hard_state = ready.hs().map(|hard_state| HardState {
            term: hard_state.term,
            vote: hard_state.vote,
            commit: hard_state.commit,
        });
        batch.reads = ready.take_read_states().into_iter().map(|read| (read.request_ctx.into(), read.index)).collect();

        // Update the log in memory. The node writes the same changes to disk later, from the returned `ReadyBatch`.
        if !ready.snapshot().is_empty() {
            let point = snapshot_from_raft(ready.snapshot());
            self.raw.mut_store().reset(point.index, point.term);
            self.joint = Joint::of(&point.conf_state, self.id);
            batch.snapshot = Some(point);
        }
        let entries = ready.take_entries();
        batch.entries = entries.iter().map(entry_from_raft).collect();
        self.raw.mut_store().append(&entries);

        let committed = ready.take_committed_entries();
        self.raw.advance_append_async(ready);
        batch.committed = committed.into_iter().map(|entry| self.committed_entry(entry)).collect();
        self.dispatched_index = batch.committed.last().map_or(self.dispatched_index, |entry| entry.index);
        Some(batch)
    }

    fn committed_entry(&mut self, entry: Entry) -> CommittedEntry {
        let payload = match entry.entry_type {
            EntryType::EntryNormal if entry.data.is_empty() => Payload::Empty,
            EntryType::EntryNormal => Payload::Commands(entry.data),
            EntryType::EntryConfChange | EntryType::EntryConfChangeV2 => self.apply_conf_change_entry(entry.data),
        };
        CommittedEntry { index: entry.index, term: entry.term, payload }
    }

    pub(crate) fn is_leader(&self) -> bool {
        self.raw.raft.state == StateRole::Leader
    }

    /// Returns the id of the leader, or 0 if no leader is known.
    pub(crate) fn leader(&self) -> u64 {
        self.raw.raft.leader_id
    }

    pub(crate) fn term(&self) -> u64 {
        self.raw.raft.term
    }

    pub(crate) fn commit(&self) -> u64 {
        self.raw.raft.raft_log.committed
    }

    pub(crate) fn last_index(&self) -> u64 {
        self.raw.raft.raft_log.last_index()
    }

    /// Returns the term of the last entry in the log.
    pub(crate) fn last_term(&self) -> u64 {
        self.raw.raft.raft_log.last_term()
    }

    /// Returns the index of the last entry that is durable on this member.
    pub(crate) fn persisted_index(&self) -> u64 {
        self.raw.raft.raft_log.persisted
    }

    /// Returns the index of the first entry in memory.
    pub(crate) fn first_index(&self) -> u64 {
        self.raw.store().first()
    }

    /// Returns the index up to which entries must be dropped for the applied ones to fit into `bytes_max`.
    pub(crate) fn index_beyond(&self, bytes_max: usize) -> u64 {
        self.raw.store().index_beyond(bytes_max)
    }

    /// Returns whether an entry of the current term is committed. Until then, a new leader's commit index may be out of
    /// date.
    pub(crate) fn committed_in_term(&self) -> bool {
        self.raw.raft.commit_to_current_term()
    }

    /// Returns whether this member has applied an entry of the current term.
    pub(crate) fn applied_in_term(&self) -> bool {
        self.raw.raft.apply_to_current_term()
    }

    /// Returns whether this member is the only voter.
    pub(crate) fn is_sole_voter(&self) -> bool {
        self.raw.raft.prs().is_singleton() && self.raw.raft.promotable()
    }

    /// Returns whether these members form a quorum. While a voter is being replaced (a joint configuration), that takes
    /// a majority of the old voters and a majority of the new voters.
    pub(crate) fn is_quorum(&self, members: impl Iterator<Item = u64>) -> bool {
        self.raw.raft.prs().has_quorum(&members.collect())
    }

    /// Returns the other voters, in ascending order.
    pub(crate) fn other_voters(&self) -> Vec<u64> {
        let prs = self.raw.raft.prs();
        let mut voters: Vec<u64> = prs.conf().voters().ids().iter().filter(|&id| id != self.id).collect();
        voters.sort_unstable();
        voters
    }

    /// Returns whether a member can count toward a quorum.
    pub(crate) fn has_vote(&self, id: u64) -> bool {
        self.raw.raft.prs().conf().voters().contains(id)
    }

    /// Returns the last index that `peer` is known to have (Raft's match index), or `None` if `peer` is not a member.
    pub(crate) fn matched(&self, peer: u64) -> Option<u64> {
        self.raw.raft.prs().get(peer).map(|progress| progress.matched)
    }

    /// Returns whether `peer` has answered this leader recently and can catch up only with a snapshot.
    pub(crate) fn needs_snapshot(&self, peer: u64) -> bool {
        self.raw.raft.prs().get(peer).is_some_and(|progress| {
            let is_beyond_log = progress.matched == 0 && progress.next_idx < self.first_index();
            progress.recent_active && (progress.pending_request_snapshot != raft::INVALID_INDEX || is_beyond_log)
        })
    }

    /// Returns whether `peer` has answered this leader recently.
    pub(crate) fn is_active(&self, peer: u64) -> bool {
        self.raw.raft.prs().get(peer).is_some_and(|progress| progress.recent_active)
    }
}
