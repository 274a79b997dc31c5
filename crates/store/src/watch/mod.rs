//! The watch hub delivers every change to every watcher of its key: exactly once, in revision order, and with all
//! events of a transaction together.
//!
//! A watcher is either *synced* (`Stage::Synced`) or *behind* (etcd says unsynced). For a synced watcher, the hub puts
//! each event into the queue of the watcher's stream as the change is applied. A watcher that is behind needs the
//! history from some revision on, which `catch_up` reads from the revision log for many watchers at once.
//!
//! A watcher with a start revision in the past begins behind. A watcher also falls behind when its stream's queue is
//! full, so a slow client costs a bounded queue and does not delay other clients. A watcher is synced again once it has
//! been given all the history that it missed.
//!
//! The central invariant is that a synced watcher misses nothing: each of its events up to revision
//! `Registry::published` has been delivered or is in its stream's queue.

mod budget;
mod catch_up;
#[cfg(test)]
mod catch_up_tests;
mod event;
mod history;
mod history_cache;
mod interests;
mod lag;
mod large;
mod lists;
mod outbox;
mod range_tree;
mod registry;
mod revision_size;
mod steps;
mod stream;
#[cfg(test)]
mod tests;

pub(crate) use event::EventRecord;

use crate::kv::range::KeyRange;
use crate::mvcc::state::Core;
use bytes::Bytes;
use history_cache::HistoryCache;
pub use large::{LargeEvents, MemoryUse, Portion};
use parking_lot::Mutex;
use registry::Registry;
use std::sync::{Arc, Weak};
pub use stream::WatchStream;

/// A callback that notifies a stream's task or the history reader's thread that it has work to do.
type Wake = Arc<dyn Fn() + Send + Sync>;

/// Distributes the store's changes to the watchers that have registered here. It is cheap to clone.
#[derive(Clone)]
pub struct WatchHub {
    core: Arc<Core>,
    shared: Arc<Shared>,
}

struct Shared {
    registry: Mutex<Registry>,
    /// Cache of recently read history. `WatchHub::work` holds this lock throughout, so only one thread at a time reads
    /// history for watchers.
    working: Mutex<HistoryCache>,
    /// This cache exists only while large events are being sent.
    event_cache: Mutex<Weak<Mutex<large::EventCache>>>,
}

/// The limits of one watch stream.
#[derive(Clone, Copy, Debug)]
pub struct StreamLimits {
    /// Limit on the bytes of newly published events in the stream's queue. At the limit, the stream's watchers fall
    /// behind. They get the missed events from history when the client reads again. The queue may exceed the limit to
    /// complete a revision.
    pub queue_bytes_max: usize,
    /// Maximum number of watchers on the stream.
    pub watchers_max: usize,
}

/// The parameters with which a client creates a watcher.
#[derive(Clone, Debug)]
pub struct WatchSpec {
    /// The watcher's id within its stream. A client may choose a positive id, or pass 0 to let the stream assign an
    /// unused one. As in etcd, the stream counts from 0, so an assigned id can itself be 0.
    pub watch_id: i64,
    /// The keys to watch.
    pub range: KeyRange,
    /// The first revision to deliver. 0 means only changes after the watcher's creation.
    pub start_revision: i64,
    /// Whether puts are filtered out.
    pub no_put: bool,
    /// Whether deletions are filtered out.
    pub no_delete: bool,
    /// Whether each event includes the key's previous value.
    pub prev_kv: bool,
    /// Whether the watcher gets an empty response with the current revision after an interval without events.
    pub progress_notify: bool,
}

/// The reason why a watcher could not be created.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WatchRefused {
    /// The id is in use on this stream.
    DuplicateId,
    /// The key range is empty, so no key can ever match it.
    EmptyRange,
    /// The start revision is negative, which etcd reports as compacted. A positive start revision below the compact
    /// revision is not refused: as in etcd, the watcher is created and then ends with [`Delivery::Compacted`].
    Compacted,
    /// The stream already has the maximum number of watchers.
    TooMany,
}

