//! The registry of all streams and watchers. It publishes events and moves watchers between stages. `Stage` describes
//! each stage, such as *synced* or *parked*.
//!
//! Everything here runs under the hub's single lock, so frequent operations must be short:
//!
//! - Work on many watchers is done in batches of [`BATCH`]. Only rare operations, such as handling a snapshot or a
//!   repair, visit all watchers at once.
//! - The cost of publishing is proportional to the events that watchers get.
//! - History is read outside the lock, in [`super::catch_up`].

use super::budget::Budget;
use super::catch_up::SharedScan;
use super::event::EventRecord;
use super::interests::Address;
use super::lists::Lists;
pub(super) use super::lists::Stage;
use super::outbox::{End, Item, OfferResult, Stream};
use super::revision_size::RevisionSize;
use super::{StreamLimits, Wake, WatchRefused, WatchSpec};
use crate::kv::range::RangeEnd;
use crate::meta::timeline::is_of_lost_timeline;
use std::collections::BTreeMap;
use std::sync::Arc;

/// Maximum number of watchers that a bulk operation processes before it releases the hub's lock. A batch takes at most
/// about a millisecond.
pub(super) const BATCH: usize = 1_024;
/// A watcher is *far* behind if it lags by at least this many revisions. Such a watcher usually waits for a shared scan
/// of the log (`Stage::Far`). Other watchers that are behind get their history in order of arrival (`Stage::Near`).
const NEAR_REVISIONS: i64 = 4_096;
/// Maximum number of suspended watchers (`Stage::Parked`) that resume each time their stream takes items from its
/// queue.
const UNPARKED_MAX: usize = 256;

/// Limit on wasted work in one call of `publish`. A watcher that has fallen behind, or whose stream is closed, stays in
/// `Lists::synced` until `Registry::sweep` removes it. Until then, `publish` visits it for each matching event, to no
/// effect. After this many such visits, `publish` removes these watchers itself.
const WASTED_VISITS_MAX: usize = 1 << 20;

/// One watcher.
pub(super) struct Watcher {
    pub(super) spec: WatchSpec,
    /// A unique number that is copied into each item queued for this watcher. The stream sends an item only if the two
    /// numbers still match. So the hub can discard the watcher's items by changing this number. The check also skips
    /// the items of an earlier watcher with the same id.
    pub(super) generation: u64,
    pub(super) stage: Stage,
    /// The value of `Registry::published` when the watcher was created.
    pub(super) created_at: i64,
    /// The first revision that the watcher needs. Older events are skipped.
    pub(super) first: i64,
    /// The revision of the last event that was queued for this watcher. Further events of that revision are queued even
    /// if the stream's queue is full, so that a revision is never split.
    pub(super) admitted_revision: i64,
    /// The revision of the last event that `Stream::offer` examined for this watcher, or 0 after a change of stage.
    /// `offer` uses it to recognize the first event of each revision.
    pub(super) visiting: i64,
    /// Number of items in the stream's queue for this watcher.
    pub(super) queued: usize,
    /// The value of `Registry::published` when the watcher last caught up. Once its queued items are sent, the watcher
    /// has all events up to this revision, even if its last event is older.
    pub(super) reached: i64,
    /// Whether an event was sent to the watcher since the last `Registry::interval_passed`. If so, the watcher needs no
    /// periodic progress notification.
    pub(super) active: bool,
}

/// A closed stream and those of its watchers that `Registry::sweep` has yet to remove from `Registry::lists`.
struct ClosedStream {
    stream: u64,
    watchers: BTreeMap<i64, Watcher>,
}

