//! One client stream: its watchers, and what waits to be sent to it.
//!
//! Owns the bounds of what waits. Invariants: everything for one watcher leaves in the order in which it was put in, whole revisions
//! together; what was put in for a watcher that was cancelled, or that reads it once more, never leaves.

use super::budget::{Budget, RevisionSize};
use super::event::EventRecord;
use super::registry::{Stage, Watcher};
use super::steps::step;
use super::{StreamLimits, Wake};
use crate::range::RangeEnd;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

/// Events read from history that wait for their client, bytes. There are few, since they are read again at any time, while what happens
/// at the moment is shared by all who wait for it.
pub(super) const HISTORY_BYTES_MAX: usize = 128 << 10;
/// What the watchers of one stream take beyond its bound of a revision that had begun when the bound was reached, bytes; one watcher
/// gets it whole in any case.
const REVISION_BYTES_MAX: usize = 16 << 20;

/// Room that an empty queue keeps, in items.
const KEPT_ITEMS_MAX: usize = 64;

/// Something for a watcher.
pub(super) enum Item {
    /// A change; the flag says whether it was read from history.
    Event(Arc<EventRecord>, bool),
    /// It has everything up to this revision.
    Progress(i64),
    /// It ended.
    End(End),
}

/// Why a watcher ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum End {
    /// What it needs next is compacted up to here.
    Compacted(i64),
    /// What it needs next cannot be read.
    Broken,
}

pub(super) struct Queued {
    pub(super) watch_id: i64,
    /// Of the watcher when this was put in.
    life: u64,
    pub(super) item: Item,
}

/// What came of an event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Given {
    Taken,
    /// The watcher left it out.
    Unwanted,
    /// The watcher ended, or gets its events in another way.
    Elsewhere,
    /// There is no room until something is taken: the watcher has to read from this revision on.
    Full,
}

/// One client stream.
pub(super) struct Stream {
    limits: StreamLimits,
    wake: Wake,
    pub(super) watchers: BTreeMap<i64, Watcher>,
    queue: VecDeque<Queued>,
    /// Items of the queue that will never leave it.
    void: usize,
    /// Bytes of events that were put in as they happened.
    live_bytes: usize,
    /// Bytes of events that were read from history.
    history_bytes: usize,
    /// The revision that is being given, and what its takers may get of it, bytes.
    revision: (i64, usize),
    /// When the queue was last taken from, or got a new revision while it was empty, by [`Budget::now`].
    pub(super) moved_at: u64,
    /// Whether `wake` was called since the queue was last taken from.
    woken: bool,
    pub(super) progress_asked: bool,
    next_id: i64,
    /// Watchers that are behind, and those of them that wait for a broken record.
    pub(super) behind: usize,
    pub(super) stuck: usize,
    /// Watchers that wait for room, by the turn in which they came.
    pub(super) parked: BTreeSet<(u64, i64)>,
    /// Start revisions that were not reached when their watchers were made.
    ahead: BTreeSet<(i64, i64)>,
}

