//! The events of a revision that is too large for memory, such as a deletion of many large values with their previous values.

use super::event::EventRecord;
use crate::error::Error;
use crate::state::Core;
use bytes::Bytes;
use std::collections::VecDeque;
use std::sync::Arc;

/// A watcher's events are large from this size on, with the previous values that it asked for.
const LARGE_BYTES: usize = 8 << 20;

/// Events of one watcher that are read and encoded one by one. Watchers do not share them.
pub struct LargeEvents {
    /// The watcher.
    pub watch_id: i64,
    /// How far it is when it has them.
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

    /// The memory of the events before they are encoded.
    pub fn held_bytes(&self) -> usize {
        self.events.iter().map(|event| event.bytes()).sum()
    }

    /// Whether all events are taken.
    pub fn is_empty(&self) -> bool {
        self.events.is_empty()
    }

    /// The next encoded `mvccpb.Event`.
    pub fn next_encoded(&mut self) -> Result<Option<Bytes>, Error> {
        let encoded = self.events.pop_front().map(|event| event.encode(self.with_previous, &self.core));
        encoded.transpose().map_err(|error| self.core.broken(&error))
    }
}
