//! Commands on their way into the log: those that wait, those that were forwarded to the leader, and those that a leader
//! wrote and no quorum has yet.
//!
//! Owns these queues, what counts as too much, and the encoding of a batch. Decides nothing about raft. Invariants: a
//! command is in one queue at most; a command that may stand in the log never comes back into `waiting`.

use crate::api::{NodeConfig, Refusal};
use crate::consensus::ENTRY_OVERHEAD_BYTES;
use bytes::{Bytes, BytesMut};
use prost::Message as _;
use quorate_proto::quoratepb::command::Operation;
use quorate_proto::quoratepb::{Caller, Command, Forward, ForwardRefused, ForwardRejected};
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// Committed commands that the store has not applied; beyond, new commands are refused. As many as may wait at one member: one
/// client's commands, which gather while the disk stands still, must not have those of others refused.
pub(crate) const BACKLOG_COMMANDS_MAX: usize = 65_536;
/// The same in bytes.
pub(crate) const BACKLOG_BYTES_MAX: usize = 64 << 20;
/// What a command costs in a batch beside its own encoding, bytes: the field's tag and length.
const COMMAND_OVERHEAD_BYTES: usize = 6;
/// Forwarded commands that are kept in case the receiver rejects them, bytes; beyond, the oldest are forgotten (their
/// callers then time out if the receiver rejected them).
const FORWARDED_BYTES_MAX: usize = 64 << 20;

/// Changes of members that wait for their turn, at the most.
const CHANGES_MAX: usize = 64;

/// Processes of one member whose forwards are remembered.
const PROCESSES_MAX: usize = 64;

/// A `Forward`'s incarnation and process. Neither is ordered: a member may start from an older copy of its folder.
type Process = (u64, u64);

/// Where a command came from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Origin {
    /// A caller at this member, or this member's own clock.
    Here,
    /// Another member's `Forward`.
    Forwarded { from: u64, incarnation: u64, sequence: u64 },
}

struct Waiting {
    command: Command,
    bytes: usize,
    since_ms: u64,
    origin: Origin,
}

struct Forwarded {
    command: Command,
    bytes: usize,
    since_ms: u64,
    sent_ms: u64,
    to: u64,
    sequence: u64,
    /// The leader takes it in this term or never.
    term: u64,
}

/// A batch that this member wrote as the leader. Another leader's log may take its place until it is committed.
struct Written {
    index: u64,
    term: u64,
    /// Those for which somebody waits here; other members look after what they forwarded.
    commands: Vec<Waiting>,
}

/// The queues.
#[derive(Default)]
pub(crate) struct Proposals {
    waiting: VecDeque<Waiting>,
    /// Not committed as far as is known here, oldest first. No more than raft lets a leader write ahead.
    written: VecDeque<Written>,
    /// Changes of members: each needs an entry of its own, and waits until the one before is applied.
    changes: VecDeque<Waiting>,
    /// Commands from here that were forwarded, by id.
    forwarded: BTreeMap<u64, Forwarded>,
    /// When they were sent, oldest first; may name commands that are gone.
    forwarded_order: VecDeque<(u64, u64)>,
    forwarded_bytes: usize,
    sequence: u64,
    /// What was forwarded up to this sequence number may stand in a part of the log that this member never saw.
    unseen_sequence: u64,
    /// The term of the newest committed entry.
    committed_term: u64,
    /// The receiver rejected, though it still seems to lead: wait for the next tick.
    forward_held: bool,
    /// For each member, the newest sequence number seen of each of its latest processes.
    seen: BTreeMap<u64, VecDeque<(Process, u64)>>,
    /// Entries handed to the store and not applied: index, commands, bytes.
    backlog: VecDeque<(u64, usize, usize)>,
    backlog_commands: usize,
    backlog_bytes: usize,
}

/// What became of a member's `Forward`.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum ForwardVerdict {
    /// Its commands wait here.
    Taken,
    /// A copy, or one that came too late: what became of it is unknown.
    Dropped,
    /// Certainly not proposed.
    Rejected,
}

fn may_exceed_backlog(command: &Command) -> bool {
    matches!(command.operation, Some(Operation::LeaseRenew(_) | Operation::LeaseRevoke(_)))
}

