//! The node: one member's state machine around Raft.
//!
//! The node takes inputs, passes them to Raft, and returns effects. Its main job is ordering: it decides which action
//! must wait for a durable write, for an applied index, or for a peer's reply. It has no thread, socket, file or clock
//! of its own.
//!
//! The node guarantees three things:
//! - Effects are returned in the order in which they must be carried out.
//! - The entries that follow a snapshot are written to the log only after the store has installed that snapshot.
//! - A command is reported as refused only if it is in no member's Raft log.

mod commands;
mod failover;
mod handover;
mod integrity;
mod leases;
mod members;
mod read_index;
mod record_repair;
mod v2_clock;
mod writes;

use crate::api::{Effect, HardState, Input, NodeConfig, NodeStatus, Persist, Refusal, SnapshotPoint};
use crate::consensus::{Consensus, ConsensusStart, Joint, LogFault, MessageClass, classify};
use crate::proposals::{Expired, Proposals, expiry_reason};
use crate::reads::Reads;
use crate::wal::Recovered;
use failover::{Failover, PreVoteRequest};
use handover::Handover;
use integrity::{Integrity, is_repair};
use leases::Leases;
use members::Changes;
use quorate_proto::quoratepb::peer_message::Kind;
use quorate_proto::quoratepb::{LogDiffers, MemberReport, PeerMessage, RaftMessage};
use quorate_store::apply::outcome::LeaseChange;
use quorate_store::meta::feature_level::FeatureLevel;
use quorate_store::store::Position;
use record_repair::RecordRepair;
use std::collections::{BTreeMap, VecDeque};
use v2_clock::{Reading, V2Clock};
use writes::{HeldEntries, StartLog, Write, log_of_store};

/// The consensus state machine of one member.
pub struct Node {
    config: NodeConfig,
    consensus: Consensus,
    proposals: Proposals,
    reads: Reads,
    leases: Leases,
    v2_clock: V2Clock,
    /// The cluster's feature level, as last reported by the store. The node uses no command or message of a higher
    /// level, because some members may run an older release that does not understand it.
    feature_level: FeatureLevel,
    effects: Vec<Effect>,
    ticks: u64,
    /// When the newest input was handled, in ms on this member's steady clock.
    now_ms: u64,
    /// The term in which this process started. The node drops commands that a follower forwarded in that term or an
    /// earlier one, because this member may already have proposed them before it restarted.
    start_term: u64,
    role: Role,
    last_leader: u64,
    leader_changes: u64,
    /// The status that was last published with [`Effect::Status`].
    status_reported: Option<NodeStatus>,
    /// Index of the last entry that the store has applied.
    applied: u64,
    /// Log writes that are not durable yet, oldest first.
    writes: VecDeque<Write>,
    /// Bytes of memory that the entries in `writes` take.
    writes_bytes: usize,
    /// The sequence number of the newest log write.
    write_number: u64,
    /// The sequence number of the newest log write that is durable.
    write_persisted: u64,
    /// Raft's hard state (term, vote and commit index), if it has changed since the last log write. The next write must
    /// include it.
    hard_state_unwritten: Option<HardState>,
    /// The commit index at the previous tick. If the index has not changed since then, the cluster is idle, and
    /// `write_commit` writes the index to disk.
    commit_at_tick: u64,
    /// Raft's current term, vote and commit index. They may not be durable yet.
    hard_state: HardState,
    /// Committed entries that are not passed to the store yet. A membership change waits here until this member's disk
    /// records that the change is committed; [`Self::hand_out`] explains why. Later entries queue behind it.
    applies_held: VecDeque<HeldEntries>,
    /// The Raft snapshot that the store is installing.
    installing: Option<SnapshotPoint>,
    /// Log indexes of the entries (batches of commands) that this leader has appended but not yet synced to its own
    /// disk.
    batches_unpersisted: VecDeque<u64>,
    /// The newest batch of commands that this leader has appended to the log.
    newest_batch: Batch,
    /// The commit index at which this leader became the cluster's only member, or `None` if it is not alone. Once the
    /// store has applied this index, linearizable reads need no read-index round; see [`Self::observe_others`].
    alone_since: Option<u64>,
    /// The newest term that is durable on this member's disk.
    durable_term: u64,
    /// Counts this process's read-index requests. Each request has a *context*, a byte string by which Raft matches the
    /// replies to it. The context includes this count, so that no two requests have the same one.
    context_counter: u64,
    /// Read-index requests from followers, by sender. They wait until this leader has committed an entry in its term.
    reads_held: BTreeMap<u64, RaftMessage>,
    failover: Failover,
    snapshots: Snapshots,
    changes: Changes,
    handover: Handover,
    integrity: Integrity,
    record_repair: RecordRepair,
    /// Index of the store's newest durable checkpoint.
    checkpointed: u64,
    /// The write-ahead log may be deleted up to this index. It is the index of the latest [`Effect::TruncateLog`].
    truncated: u64,
}

