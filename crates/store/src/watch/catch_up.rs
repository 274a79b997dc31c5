//! Reads history for watchers that are behind. One read serves many watchers.
//!
//! Each call of `WatchHub::work` does a bounded amount of work, in three phases:
//!
//! - *Sweep*: [`Registry::sweep`] does the cleanup that publishing has deferred.
//! - *Near*: watchers in the *near queue* get their next chunk of history. This queue holds watchers that are only
//!   slightly behind, watchers that match many records, and watchers of single keys. The key index finds the records
//!   of a single key, and those of a few keys that no other waiting watcher wants. Otherwise the first watcher waits for those
//!   that are just behind it in the history, so that they go on together.
//! - *Far*: all other watchers use the *shared scan* (`SharedScan`), a single scan of the log from the lowest requested
//!   revision to the newest. A watcher joins the scan at its own start revision and has caught up when the scan ends.
//!   So a thousand watchers cost one scan, however few records they match. If the scan is already beyond a watcher's
//!   revision, the watcher waits for the next scan.
//!
//! A waiting watcher's `Stage` holds the next revision that the watcher needs. After each call, all of the watcher's
//! events below that revision have been queued or sent.

use super::event::EventRecord;
use super::history::{self, DENSE_RATIO, HistoryError, Wanted};
use super::history_cache::HistoryCache;
use super::interests::Address;
use super::outbox::{End, OfferResult, Stream};
use super::range_tree::RangeTree;
use super::registry::{BATCH, Registry, Stage, Watcher, for_each_revision};
use super::revision_size::RevisionSize;
use super::{Wake, WatchHub};
use crate::kv::range::{KeyRange, RangeEnd};
use bytes::Bytes;
use std::collections::BTreeMap;
use std::sync::Arc;

/// Limit on the bytes of history that one call of `read_keys` reads, summed over all the watchers that it serves.
const KEYS_BYTES: usize = 1 << 20;
/// Limit on the events from history that the hub delivers to range watchers before it releases its lock. The hub
/// exceeds the limit only to complete a revision.
const EVENTS_PER_HOLD: usize = 256;
/// One in this many reads for ranges serves the first watcher of the near queue, whoever else is just behind it in the history.
const READS_PER_FAIR_READ: u64 = 16;

/// A copy of the state of a watcher at `Stage::Near`. The hub uses the copy while it reads the watcher's history,
/// because it does not hold the registry's lock during the read.
struct Near {
    address: Address,
    ticket: u64,
    from: i64,
    range: KeyRange,
    prev_kv: bool,
}

impl Near {
    fn stage(&self) -> Stage {
        Stage::Near { from: self.from, ticket: self.ticket }
    }

    fn is_single(&self) -> bool {
        matches!(self.range.end, RangeEnd::Single)
    }

    fn shares_keys_with(&self, other: &Self) -> bool {
        self.address != other.address
            && (self.range.contains(&other.range.start) || other.range.contains(&self.range.start))
    }
}

/// One of the watchers that `read_together` serves with a single read of the revision log.
struct SharedReader<'a> {
    near: &'a Near,
    /// Number of events from this read that were queued for the watcher.
    queued: usize,
}

/// The state of the shared scan, which reads the log once for all watchers that are far behind.
#[derive(Default)]
pub(super) struct SharedScan {
    /// The next revision that the scan reads.
    pub(super) at: i64,
    /// The keys and previous values that the watchers of this scan need.
    wanted: Wanted,
    /// Set if a read failed. All watchers must then leave the shared scan, and this value decides what happens to them.
    error_action: Option<ErrorAction>,
}

/// The next action of the shared scan.
enum Step {
    /// Read the `wanted` changes from revision `from` to `to`, inclusive.
    Read { wanted: Wanted, from: i64, to: i64 },
    /// Read nothing now, but call `Registry::plan_scan_step` again: watchers are still joining or leaving the shared scan.
    Wait,
    /// Do nothing, because no watcher needs the shared scan.
    Idle,
}

