//! Injects faults: chooses the kind, the victim and the duration of each.

use super::member::StopReason;
use super::{Event, Pause, Phase, THREADS, World};
use crate::net::NetFaults;
use crate::plant::Plant;
use crate::scenario::{FAULTS, Fault};
use quorate_consensus::api::Input;
use quorate_testing::{Busy, Loss};

impl World {
    /// Injects one fault, and schedules the next.
    pub(super) fn fault(&mut self) {
        if self.phase != Phase::Chaos {
            return;
        }
        self.counts.faults += 1;
        let fault = FAULTS[self.fault_random.weighted(&self.scenario.fault_weights)];
        let member = self.fault_random.below(self.machines.len() as u64) as usize;
        self.trace.record(self.now_us, "fault", &[fault as u64, member as u64 + 1]);
        self.trace.print(self.now_us, || format!("{fault:?} (member {})", member + 1));
        self.inject_fault(fault, member);
        let after_us = self.fault_random.duration_us(self.scenario.fault_every_us);
        self.schedule_after(after_us, Event::Fault);
    }

    fn inject_fault(&mut self, fault: Fault, member: usize) {
        match fault {
            Fault::Kill => self.stop_process(member, StopReason::Killed(Loss::Nothing)),
            Fault::PowerLoss => self.stop_process(member, StopReason::Killed(Loss::Unsynced)),
            Fault::PowerLossOfAll => self.power_loss_of_all(),
            Fault::Partition => {
                self.net.heal_partitions();
                let members = self.machines.len();
                let side = self.fault_random.bits();
                for from in 0..members {
                    for to in (0..members).filter(|to| (side >> from ^ side >> to) & 1 == 1) {
                        self.net.cut(from, to);
                    }
                }
            }
            Fault::OneWayPartition => {
                let outwards = self.fault_random.coin();
                for other in (0..self.machines.len()).filter(|other| *other != member) {
                    let (from, to) = if outwards { (member, other) } else { (other, member) };
                    self.net.cut(from, to);
                }
            }
            Fault::IsolateLeader => {
                if let Some(leader) = self.leader() {
                    for other in (0..self.machines.len()).filter(|other| *other != leader) {
                        self.net.cut(leader, other);
                        self.net.cut(other, leader);
                    }
                }
            }
            Fault::Join => self.net.heal_partitions(),
            Fault::Pause => {
                if self.machines[member].process.is_some() && self.machines[member].paused.is_none() {
                    let pause = match self.options.threads {
                        true => Pause::Thread(*self.fault_random.pick(&THREADS)),
                        false => Pause::All,
                    };
                    self.machines[member].paused = Some(pause);
                    let after_us = self.fault_random.duration_us(self.scenario.down_us);
                    self.schedule_after(after_us, Event::Resume { member });
                }
            }
            Fault::SlowDisk => {
                if self.options.full {
                    self.make_store_busy(member);
                } else {
                    self.machines[member].disk_slowness = *self.fault_random.pick(&[10, 100]);
                }
                let after_us = self.fault_random.duration_us(self.scenario.down_us);
                self.schedule_after(after_us, Event::DiskRecovers { member });
            }
            Fault::FailingDisk => {
                let operations = self.fault_random.below(60);
                if self.fault_random.below(4) == 0 {
                    self.machines[member].disk.halt_after_reads(operations);
                } else {
                    self.machines[member].disk.halt_after(operations);
                }
            }
            Fault::CutWatch => {
                let client = self.fault_random.below(self.watch_clients.len() as u64) as usize;
                self.break_watch(client);
            }
            Fault::TransferLeader => {
                if let Some(leader) = self.leader().filter(|leader| self.machines[*leader].paused.is_none()) {
                    let to = if self.fault_random.coin() { 0 } else { member as u64 + 1 };
                    self.send_to_node(leader, Input::TransferLeader { to });
                }
            }
            Fault::Stop => self.stop_process(member, StopReason::Stopped),
            Fault::BreakConnection => {
                let other = self.fault_random.below(self.machines.len() as u64) as usize;
                if other != member {
                    let generation = self.machines[other].generation;
                    self.schedule_after(100, Event::PeerLost { member: other, generation, peer: member });
                }
            }
        }
    }

