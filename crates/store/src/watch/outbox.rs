//! The hub's state for one client stream: its watchers, and the bounded queue of items that wait to be sent.
//!
//! A watcher's items leave the queue in the order in which they were added, and the events of a revision leave
//! together. When a watcher is cancelled or must read its events again, its queued items are discarded and never sent.
//! Discarding is lazy: each item carries its watcher's generation, and items of an outdated generation are skipped.

use super::budget::Budget;
use super::event::EventRecord;
use super::registry::{Stage, Watcher};
use super::revision_size::RevisionSize;
use super::steps::step;
use super::{StreamLimits, Wake};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

/// Limit on the bytes of events from history in one stream's queue. The limit can be low, because the hub reads more
/// history as soon as the client is ready.
///
/// Newly published events have a separate limit (`StreamLimits::queue_bytes_max`). That limit can be higher, because
/// all streams share one copy of each such event.
pub(super) const HISTORY_BYTES_MAX: usize = 128 << 10;
/// Limit on the bytes that one revision may add to a stream's queue, summed over the stream's watchers. A watcher gets
/// all of a revision or none of it, so a revision can overfill the queue. This constant bounds the excess.
///
/// The limit does not apply until the watchers together have as much as the whole revision. Otherwise a larger revision
/// could never be delivered, or would be read again for each watcher of a part of it.
const REVISION_BYTES_MAX: usize = 16 << 20;

/// A client keeps up only if it leaves less than this of the live events in its queue. So a longer queue lasts only for a burst, and
/// the memory of slow clients is bounded like that of clients that have stopped.
const BACKLOG_BYTES_MAX: usize = 1 << 20;

/// When a stream's queue becomes empty, its allocation shrinks to at most this many items.
const KEPT_ITEMS_MAX: usize = 64;

/// A message that is queued for a watcher.
pub(super) enum Item {
    /// A change, which was either read from history or published live.
    Event { event: Arc<EventRecord>, from_history: bool },
    /// The watcher has all events up to this revision.
    Progress(i64),
    /// The watcher has ended.
    End(End),
}

/// The reason why a watcher ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum End {
    /// The next revision that the watcher needs is compacted. The value is the compact revision.
    Compacted(i64),
    /// The next record that the watcher needs cannot be read.
    Unreadable,
}

pub(super) struct Queued {
    pub(super) watch_id: i64,
    /// The value of `Watcher::generation` when the item was queued. The hub discards a watcher's items by changing
    /// `Watcher::generation`, so `Stream::take` skips an item if the two values differ.
    pub(super) generation: u64,
    pub(super) item: Item,
}

impl Queued {
    /// Returns whether the item counts as history, and its bytes, given the item before or after it in the queue.
    ///
    /// The watchers of a stream get an event one after the other, and share its memory. So in a run of items with the same
    /// event, only one counts the event. It is the first when the run is queued, and the last when it is taken.
    fn charge(&self, neighbour: Option<&Self>) -> Option<(bool, usize)> {
        let Item::Event { event, from_history } = &self.item else { return None };
        let is_shared =
            matches!(neighbour, Some(Self { item: Item::Event { event: other, .. }, .. }) if Arc::ptr_eq(event, other));
        Some((*from_history, if is_shared { size_of::<Self>() } else { event.bytes() }))
    }
}

/// The bytes of the events in a queue.
#[derive(Debug, Default, PartialEq, Eq)]
struct Held {
    /// Bytes of events that were published live.
    live: usize,
    /// Bytes of events that were read from history.
    history: usize,
}

impl Held {
    /// Counts an item that is queued after `previous`.
    fn add(&mut self, queued: &Queued, previous: Option<&Queued>) {
        if let Some((from_history, bytes)) = queued.charge(previous) {
            *(if from_history { &mut self.history } else { &mut self.live }) += bytes;
        }
    }

    /// Stops counting an item that was taken before `next`.
    fn remove(&mut self, queued: &Queued, next: Option<&Queued>) {
        if let Some((from_history, bytes)) = queued.charge(next) {
            *(if from_history { &mut self.history } else { &mut self.live }) -= bytes;
        }
    }
}

