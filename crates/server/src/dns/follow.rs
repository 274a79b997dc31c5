//! Keeps the zone equal to the member's copy of the keys: reads them at one revision, and then watches from the next one.

use super::{DnsSettings, DnsState};
use anyhow::{anyhow, bail};
use bytes::Bytes;
use prost::Message;
use quorate_dns::{Skipped, Zone};
use quorate_go_compat::quote;
use quorate_proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use quorate_proto::etcdserverpb::{RangeRequest, RangeResponse};
use quorate_proto::mvccpb::event::EventType;
use quorate_proto::mvccpb::{Event, KeyValue};
use quorate_store::kv::range::{KeyRange, prefix_end};
use quorate_store::watch::{Delivery, StreamLimits, WatchSpec};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};
use tokio::sync::{Notify, watch};
use tokio::task::yield_now;
use tokio::time::{sleep, timeout};

/// The bytes of keys and values that are processed before this task yields to the queries.
const BATCH_BYTES: usize = 16 << 10;
/// The most bytes of events that wait for this watcher. Beyond that it reads them from the history.
const QUEUE_BYTES_MAX: usize = 1 << 20;
/// The time between two checks of the store's health, and between two attempts to read it.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// A zone that was too full for a key is reloaded after this time, because other keys may have been deleted.
const FULL_INTERVAL: Duration = Duration::from_secs(30);
/// The least time between two warnings.
const WARNING_INTERVAL: Duration = Duration::from_secs(10);
/// The most bytes of a key that a warning shows.
const SHOWN_BYTES_MAX: usize = 200;

struct ZoneUpdater<'a> {
    settings: &'a DnsSettings,
    state: &'a DnsState,
    /// The time when the zone was first too full for a key.
    full_since: Option<Instant>,
    warned_at: Option<Instant>,
}

/// Runs until the process ends.
pub(super) async fn run(settings: &DnsSettings, state: &DnsState, mut readiness: watch::Receiver<bool>) {
    if readiness.wait_for(|is_ready| *is_ready).await.is_err() {
        return;
    }

    let mut updater = ZoneUpdater { settings, state, full_since: None, warned_at: None };
    loop {
        let followed = async {
            let revision = updater.load().await?;
            updater.watch(revision + 1).await
        };
        if let Err(error) = followed.await {
            state.is_current.store(false, Relaxed);
            if updater.may_warn() {
                tracing::warn!(error = error.to_string(), "DNS queries fail until the keys can be read again");
            }
            sleep(CHECK_INTERVAL).await;
        }
    }
}

