//! The node: one member's state machine around Raft.
//!
//! The node takes inputs, passes them to Raft, and returns effects. Its main job is ordering: it decides which action
//! must wait for a durable write, for an applied index, or for a peer's reply. It has no thread, socket, file or clock
//! of its own.
//!
//! Each module below is a part with private state. [`Node`] routes the inputs to the parts, and lends them the `NodeCore`,
//! which holds Raft and the outgoing effects. A part that needs another part takes it as an argument.
//!
//! The node guarantees three things:
//! - Effects are returned in the order in which they must be carried out.
//! - The entries that follow a snapshot are written to the log only after the store has installed that snapshot.
//! - A command is reported as refused only if it is in no member's Raft log.

mod commands;
mod connectivity;
mod failover;
mod integrity;
mod leader_transfer;
mod leases;
mod members;
mod node_core;
mod priority;
mod read_index;
mod record_repair;
mod snapshots;
mod v2_clock;
mod writes;

use crate::api::{Effect, HardState, Input, NodeConfig, NodeStatus, Payload, Refusal, SnapshotPoint};
use crate::proposals::{Expired, Proposals, expiry_reason};
use crate::raft_adapter::{Joint, LogFault, MessageClass, RaftAdapter, RaftStartState, ReadyBatch, classify};
use crate::wal::Recovered;
use commands::Commands;
use failover::Failover;
use integrity::{Integrity, is_repair};
use leader_transfer::LeaderTransfer;
use leases::Leases;
use members::Changes;
use node_core::{NodeCore, Role};
use priority::Priority;
use quorate_proto::quoratepb::peer_message::Kind;
use quorate_proto::quoratepb::{LogDiffers, MemberReport, PeerMessage, RaftMessage};
use quorate_store::apply::outcome::LeaseChange;
use quorate_store::store::Position;
use read_index::ReadIndex;
use record_repair::RecordRepair;
use snapshots::Snapshots;
use v2_clock::{Reading, V2Clock};
use writes::{StartLog, Writes, log_of_store};

/// The consensus state machine of one member.
pub struct Node {
    core: NodeCore,
    writes: Writes,
    snapshots: Snapshots,
    commands: Commands,
    read_index: ReadIndex,
    leases: Leases,
    v2_clock: V2Clock,
    changes: Changes,
    failover: Failover,
    leader_transfer: LeaderTransfer,
    priority: Priority,
    integrity: Integrity,
    record_repair: RecordRepair,
    last_leader: u64,
    leader_changes: u64,
    /// The status that was last published with [`Effect::Status`].
    status_reported: Option<NodeStatus>,
}

impl Node {
    /// Starts a member from its log and its store.
    ///
    /// # Panics
    ///
    /// Panics if entries are missing between the store's applied index and the start of the log. [`Recovered::check`]
    /// detects this case.
    pub fn new(config: NodeConfig, recovered: Recovered, store: Position, now_ms: u64) -> Self {
        // After a crash, the store may have applied entries that the log on disk lacks or does not record as committed.
        // Adjust the log and Raft's hard state to match the store.
        let mut hard_state = recovered.hard_state;
        let StartLog { start_index, start_term, entries, is_replaced } = log_of_store(recovered, &store);
        if hard_state.term < store.applied_term {
            hard_state = HardState { term: store.applied_term, vote: 0, ..hard_state };
        }
        hard_state.commit = hard_state.commit.max(store.applied_index).min(start_index + entries.len() as u64);

        // If the recovered log lacked the store's last applied entry, `log_of_store` replaced it with an empty log that
        // starts after that entry. The first write records this new start on disk.
        let new_start = is_replaced.then(|| SnapshotPoint {
            index: start_index,
            term: start_term,
            conf_state: store.conf_state.clone(),
        });

        let raft = RaftAdapter::new(RaftStartState {
            id: config.id,
            election_ticks: config.election_ticks,
            seed: config.seed,
            hard_state,
            conf_state: store.conf_state,
            start: (start_index, start_term),
            entries,
            applied: store.applied_index,
            members: store.members,
        });
        let mut node = Self {
            writes: Writes::new(hard_state, new_start),
            snapshots: Snapshots::new(store.applied_index),
            commands: Commands::new(hard_state.term),
            read_index: ReadIndex::default(),
            leases: Leases::new(now_ms, &config, &store.leases),
            v2_clock: V2Clock::new(store.v2_time_ns.map(|time_ns| Reading { time_ns, at_ms: now_ms })),
            changes: Changes::default(),
            failover: Failover::default(),
            leader_transfer: LeaderTransfer::default(),
            priority: Priority::default(),
            integrity: Integrity::default(),
            record_repair: RecordRepair::default(),
            last_leader: 0,
            leader_changes: 0,
            status_reported: None,
            core: NodeCore {
                config,
                raft,
                proposals: Proposals::default(),
                effects: Vec::new(),
                ticks: 0,
                role: Role::default(),
                applied: store.applied_index,
                is_store_quarantined: false,
            },
        };

        node.core.raft.trim(node.core.config.log_bytes_max, u64::MAX);
        node.writes.release(&mut node.core);
        node.failover.begin_early_election(&node.core);
        node
    }

