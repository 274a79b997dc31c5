//! Keeps the newest v2 events, so that a client that watches again misses none in between.
//!
//! Invariant: the events' indexes have no gap, and the last event has the tree's index.

use super::event::{Action, Event};
use super::fault::{Code, Fault};
use super::path::is_below;
use bytes::Bytes;
use std::collections::VecDeque;
use std::sync::Arc;

/// The most events in the history, as in etcd.
pub(super) const EVENTS_MAX: usize = 1_000;
/// The most bytes of paths and values in the history, not counting the newest event.
const BYTES_MAX: usize = 64 << 20;

#[derive(Debug, Default)]
pub(super) struct History {
    events: VecDeque<Arc<Event>>,
    bytes: usize,
}

fn bytes_of(event: &Event) -> usize {
    [Some(&event.node), event.prev_node.as_ref()]
        .into_iter()
        .flatten()
        .map(|node| node.path.len() + node.value.as_ref().map_or(0, Bytes::len))
        .sum()
}

impl History {
    pub(super) fn add(&mut self, event: Arc<Event>) {
        if let Some(last) = self.events.back() {
            assert_eq!(last.index() + 1, event.index(), "each change has an event");
        }
        self.bytes += bytes_of(&event);
        self.events.push_back(event);
        while self.events.len() > EVENTS_MAX || (self.bytes > BYTES_MAX && self.events.len() > 1) {
            self.bytes -= self.events.pop_front().map_or(0, |oldest| bytes_of(&oldest));
        }
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &Arc<Event>> {
        self.events.iter()
    }

    /// Returns the events from index `since` on that match a watcher of `path`. `index` is the tree's current index.
    pub(super) fn scan<'a>(
        &'a self,
        path: &'a [u8],
        recursive: bool,
        since: u64,
        index: u64,
    ) -> Result<impl Iterator<Item = &'a Arc<Event>> + 'a, Fault> {
        let oldest = self.events.front().map_or(0, |event| event.index());
        if since < oldest {
            let cause = format!("the requested history has been cleared [{oldest}/{since}]").into_bytes();
            return Err(Fault { code: Code::EventIndexCleared, cause, index });
        }
        let skipped = usize::try_from(since - oldest).unwrap_or(usize::MAX).min(self.events.len());
        Ok(self.events.range(skipped..).filter(move |event| !event.refresh && concerns(event, path, recursive)))
    }
}

fn concerns(event: &Event, path: &[u8], recursive: bool) -> bool {
    let own = &event.node.path[..];
    if own == path || (recursive && is_below(own, path)) {
        return true;
    }
    // Removing a directory removes everything below it.
    let was_directory = event.prev_node.as_ref().is_some_and(|prev| prev.dir);
    matches!(event.action, Action::Delete | Action::Expire) && was_directory && is_below(path, own)
}