impl ZoneUpdater<'_> {
    /// Replaces the zone with the newest keys, and returns their revision. The old zone answers meanwhile.
    async fn load(&mut self) -> anyhow::Result<i64> {
        if self.state.reader.health().is_quarantined() {
            bail!("this member's data is being repaired");
        }

        // The oldest keys come first, so that a full zone keeps the keys that it has published.
        let prefix = &self.settings.prefix;
        let request = RangeRequest {
            key: prefix.clone().into(),
            range_end: prefix_end(prefix).into(),
            sort_target: SortTarget::Create.into(),
            sort_order: SortOrder::Ascend.into(),
            ..RangeRequest::default()
        };
        let mut reply = self.state.reader.range(&request)?;

        self.full_since = None;
        let mut zone = Zone::new(self.settings.origin.clone(), self.settings.prefix.as_ref());
        let mut has_more = true;
        while has_more {
            let mut encoded = Vec::new();
            has_more = reply.items.next_encoded(&mut encoded, BATCH_BYTES)?;
            for pair in RangeResponse::decode(Bytes::from(encoded))?.kvs {
                self.apply_change(&mut zone, EventType::Put, &pair);
            }
            yield_now().await;
        }

        self.announce(&mut zone, reply.revision);
        zone.hosts.inherit(&self.state.zone.lock().hosts);
        *self.state.zone.lock() = zone;
        self.state.is_current.store(true, Relaxed);
        self.note_progress(reply.revision);
        Ok(reply.revision)
    }

    /// Applies all changes from a revision on. Returns when the keys must be read again.
    async fn watch(&mut self, start_revision: i64) -> anyhow::Result<()> {
        let woken = Arc::new(Notify::new());
        let waker = woken.clone();
        let limits = StreamLimits { queue_bytes_max: QUEUE_BYTES_MAX, watchers_max: 1 };
        let stream = self.state.reader.watch_hub().open_stream(limits, Arc::new(move || waker.notify_one()));

        let prefix = &self.settings.prefix;
        let spec = WatchSpec {
            watch_id: 0,
            range: KeyRange::new(prefix.clone().into(), prefix_end(prefix).into()),
            start_revision,
            no_put: false,
            no_delete: false,
            prev_kv: false,
            progress_notify: false,
        };
        stream.create(spec).map_err(|refused| anyhow!("the watch is refused: {refused:?}"))?;

        while self.state.is_current() && self.full_since.is_none_or(|since| since.elapsed() < FULL_INTERVAL) {
            let mut deliveries = stream.next(BATCH_BYTES);
            if deliveries.is_empty() {
                tokio::select! {
                    _ = timeout(CHECK_INTERVAL, woken.notified()) => {}
                    () = self.state.confirmation.wants_progress.notified() => deliveries.extend(stream.request_progress()),
                }
            }

            for delivery in deliveries {
                match delivery {
                    Delivery::Events { revision, events, .. } => self.apply(revision, events)?,
                    Delivery::Compacted { .. } | Delivery::Unreadable { .. } => return Ok(()),
                    Delivery::Progress { revision } => self.note_progress(revision),
                    Delivery::WatcherProgress { .. } => {}
                }
            }
            yield_now().await;
        }
        Ok(())
    }

    /// Applies the events of whole revisions, so that no query sees a part of a transaction.
    fn apply(&mut self, revision: i64, events: Vec<Bytes>) -> anyhow::Result<()> {
        let mut zone = self.state.zone.lock();
        for event in events {
            let event = Event::decode(event)?;
            self.apply_change(&mut zone, event.r#type(), &event.kv.unwrap_or_default());
        }

        self.announce(&mut zone, revision);
        self.note_progress(revision);
        Ok(())
    }

    fn note_progress(&self, revision: i64) {
        self.state
            .confirmation
            .zone_revision
            .send_if_modified(|reached| std::mem::replace(reached, revision) != revision);
    }

    fn apply_change(&mut self, zone: &mut Zone, change: EventType, pair: &KeyValue) {
        let Some(key) = pair.key.strip_prefix(&self.settings.prefix[..]) else { return };
        if change == EventType::Delete {
            return zone.delete(key);
        }

        let Err(skipped) = zone.put(key, &pair.value) else { return };
        self.state.metrics.counts.dns_keys_skipped.increment();
        if skipped == Skipped::Full {
            self.full_since.get_or_insert_with(Instant::now);
        }
        if self.may_warn() {
            let key = quote(&pair.key[..pair.key.len().min(SHOWN_BYTES_MAX)]);
            tracing::warn!(key, reason = skipped.to_string(), "a key is not published in DNS");
        }
    }

    fn announce(&self, zone: &mut Zone, revision: i64) {
        // Serial numbers wrap around (RFC 1982).
        zone.serial = revision as u32;
        self.state.metrics.counts.dns_keys.set(zone.keys() as i64);
        self.state.metrics.counts.dns_zone_full.set(self.full_since.is_some().into());
        self.state.changed.notify_waiters();
    }

    fn may_warn(&mut self) -> bool {
        let is_due = self.warned_at.is_none_or(|at| at.elapsed() >= WARNING_INTERVAL);
        if is_due {
            self.warned_at = Some(Instant::now());
        }
        is_due
    }
}