impl Stream {
    pub(super) fn new(limits: StreamLimits, wake: Wake) -> Self {
        Self {
            limits,
            wake,
            watchers: BTreeMap::new(),
            queue: VecDeque::new(),
            void: 0,
            live_bytes: 0,
            history_bytes: 0,
            revision: (0, 0),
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

    /// Notes the wake to call, unless it was called already.
    pub(super) fn wake_once(&mut self, woken: &mut Vec<Wake>) {
        if !std::mem::replace(&mut self.woken, true) {
            woken.push(self.wake.clone());
        }
    }

    /// An id that no watcher has.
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

    /// Takes a watcher in; `published`: what was handed out so far.
    pub(super) fn add(&mut self, watcher: Watcher, published: i64) {
        let watch_id = watcher.spec.watch_id;
        if watcher.spec.start_revision > published {
            self.ahead.insert((watcher.spec.start_revision, watch_id));
        }
        self.watchers.insert(watch_id, watcher);
    }

    /// Lets go of a watcher and of all that waits for it.
    pub(super) fn remove(&mut self, watch_id: i64) -> Option<Watcher> {
        let watcher = self.watchers.remove(&watch_id)?;
        self.ahead.remove(&(watcher.spec.start_revision, watch_id));
        self.give_up(watcher.queued);
        Some(watcher)
    }

    /// So many items of the queue became void. They are removed when they are the larger part of it: each costs its share once.
    pub(super) fn give_up(&mut self, items: usize) {
        self.void += items;
        if self.void * 2 <= self.queue.len() {
            return;
        }
        let watchers = &self.watchers;
        let (mut live_bytes, mut history_bytes) = (0, 0);
        self.queue.retain(|queued| {
            step();
            let stays = watchers.get(&queued.watch_id).is_some_and(|watcher| watcher.life == queued.life);
            match &queued.item {
                Item::Event(event, true) if stays => history_bytes += event.bytes(),
                Item::Event(event, false) if stays => live_bytes += event.bytes(),
                _ => {}
            }
            stays
        });
        (self.void, self.live_bytes, self.history_bytes) = (0, live_bytes, history_bytes);
    }

    /// Items that wait.
    pub(super) fn waiting(&self) -> usize {
        self.queue.len() - self.void
    }

    /// Whether some watcher was asked to begin at a revision that has not happened.
    pub(super) fn is_ahead(&self, published: i64) -> bool {
        self.ahead.last().is_some_and(|(start, _)| *start > published)
    }

    /// Whether there is more to take.
    pub(super) fn has_more(&self) -> bool {
        !self.queue.is_empty()
    }

    /// Whether everything that happened has left.
    pub(super) fn is_settled(&self) -> bool {
        self.queue.is_empty() && self.behind == 0
    }

    /// Whether more may be read from history for this stream.
    pub(super) fn has_room_for_history(&self) -> bool {
        self.history_bytes < HISTORY_BYTES_MAX
    }

    /// Puts an event in for a watcher that is at `stage`.
    pub(super) fn give(
        &mut self,
        watch_id: i64,
        event: &Arc<EventRecord>,
        revision: RevisionSize,
        stage: Stage,
        budget: &mut Budget,
    ) -> Given {
        let found = self.watchers.get_mut(&watch_id).filter(|watcher| watcher.stage == stage);
        let Some(watcher) = found else { return Given::Elsewhere };

        // A watcher that leaves an event out costs a visit all the same.
        if watcher.visiting != event.main {
            let is_single = matches!(watcher.spec.range.end, RangeEnd::Single);
            if !budget.promise(if is_single { 1 } else { revision.events }) {
                return Given::Full;
            }
            watcher.visiting = event.main;
        }

        let from_history = stage != Stage::InStep;
        let left_out = if event.deletion { watcher.spec.no_delete } else { watcher.spec.no_put };
        if left_out || event.main < watcher.first {
            return Given::Unwanted;
        }
        if watcher.taking != event.main {
            if self.revision.0 != event.main || self.queue.is_empty() {
                self.revision = (event.main, 0);
            }
            let promised = self.revision.1 + revision.bytes;
            let is_full = match from_history {
                true => self.history_bytes >= HISTORY_BYTES_MAX,
                false => self.live_bytes >= self.limits.queue_bytes_max,
            };
            if is_full || (self.revision.1 > 0 && promised > REVISION_BYTES_MAX) {
                return Given::Full;
            }
            self.revision.1 = promised;
            watcher.taking = event.main;
        }
        let bytes = if from_history { &mut self.history_bytes } else { &mut self.live_bytes };
        *bytes += event.bytes();
        watcher.queued += 1;
        budget.note_queued(size_of::<Queued>() + event.note_queued());
        if self.queue.front().is_none_or(|oldest| matches!(&oldest.item, Item::Event(old, _) if old.main == event.main))
        {
            // A stream cannot take a revision before all of it is there.
            self.moved_at = budget.now();
        }

        let item = Item::Event(event.clone(), from_history);
        self.queue.push_back(Queued { watch_id, life: watcher.life, item });
        Given::Taken
    }

    /// Puts something in behind all that waits.
    pub(super) fn put(&mut self, watch_id: i64, item: Item) {
        if let Some(watcher) = self.watchers.get_mut(&watch_id) {
            watcher.queued += 1;
            self.queue.push_back(Queued { watch_id, life: watcher.life, item });
        }
    }

    /// Takes items out until `bytes_max` are reached, but whole revisions. What stays is shared by all streams that wait for it; what
    /// is taken becomes each one's own.
    pub(super) fn take(&mut self, bytes_max: usize) -> Vec<Queued> {
        self.woken = false;
        let (mut taken, mut bytes, mut revision) = (Vec::new(), 0, None);
        while let Some(next) = self.queue.front() {
            if bytes >= bytes_max
                && !matches!(&next.item, Item::Event(event, _) if revision.is_none_or(|main| main == event.main))
                && !taken.is_empty()
            {
                break;
            }
            let queued = self.queue.pop_front().expect("looked at above");
            if let Item::Event(event, from_history) = &queued.item {
                let held = if *from_history { &mut self.history_bytes } else { &mut self.live_bytes };
                *held -= event.bytes();
            }
            match self.watchers.get_mut(&queued.watch_id).filter(|watcher| watcher.life == queued.life) {
                Some(watcher) => {
                    watcher.queued -= 1;
                    if let Item::Event(event, _) = &queued.item {
                        watcher.active = true;
                        bytes += event.bytes() + if watcher.spec.prev_kv { event.previous_bytes as usize } else { 0 };
                        revision = Some(event.main);
                    }
                    taken.push(queued);
                }
                None => self.void -= 1,
            }
        }
        if self.queue.is_empty() {
            self.queue.shrink_to(KEPT_ITEMS_MAX);
        }
        taken
    }

    /// Drops the events that wait. Returns the watchers that go on, each with the first revision that it lost.
    pub(super) fn drop_events(&mut self) -> BTreeMap<i64, i64> {
        let mut lost = BTreeMap::new();
        for queued in std::mem::take(&mut self.queue) {
            let Some(watcher) = self.watchers.get_mut(&queued.watch_id) else { continue };
            if watcher.life != queued.life {
                continue;
            }
            if matches!(queued.item, Item::End(_)) {
                self.queue.push_back(queued);
                continue;
            }

            watcher.queued -= 1;
            if let Item::Event(event, _) = &queued.item
                && watcher.stage != Stage::Ended
            {
                lost.entry(queued.watch_id).or_insert(event.main);
            }
        }
        (self.void, self.live_bytes, self.history_bytes) = (0, 0, 0);
        lost
    }

    /// The next watchers for whom there is room again.
    pub(super) fn unparked(&self, count: usize) -> Vec<i64> {
        if !self.has_room_for_history() {
            return Vec::new();
        }
        self.parked.iter().take(count).map(|(_, watch_id)| *watch_id).collect()
    }

    /// A watcher in step falls behind, at a revision that it did not get.
    pub(super) fn fall(&mut self, watch_id: i64, revision: i64) {
        if let Some(watcher) = self.watchers.get_mut(&watch_id) {
            watcher.stage = Stage::Fallen(revision.max(watcher.first));
            self.behind += 1;
        }
    }
}