    /// Handles one input. `now_ms` must never decrease.
    pub fn handle(&mut self, now_ms: u64, input: Input) {
        let is_from_leader = matches!(&input, Input::Peer { from, .. } if *from == self.core.role.leader);
        if (self.core.role.leads || is_from_leader) && self.leases.are_served(&self.core) {
            self.leases.note_leader(&self.core, now_ms);
        }

        match input {
            Input::Tick => self.tick(now_ms),
            Input::Propose(commands) => {
                let ids = self.core.proposals.add(now_ms, &self.core.config, commands);
                self.core.refuse(ids, Refusal::TooManyRequests);
            }
            Input::Abandoned(ids) => {
                let dropped = self.core.proposals.abandon(&ids.into_iter().collect());
                self.core.refuse(dropped, Refusal::Stopped);
            }
            Input::Read { ticket } => self.read_index.add(&mut self.core, now_ms, ticket),
            Input::LeaseRequests(requests) => self.leases.add_requests(&mut self.core, now_ms, requests),
            Input::TimeOfDay { unix_ns, at_ms, v2_deadline_ns } => self.v2_clock.handle_time_of_day(
                &mut self.core,
                now_ms,
                Reading { time_ns: unix_ns, at_ms },
                v2_deadline_ns,
            ),
            Input::V2Time(time_ns) => self.v2_clock.applied(now_ms, time_ns),
            Input::Peer { from, message } => self.handle_peer_message(now_ms, from, message),
            Input::PeerLost { peer, refused } => {
                self.leases.handle_peer_lost(&self.core, peer);
                self.failover.handle_peer_lost(&mut self.core, peer, refused);
            }
            Input::Persisted { number } => {
                if let Some(messages) = self.writes.persisted(&mut self.core, number) {
                    self.commands.forget_persisted(&self.core);
                    self.send(messages);
                }
            }
            Input::Applied { index, leases } => {
                if index >= self.core.applied {
                    self.store_applied(now_ms, index, leases);
                    self.snapshots.trim(&mut self.core);
                }
            }
            Input::Checkpointed { index } => self.snapshots.checkpointed(&mut self.core, index),
            Input::SnapshotBuilt(None) => self.snapshots.build_failed(),
            Input::SnapshotBuilt(Some(point)) => {
                self.snapshots.built(&self.core, point.index);
                self.integrity.send_repairs(&mut self.core, &point);
                self.core.raft.offer_snapshot(point);
            }
            Input::SnapshotUnreadable { index } => self.core.raft.withdraw_snapshot(index),
            Input::SnapshotSent { to, delivered } => {
                if !delivered {
                    self.snapshots.unpin(to);
                }
                self.core.raft.report_snapshot(to, delivered);
            }
            Input::SnapshotArrived { message } if is_repair(&message) => {
                self.integrity.repair_arrived(&mut self.core, &self.writes, &message)
            }
            Input::SnapshotArrived { message } => {
                if !self.writes.is_installing()
                    && !self.integrity.is_repairing()
                    && classify(&message) == MessageClass::Snapshot
                {
                    self.core.raft.step(message.from, message);
                }
            }
            Input::StoreQuarantined => {
                self.record_repair = RecordRepair::default();
                self.integrity.store_quarantined(&mut self.core, &mut self.leader_transfer, now_ms);
            }
            Input::StoreDamaged => self.integrity.store_damaged(),
            Input::StoreIntact => self.integrity.store_intact(&mut self.core),
            Input::RecordsWanted(names) => self.record_repair.records_wanted(&mut self.core, names),
            Input::OwnAlarm { is_active } => self.integrity.own_alarm(&self.core, is_active),
            Input::DigestRequested { index, digest } => integrity::report_digest(&mut self.core, now_ms, index, digest),
            Input::SnapshotInstalled { point, leases, .. } if self.integrity.is_repairing() => {
                assert!(
                    self.integrity.store_replaced(&mut self.core, point.index),
                    "only the accepted store is installed"
                );
                self.leases.load(now_ms, &leases);
                self.store_applied(now_ms, self.core.applied.max(point.index), Vec::new());
            }
            Input::SnapshotInstalled { point, leases, members } => {
                self.integrity.store_replaced(&mut self.core, point.index);
                self.writes.installed(&point);
                self.core.applied = point.index;
                self.leases.load(now_ms, &leases);
                self.core.raft.set_members(members);
                self.core.proposals.applied(point.index);
                self.writes.release(&mut self.core);
            }
            Input::TransferLeader { to } => self.leader_transfer.transfer_on_request(&mut self.core, to),
            Input::Superseded => self.core.raft.retire(),
        }

        self.observe_role();
    }

