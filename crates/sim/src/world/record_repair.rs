//! Records that rot while a member runs, and how it gets them back from the others.
//!
//! This module stands in for the server's background tasks, which act on damage that readers found. Invariant: at most
//! one member's files rot, so the others have every record.

use super::{Phase, World};
use crate::plant::Plant;
use quorate_consensus::api::Input;
use quorate_consensus::apply::Task;
use quorate_proto::quoratepb::peer_message::Kind;
use quorate_proto::quoratepb::{PeerMessage, RecordsRequest};
use quorate_store::store::record_repair::DamageReport;

/// The member whose files rot.
const ROTTING: usize = 0;
/// The probability of a bit flip in each tick, thousandths.
const ROT_PERMILLE: u64 = 30;

impl World {
    /// May flip a bit in a segment of a running member, while faults strike.
    pub(super) fn corrupt_running_member(&mut self, member: usize) {
        let rots = self.options.rot && member == ROTTING && self.machines.len() >= 3 && self.phase == Phase::Chaos;
        if !rots || !self.fault_random.permille(ROT_PERMILLE) {
            return;
        }
        let disk = &self.machines[member].disk;
        let paths: Vec<String> = disk.paths().into_iter().filter(|path| path.ends_with(".seg")).collect();
        if paths.is_empty() {
            return;
        }
        let path = self.fault_random.pick(&paths).clone();
        let length = disk.contents(&path).map_or(0, |content| content.len() as u64);
        if length > 0 {
            let (byte, bit) = (self.fault_random.below(length) as usize, self.fault_random.below(8) as u8);
            disk.flip_bit(&path, byte, bit);
            self.trace.record(self.now_us, "rots", &[member as u64 + 1, byte as u64, u64::from(bit)]);
            self.trace.print(self.now_us, || format!("bit {bit} of byte {byte} of {path} turns over under its member"));
        }
    }

    /// Checks whether a read has met damage. Runs on each tick.
    pub(super) fn poll_for_corruption(&mut self, member: usize) {
        let process = self.machines[member].process.as_ref().expect("it ticks");
        if !process.apply_loop.is_quarantined() && process.reader.repair().damage_reason().is_some() {
            self.examine_corruption(member);
        }
    }

    /// Finds the corrupt records, and requests them from other members.
    pub(super) fn examine_corruption(&mut self, member: usize) {
        let reader = self.machines[member].process.as_ref().expect("it runs").reader.clone();
        if reader.cluster().members().len() < 2 || self.machines[member].disk.has_failed() {
            return;
        }
        match reader.repair().examine() {
            DamageReport::Intact => self.queue_apply_task(member, Task::RecordsRepaired),
            DamageReport::Damaged(_) => self.send_to_node(member, Input::RecordsWanted(reader.repair().wanted())),
            DamageReport::TooMany => {
                self.queue_apply_task(member, Task::FoundCorruption("too many records".to_owned()))
            }
        }
    }

    /// Answers another member's request for records.
    pub(super) fn send_records(&mut self, member: usize, to: u64, request: &RecordsRequest) {
        let process = self.machines[member].process.as_ref().expect("it runs");
        if process.apply_loop.is_quarantined() {
            return;
        }
        let mut reply = process.reader.repair().serve_records(request);
        if self.options.plant == Some(Plant::ForgeRecords) {
            self.planted += reply.records.len() as u64;
            reply.records = reply.records.iter().map(|record| forged(record)).collect();
        }
        self.send(member, to as usize - 1, &PeerMessage { kind: Some(Kind::RecordsReply(reply)) });
    }
}

/// The planted bug: a record with another value, and a checksum that fits.
fn forged(record: &[u8]) -> bytes::Bytes {
    let mut forged = record.to_vec();
    if let Some(last) = forged.last_mut() {
        *last ^= 1;
    }
    let checksum = crc32c::crc32c(&forged[4..]);
    forged[..4].copy_from_slice(&checksum.to_le_bytes());
    forged.into()
}
