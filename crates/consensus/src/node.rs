//! The node: one member's state machine around Raft.
//!
//! The node takes inputs, passes them to Raft, and returns effects. Its main job is ordering: it decides which action
//! must wait for a durable write, for an applied index, or for a peer's reply. It has no thread, socket, file or clock
//! of its own.
//!
//! Each module below is a part with private state. [`Node`] routes the inputs to the parts, and lends them the `Replica`,
//! which holds Raft and the outgoing effects. A part that needs another part takes it as an argument.
//!
//! The node guarantees three things:
//! - Effects are returned in the order in which they must be carried out.
//! - The entries that follow a snapshot are written to the log only after the store has installed that snapshot.
//! - A command is reported as refused only if it is in no member's Raft log.

mod commands;
mod failover;
mod integrity;
mod leader_transfer;
mod leases;
mod links;
mod members;
mod priority;
mod read_index;
mod record_repair;
mod replica;
mod snapshots;
mod v2_clock;
mod writes;

use crate::api::{Effect, HardState, Input, NodeConfig, NodeStatus, Payload, Refusal, SnapshotPoint};
use crate::consensus::{Consensus, ConsensusStart, Joint, LogFault, MessageClass, Round, classify};
use crate::proposals::{Expired, Proposals, expiry_reason};
use crate::wal::Recovered;
use commands::Commands;
use failover::Failover;
use integrity::{Integrity, is_repair};
use leader_transfer::LeaderTransfer;
use leases::Leases;
use members::Changes;
use priority::Priority;
use quorate_proto::quoratepb::peer_message::Kind;
use quorate_proto::quoratepb::{LogDiffers, MemberReport, PeerMessage, RaftMessage};
use quorate_store::apply::outcome::LeaseChange;
use quorate_store::store::Position;
use read_index::ReadIndex;
use record_repair::RecordRepair;
use replica::{Replica, Role};
use snapshots::Snapshots;
use v2_clock::{Reading, V2Clock};
use writes::{StartLog, Writes, log_of_store};

/// The consensus state machine of one member.
pub struct Node {
    replica: Replica,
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

        let consensus = Consensus::new(ConsensusStart {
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
            leases: Leases::new(now_ms, config.process, &store.leases),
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
            replica: Replica {
                config,
                consensus,
                proposals: Proposals::default(),
                effects: Vec::new(),
                ticks: 0,
                role: Role::default(),
                feature_level: store.feature_level,
                applied: store.applied_index,
                is_store_broken: false,
            },
        };

        node.replica.consensus.trim(node.replica.config.log_bytes_max, u64::MAX);
        node.writes.release(&mut node.replica);
        node.failover.begin_early_election(&node.replica);
        node
    }