/// What a leader proposes of its own accord: void without its leadership, and nobody waits for it.
fn is_own(command: &Command) -> bool {
    command.id == 0 && matches!(command.operation, Some(Operation::MemberChange(_) | Operation::DigestCheck(_)))
}

fn is_change(command: &Command) -> bool {
    matches!(command.operation, Some(Operation::MemberChange(_)))
}

impl Proposals {
    /// Queues callers' commands; returns the ids of those that are too many.
    pub(crate) fn add(&mut self, now_ms: u64, config: &NodeConfig, commands: Vec<Command>) -> Vec<u64> {
        let mut refused = Vec::new();
        let backlog_full = self.backlog_commands > BACKLOG_COMMANDS_MAX || self.backlog_bytes > BACKLOG_BYTES_MAX;
        for command in commands {
            let is_full = if is_change(&command) {
                self.changes.len() >= CHANGES_MAX
            } else {
                self.waiting.len() >= config.waiting_max || (backlog_full && !may_exceed_backlog(&command))
            };
            if is_full {
                refused.push(command.id);
            } else {
                self.push(now_ms, command, Origin::Here);
            }
        }
        refused
    }

    /// Queues what this leader asks for by itself (promotions, digests); it is little, see the callers' bounds.
    pub(crate) fn add_own(&mut self, now_ms: u64, operation: Operation, caller: Option<Caller>) {
        self.push(now_ms, Command { id: 0, operation: Some(operation), caller, allowance: None }, Origin::Here);
    }

    fn push(&mut self, since_ms: u64, command: Command, origin: Origin) {
        let bytes = command.encoded_len() + COMMAND_OVERHEAD_BYTES;
        self.queue_of(&command).push_back(Waiting { command, bytes, since_ms, origin });
    }

    fn queue_of(&mut self, command: &Command) -> &mut VecDeque<Waiting> {
        if is_change(command) { &mut self.changes } else { &mut self.waiting }
    }

    /// Takes another member's commands if this member leads in the term that the sender means. `since_term`: the term in
    /// which this process started; what it was sent in that term or before may have reached its predecessor.
    pub(crate) fn add_forwarded(
        &mut self,
        now_ms: u64,
        config: &NodeConfig,
        from: u64,
        forward: &mut Forward,
        leads: bool,
        since_term: u64,
    ) -> ForwardVerdict {
        let newest = self.newest_seen(from, (forward.incarnation, forward.process));
        if forward.sequence <= *newest || forward.term <= since_term {
            return ForwardVerdict::Dropped;
        }
        *newest = forward.sequence;
        if !leads || self.waiting.len() >= config.waiting_max || self.changes.len() >= CHANGES_MAX {
            return ForwardVerdict::Rejected;
        }
        let origin = Origin::Forwarded { from, incarnation: forward.incarnation, sequence: forward.sequence };
        for command in std::mem::take(&mut forward.commands) {
            self.push(now_ms, command, origin);
        }
        ForwardVerdict::Taken
    }

    fn newest_seen(&mut self, from: u64, process: Process) -> &mut u64 {
        let processes = self.seen.entry(from).or_default();
        let position = processes.iter().position(|(known, _)| *known == process).unwrap_or_else(|| {
            processes.truncate(PROCESSES_MAX - 1);
            processes.push_front((process, 0));
            0
        });
        &mut processes[position].1
    }

    /// Nobody waits for these any more. What stands in no log yet is dropped, and what another member was sent, or this one wrote
    /// as the leader, is not tried again.
    pub(crate) fn give_up(&mut self, ids: &BTreeSet<u64>) {
        let is_wanted = |waiting: &Waiting| waiting.origin != Origin::Here || !ids.contains(&waiting.command.id);
        self.waiting.retain(is_wanted);
        self.changes.retain(is_wanted);
        for written in &mut self.written {
            written.commands.retain(is_wanted);
        }
        for id in ids {
            self.take_forwarded(*id);
        }
    }

