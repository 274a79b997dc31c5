//! Watchers of one prefix: every event goes to all of them.
//!
//! This file reads the watch streams; the writers are ordinary clients. Each event of the run counts once for each
//! watcher that received it. Repeated and reordered revisions are detected.

use super::connect::Connection;
use super::payload::read_stamp;
use super::recorder::CallStats;
use super::responses::Watches;
use quorate_net::grpc::status::Status;
use quorate_proto::etcdserverpb::{WatchCreateRequest, WatchResponse};
use std::collections::{HashMap, HashSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::time::Instant;

/// How the values of a run are stamped.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Stamps {
    /// Tells the values of this run from those of other writers.
    pub(crate) tag: u64,
    /// The times within values count from this moment.
    pub(crate) epoch: Instant,
}

/// What one watcher has seen.
#[derive(Clone, Copy, Debug, Default)]
struct WatcherState {
    events: u64,
    mod_revision_last: i64,
}

/// What the watchers of one stream have seen.
#[derive(Debug)]
struct StreamState {
    by_watch: HashMap<i64, WatcherState>,
    events: CallStats,
    misordered: u64,
    last_event: Option<Instant>,
}

/// The sums over all watchers.
#[derive(Debug)]
pub(crate) struct DeliveryStats {
    /// Latencies from when a put was sent, or due, to the arrival of its event; failures are broken streams.
    pub(crate) events: CallStats,
    /// Events that should have come and did not.
    pub(crate) lost: u64,
    /// The part of `lost` that belongs to broken streams. A client that resumed them might have got these events.
    pub(crate) lost_on_broken_streams: u64,
    /// Events whose revision was not above that of the event before.
    pub(crate) misordered: u64,
    /// When the last event came.
    pub(crate) last_event: Option<Instant>,
}

/// One watch stream, which carries some of the watchers.
#[derive(Debug)]
pub(crate) struct WatchStream {
    stamps: Stamps,
    watched: Arc<Mutex<StreamState>>,
    watches: Watches,
}

/// The counters of all streams of a run. Other tasks read the streams.
#[derive(Debug)]
pub(crate) struct FanOut {
    streams: Vec<Arc<Mutex<StreamState>>>,
    watchers: u64,
}

impl FanOut {
    /// Opens `watchers` equal watches, spread over the channels, one stream on each.
    pub(crate) async fn open(
        create: &WatchCreateRequest,
        stamps: Stamps,
        channels: &[Connection],
        watchers: usize,
        timeout: Duration,
    ) -> Result<(Self, Vec<WatchStream>), Status> {
        let mut streams = Vec::with_capacity(channels.len());
        for (index, channel) in channels.iter().enumerate() {
            let share = watchers / channels.len() + usize::from(index < watchers % channels.len());
            let (watches, ids) = Watches::open(channel.clone(), create.clone(), share, timeout).await?;
            streams.push(WatchStream::new(watches, ids, stamps));
        }
        let fan_out = Self { streams: streams.iter().map(|s| s.watched.clone()).collect(), watchers: watchers as u64 };
        Ok((fan_out, streams))
    }

    /// How many events came so far, and how many streams broke.
    pub(crate) fn counts(&self) -> (u64, u64) {
        self.streams.iter().map(|stream| lock(stream)).fold((0, 0), |sum, watched| {
            (sum.0 + watched.events.latency.count(), sum.1 + watched.events.failures.count())
        })
    }

    /// Waits until every watcher has seen `puts` events, or until no event has arrived for `timeout`.
    pub(crate) async fn wait_for(&self, puts: u64, timeout: Duration) {
        /// This interval does not distort the result, because a run ends with its last event.
        const POLL_INTERVAL: Duration = Duration::from_millis(5);
        let (mut before, mut since) = (self.counts().0, Instant::now());
        while before < puts.saturating_mul(self.watchers) && since.elapsed() < timeout {
            tokio::time::sleep(POLL_INTERVAL).await;
            let (events, broken) = self.counts();
            if broken as usize >= self.streams.len() {
                return;
            }
            if events > before {
                (before, since) = (events, Instant::now());
            }
        }
    }

