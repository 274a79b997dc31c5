//! The queues of commands on their way into the log.
//!
//! A command first waits in `waiting`, or in `changes` if it is a membership change. A leader encodes waiting commands as a batch
//! and tracks them in `written` until they are committed. A follower sends them to the leader and tracks them in `forwarded`. A
//! command that provably missed the log is queued again, so it survives a leader change. The queues are bounded, which puts
//! backpressure on clients. This module makes no Raft decisions.
//!
//! A command is in at most one queue. A command that may be in the log never returns to `waiting`, so no command is
//! applied twice.

use crate::api::{NodeConfig, Refusal};
use crate::raft_adapter::ENTRY_OVERHEAD_BYTES;
use bytes::{Bytes, BytesMut};
use prost::Message as _;
use quorate_proto::quoratepb::command::Operation;
use quorate_proto::quoratepb::{Caller, Command, Forward, ForwardRefused, ForwardRejected};
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// Maximum number of committed commands that may wait to be applied. Above this limit, new commands are refused.
///
/// The value equals `NodeConfig::waiting_max`, the number of commands that can queue up while the disk hangs. Those
/// commands all commit at once when the disk recovers, and that burst alone must not cause refusals.
pub(crate) const BACKLOG_COMMANDS_MAX: usize = 65_536;
/// New commands are refused while more than this many bytes of committed entries wait to be applied.
pub(crate) const BACKLOG_BYTES_MAX: usize = 64 << 20;
/// Bytes that a command adds to a batch besides its own encoding: the field's tag and length.
const COMMAND_OVERHEAD_BYTES: usize = 6;
/// A follower keeps at most this many bytes of forwarded commands for a retry. Above this size the follower forgets the
/// oldest commands. If the leader then rejects a forgotten command, that command's caller times out.
const FORWARDED_BYTES_MAX: usize = 64 << 20;

/// Maximum number of waiting membership changes.
const CHANGES_MAX: usize = 64;

/// Maximum number of processes of one peer for which this member remembers the highest `Forward` sequence number. That
/// number is used to detect duplicate messages. Each restart of the peer is a new process, which numbers its messages
/// from the beginning.
const PROCESSES_MAX: usize = 64;

/// Identifies one run of a member's process, from start to exit.
///
/// The two fields can show whether two runs are the same, but cannot show which run is newer. `id` is random.
/// `incarnation` normally grows with each start, but it decreases if the member starts from an older copy of its data
/// directory.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Process {
    incarnation: u64,
    id: u64,
}

/// Where a command came from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Origin {
    /// A local caller, or the node itself.
    Here,
    /// A `Forward` message from another member.
    Forwarded { from: u64, incarnation: u64, sequence: u64 },
}

struct Waiting {
    command: Command,
    bytes: usize,
    since_ms: u64,
    origin: Origin,
}

/// A local command that was sent to the leader and is not known to be committed.
struct Forwarded {
    command: Command,
    bytes: usize,
    since_ms: u64,
    sent_ms: u64,
    to: u64,
    sequence: u64,
    /// The term in which the command was sent. The leader accepts the command only in this term.
    term: u64,
}

/// The time at which the command with this id was forwarded.
#[derive(Clone, Copy)]
struct Sent {
    sent_ms: u64,
    id: u64,
}

/// A batch that this member appended as the leader. Until it is committed, another leader may overwrite it.
struct Written {
    index: u64,
    term: u64,
    /// The commands of the batch that local callers wait for, kept for a retry. Commands that came from another member
    /// are left out, because that member retries them.
    commands: Vec<Waiting>,
}

/// A committed batch that the store has not applied.
#[derive(Clone, Copy)]
struct Unapplied {
    index: u64,
    commands: usize,
    bytes: usize,
}

/// The commands that waited too long and must be refused.
pub(crate) struct Expired {
    /// The ids of the local commands.
    pub(crate) ids: Vec<u64>,
    /// The rejection messages for commands that other members forwarded, each with the id of the member to send it to.
    pub(crate) rejections: Vec<(u64, ForwardRejected)>,
}