    /// Whether nothing waits.
    pub(crate) fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }

    /// The oldest commands that fit into `bytes_max`, one at least.
    pub(crate) fn next_batch(&mut self, bytes_max: usize) -> impl Iterator<Item = &mut Command> {
        let count = self.count_within(bytes_max, usize::MAX);
        self.waiting.iter_mut().take(count).map(|waiting| &mut waiting.command)
    }

    /// Encodes the oldest `count` commands as a batch. They keep waiting until [`Self::proposed`].
    pub(crate) fn encode_batch(&self, count: usize) -> Bytes {
        let bytes = self.waiting.iter().take(count).map(|waiting| waiting.bytes).sum();
        let mut batch = BytesMut::with_capacity(bytes);
        for waiting in self.waiting.iter().take(count) {
            prost::encoding::message::encode(1, &waiting.command, &mut batch);
        }
        batch.freeze()
    }

    fn count_within(&self, bytes_max: usize, count_max: usize) -> usize {
        let mut bytes = 0;
        let fits = self.waiting.iter().take_while(|waiting| {
            bytes += waiting.bytes;
            bytes <= bytes_max
        });
        fits.take(count_max).count().max(usize::from(!self.waiting.is_empty()))
    }

    /// The oldest `count` commands stand in this member's log, in one entry.
    pub(crate) fn proposed(&mut self, count: usize, index: u64, term: u64) {
        let is_awaited = |waiting: &Waiting| waiting.origin == Origin::Here && waiting.command.id != 0;
        let commands: Vec<Waiting> = self.waiting.drain(..count).filter(is_awaited).collect();
        if !commands.is_empty() {
            self.written.push_back(Written { index, term, commands });
        }
    }

    /// The oldest change of members that waits.
    pub(crate) fn next_change(&self) -> Option<&Command> {
        self.changes.front().map(|waiting| &waiting.command)
    }

    /// Takes the oldest change of members out: it stands in the log, or will not be proposed.
    pub(crate) fn take_change(&mut self) -> Option<(u64, Origin)> {
        self.changes.pop_front().map(|waiting| (waiting.command.id, waiting.origin))
    }

    /// Takes what waits into one message for the leader.
    pub(crate) fn forward(&mut self, now_ms: u64, config: &NodeConfig, to: u64, term: u64) -> Option<Forward> {
        if (self.waiting.is_empty() && self.changes.is_empty()) || self.forward_held {
            return None;
        }
        let count = self.count_within(config.entry_bytes_max, config.waiting_max);
        self.sequence += 1;
        let mut commands = Vec::with_capacity(count);
        for waiting in self.changes.drain(..).chain(self.waiting.drain(..count)) {
            commands.push(waiting.command.clone());
            let id = waiting.command.id;
            if id == 0 {
                continue;
            }
            self.forwarded_bytes += waiting.bytes;
            self.forwarded_order.push_back((now_ms, id));
            let Waiting { command, bytes, since_ms, .. } = waiting;
            let forwarded = Forwarded { command, bytes, since_ms, sent_ms: now_ms, to, sequence: self.sequence, term };
            if let Some(replaced) = self.forwarded.insert(id, forwarded) {
                self.forwarded_bytes -= replaced.bytes;
            }
        }
        while self.forwarded_bytes > FORWARDED_BYTES_MAX || self.forwarded_order.len() > 2 * config.waiting_max {
            let Some((sent_ms, id)) = self.forwarded_order.pop_front() else { break };
            self.forget_sent(sent_ms, id);
        }
        Some(Forward {
            incarnation: config.incarnation,
            process: config.process,
            sequence: self.sequence,
            commands,
            term,
        })
    }

    fn forget_sent(&mut self, sent_ms: u64, id: u64) {
        if self.forwarded.get(&id).is_some_and(|forwarded| forwarded.sent_ms == sent_ms) {
            self.take_forwarded(id);
        }
    }

    /// A member says that it proposed nothing of a `Forward`: its commands wait again, before all others.
    /// `leader`: who leads as far as this member knows.
    pub(crate) fn forward_rejected(&mut self, from: u64, config: &NodeConfig, leader: u64, rejected: &ForwardRejected) {
        if rejected.incarnation != config.incarnation {
            return;
        }
        for id in rejected.ids.iter().rev() {
            let matches = |forwarded: &Forwarded| forwarded.to == from && forwarded.sequence == rejected.sequence;
            if self.forwarded.get(id).is_some_and(matches)
                && let Some(waiting) = self.take_forwarded(*id)
            {
                self.queue_of(&waiting.command).push_front(waiting);
            }
        }
        self.forward_held |= from == leader;
    }

    /// A member says that it will not propose a command, ever: answers whether it was one of those forwarded to it.
    pub(crate) fn forward_refused(&mut self, from: u64, config: &NodeConfig, refused: &ForwardRefused) -> bool {
        let is_meant = refused.incarnation == config.incarnation
            && self.forwarded.get(&refused.id).is_some_and(|forwarded| forwarded.to == from);
        if is_meant {
            self.take_forwarded(refused.id);
        }
        is_meant
    }

    /// Forgets that a command was forwarded. Returns it in the form in which it can wait again.
    fn take_forwarded(&mut self, id: u64) -> Option<Waiting> {
        let Forwarded { command, bytes, since_ms, .. } = self.forwarded.remove(&id)?;
        self.forwarded_bytes -= bytes;
        Some(Waiting { command, bytes, since_ms, origin: Origin::Here })
    }

    /// Forwarding may be tried (again): a tick passed, or somebody else leads.
    pub(crate) fn release_forwards(&mut self) {
        self.forward_held = false;
    }

    /// This member does not lead any more: other members' commands go back, and its own are moot.
    pub(crate) fn stop_leading(&mut self, leader: u64) -> Vec<(u64, ForwardRejected)> {
        let mut foreign = Vec::new();
        for queue in [&mut self.waiting, &mut self.changes] {
            for waiting in std::mem::take(queue) {
                if waiting.origin != Origin::Here {
                    foreign.push(waiting);
                } else if !is_own(&waiting.command) {
                    queue.push_back(waiting);
                }
            }
        }
        rejections(leader, foreign)
    }

    /// Takes out the commands that waited too long: the ids of those from here, and the rejections for other members.
    pub(crate) fn expire(
        &mut self,
        now_ms: u64,
        config: &NodeConfig,
        leader: u64,
    ) -> (Vec<u64>, Vec<(u64, ForwardRejected)>) {
        while let Some(&(sent_ms, id)) = self.forwarded_order.front()
            && sent_ms.saturating_add(config.waiting_ms_max) <= now_ms
        {
            self.forwarded_order.pop_front();
            self.forget_sent(sent_ms, id);
        }
        let is_late = |waiting: &Waiting| waiting.since_ms.saturating_add(config.waiting_ms_max) <= now_ms;
        while self.written.front().is_some_and(|written| written.commands.iter().all(is_late)) {
            self.written.pop_front();
        }
        let (mut ids, mut foreign) = (Vec::new(), Vec::new());
        for queue in [&mut self.waiting, &mut self.changes] {
            while queue.front().is_some_and(is_late)
                && let Some(waiting) = queue.pop_front()
            {
                match waiting.origin {
                    Origin::Forwarded { .. } => foreign.push(waiting),
                    Origin::Here if waiting.command.id == 0 => {}
                    Origin::Here => ids.push(waiting.command.id),
                }
            }
        }
        (ids, rejections(leader, foreign))
    }

    /// An entry is committed, and all before it went through here and [`Self::committed`]. With the first one of a
    /// new term the log holds for good what it took from earlier leaders: commands that were forwarded to those, or written by
    /// this member as one, and do not stand in it never will, so they wait again, before all others. Changes of members don't,
    /// since an earlier leader may yet say that it refused one.
    pub(crate) fn committed_entry(&mut self, index: u64, term: u64) {
        if self.written.front().is_some_and(|written| (written.index, written.term) == (index, term)) {
            self.written.pop_front();
        }
        if term <= self.committed_term {
            return;
        }
        self.committed_term = term;
        // Terms only grow in the log, so the older ones come first. What this member wrote in the new term stands.
        let older = self.written.partition_point(|written| written.term < term);
        for written in self.written.drain(..older).rev() {
            for waiting in written.commands.into_iter().rev() {
                self.waiting.push_front(waiting);
            }
        }
        let unseen = self.unseen_sequence;
        let is_lost = |forwarded: &Forwarded| {
            forwarded.term < term && forwarded.sequence > unseen && !is_change(&forwarded.command)
        };
        let lost: Vec<u64> = self.forwarded.iter().filter(|(_, sent)| is_lost(sent)).map(|(&id, _)| id).collect();
        for id in lost.into_iter().rev() {
            if let Some(waiting) = self.take_forwarded(id) {
                self.waiting.push_front(waiting);
            }
        }
    }

    /// A snapshot takes the place of entries up to `index` that this member never saw.
    pub(crate) fn skipped_entries(&mut self, index: u64) {
        self.unseen_sequence = self.sequence;
        self.written.retain(|written| written.index > index);
    }

    /// A committed change of members goes to the store.
    pub(crate) fn committed_change(&mut self, id: u64) {
        self.take_forwarded(id);
    }

    /// A committed batch goes to the store. Answers whether it may change the state: whether it holds more than the
    /// members' comparing of digests.
    pub(crate) fn committed(&mut self, index: u64, batch: &[u8]) -> bool {
        let mut commands = 0;
        let mut changes = false;
        for (id, command) in Commands(batch) {
            commands += 1;
            changes = changes || id != 0 || !is_comparing(command);
            if !self.forwarded.is_empty() {
                self.take_forwarded(id);
            }
        }
        let bytes = batch.len() + ENTRY_OVERHEAD_BYTES;
        self.backlog.push_back((index, commands, bytes));
        self.backlog_commands += commands;
        self.backlog_bytes += bytes;
        changes
    }

    /// Committed entries that the store has not applied, bytes.
    pub(crate) fn unapplied_bytes(&self) -> usize {
        self.backlog_bytes
    }

    /// Whether the store's progress decides soon over what may come.
    pub(crate) fn awaits_applied(&self) -> bool {
        self.backlog_commands > BACKLOG_COMMANDS_MAX / 2
            || self.backlog_bytes > BACKLOG_BYTES_MAX / 2
            || !self.changes.is_empty()
    }

    /// The store applied everything up to `index`.
    pub(crate) fn applied(&mut self, index: u64) {
        while let Some(&(oldest, commands, bytes)) = self.backlog.front()
            && oldest <= index
        {
            self.backlog.pop_front();
            self.backlog_commands -= commands;
            self.backlog_bytes -= bytes;
        }
    }
}