    /// Handles one input. `now_ms` must never decrease.
    pub fn handle(&mut self, now_ms: u64, input: Input) {
        let hears_leader = matches!(&input, Input::Peer { from, .. } if *from == self.replica.role.leader);
        if (self.replica.role.leads || hears_leader) && self.leases.are_served(&self.replica) {
            self.leases.note_leader(&self.replica, now_ms);
        }

        match input {
            Input::Tick => self.tick(now_ms),
            Input::Propose(commands) => {
                let ids = self.replica.proposals.add(now_ms, &self.replica.config, commands);
                self.replica.refuse(ids, Refusal::TooManyRequests);
            }
            Input::GivenUp(ids) => {
                let dropped = self.replica.proposals.give_up(&ids.into_iter().collect());
                self.replica.refuse(dropped, Refusal::Stopped);
            }
            Input::Read { ticket } => self.read_index.add(&mut self.replica, now_ms, ticket),
            Input::AskLeases(requests) => self.leases.ask(&mut self.replica, now_ms, requests),
            Input::TimeOfDay { unix_ns, at_ms, v2_deadline_ns } => self.v2_clock.hear_time_of_day(
                &mut self.replica,
                now_ms,
                Reading { time_ns: unix_ns, at_ms },
                v2_deadline_ns,
            ),
            Input::V2Time(time_ns) => self.v2_clock.applied(now_ms, time_ns),
            Input::FeatureLevel(level) => self.replica.feature_level = self.replica.feature_level.max(level),
            Input::Peer { from, message } => self.hear(now_ms, from, message),
            Input::PeerLost { peer, refused } => {
                self.leases.lose(&self.replica, peer);
                self.failover.lose(&mut self.replica, peer, refused);
            }
            Input::Persisted { number } => {
                if let Some(messages) = self.writes.persisted(&mut self.replica, number) {
                    self.commands.forget_persisted(&self.replica);
                    self.send(messages);
                }
            }
            Input::Applied { index, leases } => {
                if index >= self.replica.applied {
                    self.store_applied(now_ms, index, leases);
                    self.snapshots.trim(&mut self.replica);
                }
            }
            Input::Checkpointed { index } => self.snapshots.checkpointed(&mut self.replica, index),
            Input::SnapshotBuilt(None) => self.snapshots.build_failed(),
            Input::SnapshotBuilt(Some(point)) => {
                self.snapshots.built(&self.replica, point.index);
                self.integrity.send_repairs(&mut self.replica, &point);
                self.replica.consensus.offer_snapshot(point);
            }
            Input::SnapshotUnreadable { index } => self.replica.consensus.withdraw_snapshot(index),
            Input::SnapshotSent { to, delivered } => {
                if !delivered {
                    self.snapshots.unpin(to);
                }
                self.replica.consensus.report_snapshot(to, delivered);
            }
            Input::SnapshotArrived { message } if is_repair(&message) => {
                self.integrity.repair_arrived(&mut self.replica, &self.writes, &message)
            }
            Input::SnapshotArrived { message } => {
                if !self.writes.is_installing()
                    && !self.integrity.is_repairing()
                    && classify(&message) == MessageClass::Snapshot
                {
                    self.replica.consensus.step(message.from, message);
                }
            }
            Input::StoreBroken => {
                self.record_repair = RecordRepair::default();
                self.integrity.store_broken(&mut self.replica, &mut self.leader_transfer, now_ms);
            }
            Input::StoreDamaged => self.integrity.store_damaged(),
            Input::StoreWhole => self.integrity.store_whole(&mut self.replica),
            Input::RecordsWanted(names) => self.record_repair.records_wanted(&mut self.replica, names),
            Input::OwnAlarm { stands } => self.integrity.own_alarm(&self.replica, stands),
            Input::DigestAsked { index, digest } => integrity::report_digest(&mut self.replica, now_ms, index, digest),
            Input::SnapshotInstalled { point, leases, .. } if self.integrity.is_repairing() => {
                assert!(
                    self.integrity.store_replaced(&mut self.replica, point.index),
                    "only the accepted store is installed"
                );
                self.leases.load(now_ms, &leases);
                self.store_applied(now_ms, self.replica.applied.max(point.index), Vec::new());
            }
            Input::SnapshotInstalled { point, leases, members } => {
                self.integrity.store_replaced(&mut self.replica, point.index);
                self.writes.installed(&point);
                self.replica.applied = point.index;
                self.leases.load(now_ms, &leases);
                self.replica.consensus.set_members(members);
                self.replica.proposals.applied(point.index);
                self.writes.release(&mut self.replica);
            }
            Input::TransferLeader { to } => self.leader_transfer.transfer_on_request(&mut self.replica, to),
            Input::Superseded => self.replica.consensus.retire(),
        }

        self.observe_role();
    }

    fn store_applied(&mut self, now_ms: u64, index: u64, changes: Vec<LeaseChange>) {
        self.replica.applied = index;
        self.replica.consensus.applied(index);
        self.replica.proposals.applied(index);
        self.leases.applied(now_ms, index, changes);
    }

