//! The node thread runs the event loop of consensus. In each iteration, it passes its inputs to the node. It then carries out,
//! in order, the actions that the node requests (its effects), such as sending a message.
//!
//! The thread waits only for its mailbox and for its timers. So a member keeps responding to its peers even if its
//! disk or its store hangs. The node itself limits the work that it queues for those two threads.
//!
//! Wake-ups are most of what a write costs at a light load, and two rules avoid them:
//! - The connections to other members run on this thread, so a peer's message reaches the node without one. Outgoing
//!   messages are sent together at the end of each iteration.
//! - After a sync, the disk thread runs the iteration itself if none is running. An iteration never waits for the disk, so a sync
//!   that hangs holds up no iteration.

use crate::call_error::CallError;
use crate::clock::Clock;
use crate::mailbox::{InputBatch, Mailbox};
use crate::peer::Transport;
use crate::shared_status::SharedStatus;
use crate::shutdown::die;
use crate::tasks::queue::Sender;
use crate::tasks::snapshots::SnapshotSlots;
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
const FOLLOWER_TICK_SLACK: u32 = TICKS_MAX - 1;

/// The node, and the threads and tables that receive its effects.
pub(crate) struct NodeParts {
    pub node: Node,
    pub waiting: Arc<Waiting>,
    pub clock: Clock,
    pub status: SharedStatus,
    pub disk: Sender<DiskTask>,
    pub apply: Sender<ApplyTask>,
    pub peers: Transport,
    /// Reads the records that other members request for a repair.
    pub reader: StoreReader,
    pub snapshots: Arc<SnapshotSlots>,
    pub metrics: Arc<Metrics>,
}

/// Runs the node's iterations, one at a time.
pub(crate) struct NodeDriver {
    mailbox: Arc<Mailbox>,
    event_loop: Mutex<EventLoop>,
}

/// The node, and the state that its event loop keeps between iterations.
struct EventLoop {
    parts: NodeParts,
    batch: InputBatch,
    awaits_applied: bool,
    /// When the node wants an iteration even without input.
    due: Option<Instant>,
}

/// Decides when the node gets its ticks.
struct Ticker {
    interval: Duration,
    next: Instant,
    /// Whether the leader's messages arrive. The next tick may then be [`FOLLOWER_TICK_SLACK`] late, so that it is handled
    /// together with such a message. An idle follower then wakes only for heartbeats.
    has_leader_traffic: bool,
}

impl NodeDriver {
    pub(crate) fn new(parts: NodeParts, mailbox: Arc<Mailbox>) -> Self {
        Self {
            mailbox,
            event_loop: Mutex::new(EventLoop { parts, batch: InputBatch::default(), awaits_applied: false, due: None }),
        }
    }

    /// Runs the node thread until the mailbox is stopped. Then asks the disk and apply threads to stop after their
    /// queued tasks.
    pub(crate) async fn run(&self, tick: Duration) {
        let mut ticker = Ticker { interval: tick, next: Instant::now() + tick, has_leader_traffic: false };
        let mut deadline = ticker.next;
        loop {
            self.mailbox.wait(deadline.into()).await;
            let mut event_loop = self.event_loop.lock();
            if !event_loop.batch.is_stopped {
                self.mailbox.take(&mut event_loop.batch);
                let ticks = ticker.take_due(&event_loop.batch.inputs, &event_loop.parts);
                event_loop.run(&self.mailbox, ticks);
            }

            if event_loop.batch.is_stopped {
                // A send fails only if the thread is already gone, and then it needs no request to stop.
                let _ = event_loop.parts.disk.force_send(DiskTask::Stop);
                let _ = event_loop.parts.apply.force_send(ApplyTask::Immediate(StoreWork::Stop));
                return;
            }
            deadline = event_loop.due.map_or(ticker.deadline(), |due| due.min(ticker.deadline()));
        }
    }

    /// Passes an input to the node on the calling thread, or posts it if an iteration is running.
    pub(crate) fn handle_or_post(&self, input: Input) {
        let Some(mut event_loop) = self.event_loop.try_lock().filter(|event_loop| !event_loop.batch.is_stopped) else {
            return self.mailbox.post(input);
        };

        let due_before = event_loop.due;
        self.mailbox.take(&mut event_loop.batch);
        event_loop.batch.inputs.push(input);
        event_loop.run(&self.mailbox, 0);

        // Only the node thread has a timer.
        if event_loop.due.is_some() && event_loop.due != due_before {
            drop(event_loop);
            self.mailbox.wake();
        }
    }
}

impl Ticker {
    fn deadline(&self) -> Instant {
        if self.has_leader_traffic { self.next + FOLLOWER_TICK_SLACK * self.interval } else { self.next }
    }