/// The commands that this member has accepted and that are not applied yet.
#[derive(Default)]
pub(crate) struct Proposals {
    waiting: VecDeque<Waiting>,
    /// Batches that this member appended as the leader and that are not known to be committed, oldest first. The leader
    /// stops proposing when too many bytes are uncommitted, which bounds this queue.
    written: VecDeque<Written>,
    /// Waiting membership changes. Each needs its own entry, and waits until the previous change is applied.
    changes: VecDeque<Waiting>,
    /// Local commands that were forwarded, by id.
    forwarded: BTreeMap<u64, Forwarded>,
    /// The forwarded commands in the order of sending. It may list commands that have since left `forwarded`.
    forwarded_order: VecDeque<Sent>,
    forwarded_bytes: usize,
    /// Sequence number of the latest `Forward` that this process sent.
    sequence: u64,
    /// The value of `sequence` when this member last received a snapshot. Commands that were forwarded up to then are
    /// not retried after a leader change. The snapshot may already include them, and this member cannot check that.
    unseen_sequence: u64,
    /// The term of the newest committed entry.
    committed_term: u64,
    /// Whether forwarding is paused until the next tick, because the current leader rejected a `Forward`.
    forward_held: bool,
    /// For each member, the highest `Forward` sequence number received from each of its recent runs (processes). It is
    /// used to detect duplicates.
    seen: BTreeMap<u64, VecDeque<(Process, u64)>>,
    /// Committed batches that the store has not applied, oldest first.
    backlog: VecDeque<Unapplied>,
    backlog_commands: usize,
    backlog_bytes: usize,
}

/// The result of receiving a `Forward` from another member.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum ForwardVerdict {
    /// The commands are queued on this member.
    Taken,
    /// The message is ignored, because it is or may be a duplicate. Its commands may have been proposed already, so the
    /// sender must not be told to retry them.
    Dropped,
    /// The commands were certainly not proposed, so the sender may retry them.
    Rejected,
}

/// Returns whether the command is accepted even when too many committed entries (the backlog) wait to be applied.
fn may_exceed_backlog(command: &Command) -> bool {
    matches!(command.operation, Some(Operation::LeaseRenew(_) | Operation::LeaseRevoke(_)))
}

/// Returns whether the command is one that only a leader issues: a digest check, or the automatic promotion of a
/// learner. Such commands have no client, so their id is 0. They are dropped from the queues when this member stops
/// leading.
fn is_leader_issued(command: &Command) -> bool {
    command.id == 0 && matches!(command.operation, Some(Operation::MemberChange(_) | Operation::DigestCheck(_)))
}

fn is_change(command: &Command) -> bool {
    matches!(command.operation, Some(Operation::MemberChange(_)))
}

impl Proposals {
    /// Queues the commands of local callers. Returns the ids of the commands that are refused because a limit is
    /// reached.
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

    /// Queues a command that the node issues itself, such as the promotion of a learner or a digest report. The limits
    /// on queue length do not apply, because the node issues few such commands.
    pub(crate) fn add_own(&mut self, now_ms: u64, operation: Operation, caller: Option<Caller>) {
        self.push(now_ms, Command { id: 0, operation: Some(operation), caller, ..Command::default() }, Origin::Here);
    }

    fn push(&mut self, since_ms: u64, command: Command, origin: Origin) {
        let bytes = command.encoded_len() + COMMAND_OVERHEAD_BYTES;
        self.queue_of(&command).push_back(Waiting { command, bytes, since_ms, origin });
    }

    fn queue_of(&mut self, command: &Command) -> &mut VecDeque<Waiting> {
        if is_change(command) { &mut self.changes } else { &mut self.waiting }
    }

