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
/// The most bytes of values in the history, not counting the newest event.
const VALUES_BYTES_MAX: usize = 64 << 20;
/// The same for paths, which the quota does not count for each key.
const PATHS_BYTES_MAX: usize = 4 << 20;

#[derive(Debug, Default)]
pub(super) struct History {
    events: VecDeque<Arc<Event>>,
    values_bytes: usize,
    paths_bytes: usize,
}

fn paths_bytes(event: &Event) -> usize {
    event.node.path.len() + event.prev_node.as_ref().map_or(0, |node| node.path.len())
}

fn values_bytes(event: &Event) -> usize {
    [Some(&event.node), event.prev_node.as_ref()]
        .into_iter()
        .flatten()
        .flat_map(|node| &node.value)
        .map(Bytes::len)
        .sum()
}

impl History {
    pub(super) fn add(&mut self, event: Arc<Event>) {
        if let Some(last) = self.events.back() {
            assert_eq!(last.index() + 1, event.index(), "each change has an event");
        }
        self.values_bytes += values_bytes(&event);
        self.paths_bytes += paths_bytes(&event);
        self.events.push_back(event);
        while self.events.len() > 1
            && (self.events.len() > EVENTS_MAX
                || self.values_bytes > VALUES_BYTES_MAX
                || self.paths_bytes > PATHS_BYTES_MAX)
            && let Some(oldest) = self.events.pop_front()
        {
            self.values_bytes -= values_bytes(&oldest);
            self.paths_bytes -= paths_bytes(&oldest);
        }
    }

    pub(super) fn values_bytes(&self) -> usize {
        self.values_bytes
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