/// Why commands that waited too long are refused.
pub(crate) fn expiry_reason(leader: u64) -> Refusal {
    if leader == 0 { Refusal::NoLeader } else { Refusal::TooManyRequests }
}

fn rejections(leader: u64, foreign: Vec<Waiting>) -> Vec<(u64, ForwardRejected)> {
    let mut by_forward: BTreeMap<(u64, u64, u64), Vec<u64>> = BTreeMap::new();
    for waiting in foreign {
        if let Origin::Forwarded { from, incarnation, sequence } = waiting.origin {
            by_forward.entry((from, incarnation, sequence)).or_default().push(waiting.command.id);
        }
    }
    by_forward
        .into_iter()
        .map(|((from, incarnation, sequence), ids)| (from, ForwardRejected { sequence, leader, ids, incarnation }))
        .collect()
}

/// Whether an encoded command belongs to a round of digests.
fn is_comparing(command: &[u8]) -> bool {
    let operation = Command::decode(command).ok().and_then(|command| command.operation);
    matches!(operation, Some(Operation::DigestCheck(_) | Operation::DigestReport(_)))
}

/// The commands in an encoded `CommandBatch`, not decoded, each with its id. Ends at whatever is no command.
struct Commands<'a>(&'a [u8]);

impl<'a> Iterator for Commands<'a> {
    type Item = (u64, &'a [u8]);

    fn next(&mut self) -> Option<Self::Item> {
        let (&0x0a, mut rest) = self.0.split_first()? else { return None };
        let length = usize::try_from(prost::encoding::decode_varint(&mut rest).ok()?).ok()?;
        let command = rest.get(..length)?;
        self.0 = &rest[length..];
        let id = match command.split_first() {
            // The id is the first field and of fixed width; an id of 0 is not written.
            Some((&0x09, id)) => u64::from_le_bytes(*id.first_chunk()?),
            _ => 0,
        };
        Some((id, command))
    }
}