    /// Returns the totals, given that each watcher should have received `puts` events.
    pub(crate) fn delivered(&self, puts: u64) -> DeliveryStats {
        let mut sum = DeliveryStats {
            events: CallStats::new("event"),
            lost: 0,
            lost_on_broken_streams: 0,
            misordered: 0,
            last_event: None,
        };
        for stream in &self.streams {
            let watched = lock(stream);
            sum.events.merge(&watched.events);
            sum.misordered += watched.misordered;
            let lost: u64 = watched.by_watch.values().map(|seen| puts.saturating_sub(seen.events)).sum();
            sum.lost += lost;
            sum.lost_on_broken_streams += if watched.events.failures.count() > 0 { lost } else { 0 };
            sum.last_event = sum.last_event.max(watched.last_event);
        }
        sum
    }
}

fn lock(watched: &Mutex<StreamState>) -> std::sync::MutexGuard<'_, StreamState> {
    watched.lock().expect("nothing panics while it counts")
}

impl WatchStream {
    fn new(watches: Watches, ids: HashSet<i64>, stamps: Stamps) -> Self {
        let by_watch = ids.into_iter().map(|id| (id, WatcherState::default())).collect();
        let watched = StreamState { by_watch, events: CallStats::new("event"), misordered: 0, last_event: None };
        Self { stamps, watched: Arc::new(Mutex::new(watched)), watches }
    }

    /// Counts what arrives until the stream breaks or the task is dropped.
    pub(crate) async fn run(mut self) {
        loop {
            match self.watches.next().await {
                Ok(response) => lock(&self.watched).count(&response, self.stamps.tag, self.stamps.epoch),
                Err(status) => return lock(&self.watched).events.failures.record(&status),
            }
        }
    }
}

impl StreamState {
    fn count(&mut self, response: &WatchResponse, tag: u64, epoch: Instant) {
        let now = Instant::now();
        let now_ns = (now - epoch).as_nanos() as u64;
        let Some(seen) = self.by_watch.get_mut(&response.watch_id) else { return };
        for pair in response.events.iter().filter_map(|event| event.kv.as_ref()) {
            if pair.mod_revision <= seen.mod_revision_last {
                self.misordered += 1;
            }
            seen.mod_revision_last = pair.mod_revision;
            if let Some(sent_ns) = read_stamp(&pair.value, tag) {
                seen.events += 1;
                self.events.latency.record(now_ns.saturating_sub(sent_ns));
                self.last_event = Some(now);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_proto::mvccpb::{Event, KeyValue};

    fn event(mod_revision: i64, tag: u64, sent_ns: u64) -> Event {
        let mut value = tag.to_le_bytes().to_vec();
        value.extend(sent_ns.to_le_bytes());
        let kv = KeyValue { mod_revision, value: value.into(), ..Default::default() };
        Event { kv: Some(kv), ..Default::default() }
    }

    fn watched(watches: &[i64]) -> StreamState {
        let by_watch = watches.iter().map(|id| (*id, WatcherState::default())).collect();
        StreamState { by_watch, events: CallStats::new("event"), misordered: 0, last_event: None }
    }

    #[test]
    fn lost_repeated_and_foreign_events_are_told_apart() {
        let started = Instant::now();
        let mut stream = watched(&[0, 1]);
        let response = |watch_id, events| WatchResponse { watch_id, events, ..Default::default() };
        stream.count(&response(0, vec![event(2, 7, 0), event(3, 7, 0)]), 7, started);
        // Watcher 1 sees another writer's event, misses one of the two puts, and sees the other one twice.
        stream.count(&response(1, vec![event(1, 8, 0), event(2, 7, 0)]), 7, started);
        stream.count(&response(1, vec![event(2, 7, 0)]), 7, started);
        stream.count(&response(9, vec![event(5, 7, 0)]), 7, started);
        let fan_out = FanOut { streams: vec![Arc::new(Mutex::new(stream))], watchers: 2 };
        assert_eq!(fan_out.counts(), (4, 0));
        let delivered = fan_out.delivered(3);
        assert_eq!((delivered.misordered, delivered.lost), (1, 2));
        assert!(delivered.last_event.is_some());
    }

    #[tokio::test(start_paused = true)]
    async fn waiting_ends_when_nothing_comes() {
        let fan_out = FanOut { streams: vec![Arc::new(Mutex::new(watched(&[0])))], watchers: 1 };
        let start = Instant::now();
        fan_out.wait_for(1, Duration::from_secs(2)).await;
        let waited = start.elapsed();
        assert!(waited >= Duration::from_secs(2) && waited < Duration::from_secs(3), "{waited:?}");
        fan_out.wait_for(0, Duration::from_secs(2)).await;
        assert_eq!(start.elapsed(), waited, "nothing to wait for");
    }
}
