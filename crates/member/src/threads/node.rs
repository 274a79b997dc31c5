//! The node thread runs the event loop of consensus. In each iteration, called a turn, it passes its inputs to the
//! node. It then carries out, in order, the actions that the node requests (its effects), such as sending a message.
//!
//! The thread waits only for its mailbox and for its timers. So a member keeps responding to its peers even if its
//! disk or its store hangs. The node itself limits the work that it queues for those two threads.
//!
//! Wake-ups are most of what a write costs at a light load, and two rules avoid them:
//! - The connections to other members run on this thread, so a peer's message reaches the node without one. Outgoing
//!   messages are sent together at the end of each turn.
//! - After a sync, the disk thread runs the turn itself if none is running. A turn never waits for the disk, so a sync
//!   that hangs holds up no turn.

use crate::board::{CallError, Clock, StatusBoard};
use crate::mailbox::{Mailbox, Turn};
use crate::peer::Transport;
use crate::shutdown::die;
use crate::tasks::queue::Sender;
use crate::tasks::snapshots::SnapshotRoom;
use crate::tasks::{ApplyTask, StoreWork};
use crate::threads::disk::DiskTask;
use crate::waiting::Waiting;
use parking_lot::Mutex;
use quorate_consensus::Node;
use quorate_consensus::api::{Effect, Input, NodeStatus};
use quorate_go_compat::duration_text;
use quorate_store::reader::StoreReader;
use quorate_telemetry::metrics::Metrics;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Maximum number of Raft ticks in one iteration of the event loop. Further overdue ticks are skipped. Otherwise a
/// process that resumes after a long suspension would run all missed ticks, and conclude that its peers are gone.
const TICKS_MAX: u32 = 3;

/// To save wake-ups, a follower runs its tick when the leader's next message arrives, instead of waking up for the tick.
/// The tick may then be late by up to this many ticks. That is safe, because it is less than an election timeout.
const LED_TICKS: u32 = TICKS_MAX - 1;

/// The node and the places to which its effects go.
pub(crate) struct NodeParts {
    pub node: Node,
    pub waiting: Arc<Waiting>,
    pub clock: Clock,
    pub status: StatusBoard,
    pub disk: Sender<DiskTask>,
    pub apply: Sender<ApplyTask>,
    pub peers: Transport,
    /// Reads the records that other members request for a repair.
    pub reader: StoreReader,
    pub snapshots: Arc<SnapshotRoom>,
    pub metrics: Arc<Metrics>,
}

/// Runs the node's turns, one at a time.
pub(crate) struct NodeDriver {
    mailbox: Arc<Mailbox>,
    turns: Mutex<Turns>,
}

/// The node, and what passes from one of its turns to the next.
struct Turns {
    parts: NodeParts,
    turn: Turn,
    awaits_applied: bool,
    /// When the node wants a turn even without input.
    due: Option<Instant>,
}

/// Decides when the node gets its ticks.
struct Ticker {
    interval: Duration,
    next: Instant,
    /// Whether the leader's messages arrive. The next tick may then be [`LED_TICKS`] late, so that it is handled
    /// together with such a message. An idle follower then wakes only for heartbeats.
    is_led: bool,
}

impl NodeDriver {
    pub(crate) fn new(parts: NodeParts, mailbox: Arc<Mailbox>) -> Self {
        Self { mailbox, turns: Mutex::new(Turns { parts, turn: Turn::default(), awaits_applied: false, due: None }) }
    }

    /// Runs the node thread until the mailbox is stopped. Then asks the disk and apply threads to stop after their
    /// queued tasks.
    pub(crate) async fn run(&self, tick: Duration) {
        let mut ticker = Ticker { interval: tick, next: Instant::now() + tick, is_led: false };
        let mut deadline = ticker.next;
        loop {
            self.mailbox.wait(deadline.into()).await;
            let mut turns = self.turns.lock();
            if !turns.turn.is_stopped {
                self.mailbox.take(&mut turns.turn);
                let ticks = ticker.take_due(&turns.turn.inputs, &turns.parts);
                turns.run(&self.mailbox, ticks);
            }

            if turns.turn.is_stopped {
                // A send fails only if the thread is already gone, and then it needs no request to stop.
                let _ = turns.parts.disk.send_at_once(DiskTask::Stop);
                let _ = turns.parts.apply.send_at_once(ApplyTask::AtOnce(StoreWork::Stop));
                return;
            }
            deadline = turns.due.map_or(ticker.deadline(), |due| due.min(ticker.deadline()));
        }
    }