    /// Fills the disk of a running member, or displaces its store. The log has its blocks already, and goes on.
    fn make_store_busy(&mut self, member: usize) {
        let full = if self.options.plant == Some(Plant::DropUnwritten) { Busy::SilentlyFull } else { Busy::Full };
        let busy = *self.fault_random.pick(&[full, Busy::Displaced]);
        if self.machines[member].process.is_some() {
            self.machines[member].disk.make_busy(busy, "store");
        }
    }

    /// Returns the member that considers itself leader in the highest term.
    pub(super) fn leader(&self) -> Option<usize> {
        let processes = self.machines.iter().enumerate().filter_map(|(member, machine)| {
            machine
                .process
                .as_ref()
                .filter(|process| process.status.leader == member as u64 + 1)
                .map(|process| (process.status.term, member))
        });
        processes.max().map(|(_, member)| member)
    }

    fn power_loss_of_all(&mut self) {
        for member in 0..self.machines.len() {
            self.stop_process(member, StopReason::Killed(Loss::Unsynced));
        }
    }

    pub(super) fn resume(&mut self, member: usize) {
        if self.machines[member].paused.take().is_none() {
            return;
        }
        self.trace.record(self.now_us, "resume", &[member as u64 + 1]);
        for event in std::mem::take(&mut self.machines[member].deferred_events) {
            self.schedule_after(0, event);
        }
    }

    /// Ends all faults.
    pub(super) fn heal(&mut self) {
        if self.scenario.power_loss_at_end {
            self.power_loss_of_all();
        }
        self.phase = Phase::Settling;
        self.healed_us = self.now_us;
        self.trace.record(self.now_us, "healed", &[]);
        self.net.heal_partitions();
        self.net.faults = NetFaults::healthy(self.scenario.net.delay_us);
        for member in 0..self.machines.len() {
            self.resume(member);
            self.machines[member].disk.cancel_failures();
            self.machines[member].recover_disk();
            if self.options.rot {
                self.corrupt_store_file(member);
            }
            if self.machines[member].process.is_none() {
                // If a later restart is already scheduled, it finds the process running and does nothing.
                let after_us = self.fault_random.range(500..5_000);
                self.schedule_after(after_us, Event::Restart { member });
            }
        }
        if self.moves {
            self.schedule_moves();
        }
        self.expect_service(self.log.members().list().into_iter().map(|(id, _)| id as usize - 1).collect());
        self.schedule_after(super::SETTLE_POLL_US, Event::Settle);
    }

    /// Probes each of these members that can run with writes until it serves one.
    pub(super) fn expect_service(&mut self, mut members: Vec<usize>) {
        members.retain(|member| !self.machines[*member].is_permanently_down);
        self.live_check.healed(self.now_us, members.iter().map(|member| *member as u64 + 1));
        for member in members {
            self.schedule_after(10_000, Event::Probe { member });
        }
    }

    /// Flips a bit in a store file of the first member, and kills the member so that it reads the file again.
    fn corrupt_store_file(&mut self, member: usize) {
        if member != 0 {
            return;
        }
        self.stop_process(member, StopReason::Killed(Loss::Nothing));
        let disk = &self.machines[member].disk;
        let paths: Vec<String> = disk.paths().into_iter().filter(|path| path.starts_with("store/")).collect();
        if paths.is_empty() {
            return;
        }
        let path = self.fault_random.pick(&paths).clone();
        let length = disk.contents(&path).map_or(0, |content| content.len() as u64);
        if length > 0 {
            let byte = self.fault_random.below(length) as usize;
            let bit = self.fault_random.below(8) as u8;
            disk.flip_bit(&path, byte, bit);
            self.trace.record(self.now_us, "rot", &[member as u64 + 1, byte as u64, u64::from(bit)]);
            self.trace.print(self.now_us, || format!("bit {bit} of byte {byte} of {path} turns over"));
        }
    }
}