    /// Queues the commands that another member forwarded, unless the message may be a duplicate. `leads` says whether
    /// this member is the leader of the term in which the message was sent.
    ///
    /// `since_term` is the Raft term in which this process started. A message from that term or an earlier one counts
    /// as a possible duplicate, because this member's previous process may have received it too.
    pub(crate) fn add_forwarded(
        &mut self,
        now_ms: u64,
        config: &NodeConfig,
        from: u64,
        forward: &mut Forward,
        leads: bool,
        since_term: u64,
    ) -> ForwardVerdict {
        let newest = self.newest_seen(from, Process { incarnation: forward.incarnation, id: forward.process });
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

    /// Returns the highest `Forward` sequence number received from one run (process) of the member `from`. It is 0 for
    /// a run that has sent nothing yet.
    fn newest_seen(&mut self, from: u64, process: Process) -> &mut u64 {
        let processes = self.seen.entry(from).or_default();
        let position = processes.iter().position(|(known, _)| *known == process).unwrap_or_else(|| {
            processes.truncate(PROCESSES_MAX - 1);
            processes.push_front((process, 0));
            0
        });
        &mut processes[position].1
    }

    /// Forgets the local commands with these ids, because their callers have given up. Commands that are still queued
    /// are dropped, and their ids are returned. The others may still be committed, but are not retried.
    pub(crate) fn abandon(&mut self, ids: &BTreeSet<u64>) -> Vec<u64> {
        let is_wanted = |waiting: &Waiting| waiting.origin != Origin::Here || !ids.contains(&waiting.command.id);
        let queued = self.waiting.iter().chain(&self.changes);
        let dropped = queued.filter(|waiting| !is_wanted(waiting)).map(|waiting| waiting.command.id).collect();

        self.waiting.retain(is_wanted);
        self.changes.retain(is_wanted);
        for written in &mut self.written {
            written.commands.retain(is_wanted);
        }
        for id in ids {
            self.take_forwarded(*id);
        }
        dropped
    }

    /// Returns whether no command waits for a batch. Membership changes do not count.
    pub(crate) fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }

    /// Returns as many of the oldest waiting commands as fit into `bytes_max`. The first command is always
    /// included, even if it alone exceeds `bytes_max`.
    pub(crate) fn next_batch(&mut self, bytes_max: usize) -> impl Iterator<Item = &mut Command> {
        let count = self.count_within(bytes_max, usize::MAX);
        self.waiting.iter_mut().take(count).map(|waiting| &mut waiting.command)
    }

    /// Encodes the oldest `count` commands as a batch. They stay in the queue until [`Self::proposed`] is called.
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

    /// Records that the leader appended the oldest `count` commands as the entry at `index`, and dequeues them.
    pub(crate) fn proposed(&mut self, count: usize, index: u64, term: u64) {
        let is_awaited = |waiting: &Waiting| waiting.origin == Origin::Here && waiting.command.id != 0;
        let commands: Vec<Waiting> = self.waiting.drain(..count).filter(is_awaited).collect();
        if !commands.is_empty() {
            self.written.push_back(Written { index, term, commands });
        }
    }

    /// Returns the oldest waiting membership change.
    pub(crate) fn next_change(&self) -> Option<&Command> {
        self.changes.front().map(|waiting| &waiting.command)
    }

    /// Dequeues the oldest membership change after it was proposed or refused. Returns its command id and origin.
    pub(crate) fn take_change(&mut self) -> Option<(u64, Origin)> {
        self.changes.pop_front().map(|waiting| (waiting.command.id, waiting.origin))
    }

