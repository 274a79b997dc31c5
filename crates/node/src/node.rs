//! One member of the cluster: takes inputs, asks raft, and says what is to be done.
//!
//! Owns the order in which things may happen: what waits for which write, for which applied index, for whose answer.
//! Owns no thread, socket, file or clock. Invariants: effects come out in the order in which they must take effect;
//! nothing is written behind a snapshot before the store has become that snapshot; a caller is told that its command was
//! refused only when it was proposed nowhere.

mod commands;
mod failover;
mod handover;
mod integrity;
mod leases;
mod members;
mod record_repair;
mod rounds;
mod v2_clock;
mod writes;

use crate::api::{CommittedEntry, Effect, HardState, Input, NodeConfig, NodeStatus, Persist, Refusal, SnapshotPoint};
use crate::consensus::{Consensus, ConsensusStart, Joint, LogFault, MessageClass, classify};
use crate::proposals::{Proposals, expiry_reason};
use crate::reads::Reads;
use crate::wal::Recovered;
use failover::Failover;
use handover::Handover;
use integrity::{Integrity, is_repair};
use leases::Leases;
use members::Changes;
use quorate_proto::quoratepb::peer_message::Kind;
use quorate_proto::quoratepb::{LogDiffers, MemberReport, PeerMessage, RaftMessage};
use quorate_store::feature_level::FeatureLevel;
use quorate_store::outcome::LeaseChange;
use quorate_store::store::Position;
use record_repair::RecordRepair;
use std::collections::{BTreeMap, VecDeque};
use v2_clock::{Reading, V2Clock};
use writes::{Write, log_of_store};

/// One member.
pub struct Node {
    config: NodeConfig,
    consensus: Consensus,
    proposals: Proposals,
    reads: Reads,
    leases: Leases,
    v2_clock: V2Clock,
    /// As the store has applied it.
    feature_level: FeatureLevel,
    effects: Vec<Effect>,
    ticks: u64,
    /// The time of the newest input.
    now_ms: u64,
    /// The term at start: who reached this member in it may have reached its predecessor.
    start_term: u64,
    role: Role,
    last_leader: u64,
    leader_changes: u64,
    status_told: Option<NodeStatus>,
    /// What the store has applied.
    applied: u64,
    writes: VecDeque<Write>,
    /// Memory that the entries in `writes` take, bytes.
    writes_bytes: usize,
    write_number: u64,
    /// The number of the newest durable write.
    write_persisted: u64,
    /// A hard state that goes with the next write.
    hard_state_unwritten: Option<HardState>,
    /// The commit index at the last tick.
    commit_at_tick: u64,
    /// The newest hard state.
    hard_state: HardState,
    /// Committed entries that wait for a write to be durable, and its number: see [`Self::hand_out`].
    applies_held: VecDeque<(u64, Vec<CommittedEntry>)>,
    /// The snapshot that the store is becoming.
    installing: Option<SnapshotPoint>,
    /// Indexes of this leader's batches that are not durable here.
    batches_unpersisted: VecDeque<u64>,
    /// Index of this leader's newest batch, and when it began.
    newest_batch: (u64, u64),
    /// Since this commit index nobody but this member is told what is committed.
    alone_since: Option<u64>,
    /// The newest term that is durable here.
    durable_term: u64,
    context_counter: u64,
    /// Questions for the read index that came before this leader's term had a committed entry, by sender.
    reads_held: BTreeMap<u64, RaftMessage>,
    failover: Failover,
    snapshots: Snapshots,
    changes: Changes,
    handover: Handover,
    integrity: Integrity,
    record_repair: RecordRepair,
    checkpointed: u64,
    truncated: u64,
}

/// What is seen of raft from outside; a change of it has consequences.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Role {
    leads: bool,
    leader: u64,
    term: u64,
}

/// A follower that was sent a snapshot and has not caught up.
struct Pin {
    /// It needs what is behind this index.
    index: u64,
    /// When it was heard of last, in ticks.
    heard: u64,
}

/// Snapshots for followers.
#[derive(Default)]
struct Snapshots {
    building: bool,
    /// Receivers: the log in memory should reach back to what they need next.
    pins: BTreeMap<u64, Pin>,
    /// The commit index at the last tick.
    committed: u64,
    /// Index of the newest one, and when it came.
    built: Option<(u64, u64)>,
}

