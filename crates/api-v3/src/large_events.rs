//! Sends large batches of watch events chunk by chunk, as the client reads them.

use crate::range::{CHUNK_BYTES, check_reply_size};
use crate::stalled_reply::with_watchdog;
use crate::watch_response::{Fields, begin_response};
use bytes::Bytes;
use futures::{FutureExt, StreamExt, stream};
use parking_lot::Mutex;
use quorate_api_core::{RepairWait, Request};
use quorate_net::grpc::body::{Chunk, ChunkStream};
use quorate_net::grpc::status::Status;
use quorate_net::scheduler;
use quorate_proto::quoratepb::Counts;
use quorate_store::watch::{LargeEvents, MemoryUse};
use std::collections::VecDeque;
use std::sync::Arc;

/// The events of one watcher.
pub(super) struct Batch {
    pub(super) events: LargeEvents,
    pub(super) takes_fragments: bool,
}

/// Returns the responses for the batches, one batch after the other.
pub(super) fn responses(request: Arc<Request>, mut batches: VecDeque<Batch>) -> ChunkStream {
    let measured = async move {
        // All batches are measured first, because that saves their previous values from a compaction.
        let connection = request.connection().clone();
        let (mut holdings, mut bytes) = (Vec::new(), 0);
        for Batch { events, .. } in &mut batches {
            while !events.is_measured() {
                scheduler::acquire_slot(&connection).await;
                scheduler::record_work(events.measure());
            }
            let holding = events.memory_use();
            bytes += holding.bytes();
            holdings.push(holding);
        }

        // A client that has stalled may be the last one to hold the events, so it is charged anew.
        let held = Mutex::new(connection.charge_response(bytes));
        let pins_deleted_files = move || {
            *held.lock() = None;
            *held.lock() = connection.charge_response(holdings.iter().map(MemoryUse::bytes).sum());
            holdings.iter().any(|holding| holding.files.pins_deleted_files())
        };
        let chunks = stream::try_unfold(Sending { request, batches, missing_bytes: 0 }, Sending::next_chunk);
        with_watchdog(chunks.boxed(), pins_deleted_files)
    };
    measured.flatten_stream().boxed()
}

struct Sending {
    request: Arc<Request>,
    batches: VecDeque<Batch>,
    /// What is still to come of the message that has begun.
    missing_bytes: usize,
}

impl Sending {
    async fn next_chunk(mut self) -> Result<Option<(Chunk, Self)>, Status> {
        scheduler::acquire_slot(self.request.connection()).await;
        let mut out = Vec::new();
        if self.missing_bytes == 0 && !self.begin_message(&mut out)? {
            return Ok(None);
        }

        let (events, mut repair) = (&mut self.batches[0].events, RepairWait::default());
        out.reserve_exact(self.missing_bytes.min(CHUNK_BYTES + LargeEvents::PUT_BYTES_MAX));
        while self.missing_bytes > 0 && out.len() < CHUNK_BYTES {
            let before = out.len();
            match events.put_next(&mut out) {
                Err(_) if repair.should_retry(events.awaits_repair()) => repair.wait().await,
                work => scheduler::record_work(work?),
            }
            self.missing_bytes -= out.len() - before;
        }

        // The budget counts the length of a chunk, so it must have no spare capacity.
        let chunk = Chunk { bytes: Bytes::from(out.into_boxed_slice()), messages: u64::from(self.missing_bytes == 0) };
        Ok(Some((chunk, self)))
    }

    /// Appends all of the next message but its events. Returns false if there is none.
    fn begin_message(&mut self, out: &mut Vec<u8>) -> Result<bool, Status> {
        let api = self.request.api();
        while let Some(Batch { events, takes_fragments }) = self.batches.front() {
            let header = api.header(events.revision);
            let fields = Fields { fragment: true, ..Fields::new(&header, events.watch_id) };
            let bytes_max = if *takes_fragments { api.message_bytes_max() - fields.bytes() } else { usize::MAX };
            let Some(portion) = events.next_portion(bytes_max) else {
                self.batches.pop_front();
                continue;
            };

            let fields = Fields { fragment: portion.is_fragment, ..fields };
            begin_response(out, &fields, check_reply_size((fields.bytes() + portion.bytes) as u64)?);
            self.missing_bytes = portion.bytes;
            api.metrics.counts.events_sent.add(portion.events as u64);
            self.request.count(&Counts { work: portion.events as u64, ..Counts::default() });
            return Ok(true);
        }
        Ok(false)
    }
}