    /// Moves waiting commands into one message for the leader `to`. Returns `None` if no command waits or forwarding is
    /// paused.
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
            self.forwarded_order.push_back(Sent { sent_ms: now_ms, id });
            let Waiting { command, bytes, since_ms, .. } = waiting;
            let forwarded = Forwarded { command, bytes, since_ms, sent_ms: now_ms, to, sequence: self.sequence, term };
            if let Some(replaced) = self.forwarded.insert(id, forwarded) {
                self.forwarded_bytes -= replaced.bytes;
            }
        }

        // Bound the memory that is kept for retries by forgetting the oldest commands.
        while self.forwarded_bytes > FORWARDED_BYTES_MAX || self.forwarded_order.len() > 2 * config.waiting_max {
            let Some(Sent { sent_ms, id }) = self.forwarded_order.pop_front() else { break };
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

    /// Forgets a forwarded command, unless it was forwarded again after `sent_ms`.
    fn forget_sent(&mut self, sent_ms: u64, id: u64) {
        if self.forwarded.get(&id).is_some_and(|forwarded| forwarded.sent_ms == sent_ms) {
            self.take_forwarded(id);
        }
    }

    /// Handles the rejection of a `Forward`: its commands return to the front of the queue. `leader` is the leader that
    /// this member currently knows.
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

        // If the rejection came from the current leader, an immediate retry would go there and be rejected again. So
        // pause forwarding until `release_forwards` is called.
        self.forward_held |= from == leader;
    }

    /// Forgets a forwarded command that the leader `from` has refused for good, so that it is not retried.
    ///
    /// Returns whether the refusal matches a command that this process forwarded to `from` and still tracks. Any other
    /// refusal is ignored.
    pub(crate) fn forward_refused(&mut self, from: u64, config: &NodeConfig, refused: &ForwardRefused) -> bool {
        let is_meant = refused.incarnation == config.incarnation
            && self.forwarded.get(&refused.id).is_some_and(|forwarded| forwarded.to == from);
        if is_meant {
            self.take_forwarded(refused.id);
        }
        is_meant
    }

    /// Removes a command from `forwarded`, and returns it ready to be queued again.
    fn take_forwarded(&mut self, id: u64) -> Option<Waiting> {
        let Forwarded { command, bytes, since_ms, .. } = self.forwarded.remove(&id)?;
        self.forwarded_bytes -= bytes;
        Some(Waiting { command, bytes, since_ms, origin: Origin::Here })
    }

    /// Resumes the forwarding of commands, in case a rejection by the leader has paused it. The node calls this on each
    /// tick, and when the leader or the term changes.
    pub(crate) fn release_forwards(&mut self) {
        self.forward_held = false;
    }

    /// Cleans up the queues when this member stops leading:
    /// - Drops the commands that only a leader issues, such as digest checks.
    /// - Removes the commands that other members forwarded, and returns the rejections to send to those members. Each
    ///   rejection is paired with the id of its receiver.
    pub(crate) fn stop_leading(&mut self, leader: u64) -> Vec<(u64, ForwardRejected)> {
        let mut foreign = Vec::new();
        for queue in [&mut self.waiting, &mut self.changes] {
            for waiting in std::mem::take(queue) {
                if waiting.origin != Origin::Here {
                    foreign.push(waiting);
                } else if !is_leader_issued(&waiting.command) {
                    queue.push_back(waiting);
                }
            }
        }
        rejections(leader, foreign)
    }

    /// Removes the commands that have waited too long, and returns the refusals to send.
    pub(crate) fn expire(&mut self, now_ms: u64, config: &NodeConfig, leader: u64) -> Expired {
        // An overdue command that was already forwarded or appended to the log may still be committed, so it must not
        // be refused. Just drop the copy that was kept for a retry. The caller gets a result if the command commits,
        // and times out otherwise.
        while let Some(&Sent { sent_ms, id }) = self.forwarded_order.front()
            && sent_ms.saturating_add(config.waiting_ms_max) <= now_ms
        {
            self.forwarded_order.pop_front();
            self.forget_sent(sent_ms, id);
        }
        let is_late = |waiting: &Waiting| waiting.since_ms.saturating_add(config.waiting_ms_max) <= now_ms;
        while self.written.front().is_some_and(|written| written.commands.iter().all(is_late)) {
            self.written.pop_front();
        }

        // Commands that are still queued are not in any member's log and cannot take effect, so it is safe to refuse
        // them.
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
        Expired { ids, rejections: rejections(leader, foreign) }
    }

    /// Records that an entry is committed. Call this for every committed entry in order, followed by
    /// [`Self::committed`] if the entry is a batch.
    ///
    /// Once an entry of a new term is committed, Raft will never commit the remaining entries of earlier terms. So the
    /// commands that are still pending from those terms return to the front of the queue for a retry.
    ///
    /// Membership changes are not retried. The old leader may have refused a change, and its refusal may still be on
    /// the way. The caller would then be told that the change failed, even if the retry succeeded.
    pub(crate) fn committed_entry(&mut self, index: u64, term: u64) {
        if self.written.front().is_some_and(|written| (written.index, written.term) == (index, term)) {
            self.written.pop_front();
        }

        if term <= self.committed_term {
            return;
        }
        self.committed_term = term;

        // This is the first committed entry of a new term. So any batch of an earlier term that is still in `written`
        // was overwritten by another leader. Queue its commands again. Such batches are at the front, because `written`
        // is sorted by term.
        let older = self.written.partition_point(|written| written.term < term);
        for written in self.written.drain(..older).rev() {
            for waiting in written.commands.into_iter().rev() {
                self.waiting.push_front(waiting);
            }
        }

        // Also retry the commands that were forwarded to earlier leaders. Skip those that were sent before this member
        // last received a snapshot (`unseen_sequence`). The snapshot may include them, and a retry would then apply
        // them twice.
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

    /// Records that a snapshot replaces the entries up to `index`. This member never sees those entries, so it cannot
    /// know which of its commands they contain. A command that might be in the snapshot is therefore not retried.
    pub(crate) fn skipped_entries(&mut self, index: u64) {
        self.unseen_sequence = self.sequence;
        self.written.retain(|written| written.index > index);
    }

    /// Records that the membership change with this command id is committed.
    pub(crate) fn committed_change(&mut self, id: u64) {
        self.take_forwarded(id);
    }

    /// Records that a batch is committed, and adds it to the backlog of unapplied batches.
    ///
    /// Returns whether the batch may change the store's data. The result is `false` if the batch has only digest checks
    /// and digest reports, because these commands merely compare the members' stores.
    pub(crate) fn committed(&mut self, index: u64, batch: &[u8]) -> bool {
        let mut commands = 0;
        let mut changes = false;
        for (id, command) in Commands(batch) {
            commands += 1;
            changes = changes || id != 0 || !is_digest_command(command);
            if !self.forwarded.is_empty() {
                self.take_forwarded(id);
            }
        }

        let bytes = batch.len() + ENTRY_OVERHEAD_BYTES;
        self.backlog.push_back(Unapplied { index, commands, bytes });
        self.backlog_commands += commands;
        self.backlog_bytes += bytes;
        changes
    }

    /// Returns how many bytes of committed batches wait to be applied.
    pub(crate) fn unapplied_bytes(&self) -> usize {
        self.backlog_bytes
    }

    /// Returns whether the node must call [`Self::applied`] promptly when the store applies entries. There are two such
    /// cases:
    ///
    /// - The backlog of unapplied batches is over half its limit. Until the call, applied batches still count towards
    ///   the limit, so commands could be refused needlessly.
    /// - A membership change is queued. It cannot be proposed until the previous change is known to be applied.
    pub(crate) fn awaits_applied(&self) -> bool {
        self.backlog_commands > BACKLOG_COMMANDS_MAX / 2
            || self.backlog_bytes > BACKLOG_BYTES_MAX / 2
            || !self.changes.is_empty()
    }

    /// Records that the store has applied all entries up to `index`. Their batches leave the backlog of unapplied
    /// batches.
    pub(crate) fn applied(&mut self, index: u64) {
        while let Some(&Unapplied { index: oldest, commands, bytes }) = self.backlog.front()
            && oldest <= index
        {
            self.backlog.pop_front();
            self.backlog_commands -= commands;
            self.backlog_bytes -= bytes;
        }
        debug_assert!(
            !self.backlog.is_empty() || (self.backlog_commands == 0 && self.backlog_bytes == 0),
            "an empty backlog has no commands and no bytes"
        );
    }
}