    /// Returns the number of ticks for an iteration with these inputs.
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
        self.has_leader_traffic &= ticks == 0;
        for input in inputs {
            match input {
                Input::Peer { from, .. } => self.has_leader_traffic = *from == status.leader,
                Input::PeerLost { .. } => self.has_leader_traffic = false,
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

impl EventLoop {
    /// Runs one iteration: passes the input in `batch` and the ticks to the node, and carries out its effects.
    fn run(&mut self, mailbox: &Mailbox, ticks: u32) {
        let Self { parts, batch, awaits_applied, due } = self;
        let now_ms = parts.clock.now_ms();
        let has_snapshot = batch.inputs.iter().any(|input| matches!(input, Input::SnapshotArrived { .. }));
        parts.handle(now_ms, batch);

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

        // Discard a received snapshot that Raft has not accepted. Raft accepts a snapshot in the iteration in which it
        // arrives, or never.
        if has_snapshot && !effects.iter().any(|effect| matches!(effect, Effect::InstallSnapshot(_))) {
            parts.snapshots.discard_arrived();
        }

        let mut has_sent = false;
        for effect in effects {
            has_sent |= matches!(effect, Effect::Send { .. });
            parts.execute(effect);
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
    /// Moves the inputs and commands of an iteration into the node.
    fn handle(&mut self, now_ms: u64, batch: &mut InputBatch) {
        for input in batch.inputs.drain(..) {
            self.node.handle(now_ms, input);
        }
        if let Some(last_id) = batch.commands.iter().map(|command| command.id).max() {
            self.waiting.followed().taken(batch.commands.iter().map(|command| command.id));
            self.waiting.command_times().taken(last_id, Instant::now());
            self.node.handle(now_ms, Input::Propose(std::mem::take(&mut batch.commands)));
        }
        if !batch.abandoned.is_empty() {
            self.node.handle(now_ms, Input::Abandoned(std::mem::take(&mut batch.abandoned)));
        }
        batch.clear();
    }

    fn execute(&self, effect: Effect) {
        match effect {
            Effect::Persist(persist) => self.to_disk(DiskTask::Persist(persist)),
            Effect::TruncateLog { up_to } => self.to_disk(DiskTask::Truncate { up_to }),
            Effect::Send { to, message } => self.peers.send(to, &message),
            Effect::SendSnapshot { to, message } => self.peers.send_snapshot(to, message),
            Effect::Apply(entries) => self.to_apply(ApplyTask::Entries(entries)),
            Effect::SendRecords { to, request } => self.peers.send_records(to, request, self.reader.clone()),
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
                 lost files. Move the directory aside, and replace the member (`quorate ctl member replace`)",
                &format!("it has the log up to {last_index}, the leader knows it to have had {acknowledged}"),
            ),
            Effect::LogDiffers { index } => die(
                "this member's log is not that of the other members, and its data directory may be the last copy: keep it. If the \
                 others have lost their data and begun empty, stop them, move their directories aside, start this member, and run \
                 `quorate recover`. If they have the right data, move this directory aside, and replace the member (`quorate ctl \
                 member replace`). To begin from a backup, restore it on every member before any starts",
                &format!("entry {index} is committed here, and the leader does not have it"),
            ),
            Effect::NoRepairSource => self.to_apply(ApplyTask::GiveUpRepair),
            Effect::ReadReady { tickets } => self.waiting.complete_reads(&tickets, Ok(())),
            Effect::ReadFailed { tickets, reason } => {
                self.waiting.complete_reads(&tickets, Err(CallError::Refused(reason)));
            }
            Effect::LeaseReplies(replies) => {
                self.waiting.complete_leases(replies.into_iter().map(|reply| (reply.ticket, Ok(reply.remaining_ms))));
            }
            Effect::LeasesRefused { tickets, reason } => {
                self.waiting
                    .complete_leases(tickets.into_iter().map(|ticket| (ticket, Err(CallError::Refused(reason)))));
            }
            Effect::Refused { ids, reason } => {
                self.waiting.complete_commands(ids.into_iter().map(|id| (id, Err(CallError::Refused(reason)))));
            }
            Effect::TransferringLeadership { to } => tracing::info!(
                "transferee-member-id" = format!("{to:x}"),
                "handing the leadership to a member with a higher --quorate-leader-priority"
            ),
            Effect::Status(status) => {
                log_leader_change(&self.status.read(), &status);
                self.peers.cancel_outdated_snapshots(&status);
                self.status.publish(status);
            }
        }
    }

    fn to_disk(&self, task: DiskTask) {
        self.disk.force_send(task).expect("the disk thread outlives the node thread");
    }

    fn to_apply(&self, task: ApplyTask) {
        self.apply.force_send(task).expect("the apply thread outlives the node thread");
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
