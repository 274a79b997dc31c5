//! The disk's turn: the queued writes to the log are made durable together. As in a member's disk thread, the latest
//! truncation follows them.

use super::super::{Event, World};
use super::{DiskJob, StopReason};
use crate::plant::Plant;
use crate::scenario::DISK_DELAY_US_MAX;
use quorate_consensus::api::Input;

/// The maximum number of jobs in one turn.
const GROUP_MAX: usize = 32;

impl World {
    pub(super) fn kick_disk(&mut self, member: usize) {
        let generation = self.machines[member].generation;
        let process = self.process(member);
        if !process.disk_jobs.is_empty() || process.disk_queue.is_empty() {
            return;
        }
        let count = process.disk_queue.len().min(GROUP_MAX);
        process.disk_jobs = process.disk_queue.drain(..count).collect();
        let delay_us = self.disk_delay_us(member, self.scenario.disk_us) + self.scenario.profile_of(member).sync_us;
        self.schedule_after(delay_us, Event::DiskDone { member, generation });
    }

    pub(super) fn disk_delay_us(&mut self, member: usize, typical_us: u64) -> u64 {
        let delay_us = self.random.duration_us(typical_us) * self.machines[member].disk_slowness;
        delay_us.min(DISK_DELAY_US_MAX)
    }

    pub(in crate::world) fn disk_done(&mut self, member: usize) {
        let held = self.log_to_retain(member);
        let process = self.process(member);
        let (mut persists, mut truncation) = (Vec::new(), None);
        for job in std::mem::take(&mut process.disk_jobs) {
            match job {
                DiskJob::Persist(persist) => persists.push(persist),
                DiskJob::Truncate(up_to) => truncation = Some(up_to),
            }
        }
        let last = persists.last().map(|persist| persist.number);
        let mut result = if persists.is_empty() { Ok(()) } else { process.wal.append(&persists) };
        if let Some(up_to) = truncation {
            let holding =
                result.and_then(|()| held.map_or(Ok(()), |(from, bytes_max)| process.wal.hold(from, bytes_max)));
            result = holding.and_then(|()| process.wal.truncate(up_to));
        }
        self.trace.record(self.now_us, "disk", &[member as u64 + 1, persists.len() as u64, last.unwrap_or(0)]);
        if let Err(error) = result {
            self.stop_process(member, StopReason::Disk(error));
            return;
        }
        let deaf = self.options.plant == Some(Plant::DeafMember) && member == 0 && self.now_us > 300_000;
        if let Some(number) = last
            && self.options.plant != Some(Plant::AcknowledgeBeforeSync)
        {
            if deaf {
                self.planted += 1;
            } else {
                self.send_to_node(member, Input::Persisted { number });
            }
        }
        self.kick_disk(member);
    }
}
