//! The node's turn: it takes the queued inputs, and its effects are carried out.

use super::super::{Event, Machine, World};
use super::{DiskJob, StopReason};
use crate::history::{Outcome, Violation};
use crate::plant::Plant;
use quorate_consensus::api::{Effect, Input, Refusal};
use quorate_consensus::apply::Task;
use quorate_consensus::wire;
use quorate_proto::Message;
use quorate_proto::quoratepb::command::Operation;
use quorate_proto::quoratepb::{Command, FeatureLevelSet, PeerMessage};
use quorate_store::meta::feature_level::FeatureLevel;

impl World {
    pub(in crate::world) fn tick(&mut self, member: usize) {
        let Machine { generation, drift_ppm, .. } = self.machines[member];
        // A tick of the member's own clock.
        let tick_us = self.scenario.tick_ms as i64 * 1000;
        let tick_us = (tick_us - tick_us * drift_ppm / 1_000_000) as u64;
        self.schedule_after(tick_us, Event::Tick { member, generation });
        self.send_to_node(member, Input::Tick);
        self.raise_level(member);
        if self.options.members {
            self.announce_address(member);
            self.reconnect(member);
        }
        if self.options.admin {
            self.tick_limits(member);
        }
        self.tick_integrity(member);
        if self.machines[member].process.is_some() {
            self.tick_backup(member);
        }
    }

    /// All members run one release, so a leader need not ask them.
    fn raise_level(&mut self, member: usize) {
        let is_time = self.now_us >= self.level_us;
        let process = self.process(member);
        let is_due = is_time && process.status.leader == process.status.id;
        if is_due && process.reader.cluster().feature_level() < FeatureLevel::NEWEST {
            let operation =
                Some(Operation::FeatureLevelSet(FeatureLevelSet { level: FeatureLevel::NEWEST.0, timeline: 1 }));
            self.send_to_node(member, Input::Propose(vec![Command { id: 0, operation, ..Command::default() }]));
        }
    }

    /// Puts an input into the node's inbox.
    pub(in crate::world) fn send_to_node(&mut self, member: usize, input: Input) {
        self.process(member).inbox.push(input);
        self.wake_node(member);
    }

    pub(super) fn wake_node(&mut self, member: usize) {
        if std::mem::replace(&mut self.process(member).node_busy, true) {
            return;
        }
        let generation = self.machines[member].generation;
        let delay_us = self.random.duration_us(30);
        self.schedule_after(delay_us, Event::NodeTurn { member, generation });
    }

    pub(in crate::world) fn node_turn(&mut self, member: usize) {
        let now_ms = self.machines[member].clock_ms(self.now_us);
        let process = self.process(member);
        process.node_busy = false;
        let inputs = std::mem::take(&mut process.inbox);
        let count = inputs.len();
        let has_snapshot_input = inputs.iter().any(|input| matches!(input, Input::SnapshotArrived { .. }));
        if self.options.printing {
            for input in inputs.iter().filter(|input| !matches!(input, Input::Tick)) {
                self.trace.print(self.now_us, || format!("member {} hears {input:?}", member + 1));
            }
        }
        let process = self.process(member);
        for input in inputs {
            process.node.handle(now_ms, input);
        }
        let effects = process.node.effects(now_ms);
        self.trace.record(self.now_us, "node", &[member as u64 + 1, count as u64, effects.len() as u64]);
        for effect in effects {
            if self.machines[member].process.is_none() {
                return;
            }
            self.trace.print(self.now_us, || format!("member {} wants {effect:?}", member + 1));
            self.execute_effect(member, effect);
        }
        if self.machines[member].process.is_none() {
            return;
        }
        if has_snapshot_input {
            // A snapshot that the node did not want makes room for the next one.
            self.process(member).arrived = None;
        }
        self.kick_disk(member);
        self.kick_apply(member);
        self.set_node_timer(member, now_ms);
    }

    /// Schedules the turn that the node asks for. A timer that is already set ends no later, and its turn asks again.
    fn set_node_timer(&mut self, member: usize, now_ms: u64) {
        let generation = self.machines[member].generation;
        let process = self.process(member);
        if let Some(due_ms) = process.node.due_ms(now_ms)
            && !std::mem::replace(&mut process.has_node_timer, true)
        {
            self.schedule_after((due_ms - now_ms) * 1000, Event::NodeDue { member, generation });
        }
    }

    pub(in crate::world) fn node_due(&mut self, member: usize) {
        self.process(member).has_node_timer = false;
        self.wake_node(member);
    }