impl Node {
    /// Starts a member from its log and its store.
    ///
    /// # Panics
    ///
    /// When the log begins behind what the store has applied ([`Recovered::check`] tells): entries are missing for good.
    pub fn new(config: NodeConfig, recovered: Recovered, store: Position, now_ms: u64) -> Self {
        let mut hard_state = recovered.hard_state;
        let (start, entries, replaced) = log_of_store(recovered, &store);
        if hard_state.term < store.applied_term {
            hard_state = HardState { term: store.applied_term, vote: 0, ..hard_state };
        }
        hard_state.commit = hard_state.commit.max(store.applied_index).min(start.0 + entries.len() as u64);
        let mut writes = VecDeque::new();
        if replaced {
            let point = SnapshotPoint { index: start.0, term: start.1, conf_state: store.conf_state.clone() };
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
            start,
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
            status_told: None,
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
            newest_batch: (0, 0),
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

    /// Takes an input. `now_ms` never goes back.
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
            Input::GivenUp(ids) => self.proposals.give_up(&ids.into_iter().collect()),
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
                self.snapshots.built = Some((point.index, self.ticks));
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

    /// An election timeout, ms.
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

    /// Whether this member leads and its store has applied everything of earlier terms.
    fn is_store_current(&self) -> bool {
        self.role.leads && self.consensus.applied_in_term() && !self.is_store_broken()
    }

    /// Why a read or a request about a lease has found no answer in time.
    fn timeout_reason(&self) -> Refusal {
        if self.consensus.leader() == 0 { Refusal::NoLeader } else { Refusal::LeaderChanged }
    }

    /// What is to be done after the inputs so far, in order.
    pub fn effects(&mut self, now_ms: u64) -> Vec<Effect> {
        if self.consensus.is_sole_voter() && !self.consensus.is_leader() {
            self.consensus.campaign();
        }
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
        if self.status_told.is_none_or(|told| !same_view(&told, &status)) {
            // Reads must go by the new view before another member hears of anything newer.
            let was_newest = self.status_told.is_some_and(|told| told.is_newest);
            let place = if was_newest { 0 } else { self.effects.len() };
            self.status_told = Some(status);
            self.effects.insert(place, Effect::Status(status));
        }
        std::mem::take(&mut self.effects)
    }

    /// Whether an [`Input::Applied`] would lead to effects at once. While it would not, the shell may hand it over with
    /// whatever comes next.
    pub fn awaits_applied(&self) -> bool {
        self.reads.awaits_applied()
            || self.proposals.awaits_applied()
            || self.consensus.joint() != Joint::No
            || self.leases.leader.as_ref().is_some_and(|leader| leader.awaits_applied())
            || (self.role.leads && !self.consensus.applied_in_term())
    }

    /// Notes since when this member is alone. Others, learners too, may have been told of all that was committed before, and may
    /// have answered their clients, while the store here has applied less.
    fn observe_others(&mut self) {
        let leads_alone = self.consensus.is_leader() && self.consensus.is_sole_voter();
        let has_others = || self.consensus.members().iter().any(|member| member.id != self.config.id);
        if !leads_alone || has_others() {
            self.alone_since = None;
        } else {
            self.alone_since.get_or_insert(self.consensus.commit());
        }
    }

    /// What this member knows of the cluster.
    pub fn status(&self) -> NodeStatus {
        NodeStatus {
            id: self.config.id,
            term: self.consensus.term(),
            leader: self.consensus.leader(),
            is_learner: self.consensus.is_learner(),
            sole_voter: self.consensus.is_leader() && self.consensus.is_sole_voter(),
            is_newest: self.alone_since.is_some_and(|index| self.applied >= index) && self.consensus.applied_in_term(),
            commit: self.consensus.commit(),
            last_index: self.consensus.last_index(),
            leader_changes: self.leader_changes,
        }
    }

    fn tick(&mut self, now_ms: u64) {
        self.ticks += 1;
        self.tick_consensus();
        self.observe_role();
        self.proposals.release_forwards();
        let leader = self.consensus.leader();
        let (ids, rejections) = self.proposals.expire(now_ms, &self.config, leader);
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
        self.tend_integrity(now_ms);
        self.ask_for_records();
        self.unpin_snapshots();
        self.truncate_log();
        self.write_commit();
    }

    /// Acts on what changed in raft since the last look.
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
            self.newest_batch = (0, 0);
            self.reads_held.clear();
            self.snapshots.pins.clear();
            if role.leader == 0 && role.term == before.term {
                // No quorum heard it for so long.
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
            Some(Kind::LogDiffers(told)) => self.hear_log_differs(from, told),
            Some(Kind::LeaseRequests(requests)) => self.hear_lease_requests(from, requests),
            Some(Kind::LeaseReplies(replies)) => self.hear_lease_replies(replies),
            Some(Kind::LeaseUpdate(update)) => self.hear_lease_update(now_ms, from, update),
            Some(Kind::LeaseUpdateAck(ack)) => self.hear_lease_ack(from, ack),
            Some(Kind::DeadlinesRequest(request)) => self.hear_deadlines_request(now_ms, from, request),
            Some(Kind::DeadlinesReply(reply)) => self.hear_deadlines(now_ms, from, reply),
            // A probe is the transport's own matter.
            Some(Kind::Probe(_)) | None => {}
        }
    }

    fn hear_raft(&mut self, from: u64, message: RaftMessage) {
        match classify(&message) {
            // Comes with the snapshot itself, as an input of its own.
            MessageClass::Snapshot => return,
            MessageClass::ReadIndex if self.consensus.is_leader() && !self.consensus.committed_in_term() => {
                if message.from == from && self.consensus.matched(from).is_some() {
                    self.reads_held.insert(from, message);
                }
                return;
            }
            MessageClass::PreVote if self.consensus.leader() != 0 && self.consensus.leader() != from => {
                self.failover.pre_vote = Some((self.ticks, from, message.clone()));
            }
            // The leader sends it again.
            MessageClass::Append if self.is_overloaded() => return,
            // It could not serve as the leader.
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
            Some(LogFault::OfSender) => {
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

    /// The leader never had what this member takes for committed.
    fn hear_log_differs(&mut self, from: u64, told: LogDiffers) {
        let is_of_leader = self.consensus.leader() == from && self.consensus.term() == told.term;
        if is_of_leader && self.consensus.commit() > told.last_index {
            self.effects.push(Effect::LogDiffers { index: told.last_index + 1 });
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
                // Nobody is to get a store that is not to be trusted.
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

/// Whether two statuses differ in counters only.
fn same_view(told: &NodeStatus, status: &NodeStatus) -> bool {
    let view = NodeStatus { commit: told.commit, last_index: told.last_index, ..*status };
    view == *told
}
