//! One client stream's side: what its watchers are to be sent.

use super::event::EventRecord;
use super::interests::Address;
use super::outbox::{End, Item};
use super::registry::{Registry, Stage};
use super::{Delivery, LargeEvents, WatchHub, WatchRefused, WatchSpec};
use crate::error::DiskError;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering::Acquire;

/// The watchers of one client stream. Dropping it ends them.
pub struct WatchStream {
    hub: WatchHub,
    id: u64,
}

impl Drop for WatchStream {
    fn drop(&mut self) {
        let has_keeper = self.hub.with(|registry| {
            registry.close(self.id);
            registry.keeper.is_some()
        });
        while !has_keeper && self.hub.with(Registry::sweep) {}
    }
}

/// What was taken for one watcher.
#[derive(Default)]
struct Taken {
    with_previous: bool,
    events: Vec<Arc<EventRecord>>,
    /// How far it is when it has them.
    revision: i64,
    /// It asked for it, and nothing else was sent for an interval.
    progress: Option<i64>,
    end: Option<End>,
}

/// What one call takes under the lock.
#[derive(Default)]
struct Taking {
    watchers: BTreeMap<i64, Taken>,
    /// Everybody has everything up to here, and somebody asked.
    progress: Option<i64>,
    /// Some wait for history, and there is no keeper who reads it.
    must_work: bool,
}

impl WatchStream {
    pub(super) fn new(hub: WatchHub, id: u64) -> Self {
        Self { hub, id }
    }

    /// Makes a watcher. Answers its id and the revision for the header of the `created` answer. Nothing of it comes out
    /// of `next` before this returned.
    pub fn create(&self, spec: WatchSpec) -> Result<(i64, i64), WatchRefused> {
        self.hub.with(|registry| registry.create(self.id, spec))
    }

    /// Ends a watcher; whether it was there. Nothing of it comes out of `next` afterwards.
    pub fn cancel(&self, watch_id: i64) -> bool {
        self.hub.with(|registry| registry.cancel(self.id, watch_id))
    }

    /// Asks for a [`Delivery::Progress`]. It is answered here if every watcher has everything, and to be sent before anything else
    /// happens to the stream: then each question has its answer, and the answer is not for a watcher that comes after it. Else it
    /// comes out of [`Self::next`] as soon as that is so.
    #[must_use]
    pub fn request_progress(&self) -> Option<Delivery> {
        self.hub.with(|registry| {
            let revision = registry.published;
            let stream = registry.streams.get_mut(&self.id)?;
            // As in etcd a stream without watchers gets no answer, also not when one is made right afterwards.
            if stream.watchers.is_empty() {
                return None;
            }
            if stream.is_settled() && !stream.is_ahead(revision) {
                return Some(Delivery::Progress { revision });
            }
            stream.progress_asked = true;
            stream.wake_once(&mut registry.woken);
            None
        })
    }

    /// The interval of `progress_notify` passed: watchers with nothing sent since the last call get a
    /// [`Delivery::WatcherProgress`].
    pub fn interval_passed(&self) {
        let mut after = None;
        loop {
            after = self.hub.with(|registry| registry.interval_passed(self.id, after));
            if after.is_none() {
                return;
            }
        }
    }

    /// What is to be sent, at most about `bytes_max`, but never a part of a revision's events; empty: wait for `wake`. Reads the
    /// disk for previous values only, but also for history where nobody else does it ([`WatchHub::keep`]).
    pub fn next(&self, bytes_max: usize) -> Vec<Delivery> {
        self.next_apart(bytes_max, &|_| false).1
    }

    /// As [`Self::next`], but leaves large events unread if their watcher `takes_parts`. They must be sent before the deliveries.
    pub fn next_apart(&self, bytes_max: usize, takes_parts: &dyn Fn(i64) -> bool) -> (Vec<LargeEvents>, Vec<Delivery>) {
        loop {
            let mut taking = self.hub.with(|registry| registry.take(self.id, bytes_max));
            let mut large = Vec::new();
            for (&watch_id, Taken { with_previous, events, revision, .. }) in &mut taking.watchers {
                if takes_parts(watch_id) && LargeEvents::are_large(events, *with_previous) {
                    let (events, core) = (std::mem::take(events), self.hub.core.clone());
                    large.push(LargeEvents::new(watch_id, *revision, *with_previous, events, core));
                }
            }

            let must_work = taking.must_work;
            let deliveries = self.deliver(taking);
            if !large.is_empty() || !deliveries.is_empty() || !must_work || !self.hub.work() {
                return (large, deliveries);
            }
        }
    }

