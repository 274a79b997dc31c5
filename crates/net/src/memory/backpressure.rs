//! Backpressure on responses: delays further responses while a client reads those that fill its share of the budget.
//!
//! The delay ends if the client stops reading, because it may need one of the further responses before it reads the others.

use super::{ConnectionHandle, MemoryPermit, Resource};
use parking_lot::Mutex;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;
use tokio::time::Instant;

/// A connection whose buffers hold no more than this is not held back for the sake of others.
const UNTHROTTLED_BYTES: usize = 256 << 10;
/// Backpressure ends if the client reads nothing of its buffers for this long.
pub(super) const READ_TIMEOUT: Duration = Duration::from_secs(3);
/// The same timeout for reserved responses, which must arrive from a member before the client can read them.
pub(super) const RESERVATION_TIMEOUT: Duration = Duration::from_secs(10);
/// The interval at which a reservation checks for free memory.
const RESERVATION_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The read progress of one connection's client.
#[derive(Debug, Default)]
pub(super) struct ReadProgress {
    /// The number of large frames that the client has read.
    frames: AtomicU64,
    for_buffers: Mutex<ReadTimer>,
    /// Reservations queue for this lock, so that only the first one polls for free memory.
    for_reservations: tokio::sync::Mutex<ReadTimer>,
}

/// A timer that runs while a client is behind. It holds the client's frame count at its last read, and the time of that read.
#[derive(Debug, Default)]
struct ReadTimer(Option<(u64, Instant)>);

impl ReadTimer {
    fn keeps_waiting(&mut self, is_behind: bool, reader: &ReadProgress, timeout: Duration) -> bool {
        if !is_behind {
            self.0 = None;
            return false;
        }

        let (frames, now) = (reader.frames.load(Relaxed), Instant::now());
        let (known, since) = self.0.get_or_insert((frames, now));
        let is_awaited = now < *since + timeout;
        if is_awaited && frames != *known {
            (*known, *since) = (frames, now);
        }
        is_awaited
    }
}

impl ConnectionHandle {
    /// Records that the client has read a large frame. The proxy also reports its own reads while the client cannot begin
    /// yet.
    pub fn record_read(&self) {
        self.0.reader.frames.fetch_add(1, Relaxed);
    }

    /// Returns how much of its responses a connection may leave unread before it is slowed down.
    fn response_share(&self) -> usize {
        (self.0.memory_pool.budget / 4 * 3).saturating_sub(self.0.memory_pool.taken.total())
    }

    /// Returns whether the next chunks of responses should wait until the client has read more.
    pub(crate) fn is_backpressured(&self) -> bool {
        let is_behind = self.held(Resource::Buffers) > self.response_share().max(UNTHROTTLED_BYTES);
        self.0.reader.for_buffers.lock().keeps_waiting(is_behind, &self.0.reader, READ_TIMEOUT)
    }

    /// Returns whether this connection can hold `bytes` more of responses without being slowed down.
    pub fn can_buffer_response(&self, bytes: usize) -> bool {
        self.unread() + self.0.memory_pool.response_charge(bytes) <= self.response_share()
    }

    /// Works like [`Self::charge_response`] for a response that does not exist yet, and so can wait for free memory.
    pub async fn reserve_response(&self, bytes: usize) -> Option<MemoryPermit> {
        let began = Instant::now();
        let mut wait = self.0.reader.for_reservations.lock().await;
        // A timeout that expired before this call began says nothing about the client now.
        wait.0.take_if(|(_, since)| *since + RESERVATION_TIMEOUT < began);

        while wait.keeps_waiting(!self.can_buffer_response(bytes), &self.0.reader, RESERVATION_TIMEOUT) {
            // Stalled clients would never free their memory. The share of responses ends 3/16 of the budget below that of
            // other calls.
            let memory_pool = &self.0.memory_pool;
            self.0.evict_stalled(self.unread() + memory_pool.response_charge(bytes), memory_pool.budget / 16 * 3);
            tokio::time::sleep(RESERVATION_POLL_INTERVAL).await;
        }
        self.charge_response(bytes)
    }
}