/// What the hub does with watchers whose history cannot be read.
#[derive(Clone, Copy)]
enum ErrorAction {
    /// The history was compacted at this revision. Watchers that need an older revision are cancelled, and the other
    /// watchers retry.
    Compacted(i64),
    /// The watchers wait until the corrupt record is repaired.
    AwaitRepair,
    /// The watchers are cancelled, because the store is in quarantine or no other member can repair the record.
    Cancel,
    /// The watchers retry, because a snapshot replaced the store during the read.
    Retry,
}

impl WatchHub {
    /// Does a bounded amount of work for the watchers that are behind. Returns whether there may be more to do. The
    /// call may read from disk.
    pub(super) fn work(&self) -> bool {
        let mut cache = self.shared.working.lock();
        let swept = self.with(|registry| {
            registry.is_history_reader_woken = false;
            registry.sweep()
        });

        // Collect the callbacks that wake streams, and call them only after `work_near` or `work_far` has returned. A
        // stream then finds all its new events at once, instead of being woken for a few at a time.
        let mut woken = Vec::new();
        let near = self.work_near(&mut cache, &mut woken);
        woken.drain(..).for_each(|wake| wake());
        let far = self.work_far(&mut cache, &mut woken);
        woken.drain(..).for_each(|wake| wake());

        if !self.with(|registry| registry.lists.need_history()) {
            cache.clear();
        } else if !near && !far {
            // The clients of parked watchers may never read again, so what is kept for them has a strict limit.
            cache.trim(0);
        }
        swept || near || far
    }

    /// Runs `work` like [`Self::with`], but appends the wake callbacks to `woken` instead of calling them.
    fn with_deferred_wakes<T>(&self, woken: &mut Vec<Wake>, work: impl FnOnce(&mut Registry) -> T) -> T {
        let mut registry = self.shared.registry.lock();
        registry.budget.begin_hold();
        let result = work(&mut registry);
        woken.append(&mut registry.woken);
        result
    }

    /// Decides what happens to watchers after a failed read, and reports a corrupt record to the store.
    fn error_action(&self, error: HistoryError) -> ErrorAction {
        match error {
            HistoryError::Compacted(revision) => ErrorAction::Compacted(revision),
            HistoryError::Quarantined => ErrorAction::Cancel,
            HistoryError::Replaced => ErrorAction::Retry,
            HistoryError::Corrupt(error) => {
                self.core.report_corruption(&error);
                if self.core.awaits_repair() { ErrorAction::AwaitRepair } else { ErrorAction::Cancel }
            }
        }
    }

    /// Reads history for the watchers that have waited longest at `Stage::Near`, and queues their events. Returns
    /// whether any watcher was waiting.
    fn work_near(&self, cache: &mut HistoryCache, woken: &mut Vec<Wake>) -> bool {
        let (waiting, published, is_fair) = self.with_deferred_wakes(woken, |registry| {
            registry.near_reads += 1;
            (registry.next_near(), registry.published, registry.near_reads.is_multiple_of(READS_PER_FAIR_READ))
        });
        let Some(first) = waiting.first() else { return false };
        if !self.read_keys(&waiting, published, cache, woken) {
            // Watchers at scattered revisions would each read the whole history, and push each other's out of the cache.
            let is_just_behind = |from: &i64| !is_fair && first.from - from < history::RECORDS_MAX as i64;
            let from = waiting.iter().map(|near| near.from).filter(is_just_behind).fold(first.from, i64::min);
            self.read_together(&waiting, from, published, cache, woken);
        }
        true
    }