/// The result of offering an event to a watcher.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum OfferResult {
    /// The event was queued.
    Queued,
    /// The watcher filters the event out, or starts at a later revision.
    Filtered,
    /// The watcher no longer exists, or is not at the `Stage` that the caller expected. For example, newly published
    /// events are only for synced watchers, so a watcher that has fallen behind gives this result.
    WrongStage,
    /// A limit was reached, so the event was not queued. Either the stream's queue is full, or the hub has handled too
    /// many events without releasing its lock (`Budget::reserve`). The watcher must later read history, starting at
    /// this event's revision.
    Full,
}

/// The revision whose events are being added to a stream's queue.
#[derive(Default)]
struct CurrentRevision {
    main: i64,
    /// Upper bound of the bytes that the revision adds to the queue, summed over this stream's watchers.
    reserved_bytes: usize,
}

/// One client stream.
pub(super) struct Stream {
    limits: StreamLimits,
    wake: Wake,
    pub(super) watchers: BTreeMap<i64, Watcher>,
    pub(super) queue: VecDeque<Queued>,
    /// Number of discarded items that are still in `queue`.
    discarded: usize,
    held: Held,
    revision: CurrentRevision,
    /// The value of [`Budget::now`] (the total bytes ever queued for all streams) when this client last kept up. If
    /// that total grows far beyond this value, the client has stopped reading, and the hub drops its queue.
    ///
    /// The client counts as keeping up:
    ///
    /// - when the stream takes items from the queue, and leaves less than [`BACKLOG_BYTES_MAX`];
    /// - when an event is added, and the queue is empty or begins with an event of the same revision.
    pub(super) moved_at: u64,
    /// Whether `wake` was called since the stream last took from the queue.
    woken: bool,
    /// Whether the client has sent a progress request that is not yet answered.
    pub(super) progress_asked: bool,
    next_id: i64,
    /// Number of watchers that are behind.
    pub(super) behind: usize,
    /// Number of watchers that wait for the repair of a corrupt record. They are included in `behind`.
    pub(super) stuck: usize,
    /// The watchers that wait for room in the queue, as (ticket number, watch id). The tickets keep them in order of
    /// arrival.
    pub(super) parked: BTreeSet<(u64, i64)>,
    /// Start revision and id of each watcher whose start revision was in the future when it was created.
    ahead: BTreeSet<(i64, i64)>,
}

impl Stream {
    pub(super) fn new(limits: StreamLimits, wake: Wake) -> Self {
        Self {
            limits,
            wake,
            watchers: BTreeMap::new(),
            queue: VecDeque::new(),
            discarded: 0,
            held: Held::default(),
            revision: CurrentRevision::default(),
            moved_at: 0,
            woken: false,
            progress_asked: false,
            next_id: 0,
            behind: 0,
            stuck: 0,
            parked: BTreeSet::new(),
            ahead: BTreeSet::new(),
        }
    }

    /// Adds the stream's wake callback to `woken`, unless the stream was already woken since it last took from the
    /// queue.
    pub(super) fn wake_once(&mut self, woken: &mut Vec<Wake>) {
        if !std::mem::replace(&mut self.woken, true) {
            woken.push(self.wake.clone());
        }
    }

    /// Returns an id that no watcher of this stream has.
    pub(super) fn free_id(&mut self) -> i64 {
        while self.watchers.contains_key(&self.next_id) {
            self.next_id += 1;
        }
        self.next_id += 1;
        self.next_id - 1
    }

    pub(super) fn is_full_of_watchers(&self) -> bool {
        self.watchers.len() >= self.limits.watchers_max
    }

    /// Adds a watcher. `published` is the hub's latest published revision.
    pub(super) fn add(&mut self, watcher: Watcher, published: i64) {
        let watch_id = watcher.spec.watch_id;
        if watcher.spec.start_revision > published {
            self.ahead.insert((watcher.spec.start_revision, watch_id));
        }
        self.watchers.insert(watch_id, watcher);
    }

    /// Removes a watcher and discards its queued items.
    pub(super) fn remove(&mut self, watch_id: i64) -> Option<Watcher> {
        let watcher = self.watchers.remove(&watch_id)?;
        self.ahead.remove(&(watcher.spec.start_revision, watch_id));
        self.discard(watcher.queued);
        Some(watcher)
    }