    /// Returns the effects of all inputs since the previous call, in the order in which they must be carried out.
    pub fn effects(&mut self, now_ms: u64) -> Vec<Effect> {
        if self.replica.consensus.is_sole_voter() && !self.replica.consensus.is_leader() {
            self.replica.consensus.campaign();
        }

        // Pass waiting work to Raft and process its output, until Raft has no more output.
        loop {
            self.observe_role();
            self.read_index.release_held(&mut self.replica);
            self.leases.advance(&mut self.replica, &self.v2_clock, now_ms);
            self.v2_clock.take_over(&mut self.replica, now_ms);
            self.changes.advance(&mut self.replica, &self.leases, &mut self.leader_transfer);
            self.commands.advance(&mut self.replica, &self.writes, &mut self.leases, &self.v2_clock, now_ms);
            self.read_index.ask(&mut self.replica);
            let Some(round) = self.replica.consensus.next_round() else { break };
            self.carry_out(round);
            self.read_index.observe_others(&self.replica);
        }

        self.read_index.release_ready(&mut self.replica);

        let wants_snapshot = self.replica.consensus.take_snapshot_wanted() && !self.replica.is_store_broken;
        if wants_snapshot || self.integrity.wants_repair_built(&self.replica) {
            self.snapshots.build(&mut self.replica);
        }

        let status = self.status();
        if self.status_reported.is_none_or(|reported| !same_view(&reported, &status)) {
            // The flag `is_newest` lets client threads serve linearizable reads without a read-index round. That is
            // safe only while this member is alone in the cluster.
            //
            // When a member is added, the threads must see the flag cleared before the node sends any message to the
            // new member. So if the flag was set, publish the new status before all other effects.
            let was_newest = self.status_reported.is_some_and(|reported| reported.is_newest);
            let place = if was_newest { 0 } else { self.replica.effects.len() };
            self.status_reported = Some(status);
            self.replica.effects.insert(place, Effect::Status(status));
        }
        std::mem::take(&mut self.replica.effects)
    }

    /// Returns the time at which [`Self::effects`] must be called even if no input arrives. `now_ms` is the time of its
    /// latest call.
    pub fn due_ms(&self, now_ms: u64) -> Option<u64> {
        self.commands.gathers_until(&self.replica, now_ms)
    }

    /// Returns whether some work waits for the store to apply more entries. If none does, an [`Input::Applied`] is not
    /// urgent: the code that drives the node may hold it back until another input arrives.
    pub fn awaits_applied(&self) -> bool {
        self.read_index.awaits_applied()
            || self.replica.proposals.awaits_applied()
            || self.replica.consensus.joint() != Joint::No
            || self.leases.awaits_applied()
            || (self.replica.role.leads && !self.replica.consensus.applied_in_term())
    }

    /// Returns this member's view of the cluster.
    pub fn status(&self) -> NodeStatus {
        NodeStatus {
            id: self.replica.config.id,
            term: self.replica.consensus.term(),
            leader: self.replica.consensus.leader(),
            is_learner: self.replica.consensus.is_learner(),
            is_replica: self.replica.consensus.is_replica(),
            is_superseded: self.replica.consensus.is_retired(),
            sole_voter: self.replica.consensus.is_leader() && self.replica.consensus.is_sole_voter(),
            is_newest: self.read_index.is_newest(&self.replica),
            is_stalled: self.leader_transfer.is_stalled(&self.replica) && !self.replica.is_store_broken,
            commit: self.replica.consensus.commit(),
            last_index: self.replica.consensus.last_index(),
            last_term: self.replica.consensus.last_term(),
            leader_changes: self.leader_changes,
        }
    }

    /// Returns the other members that are silent, hang, or lack entries that were committed an election timeout ago. Only a
    /// leader knows that, so the list is empty on other members.
    pub fn lagging_members(&self) -> Vec<u64> {
        if !self.replica.role.leads || self.leader_transfer.caught_up_index().is_none() {
            return Vec::new();
        }
        let ids = self.replica.consensus.members().iter().map(|member| member.id);
        ids.filter(|&id| {
            id != self.replica.config.id && self.leader_transfer.priority_if_current(&self.replica, id).is_none()
        })
        .collect()
    }

    fn tick(&mut self, now_ms: u64) {
        self.replica.ticks += 1;
        self.failover.tick_consensus(&mut self.replica, &self.writes, &mut self.leader_transfer);
        self.observe_role();

        // Resume forwarding commands, in case a rejection by the leader has paused it. Then fail the commands and reads
        // that have waited too long.
        self.replica.proposals.release_forwards();
        let leader = self.replica.consensus.leader();
        let Expired { ids, rejections } = self.replica.proposals.expire(now_ms, &self.replica.config, leader);
        self.replica.refuse(ids, expiry_reason(leader));
        self.replica.reject(rejections);
        self.read_index.expire(&mut self.replica, now_ms);

        self.failover.campaign_after_loss(&mut self.replica);
        self.leases.tick(&mut self.replica, now_ms);
        self.leader_transfer.note_commit(&self.replica);
        self.changes.promote_caught_up(&mut self.replica, &self.leader_transfer, now_ms);
        self.changes.transfer_leadership_when_replaced(&mut self.replica, &mut self.leader_transfer);
        self.leader_transfer.transfer_leadership_when_stalled(&mut self.replica, &self.writes);
        self.priority.tick(&mut self.replica, &mut self.leader_transfer);
        self.integrity.tick(&mut self.replica, &mut self.leader_transfer, now_ms);
        self.record_repair.ask_for_records(&mut self.replica);
        self.snapshots.unpin_unneeded(&self.replica);
        self.snapshots.release_built(&mut self.replica);
        self.snapshots.truncate_log(&mut self.replica);
        self.writes.write_commit(&mut self.replica);
    }