    /// Reads a bounded amount of history through the key index for one `waiting` watcher after the other, and queues the
    /// events. It stops at a watcher that a scan of the log serves better. Returns false if that is the first one.
    fn read_keys(&self, waiting: &[Near], published: i64, cache: &mut HistoryCache, woken: &mut Vec<Wake>) -> bool {
        // Watchers that want the same key from the same revision share one read. Overlapping ranges share a scan.
        let mut groups: BTreeMap<(&Bytes, i64), Vec<&Near>> = BTreeMap::new();
        for near in waiting.iter().filter(|near| near.is_single()) {
            groups.entry((&near.range.start, near.from)).or_default().push(near);
        }

        let mut bytes = 0;
        for (position, first) in waiting.iter().enumerate() {
            let group = if first.is_single() {
                let Some(group) = groups.remove(&(&first.range.start, first.from)) else { continue };
                group
            } else if waiting.iter().any(|other| first.shares_keys_with(other))
                || cache.has(&first.range, first.prev_kv, first.from)
            {
                return position > 0;
            } else {
                vec![first]
            };

            let Some(read_bytes) = self.read_group(first, group, published, cache, woken) else { return position > 0 };
            bytes += read_bytes;
            if bytes >= KEYS_BYTES {
                break;
            }
        }
        true
    }

    /// Serves a group of watchers that all want the same history as `first`. Returns the bytes that it read, or `None` if
    /// they watch too many keys for the key index.
    fn read_group(
        &self,
        first: &Near,
        mut group: Vec<&Near>,
        published: i64,
        cache: &mut HistoryCache,
        woken: &mut Vec<Wake>,
    ) -> Option<usize> {
        // Events that no queue takes would have to be read again. `next_near` parks the watchers of a full queue.
        let capacity = self.with_deferred_wakes(woken, |registry| {
            let streams = group.iter().filter_map(|near| registry.streams.get(&near.address.stream));
            streams.map(Stream::history_capacity).max().unwrap_or(0)
        });
        if capacity == 0 {
            return Some(0);
        }
        let chunk = match cache.read_few_keys(&self.core, &first.range, first.from, published, capacity) {
            Ok(chunk) => chunk?,
            Err(error) => {
                self.fail_near(&group, error, woken);
                return Some(0);
            }
        };

        // All watchers get one event before any gets the next, so that a queue counts each event once.
        for events in lock_batches(&chunk.events) {
            self.with_deferred_wakes(woken, |registry| {
                for_each_revision(events, |event, revision| {
                    group.retain(|near| {
                        let result = registry.offer(near.address, event, revision, near.stage());
                        matches!(result, OfferResult::Queued | OfferResult::Filtered)
                    });
                });
            });
        }
        self.with_deferred_wakes(woken, |registry| {
            group.iter().for_each(|near| registry.leave_near(near, chunk.next, true))
        });
        Some(chunk.events.iter().map(|event| event.bytes()).sum())
    }

