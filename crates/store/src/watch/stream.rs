//! The handle through which the server drives one client stream. It creates and cancels watchers, takes items from the
//! stream's queue, and encodes them into deliveries outside the hub's lock.

use super::event::EventRecord;
use super::interests::Address;
use super::outbox::{End, Item, Queued};
use super::registry::{Registry, Stage};
use super::{Delivery, LargeEvents, WatchHub, WatchRefused, WatchSpec};
use crate::error::DiskError;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// A watcher's events of this size are encoded while the client reads them. Smaller ones always fit into one message.
const LARGE_BYTES: usize = 128 << 10;
/// The most bytes that one call encodes for all watchers together.
const ENCODED_BYTES_MAX: usize = 1 << 20;
/// A watcher that has fallen behind by fewer revisions has only met a burst, and still gets one response for each.
const BURST_REVISIONS: i64 = 1_024;

/// The watchers of one client stream. Dropping the stream ends all of them.
pub struct WatchStream {
    pub(super) hub: WatchHub,
    pub(super) id: u64,
}

impl Drop for WatchStream {
    fn drop(&mut self) {
        let has_history_reader = self.hub.with(|registry| {
            registry.close(self.id);
            registry.history_reader.is_some()
        });
        while !has_history_reader && self.hub.with(Registry::sweep) {}
    }
}

/// The events that were taken from the queue for one response.
struct Batch {
    with_previous: bool,
    events: Vec<Arc<EventRecord>>,
    /// After `events` are sent, the watcher has all its events up to this revision.
    revision: i64,
}

/// The contents of one response.
enum Taken {
    Events(Batch),
    Other(Delivery),
}

/// The result of `Registry::take`: the items that were removed from a stream's queue.
#[derive(Default)]
struct Dequeued {
    /// The responses with their watch ids, in the order of the queue.
    responses: Vec<(i64, Taken)>,
    /// The revision for the reply to a progress request. It is set only if all watchers have all events up to it.
    progress: Option<i64>,
    /// Whether the stream must call `WatchHub::work` itself, because some of its watchers wait for history and no
    /// background thread reads it for them.
    must_work: bool,
}

impl WatchStream {
    pub(super) fn new(hub: WatchHub, id: u64) -> Self {
        Self { hub, id }
    }

    /// Creates a watcher. Returns its id and the revision for the header of the `created` response. The watcher's
    /// events come from later calls of [`Self::next`], so the caller can send that response first.
    pub fn create(&self, spec: WatchSpec) -> Result<(i64, i64), WatchRefused> {
        self.hub.with(|registry| registry.create(self.id, spec))
    }

    /// Cancels a watcher and returns whether it existed. [`Self::next`] returns nothing for the watcher afterwards.
    pub fn cancel(&self, watch_id: i64) -> bool {
        self.hub.with(|registry| registry.cancel(self.id, watch_id))
    }

    /// Requests a [`Delivery::Progress`], which tells the client that all watchers of the stream have reached a
    /// revision.
    ///
    /// If every watcher already has all its events, this call returns the reply. The caller must send the reply before
    /// it does anything else with the stream. For example, if a new watcher's `created` response came before the reply,
    /// the client would wrongly conclude that this watcher has reached the revision too.
    ///
    /// If some events are outstanding, this call returns `None`, and [`Self::next`] returns the reply once all watchers
    /// have caught up. Requests that wait at the same time share that reply. As in etcd, there is no reply if the
    /// stream has no watchers, or if a watcher starts at a future revision.
    #[must_use]
    pub fn request_progress(&self) -> Option<Delivery> {
        self.hub.with(|registry| {
            let revision = registry.published;
            let stream = registry.streams.get_mut(&self.id)?;

            // As in etcd, a stream without watchers gets no reply, even if a watcher is created right afterwards.
            if stream.watchers.is_empty() {
                return None;
            }
            if stream.is_settled() && !stream.is_ahead(revision) {
                return Some(Delivery::Progress { revision });
            }

            registry.defer_progress(self.id);
            None
        })
    }

    /// Notifies the stream that the progress interval has passed. Each `progress_notify` watcher that is synced and was
    /// sent no event since the last call gets a [`Delivery::WatcherProgress`].
    pub fn interval_passed(&self) {
        let mut after = None;
        loop {
            after = self.hub.with(|registry| registry.interval_passed(self.id, after));
            if after.is_none() {
                return;
            }
        }
    }