/// All streams and watchers.
#[derive(Default)]
pub(super) struct Registry {
    /// The revision up to which all events have been published.
    pub(super) published: i64,
    pub(super) streams: BTreeMap<u64, Stream>,
    pub(super) lists: Lists,
    /// Watchers that have just fallen behind (`Stage::FellBehind`). `sweep` later schedules a read of history for each. It
    /// checks the watcher's stage again, because the stage may have changed since the entry was added.
    fallen: Vec<Address>,
    /// Closed streams whose watchers are still in `lists`. `sweep` removes them in batches.
    closed: Vec<ClosedStream>,
    /// Ids of streams whose clients have stopped reading (see `Budget::is_stale`). `sweep` drops their queued events to
    /// free memory.
    stale: Vec<u64>,
    pub(super) budget: Budget,
    watchers: usize,
    next_stream: u64,
    next_generation: u64,
    next_ticket: u64,
    /// The number of turns that the near queue has had.
    pub(super) near_reads: u64,
    pub(super) shared_scan: SharedScan,
    /// The callback that wakes the background thread that reads history for watchers that are behind. It is `None` if
    /// there is no such thread. Each stream then reads its own history.
    pub(super) history_reader: Option<Wake>,
    /// Whether `history_reader` was called since `WatchHub::work` last began. Further wake-ups are then skipped.
    pub(super) is_history_reader_woken: bool,
    /// Wake callbacks to call after the lock is released.
    pub(super) woken: Vec<Wake>,
}

