//! The adapter over the `raft` crate: the only file (with its submodules) that names it.
//!
//! Owns the raft state machine, the log in memory and the election jitter. Owns no queue of commands or reads, no disk
//! and no clock. Invariants: raft's global random generator decides nothing; a message that promises something goes out
//! only after the write that backs it; nobody campaigns between a snapshot and its durable installation.

mod convert;
mod election;
mod log;
mod membership;
mod repeats;

use crate::api::{CommittedEntry, HardState, Payload, SnapshotPoint};
use bytes::Bytes;
pub(crate) use convert::{MembersStep, check_entries};
use convert::{
    entry_from_raft, entry_to_raft, members_from_entry, message_from_raft, message_to_raft, snapshot_from_raft,
};
use election::Election;
pub(crate) use log::ENTRY_OVERHEAD_BYTES;
use log::MemoryLog;
pub(crate) use membership::Joint;
use prost::Message as _;
use quorate_proto::quoratepb::{ConfState, LogEntry, RaftMessage};
use quorate_store::members::Membership;
use raft::eraftpb::{Entry, EntryType, Message, MessageType};
use raft::{RawNode, ReadOnlyOption, SnapshotStatus, StateRole};
use rand::SeedableRng;
use rand::rngs::StdRng;
use repeats::Repeats;
use std::collections::VecDeque;

/// Append messages on their way to one follower at the most. Each holds up to a megabyte: all together must be less than
/// what waits for a peer (64 MiB), or a follower that catches up would lose the oldest of them again and again.
const INFLIGHT_MESSAGES_MAX: usize = 40;
/// Entries of a leader that are not committed together at the most, bytes.
const UNCOMMITTED_BYTES_MAX: usize = 64 << 20;
/// Committed entries handed to the store in one go at the most, bytes (one entry may be larger).
const COMMITTED_BYTES_MAX: u64 = 8 << 20;

/// How consensus starts.
pub(crate) struct ConsensusStart {
    pub(crate) id: u64,
    pub(crate) election_ticks: usize,
    pub(crate) seed: u64,
    pub(crate) hard_state: HardState,
    pub(crate) conf_state: ConfState,
    /// Index and term of the entry before the first of `entries`.
    pub(crate) start: (u64, u64),
    pub(crate) entries: Vec<LogEntry>,
    pub(crate) applied: u64,
    /// The members at `applied`.
    pub(crate) members: Membership,
}

/// What raft wants done, in one piece.
#[derive(Default)]
pub(crate) struct Round {
    /// Raft's number of it, for [`Consensus::persisted`].
    pub(crate) number: u64,
    /// May go out at once.
    pub(crate) messages: Vec<RaftMessage>,
    /// May go out after everything up to this round is durable.
    pub(crate) messages_persisted: Vec<RaftMessage>,
    /// The changed hard state.
    pub(crate) hard_state: Option<HardState>,
    /// Whether it must be durable before the round counts as persisted.
    pub(crate) must_sync: bool,
    pub(crate) entries: Vec<LogEntry>,
    /// The store must become this before anything of the round is written.
    pub(crate) snapshot: Option<SnapshotPoint>,
    pub(crate) committed: Vec<CommittedEntry>,
    /// Contexts of read-index rounds that ended, with their index.
    pub(crate) reads: Vec<(Bytes, u64)>,
}

/// The messages that a node treats in its own way before raft sees them.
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

/// Which of them a message is.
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

/// An entry that changes members, as a leader would have written it. No step: it leaves a joint configuration.
pub(crate) fn change_entry(index: u64, term: u64, step: Option<MembersStep>, context: Bytes) -> LogEntry {
    let changes = step.into_iter().collect();
    let data = convert::MembersEntry { transition: 0, changes, context }.encode_to_vec().into();
    let entry_type = EntryType::EntryConfChangeV2 as u32;
    LogEntry { entry_type, term, index, data, context: Bytes::new() }
}

/// The command behind an entry that changes members; `None` when it does not.
pub(crate) fn change_context(entry: &LogEntry) -> Option<Bytes> {
    let is_change = entry.entry_type == EntryType::EntryConfChangeV2 as u32;
    is_change.then(|| members_from_entry(entry.data.clone())).flatten().map(|(_, context)| context)
}

