//! Makes a member's store diverge, and simulates how the cluster detects that.
//!
//! Invariant: a member that knows its store to be wrong answers no client until another store is installed.

use super::{Phase, World};
use bytes::Bytes;
use quorate_consensus::api::{CommittedEntry, Payload};
use quorate_consensus::apply::Task;
use quorate_proto::Message;
use quorate_proto::quoratepb::command::Operation;
use quorate_proto::quoratepb::{Command, CommandBatch, V2Change};
use quorate_store::mvcc::scrub::Scrubbed;

/// Ticks between two rounds of digests.
const ROUND_TICKS: u64 = 10;
/// Ticks in which a member begins to read its records in the background, thousandths.
const SCRUB_PERMILLE: u64 = 20;
/// A node of the v2 tree that one member only has: its state differs, and no simulated client can see it. (A lease
/// would not do: it is counted, and by that count other leases end or live on.)
const STRAY: &[u8] = b"/1/stray";

impl World {
    /// Returns the interval between comparisons of digests in ms, or 0 if they are off.
    pub(super) fn digest_interval_ms(&self) -> u64 {
        if self.options.integrity { ROUND_TICKS * self.scenario.tick_ms } else { 0 }
    }

    /// Runs a member's background checks, and may make it diverge while faults strike. Runs on each tick.
    pub(super) fn tend_integrity(&mut self, member: usize) {
        if !self.options.integrity {
            if self.options.rot {
                self.look_for_damage(member);
            }
            return;
        }
        if self.fault_random.permille(SCRUB_PERMILLE) || self.phase != Phase::Chaos {
            let mut scrub = self.machines[member].process.as_ref().expect("it ticks").reader.health().scrub();
            while let Ok(Scrubbed::Bytes(_)) = scrub.step(1 << 20) {}
        }
        self.look_for_damage(member);
        self.rot_while_running(member);
        // With members coming and going, the one that differs may be half of the cluster.
        let one_at_a_time = self.machines.len() >= 3
            && !self.options.members
            && self.machines.iter().all(|machine| machine.differs.is_none());
        let status = self.machines[member].process.as_ref().expect("it ticks").status;
        let follows = status.leader != 0 && status.leader != member as u64 + 1;
        if self.phase == Phase::Chaos && one_at_a_time && follows && !self.options.rot && self.fault_random.permille(5)
        {
            self.machines[member].differs = Some(u64::MAX);
            self.trace.note(self.now_us, "begins to differ", &[member as u64 + 1]);
        }
    }

    /// Returns the batch to apply. A member that is chosen to diverge gets a command that no client proposed.
    pub(super) fn bent(&mut self, member: usize, index: u64, batch: Bytes) -> Bytes {
        if self.machines[member].differs != Some(u64::MAX) {
            return batch;
        }
        self.machines[member].differs = Some(index);
        self.machines[member].ever_differed = true;
        self.counts.diverged += 1;
        self.trace.say(self.now_us, || format!("member {} differs from {index} on", member + 1));
        let mut batch = CommandBatch::decode(batch).expect("the log holds batches");
        let change = V2Change { path: Bytes::from_static(STRAY), ..V2Change::default() };
        batch.commands.push(Command {
            id: 0,
            operation: Some(Operation::V2Change(Box::new(change))),
            ..Command::default()
        });
        batch.encode_to_vec().into()
    }

    /// Whether a member's store is not what the log says, and nobody could have noticed yet.
    pub(super) fn differs(&self, member: usize) -> bool {
        self.machines[member].differs.is_some_and(|since| since != u64::MAX)
    }

    /// Checks that a member that the cluster reports as diverged has really diverged.
    pub(super) fn named(&mut self, member: u64) {
        if member == 0 || !self.machines[member as usize - 1].ever_differed {
            let what = format!("member {member} is named, whose data never differed from the others'");
            self.found(crate::history::Violation::new("integrity", what));
        }
    }

    /// A member is told that its store is wrong.
    pub(super) fn found_broken(&mut self, member: usize, reason: &str) {
        let process = self.machines[member].process.as_mut().expect("it runs");
        if process.apply_loop.has_others() {
            process.apply_loop.admit(Task::FoundBroken(reason.to_owned()));
            self.pass_on(member);
        }
    }

    /// At start: a store that could not be opened whole is not to be trusted.
    pub(super) fn look_at_store(&mut self, member: usize) {
        let process = self.machines[member].process.as_mut().expect("it just started");
        process.apply_loop.begin();
        let applied = process.reader.applied_index();
        // What was not durable of a store that differs is made again from the log.
        self.machines[member].differs.take_if(|since| *since > applied);
        self.pass_on(member);
    }

    /// Returns whether every store is intact, and the cluster has cleared its own alarms.
    pub(super) fn is_whole(&self) -> bool {
        self.machines.iter().enumerate().all(|(member, machine)| {
            machine.condemned
                || !self.belongs(member)
                || machine.process.as_ref().is_some_and(|process| {
                    process.apply_loop.is_at_rest()
                        && machine.differs.is_none()
                        && process.reader.health().own_alarms().is_empty()
                })
        })
    }
}

/// Whether an entry changes anything that a member could differ in.
pub(super) fn has_commands(entry: &CommittedEntry) -> bool {
    matches!(&entry.payload, Payload::Commands(batch) if !batch.is_empty())
}