    /// Adds `items` to the count of discarded items in the queue. Once more than half of the queue is discarded,
    /// removes all those items in one pass. So the amortized cost per item is constant.
    pub(super) fn discard(&mut self, items: usize) {
        self.discarded += items;
        if self.discarded * 2 <= self.queue.len() {
            return;
        }

        let watchers = &self.watchers;
        self.queue.retain(|queued| {
            step();
            watchers.get(&queued.watch_id).is_some_and(|watcher| watcher.generation == queued.generation)
        });

        (self.discarded, self.held) = (0, Held::default());
        let mut previous = None;
        for queued in &self.queue {
            self.held.add(queued, previous.replace(queued));
        }
    }

    /// Returns the number of items that wait to be sent.
    pub(super) fn waiting(&self) -> usize {
        self.queue.len() - self.discarded
    }

    /// Returns whether any watcher has a start revision after `published`.
    pub(super) fn is_ahead(&self, published: i64) -> bool {
        self.ahead.last().is_some_and(|(start, _)| *start > published)
    }

    /// Returns whether the queue holds any items, including discarded ones.
    pub(super) fn has_more(&self) -> bool {
        !self.queue.is_empty()
    }

    /// Returns whether this stream has nothing left to deliver: its queue is empty and no watcher is behind.
    pub(super) fn is_settled(&self) -> bool {
        self.queue.is_empty() && self.behind == 0
    }

    /// Returns whether any watcher waits for its history to be read.
    pub(super) fn waits_for_history(&self) -> bool {
        self.behind > self.stuck + self.parked.len()
    }

    /// Returns how many more bytes of events from history the queue takes.
    pub(super) fn history_capacity(&self) -> usize {
        HISTORY_BYTES_MAX.saturating_sub(self.held.history)
    }

    /// Returns whether the queue has enough room for a read of history. With less than half of it free, most watchers
    /// would be parked again before they get an event.
    pub(super) fn has_history_capacity(&self) -> bool {
        self.history_capacity() >= HISTORY_BYTES_MAX / 2
    }

    /// Queues an event for a watcher, provided that the watcher is at `stage`. Limits are checked only at the watcher's
    /// first event of a revision, so a revision is never split.
    pub(super) fn offer(
        &mut self,
        watch_id: i64,
        event: &Arc<EventRecord>,
        revision: &RevisionSize<'_>,
        stage: Stage,
        budget: &mut Budget,
    ) -> OfferResult {
        let found = self.watchers.get_mut(&watch_id).filter(|watcher| watcher.stage == stage);
        let Some(watcher) = found else { return OfferResult::WrongStage };

        // Count events against `budget`, which limits how long the hub holds its lock. Count a whole revision at once,
        // at the watcher's first event in it.
        //
        // Do this before applying the watcher's filters, because an event that is filtered out also takes time.
        if watcher.visiting != event.main {
            let (events, _) = revision.within(&watcher.spec.range);
            if !budget.reserve(events) {
                return OfferResult::Full;
            }
            watcher.visiting = event.main;
        }

        let from_history = stage != Stage::Synced;
        let left_out = if event.deletion { watcher.spec.no_delete } else { watcher.spec.no_put };
        if left_out || event.main < watcher.first {
            return OfferResult::Filtered;
        }

        // This is the watcher's first event of the revision, so check the queue's limits now. If they allow this event,
        // the rest of the revision is queued without further checks.
        if watcher.admitted_revision != event.main {
            if self.revision.main != event.main || self.queue.is_empty() {
                self.revision = CurrentRevision { main: event.main, reserved_bytes: 0 };
            }
            let (_, bytes) = revision.within(&watcher.spec.range);
            let reserved = self.revision.reserved_bytes + bytes;
            let is_full = match from_history {
                true => self.held.history >= HISTORY_BYTES_MAX,
                false => self.held.live >= self.limits.queue_bytes_max,
            };
            let is_refused = match self.revision.reserved_bytes {
                0 => is_full,
                _ => reserved > revision.bytes && (is_full || reserved > REVISION_BYTES_MAX),
            };
            if is_refused {
                return OfferResult::Full;
            }
            self.revision.reserved_bytes = reserved;
            watcher.admitted_revision = event.main;
        }

        watcher.queued += 1;
        budget.note_queued(size_of::<Queued>() + event.note_queued());

        let is_same_revision = |item: &Item| matches!(item, Item::Event { event: old, .. } if old.main == event.main);
        if self.queue.front().is_none_or(|oldest| is_same_revision(&oldest.item)) {
            // The queue is empty or begins with this revision, so the client is keeping up. Without this update, one
            // huge revision could make the hub drop the queue (`Budget::is_stale`) before the client can read it.
            self.moved_at = budget.now();
        }

        let item = Item::Event { event: event.clone(), from_history };
        let queued = Queued { watch_id, generation: watcher.generation, item };
        self.held.add(&queued, self.queue.back());
        self.queue.push_back(queued);
        OfferResult::Queued
    }