/// Raft's role, leader and term, as the node last observed them. [`Node::observe_role`] reacts to changes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Role {
    leads: bool,
    leader: u64,
    term: u64,
}

/// A batch of commands that this member appended as the leader.
#[derive(Clone, Copy, Default)]
struct Batch {
    index: u64,
    proposed_ms: u64,
}

/// A snapshot that is ready to be sent.
#[derive(Clone, Copy)]
struct BuiltSnapshot {
    /// Index of the last log entry that the snapshot contains.
    index: u64,
    /// The tick at which the snapshot became ready.
    tick: u64,
}

/// Keeps log entries in memory for a follower that was sent a snapshot and has not caught up.
struct Pin {
    /// The follower needs the entries after this index.
    index: u64,
    /// The last tick at which the follower was active.
    heard: u64,
}

/// The state of the snapshots that are built for followers.
#[derive(Default)]
struct Snapshots {
    building: bool,
    /// The followers that were sent a snapshot, by id. The log in memory keeps the entries that they need next.
    pins: BTreeMap<u64, Pin>,
    /// The commit index at the last tick. A follower whose log reaches this index has caught up after its snapshot, so
    /// it is removed from `pins`.
    committed: u64,
    /// The newest snapshot that was built.
    built: Option<BuiltSnapshot>,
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
        let mut writes = VecDeque::new();
        if is_replaced {
            let point = SnapshotPoint { index: start_index, term: start_term, conf_state: store.conf_state.clone() };
            let persist =
                Persist { number: 1, hard_state: Some(hard_state), entries: Vec::new(), snapshot: Some(point) };
            writes.push_back(Write::new(0, hard_state.term, persist, Vec::new()));
        }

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
            start_term: hard_state.term,
            consensus,
            proposals: Proposals::default(),
            reads: Reads::default(),
            leases: Leases::new(now_ms, config.process, &store.leases),
            v2_clock: V2Clock::new(store.v2_time_ns.map(|time_ns| Reading { time_ns, at_ms: now_ms })),
            feature_level: store.feature_level,
            effects: Vec::new(),
            ticks: 0,
            now_ms,
            role: Role::default(),
            last_leader: 0,
            leader_changes: 0,
            status_reported: None,
            applied: store.applied_index,
            write_number: writes.len() as u64,
            writes,
            write_persisted: 0,
            writes_bytes: 0,
            hard_state_unwritten: None,
            commit_at_tick: hard_state.commit,
            hard_state,
            applies_held: VecDeque::new(),
            installing: None,
            batches_unpersisted: VecDeque::new(),
            newest_batch: Batch::default(),
            alone_since: None,
            durable_term: hard_state.term,
            context_counter: 0,
            reads_held: BTreeMap::new(),
            failover: Failover::default(),
            snapshots: Snapshots::default(),
            changes: Changes::default(),
            handover: Handover::default(),
            integrity: Integrity::default(),
            record_repair: RecordRepair::default(),
            checkpointed: store.applied_index,
            truncated: 0,
            config,
        };

        node.consensus.trim(node.config.log_bytes_max, u64::MAX);
        node.release_writes();
        node.begin_early_election();
        node
    }

    /// Handles one input. `now_ms` must never decrease.
    pub fn handle(&mut self, now_ms: u64, input: Input) {
        self.now_ms = now_ms;
        let hears_leader = matches!(&input, Input::Peer { from, .. } if *from == self.role.leader);
        if (self.role.leads || hears_leader) && self.are_leases_served() {
            self.note_leader(now_ms);
        }

        match input {
            Input::Tick => self.tick(now_ms),
            Input::Propose(commands) => {
                let ids = self.proposals.add(now_ms, &self.config, commands);
                self.refuse(ids, Refusal::TooManyRequests);
            }
            Input::GivenUp(ids) => {
                let dropped = self.proposals.give_up(&ids.into_iter().collect());
                self.refuse(dropped, crate::api::Refusal::Stopped);
            }
            Input::Read { ticket } => {
                if !self.reads.add(now_ms, ticket, self.config.reads_max) {
                    let reason = Refusal::TooManyRequests;
                    self.effects.push(Effect::ReadFailed { tickets: vec![ticket], reason });
                }
            }
            Input::AskLeases(requests) => self.ask_leases(now_ms, requests),
            Input::TimeOfDay { unix_ns, at_ms, v2_deadline_ns } => {
                self.hear_time_of_day(now_ms, Reading { time_ns: unix_ns, at_ms }, v2_deadline_ns)
            }
            Input::V2Time(time_ns) => self.v2_clock.applied = Some(Reading { time_ns, at_ms: now_ms }),
            Input::FeatureLevel(level) => self.feature_level = self.feature_level.max(level),
            Input::Peer { from, message } => self.hear(now_ms, from, message),
            Input::PeerLost { peer, refused } => self.lose(peer, refused),
            Input::Persisted { number } => self.persisted(number),
            Input::Applied { index, leases } => {
                if index >= self.applied {
                    self.store_applied(now_ms, index, leases);
                    self.trim();
                }
            }
            Input::Checkpointed { index } => {
                self.checkpointed = self.checkpointed.max(index);
                self.truncate_log();
            }
            Input::SnapshotBuilt(None) => self.snapshots.building = false,
            Input::SnapshotBuilt(Some(point)) => {
                self.snapshots.building = false;
                self.snapshots.built = Some(BuiltSnapshot { index: point.index, tick: self.ticks });
                self.send_repairs(&point);
                self.consensus.offer_snapshot(point);
            }
            Input::SnapshotUnreadable { index } => self.consensus.withdraw_snapshot(index),
            Input::SnapshotSent { to, delivered } => {
                if !delivered {
                    self.snapshots.pins.remove(&to);
                }
                self.consensus.report_snapshot(to, delivered);
            }
            Input::SnapshotArrived { message } if is_repair(&message) => self.repair_arrived(&message),
            Input::SnapshotArrived { message } => {
                if self.installing.is_none() && !self.is_repairing() && classify(&message) == MessageClass::Snapshot {
                    self.consensus.step(message.from, message);
                }
            }
            Input::StoreBroken => self.store_broken(now_ms),
            Input::StoreDamaged => self.store_damaged(),
            Input::StoreWhole => self.store_whole(),
            Input::RecordsWanted(names) => self.records_wanted(names),
            Input::OwnAlarm { stands } => self.own_alarm(stands),
            Input::DigestAsked { index, digest } => self.report_digest(now_ms, index, digest),
            Input::SnapshotInstalled { point, leases, .. } if self.is_repairing() => {
                assert!(self.store_replaced(point.index), "only the accepted store is installed");
                self.leases.clocks.load(now_ms, &leases);
                self.store_applied(now_ms, self.applied.max(point.index), Vec::new());
            }
            Input::SnapshotInstalled { point, leases, members } => {
                self.store_replaced(point.index);
                let expected = self.installing.take();
                assert_eq!(
                    Some(point.index),
                    expected.map(|point| point.index),
                    "only the accepted snapshot is installed"
                );
                self.applied = point.index;
                self.leases.clocks.load(now_ms, &leases);
                self.consensus.set_members(members);
                self.proposals.applied(point.index);
                self.release_writes();
            }
            Input::TransferLeader { to } => self.transfer_leader(to),
        }

        self.observe_role();
    }

    /// Returns the election timeout in ms.
    fn election_ms(&self) -> u64 {
        self.config.tick_ms.saturating_mul(self.config.election_ticks as u64)
    }

    fn store_applied(&mut self, now_ms: u64, index: u64, changes: Vec<LeaseChange>) {
        self.applied = index;
        self.consensus.applied(index);
        self.proposals.applied(index);

        for change in changes {
            self.leases.clocks.change(now_ms, change);
        }
        if let Some(leader) = &mut self.leases.leader {
            leader.applied(now_ms, index, &mut self.leases.clocks);
        }
    }

    /// Returns whether this member leads and has an intact store that has applied all entries of earlier terms.
    fn is_store_current(&self) -> bool {
        self.role.leads && self.consensus.applied_in_term() && !self.is_store_broken()
    }

    /// Returns the error for a read or a lease request that timed out. If a leader is known, the error is
    /// `LeaderChanged`, which stands both for a change of leader and for a leader that did not answer.
    fn timeout_reason(&self) -> Refusal {
        if self.consensus.leader() == 0 { Refusal::NoLeader } else { Refusal::LeaderChanged }
    }

    /// Returns the effects of all inputs since the previous call, in the order in which they must be carried out.
    pub fn effects(&mut self, now_ms: u64) -> Vec<Effect> {
        if self.consensus.is_sole_voter() && !self.consensus.is_leader() {
            self.consensus.campaign();
        }

        // Pass waiting work to Raft and process its output, until Raft has no more output.
        loop {
            self.observe_role();
            self.release_reads_held();
            self.move_leases(now_ms);
            self.take_v2_clock(now_ms);
            self.move_changes();
            self.move_commands(now_ms);
            self.ask_for_reads();
            let Some(round) = self.consensus.next_round() else { break };
            self.carry_out(round);
            self.observe_others();
        }

        let tickets = self.reads.take_ready(self.applied);
        if !tickets.is_empty() {
            self.effects.push(Effect::ReadReady { tickets });
        }

        let wants_snapshot = self.consensus.take_snapshot_wanted() && !self.is_store_broken();
        if (wants_snapshot || self.wants_repair_built()) && !self.snapshots.building {
            self.snapshots.building = true;
            self.effects.push(Effect::BuildSnapshot);
        }

        let status = self.status();
        if self.status_reported.is_none_or(|reported| !same_view(&reported, &status)) {
            // The flag `is_newest` lets client threads serve linearizable reads without a read-index round. That is
            // safe only while this member is alone in the cluster.
            //
            // When a member is added, the threads must see the flag cleared before the node sends any message to the
            // new member. So if the flag was set, publish the new status before all other effects.
            let was_newest = self.status_reported.is_some_and(|reported| reported.is_newest);
            let place = if was_newest { 0 } else { self.effects.len() };
            self.status_reported = Some(status);
            self.effects.insert(place, Effect::Status(status));
        }
        std::mem::take(&mut self.effects)
    }

    /// Returns whether some work waits for the store to apply more entries. If none does, an [`Input::Applied`] is not
    /// urgent: the code that drives the node may hold it back until another input arrives.
    pub fn awaits_applied(&self) -> bool {
        self.reads.awaits_applied()
            || self.proposals.awaits_applied()
            || self.consensus.joint() != Joint::No
            || self.leases.leader.as_ref().is_some_and(|leader| leader.awaits_applied())
            || (self.role.leads && !self.consensus.applied_in_term())
    }

    /// Records in `alone_since` the commit index at which this leader became the cluster's only member.
    ///
    /// A sole member can serve linearizable reads without a read-index round, but only after its store has applied that
    /// index. A removed voter or learner may have been ahead of this store, and may have shown a put to a client. Until
    /// this store catches up, a read here could miss that put.
    fn observe_others(&mut self) {
        let leads_alone = self.consensus.is_leader() && self.consensus.is_sole_voter();
        let has_others = || self.consensus.members().iter().any(|member| member.id != self.config.id);
        if !leads_alone || has_others() {
            self.alone_since = None;
        } else {
            self.alone_since.get_or_insert(self.consensus.commit());
        }
    }

    /// Returns this member's view of the cluster.
    pub fn status(&self) -> NodeStatus {
        NodeStatus {
            id: self.config.id,
            term: self.consensus.term(),
            leader: self.consensus.leader(),
            is_learner: self.consensus.is_learner(),
            sole_voter: self.consensus.is_leader() && self.consensus.is_sole_voter(),
            is_newest: self.alone_since.is_some_and(|index| self.applied >= index) && self.consensus.applied_in_term(),
            is_stalled: self.is_stalled() && !self.is_store_broken(),
            commit: self.consensus.commit(),
            last_index: self.consensus.last_index(),
            last_term: self.consensus.last_term(),
            leader_changes: self.leader_changes,
        }
    }

    fn tick(&mut self, now_ms: u64) {
        self.ticks += 1;
        self.tick_consensus();
        self.observe_role();

        // Resume forwarding commands, in case a rejection by the leader has paused it. Then fail the commands and reads
        // that have waited too long.
        self.proposals.release_forwards();
        let leader = self.consensus.leader();
        let Expired { ids, rejections } = self.proposals.expire(now_ms, &self.config, leader);
        self.refuse(ids, expiry_reason(leader));
        self.reject(rejections);
        if let Some(before_ms) = now_ms.checked_sub(self.config.waiting_ms_max) {
            let tickets = self.reads.take_expired(before_ms);
            if !tickets.is_empty() {
                self.effects.push(Effect::ReadFailed { tickets, reason: self.timeout_reason() });
            }
        }

        self.campaign_after_loss();
        self.tick_leases(now_ms);
        self.promote_caught_up(now_ms);
        self.hand_over_when_replaced();
        self.hand_over_when_stalled();
        self.tick_integrity(now_ms);
        self.ask_for_records();
        self.unpin_snapshots();
        self.truncate_log();
        self.write_commit();
    }

    /// Reacts to a change of Raft's role, leader or term since the previous call.
    fn observe_role(&mut self) {
        let role =
            Role { leads: self.consensus.is_leader(), leader: self.consensus.leader(), term: self.consensus.term() };
        if role == self.role {
            return;
        }

        let before = std::mem::replace(&mut self.role, role);
        if before.leads && !role.leads {
            let rejections = self.proposals.stop_leading(role.leader);
            self.reject(rejections);
            self.batches_unpersisted.clear();
            self.newest_batch = Batch::default();
            self.reads_held.clear();
            self.snapshots.pins.clear();
            if role.leader == 0 && role.term == before.term {
                // This leader stepped down because it heard from no quorum for one election timeout. Clients could not
                // renew their leases during that time, so move `led_ms` back to count it as time without a leader. When
                // there is a leader again, all leases are extended by the time since `led_ms`.
                self.leases.led_ms = self.leases.led_ms.saturating_sub(self.election_ms());
            }
            if role.leader == 0 && role.term > before.term {
                self.campaign_later();
            }
        }
        if role.leads && !before.leads {
            self.changes = Changes::default();
        }

        self.change_lease_role();
        self.v2_clock.change_role();
        self.handover.change_role();
        self.proposals.release_forwards();
        if role.leader != 0 {
            self.failover.campaign_in_ticks = None;
            if role.leader != self.last_leader {
                self.last_leader = role.leader;
                self.leader_changes += 1;
            }
        }
    }

    /// Dispatches a message from a peer. Messages from removed members are ignored.
    fn hear(&mut self, now_ms: u64, from: u64, message: PeerMessage) {
        if self.consensus.members().is_removed(from) {
            return;
        }

        self.failover.gone.remove(&from);
        match message.kind {
            Some(Kind::Raft(message)) => self.hear_raft(from, message),
            Some(Kind::Forward(forward)) => self.hear_forward(now_ms, from, forward),
            Some(Kind::ForwardRejected(rejected)) => {
                self.proposals.forward_rejected(from, &self.config, self.consensus.leader(), &rejected);
            }
            Some(Kind::ForwardRefused(refused)) => self.hear_refusal(from, &refused),
            Some(Kind::RepairRequest(request)) => self.hear_repair_request(from, request),
            Some(Kind::RecordsRequest(request)) => self.hear_records_request(from, request),
            Some(Kind::RecordsReply(reply)) => self.hear_records(from, reply),
            Some(Kind::LogDiffers(differs)) => self.hear_log_differs(from, differs),
            Some(Kind::LeaseRequests(requests)) => self.hear_lease_requests(from, requests),
            Some(Kind::LeaseReplies(replies)) => self.hear_lease_replies(replies),
            Some(Kind::LeaseUpdate(update)) => self.hear_lease_update(now_ms, from, update),
            Some(Kind::LeaseUpdateAck(ack)) => self.hear_lease_ack(from, ack),
            Some(Kind::DeadlinesRequest(request)) => self.hear_deadlines_request(now_ms, from, request),
            Some(Kind::DeadlinesReply(reply)) => self.hear_deadlines(now_ms, from, reply),
            // A probe measures the round trip to a peer. The transport layer answers it, so the node has nothing to do.
            Some(Kind::Probe(_)) | None => {}
        }
    }

    fn hear_raft(&mut self, from: u64, message: RaftMessage) {
        match classify(&message) {
            // Ignore a snapshot message that arrives without the store's files. A real snapshot arrives as
            // `Input::SnapshotArrived`, after its files were received.
            MessageClass::Snapshot => return,
            // Raft would drop a read-index request that arrives before the leader has committed an entry in its term.
            // Keep the request, so that `release_reads_held` can pass it to Raft after that commit.
            MessageClass::ReadIndex if self.consensus.is_leader() && !self.consensus.committed_in_term() => {
                if message.from == from && self.consensus.matched(from).is_some() {
                    self.reads_held.insert(from, message);
                }
                return;
            }
            // Raft ignores a pre-vote request if it has recently heard from a leader. Save a copy, so that the
            // `failover` module can answer the request if the leader turns out to be gone.
            MessageClass::PreVote if self.consensus.leader() != 0 && self.consensus.leader() != from => {
                self.failover.pre_vote = Some(PreVoteRequest { tick: self.ticks, from, message: message.clone() });
            }
            // Back-pressure: this member's disk or store is too far behind, so drop the entries. The leader sends them
            // again later.
            MessageClass::Append if self.is_overloaded() => return,
            // `TimeoutNow` asks this member to take over as the leader. Ignore the request if this member's disk or
            // store hangs, or if its store is broken.
            MessageClass::TimeoutNow if self.report().stalled => return,
            MessageClass::HeartbeatReply if self.role.leads && message.term == self.role.term => {
                self.hear_report(from, message.report);
            }
            _ => {}
        }

        let last_index = self.consensus.last_index();
        match self.consensus.step(from, message) {
            None => {}
            Some(LogFault::TooShort { acknowledged }) => {
                self.effects.push(Effect::LogTooShort { acknowledged, last_index });
            }
            Some(LogFault::Differs { index }) => self.effects.push(Effect::LogDiffers { index }),
            Some(LogFault::SenderAhead) => {
                self.send_kind(from, Kind::LogDiffers(LogDiffers { term: self.consensus.term(), last_index }));
            }
        }
    }

    fn hear_report(&mut self, from: u64, report: Option<MemberReport>) {
        if self.consensus.matched(from).is_none() {
            return;
        }
        self.handover.hear(from, report, self.ticks);
        if let (Some(leader), Some(report)) = (&mut self.leases.leader, report) {
            leader.hear_copy(from, report.lease_copy);
        }
    }

    /// Handles the leader's warning that this member's log has entries after the end of the leader's log.
    ///
    /// Reports a fault if this member has committed one of those entries. Raft guarantees that a leader has every
    /// committed entry, so the fault means that some member's files were lost or replaced.
    fn hear_log_differs(&mut self, from: u64, differs: LogDiffers) {
        let is_of_leader = self.consensus.leader() == from && self.consensus.term() == differs.term;
        if is_of_leader && self.consensus.commit() > differs.last_index {
            self.effects.push(Effect::LogDiffers { index: differs.last_index + 1 });
        }
    }

    fn send_kind(&mut self, to: u64, kind: Kind) {
        self.effects.push(Effect::Send { to, message: PeerMessage { kind: Some(kind) } });
    }

    fn send(&mut self, messages: Vec<RaftMessage>) {
        for mut message in messages {
            let to = message.to;
            if classify(&message) == MessageClass::HeartbeatReply {
                message.report = Some(self.report());
            }
            match &message.snapshot {
                // Never send a snapshot of a store that cannot be trusted.
                Some(_) if self.is_store_broken() => self.consensus.report_snapshot(to, false),
                Some(meta) => {
                    self.snapshots.pins.insert(to, Pin { index: meta.index, heard: self.ticks });
                    self.effects.push(Effect::SendSnapshot { to, message });
                }
                None => self.send_kind(to, Kind::Raft(message)),
            }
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