    fn store_applied(&mut self, now_ms: u64, index: u64, changes: Vec<LeaseChange>) {
        self.core.applied = index;
        self.core.raft.applied(index);
        self.core.proposals.applied(index);
        self.leases.applied(now_ms, index, changes);
    }

    /// Returns the effects of all inputs since the previous call, in the order in which they must be carried out.
    pub fn effects(&mut self, now_ms: u64) -> Vec<Effect> {
        if self.core.raft.is_sole_voter() && !self.core.raft.is_leader() {
            self.core.raft.campaign();
        }

        // Pass waiting work to Raft and process its output, until Raft has no more output.
        loop {
            self.observe_role();
            self.read_index.release_held(&mut self.core);
            self.leases.advance(&mut self.core, &self.v2_clock, now_ms);
            self.v2_clock.start_as_leader(&mut self.core, now_ms);
            self.changes.advance(&mut self.core, &self.leases, &mut self.leader_transfer);
            self.commands.advance(&mut self.core, &self.writes, &mut self.leases, &self.v2_clock, now_ms);
            self.read_index.start_round(&mut self.core);
            let Some(ready) = self.core.raft.next_ready() else { break };
            self.process_ready(ready);
            self.read_index.update_sole_member(&self.core);
        }

        self.read_index.release_ready(&mut self.core);

        let wants_snapshot = self.core.raft.take_snapshot_wanted() && !self.core.is_store_quarantined;
        if wants_snapshot || self.integrity.wants_repair_built(&self.core) {
            self.snapshots.build(&mut self.core);
        }

        let status = self.status();
        if self.status_reported.is_none_or(|reported| !same_view(&reported, &status)) {
            // The flag `is_up_to_date` lets client threads serve linearizable reads without a read-index round. That is
            // safe only while this member is alone in the cluster.
            //
            // When a member is added, the threads must see the flag cleared before the node sends any message to the
            // new member. So if the flag was set, publish the new status before all other effects.
            let was_newest = self.status_reported.is_some_and(|reported| reported.is_up_to_date);
            let position = if was_newest { 0 } else { self.core.effects.len() };
            self.status_reported = Some(status);
            self.core.effects.insert(position, Effect::Status(status));
        }
        std::mem::take(&mut self.core.effects)
    }

    /// Returns the time at which [`Self::effects`] must be called even if no input arrives. `now_ms` is the time of its
    /// latest call.
    pub fn due_ms(&self, now_ms: u64) -> Option<u64> {
        self.commands.gathers_until(&self.core, now_ms)
    }

