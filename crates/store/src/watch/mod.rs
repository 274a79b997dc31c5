//! Watching: every change reaches every watcher of its key once, in order, whole transactions together.
//!
//! A watcher is either *in step* (the hub puts each event into its stream's queue) or *behind* (it needs history from some
//! revision on, which is read for many watchers at once: [`catch_up`]). A watcher that starts in the past begins behind; one
//! whose stream's queue is full falls behind, so that a slow receiver costs a bounded queue and hinders nobody; one that was
//! given everything gets in step again. Invariant: a watcher that is in step has been given, or has in its queue, every event up
//! to [`registry::Registry::published`].

mod budget;
mod catch_up;
#[cfg(test)]
mod catch_up_tests;
mod event;
mod history;
mod interests;
mod large;
mod lists;
mod outbox;
mod range_tree;
mod recent;
mod registry;
mod steps;
mod stream;
#[cfg(test)]
mod tests;

pub(crate) use event::EventRecord;

use crate::range::KeyRange;
use crate::state::Core;
use bytes::Bytes;
pub use large::LargeEvents;
use parking_lot::Mutex;
use recent::Recent;
use registry::Registry;
use std::sync::{Arc, Weak};
pub use stream::WatchStream;

/// Tells somebody that there is something to do.
type Wake = Arc<dyn Fn() + Send + Sync>;

/// Where streams of watchers register. Cheap to clone.
#[derive(Clone)]
pub struct WatchHub {
    core: Arc<Core>,
    shared: Arc<Shared>,
}

struct Shared {
    registry: Mutex<Registry>,
    /// Held during a turn of the work on history: there is one at a time.
    working: Mutex<Recent>,
}

/// What a stream may hold.
#[derive(Clone, Copy, Debug)]
pub struct StreamLimits {
    /// Bytes of events that wait for a slow receiver; beyond it its watchers read from history when it is ready again.
    /// A single revision is never split, so the last one may go over.
    pub queue_bytes_max: usize,
    /// Watchers on one stream.
    pub watchers_max: usize,
}

/// A watcher as its client asked for it.
#[derive(Clone, Debug)]
pub struct WatchSpec {
    /// The client's own id, above 0; 0: one is chosen, from 0 on.
    pub watch_id: i64,
    /// Which keys.
    pub range: KeyRange,
    /// The first revision wanted; 0: what comes from here on.
    pub start_revision: i64,
    /// Leaves puts out.
    pub no_put: bool,
    /// Leaves deletions out.
    pub no_delete: bool,
    /// With each event's previous value.
    pub prev_kv: bool,
    /// Empty answers that tell the revision reached, when nothing else was sent for an interval.
    pub progress_notify: bool,
}

/// Why a watcher is not made.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WatchRefused {
    /// The id is in use on this stream.
    DuplicateId,
    /// The range can hold no key.
    EmptyRange,
    /// The start revision is negative (a compacted one is told by [`Delivery::Compacted`] after the creation, as in etcd).
    Compacted,
    /// The stream has as many as it may.
    TooMany,
}

/// What is to be sent to the client, in this order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Delivery {
    /// Events of one watcher, whole revisions only.
    Events {
        /// The watcher.
        watch_id: i64,
        /// The revision up to which the watcher has everything (for the header); at or beyond the last event.
        revision: i64,
        /// Encoded `mvccpb.Event`s.
        events: Vec<Bytes>,
    },
    /// Every watcher of the stream has everything up to this revision (answer to a progress request; watch id -1).
    Progress {
        /// The revision.
        revision: i64,
    },
    /// This watcher has everything up to this revision (`progress_notify`).
    WatcherProgress {
        /// The watcher.
        watch_id: i64,
        /// The revision.
        revision: i64,
    },
    /// The watcher ended: the revision it needs next is compacted.
    Compacted {
        /// The watcher.
        watch_id: i64,
        /// The compact revision.
        compact_revision: i64,
    },
    /// The watcher ended: the history it needs cannot be read.
    Broken {
        /// The watcher.
        watch_id: i64,
    },
}

/// Reads history for the watchers of a hub. Does not keep the store open.
pub struct Keeper {
    core: Weak<Core>,
    shared: Weak<Shared>,
}

impl Keeper {
    /// One turn of bounded work; whether there may be more to do.
    pub fn work(&self) -> bool {
        let hub = self.core.upgrade().zip(self.shared.upgrade());
        hub.is_some_and(|(core, shared)| WatchHub { core, shared }.work())
    }
}

impl WatchHub {
    pub(crate) fn new(core: Arc<Core>, revision: i64) -> Self {
        let shared = Shared { registry: Mutex::new(Registry::new(revision)), working: Mutex::default() };
        Self { core, shared: Arc::new(shared) }
    }

    /// Has history read by whoever calls [`Keeper::work`], on a thread of its own. `call` is called, from any thread, when there is work;
    /// it must not block. Without a keeper each stream reads what it needs when it is asked for events.
    pub fn keep(&self, call: Arc<dyn Fn() + Send + Sync>) -> Keeper {
        self.shared.registry.lock().keeper = Some(call);
        Keeper { core: Arc::downgrade(&self.core), shared: Arc::downgrade(&self.shared) }
    }

    /// Works on the registry, and wakes afterwards whoever has something to do: a wake may take another lock.
    fn with<T>(&self, work: impl FnOnce(&mut Registry) -> T) -> T {
        let (result, woken) = {
            let mut registry = self.shared.registry.lock();
            registry.budget.begin_hold();
            let result = work(&mut registry);
            (result, std::mem::take(&mut registry.woken))
        };
        woken.iter().for_each(|wake| wake());
        result
    }

    /// Opens a stream. `wake` is called, from any thread, when `next` may have something; it must not block.
    pub fn open_stream(&self, limits: StreamLimits, wake: Arc<dyn Fn() + Send + Sync>) -> WatchStream {
        let id = self.with(|registry| registry.open(limits, wake));
        WatchStream::new(self.clone(), id)
    }

    /// Watchers in all.
    pub fn watchers(&self) -> u64 {
        self.shared.registry.lock().watchers() as u64
    }

    /// Streams in all.
    pub fn streams(&self) -> u64 {
        self.shared.registry.lock().streams.len() as u64
    }

    /// Watchers that read from history at the moment.
    pub fn slow_watchers(&self) -> u64 {
        self.shared.registry.lock().streams.values().map(|stream| stream.behind as u64).sum()
    }

    /// Events that wait for their streams to take them.
    pub fn pending_events(&self) -> u64 {
        self.shared.registry.lock().streams.values().map(|stream| stream.waiting() as u64).sum()
    }

    /// Whether anybody watches, so that events are worth making.
    pub(crate) fn is_watched(&self) -> bool {
        self.shared.registry.lock().watchers() > 0
    }

    /// Hands out everything up to `revision`. With `events` `None` nobody watched when the changes were made: whoever
    /// came since reads them from history.
    pub(crate) fn publish(&self, revision: i64, events: Option<&mut Vec<EventRecord>>) {
        self.with(|registry| registry.publish(revision, events));
    }

    /// Records that were broken can be read again.
    pub(crate) fn end_waits(&self) {
        self.with(Registry::end_waits);
    }

    /// The store was replaced by a snapshot: everybody goes on from history.
    pub(crate) fn reset(&self, revision: i64) {
        self.with(|registry| registry.reset(revision));
    }
}
