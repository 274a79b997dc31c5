//! The store's turn: drives the apply loop, as the server's thread does.
//!
//! The checkers get the store's state after each entry from here.

use super::super::{Event, World, integrity};
use super::{MAINTAIN_BYTES, Process, StopReason, StoreWork, requests};
use crate::history::{Observed, Outcome};
use crate::plant::Plant;
use quorate_consensus::api::{CommittedEntry, Input, Payload, SnapshotPoint};
use quorate_consensus::apply::{ApplyEvent, Step, Task};
use quorate_proto::quoratepb::{Command, LeaseExpire, command::Operation};
use quorate_store::apply::outcome::{LeaseChange, Reply};
use quorate_store::error::{DiskError, Error};
use quorate_store::storage::disk::wait_while_busy;
use quorate_testing::Busy;

/// The pause after which a thread looks at a busy disk again, us.
const BUSY_RETRY_US: u64 = 20_000;

impl World {
    /// Queues a task for the apply loop.
    pub(in crate::world) fn queue_apply_task(&mut self, member: usize, task: Task<StoreWork>) {
        self.process(member).apply_queue.push_back(task);
        self.kick_apply(member);
    }

    pub(in crate::world) fn kick_apply(&mut self, member: usize) {
        let generation = self.machines[member].generation;
        let process = self.process(member);
        if process.apply_task.is_some() {
            return;
        }
        let Some(task) = process.apply_loop.next_postponed().or_else(|| process.apply_queue.pop_front()) else {
            return;
        };
        let disk_us = self.scenario.disk_us;
        let delay_us = match &task {
            // One entry may take very long, but not all of many.
            Task::Entries(entries) => {
                self.scenario.apply_us * (entries.len() as u64 - 1) + self.random.duration_us(self.scenario.apply_us)
            }
            Task::Install(_) => self.disk_delay_us(member, disk_us * 4),
            _ => self.random.duration_us(disk_us),
        };
        self.process(member).apply_task = Some(task);
        self.schedule_after(delay_us, Event::ApplyDone { member, generation });
    }

    pub(super) fn queue_maintain(&mut self, member: usize) {
        self.queue_apply_task(member, Task::Ordered(StoreWork::Maintain));
    }

    pub(in crate::world) fn apply_done(&mut self, member: usize) {
        let overtakes = self.options.plant == Some(Plant::Overtake);
        let process = self.process(member);
        let task = process.apply_task.take().expect("a turn ends what it began");
        // The server checks for maintenance after every task. This task makes damaged segments ready to be rewritten.
        if matches!(task, Task::RecordsRepaired) {
            process.apply_queue.push_back(Task::Ordered(StoreWork::Maintain));
        }
        let step = match task {
            Task::Ordered(work) if overtakes && process.apply_loop.is_stalled() => {
                self.planted += 1;
                Some(Step::Custom(work))
            }
            task => process.apply_loop.admit(task),
        };
        self.deliver_apply_events(member);
        let result = match step {
            _ if self.machines[member].process.is_none() => return,
            None => Ok(()),
            Some(Step::Apply) => self.apply_entries(member),
            Some(Step::BuildSnapshot) => {
                self.build_snapshot(member);
                Ok(())
            }
            Some(Step::Install(point)) => self.write_checkpoint(member).and_then(|()| self.install(member, point)),
            Some(Step::Custom(StoreWork::Checkpoint)) => self.begin_checkpoint(member),
            Some(Step::Custom(StoreWork::Maintain)) => self.maintain(member),
        };
        match result {
            Err(error @ DiskError::Corrupt { .. })
                if self.can_repair(member) && self.process(member).apply_loop.has_other_members() =>
            {
                self.report_corrupt_store(member, &error.to_string());
                self.kick_apply(member);
            }
            Err(error) => self.stop_process(member, StopReason::Disk(error)),
            Ok(()) if self.machines[member].process.is_some() => {
                self.observe_state(member);
                self.observe_size(member);
                let due = self.scenario.checkpoint_bytes;
                let process = self.process(member);
                if process.apply_loop.store.bytes_since_checkpoint() > due
                    && (process.apply_loop.can_modify_store() || overtakes)
                    && !process.checkpoint_queued
                {
                    process.checkpoint_queued = true;
                    process.apply_queue.push_back(Task::Ordered(StoreWork::Checkpoint));
                }
                self.kick_apply(member);
                self.poll_streams(member);
            }
            Ok(()) => {}
        }
    }