    /// Passes an input to the node on the calling thread, or posts it if a turn is running.
    pub(crate) fn handle_or_post(&self, input: Input) {
        let Some(mut turns) = self.turns.try_lock().filter(|turns| !turns.turn.is_stopped) else {
            return self.mailbox.post(input);
        };

        let due_before = turns.due;
        self.mailbox.take(&mut turns.turn);
        turns.turn.inputs.push(input);
        turns.run(&self.mailbox, 0);

        // Only the node thread has a timer.
        if turns.due.is_some() && turns.due != due_before {
            drop(turns);
            self.mailbox.wake();
        }
    }
}

impl Ticker {
    fn deadline(&self) -> Instant {
        if self.is_led { self.next + LED_TICKS * self.interval } else { self.next }
    }

    /// Returns the number of ticks for a turn with these inputs.
    fn take_due(&mut self, inputs: &[Input], parts: &NodeParts) -> u32 {
        let now = Instant::now();
        let mut ticks = 0;
        while self.next <= now && ticks < TICKS_MAX {
            self.next += self.interval;
            ticks += 1;
        }
        if self.next <= now {
            // Skip the missed ticks beyond `TICKS_MAX`.
            self.next = now + self.interval;
        }

        // A timer that moves forward costs two system calls, so the callers' inputs leave it as it is.
        let status = parts.node.status();
        self.is_led &= ticks == 0;
        for input in inputs {
            match input {
                Input::Peer { from, .. } => self.is_led = *from == status.leader,
                Input::PeerLost { .. } => self.is_led = false,
                _ => {}
            }
        }

        if ticks > 1 && status.leader == status.id && !status.sole_voter {
            parts.metrics.counts.heartbeat_send_failures.increment();
            tracing::warn!(
                "heartbeat-interval" = duration_text(self.interval),
                "expected-duration" = duration_text(2 * self.interval),
                "exceeded-duration" = duration_text((ticks - 1) * self.interval),
                "leader failed to send out heartbeat on time; took too long, leader is overloaded likely from slow disk"
            );
        }
        ticks
    }
}

impl Turns {
    /// Passes the input in `turn` and the ticks to the node, and carries out its effects.
    fn run(&mut self, mailbox: &Mailbox, ticks: u32) {
        let Self { parts, turn, awaits_applied, due } = self;
        let now_ms = parts.clock.now_ms();
        let has_snapshot = turn.inputs.iter().any(|input| matches!(input, Input::SnapshotArrived { .. }));
        parts.handle(now_ms, turn);

        // Handle the ticks after the messages. Otherwise a tick could start an election although a message from the
        // leader has already arrived.
        for _ in 0..ticks {
            parts.node.handle(now_ms, Input::Tick);
        }

        let effects = parts.node.effects(now_ms);
        *due = parts.node.due_ms(now_ms).map(|due_ms| parts.clock.instant_at(due_ms));
        if parts.node.awaits_applied() != *awaits_applied {
            *awaits_applied = !*awaits_applied;
            mailbox.set_awaits_applied(*awaits_applied);
        }

        // Discard a received snapshot that Raft has not accepted. Raft accepts a snapshot in the turn in which it
        // arrives, or never.
        if has_snapshot && !effects.iter().any(|effect| matches!(effect, Effect::InstallSnapshot(_))) {
            parts.snapshots.discard_arrived();
        }

        let mut has_sent = false;
        for effect in effects {
            has_sent |= matches!(effect, Effect::Send { .. });
            parts.carry_out(effect);
        }
        if has_sent {
            parts.peers.flush();
        }
        parts.status.publish_log(&parts.node.status());
        if ticks > 0 {
            parts.status.publish_lagging(parts.node.lagging_members());
        }
    }
}

impl NodeParts {
    /// Moves the inputs and commands of a turn into the node.
    fn handle(&mut self, now_ms: u64, turn: &mut Turn) {
        for input in turn.inputs.drain(..) {
            self.node.handle(now_ms, input);
        }
        if let Some(last_id) = turn.commands.iter().map(|command| command.id).max() {
            self.waiting.followed().taken(turn.commands.iter().map(|command| command.id));
            self.waiting.command_times().taken(last_id, Instant::now());
            self.node.handle(now_ms, Input::Propose(std::mem::take(&mut turn.commands)));
        }
        if !turn.given_up.is_empty() {
            self.node.handle(now_ms, Input::GivenUp(std::mem::take(&mut turn.given_up)));
        }
        turn.clear();
    }

