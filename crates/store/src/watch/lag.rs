//! Tells an operator how far the watchers of a stream are behind. It reads what delivery keeps anyway, so delivery pays nothing.

use super::WatchStream;
use super::outbox::{Item, Stream};
use super::registry::{BATCH, Registry, Stage, Watcher};
use crate::kv::range::RangeEnd;
use bytes::Bytes;
use quorate_proto::quoratepb::WatcherStatus;
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::ops::Bound::{Excluded, Unbounded};

/// Longer keys are truncated, which bounds the size of a response.
const KEY_BYTES_MAX: usize = 256;

impl WatchStream {
    /// Returns the largest lag of the stream's watchers.
    pub fn lag(&self) -> u64 {
        let is_settled = self.hub.with(|registry| registry.streams.get(&self.id).is_none_or(Stream::is_settled));
        if is_settled { 0 } else { self.furthest_behind(1).first().map_or(0, |watcher| watcher.lag) }
    }

    /// Returns up to `count` watchers, in descending order of their lag.
    pub fn furthest_behind(&self, count: usize) -> Vec<WatcherStatus> {
        let queued = self.hub.with(|registry| registry.streams.get(&self.id).map(oldest_queued)).unwrap_or_default();

        let (mut found, mut from) = (Vec::new(), Unbounded);
        loop {
            let batch: Vec<WatcherStatus> = self.hub.with(|registry| {
                let stream = registry.streams.get(&self.id).into_iter();
                let watchers = stream.flat_map(|stream| stream.watchers.range((from, Unbounded))).take(BATCH);
                watchers.map(|(id, watcher)| status(registry, watcher, queued.get(id).copied().flatten())).collect()
            });
            let Some(last) = batch.last() else { return found };
            from = Excluded(last.watch_id);

            found.extend(batch);
            found.sort_by_key(|watcher| Reverse(watcher.lag));
            found.truncate(count);
        }
    }
}

/// Returns the revision of the first queued event of each watcher that has items in the queue.
fn oldest_queued(stream: &Stream) -> BTreeMap<i64, Option<i64>> {
    let (mut oldest, mut unexplained) = (BTreeMap::new(), stream.waiting());
    for queued in &stream.queue {
        // The rest of the queue belongs to watchers that were seen.
        if unexplained == 0 {
            break;
        }
        let watcher = stream.watchers.get(&queued.watch_id).filter(|watcher| watcher.generation == queued.generation);
        let Some(watcher) = watcher else { continue };

        let revision = oldest.entry(queued.watch_id).or_insert(None);
        if let (None, Item::Event { event, .. }) = (*revision, &queued.item) {
            *revision = Some(event.main);
            unexplained = unexplained.saturating_sub(watcher.queued);
        }
    }
    oldest
}

fn status(registry: &Registry, watcher: &Watcher, oldest_queued: Option<i64>) -> WatcherStatus {
    let (next, waits_for) = match (oldest_queued, watcher.stage) {
        (Some(next), _) | (None, Stage::FellBehind(next) | Stage::Parked { from: next, .. }) => (next, "its client"),
        (None, Stage::Near { from: next, .. } | Stage::Far(next)) => (next, "a read of history"),
        (None, Stage::Scanning) => (registry.shared_scan.at.max(watcher.first), "a read of history"),
        (None, Stage::Stuck(next)) => (next, "the repair of a corrupt record"),
        (None, Stage::Synced | Stage::Ended) => (i64::MAX, ""),
    };
    let lag = u64::try_from(registry.published + 1 - next).unwrap_or(0);

    let truncated = |key: &Bytes| key.slice(..key.len().min(KEY_BYTES_MAX));
    let range_end = match &watcher.spec.range.end {
        RangeEnd::Single => Bytes::new(),
        RangeEnd::Open => Bytes::from_static(&[0]),
        RangeEnd::Before(end) => truncated(end),
    };
    WatcherStatus {
        watch_id: watcher.spec.watch_id,
        key: truncated(&watcher.spec.range.start),
        range_end,
        lag,
        waits_for: if lag == 0 { String::new() } else { waits_for.to_owned() },
    }
}
