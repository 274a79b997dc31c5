//! The bounds that all streams share: the events handed out under one hold of the lock, and the memory of all queues.
//!
//! Neither loses an event. A watcher that gets nothing now, or whose queue is dropped, reads from history later.

/// Events that are promised to watchers under one hold of the lock: about 0.1 s.
const PROMISED_MAX: usize = 2 << 20;
/// A stream loses its queue if it takes nothing while so many bytes are queued for all streams.
const QUEUED_BYTES_MAX: u64 = 112 << 20;
/// Streams are checked for that each time so many bytes were queued.
const CHECK_BYTES: u64 = 16 << 20;

/// The size of a revision.
#[derive(Clone, Copy, Debug)]
pub(super) struct RevisionSize {
    pub(super) events: usize,
    pub(super) bytes: usize,
}

#[derive(Debug, Default)]
pub(super) struct Budget {
    /// Events promised under this hold of the lock.
    promised: usize,
    /// Bytes queued since the start. It serves as a clock for the age of queues.
    queued_bytes: u64,
    /// `queued_bytes` at the last check.
    checked_at: u64,
}

impl Budget {
    pub(super) fn begin_hold(&mut self) {
        self.promised = 0;
    }

    /// Promises a watcher so many events, if the hold has room. The first watcher always gets its revision.
    pub(super) fn promise(&mut self, events: usize) -> bool {
        let has_room = self.promised < PROMISED_MAX;
        self.promised += events;
        has_room
    }

    pub(super) fn note_queued(&mut self, bytes: usize) {
        self.queued_bytes += bytes as u64;
    }

    pub(super) fn now(&self) -> u64 {
        self.queued_bytes
    }

    /// Whether a queue that has not moved since then is dropped.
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
