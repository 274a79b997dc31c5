//! Incremental encoding for revisions that are too large to encode in memory at once. For example, one revision may
//! delete many large values. A watcher that asked for previous values (`prev_kv`) must get all of those values.

use super::event::EventRecord;
use crate::error::Error;
use crate::mvcc::state::Core;
use bytes::Bytes;
use std::collections::VecDeque;
use std::sync::Arc;

/// Minimum size of a batch of events that may be sent as `LargeEvents`, one event at a time. The size includes previous
/// values if the watcher asked for them.
const LARGE_BYTES: usize = 8 << 20;

/// A large batch of events for one watcher, which are encoded one at a time as they are sent. The encoded bytes are not
/// cached for other watchers.
pub struct LargeEvents {
    /// The watcher.
    pub watch_id: i64,
    /// After these events are sent, the watcher has all its events up to this revision.
    pub revision: i64,
    with_previous: bool,
    events: VecDeque<Arc<EventRecord>>,
    core: Arc<Core>,
}

impl LargeEvents {
    pub(super) fn are_large(events: &[Arc<EventRecord>], with_previous: bool) -> bool {
        let bytes =
            |event: &Arc<EventRecord>| event.bytes() + if with_previous { event.previous_bytes as usize } else { 0 };
        events.iter().map(bytes).sum::<usize>() >= LARGE_BYTES
    }

    pub(super) fn new(
        watch_id: i64,
        revision: i64,
        with_previous: bool,
        events: Vec<Arc<EventRecord>>,
        core: Arc<Core>,
    ) -> Self {
        Self { watch_id, revision, with_previous, events: events.into(), core }
    }

    /// Returns the memory that the remaining events occupy before they are encoded, in bytes.
    pub fn held_bytes(&self) -> usize {
        self.events.iter().map(|event| event.bytes()).sum()
    }

    /// Returns whether all events have been taken.
    pub fn is_empty(&self) -> bool {
        self.events.is_empty()
    }

    /// Takes the next event and returns it as an encoded `mvccpb.Event`.
    pub fn next_encoded(&mut self) -> Result<Option<Bytes>, Error> {
        let encoded = self.events.pop_front().map(|event| event.encode(self.with_previous, &self.core));
        encoded.transpose().map_err(|error| self.core.broken(&error))
    }
}