    /// Delivers the results of the apply loop's last task.
    pub(in crate::world) fn deliver_apply_events(&mut self, member: usize) {
        for news in self.process(member).apply_loop.take_events() {
            match news {
                ApplyEvent::Node(input) => {
                    self.counts.rounds += u64::from(matches!(*input, Input::DigestRequested { .. }));
                    self.send_to_node(member, *input);
                }
                ApplyEvent::Stalled(_) => self.examine_corruption(member),
                ApplyEvent::RecordsRepaired { records, left, .. } => {
                    self.counts.records_repaired += records;
                    self.trace.record(self.now_us, "repaired", &[member as u64 + 1, records, left as u64]);
                    if records > 0 || left == 0 {
                        self.compacted(member);
                    }
                }
                ApplyEvent::Quarantined(reason) => {
                    self.process(member).checkpoint_queued = false;
                    self.trace.record(self.now_us, "quarantined", &[member as u64 + 1]);
                    self.trace.print(self.now_us, || {
                        format!("member {} puts its store into quarantine: {reason}", member + 1)
                    });
                }
                ApplyEvent::Replaced(index) => {
                    self.counts.repairs += 1;
                    self.trace.record(self.now_us, "repaired", &[member as u64 + 1, index]);
                }
                ApplyEvent::DigestMismatch(named) => self.check_reported_divergence(named),
                ApplyEvent::Unrepaired(_) => {}
                ApplyEvent::NoRepairSource => return self.stop_process(member, StopReason::Irreparable),
                ApplyEvent::BacklogOverflow => unreachable!("a run is small"),
            }
        }
    }

    /// Whether corrupt records may be had from other members. A failed disk ends its member instead.
    fn can_repair(&self, member: usize) -> bool {
        self.options.integrity && !self.machines[member].disk.has_failed()
    }

    /// Whether records that the store should have may be unreadable.
    fn may_lack_records(&self, member: usize) -> bool {
        self.options.rot || self.options.integrity || self.machines[member].disk.has_failed()
    }

    fn apply_entries(&mut self, member: usize) -> Result<(), DiskError> {
        let mut leases: Vec<LeaseChange> = Vec::new();
        while let Some(entry) = self.process(member).apply_loop.next_entry() {
            let entry = self.observe_entry(member, entry);
            let Process { apply_loop, waiters, .. } = self.process(member);
            let Some(outcome) = apply_loop.apply(entry, &|id| waiters.contains_key(&id))? else { break };
            if outcome.members_changed {
                self.refresh_addresses(member);
            }
            leases.extend(outcome.leases);
            self.reply_to_calls(member, outcome.replies);
            self.observe_state(member);
        }
        if self.options.plant == Some(Plant::ForgetLeases) {
            self.planted += leases.len() as u64;
            leases.clear();
        }
        self.expire_early(member, &leases);
        let process = self.process(member);
        if let Some(index) = process.apply_loop.take_applied_index() {
            self.send_to_node(member, Input::Applied { index, leases });
        }
        let process = self.process(member);
        match process.apply_loop.problem().map(|reason| DiskError::corrupt("store", 0, reason)) {
            Some(error) if !self.can_repair(member) => return Err(error),
            _ => self.process(member).apply_loop.handle_problem(),
        }
        self.deliver_apply_events(member);
        Ok(())
    }