    /// Returns the next deliveries, up to about `bytes_max` bytes, without splitting a revision. If the result is
    /// empty, the caller should wait for the stream's `wake` callback.
    ///
    /// This call may read from disk. It reads the previous values of keys for watchers that set `prev_kv`. It also
    /// reads history if no dedicated thread does so ([`WatchHub::keep`]).
    pub fn next(&self, bytes_max: usize) -> Vec<Delivery> {
        self.take(bytes_max, |_| Vec::new()).1
    }

    /// Works like [`Self::next`], but returns large batches of events separately and not yet encoded. The caller must
    /// send them before the deliveries, and before it uses the stream again. That keeps the order of the revisions if
    /// `bytes_max` is less than a large batch, because a revision above `bytes_max` is taken alone.
    pub fn next_with_large(&self, bytes_max: usize) -> (Vec<LargeEvents>, Vec<Delivery>) {
        self.take(bytes_max, |dequeued| self.split_off_large(dequeued))
    }

    fn split_off_large(&self, dequeued: &mut Dequeued) -> Vec<LargeEvents> {
        let (mut large, mut encoded_bytes) = (Vec::new(), 0);
        dequeued.responses.retain_mut(|(watch_id, taken)| {
            let Taken::Events(Batch { with_previous, events, revision }) = taken else { return true };
            let previous = *with_previous;
            let bytes =
                |event: &Arc<EventRecord>| event.bytes() + usize::from(previous) * event.previous_bytes as usize;
            let new_bytes: usize = events.iter().filter(|event| !event.is_encoded(previous)).map(bytes).sum();

            if events.iter().map(bytes).sum::<usize>() >= LARGE_BYTES || encoded_bytes + new_bytes > ENCODED_BYTES_MAX {
                let address = Address { stream: self.id, watch_id: *watch_id };
                large.push(LargeEvents::new(&self.hub, address, *revision, previous, std::mem::take(events)));
                return false;
            }
            if new_bytes > 0 {
                // Further watchers of these events then find them encoded. `deliver` meets any error again.
                encoded_bytes += new_bytes;
                let _ = events.iter().try_for_each(|event| event.encoded(previous, &self.hub.core).map(drop));
            }
            true
        });

        // Large events may turn out to be corrupt, so no progress is reported before they are sent.
        if !large.is_empty() && dequeued.progress.take().is_some() {
            self.hub.with(|registry| registry.defer_progress(self.id));
        }
        large
    }

    fn take(
        &self,
        bytes_max: usize,
        split_off: impl Fn(&mut Dequeued) -> Vec<LargeEvents>,
    ) -> (Vec<LargeEvents>, Vec<Delivery>) {
        loop {
            let mut dequeued = self.hub.with(|registry| registry.take(self.id, bytes_max));
            let large = split_off(&mut dequeued);

            // If something was taken and nothing comes of it, a watcher was stopped. Its end may be in the queue now.
            let (must_work, has_taken) = (dequeued.must_work, !dequeued.responses.is_empty());
            let deliveries = self.deliver(dequeued);
            if !large.is_empty() || !deliveries.is_empty() || !(has_taken || must_work && self.hub.work()) {
                return (large, deliveries);
            }
        }
    }

    /// Encodes the taken items into deliveries.
    fn deliver(&self, dequeued: Dequeued) -> Vec<Delivery> {
        let mut deliveries = Vec::with_capacity(dequeued.responses.len());
        let mut stopped = BTreeSet::new();
        for (watch_id, taken) in dequeued.responses {
            match taken {
                Taken::Events(_) if stopped.contains(&watch_id) => {}
                // A watcher that has ended is no longer registered, but its client does not know that yet.
                Taken::Other(_) if stopped.contains(&watch_id) => deliveries.push(Delivery::Unreadable { watch_id }),
                Taken::Other(delivery) => deliveries.push(delivery),
                Taken::Events(Batch { with_previous, events, revision }) => {
                    match events.iter().map(|event| event.encoded(with_previous, &self.hub.core)).collect() {
                        Ok(events) => deliveries.push(Delivery::Events { watch_id, revision, events }),
                        Err(error) => {
                            stopped.insert(watch_id);
                            self.hub.stop_at(Address { stream: self.id, watch_id }, events[0].main, &error);
                        }
                    }
                }
            }
        }

        match dequeued.progress {
            Some(revision) if stopped.is_empty() => deliveries.push(Delivery::Progress { revision }),
            // One watcher's events could not be read, so a progress reply would wrongly claim that all watchers are up
            // to date.
            Some(_) => self.hub.with(|registry| registry.defer_progress(self.id)),
            None => {}
        }
        deliveries
    }
}

