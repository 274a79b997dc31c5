//! Two limits that all watch streams share:
//!
//! - the number of events that the hub offers to watchers before it releases its lock;
//! - the memory of all queues together.
//!
//! No event is lost because of these limits. If the hub does not queue an event for a watcher, or drops the queue, the
//! watcher gets the event from history later.

/// Limit on the events that the hub offers to watchers before it releases its lock. An event that is offered to ten
/// watchers counts ten times. Queueing this many events holds the lock for about 0.1 s.
///
/// At the limit, a watcher still gets the rest of a revision that it has begun. It gets later revisions from history.
const RESERVED_EVENTS_MAX: usize = 2 << 20;
/// Bounds the memory held for clients that have stopped reading. The hub drops a stream's queue if the client reads
/// nothing while more than this many bytes are added to the queues of all streams together.
const QUEUED_BYTES_MAX: u64 = 112 << 20;
/// Interval between two checks for clients that have stopped reading, measured in bytes added to all queues.
const CHECK_BYTES: u64 = 16 << 20;

/// Counters for two limits that all streams share. `RESERVED_EVENTS_MAX` bounds how long the hub's lock is held, and
/// `QUEUED_BYTES_MAX` bounds the memory of queued events.
#[derive(Debug, Default)]
pub(super) struct Budget {
    /// Estimated number of events that the hub has offered to watchers since it took its lock. It may be too high,
    /// because [`Self::reserve`] counts a revision's events in advance, including those that a watcher will not match.
    reserved: usize,
    /// Total bytes ever added to the queues of all streams. It does not decrease when streams take events.
    queued_bytes: u64,
    /// Value of `queued_bytes` when the hub last looked for clients that have stopped reading
    /// (`Registry::sweep_stale`).
    checked_at: u64,
}

impl Budget {
    pub(super) fn begin_hold(&mut self) {
        self.reserved = 0;
    }

    /// Returns whether the hub may offer `events` more events to watchers before it releases its lock. Also adds
    /// `events` to `reserved`.
    ///
    /// The result is true if `reserved` was below `RESERVED_EVENTS_MAX` before the call, however large `events` is. So even a
    /// revision with more events than the limit can be delivered.
    pub(super) fn reserve(&mut self, events: usize) -> bool {
        let has_capacity = self.reserved < RESERVED_EVENTS_MAX;
        self.reserved += events;
        has_capacity
    }

    pub(super) fn note_queued(&mut self, bytes: usize) {
        self.queued_bytes += bytes as u64;
    }

    /// Returns the total bytes ever added to all queues. A stream saves this value when it takes from its queue, so
    /// that [`Self::is_stale`] can tell how much was queued since.
    pub(super) fn now(&self) -> u64 {
        self.queued_bytes
    }

    /// Returns whether a stream's client has stopped reading, so that the hub should drop the stream's queue.
    /// `moved_at` is the value of [`Self::now`] when the client was last seen to keep up.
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