/// Calls `each` with every event and the size of the event's revision.
pub(super) fn for_each_revision(
    events: &[Arc<EventRecord>],
    mut each: impl FnMut(&Arc<EventRecord>, &RevisionSize<'_>),
) {
    for revision in events.chunk_by(|left, right| left.main == right.main) {
        let size = RevisionSize::of(revision);
        revision.iter().for_each(|event| each(event, &size));
    }
}

impl Registry {
    pub(super) fn new(revision: i64) -> Self {
        Self { published: revision, next_stream: 1, next_generation: 1, ..Self::default() }
    }

    /// Returns the watcher at an address, or `None` if it was removed or its stream is closed.
    pub(super) fn watcher(&self, address: Address) -> Option<&Watcher> {
        self.streams.get(&address.stream)?.watchers.get(&address.watch_id)
    }

    pub(super) fn stage_of(&self, address: Address) -> Option<Stage> {
        self.watcher(address).map(|watcher| watcher.stage)
    }

    pub(super) fn watchers(&self) -> usize {
        self.watchers
    }

    pub(super) fn open(&mut self, limits: StreamLimits, wake: Wake) -> u64 {
        let id = self.next_stream;
        self.next_stream += 1;
        self.streams.insert(id, Stream::new(limits, wake));
        id
    }

    /// Closes a stream. Its watchers stay in `self.lists` until [`Self::sweep`] removes them, in batches.
    pub(super) fn close(&mut self, stream: u64) {
        if let Some(closed) = self.streams.remove(&stream)
            && !closed.watchers.is_empty()
        {
            self.watchers -= closed.watchers.len();
            self.closed.push(ClosedStream { stream, watchers: closed.watchers });
            self.wake_history_reader(stream);
        }
    }

    /// Wakes the thread that reads history for watchers that are behind. If the hub has no such thread, wakes `stream`
    /// instead, which then reads the history itself in `WatchStream::next`.
    fn wake_history_reader(&mut self, stream: u64) {
        if self.history_reader.is_some() {
            self.wake_history_thread();
        } else if let Some(stream) = self.streams.get_mut(&stream) {
            stream.wake_once(&mut self.woken);
        }
    }

    /// Wakes the thread that reads history, if the hub has one.
    fn wake_history_thread(&mut self) {
        if let Some(history_reader) = &self.history_reader
            && !std::mem::replace(&mut self.is_history_reader_woken, true)
        {
            self.woken.push(history_reader.clone());
        }
    }

    /// Creates a watcher. Returns its id and the hub's current revision (`published`).
    pub(super) fn create(&mut self, stream_id: u64, mut spec: WatchSpec) -> Result<(i64, i64), WatchRefused> {
        let published = self.published;
        let Some(stream) = self.streams.get_mut(&stream_id) else {
            return Err(WatchRefused::TooMany);
        };
        if spec.range.is_empty() {
            return Err(WatchRefused::EmptyRange);
        }
        if spec.start_revision < 0 {
            return Err(WatchRefused::Compacted);
        }
        if spec.watch_id == 0 {
            spec.watch_id = stream.free_id();
        } else if stream.watchers.contains_key(&spec.watch_id) {
            return Err(WatchRefused::DuplicateId);
        }
        if stream.is_full_of_watchers() {
            return Err(WatchRefused::TooMany);
        }

        let first = if spec.start_revision == 0 { published + 1 } else { spec.start_revision };
        let address = Address { stream: stream_id, watch_id: spec.watch_id };
        let generation = self.next_generation;
        self.next_generation += 1;
        // The watcher gets its real stage below, from `set_stage`. Until then `Ended` is a placeholder, because a
        // watcher at that stage is in none of the hub's lists.
        let stage = Stage::Ended;
        let watcher = Watcher {
            spec,
            generation,
            stage,
            created_at: published,
            first,
            admitted_revision: 0,
            visiting: 0,
            queued: 0,
            reached: 0,
            active: false,
        };
        stream.add(watcher, published);
        self.watchers += 1;

        if first <= published {
            self.schedule_catch_up(address, first);
        } else {
            self.set_stage(address, Stage::Synced);
        }
        if is_of_lost_timeline(first, published) {
            self.end(address, End::Compacted(published));
        }
        Ok((address.watch_id, published))
    }

    pub(super) fn cancel(&mut self, stream_id: u64, watch_id: i64) -> bool {
        let address = Address { stream: stream_id, watch_id };
        self.set_stage(address, Stage::Ended);
        let Some(stream) = self.streams.get_mut(&stream_id) else { return false };
        let is_known = stream.remove(watch_id).is_some();
        self.watchers -= usize::from(is_known);
        is_known
    }

    /// Moves a watcher to another stage, and updates the lists and the stream's counters. Every change of stage goes
    /// through this function, except for `Stream::mark_behind`.
    pub(super) fn set_stage(&mut self, address: Address, stage: Stage) {
        let Address { stream, watch_id } = address;
        let Some(stream) = self.streams.get_mut(&stream) else { return };
        let Some(watcher) = stream.watchers.get_mut(&watch_id) else { return };
        let before = std::mem::replace(&mut watcher.stage, stage);
        // At its new stage, the watcher may be offered the same revision again. Reset `visiting`, so that
        // `Stream::offer` treats that revision as new and counts its events against `self.budget` again.
        watcher.visiting = 0;

        self.lists.leave(&watcher.spec.range, address, before);
        self.lists.enter(&watcher.spec.range, address, stage);
        if let Stage::Near { from, .. } | Stage::Far(from) = stage {
            watcher.first = from;
        }
        if let Stage::Parked { ticket, .. } = before {
            stream.parked.remove(&(ticket, watch_id));
        }
        if let Stage::Parked { ticket, .. } = stage {
            stream.parked.insert((ticket, watch_id));
        }

        stream.behind = stream.behind + usize::from(stage.is_behind()) - usize::from(before.is_behind());
        let is_stuck = |stage: Stage| usize::from(matches!(stage, Stage::Stuck(_)));
        stream.stuck = stream.stuck + is_stuck(stage) - is_stuck(before);

        // Only a stream that takes from its queue resumes parked watchers. If those that it resumed last had no events,
        // nothing else would wake it for the next ones.
        let has_only_parked = !stream.parked.is_empty() && !stream.waits_for_history() && !stream.has_more();
        if has_only_parked || (stream.progress_asked && stream.behind == 0) {
            stream.wake_once(&mut self.woken);
        }

        // The history reader frees its cache when it finds that no watcher needs it.
        if matches!(before, Stage::Parked { .. }) && !self.lists.need_history() {
            self.wake_history_reader(address.stream);
        }
    }

    /// Schedules a watcher to read history from revision `from` on.
    pub(super) fn schedule_catch_up(&mut self, address: Address, from: i64) {
        self.schedule_catch_up_with(address, from, false);
    }

    /// Schedules a watcher to read history from revision `from` on, with two exceptions:
    ///
    /// - If `from` is not published yet, the watcher becomes synced.
    /// - If its stream's queue has no room for history, the watcher is suspended (`park`).
    ///
    /// `is_dense` means that the watcher matched many of the records in its last read. Such a watcher never waits for
    /// the shared scan of the log (`Stage::Far`).
    pub(super) fn schedule_catch_up_with(&mut self, address: Address, from: i64, is_dense: bool) {
        if from > self.published {
            return self.join(address);
        }
        let Some(stream) = self.streams.get(&address.stream) else { return };
        let Some(watcher) = stream.watchers.get(&address.watch_id) else { return };
        if !stream.has_history_capacity() {
            return self.park(address, from);
        }

        let is_single = matches!(watcher.spec.range.end, RangeEnd::Single);
        let is_near = is_single || is_dense || self.published - from < NEAR_REVISIONS;
        let stage = if is_near { Stage::Near { from, ticket: self.take_ticket() } } else { Stage::Far(from) };
        self.set_stage(address, stage);
        self.wake_history_reader(address.stream);
    }

    /// Suspends a watcher until its stream's queue has room again. `unpark` then resumes the watcher at revision
    /// `from`.
    pub(super) fn park(&mut self, address: Address, from: i64) {
        let stage = Stage::Parked { from, ticket: self.take_ticket() };
        self.set_stage(address, stage);

        // Wake the stream, because a parked watcher resumes only when its stream calls `Registry::take`. Do not rely on
        // queued events to wake it, because the queue may be empty. The hub also parks watchers when it has handled too
        // many events without releasing its lock (`Budget::reserve`).
        if let Some(stream) = self.streams.get_mut(&address.stream) {
            stream.wake_once(&mut self.woken);
        }
    }

    /// Returns the next ticket number, which orders waiting watchers by arrival.
    fn take_ticket(&mut self) -> u64 {
        self.next_ticket += 1;
        self.next_ticket
    }

    /// Marks a watcher as synced, so that it gets events as they are published. The watcher must have caught up.
    pub(super) fn join(&mut self, address: Address) {
        self.set_stage(address, Stage::Synced);
        let published = self.published;
        let stream = self.streams.get_mut(&address.stream);
        if let Some(watcher) = stream.and_then(|stream| stream.watchers.get_mut(&address.watch_id)) {
            watcher.first = watcher.spec.start_revision.max(published + 1);
            watcher.reached = published;
        }
    }

    /// Ends a watcher. Its client gets the reason after all items that are already queued.
    pub(super) fn end(&mut self, address: Address, end: End) {
        self.set_stage(address, Stage::Ended);
        if let Some(stream) = self.streams.get_mut(&address.stream) {
            stream.put(address.watch_id, Item::End(end));
            stream.wake_once(&mut self.woken);
        }
    }

    /// Discards a watcher's queued items. The watcher gets a new `generation` number, and the queue skips items that
    /// carry the old one. The caller must arrange for the events to be read again.
    pub(super) fn discard_queued(&mut self, address: Address) {
        let generation = self.next_generation;
        self.next_generation += 1;
        let Some(stream) = self.streams.get_mut(&address.stream) else { return };
        let Some(watcher) = stream.watchers.get_mut(&address.watch_id) else { return };
        watcher.generation = generation;
        watcher.admitted_revision = 0;
        watcher.reached = 0;

        let queued = std::mem::take(&mut watcher.queued);
        stream.discard(queued);
    }

    /// Queues the events up to `revision` for all watchers that are synced. If `events` is `None`, these watchers read
    /// the changes from history instead.
    pub(super) fn publish(&mut self, revision: i64, events: Option<&mut Vec<EventRecord>>) {
        match events {
            Some(events) => {
                let events: Vec<Arc<EventRecord>> = events.drain(..).map(Arc::new).collect();
                let mut wasted = 0;
                for_each_revision(&events, |event, revision| {
                    wasted += self.publish_one(event, revision);
                    if wasted > WASTED_VISITS_MAX {
                        wasted = 0;
                        self.prune_synced();
                    }
                });

                // From time to time, wake the background thread so that it drops the queues of clients that have
                // stopped reading (`sweep_stale`).
                if self.budget.is_check_due() {
                    self.wake_history_thread();
                }
            }
            None if revision > self.published => self.skip_to(revision),
            None => {}
        }
        self.published = self.published.max(revision);
    }

    /// Queues one event for the synced watchers of its key. Returns how many watchers it visited needlessly. Those
    /// watchers have fallen behind or belong to a closed stream, but are still in `Lists::synced`.
    fn publish_one(&mut self, event: &Arc<EventRecord>, revision: &RevisionSize<'_>) -> usize {
        let Self { streams, lists, fallen, woken, budget, .. } = self;
        let fallen_before = fallen.len();
        let mut wasted = 0;
        lists.synced.visit(&event.shared_key(), &mut |address| {
            // The stream may be closed: its watchers stay in `lists.synced` until `Registry::sweep` removes them.
            let Some(stream) = streams.get_mut(&address.stream) else { return wasted += 1 };
            match stream.offer(address.watch_id, event, revision, Stage::Synced, budget) {
                OfferResult::Queued => stream.wake_once(woken),
                OfferResult::Filtered => {}
                OfferResult::WrongStage => wasted += 1,
                OfferResult::Full => {
                    // Only mark the watcher as behind. Removing it from the `synced` list costs more than queueing an
                    // event, so `Registry::sweep` does that later.
                    stream.mark_behind(address.watch_id, event.main);
                    stream.wake_once(woken);
                    fallen.push(address);
                }
            }
        });

        if let Some(address) = fallen[fallen_before..].first() {
            let stream = address.stream;
            self.wake_history_reader(stream);
        }
        wasted
    }

    /// Removes two kinds of watchers from `Lists::synced`, so that `publish` stops visiting them: watchers of closed
    /// streams, and watchers that have just fallen behind. The second kind is suspended until its stream's queue has
    /// room (`park`).
    fn prune_synced(&mut self) {
        for address in std::mem::take(&mut self.fallen) {
            if let Some(Stage::FellBehind(from)) = self.stage_of(address) {
                self.park(address, from);
            }
        }
        self.sweep_closed(usize::MAX);
    }

    /// Advances to `revision` without publishing events. The watchers that were synced read the skipped revisions from
    /// history.
    fn skip_to(&mut self, revision: i64) {
        let missed = self.published + 1;
        self.published = revision;
        for address in self.lists.synced.all() {
            let Some(watcher) = self.watcher(address) else { continue };
            if watcher.stage == Stage::Synced && watcher.first <= revision {
                let from = missed.max(watcher.first);
                self.schedule_catch_up(address, from);
            }
        }
    }

    /// Handles a snapshot at `revision` that replaced the store. Watchers read the changes that they missed from
    /// history.
    pub(super) fn reset(&mut self, revision: i64) {
        self.skip_to(revision);
        self.resume_after_repair();
        for stream in self.streams.values_mut() {
            stream.wake_once(&mut self.woken);
        }
    }

    /// Resumes the watchers that waited for the repair of a corrupt record.
    pub(super) fn resume_after_repair(&mut self) {
        for address in std::mem::take(&mut self.lists.stuck) {
            if let Some(Stage::Stuck(from)) = self.stage_of(address) {
                self.schedule_catch_up(address, from);
            }
        }
    }

    /// Does one batch of deferred cleanup. It schedules reads of history for watchers that have just fallen behind,
    /// removes the watchers of closed streams from `self.lists`, and drops the queues of clients that have stopped
    /// reading. Returns whether there may be more to do.
    pub(super) fn sweep(&mut self) -> bool {
        let mut left = BATCH;
        while left > 0
            && let Some(address) = self.fallen.pop()
        {
            left -= 1;
            if let Some(Stage::FellBehind(from)) = self.stage_of(address) {
                self.schedule_catch_up(address, from);
            }
        }

        left = self.sweep_closed(left);
        left = self.sweep_stale(left);
        left < BATCH
    }

    /// Drops the queued events of clients that have stopped reading. Their watchers are suspended (`park`). When such a
    /// client reads again, its watchers get the dropped events from history.
    ///
    /// `left` limits the work to about that many watchers. Returns the unused part of `left`.
    fn sweep_stale(&mut self, mut left: usize) -> usize {
        if self.stale.is_empty() && self.budget.is_check_due() {
            self.budget.note_check();
            let is_stale = |stream: &Stream| stream.has_more() && self.budget.is_stale(stream.moved_at);
            self.stale = self.streams.iter().filter(|(_, stream)| is_stale(stream)).map(|(&id, _)| id).collect();
        }

        while left > 0
            && let Some(id) = self.stale.pop()
        {
            left -= 1;
            let found = self.streams.get_mut(&id).filter(|stream| self.budget.is_stale(stream.moved_at));
            let Some(stream) = found else { continue };
            // Count the dropped items against the work limit `left`. Dropping an item is cheap, so 64 items count as
            // much as one watcher.
            left = left.saturating_sub(stream.waiting() / 64);
            for (watch_id, from) in stream.drop_events() {
                left = left.saturating_sub(1);
                let address = Address { stream: id, watch_id };
                self.discard_queued(address);
                self.park(address, from);
            }
        }
        left
    }

    /// Removes at most `left` watchers of closed streams from `self.lists`. Returns the unused part of `left`.
    fn sweep_closed(&mut self, mut left: usize) -> usize {
        while left > 0
            && let Some(ClosedStream { stream, watchers }) = self.closed.last_mut()
        {
            left -= 1;
            match watchers.pop_first() {
                Some((watch_id, watcher)) => {
                    let address = Address { stream: *stream, watch_id };
                    self.lists.leave(&watcher.spec.range, address, watcher.stage);
                }
                None => drop(self.closed.pop()),
            }
        }
        left
    }

    /// Queues periodic progress notifications on a stream. A watcher gets one if it asked for `progress_notify`, is
    /// synced, and was sent no event during the last interval. One call checks [`BATCH`] watchers with ids above
    /// `after`. Returns the `after` for the next call, or `None` when all are checked.
    pub(super) fn interval_passed(&mut self, stream_id: u64, after: Option<i64>) -> Option<i64> {
        let published = self.published;
        let stream = self.streams.get_mut(&stream_id)?;
        let from = after.map_or(i64::MIN, |after| after.saturating_add(1));

        let (mut quiet, mut last, mut seen) = (Vec::new(), None, 0);
        for (&watch_id, watcher) in stream.watchers.range_mut(from..).take(BATCH) {
            let was_active = std::mem::replace(&mut watcher.active, false) || watcher.queued > 0;
            let has_everything = watcher.stage == Stage::Synced && watcher.spec.start_revision <= published;
            if watcher.spec.progress_notify && !was_active && has_everything {
                quiet.push(watch_id);
            }
            last = Some(watch_id);
            seen += 1;
        }

        if !quiet.is_empty() {
            stream.wake_once(&mut self.woken);
        }
        quiet.into_iter().for_each(|watch_id| stream.put(watch_id, Item::Progress(published)));
        last.filter(|last| seen == BATCH && *last < i64::MAX)
    }

    /// Resumes some of the watchers that wait for room in a stream's queue, if the queue has room for events from
    /// history again.
    pub(super) fn unpark(&mut self, stream_id: u64) {
        let unparked = self.streams.get(&stream_id).map_or_else(Vec::new, |stream| stream.unparked(UNPARKED_MAX));
        for watch_id in unparked {
            let address = Address { stream: stream_id, watch_id };
            if let Some(Stage::Parked { from, ticket }) = self.stage_of(address) {
                // Put the watcher into the FIFO queue for reads of history (`Stage::Near`), even if it is far behind.
                // At `Stage::Far` it would join a shared scan of the log, which does not pause for a slow client. Each
                // time its stream's queue filled up, the watcher would drop out and have to wait for the next scan.
                self.set_stage(address, Stage::Near { from, ticket });
                self.wake_history_reader(stream_id);
            }
        }
    }
}