    /// Serves several watchers with one bounded read of the log. The read starts at `from`, the revision that one
    /// watcher in `waiting` needs next. Any other watcher in `waiting` gets its events too, if the read covers the
    /// revision that it needs next.
    fn read_together(&self, waiting: &[Near], from: i64, to: i64, cache: &mut HistoryCache, woken: &mut Vec<Wake>) {
        let reached = from..from.saturating_add(history::RECORDS_MAX as i64);
        let together = waiting.iter().filter(|near| reached.contains(&near.from));
        let mut together: BTreeMap<Address, SharedReader<'_>> =
            together.map(|near| (near.address, SharedReader { near, queued: 0 })).collect();
        let mut wanted = Wanted::default();
        together.values().for_each(|sharer| wanted.add(&sharer.near.range, sharer.near.prev_kv));
        let part = match cache.read(&self.core, wanted, from, to) {
            Ok(part) => part,
            Err(error) => {
                let together: Vec<&Near> = together.values().map(|sharer| sharer.near).collect();
                return self.fail_near(&together, error, woken);
            }
        };

        // `ranges` finds the watchers of each event's key. A watcher is added to it only when the loop reaches the
        // first revision that the watcher needs (`near.from`). Until then the watcher is in `to_begin`, which is sorted
        // so that the next watcher to add comes last.
        let mut to_begin: Vec<&Near> = together.values().map(|sharer| sharer.near).collect();
        to_begin.sort_by_key(|near| std::cmp::Reverse(near.from));
        let mut ranges = RangeTree::default();
        for events in lock_batches(part.events()) {
            self.with_deferred_wakes(woken, |registry| {
                for_each_revision(events, |event, revision| {
                    while let Some(near) = to_begin.pop_if(|near| near.from <= event.main) {
                        ranges.insert(&near.range, near.address);
                    }

                    let mut gone = Vec::new();
                    ranges.visit(event.key(), &mut |address| {
                        let Some(SharedReader { near, queued }) = together.get_mut(&address) else { return };
                        match registry.offer(address, event, revision, near.stage()) {
                            OfferResult::Queued => *queued += 1,
                            OfferResult::Filtered => {}
                            OfferResult::Full | OfferResult::WrongStage => gone.push(address),
                        }
                    });
                    for address in gone {
                        if let Some(SharedReader { near, .. }) = together.remove(&address) {
                            ranges.remove(&near.range, address);
                        }
                    }
                });
            });
            if together.is_empty() {
                return;
            }
        }

        // The watchers that remain in `together` have all their events from this read. Each of them becomes synced, or
        // waits for its next read. The watchers that the loop removed need nothing here: they are already at another
        // stage, or were cancelled.
        self.with_deferred_wakes(woken, |registry| {
            // Skip a watcher if the read stopped before the first revision that it needs (`near.from`). The watcher
            // then keeps its position in the queue for the next read. But if the read reached the newest revision (`is_end`),
            // skip none, because all watchers have caught up.
            let is_end = part.next > registry.published;
            for SharedReader { near, queued } in
                together.values().filter(|sharer| is_end || sharer.near.from < part.next)
            {
                registry.leave_near(near, part.next, queued * DENSE_RATIO >= part.records());
            }
        });
    }

    /// Ends, suspends or requeues the `waiting` watchers after the read of their history has failed.
    fn fail_near(&self, waiting: &[&Near], error: HistoryError, woken: &mut Vec<Wake>) {
        let error_action = self.error_action(error);
        self.with_deferred_wakes(woken, |registry| {
            for near in waiting {
                if registry.is_unchanged(near) {
                    registry.apply_error_action(near.address, near.from, error_action, !self.core.health.is_sound());
                }
            }
        });
    }

    /// Does one step of the scan that all far-behind watchers share: reads a bounded part of the log and queues its
    /// events. Returns whether there may be more to do.
    fn work_far(&self, cache: &mut HistoryCache, woken: &mut Vec<Wake>) -> bool {
        let is_corrupt = || !self.core.health.is_sound();
        let (wanted, from, to) = match self.with_deferred_wakes(woken, |registry| registry.plan_scan_step(is_corrupt()))
        {
            Step::Read { wanted, from, to } => (wanted, from, to),
            Step::Wait => return true,
            Step::Idle => return false,
        };

        match cache.read(&self.core, wanted, from, to) {
            Ok(part) => {
                for events in lock_batches(part.events()) {
                    self.with_deferred_wakes(woken, |registry| {
                        for_each_revision(events, |event, revision| registry.offer_to_scanning(event, revision));
                    });
                }
                self.with_deferred_wakes(woken, |registry| registry.advance_scan(part.next));
            }
            Err(error) => {
                let error_action = self.error_action(error);
                self.with_deferred_wakes(woken, |registry| registry.shared_scan.error_action = Some(error_action));
            }
        }
        true
    }
}