impl WatchHub {
    /// Stops a watcher whose events from `revision` on cannot be read. If the corrupt record may still be repaired, the
    /// watcher waits for the repair. Otherwise it ends.
    pub(super) fn stop_at(&self, address: Address, revision: i64, error: &DiskError) {
        let core = &self.core;
        core.report_corruption(error);
        let awaits_repair = core.awaits_repair();

        self.with(|registry| {
            registry.discard_queued(address);
            if !awaits_repair {
                return registry.end(address, End::Unreadable);
            }
            // If the store is still damaged, the record is not repaired yet, and the watcher waits. Otherwise the repair
            // has already finished, and the watcher retries at once.
            //
            // A waiting watcher cannot miss its wake-up. The repair first marks the store as sound, and then takes the
            // registry's lock to wake watchers. We hold that lock until the watcher is marked as `Stuck`.
            match core.health.is_sound() {
                false => registry.set_stage(address, Stage::Stuck(revision)),
                true => registry.schedule_catch_up(address, revision),
            }
        });
    }
}

impl Registry {
    /// Lets a later `take` answer a progress request.
    fn defer_progress(&mut self, stream_id: u64) {
        if let Some(stream) = self.streams.get_mut(&stream_id) {
            stream.progress_asked = true;
            stream.wake_once(&mut self.woken);
        }
    }

    /// Takes up to `bytes_max` bytes of items from a stream's queue, and divides them into responses as etcd does.
    ///
    /// A watcher that keeps up gets one response for each revision, and the responses of a stream are in the order of their
    /// revisions. Programs rely on both. Only the revisions that a watcher catches up with share a response.
    fn take(&mut self, stream_id: u64, bytes_max: usize) -> Dequeued {
        let mut dequeued = Dequeued::default();
        let published = self.published;
        let Some(stream) = self.streams.get_mut(&stream_id) else { return dequeued };

        let (responses, mut last_batches, mut ended) = (&mut dequeued.responses, BTreeMap::new(), Vec::new());
        for Queued { watch_id, item, .. } in stream.take(bytes_max, &self.budget) {
            let Some(watcher) = stream.watchers.get(&watch_id) else { continue };
            let taken = match item {
                Item::Event { event, from_history } => {
                    let revision = event.main;
                    let catches_up = from_history && revision <= watcher.created_at.max(published - BURST_REVISIONS);
                    if let Some((_, Taken::Events(batch))) =
                        last_batches.get(&watch_id).and_then(|&index: &usize| responses.get_mut(index))
                        && (catches_up || batch.revision == revision)
                    {
                        batch.revision = revision;
                        batch.events.push(event);
                        continue;
                    }
                    last_batches.insert(watch_id, responses.len());
                    Taken::Events(Batch { with_previous: watcher.spec.prev_kv, events: vec![event], revision })
                }
                Item::Progress(revision) => Taken::Other(Delivery::WatcherProgress { watch_id, revision }),
                Item::End(end) => {
                    ended.push(watch_id);
                    Taken::Other(match end {
                        End::Compacted(compact_revision) => Delivery::Compacted { watch_id, compact_revision },
                        End::Unreadable => Delivery::Unreadable { watch_id },
                    })
                }
            };
            responses.push((watch_id, taken));
        }

        // A watcher with nothing left in the queue has all events up to `reached`, the store's revision when it last caught
        // up. As in etcd, the header of its last response says so.
        for (watch_id, index) in last_batches {
            if let (Some(watcher), Taken::Events(batch)) = (stream.watchers.get(&watch_id), &mut responses[index].1)
                && watcher.queued == 0
            {
                batch.revision = batch.revision.max(watcher.reached);
            }
        }

        for watch_id in ended {
            self.cancel(stream_id, watch_id);
        }
        self.unpark(stream_id);

        // If the stream has more to do, wake it again. It has more to do if items remain in its queue, or if it must
        // read history itself. A pending progress request is answered only when the queue is empty and no watcher is
        // behind.
        let Some(stream) = self.streams.get_mut(&stream_id) else { return dequeued };
        dequeued.must_work = self.history_reader.is_none() && stream.waits_for_history();
        if stream.has_more() || dequeued.must_work {
            stream.wake_once(&mut self.woken);
        } else if stream.progress_asked && stream.behind == 0 {
            stream.progress_asked = false;
            // As in etcd, a stream gets no reply if it has no watchers, or if a watcher starts at a future revision.
            // The second rule exists because a client that reconnects restarts all its watchers from the revision in
            // the reply. A watcher with a later start revision would then get events that it did not ask for.
            if !stream.watchers.is_empty() && !stream.is_ahead(published) {
                dequeued.progress = Some(published);
            }
        }
        dequeued
    }
}