    /// Passes an entry to the checkers, and then lets planted bugs and divergence change it before it is applied.
    fn observe_entry(&mut self, member: usize, mut entry: CommittedEntry) -> CommittedEntry {
        if self.options.plant == Some(Plant::SkipJoint)
            && let Payload::Members { verdict: Ok(conf_state), .. } = &mut entry.payload
        {
            self.planted += conf_state.voters_outgoing.len() as u64;
            conf_state.voters_outgoing.clear();
        }
        self.trace.record(self.now_us, "apply", &[member as u64 + 1, entry.index, entry.term]);
        let before = matches!(entry.payload, Payload::Members { .. }).then(|| self.log.members().list());
        let last_known = self.log.last_index();
        let checked = self.log.observe_apply(member as u64 + 1, &entry, self.now_us);
        self.record_check(checked);
        if let Some(before) = before.filter(|_| entry.index > last_known)
            && let Payload::Members { verdict: Ok(_), .. } = &entry.payload
        {
            self.members_changed(&before);
        }
        let is_batch = matches!(entry.payload, Payload::Commands(_));
        let skips = self.options.plant == Some(Plant::SkipEntry) && self.planted == 0 && self.now_us > 300_000;
        if integrity::has_commands(&entry)
            && let Payload::Commands(batch) = entry.payload
        {
            entry.payload = Payload::Commands(self.maybe_diverge(member, entry.index, batch));
        }
        if skips && is_batch {
            self.planted += 1;
            entry.payload = Payload::Empty;
        }
        entry
    }

    fn reply_to_calls(&mut self, member: usize, replies: Vec<(u64, Result<Reply, Error>)>) {
        for (id, reply) in replies {
            let Some(call) = self.process(member).waiters.remove(&id) else { continue };
            let outcome = match reply {
                Ok(Reply { revision, body }) => match requests::body_of(body) {
                    Ok(body) => Outcome::Answered(Observed::Command { revision, body }),
                    // The write took effect, but this member cannot read the values for its reply.
                    Err(_) if self.may_lack_records(member) => Outcome::Unknown,
                    Err(error) => Outcome::Rejected(error),
                },
                Err(error) => Outcome::Rejected(error),
            };
            self.reply(call, outcome);
        }
    }

    /// Implements the planted bugs in which the leader expires a lease right after its grant or renewal.
    fn expire_early(&mut self, member: usize, leases: &[LeaseChange]) {
        for change in leases {
            if let (Some(Plant::ExpireEarly), LeaseChange::Granted { id, renewals, .. })
            | (Some(Plant::ExpireRenewed), LeaseChange::Renewed { id, renewals }) = (self.options.plant, change)
                && self.process(member).status.leader == member as u64 + 1
            {
                let term = self.process(member).status.term;
                let expire = LeaseExpire { id: *id, term, renewals: *renewals, unix_s: 0 };
                self.planted += 1;
                self.send_to_node(
                    member,
                    Input::Propose(vec![Command {
                        id: 0,
                        operation: Some(Operation::LeaseExpire(expire)),
                        ..Command::default()
                    }]),
                );
            }
        }
    }

    fn observe_state(&mut self, member: usize) {
        if self.has_diverged(member) || !self.process(member).apply_loop.can_modify_store() {
            return;
        }
        let stats = self.process(member).reader.stats();
        let checked =
            self.state_check.observe(&self.log, member as u64 + 1, stats.applied_index, stats.digest, stats.revision);
        self.record_check(checked);
        self.trace.record(self.now_us, "state", &[member as u64 + 1, stats.applied_index, stats.digest]);
    }

    fn build_snapshot(&mut self, member: usize) {
        let process = self.process(member);
        let built = process.apply_loop.store.snapshot();
        let point = SnapshotPoint {
            index: built.checkpoint.applied_index,
            term: built.checkpoint.applied_term,
            conf_state: built.checkpoint.conf_state.clone().unwrap_or_default(),
        };
        process.built = Some(built);
        let index = point.index;
        self.trace.record(self.now_us, "snapshot built", &[member as u64 + 1, index]);
        self.send_to_node(member, Input::SnapshotBuilt(Some(point)));
    }

