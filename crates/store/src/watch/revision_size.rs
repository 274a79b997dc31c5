//! Tells how much of one revision a watcher gets, before any of it is queued.

use super::event::EventRecord;
use crate::kv::range::{KeyRange, RangeEnd};
use std::cell::OnceCell;
use std::sync::Arc;

/// A revision of up to so many events counts in full for each watcher.
const SMALL_EVENTS_MAX: usize = 256;

/// The size of the events of one revision.
pub(super) struct RevisionSize<'a> {
    events: &'a [Arc<EventRecord>],
    pub(super) bytes: usize,
    /// The keys in order, each with the bytes of the events before it.
    sorted: OnceCell<Vec<(&'a [u8], usize)>>,
}

impl<'a> RevisionSize<'a> {
    pub(super) fn of(events: &'a [Arc<EventRecord>]) -> Self {
        Self { events, bytes: events.iter().map(|event| event.bytes()).sum(), sorted: OnceCell::new() }
    }

    /// Returns upper bounds for the number of the events in `range`, and for their bytes.
    pub(super) fn within(&self, range: &KeyRange) -> (usize, usize) {
        if matches!(range.end, RangeEnd::Single) {
            return (1, self.bytes);
        }
        if self.events.len() <= SMALL_EVENTS_MAX {
            return (self.events.len(), self.bytes);
        }

        let sorted = self.sorted.get_or_init(|| self.sort());
        let first = sorted.partition_point(|(key, _)| *key < &range.start[..]);
        let count = sorted[first..].partition_point(|(key, _)| range.contains(key));
        let bytes_before = |position: usize| sorted.get(position).map_or(self.bytes, |(_, bytes)| *bytes);
        (count, bytes_before(first + count) - bytes_before(first))
    }

    fn sort(&self) -> Vec<(&'a [u8], usize)> {
        // A deletion lists its keys in order, and the stable sort only merges such runs.
        let mut sorted: Vec<_> = self.events.iter().map(|event| (event.key(), event.bytes())).collect();
        sorted.sort_by_key(|&(key, _)| key);

        let mut sum = 0;
        for (_, bytes) in &mut sorted {
            sum += std::mem::replace(bytes, sum);
        }
        sorted
    }
}
