//! Simulates the transfer of snapshots between members, as a stream of chunks that may break anywhere.

use super::member::{StopReason, is_busy};
use super::{Event, World};
use crate::history::Violation;
use quorate_consensus::api::Input;
use quorate_proto::quoratepb::RaftMessage;
use quorate_store::error::DiskError;
use quorate_store::storage::persist::{ReceiverInventory, SnapshotSource, offer};

/// The sender's chunks are split to this size, so that the stream can break in more places.
const CHUNK_BYTES: usize = 1024;
/// The probability of a bit flip in a chunk on a lossy network, thousandths.
const DAMAGE_PERMILLE: u64 = 5;

/// One transfer of a snapshot.
pub(super) struct Transfer {
    from: usize,
    from_generation: u64,
    to: usize,
    /// The receiver's generation, once it has begun to receive.
    to_generation: Option<u64>,
    source: Option<SnapshotSource>,
    /// The sender's whole segments.
    offer: Vec<u8>,
    rest: bytes::Bytes,
    message: RaftMessage,
    /// Whether a bit was flipped in transit.
    damaged: bool,
}

impl World {
    pub(super) fn send_snapshot(&mut self, member: usize, to: u64, message: RaftMessage) {
        let generation = self.machines[member].generation;
        let wanted = message.snapshot.as_ref().map_or(0, |snapshot| snapshot.index);
        // If a diverged member sent its store before any comparison of digests, two of three members could diverge, which no
        // majority can repair. So the divergence is reported here.
        let has_diverged = self.has_diverged(member);
        if has_diverged {
            self.report_corrupt_store(member, "it was about to give its store away");
        }
        let process = self.machines[member].process.as_ref().expect("the process that sends runs");
        let built =
            process.built.as_ref().filter(|_| !has_diverged).filter(|built| built.checkpoint.applied_index == wanted);
        let (source, offer) = match built.map(|built| (built.source(), offer(&built.checkpoint))) {
            Some((Ok(source), offer)) => (source, offer),
            Some((Err(error), _)) => return self.stop_process(member, StopReason::Disk(error)),
            None => {
                self.schedule_after(1_000, Event::SnapshotSent { member, generation, to, delivered: false });
                return;
            }
        };
        let transfer = self.next_transfer;
        self.next_transfer += 1;
        let to = to as usize - 1;
        self.trace.record(self.now_us, "snapshot leaves", &[member as u64 + 1, to as u64 + 1, wanted, transfer]);
        let rest = bytes::Bytes::new();
        self.transfers.insert(
            transfer,
            Transfer {
                from: member,
                from_generation: generation,
                to,
                to_generation: None,
                source: Some(source),
                offer,
                rest,
                message,
                damaged: false,
            },
        );
        let delay_us = self.net.stream_delay_us();
        self.schedule_after(delay_us, Event::SnapshotChunk { transfer });
    }

    pub(super) fn snapshot_chunk(&mut self, number: u64) {
        let Some(mut transfer) = self.transfers.remove(&number) else { return };
        let (from, to) = (transfer.from, transfer.to);
        if self.machines[from].generation != transfer.from_generation {
            return;
        }
        let is_paused = |member: usize| self.machines[member].paused.is_some();
        if is_paused(from) || (is_paused(to) && self.machines[to].process.is_some()) {
            self.transfers.insert(number, transfer);
            self.schedule_after(10_000, Event::SnapshotChunk { transfer: number });
            return;
        }
        let receiving = self.machines[to].process.is_some()
            && transfer.to_generation.is_none_or(|generation| generation == self.machines[to].generation)
            && self.net.reaches(from, to)
            && self.knows_address(from, to)
            && !self.net_breaks_stream();
        if !receiving {
            return self.finish_transfer(&transfer, false);
        }
        match self.receive_chunk(number, &mut transfer) {
            Ok(Progress::More { bytes }) => {
                self.transfers.insert(number, transfer);
                let delay_us = self.net.occupy(to, bytes, self.now_us).unwrap_or_else(|| self.net.stream_delay_us());
                self.schedule_after(delay_us, Event::SnapshotChunk { transfer: number });
            }
            Ok(Progress::Delivered) => self.finish_transfer(&transfer, true),
            Ok(Progress::Refused) => self.finish_transfer(&transfer, false),
            Err((member, error @ DiskError::Corrupt { .. })) if transfer.damaged || self.options.integrity => {
                self.trace.print(self.now_us, || format!("the snapshot for member {} breaks off: {error}", to + 1));
                if member == from {
                    let index = transfer.message.snapshot.as_ref().map_or(0, |snapshot| snapshot.index);
                    self.send_to_node(from, Input::SnapshotUnreadable { index });
                }
                // This error is expected: the receiver has refused corrupt data, or one of the two members cannot read its own
                // records.
                if let Some(receiver) = &mut self.machines[to].process {
                    receiver.incoming = None;
                }
                self.finish_transfer(&transfer, false);
            }
            Err((_, error)) if is_busy(&error) => {
                self.process(to).incoming = None;
                self.finish_transfer(&transfer, false);
            }
            Err((member, error)) => {
                self.finish_transfer(&transfer, false);
                self.stop_process(member, StopReason::Disk(error));
            }
        }
    }

