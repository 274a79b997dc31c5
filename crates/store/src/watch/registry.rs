//! Who watches what. Everything here happens under the hub's one lock, so nothing here may take long: what concerns many watchers
//! is done for [`BATCH`] of them at a time, and publishing costs what the watchers of a key get.
//!
//! Not here: the reading of history ([`super::catch_up`]).

use super::budget::{Budget, RevisionSize};
use super::catch_up::Pass;
use super::event::EventRecord;
use super::interests::Address;
use super::lists::Lists;
pub(super) use super::lists::Stage;
use super::outbox::{End, Given, Item, Stream};
use super::{StreamLimits, Wake, WatchRefused, WatchSpec};
use crate::range::RangeEnd;
use std::collections::BTreeMap;
use std::sync::Arc;

/// Watchers that are seen to while the lock is held: about a millisecond at the most.
pub(super) const BATCH: usize = 1_024;
/// A watcher that is behind by fewer revisions is read them without waiting for the pass over the log.
const NEAR_REVISIONS: i64 = 4_096;
/// Watchers that leave their parking place when their client has taken something.
const UNPARKED: usize = 256;

/// Visits to watchers that have fallen behind or are closed, after which a publication takes them off its list at once.
const WASTED_VISITS_MAX: usize = 1 << 20;

/// One watcher.
pub(super) struct Watcher {
    pub(super) spec: WatchSpec,
    /// Tells what was queued for it from what was queued for others that had its id, or for itself before it fell back.
    pub(super) life: u64,
    pub(super) stage: Stage,
    /// Events below it are not for this watcher.
    pub(super) first: i64,
    /// The revision whose events it is being given, so that a full queue never splits one.
    pub(super) taking: i64,
    /// The revision that the shared budget has promised it.
    pub(super) visiting: i64,
    /// Items that wait for it.
    pub(super) queued: usize,
    /// When all that waits for it is sent, it has everything up to here, if that is beyond the last event.
    pub(super) reached: i64,
    /// Whether anything was sent since the last progress interval.
    pub(super) active: bool,
}

/// All streams and watchers.
#[derive(Default)]
pub(super) struct Registry {
    /// Everything up to here was handed out.
    pub(super) published: i64,
    pub(super) streams: BTreeMap<u64, Stream>,
    pub(super) lists: Lists,
    /// Those whose stage says so, and some that have ended since.
    fallen: Vec<Address>,
    /// Watchers of streams that are closed, still listed.
    closed: Vec<(u64, BTreeMap<i64, Watcher>)>,
    /// Streams that have taken nothing for long, and lose their queues.
    stale: Vec<u64>,
    pub(super) budget: Budget,
    watchers: usize,
    next_stream: u64,
    next_life: u64,
    next_turn: u64,
    pub(super) pass: Pass,
    /// Calls the keeper, if there is one.
    pub(super) keeper: Option<Wake>,
    /// Whether it was called since it last began to work.
    pub(super) is_keeper_called: bool,
    /// Whom to wake when the lock is released.
    pub(super) woken: Vec<Wake>,
}

/// Calls `each` with every event, and the size of its revision.
pub(super) fn for_each_revision(events: &[Arc<EventRecord>], mut each: impl FnMut(&Arc<EventRecord>, RevisionSize)) {
    for revision in events.chunk_by(|left, right| left.main == right.main) {
        let size = RevisionSize { events: revision.len(), bytes: revision.iter().map(|event| event.bytes()).sum() };
        revision.iter().for_each(|event| each(event, size));
    }
}

impl Registry {
    pub(super) fn new(revision: i64) -> Self {
        Self { published: revision, next_stream: 1, next_life: 1, ..Self::default() }
    }

    /// The watcher at an address, unless it has ended or its stream is closed.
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

    /// Ends a stream. Its watchers are taken off the lists by [`Self::sweep`].
    pub(super) fn close(&mut self, stream: u64) {
        if let Some(closed) = self.streams.remove(&stream)
            && !closed.watchers.is_empty()
        {
            self.watchers -= closed.watchers.len();
            self.closed.push((stream, closed.watchers));
            self.call_keeper(stream);
        }
    }

    /// There is work for the keeper; without one the stream does it, when it is asked for events.
    fn call_keeper(&mut self, stream: u64) {
        if let Some(keeper) = &self.keeper {
            if !std::mem::replace(&mut self.is_keeper_called, true) {
                self.woken.push(keeper.clone());
            }
        } else if let Some(stream) = self.streams.get_mut(&stream) {
            stream.wake_once(&mut self.woken);
        }
    }