    /// Appends an item to the queue without checking any limit.
    pub(super) fn put(&mut self, watch_id: i64, item: Item) {
        if let Some(watcher) = self.watchers.get_mut(&watch_id) {
            watcher.queued += 1;
            self.queue.push_back(Queued { watch_id, generation: watcher.generation, item });
        }
    }

    /// Takes whole revisions from the queue while they fit into `bytes_max`. A larger revision is taken alone.
    ///
    /// The limit bounds the memory of responses. While an event is queued, all streams share one copy of it. Once it is
    /// taken, each stream copies it into its own response.
    pub(super) fn take(&mut self, bytes_max: usize, budget: &Budget) -> Vec<Queued> {
        self.woken = false;
        let (mut taken, mut total) = (Vec::new(), 0);
        while !self.queue.is_empty() {
            let (items, bytes) = self.measure_front();
            total += bytes;
            if total > bytes_max && !taken.is_empty() {
                break;
            }

            for _ in 0..items {
                let queued = self.queue.pop_front().expect("counted above");
                self.held.remove(&queued, self.queue.front());
                match self.watchers.get_mut(&queued.watch_id).filter(|watcher| watcher.generation == queued.generation)
                {
                    Some(watcher) => {
                        watcher.queued -= 1;
                        watcher.active |= matches!(queued.item, Item::Event { .. });
                        taken.push(queued);
                    }
                    None => self.discarded -= 1,
                }
            }
        }

        if self.queue.is_empty() {
            debug_assert_eq!((self.discarded, &self.held), (0, &Held::default()), "counters of an empty queue");
            self.queue.shrink_to(KEPT_ITEMS_MAX);
        }
        if self.held.live < BACKLOG_BYTES_MAX {
            self.moved_at = budget.now();
        }
        taken
    }

    /// Returns the number of items at the front of the queue that must leave it together, and their bytes in responses.
    fn measure_front(&self) -> (usize, usize) {
        let (mut items, mut bytes, mut revision) = (0, 0, None);
        for queued in &self.queue {
            let Item::Event { event, .. } = &queued.item else { break };
            if *revision.get_or_insert(event.main) != event.main {
                break;
            }
            items += 1;
            if let Some(watcher) = self.watchers.get(&queued.watch_id).filter(|it| it.generation == queued.generation) {
                bytes += event.bytes() + if watcher.spec.prev_kv { event.previous_bytes as usize } else { 0 };
            }
        }
        (items.max(1), bytes)
    }

    /// Empties the queue, except for `Item::End` items. Returns the watchers that must read their dropped events again,
    /// as a map from watch id to the first dropped revision. Watchers that have ended are left out.
    pub(super) fn drop_events(&mut self) -> BTreeMap<i64, i64> {
        let mut lost = BTreeMap::new();
        for queued in std::mem::take(&mut self.queue) {
            let Some(watcher) = self.watchers.get_mut(&queued.watch_id) else { continue };
            if watcher.generation != queued.generation {
                continue;
            }
            if matches!(queued.item, Item::End(_)) {
                self.queue.push_back(queued);
                continue;
            }

            watcher.queued -= 1;
            if let Item::Event { event, .. } = &queued.item
                && watcher.stage != Stage::Ended
            {
                lost.entry(queued.watch_id).or_insert(event.main);
            }
        }

        (self.discarded, self.held) = (0, Held::default());
        lost
    }

    /// Returns the ids of the `count` watchers that have waited longest for room in the queue. Returns no ids if the
    /// queue still has no room for events from history.
    pub(super) fn unparked(&self, count: usize) -> Vec<i64> {
        if !self.has_history_capacity() {
            return Vec::new();
        }
        self.parked.iter().take(count).map(|(_, watch_id)| *watch_id).collect()
    }

    /// Records that a synced watcher has fallen behind. `revision` is the first revision that it did not get.
    pub(super) fn mark_behind(&mut self, watch_id: i64, revision: i64) {
        if let Some(watcher) = self.watchers.get_mut(&watch_id) {
            watcher.stage = Stage::FellBehind(revision.max(watcher.first));
            self.behind += 1;
        }
    }
}