    /// Reacts to a change of Raft's role, leader or term since the previous call.
    fn observe_role(&mut self) {
        let role = Role {
            leads: self.replica.consensus.is_leader(),
            leader: self.replica.consensus.leader(),
            term: self.replica.consensus.term(),
        };
        if role == self.replica.role {
            return;
        }

        let before = std::mem::replace(&mut self.replica.role, role);
        if before.leads && !role.leads {
            self.commands.stop_leading(&mut self.replica);
            self.read_index.stop_leading();
            self.snapshots.stop_leading();
            if role.leader == 0 && role.term == before.term {
                self.leases.quorum_lost(&self.replica);
            }
            if role.leader == 0 && role.term > before.term {
                self.failover.campaign_later(&self.replica);
            }
        }
        if role.leads && !before.leads {
            self.changes = Changes::default();
        }

        self.leases.change_role(&self.replica);
        self.v2_clock.change_role();
        self.leader_transfer.change_role();
        self.priority.change_role();
        self.replica.proposals.release_forwards();
        if role.leader != 0 {
            self.failover.cancel_campaign();
            if role.leader != self.last_leader {
                self.last_leader = role.leader;
                self.leader_changes += 1;
            }
        }
    }

    /// Dispatches a message from a peer. Messages from removed members are ignored.
    fn hear(&mut self, now_ms: u64, from: u64, message: PeerMessage) {
        if self.replica.consensus.members().is_removed(from) {
            return;
        }

        self.failover.hear(from);
        match message.kind {
            Some(Kind::Raft(message)) => self.hear_raft(from, message),
            Some(Kind::Forward(forward)) => self.commands.hear_forward(&mut self.replica, now_ms, from, forward),
            Some(Kind::ForwardRejected(rejected)) => {
                self.replica.proposals.forward_rejected(
                    from,
                    &self.replica.config,
                    self.replica.consensus.leader(),
                    &rejected,
                );
            }
            Some(Kind::ForwardRefused(refused)) => members::hear_refusal(&mut self.replica, from, &refused),
            Some(Kind::RepairRequest(request)) => self.integrity.hear_repair_request(&self.replica, from, request),
            Some(Kind::RecordsRequest(request)) => {
                record_repair::hear_records_request(&mut self.replica, from, request)
            }
            Some(Kind::RecordsReply(reply)) => self.record_repair.hear_records(&mut self.replica, from, reply),
            Some(Kind::LogDiffers(differs)) => self.hear_log_differs(from, differs),
            Some(Kind::LeaseRequests(requests)) => self.leases.hear_requests(&self.replica, from, requests),
            Some(Kind::LeaseReplies(replies)) => self.leases.hear_replies(&mut self.replica, replies),
            Some(Kind::LeaseUpdate(update)) => {
                self.leases.hear_update(&mut self.replica, &self.writes, now_ms, from, update)
            }
            Some(Kind::LeaseUpdateAck(ack)) => self.leases.hear_ack(from, ack),
            Some(Kind::DeadlinesRequest(request)) => {
                self.leases.hear_deadlines_request(&mut self.replica, &self.writes, now_ms, from, request)
            }
            Some(Kind::DeadlinesReply(reply)) => self.leases.hear_deadlines(now_ms, from, reply),
            Some(Kind::LinkTest(test)) => self.priority.hear_link_test(&mut self.replica, test),
            // A probe measures the round trip to a peer. The transport layer answers it, so the node has nothing to do.
            Some(Kind::Probe(_)) | None => {}
        }
    }

