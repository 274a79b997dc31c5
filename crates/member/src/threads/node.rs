//! The node thread runs the event loop of consensus. In each iteration, called a turn, it passes its inputs to the
//! node. It then carries out, in order, the actions that the node requests (its effects), such as sending a message.
//!
//! The thread waits only for its mailbox and for the next tick. So a member keeps responding to its peers even if its
//! disk thread or apply thread hangs. The node itself limits the work that it queues for those two threads.
//!
//! The connections to other members run on this thread, too. So a peer's message reaches the node without waking
//! another thread. Outgoing messages are sent together at the end of each turn.

use crate::board::{CallError, Clock, StatusBoard};
use crate::mailbox::{Mailbox, Turn};
use crate::peer::Transport;
use crate::shutdown::die;
use crate::tasks::queue::Sender;
use crate::tasks::snapshots::SnapshotRoom;
use crate::tasks::{ApplyTask, StoreWork};
use crate::threads::disk::DiskTask;
use crate::waiting::Waiting;
use quorate_go_compat::duration_text;
use quorate_node::Node;
use quorate_node::api::{Effect, Input, NodeStatus};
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

/// The state of the node thread.
pub(crate) struct NodeThread {
    pub node: Node,
    pub mailbox: Arc<Mailbox>,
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
    pub tick: Duration,
}

impl NodeThread {
    /// Runs until the mailbox is stopped. Then asks the disk and apply threads to stop after their queued tasks.
    pub(crate) async fn run(mut self) {
        let mut turn = Turn::default();
        let mut awaits_applied = false;
        let mut next_tick = Instant::now() + self.tick;
        // Id of the leader if that is another member, or else 0.
        let mut leader = 0;
        // Whether the previous iteration received a message from the leader. If so, the next tick may be up to
        // `LED_TICKS` ticks late, so that it can be handled together with the leader's next message. An idle follower
        // then wakes only for heartbeats.
        let mut heard_leader = false;

        loop {
            let deadline = if heard_leader { next_tick + LED_TICKS * self.tick } else { next_tick };
            self.mailbox.take(deadline.into(), &mut turn).await;
            let now_ms = self.clock.now_ms();
            let now = Instant::now();
            heard_leader = turn.inputs.iter().any(|input| matches!(input, Input::Peer { from, .. } if *from == leader));

            // Pass the inputs and commands to the node.
            let mut has_snapshot = false;
            for input in turn.inputs.drain(..) {
                match input {
                    Input::Read { ticket } => self.waiting.close_read_group(ticket),
                    Input::SnapshotArrived { .. } => has_snapshot = true,
                    _ => {}
                }
                self.node.handle(now_ms, input);
            }
            if !turn.commands.is_empty() {
                self.waiting.followed().taken(turn.commands.iter().map(|command| command.id));
                self.waiting.timeline().taken(turn.commands.iter().map(|command| command.id).max().unwrap_or(0), now);
                self.node.handle(now_ms, Input::Propose(std::mem::take(&mut turn.commands)));
            }
            if !turn.given_up.is_empty() {
                self.node.handle(now_ms, Input::GivenUp(std::mem::take(&mut turn.given_up)));
            }

            // Handle the ticks after the messages. Otherwise a tick could start an election although a message from the
            // leader has already arrived.
            let mut ticks = 0;
            while next_tick <= now && ticks < TICKS_MAX {
                self.node.handle(now_ms, Input::Tick);
                next_tick += self.tick;
                ticks += 1;
            }
            if ticks > 1 {
                let status = self.node.status();
                if status.leader == status.id && !status.sole_voter {
                    self.metrics.counts.heartbeat_send_failures.increment();
                    tracing::warn!(
                        "heartbeat-interval" = duration_text(self.tick),
                        "expected-duration" = duration_text(2 * self.tick),
                        "exceeded-duration" = duration_text((ticks - 1) * self.tick),
                        "leader failed to send out heartbeat on time; took too long, leader is overloaded likely from \
                         slow disk"
                    );
                }
            }
            if next_tick <= now {
                // Skip the missed ticks beyond `TICKS_MAX`.
                next_tick = now + self.tick;
            }

            let effects = self.node.effects(now_ms);
            if self.node.awaits_applied() != awaits_applied {
                awaits_applied = !awaits_applied;
                self.mailbox.set_awaits_applied(awaits_applied);
            }

            // Discard a received snapshot that Raft has not accepted. Raft accepts a snapshot in the iteration in which
            // it arrives, or never.
            if has_snapshot && !effects.iter().any(|effect| matches!(effect, Effect::InstallSnapshot(_))) {
                self.snapshots.discard_arrived();
            }

            let mut sent = false;
            for effect in effects {
                sent |= matches!(effect, Effect::Send { .. });
                self.carry_out(effect);
            }
            if sent {
                self.peers.flush();
            }

            let status = self.node.status();
            leader = if status.leader == status.id { 0 } else { status.leader };
            self.status.publish_log(&status);
            if turn.is_stopped {
                break;
            }
            turn.clear();
        }

        // A send fails only if the thread is already gone, and then it needs no request to stop.
        let _ = self.disk.send(DiskTask::Stop);
        let _ = self.apply.send(ApplyTask::AtOnce(StoreWork::Stop));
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
            Effect::InstallSnapshot(point) => self.to_apply(ApplyTask::Install(point)),
            Effect::LogTooShort { acknowledged, last_index } => die(
                "this member's log lacks entries that it had acknowledged: its data folder was replaced by an older copy, or \
                 lost files. Remove the member from the cluster and add it again with an empty data folder (`quorate ctl member \
                 replace` does both)",
                &format!("it has the log up to {last_index}, the leader knows it to have had {acknowledged}"),
            ),
            Effect::LogDiffers { index } => die(
                "this member's log is not that of its cluster: it was restored from a backup while others went on, or its data \
                 folder is another cluster's. Remove the member from the cluster and add it again with an empty data folder \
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