/// Returns the reason for refusing commands that waited too long.
pub(crate) fn expiry_reason(leader: u64) -> Refusal {
    if leader == 0 { Refusal::NoLeader } else { Refusal::TooManyRequests }
}

/// Builds the rejections for `foreign`, a list of commands that other members forwarded. There is one rejection for
/// each `Forward` message. Returns each rejection with the id of the member to send it to.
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

/// Returns whether an encoded command only requests or reports a hash by which the members compare their data.
fn is_digest_command(command: &[u8]) -> bool {
    let operation = Command::decode(command).ok().and_then(|command| command.operation);
    matches!(operation, Some(Operation::DigestCheck(_) | Operation::DigestReport(_)))
}

/// An iterator over an encoded `CommandBatch` that yields the id and the undecoded bytes of each command. It stops at
/// the first field that is not a well-formed command.
struct Commands<'a>(&'a [u8]);

impl<'a> Iterator for Commands<'a> {
    type Item = (u64, &'a [u8]);

    fn next(&mut self) -> Option<Self::Item> {
        let (&0x0a, mut rest) = self.0.split_first()? else { return None };
        let length = usize::try_from(prost::encoding::decode_varint(&mut rest).ok()?).ok()?;
        let command = rest.get(..length)?;
        self.0 = &rest[length..];

        let id = match command.split_first() {
            // 0x09 is the protobuf tag of `Command.id` (field 1, fixed64), which is encoded first. Protobuf omits the
            // field if the id is 0.
            Some((&0x09, id)) => u64::from_le_bytes(*id.first_chunk()?),
            _ => 0,
        };
        Some((id, command))
    }
}
