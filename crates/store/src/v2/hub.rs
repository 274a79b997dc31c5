//! The watchers of the v2 tree.
//!
//! Invariant: a watcher gets each matching event once and in order, starting at the index that it requested. A watcher that reads
//! too slowly is cancelled, so that it costs no more than [`STREAM_EVENTS_MAX`] events or [`STREAM_BYTES_MAX`]. All watchers
//! together keep only the history and the events of two sweeps ([`SWEEP_BYTES`]).

use super::SECURITY;
use super::event::Event;
use super::fault::{Code, Fault};
use super::node::Node;
use super::path::{ancestry, clean, is_below, is_hidden};
use super::tree::Tree;
use parking_lot::Mutex;
use std::collections::{BTreeMap, VecDeque};
use std::ops::Bound;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// The most watchers at one member.
pub const WATCHERS_MAX: usize = 65_536;
/// The most events that are queued for a slow stream, as in etcd. The events from the history at its start do not count.
pub const STREAM_EVENTS_MAX: usize = 100;
/// The most bytes of events that are queued for a slow stream. A single event may exceed this limit.
pub const STREAM_BYTES_MAX: usize = 1 << 20;
/// The bytes of events between two sweeps. A sweep ends the watchers that have left an event untaken since the sweep before.
pub const SWEEP_BYTES: usize = 32 << 20;

/// The parameters of a watch.
#[derive(Clone, Debug)]
pub struct WatchSpec {
    /// The full path, including the top-level directory such as `/1`.
    pub path: Vec<u8>,
    /// Whether the watch includes all nodes below the path.
    pub recursive: bool,
    /// Whether the watch continues after its first event.
    pub stream: bool,
    /// The first index to deliver, or 0 for future events only.
    pub since: u64,
}

/// Called from any thread when there may be something to take; must not block.
pub type Wake = Box<dyn Fn() + Send + Sync>;

struct Slot {
    recursive: bool,
    stream: bool,
    since: u64,
    /// The tree's index when the watcher began.
    began: u64,
    waiting: Mutex<Waiting>,
    wake: Wake,
}

#[derive(Default)]
struct Waiting {
    events: VecDeque<Arc<Event>>,
    bytes: usize,
    /// The index of the newest queued event.
    index: u64,
    is_ended: bool,
}

type Slots = BTreeMap<u64, Arc<Slot>>;

#[derive(Default)]
struct Registered {
    by_path: BTreeMap<Box<[u8]>, Slots>,
    /// Every watcher until it is dropped, since one that has ended may still hold events.
    all: Slots,
    count: usize,
    next_id: u64,
    /// The index of the last sweep, and the bytes of events since then.
    swept_index: u64,
    unswept_bytes: usize,
}

#[derive(Default)]
struct Shared {
    registered: Mutex<Registered>,
    /// The index at which users and roles changed last.
    accounts_index: AtomicU64,
}

/// All watchers of a member.
#[derive(Clone, Default)]
pub(crate) struct Hub(Arc<Shared>);

/// One watcher. Dropping it ends it.
pub struct Watcher {
    hub: Hub,
    path: Box<[u8]>,
    id: u64,
    slot: Arc<Slot>,
    /// The tree's index when it began.
    pub index: u64,
}

/// The result of polling a watcher.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum WatchPoll {
    /// An event.
    Event(Arc<Event>),
    /// No event is queued. Wait for the [`Wake`] callback.
    Nothing,
    /// The watch has ended.
    End,
}

impl Watcher {
    /// The next event.
    pub fn take(&self) -> WatchPoll {
        let mut waiting = self.slot.waiting.lock();
        match waiting.events.pop_front() {
            Some(event) => {
                waiting.bytes -= event.bytes();
                WatchPoll::Event(event)
            }
            None if waiting.is_ended => WatchPoll::End,
            None => WatchPoll::Nothing,
        }
    }
}

impl Drop for Watcher {
    fn drop(&mut self) {
        self.hub.0.registered.lock().remove(&self.path, self.id);
    }
}

impl Slot {
    /// Queues an event. Returns whether the watcher stays registered.
    fn put(&self, event: &Arc<Event>) -> bool {
        let mut waiting = self.waiting.lock();
        if waiting.is_ended {
            return false;
        }
        if event.index() < self.since || event.index() <= waiting.index {
            return true;
        }
        let bytes = event.bytes();
        let is_full = waiting.events.len() >= STREAM_EVENTS_MAX || waiting.bytes + bytes > STREAM_BYTES_MAX;
        if is_full && !waiting.events.is_empty() {
            waiting.is_ended = true;
        } else {
            waiting.events.push_back(event.clone());
            waiting.bytes += bytes;
            waiting.index = event.index();
            waiting.is_ended |= !self.stream;
        }
        let stays = !waiting.is_ended;
        drop(waiting);
        (self.wake)();
        stays
    }