    fn deliver(&self, taking: Taking) -> Vec<Delivery> {
        let mut deliveries = Vec::with_capacity(taking.watchers.len());
        let mut has_everything = true;
        for (watch_id, taken) in taking.watchers {
            if let Some(first) = taken.events.first() {
                let encoded =
                    taken.events.iter().map(|event| event.encoded(taken.with_previous, &self.hub.core)).collect();
                match encoded {
                    Ok(events) => deliveries.push(Delivery::Events { watch_id, revision: taken.revision, events }),
                    Err(error) => {
                        has_everything = false;
                        deliveries.extend(self.stop_at(watch_id, first.main, &error));
                        continue;
                    }
                }
            }
            deliveries.extend(taken.progress.map(|revision| Delivery::WatcherProgress { watch_id, revision }));
            deliveries.extend(taken.end.map(|end| match end {
                End::Compacted(compact_revision) => Delivery::Compacted { watch_id, compact_revision },
                End::Broken => Delivery::Broken { watch_id },
            }));
        }
        match taking.progress {
            Some(revision) if has_everything => deliveries.push(Delivery::Progress { revision }),
            // It is answered when they have.
            Some(_) => drop(self.request_progress()),
            None => {}
        }
        deliveries
    }

    /// A watcher's events from `revision` on cannot be read: it waits if they may be repaired, and ends otherwise.
    fn stop_at(&self, watch_id: i64, revision: i64, error: &DiskError) -> Option<Delivery> {
        let core = &self.hub.core;
        core.broken(error);
        if !core.awaits_repair() {
            return self.cancel(watch_id).then_some(Delivery::Broken { watch_id });
        }
        let address = Address { stream: self.id, watch_id };
        self.hub.with(|registry| {
            registry.begin_again(address);
            // Under the lock that ends the waits: a repair that is over by now is seen here.
            match core.corrupt.load(Acquire) {
                true => registry.set_stage(address, Stage::Stuck(revision)),
                false => registry.line_up(address, revision),
            }
        });
        None
    }
}

impl Registry {
    /// Takes what waits for a stream, grouped by watcher, each in order.
    fn take(&mut self, stream_id: u64, bytes_max: usize) -> Taking {
        let mut taking = Taking::default();
        let published = self.published;
        let Some(stream) = self.streams.get_mut(&stream_id) else { return taking };
        stream.moved_at = self.budget.now();
        let mut ended = Vec::new();
        for queued in stream.take(bytes_max) {
            let Some(watcher) = stream.watchers.get(&queued.watch_id) else { continue };
            let taken = taking.watchers.entry(queued.watch_id).or_default();
            taken.with_previous = watcher.spec.prev_kv;
            match queued.item {
                Item::Event(event, _) => {
                    // A watcher that has read all of its history is told the store's revision, as in etcd.
                    taken.revision = if watcher.queued == 0 { event.main.max(watcher.reached) } else { event.main };
                    taken.events.push(event);
                    taken.progress = None;
                }
                Item::Progress(revision) => taken.progress = Some(revision),
                Item::End(end) => {
                    taken.end = Some(end);
                    ended.push(queued.watch_id);
                }
            }
        }
        for watch_id in ended {
            self.cancel(stream_id, watch_id);
        }
        self.unpark(stream_id);
        let Some(stream) = self.streams.get_mut(&stream_id) else { return taking };
        let waits_for_history = stream.behind > stream.stuck + stream.parked.len();
        taking.must_work = self.keeper.is_none() && waits_for_history;
        if stream.has_more() || taking.must_work {
            stream.wake_once(&mut self.woken);
        } else if stream.progress_asked && stream.behind == 0 {
            stream.progress_asked = false;
            // As in etcd a stream without watchers gets no answer, nor one with a watcher that waits for a later revision:
            // its client would take the lower one for the place to go on from.
            if !stream.watchers.is_empty() && !stream.is_ahead(published) {
                taking.progress = Some(published);
            }
        }
        taking
    }
}