    fn net_breaks_stream(&mut self) -> bool {
        let loss_permille = self.net.faults.loss_permille;
        self.random.permille(loss_permille / 4)
    }

    fn finish_transfer(&mut self, transfer: &Transfer, delivered: bool) {
        let (member, generation, to) = (transfer.from, transfer.from_generation, transfer.to as u64 + 1);
        self.trace.record(self.now_us, "snapshot over", &[member as u64 + 1, to, u64::from(delivered)]);
        let delay_us = self.net.stream_delay_us();
        self.schedule_after(delay_us, Event::SnapshotSent { member, generation, to, delivered });
    }

    /// Transfers one chunk. The error names the member whose disk failed.
    fn receive_chunk(&mut self, number: u64, transfer: &mut Transfer) -> Result<Progress, (usize, DiskError)> {
        let (from, to) = (transfer.from, transfer.to);
        let generation = self.machines[to].generation;
        let receiver = self.machines[to].process.as_mut().expect("the caller looked");
        if transfer.to_generation.is_none() {
            // A member receives one snapshot at a time, from the first chunk until it is installed or discarded.
            let busy = receiver.incoming.as_ref().is_some_and(|(incoming, _)| self.transfers.contains_key(incoming));
            if busy || receiver.arrived.is_some() || receiver.installing.is_some() {
                return Ok(Progress::Refused);
            }
            let mut sink = receiver.apply_loop.store.receive().map_err(|error| (to, error))?;
            let mut known = ReceiverInventory::default();
            sink.send_inventory(&transfer.offer, &mut |chunk| known.add_chunk(&chunk).is_ok());
            transfer.source = transfer.source.take().map(|source| source.without(known));
            receiver.incoming = Some((number, sink));
            transfer.to_generation = Some(generation);
        }
        if transfer.rest.is_empty() {
            let source = transfer.source.as_mut().expect("it is there but while it is changed");
            match source.next().map_err(|error| (from, error))? {
                Some(chunk) => transfer.rest = chunk,
                None => {
                    let Some((_, sink)) = receiver.incoming.take_if(|(incoming, _)| *incoming == number) else {
                        return Ok(Progress::Refused);
                    };
                    self.counts.compressed_snapshots += u64::from(sink.compressed_files() > 0);
                    let received = sink.finish().map_err(|error| (to, error))?;
                    if transfer.damaged {
                        self.report_violation(Violation::new(
                            "durability",
                            "a snapshot was taken that was damaged on its way",
                        ));
                    }
                    self.snapshot_arrived(to, received, transfer.message.clone());
                    return Ok(Progress::Delivered);
                }
            }
        }
        let Some((_, sink)) = receiver.incoming.as_mut().filter(|(incoming, _)| *incoming == number) else {
            return Ok(Progress::Refused);
        };
        let chunk = transfer.rest.split_to(transfer.rest.len().min(CHUNK_BYTES));
        let mut chunk = chunk.to_vec();
        if self.net.faults.loss_permille > 0 && self.random.permille(DAMAGE_PERMILLE) {
            let byte = self.random.below(chunk.len() as u64) as usize;
            chunk[byte] ^= 1 << self.random.below(8);
            transfer.damaged = true;
        }
        sink.write(&chunk).map_err(|error| (to, error))?;
        Ok(Progress::More { bytes: chunk.len() })
    }

    pub(super) fn snapshot_sent(&mut self, member: usize, to: u64, delivered: bool) {
        self.send_to_node(member, Input::SnapshotSent { to, delivered });
    }
}

enum Progress {
    More { bytes: usize },
    Delivered,
    Refused,
}