    fn install(&mut self, member: usize, point: SnapshotPoint) -> Result<(), DiskError> {
        let process = self.process(member);
        let received = process.installing.take().expect("a snapshot is installed after it arrived");
        wait_while_busy(|| process.apply_loop.store.install(received))?;
        process.built = None;
        self.machines[member].diverged_since = None;
        self.counts.snapshots += 1;
        self.refresh_addresses(member);
        self.trace.record(self.now_us, "snapshot installed", &[member as u64 + 1, point.index]);
        // Callers whose commands lie within the snapshot never hear of them: their clients give up by themselves.
        self.process(member).apply_loop.installed(point);
        self.deliver_apply_events(member);
        self.apply_entries(member)
    }

    /// Begins a checkpoint. Its contents are fixed now, and it is written while further entries are applied.
    fn begin_checkpoint(&mut self, member: usize) -> Result<(), DiskError> {
        let process = self.process(member);
        process.checkpoint = Some(process.apply_loop.store.begin_checkpoint()?);
        let delay_us = self.disk_delay_us(member, self.scenario.disk_us * 4);
        let generation = self.machines[member].generation;
        self.schedule_after(delay_us, Event::CheckpointDone { member, generation });
        Ok(())
    }

    pub(in crate::world) fn checkpoint_done(&mut self, member: usize) {
        // The checkpoint thread waits for a busy disk, while the store goes on.
        if self.machines[member].disk.busy().is_some() {
            let generation = self.machines[member].generation;
            return self.schedule_after(BUSY_RETRY_US, Event::CheckpointDone { member, generation });
        }
        match self.write_checkpoint(member) {
            Ok(()) => self.kick_apply(member),
            Err(error) => self.stop_process(member, StopReason::Disk(error)),
        }
    }

    /// Writes the checkpoint under way, if there is one.
    fn write_checkpoint(&mut self, member: usize) -> Result<(), DiskError> {
        let process = self.process(member);
        let Some(writing) = process.checkpoint.take() else { return Ok(()) };
        process.checkpoint_queued = false;
        let index = process.apply_loop.store.end_checkpoint(wait_while_busy(|| writing.write()))?;
        // Files may have become superfluous.
        process.apply_queue.push_back(Task::Ordered(StoreWork::Maintain));
        self.counts.checkpoints += 1;
        self.trace.record(self.now_us, "checkpoint", &[member as u64 + 1, index]);
        self.send_to_node(member, Input::Checkpointed { index });
        Ok(())
    }

    fn maintain(&mut self, member: usize) -> Result<(), DiskError> {
        // The maintenance that the server postpones follows the next checkpoint here.
        if self.machines[member].disk.busy() == Some(Busy::Displaced) {
            return Ok(());
        }
        let store = &mut self.process(member).apply_loop.store;
        let more = store.maintain(MAINTAIN_BYTES)?;
        store.free_garbage(MAINTAIN_BYTES);
        let more = self.compress(member) || more;
        self.trace.record(self.now_us, "maintain", &[member as u64 + 1, u64::from(more)]);
        if more {
            self.process(member).apply_queue.push_back(Task::Ordered(StoreWork::Maintain));
        }
        Ok(())
    }

    /// Does the next of the three parts of a compression, so that other work and crashes come between them. Returns
    /// whether there was one.
    fn compress(&mut self, member: usize) -> bool {
        let process = self.process(member);
        let store = &mut process.apply_loop.store;
        if let Some(compressed) = process.compressed.take() {
            // The server only logs a failure.
            let before = store.reader().stats().file_bytes;
            let _ = store.end_compression(compressed);
            self.counts.compressions += u64::from(store.reader().stats().file_bytes < before);
        } else if let Some(compression) = process.compression.take() {
            process.compressed = Some(compression.run());
        } else {
            // The server spares the history that it expects compactions to remove. Its guess may be anything.
            let revision = store.reader().revision();
            process.compression = store.begin_compression((revision % 3 == 0).then_some(revision / 2..revision));
            return process.compression.is_some();
        }
        true
    }

    /// Schedules the maintenance that follows a compaction.
    pub(in crate::world) fn compacted(&mut self, member: usize) {
        if self.machines[member].process.is_some() {
            if self.counts.checkpoints.is_multiple_of(3) {
                self.process(member).apply_loop.store.defragment();
            }
            self.queue_maintain(member);
        }
    }
}