    /// Makes a watcher; answers its id and the published revision.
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
        let life = self.next_life;
        self.next_life += 1;
        // Listed nowhere yet.
        let (stage, taking, visiting, queued, reached, active) = (Stage::Ended, 0, 0, 0, 0, false);
        stream.add(Watcher { spec, life, stage, first, taking, visiting, queued, reached, active }, published);
        self.watchers += 1;
        if first <= published {
            self.line_up(address, first);
        } else {
            self.set_stage(address, Stage::InStep);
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

    /// Takes a watcher from one stage to another: the only way there is, but for falling.
    pub(super) fn set_stage(&mut self, address: Address, stage: Stage) {
        let Address { stream, watch_id } = address;
        let Some(stream) = self.streams.get_mut(&stream) else { return };
        let Some(watcher) = stream.watchers.get_mut(&watch_id) else { return };
        let before = std::mem::replace(&mut watcher.stage, stage);
        // A promise holds only where it was made.
        watcher.visiting = 0;
        self.lists.leave(&watcher.spec.range, address, before);
        self.lists.enter(&watcher.spec.range, address, stage);
        if let Stage::Near(from, _) | Stage::Far(from) = stage {
            watcher.first = from;
        }
        if let Stage::Parked(_, turn) = before {
            stream.parked.remove(&(turn, watch_id));
        }
        if let Stage::Parked(_, turn) = stage {
            stream.parked.insert((turn, watch_id));
        }
        stream.behind = stream.behind + usize::from(stage.is_behind()) - usize::from(before.is_behind());
        let is_stuck = |stage: Stage| usize::from(matches!(stage, Stage::Stuck(_)));
        stream.stuck = stream.stuck + is_stuck(stage) - is_stuck(before);
        if stream.progress_asked && stream.behind == 0 {
            stream.wake_once(&mut self.woken);
        }
    }

    /// Has a watcher wait for the history from a revision on.
    pub(super) fn line_up(&mut self, address: Address, from: i64) {
        self.line_up_for(address, from, false);
    }

    /// The same; one that gets much of what is read does not wait for the pass.
    pub(super) fn line_up_for(&mut self, address: Address, from: i64, gets_much: bool) {
        if from > self.published {
            return self.join(address);
        }
        let Some(stream) = self.streams.get(&address.stream) else { return };
        let Some(watcher) = stream.watchers.get(&address.watch_id) else { return };
        if !stream.has_room_for_history() {
            return self.park(address, from);
        }
        let is_single = matches!(watcher.spec.range.end, RangeEnd::Single);
        let is_near = is_single || gets_much || self.published - from < NEAR_REVISIONS;
        let stage = if is_near { Stage::Near(from, self.turn()) } else { Stage::Far(from) };
        self.set_stage(address, stage);
        self.call_keeper(address.stream);
    }

    /// Has a watcher wait until its client has taken something.
    pub(super) fn park(&mut self, address: Address, from: i64) {
        let stage = Stage::Parked(from, self.turn());
        self.set_stage(address, stage);

        // Its queue may be empty, if the shared budget had no room.
        if let Some(stream) = self.streams.get_mut(&address.stream) {
            stream.wake_once(&mut self.woken);
        }
    }

    fn turn(&mut self) -> u64 {
        self.next_turn += 1;
        self.next_turn
    }

    /// A watcher has everything: from here on it gets events as they happen.
    pub(super) fn join(&mut self, address: Address) {
        self.set_stage(address, Stage::InStep);
        let published = self.published;
        let stream = self.streams.get_mut(&address.stream);
        if let Some(watcher) = stream.and_then(|stream| stream.watchers.get_mut(&address.watch_id)) {
            (watcher.first, watcher.reached) = (watcher.spec.start_revision.max(published + 1), published);
        }
    }

    /// Ends a watcher; its client is told behind all that waits for it.
    pub(super) fn end(&mut self, address: Address, end: End) {
        self.set_stage(address, Stage::Ended);
        if let Some(stream) = self.streams.get_mut(&address.stream) {
            stream.put(address.watch_id, Item::End(end));
            stream.wake_once(&mut self.woken);
        }
    }

    /// What waits for a watcher is given up: it is to be read once more.
    pub(super) fn begin_again(&mut self, address: Address) {
        let life = self.next_life;
        self.next_life += 1;
        let Some(stream) = self.streams.get_mut(&address.stream) else { return };
        let Some(watcher) = stream.watchers.get_mut(&address.watch_id) else { return };
        (watcher.life, watcher.taking, watcher.reached) = (life, 0, 0);
        let queued = std::mem::take(&mut watcher.queued);
        stream.give_up(queued);
    }

    /// Hands events to everybody in step.
    pub(super) fn publish(&mut self, revision: i64, events: Option<&mut Vec<EventRecord>>) {
        match events {
            Some(events) => {
                let events: Vec<Arc<EventRecord>> = events.drain(..).map(Arc::new).collect();
                let mut wasted = 0;
                for_each_revision(&events, |event, revision| {
                    wasted += self.publish_one(event, revision);
                    if wasted > WASTED_VISITS_MAX {
                        wasted = 0;
                        self.unlist_absent();
                    }
                });
                if self.budget.is_check_due() {
                    self.call_keeper(0);
                }
            }
            None if revision > self.published => self.leave_behind(revision),
            None => {}
        }
        self.published = self.published.max(revision);
    }

    /// Returns how many watchers were visited that are listed in vain.
    fn publish_one(&mut self, event: &Arc<EventRecord>, revision: RevisionSize) -> usize {
        let Self { streams, lists, fallen, woken, budget, .. } = self;
        let (fallen_before, mut wasted) = (fallen.len(), 0);
        lists.in_step.visit(&event.key(), &mut |address| {
            // Those of streams that are closed are taken off the list later.
            let Some(stream) = streams.get_mut(&address.stream) else { return wasted += 1 };
            match stream.give(address.watch_id, event, revision, Stage::InStep, budget) {
                Given::Taken => stream.wake_once(woken),
                Given::Unwanted => {}
                Given::Elsewhere => wasted += 1,
                Given::Full => {
                    // To list it elsewhere takes longer than to give it the event: that is done later.
                    stream.fall(address.watch_id, event.main);
                    stream.wake_once(woken);
                    fallen.push(address);
                }
            }
        });
        if let Some(address) = fallen[fallen_before..].first() {
            let stream = address.stream;
            self.call_keeper(stream);
        }
        wasted
    }

    /// Takes all watchers that have fallen behind or are closed off the list of those in step.
    fn unlist_absent(&mut self) {
        for address in std::mem::take(&mut self.fallen) {
            if let Some(Stage::Fallen(from)) = self.stage_of(address) {
                self.park(address, from);
            }
        }
        self.sweep_closed(usize::MAX);
    }

    /// Nobody in step gets the events up to `revision` from the hub: they are read from history.
    fn leave_behind(&mut self, revision: i64) {
        let missed = self.published + 1;
        self.published = revision;
        for address in self.lists.in_step.all() {
            let Some(watcher) = self.watcher(address) else { continue };
            if watcher.stage == Stage::InStep && watcher.first <= revision {
                let from = missed.max(watcher.first);
                self.line_up(address, from);
            }
        }
    }

    /// The store was replaced: all go on from history.
    pub(super) fn reset(&mut self, revision: i64) {
        self.leave_behind(revision);
        self.end_waits();
        for stream in self.streams.values_mut() {
            stream.wake_once(&mut self.woken);
        }
    }

    /// What was broken is whole: those that waited for it go on.
    pub(super) fn end_waits(&mut self) {
        for address in std::mem::take(&mut self.lists.stuck) {
            if let Some(Stage::Stuck(from)) = self.stage_of(address) {
                self.line_up(address, from);
            }
        }
    }

    /// Sees to some of those that fell behind, of those whose streams are closed, and of stale queues; whether there may be more.
    pub(super) fn sweep(&mut self) -> bool {
        let mut left = BATCH;
        while left > 0
            && let Some(address) = self.fallen.pop()
        {
            left -= 1;
            if let Some(Stage::Fallen(from)) = self.stage_of(address) {
                self.line_up(address, from);
            }
        }
        left = self.sweep_closed(left);
        left = self.sweep_stale(left);
        left < BATCH
    }

    /// Drops the queues of streams that take nothing, for about `left` watchers. Returns how many are left.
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
            // Dropping an item is far cheaper than moving a watcher.
            left = left.saturating_sub(stream.waiting() / 64);
            for (watch_id, from) in stream.drop_events() {
                left = left.saturating_sub(1);
                let address = Address { stream: id, watch_id };
                self.begin_again(address);
                self.park(address, from);
            }
        }
        left
    }

    /// Unlists at most `left` watchers of closed streams. Returns how many are left.
    fn sweep_closed(&mut self, mut left: usize) -> usize {
        while left > 0
            && let Some((stream, watchers)) = self.closed.last_mut()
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

    /// Looks for watchers of a stream that were told nothing for an interval, [`BATCH`] after `after`, and tells them how far they
    /// are. Answers where to go on.
    pub(super) fn interval_passed(&mut self, stream_id: u64, after: Option<i64>) -> Option<i64> {
        let published = self.published;
        let stream = self.streams.get_mut(&stream_id)?;
        let from = after.map_or(i64::MIN, |after| after.saturating_add(1));
        let (mut quiet, mut last, mut seen) = (Vec::new(), None, 0);
        for (&watch_id, watcher) in stream.watchers.range_mut(from..).take(BATCH) {
            let was_active = std::mem::replace(&mut watcher.active, false) || watcher.queued > 0;
            let has_everything = watcher.stage == Stage::InStep && watcher.spec.start_revision <= published;
            if watcher.spec.progress_notify && !was_active && has_everything {
                quiet.push(watch_id);
            }
            (last, seen) = (Some(watch_id), seen + 1);
        }
        if !quiet.is_empty() {
            stream.wake_once(&mut self.woken);
        }
        quiet.into_iter().for_each(|watch_id| stream.put(watch_id, Item::Progress(published)));
        last.filter(|last| seen == BATCH && *last < i64::MAX)
    }

    /// Has those wait again for whom there is room.
    pub(super) fn unpark(&mut self, stream_id: u64) {
        let unparked = self.streams.get(&stream_id).map_or_else(Vec::new, |stream| stream.unparked(UNPARKED));
        for watch_id in unparked {
            let address = Address { stream: stream_id, watch_id };
            if let Some(Stage::Parked(from, turn)) = self.stage_of(address) {
                // Whoever gets much is not to wait for the pass each time.
                self.set_stage(address, Stage::Near(from, turn));
                self.call_keeper(stream_id);
            }
        }
    }
}