    fn execute_effect(&mut self, member: usize, effect: Effect) {
        let now_us = self.now_us;
        match effect {
            Effect::Persist(persist) => {
                for entry in &persist.entries {
                    self.log.observe_write(entry, now_us);
                }
                let number = persist.number;
                self.process(member).disk_queue.push_back(DiskJob::Persist(persist));
                if self.options.plant == Some(Plant::AcknowledgeBeforeSync) {
                    self.send_to_node(member, Input::Persisted { number });
                }
            }
            Effect::TruncateLog { up_to } => self.process(member).disk_queue.push_back(DiskJob::Truncate(up_to)),
            Effect::Send { to, message } => self.send(member, to as usize - 1, &message),
            Effect::SendSnapshot { to, message } => self.send_snapshot(member, to, message),
            Effect::Apply(entries) => self.queue_apply_task(member, Task::Entries(entries)),
            Effect::SendRecords { to, request } => self.send_records(member, to, &request),
            Effect::RepairRecords { from, reply } => self.queue_apply_task(member, Task::RepairRecords { from, reply }),
            Effect::RecordsLost => self.queue_apply_task(member, Task::RecordsLost),
            Effect::BuildSnapshot => self.queue_apply_task(member, Task::BuildSnapshot),
            Effect::ReleaseSnapshot { index } => {
                self.process(member).built.take_if(|built| built.checkpoint.applied_index == index);
            }
            Effect::InstallSnapshot(point) => {
                let process = self.process(member);
                process.installing = process.arrived.take();
                assert!(process.installing.is_some(), "a snapshot is installed after it arrived");
                self.queue_apply_task(member, Task::Install(point));
            }
            Effect::LogTooShort { .. } if self.lasting_faults.restored == Some(member) => {
                self.stop_process(member, StopReason::Irreparable)
            }
            Effect::LogTooShort { acknowledged, last_index } => {
                let what = format!("member {} acknowledged {acknowledged}, and has {last_index}", member + 1);
                self.report_violation(Violation::new("log", what));
            }
            Effect::LogDiffers { index } => {
                let what =
                    format!("member {} has committed an entry {index} that its leader does not have", member + 1);
                self.report_violation(Violation::new("log", what));
            }
            Effect::NoRepairSource => self.queue_apply_task(member, Task::GiveUpRepair),
            Effect::ReadReady { tickets } => {
                for ticket in tickets {
                    let generation = self.machines[member].generation;
                    let delay_us = self.random.duration_us(30);
                    self.schedule_after(delay_us, Event::ServeRead { member, generation, ticket });
                }
            }
            Effect::ReadFailed { tickets, reason } => {
                for ticket in tickets {
                    if let Some((call, _)) = self.process(member).reads.remove(&ticket) {
                        self.refuse(call, reason);
                    }
                }
            }
            Effect::LeaseReplies(replies) => {
                replies.into_iter().for_each(|reply| self.reply_to_lease_request(member, reply))
            }
            Effect::LeasesRefused { tickets, .. } => {
                for ticket in tickets {
                    if let Some(call) = self.process(member).lease_requests.remove(&ticket) {
                        self.reply(call, Outcome::Unknown);
                    }
                }
            }
            Effect::Refused { ids, reason } => {
                for id in ids {
                    if let Some(call) = self.process(member).waiters.remove(&id) {
                        self.refuse(call, reason);
                    }
                }
            }
            Effect::TransferringLeadership { .. } => self.counts.yields += 1,
            Effect::Status(status) => {
                let process = self.process(member);
                if status.leader != process.status.leader && status.leader == member as u64 + 1 {
                    self.counts.leader_changes += 1;
                }
                self.process(member).status = status;
                self.trace.record(now_us, "status", &[member as u64 + 1, status.term, status.leader]);
            }
        }
    }

    fn refuse(&mut self, call: usize, reason: Refusal) {
        self.trace.print(self.now_us, || format!("call {call} refused: {reason:?}"));
        self.reply(call, Outcome::Refused);
    }

    pub(in crate::world) fn send(&mut self, from: usize, to: usize, message: &PeerMessage) {
        let bytes = bytes::Bytes::from(message.encode_to_vec());
        self.trace.record_bytes(&bytes);
        if !self.knows_address(from, to) {
            return;
        }

        // Small messages have their own connection, so they take their share of a narrow link without waiting for it.
        let copies = if self.options.plant == Some(Plant::RepeatAppends) && wire::is_append(message) { 3 } else { 1 };
        let wait_us = self.net.occupy(to, copies * bytes.len(), self.now_us);
        if let Some(wait_us) = wait_us.filter(|_| wire::is_bulk(message)) {
            let delay_us = wait_us + self.net.link_delay_us(from, to);
            return self.schedule_after(delay_us, Event::Peer { from, to, message: bytes });
        }

        let (arrivals, count) = self.net.arrivals(from, to, self.now_us);
        for arrival_us in &arrivals[..count] {
            self.schedule_at(*arrival_us, Event::Peer { from, to, message: bytes.clone() });
        }
    }

    pub(in crate::world) fn peer(&mut self, from: usize, to: usize, message: bytes::Bytes) {
        if self.machines[to].process.is_none() || !self.net.reaches(from, to) || !self.accepts_message(from, to) {
            return;
        }
        let message = wire::peer_message(message).expect("what was encoded can be decoded");
        self.send_to_node(to, Input::Peer { from: from as u64 + 1, message });
    }

    pub(in crate::world) fn peer_lost(&mut self, member: usize, peer: usize) {
        if self.machines[member].process.is_none() || !self.net.reaches(peer, member) {
            return;
        }
        let refused = self.machines[peer].process.is_none();
        self.trace.record(self.now_us, "peer lost", &[member as u64 + 1, peer as u64 + 1, u64::from(refused)]);
        self.send_to_node(member, Input::PeerLost { peer: peer as u64 + 1, refused });
    }
}
