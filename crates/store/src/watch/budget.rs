//! Two limits that all streams share: the number of events handed out during one hold of the hub's lock, and the memory
//! of all queues together.
//!
//! Neither limit loses an event. A watcher that is refused an event, or whose queue is dropped, reads from history
//! later.

/// Limit on the events promised to watchers during one hold of the lock. Handing them out takes about 0.1 s.
const PROMISED_MAX: usize = 2 << 20;
/// A stream's queue is dropped if the stream takes nothing from it while this many bytes are queued across all streams.
const QUEUED_BYTES_MAX: u64 = 112 << 20;
/// The hub checks for stale queues each time this many bytes have been queued.
const CHECK_BYTES: u64 = 16 << 20;

/// The size of a revision.
#[derive(Clone, Copy, Debug)]
pub(super) struct RevisionSize {
    pub(super) events: usize,
    pub(super) bytes: usize,
}

/// The current use of the two limits.
#[derive(Debug, Default)]
pub(super) struct Budget {
    /// Number of events promised during the current hold of the lock.
    promised: usize,
    /// Total bytes queued since the start. This counter serves as the clock that measures the age of queues.
    queued_bytes: u64,
    /// Value of `queued_bytes` at the last check for stale queues.
    checked_at: u64,
}

impl Budget {
    pub(super) fn begin_hold(&mut self) {
        self.promised = 0;
    }

    /// Reserves `events` events for a watcher, and returns whether the current hold of the lock has room. The first
    /// reservation of a hold always succeeds, however large it is.
    pub(super) fn promise(&mut self, events: usize) -> bool {
        let has_room = self.promised < PROMISED_MAX;
        self.promised += events;
        has_room
    }

    pub(super) fn note_queued(&mut self, bytes: usize) {
        self.queued_bytes += bytes as u64;
    }

    /// Returns the bytes queued since the start. The age of a queue is measured in these bytes, not in time.
    pub(super) fn now(&self) -> u64 {
        self.queued_bytes
    }

    /// Returns whether a queue that last moved at `moved_at`, a value of [`Self::now`], should be dropped.
    pub(super) fn is_stale(&self, moved_at: u64) -> bool {
        self.queued_bytes - moved_at > QUEUED_BYTES_MAX
    }

    pub(super) fn is_check_due(&self) -> bool {
        self.queued_bytes - self.checked_at >= CHECK_BYTES
    }

    pub(super) fn note_check(&mut self) {
        self.checked_at = self.queued_bytes;
    }
}