    fn carry_out(&self, effect: Effect) {
        match effect {
            Effect::Persist(persist) => self.to_disk(DiskTask::Persist(persist)),
            Effect::TruncateLog { up_to } => self.to_disk(DiskTask::Truncate { up_to }),
            Effect::Send { to, message } => self.peers.send(to, &message),
            Effect::SendSnapshot { to, message } => self.peers.send_snapshot(to, message),
            Effect::Apply(entries) => self.to_apply(ApplyTask::Entries(entries)),
            Effect::SendRecords { to, request } => self.peers.lend_records(to, request, self.reader.clone()),
            Effect::RepairRecords { from, reply } => self.to_apply(ApplyTask::RepairRecords { from, reply }),
            Effect::RecordsLost => self.to_apply(ApplyTask::RecordsLost),
            Effect::BuildSnapshot => self.to_apply(ApplyTask::BuildSnapshot),
            Effect::ReleaseSnapshot { index } => {
                // Closing files may wait for the disk, which this thread must not do.
                let built = self.snapshots.take_built(index);
                self.peers.config().bulk_runtime.spawn_blocking(move || drop(built));
            }
            Effect::InstallSnapshot(point) => self.to_apply(ApplyTask::Install(point)),
            Effect::LogTooShort { acknowledged, last_index } => die(
                "this member's log lacks entries that it had acknowledged: its data directory was replaced by an older copy, or \
                 lost files. Remove the member from the cluster and add it again with an empty data directory (`quorate ctl member \
                 replace` does both)",
                &format!("it has the log up to {last_index}, the leader knows it to have had {acknowledged}"),
            ),
            Effect::LogDiffers { index } => die(
                "this member's log is not that of its cluster: it was restored from a backup while others went on, or its data \
                 directory is another cluster's. Remove the member from the cluster and add it again with an empty data directory \
                 (`quorate ctl member replace` does both); to begin from a backup, restore it on every member before any starts",
                &format!("entry {index} is committed here, and the leader does not have it"),
            ),
            Effect::NoRepairSource => self.to_apply(ApplyTask::GiveUpRepair),
            Effect::ReadReady { tickets } => self.waiting.answer_reads(&tickets, Ok(())),
            Effect::ReadFailed { tickets, reason } => {
                self.waiting.answer_reads(&tickets, Err(CallError::Refused(reason)));
            }
            Effect::LeaseReplies(replies) => {
                self.waiting.answer_leases(replies.into_iter().map(|reply| (reply.ticket, Ok(reply.remaining_ms))));
            }
            Effect::LeasesRefused { tickets, reason } => {
                self.waiting.answer_leases(tickets.into_iter().map(|ticket| (ticket, Err(CallError::Refused(reason)))));
            }
            Effect::Refused { ids, reason } => {
                self.waiting.answer_commands(ids.into_iter().map(|id| (id, Err(CallError::Refused(reason)))));
            }
            Effect::Yielding { to } => tracing::info!(
                "transferee-member-id" = format!("{to:x}"),
                "handing the leadership to a member with a higher --quorate-leader-priority"
            ),
            Effect::Status(status) => {
                log_leader_change(&self.status.read(), &status);
                self.status.publish(status);
            }
        }
    }

    fn to_disk(&self, task: DiskTask) {
        self.disk.send_at_once(task).expect("the disk thread outlives the node thread");
    }

    fn to_apply(&self, task: ApplyTask) {
        self.apply.send_at_once(task).expect("the apply thread outlives the node thread");
    }
}

/// Logs a change of leader with the same messages as etcd's Raft library, because operators search for them.
fn log_leader_change(before: &NodeStatus, status: &NodeStatus) {
    let NodeStatus { id, term, leader, .. } = *status;
    if before.leader == leader {
        return;
    }

    if leader == id {
        tracing::info!(logger = "raft", "{id:x} became leader at term {term}");
    } else if before.leader == id && leader == 0 && before.term == term {
        tracing::warn!(logger = "raft", "{id:x} stepped down to follower since quorum is not active");
    } else if before.leader == id {
        tracing::info!(logger = "raft", "{id:x} became follower at term {term}");
    }

    match (before.leader, leader) {
        (0, leader) => tracing::info!(logger = "raft", "raft.node: {id:x} elected leader {leader:x} at term {term}"),
        (lost, 0) => tracing::info!(logger = "raft", "raft.node: {id:x} lost leader {lost:x} at term {term}"),
        (lost, leader) => tracing::info!(
            logger = "raft",
            "raft.node: {id:x} changed leader from {lost:x} to {leader:x} at term {term}"
        ),
    }
}