    /// Ends the watcher and drops its events, if the oldest has waited since before `index`.
    fn end_if_behind(&self, index: u64) {
        let mut waiting = self.waiting.lock();
        if waiting.events.front().is_some_and(|oldest| oldest.index().max(self.began) < index) {
            (waiting.events, waiting.bytes, waiting.is_ended) = (VecDeque::new(), 0, true);
        }
    }
}

impl Registered {
    fn sweep_if_due(&mut self, event: &Event) {
        self.unswept_bytes += event.bytes();
        if self.unswept_bytes >= SWEEP_BYTES {
            self.all.values().for_each(|slot| slot.end_if_behind(self.swept_index));
            (self.swept_index, self.unswept_bytes) = (event.index(), 0);
        }
    }

    fn remove(&mut self, path: &[u8], id: u64) {
        self.all.remove(&id);
        if let Some(slots) = self.by_path.get_mut(path)
            && slots.remove(&id).is_some()
        {
            self.count -= 1;
            if slots.is_empty() {
                self.by_path.remove(path);
            }
        }
    }

    fn put(&mut self, path: &[u8], event: &Arc<Event>, wants: impl Fn(&Slot) -> bool) {
        let Some(slots) = self.by_path.get_mut(path) else {
            return;
        };
        let before = slots.len();
        slots.retain(|_, slot| !wants(slot) || slot.put(event));
        self.count -= before - slots.len();
        if slots.is_empty() {
            self.by_path.remove(path);
        }
    }
}

impl Hub {
    /// Watchers that wait.
    pub(crate) fn watchers(&self) -> u64 {
        self.0.registered.lock().count as u64
    }

    /// Returns the index of the last change of users or roles that this member has seen since it started. A request that was
    /// authorized before that index must be authorized again.
    pub(crate) fn accounts_index(&self) -> u64 {
        self.0.accounts_index.load(Ordering::Acquire)
    }

    /// Starts a watch. The tree must not change during the call.
    pub(crate) fn watch(&self, tree: &Tree, spec: &WatchSpec, wake: Wake) -> Result<Watcher, Fault> {
        let index = tree.index();
        let path = clean(&spec.path);
        let since = if spec.since == 0 { index + 1 } else { spec.since };
        let mut waiting = Waiting::default();
        let past = tree.history().scan(&path, spec.recursive, since, index)?;
        for event in past.take(if spec.stream { usize::MAX } else { 1 }) {
            waiting.bytes += event.bytes();
            waiting.index = event.index();
            waiting.events.push_back(event.clone());
        }
        waiting.is_ended = !spec.stream && !waiting.events.is_empty();
        let is_over = waiting.is_ended;
        let (recursive, stream) = (spec.recursive, spec.stream);
        let slot = Arc::new(Slot { recursive, stream, since, began: index, waiting: Mutex::new(waiting), wake });
        let path: Box<[u8]> = path.into();
        let mut registered = self.0.registered.lock();
        registered.next_id += 1;
        let id = registered.next_id;
        if !is_over {
            if registered.count >= WATCHERS_MAX {
                return Err(Fault { code: Code::TooManyWatchers, cause: b"too many watchers".to_vec(), index });
            }
            registered.count += 1;
            registered.by_path.entry(path.clone()).or_default().insert(id, slot.clone());
        }
        registered.all.insert(id, slot.clone());
        drop(registered);
        Ok(Watcher { hub: self.clone(), path, id, slot, index })
    }

    /// Delivers an event to the watchers of its path, to recursive watchers above it, and to watchers of nodes within
    /// `removed`.
    pub(super) fn notify(&self, event: &Arc<Event>, removed: Option<&Node>) {
        if is_below(&event.node.path, SECURITY) {
            // Store the index before any watcher gets a later event.
            self.0.accounts_index.store(event.index(), Ordering::Release);
        }
        let mut registered = self.0.registered.lock();
        registered.sweep_if_due(event);
        if registered.count == 0 {
            return;
        }
        let own = &event.node.path[..];
        if event.action.removes()
            && let Some(removed) = removed.filter(|node| node.is_directory())
        {
            let below = [own, b"/"].concat();
            let range = (Bound::Included(&below[..]), Bound::Unbounded);
            let gone: Vec<Box<[u8]>> = registered
                .by_path
                .range::<[u8], _>(range)
                .map(|(path, _)| path)
                .take_while(|path| path.starts_with(&below))
                .filter(|path| removed.holds(&path[own.len()..]))
                .cloned()
                .collect();
            for path in gone {
                registered.put(&path, event, |_| true);
            }
        }
        for path in ancestry(own) {
            if path == own {
                registered.put(path, event, |_| true);
            } else if !is_hidden(path, own) {
                registered.put(path, event, |slot| slot.recursive);
            }
        }
    }

    /// Ends all watchers after a snapshot has replaced the tree. The events in between are unknown, so clients must watch
    /// again.
    pub(crate) fn end_all(&self) {
        let ended = {
            let mut registered = self.0.registered.lock();
            registered.count = 0;
            std::mem::take(&mut registered.by_path)
        };
        for slot in ended.into_values().flat_map(Slots::into_values) {
            slot.waiting.lock().is_ended = true;
            (slot.wake)();
        }
    }
}