/// Splits events into batches of whole revisions, so that the caller can release the lock between batches.
fn lock_batches(events: &[Arc<EventRecord>]) -> impl Iterator<Item = &[Arc<EventRecord>]> {
    let mut left = events;
    std::iter::from_fn(move || {
        let mut count = EVENTS_PER_HOLD.min(left.len());
        while count > 0 && count < left.len() && left[count].main == left[count - 1].main {
            count += 1;
        }
        let (part, rest) = left.split_at(count);
        left = rest;
        (!part.is_empty()).then_some(part)
    })
}

impl Registry {
    /// Returns a batch of the watchers that have waited longest at `Stage::Near`. The batch holds either only watchers
    /// of single keys or only watchers of ranges, because the two kinds are read in different ways. The first waiting
    /// watcher decides the kind. A watcher whose stream's queue is full is parked instead, since it would take no event.
    fn next_near(&mut self) -> Vec<Near> {
        let is_full =
            |address: &Address| self.streams.get(&address.stream).is_some_and(|stream| stream.history_capacity() == 0);
        let full: Vec<Address> =
            self.lists.near.iter().take(BATCH).map(|&(_, address)| address).filter(is_full).collect();
        for address in full {
            if let Some(Stage::Near { from, .. }) = self.stage_of(address) {
                self.park(address, from);
            }
        }

        let mut next: Vec<Near> = Vec::new();
        for &(ticket, address) in self.lists.near.iter().take(BATCH) {
            let Some(watcher) = self.watcher(address) else { continue };
            let range = &watcher.spec.range;
            let is_single = |range: &KeyRange| matches!(range.end, RangeEnd::Single);
            if next.first().is_none_or(|first| is_single(&first.range) == is_single(range)) {
                let (from, prev_kv) = (watcher.first, watcher.spec.prev_kv);
                next.push(Near { address, ticket, from, range: range.clone(), prev_kv });
            }
        }
        next
    }

    /// Returns whether the watcher's stage still matches the copy in `near`. The stage can change while history is read
    /// without the lock.
    fn is_unchanged(&self, near: &Near) -> bool {
        self.stage_of(near.address) == Some(near.stage())
    }

    /// Queues an event for a watcher, provided that the watcher is at `stage`. If a limit keeps the event out of the
    /// queue (`OfferResult::Full`), suspends the watcher with `park`.
    fn offer(
        &mut self,
        address: Address,
        event: &Arc<EventRecord>,
        revision: &RevisionSize<'_>,
        stage: Stage,
    ) -> OfferResult {
        let Some(stream) = self.streams.get_mut(&address.stream) else { return OfferResult::WrongStage };
        let result = stream.offer(address.watch_id, event, revision, stage, &mut self.budget);
        match result {
            OfferResult::Queued => stream.wake_once(&mut self.woken),
            OfferResult::Full => {
                let first = stream.watchers.get(&address.watch_id).map_or(0, |watcher| watcher.first);
                self.park(address, event.main.max(first));
            }
            OfferResult::Filtered | OfferResult::WrongStage => {}
        }
        result
    }

    /// Sets a watcher's next stage after a read of history that gave it all its events below revision `next`.
    ///
    /// - If the watcher's stage changed during the read, nothing happens.
    /// - If the watcher has caught up, it becomes synced.
    /// - Otherwise it waits for another read, which starts at `next`.
    fn leave_near(&mut self, near: &Near, next: i64, is_dense: bool) {
        if !self.is_unchanged(near) {
            return;
        }
        if next > self.published {
            self.join(near.address);
        } else {
            self.schedule_catch_up_with(near.address, next, is_dense);
        }
    }