/// A message for the client. Deliveries must be sent in the order in which the stream returns them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Delivery {
    /// Events of one watcher: one whole revision, or several while the watcher catches up.
    Events {
        /// The watcher.
        watch_id: i64,
        /// The revision for the response header. After this response, the watcher has all its events up to this
        /// revision. It is at least the revision of the last event in `events`.
        revision: i64,
        /// Encoded `mvccpb.Event`s.
        events: Vec<Bytes>,
    },
    /// Every watcher of the stream has all events up to this revision. This is the reply to a progress request, and is
    /// sent with watch id -1.
    Progress {
        /// The revision.
        revision: i64,
    },
    /// One watcher has all events up to this revision (`progress_notify`).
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
    Unreadable {
        /// The watcher.
        watch_id: i64,
    },
}

/// A handle with which a background thread reads history for the watchers that are behind. It holds only weak
/// references, so it does not keep the store open.
pub struct HistoryReader {
    core: Weak<Core>,
    shared: Weak<Shared>,
}

impl HistoryReader {
    /// Reads a bounded amount of history and queues it for the watchers that are behind. Returns whether there may be
    /// more to do.
    pub fn work(&self) -> bool {
        let hub = self.core.upgrade().zip(self.shared.upgrade());
        hub.is_some_and(|(core, shared)| WatchHub { core, shared }.work())
    }
}

impl WatchHub {
    pub(crate) fn new(core: Arc<Core>, revision: i64) -> Self {
        let shared = Shared {
            registry: Mutex::new(Registry::new(revision)),
            working: Mutex::default(),
            event_cache: Mutex::default(),
        };
        Self { core, shared: Arc::new(shared) }
    }

    /// Lets a dedicated thread read history for the watchers that are behind. That thread must run
    /// [`HistoryReader::work`] on the returned handle. The hub invokes `call`, from any thread, when there is work;
    /// `call` must not block. If `keep` is never called, each stream reads its own history when it is asked for events.
    pub fn keep(&self, call: Arc<dyn Fn() + Send + Sync>) -> HistoryReader {
        self.shared.registry.lock().history_reader = Some(call);
        HistoryReader { core: Arc::downgrade(&self.core), shared: Arc::downgrade(&self.shared) }
    }

    /// Runs `work` under the registry's lock, then calls the wake callbacks that `work` collected. They run after the
    /// lock is released, because a callback may take another lock.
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

    /// Opens a stream. The hub calls `wake`, from any thread, when [`WatchStream::next`] may have something to return.
    /// `wake` must not block.
    pub fn open_stream(&self, limits: StreamLimits, wake: Arc<dyn Fn() + Send + Sync>) -> WatchStream {
        let id = self.with(|registry| registry.open(limits, wake));
        WatchStream::new(self.clone(), id)
    }

    /// Returns the total number of watchers.
    pub fn watchers(&self) -> u64 {
        self.shared.registry.lock().watchers() as u64
    }

    /// Returns the number of open streams.
    pub fn streams(&self) -> u64 {
        self.shared.registry.lock().streams.len() as u64
    }

    /// Returns the number of watchers that are behind.
    pub fn slow_watchers(&self) -> u64 {
        self.shared.registry.lock().streams.values().map(|stream| stream.behind as u64).sum()
    }

    /// Returns the number of items that wait in the queues of all streams: events, progress notifications, and notices
    /// that a watcher has ended.
    pub fn pending_events(&self) -> u64 {
        self.shared.registry.lock().streams.values().map(|stream| stream.waiting() as u64).sum()
    }

    /// Returns whether any watcher exists. If none does, the caller need not build events.
    pub(crate) fn is_watched(&self) -> bool {
        self.shared.registry.lock().watchers() > 0
    }

    /// Publishes all changes up to `revision`. `events` is `None` if they were not collected, for example because no
    /// watcher existed when the changes were applied. Watchers then read the changes from history.
    pub(crate) fn publish(&self, revision: i64, events: Option<&mut Vec<EventRecord>>) {
        self.with(|registry| registry.publish(revision, events));
    }

    /// Resumes the watchers that wait for the repair of corrupt records. Call it when the records can be read again.
    pub(crate) fn resume_after_repair(&self) {
        self.with(Registry::resume_after_repair);
    }

    /// Notifies the hub that a snapshot at `revision` replaced the store. Watchers read the changes that they missed
    /// from history.
    pub(crate) fn reset(&self, revision: i64) {
        self.with(|registry| registry.reset(revision));
    }
}