    /// Returns whether some work waits for the store to apply more entries. If none does, an [`Input::Applied`] is not
    /// urgent: the code that drives the node may hold it back until another input arrives.
    pub fn awaits_applied(&self) -> bool {
        self.read_index.awaits_applied()
            || self.core.proposals.awaits_applied()
            || self.core.raft.joint() != Joint::No
            || self.leases.awaits_applied()
            || (self.core.role.leads && !self.core.raft.applied_in_term())
    }

    /// Returns this member's view of the cluster.
    pub fn status(&self) -> NodeStatus {
        NodeStatus {
            id: self.core.config.id,
            term: self.core.raft.term(),
            leader: self.core.raft.leader(),
            is_learner: self.core.raft.is_learner(),
            is_replica: self.core.raft.is_replica(),
            is_superseded: self.core.raft.is_retired(),
            sole_voter: self.core.raft.is_leader() && self.core.raft.is_sole_voter(),
            is_up_to_date: self.read_index.is_up_to_date(&self.core),
            is_stalled: self.leader_transfer.is_stalled(&self.core) && !self.core.is_store_quarantined,
            commit: self.core.raft.commit(),
            last_index: self.core.raft.last_index(),
            last_term: self.core.raft.last_term(),
            leader_changes: self.leader_changes,
        }
    }

    /// Returns the other members that are silent, hang, or lack entries that were committed an election timeout ago. Only a
    /// leader knows that, so the list is empty on other members.
    pub fn lagging_members(&self) -> Vec<u64> {
        if !self.core.role.leads || self.leader_transfer.caught_up_index().is_none() {
            return Vec::new();
        }
        let ids = self.core.raft.members().iter().map(|member| member.id);
        ids.filter(|&id| {
            id != self.core.config.id && self.leader_transfer.priority_if_current(&self.core, id).is_none()
        })
        .collect()
    }

    fn tick(&mut self, now_ms: u64) {
        self.core.ticks += 1;
        self.failover.tick_raft(&mut self.core, &self.writes, &mut self.leader_transfer);
        self.observe_role();

        // Resume forwarding commands, in case a rejection by the leader has paused it. Then fail the commands and reads
        // that have waited too long.
        self.core.proposals.release_forwards();
        let leader = self.core.raft.leader();
        let Expired { ids, rejections } = self.core.proposals.expire(now_ms, &self.core.config, leader);
        self.core.refuse(ids, expiry_reason(leader));
        self.core.reject(rejections);
        self.read_index.expire(&mut self.core, now_ms);

        self.failover.campaign_after_loss(&mut self.core);
        self.leases.tick(&mut self.core, now_ms);
        self.leader_transfer.note_commit(&self.core);
        self.changes.promote_caught_up(&mut self.core, &self.leader_transfer, now_ms);
        self.changes.transfer_leadership_when_replaced(&mut self.core, &mut self.leader_transfer);
        self.leader_transfer.transfer_leadership_when_stalled(&mut self.core, &self.writes);
        self.priority.tick(&mut self.core, &mut self.leader_transfer);
        self.integrity.tick(&mut self.core, &mut self.leader_transfer, now_ms);
        self.record_repair.request_records(&mut self.core);
        self.snapshots.unpin_unneeded(&self.core);
        self.snapshots.pin_voters(&self.core);
        self.snapshots.release_built(&mut self.core);
        self.snapshots.trim(&mut self.core);
        self.snapshots.truncate_log(&mut self.core);
        self.writes.write_commit(&mut self.core);
    }

    /// Reacts to a change of Raft's role, leader or term since the previous call.
    fn observe_role(&mut self) {
        let role =
            Role { leads: self.core.raft.is_leader(), leader: self.core.raft.leader(), term: self.core.raft.term() };
        if role == self.core.role {
            return;
        }

        let before = std::mem::replace(&mut self.core.role, role);
        if before.leads && !role.leads {
            self.commands.stop_leading(&mut self.core);
            self.read_index.stop_leading();
            self.snapshots.stop_leading();
            if role.leader == 0 && role.term == before.term {
                self.leases.quorum_lost(&self.core);
            }
            if role.leader == 0 && role.term > before.term {
                self.failover.campaign_later(&self.core);
            }
        }
        if role.leads && !before.leads {
            self.changes = Changes::default();
        }

        self.leases.handle_role_change(&self.core);
        self.v2_clock.handle_role_change();
        self.leader_transfer.handle_role_change();
        self.priority.handle_role_change();
        self.core.proposals.release_forwards();
        if role.leader != 0 {
            self.failover.cancel_campaign();
            if role.leader != self.last_leader {
                self.last_leader = role.leader;
                self.leader_changes += 1;
            }
        }
    }

