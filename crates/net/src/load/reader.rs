//! Holds further answers back while a client reads those that fill its share of the budget.
//!
//! A client that has stopped is not waited for: it may need one of the further answers before it reads the others.

use super::{MemoryPermit, Opened, Resource};
use parking_lot::Mutex;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;
use tokio::time::Instant;

/// A connection whose buffers hold no more than this is not held back for the sake of others.
const LITTLE_BYTES: usize = 256 << 10;
/// A client that takes nothing of its buffers for so long is no longer waited for.
pub(super) const READER_PATIENCE: Duration = Duration::from_secs(3);
/// The same for reserved answers, which must arrive from a member before the client can take them.
pub(super) const RESERVING_PATIENCE: Duration = Duration::from_secs(10);
/// The time between two looks for room.
const RESERVING_PAUSE: Duration = Duration::from_millis(50);

/// How the client of one connection reads.
#[derive(Debug, Default)]
pub(super) struct Reader {
    /// The number of large frames that it has taken.
    frames: AtomicU64,
    for_buffers: Mutex<Wait>,
    /// Reservations queue for this lock, so that only the first one looks for room.
    for_room: tokio::sync::Mutex<Wait>,
}

/// While a client is behind: the frames that it had taken when it last read, and that time.
#[derive(Debug, Default)]
struct Wait(Option<(u64, Instant)>);

impl Wait {
    fn goes_on(&mut self, is_behind: bool, reader: &Reader, patience: Duration) -> bool {
        if !is_behind {
            self.0 = None;
            return false;
        }

        let (frames, now) = (reader.frames.load(Relaxed), Instant::now());
        let (known, since) = self.0.get_or_insert((frames, now));
        let is_awaited = now < *since + patience;
        if is_awaited && frames != *known {
            (*known, *since) = (frames, now);
        }
        is_awaited
    }
}

impl Opened {
    /// Notes that the client has taken a large frame, or that the proxy has while the client cannot begin yet.
    pub fn note_read(&self) {
        self.0.reader.frames.fetch_add(1, Relaxed);
    }

    /// Returns how much of its answers a connection may leave unread before it is slowed down.
    fn share_of_answers(&self) -> usize {
        (self.0.loads.budget / 4 * 3).saturating_sub(self.0.loads.taken.total())
    }

    /// Returns whether the next pieces of answers should wait for the client.
    pub(crate) fn awaits_reader(&self) -> bool {
        let is_behind = self.held(Resource::Buffers) > self.share_of_answers().max(LITTLE_BYTES);
        self.0.reader.for_buffers.lock().goes_on(is_behind, &self.0.reader, READER_PATIENCE)
    }

    /// Returns whether this connection can hold `bytes` more of answers without being slowed down.
    pub fn has_room_for_answer(&self, bytes: usize) -> bool {
        self.unread() + self.0.loads.charge_for_answer(bytes) <= self.share_of_answers()
    }

    /// Works like [`Self::waits`] for an answer that does not exist yet, and so can wait for room.
    pub async fn reserve_answer(&self, bytes: usize) -> Option<MemoryPermit> {
        let began = Instant::now();
        let mut wait = self.0.reader.for_room.lock().await;
        // Patience that had run out before this call began says nothing about the client now.
        wait.0.take_if(|(_, since)| *since + RESERVING_PATIENCE < began);

        while wait.goes_on(!self.has_room_for_answer(bytes), &self.0.reader, RESERVING_PATIENCE) {
            // Stalled clients would never leave room. The share of answers ends 3/16 below that of other calls.
            let loads = &self.0.loads;
            self.0.close_stalled(self.unread() + loads.charge_for_answer(bytes), loads.budget / 16 * 3);
            tokio::time::sleep(RESERVING_PAUSE).await;
        }
        self.waits(bytes)
    }
}