    /// Ends, suspends or requeues a watcher whose history from revision `from` on could not be read.
    fn apply_error_action(&mut self, address: Address, from: i64, error_action: ErrorAction, is_corrupt: bool) {
        match error_action {
            ErrorAction::Compacted(revision) if from < revision => self.end(address, End::Compacted(revision)),
            ErrorAction::Cancel => self.end(address, End::Unreadable),
            // The watcher needs a corrupt record. If `is_corrupt` is set, the record is not repaired yet, and the
            // watcher waits. Otherwise the repair has already finished, and the watcher retries (next arm).
            //
            // A waiting watcher cannot miss its wake-up. The repair first clears the `corrupt` flag, and then takes the
            // registry's lock to wake watchers. We have held that lock since `is_corrupt` was read.
            ErrorAction::AwaitRepair if is_corrupt => self.set_stage(address, Stage::Stuck(from)),
            ErrorAction::Compacted(_) | ErrorAction::AwaitRepair | ErrorAction::Retry => {
                self.schedule_catch_up(address, from)
            }
        }
    }

    /// Plans the next step of the shared scan, which reads the log once for all watchers that are far behind. A waiting
    /// watcher joins the scan here if the next read covers the revision that it needs.
    fn plan_scan_step(&mut self, is_corrupt: bool) -> Step {
        // After a failed read, all watchers leave the shared scan, at most `BATCH` of them per call.
        if let Some(error_action) = self.shared_scan.error_action {
            for _ in 0..BATCH {
                let Some(address) = self.lists.scanning.pop_first() else {
                    self.shared_scan.error_action = None;
                    break;
                };
                if let Some(&Watcher { first, .. }) = self.watcher(address) {
                    self.apply_error_action(address, first.max(self.shared_scan.at), error_action, is_corrupt);
                }
            }
            return Step::Wait;
        }

        // A new shared scan starts at the lowest revision that a watcher needs.
        if self.lists.scanning.is_empty() {
            let Some(&(from, address)) = self.lists.far.first() else { return Step::Idle };
            if from > self.published {
                // The watcher needs a revision that does not exist yet, because a snapshot with a lower revision
                // replaced the store. It has no history to read, so mark it as synced.
                self.join(address);
                return Step::Wait;
            }
            self.shared_scan = SharedScan { at: from, ..SharedScan::default() };
        }

        let at = self.shared_scan.at;
        if at > self.published {
            self.advance_scan(at);
            return Step::Wait;
        }

        // At most `BATCH` watchers join the scan per call. If more are ready, the rest must join in a later call. A
        // watcher cannot join once the scan has passed the revision that it needs. So end this read just before the
        // lowest revision that the rest need.
        let mut to = self.published.min(at + history::RECORDS_MAX as i64 - 1);
        let reached = (at, Address::MIN)..=(to, Address::MAX);
        let joining: Vec<(i64, Address)> = self.lists.far.range(reached).take(BATCH + 1).copied().collect();
        if let Some((from, _)) = joining.get(BATCH) {
            to = from - 1;
        }
        for (from, address) in joining.into_iter().take(BATCH) {
            self.set_stage(address, Stage::Scanning);
            if let Some(spec) = self.watcher(address).map(|watcher| watcher.spec.clone()) {
                self.shared_scan.wanted.add(&spec.range, spec.prev_kv);
            }
            debug_assert!(from >= at, "a watcher joins the scan before the scan has passed its first revision");
        }
        if at <= to { Step::Read { wanted: self.shared_scan.wanted.clone(), from: at, to } } else { Step::Wait }
    }

    /// Queues an event for all watchers on the shared scan that watch its key.
    fn offer_to_scanning(&mut self, event: &Arc<EventRecord>, revision: &RevisionSize<'_>) {
        let mut takers = Vec::new();
        self.lists.scanning.visit(event.key(), &mut |address| takers.push(address));
        for address in takers {
            self.offer(address, event, revision, Stage::Scanning);
        }
    }

    /// Advances the shared scan to revision `next`. If that is beyond the last published revision, the scan's watchers
    /// have caught up. Up to `BATCH` of them then become synced, and later calls handle the rest.
    fn advance_scan(&mut self, next: i64) {
        self.shared_scan.at = next;
        if next <= self.published {
            return;
        }
        for _ in 0..BATCH {
            let Some(address) = self.lists.scanning.pop_first() else { return };
            self.join(address);
        }
    }
}