    /// Dispatches a message from a peer. Messages from removed members are ignored.
    fn handle_peer_message(&mut self, now_ms: u64, from: u64, message: PeerMessage) {
        if self.core.raft.members().is_removed(from) {
            return;
        }

        self.failover.mark_alive(from);
        match message.kind {
            Some(Kind::Raft(message)) => self.handle_raft_message(from, message),
            Some(Kind::Forward(forward)) => self.commands.handle_forward(&mut self.core, now_ms, from, forward),
            Some(Kind::ForwardRejected(rejected)) => {
                self.core.proposals.forward_rejected(from, &self.core.config, self.core.raft.leader(), &rejected);
            }
            Some(Kind::ForwardRefused(refused)) => members::handle_refusal(&mut self.core, from, &refused),
            Some(Kind::RepairRequest(request)) => self.integrity.handle_repair_request(&self.core, from, request),
            Some(Kind::RecordsRequest(request)) => record_repair::handle_records_request(&mut self.core, from, request),
            Some(Kind::RecordsReply(reply)) => self.record_repair.handle_records(&mut self.core, from, reply),
            Some(Kind::LogDiffers(differs)) => self.handle_log_differs(from, differs),
            Some(Kind::LeaseRequests(requests)) => self.leases.handle_requests(&self.core, from, requests),
            Some(Kind::LeaseReplies(replies)) => self.leases.handle_replies(&mut self.core, replies),
            Some(Kind::LeaseUpdate(update)) => {
                self.leases.handle_update(&mut self.core, &self.writes, now_ms, from, update)
            }
            Some(Kind::LeaseUpdateAck(ack)) => self.leases.handle_ack(from, ack),
            Some(Kind::DeadlinesRequest(request)) => {
                self.leases.handle_deadlines_request(&mut self.core, &self.writes, now_ms, from, request)
            }
            Some(Kind::DeadlinesReply(reply)) => self.leases.handle_deadlines(now_ms, from, reply),
            Some(Kind::LinkTest(test)) => self.priority.handle_link_test(&mut self.core, test),
            // A probe measures the round trip to a peer. The transport layer answers it, so the node has nothing to do.
            Some(Kind::Probe(_)) | None => {}
        }
    }

    fn handle_raft_message(&mut self, from: u64, message: RaftMessage) {
        match classify(&message) {
            // Ignore a snapshot message that arrives without the store's files. A real snapshot arrives as
            // `Input::SnapshotArrived`, after its files were received.
            MessageClass::Snapshot => return,
            MessageClass::ReadIndex => return self.read_index.handle_request(&mut self.core, from, message),
            // Raft ignores a pre-vote request if it has recently heard from a leader. Save a copy, so that the
            // `failover` module can answer the request if the leader turns out to be gone.
            MessageClass::PreVote if self.core.raft.leader() != 0 && self.core.raft.leader() != from => {
                self.failover.keep_pre_vote(&self.core, from, &message);
            }
            // Back-pressure: this member's disk or store is too far behind, so drop the entries. The leader sends them
            // again later.
            MessageClass::Append if self.writes.is_overloaded(&self.core) => return,
            // `TimeoutNow` asks this member to take over as the leader. Ignore the request if this member's disk or store hangs,
            // or if its store is corrupt.
            MessageClass::TimeoutNow if self.report().stalled => return,
            MessageClass::TimeoutNow if message.is_chosen => {
                self.priority.choose(&self.core, message.term.saturating_add(1))
            }
            MessageClass::HeartbeatReply if self.core.role.leads && message.term == self.core.role.term => {
                self.handle_report(from, message.report);
            }
            _ => {}
        }

        let last_index = self.core.raft.last_index();
        match self.core.raft.step(from, message) {
            None => {}
            Some(LogFault::TooShort { acknowledged }) => {
                self.core.effects.push(Effect::LogTooShort { acknowledged, last_index });
            }
            Some(LogFault::Differs { index }) => self.core.effects.push(Effect::LogDiffers { index }),
            Some(LogFault::SenderAhead) => {
                self.core.send_kind(from, Kind::LogDiffers(LogDiffers { term: self.core.raft.term(), last_index }));
            }
        }
    }