/// What cannot be in a cluster whose members have the files that they wrote.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LogFault {
    /// This member's log ends before what it acknowledged.
    TooShort { acknowledged: u64 },
    /// This member has another entry there than the leader, and took it for committed.
    Differs { index: u64 },
    /// The sender has more than was ever in this leader's log.
    OfSender,
}

/// One member's raft.
pub(crate) struct Consensus {
    raw: RawNode<MemoryLog>,
    election: Election,
    repeats: Repeats,
    /// Counts the requests for a read index that followers sent to this member.
    reads_forwarded: u64,
    id: u64,
    /// The members behind the last entry that was handed out: changes with raft's configuration.
    members: Membership,
    /// The same of the configuration itself, as far as it is in between.
    joint: Joint,
    /// The last committed entry that was handed out.
    handed_out: u64,
}

impl Consensus {
    pub(crate) fn new(start: ConsensusStart) -> Self {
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
            max_inflight_msgs: INFLIGHT_MESSAGES_MAX,
            check_quorum: true,
            pre_vote: true,
            read_only_option: ReadOnlyOption::Safe,
            batch_append: true,
            // Counted, but never a reason to refuse: see [`Self::has_room`].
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
            // The first voters stand in no entry of the log: who begins with it would never hear of them. So whoever joins
            // answers every append by asking for a snapshot, of any index.
            raw.raft.pending_request_snapshot = 1;
        }
        Self {
            raw,
            election: Election::new(
                StdRng::seed_from_u64(start.seed ^ start.id.rotate_left(32)),
                start.hard_state.term,
            ),
            repeats: Repeats::default(),
            reads_forwarded: 0,
            id: start.id,
            members: start.members,
            joint,
            handed_out: start.applied,
        }
    }

    /// Takes a message from the network, or a snapshot's message once the snapshot is here. Messages that break the
    /// protocol are dropped. Answers what the message proves to be wrong with a log.
    pub(crate) fn step(&mut self, from: u64, message: RaftMessage) -> Option<LogFault> {
        if message.from != from || message.to != self.id {
            return None;
        }
        let mut message = message_to_raft(message)?;
        // A leader tells of commitment no more than the receiver is known to have. Raft would panic.
        let raft = &self.raw.raft;
        if message.msg_type == MessageType::MsgHeartbeat
            && message.term >= raft.term
            && message.commit > raft.raft_log.last_index()
        {
            return Some(LogFault::TooShort { acknowledged: message.commit });
        }
        // Whoever leads has all that was ever committed. Raft would answer for ever that it has more than this.
        if message.msg_type == MessageType::MsgAppend && message.term >= raft.term && message.index <= self.commit() {
            let own_term = raft.raft_log.term(message.index).unwrap_or(0);
            if own_term != 0 && own_term != message.log_term {
                return Some(LogFault::Differs { index: message.index });
            }
        }
        if message.msg_type == MessageType::MsgTimeoutNow && !(self.raw.raft.promotable() && self.may_campaign()) {
            return None;
        }
        // An acknowledgement of entries that this leader never had would count for commitment later.
        let raft = &self.raw.raft;
        if message.msg_type == MessageType::MsgAppendResponse
            && !message.reject
            && message.term == raft.term
            && message.index > raft.raft_log.last_index()
        {
            // One that led in this term until it was started again is told of what it had.
            return self.is_leader().then_some(LogFault::OfSender);
        }

        if message.msg_type == MessageType::MsgAppendResponse && message.reject {
            self.repeats.forget(from);
        }
        // Raft tells rounds apart by their context. If a copy of a request came late, a late reply to the first round would
        // confirm every read before the copy. So the leader adds a number of its own, and takes it off in `next_round`.
        if message.msg_type == MessageType::MsgReadIndex {
            if !self.is_leader() {
                return None;
            }
            self.reads_forwarded += 1;
            let context = &mut message.entries[0].data;
            *context = [context, &self.reads_forwarded.to_le_bytes()[..]].concat().into();
        }
        self.step_raft(message);
        None
    }

    /// Appends an entry, if this member leads and may. `false`: nothing happened.
    pub(crate) fn propose(&mut self, data: Bytes) -> bool {
        self.can_propose() && self.propose_entry(Entry { data, ..Default::default() })
    }

    /// Whether a leader may write another batch ahead of what is committed.
    pub(crate) fn has_room(&self) -> bool {
        self.can_propose() && self.raw.raft.uncommitted_size() < UNCOMMITTED_BYTES_MAX
    }

    fn propose_entry(&mut self, entry: Entry) -> bool {
        let entries = vec![entry].into();
        let message = Message { msg_type: MessageType::MsgPropose, from: self.id, entries, ..Default::default() };
        self.raw.raft.step(message).is_ok()
    }

    /// Whether this member leads and is not handing leadership over.
    pub(crate) fn can_propose(&self) -> bool {
        self.is_leader() && self.raw.raft.lead_transferee.is_none()
    }

    /// Starts (or repeats) a read-index round.
    pub(crate) fn read_index(&mut self, context: &[u8]) {
        self.raw.read_index(context.to_vec());
    }

    /// Hands leadership to a voter. Nothing happens when this member does not lead.
    pub(crate) fn transfer_leader(&mut self, to: u64) {
        if self.is_leader() {
            self.raw.transfer_leader(to);
        }
    }

    /// The voter to which this leader is handing over.
    pub(crate) fn transferee(&self) -> Option<u64> {
        self.raw.raft.lead_transferee
    }

    pub(crate) fn report_unreachable(&mut self, peer: u64) {
        self.repeats.forget(peer);
        self.raw.report_unreachable(peer);
    }

    pub(crate) fn report_snapshot(&mut self, to: u64, delivered: bool) {
        let status = if delivered { SnapshotStatus::Finish } else { SnapshotStatus::Failure };
        self.raw.report_snapshot(to, status);
    }

    /// Everything up to this round's number is durable.
    pub(crate) fn persisted(&mut self, number: u64) {
        self.raw.on_persist_ready(number);
    }

    /// The store applied everything up to `index`. Raft learns of it once its log is durable that far.
    pub(crate) fn applied(&mut self, index: u64) {
        let log = &self.raw.raft.raft_log;
        let index = index.min(log.committed).min(log.persisted);
        if index > log.applied {
            self.raw.advance_apply_to(index);
            self.raw.mut_store().set_applied(index);
        }
    }

    /// The store applies nothing more until it is replaced. Raft counts changes of members that were handed out as pending, and
    /// would never let this member campaign; but the others may lack entries that only its log has.
    pub(crate) fn store_stopped(&mut self) {
        self.applied(self.handed_out);
    }

    /// The last committed entry that was handed out.
    pub(crate) fn handed_out(&self) -> u64 {
        self.handed_out
    }

    /// Frees memory; see [`MemoryLog::trim`].
    pub(crate) fn trim(&mut self, bytes_max: usize, keep_behind: u64) {
        self.raw.mut_store().trim(bytes_max, keep_behind);
    }

    pub(crate) fn offer_snapshot(&mut self, point: SnapshotPoint) {
        self.raw.mut_store().offer_snapshot(point);
        // Followers answer heartbeats, and raft then tries again to send what they lack.
        self.raw.ping();
    }

    pub(crate) fn withdraw_snapshot(&mut self, index: u64) {
        self.raw.mut_store().withdraw_snapshot(index);
    }

    pub(crate) fn take_snapshot_wanted(&mut self) -> bool {
        self.raw.store().take_snapshot_wanted()
    }

    /// What raft wants done, if anything.
    pub(crate) fn next_round(&mut self) -> Option<Round> {
        if !self.raw.has_ready() {
            return None;
        }
        let mut ready = self.raw.ready();
        let mut round = Round { number: ready.number(), must_sync: ready.must_sync(), ..Round::default() };
        for mut message in ready.take_messages() {
            if message.msg_type == MessageType::MsgReadIndexResp {
                let context = &mut message.entries[0].data;
                context.truncate(context.len() - size_of_val(&self.reads_forwarded));
            }
            message_from_raft(message, &mut round.messages);
        }
        let pause_ticks = self.raw.raft.election_timeout();
        round.messages.retain(|sent| classify(sent) != MessageClass::Append || self.repeats.allows(sent, pause_ticks));
        for message in ready.take_persisted_messages() {
            // These two promise nothing, and reads wait for them.
            let free = matches!(message.msg_type, MessageType::MsgHeartbeatResponse | MessageType::MsgReadIndex);
            message_from_raft(message, if free { &mut round.messages } else { &mut round.messages_persisted });
        }
        round.hard_state = ready.hs().map(|hard_state| HardState {
            term: hard_state.term,
            vote: hard_state.vote,
            commit: hard_state.commit,
        });
        round.reads = ready.take_read_states().into_iter().map(|read| (read.request_ctx.into(), read.index)).collect();
        if !ready.snapshot().is_empty() {
            let point = snapshot_from_raft(ready.snapshot());
            self.raw.mut_store().reset(point.index, point.term);
            self.joint = Joint::of(&point.conf_state, self.id);
            round.snapshot = Some(point);
        }
        let entries = ready.take_entries();
        round.entries = entries.iter().map(entry_from_raft).collect();
        self.raw.mut_store().append(&entries);
        let committed = ready.take_committed_entries();
        self.raw.advance_append_async(ready);
        round.committed = committed.into_iter().map(|entry| self.committed_entry(entry)).collect();
        self.handed_out = round.committed.last().map_or(self.handed_out, |entry| entry.index);
        Some(round)
    }

    fn committed_entry(&mut self, entry: Entry) -> CommittedEntry {
        let payload = match entry.entry_type {
            EntryType::EntryNormal if entry.data.is_empty() => Payload::Empty,
            EntryType::EntryNormal => Payload::Commands(entry.data),
            EntryType::EntryConfChange | EntryType::EntryConfChangeV2 => self.members_payload(entry.data),
        };
        CommittedEntry { index: entry.index, term: entry.term, payload }
    }

    pub(crate) fn is_leader(&self) -> bool {
        self.raw.raft.state == StateRole::Leader
    }

    /// Who leads; 0: nobody known.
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

    /// The last index that is durable here.
    pub(crate) fn persisted_index(&self) -> u64 {
        self.raw.raft.raft_log.persisted
    }

    /// The first index in memory.
    pub(crate) fn first_index(&self) -> u64 {
        self.raw.store().first()
    }

    /// Whether an entry of this term is committed: only then does a leader know what is.
    pub(crate) fn committed_in_term(&self) -> bool {
        self.raw.raft.commit_to_current_term()
    }

    /// Whether an entry of this term was applied here.
    pub(crate) fn applied_in_term(&self) -> bool {
        self.raw.raft.apply_to_current_term()
    }

    /// Whether this member is the only voter.
    pub(crate) fn is_sole_voter(&self) -> bool {
        self.raw.raft.prs().is_singleton() && self.raw.raft.promotable()
    }

    /// Whether these members are a quorum, in both halves of a joint configuration.
    pub(crate) fn is_quorum(&self, members: impl Iterator<Item = u64>) -> bool {
        self.raw.raft.prs().has_quorum(&members.collect())
    }

    /// The other voters, in ascending order.
    pub(crate) fn other_voters(&self) -> Vec<u64> {
        let prs = self.raw.raft.prs();
        let mut voters: Vec<u64> = prs.conf().voters().ids().iter().filter(|&id| id != self.id).collect();
        voters.sort_unstable();
        voters
    }

    /// How much of the log a member is known to have; `None` when it is no member.
    pub(crate) fn matched(&self, peer: u64) -> Option<u64> {
        self.raw.raft.prs().get(peer).map(|progress| progress.matched)
    }

    /// Whether a member answered this leader lately, and lacks so much that only a snapshot can help it.
    pub(crate) fn needs_snapshot(&self, peer: u64) -> bool {
        self.raw.raft.prs().get(peer).is_some_and(|progress| {
            let is_beyond_log = progress.matched == 0 && progress.next_idx < self.first_index();
            progress.recent_active && (progress.pending_request_snapshot != raft::INVALID_INDEX || is_beyond_log)
        })
    }

    /// Whether a member answered this leader lately.
    pub(crate) fn is_active(&self, peer: u64) -> bool {
        self.raw.raft.prs().get(peer).is_some_and(|progress| progress.recent_active)
    }
}
