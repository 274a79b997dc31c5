//! Makes a member's store diverge, and simulates how the cluster detects that.
//!
//! Invariant: a member that knows its store to be wrong answers no client until another store is installed.

use super::{Phase, World};
use bytes::Bytes;
use quorate_consensus::api::{CommittedEntry, Payload};
use quorate_proto::Message;
use quorate_proto::quoratepb::command::Operation;
use quorate_proto::quoratepb::{Command, CommandBatch, V2Change};
use quorate_store::mvcc::scrub::ScrubProgress;

/// Ticks between two rounds of digests.
const ROUND_TICKS: u64 = 10;
/// Ticks in which a member begins to read its records in the background, thousandths.
const SCRUB_PERMILLE: u64 = 20;
/// The v2 key that only the diverged member has. It changes the digest, and no simulated client can see it. A lease would not
/// work, because leases are counted and the count decides whether other leases expire.
const DIVERGENT_KEY: &[u8] = b"/1/stray";

impl World {
    /// Returns the interval between comparisons of digests in ms, or 0 if they are off.
    pub(super) fn digest_interval_ms(&self) -> u64 {
        if self.options.integrity { ROUND_TICKS * self.scenario.tick_ms } else { 0 }
    }

    /// Runs a member's background checks, and may make it diverge while faults strike. Runs on each tick.
    pub(super) fn tick_integrity(&mut self, member: usize) {
        if !self.options.integrity {
            if self.options.rot {
                self.poll_for_corruption(member);
            }
            return;
        }
        if self.fault_random.permille(SCRUB_PERMILLE) || self.phase != Phase::Chaos {
            let mut scrub = self.machines[member].process.as_ref().expect("it ticks").reader.health().scrub();
            while let Ok(ScrubProgress::Bytes(_)) = scrub.step(1 << 20) {}
        }
        self.poll_for_corruption(member);
        self.corrupt_running_member(member);
        // With members coming and going, the one that differs may be half of the cluster.
        let one_at_a_time = self.machines.len() >= 3
            && !self.options.members
            && self.machines.iter().all(|machine| machine.diverged_since.is_none());
        let status = self.machines[member].process.as_ref().expect("it ticks").status;
        let follows = status.leader != 0 && status.leader != member as u64 + 1;
        if self.phase == Phase::Chaos && one_at_a_time && follows && !self.options.rot && self.fault_random.permille(5)
        {
            self.machines[member].diverged_since = Some(u64::MAX);
            self.trace.record(self.now_us, "begins to differ", &[member as u64 + 1]);
        }
    }

    /// Returns the batch to apply. A member that is chosen to diverge gets a command that no client proposed.
    pub(super) fn maybe_diverge(&mut self, member: usize, index: u64, batch: Bytes) -> Bytes {
        if self.machines[member].diverged_since != Some(u64::MAX) {
            return batch;
        }
        self.machines[member].diverged_since = Some(index);
        self.machines[member].has_ever_diverged = true;
        self.counts.diverged += 1;
        self.trace.print(self.now_us, || format!("member {} differs from {index} on", member + 1));
        let mut batch = CommandBatch::decode(batch).expect("the log holds batches");
        let change = V2Change { path: Bytes::from_static(DIVERGENT_KEY), ..V2Change::default() };
        batch.commands.push(Command {
            id: 0,
            operation: Some(Operation::V2Change(Box::new(change))),
            ..Command::default()
        });
        batch.encode_to_vec().into()
    }

    /// Returns whether a member's store has diverged from the log.
    pub(super) fn has_diverged(&self, member: usize) -> bool {
        self.machines[member].diverged_since.is_some_and(|since| since != u64::MAX)
    }

    /// Checks that a member that the cluster reports as diverged has really diverged.
    pub(super) fn check_reported_divergence(&mut self, member: u64) {
        if member == 0 || !self.machines[member as usize - 1].has_ever_diverged {
            let what = format!("member {member} is named, whose data never differed from the others'");
            self.report_violation(crate::history::Violation::new("integrity", what));
        }
    }

    /// Reports to a member's apply loop that its store is corrupt, if other members can repair it.
    pub(super) fn report_corrupt_store(&mut self, member: usize, reason: &str) {
        let process = self.machines[member].process.as_mut().expect("it runs");
        if process.apply_loop.has_other_members() {
            process.apply_loop.handle_corruption(reason.to_owned());
            self.deliver_apply_events(member);
        }
    }

    /// Starts the apply loop, which quarantines a store that could not be opened completely.
    pub(super) fn start_apply_loop(&mut self, member: usize) {
        let process = self.machines[member].process.as_mut().expect("it just started");
        process.apply_loop.begin();
        let applied = process.reader.applied_index();
        // A divergence that was not yet durable disappears, because the entries are applied again from the log.
        self.machines[member].diverged_since.take_if(|since| *since > applied);
        self.deliver_apply_events(member);
    }

    /// Returns whether every store is intact, and the cluster has cleared its own alarms.
    pub(super) fn are_stores_intact(&self) -> bool {
        self.machines.iter().enumerate().all(|(member, machine)| {
            machine.is_permanently_down
                || !self.is_member(member)
                || machine.process.as_ref().is_some_and(|process| {
                    process.apply_loop.can_modify_store()
                        && machine.diverged_since.is_none()
                        && process.reader.health().automatic_alarms().is_empty()
                })
        })
    }
}

/// Whether an entry changes anything that a member could differ in.
pub(super) fn has_commands(entry: &CommittedEntry) -> bool {
    matches!(&entry.payload, Payload::Commands(batch) if !batch.is_empty())
}