    fn hear_raft(&mut self, from: u64, message: RaftMessage) {
        match classify(&message) {
            // Ignore a snapshot message that arrives without the store's files. A real snapshot arrives as
            // `Input::SnapshotArrived`, after its files were received.
            MessageClass::Snapshot => return,
            MessageClass::ReadIndex => return self.read_index.hear_request(&mut self.replica, from, message),
            // Raft ignores a pre-vote request if it has recently heard from a leader. Save a copy, so that the
            // `failover` module can answer the request if the leader turns out to be gone.
            MessageClass::PreVote
                if self.replica.consensus.leader() != 0 && self.replica.consensus.leader() != from =>
            {
                self.failover.keep_pre_vote(&self.replica, from, &message);
            }
            // Back-pressure: this member's disk or store is too far behind, so drop the entries. The leader sends them
            // again later.
            MessageClass::Append if self.writes.is_overloaded(&self.replica) => return,
            // `TimeoutNow` asks this member to take over as the leader. Ignore the request if this member's disk or store hangs,
            // or if its store is corrupt.
            MessageClass::TimeoutNow if self.report().stalled => return,
            MessageClass::TimeoutNow if message.is_chosen => {
                self.priority.choose(&self.replica, message.term.saturating_add(1))
            }
            MessageClass::HeartbeatReply if self.replica.role.leads && message.term == self.replica.role.term => {
                self.hear_report(from, message.report);
            }
            _ => {}
        }

        let last_index = self.replica.consensus.last_index();
        match self.replica.consensus.step(from, message) {
            None => {}
            Some(LogFault::TooShort { acknowledged }) => {
                self.replica.effects.push(Effect::LogTooShort { acknowledged, last_index });
            }
            Some(LogFault::Differs { index }) => self.replica.effects.push(Effect::LogDiffers { index }),
            Some(LogFault::SenderAhead) => {
                self.replica
                    .send_kind(from, Kind::LogDiffers(LogDiffers { term: self.replica.consensus.term(), last_index }));
            }
        }
    }

    fn hear_report(&mut self, from: u64, report: Option<MemberReport>) {
        if self.replica.consensus.matched(from).is_none() {
            return;
        }
        self.leader_transfer.hear(from, report, self.replica.ticks);
        self.leases.hear_report(from, report);
    }

    /// Handles the leader's warning that this member's log has entries after the end of the leader's log.
    ///
    /// Reports a fault if this member has committed one of those entries. Raft guarantees that a leader has every
    /// committed entry, so the fault means that some member's files were lost or replaced.
    fn hear_log_differs(&mut self, from: u64, differs: LogDiffers) {
        let is_of_leader = self.replica.consensus.leader() == from && self.replica.consensus.term() == differs.term;
        if is_of_leader && self.replica.consensus.commit() > differs.last_index {
            self.replica.effects.push(Effect::LogDiffers { index: differs.last_index + 1 });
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
                Some(_) if self.replica.is_store_broken => self.replica.consensus.report_snapshot(to, false),
                Some(meta) => {
                    self.snapshots.pin(&self.replica, to, meta.index);
                    self.replica.effects.push(Effect::SendSnapshot { to, message });
                }
                None => self.replica.send_kind(to, Kind::Raft(message)),
            }
        }
    }

    /// Turns one round of Raft's output into effects: confirmed reads, a log write, messages, and entries to apply.
    fn carry_out(&mut self, mut round: Round) {
        for (context, index) in &round.reads {
            self.read_index.round_ended(&self.replica, context, *index);
        }

        let committed = std::mem::take(&mut round.committed);
        let changes_members = committed.iter().any(|entry| matches!(entry.payload, Payload::Members { .. }));
        let messages = self.writes.write_round(&mut self.replica, round, changes_members);
        self.send(messages);

        if !committed.is_empty() {
            for entry in &committed {
                self.replica.proposals.committed_entry(entry.index, entry.term);
                match &entry.payload {
                    Payload::Commands(batch) => {
                        if self.replica.proposals.committed(entry.index, batch) {
                            self.integrity.state_changes(entry.index);
                        }
                    }
                    Payload::Members { change, .. } => {
                        members::change_committed(&mut self.replica, change);
                        self.integrity.state_changes(entry.index);
                    }
                    Payload::Empty => {}
                }
            }
            self.writes.hand_out(&mut self.replica, committed, changes_members);
        }
    }

    /// Returns the report that this member attaches to its heartbeat replies.
    fn report(&self) -> MemberReport {
        let stalled = self.leader_transfer.is_stalled(&self.replica) || self.replica.is_store_broken;
        MemberReport {
            applied: self.replica.applied,
            stalled,
            lease_copy: self.leases.copy_name(),
            priority: self.replica.config.leader_priority,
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