    fn handle_report(&mut self, from: u64, report: Option<MemberReport>) {
        if self.core.raft.matched(from).is_none() {
            return;
        }
        self.leader_transfer.record_heartbeat_reply(from, report, self.core.ticks);
        self.leases.handle_report(from, report);
    }

    /// Handles the leader's warning that this member's log has entries after the end of the leader's log.
    ///
    /// Reports a fault if this member has committed one of those entries. Raft guarantees that a leader has every
    /// committed entry, so the fault means that some member's files were lost or replaced.
    fn handle_log_differs(&mut self, from: u64, differs: LogDiffers) {
        let is_of_leader = self.core.raft.leader() == from && self.core.raft.term() == differs.term;
        if is_of_leader && self.core.raft.commit() > differs.last_index {
            self.core.effects.push(Effect::LogDiffers { index: differs.last_index + 1 });
        }
    }

    fn send(&mut self, messages: Vec<RaftMessage>) {
        for mut message in messages {
            let to = message.to;
            match classify(&message) {
                MessageClass::HeartbeatReply => message.report = Some(self.report()),
                MessageClass::TimeoutNow => message.is_chosen = self.leader_transfer.is_chosen(),
                _ => {}
            }
            match &message.snapshot {
                // Never send a snapshot of a store that cannot be trusted.
                Some(_) if self.core.is_store_quarantined => self.core.raft.report_snapshot(to, false),
                Some(meta) => {
                    self.snapshots.pin(&self.core, to, meta.index);
                    self.core.effects.push(Effect::SendSnapshot { to, message });
                }
                None => self.core.send_kind(to, Kind::Raft(message)),
            }
        }
    }

    /// Turns one batch of Raft's output into effects: confirmed reads, a log write, messages, and entries to apply.
    fn process_ready(&mut self, mut ready: ReadyBatch) {
        for (context, index) in &ready.reads {
            self.read_index.round_ended(&self.core, context, *index);
        }

        let committed = std::mem::take(&mut ready.committed);
        let changes_members = committed.iter().any(|entry| matches!(entry.payload, Payload::Members { .. }));
        let messages = self.writes.write_ready(&mut self.core, ready, changes_members);
        self.send(messages);

        if !committed.is_empty() {
            for entry in &committed {
                self.core.proposals.committed_entry(entry.index, entry.term);
                match &entry.payload {
                    Payload::Commands(batch) => {
                        if self.core.proposals.committed(entry.index, batch) {
                            self.integrity.state_changes(entry.index);
                        }
                    }
                    Payload::Members { change, .. } => {
                        members::change_committed(&mut self.core, change);
                        self.integrity.state_changes(entry.index);
                    }
                    Payload::Empty => {}
                }
            }
            self.writes.dispatch_committed(&mut self.core, committed, changes_members);
        }
    }

    /// Returns the report that this member attaches to its heartbeat replies.
    fn report(&self) -> MemberReport {
        let stalled = self.leader_transfer.is_stalled(&self.core) || self.core.is_store_quarantined;
        MemberReport {
            applied: self.core.applied,
            stalled,
            lease_copy: self.leases.copy_id(),
            priority: self.core.config.leader_priority,
        }
    }
}

/// Returns whether two statuses are equal apart from `commit` and the end of the log.
fn same_view(reported: &NodeStatus, status: &NodeStatus) -> bool {
    let view = NodeStatus {
        commit: reported.commit,
        last_index: reported.last_index,
        last_term: reported.last_term,
        ..*status
    };
    view == *reported
}
