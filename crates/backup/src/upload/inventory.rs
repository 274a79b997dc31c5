//! Tracks which objects the storage lists, and verifies them by reading them back.
//!
//! Objects that the newest restore point needs are read at once, and so are those that the listing shows as changed. Older ones
//! follow slowly, newest first. After that all are read again and again, ever more rarely, since not every damage shows in a
//! listing.
//!
//! An object is damaged only if its bytes are wrong. An object that the storage fails to return may be readable later.

use super::Context;
use crate::catalog::{RestorableRange, StoredSeries};
use crate::manifest;
use crate::names::{BaseName, ObjectName};
use crate::object::ReadBack;
use crate::storage::{ObjectInfo, StorageError};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::mem::discriminant;

/// The rate for old objects that this uploader has not read yet, bytes per ms.
const FIRST_READ_BYTES_PER_MS: u64 = 1 << 10;
/// The rate for objects that it has read before, bytes per ms.
const REREAD_BYTES_PER_MS: u64 = 16;
/// A request counts as at least so many bytes.
const REQUEST_BYTES: u64 = 16 << 10;
/// The first and the longest pause before an object is read again, ms.
const REREAD_PAUSE_MS: (u64, u64) = (60_000, 24 * 3_600_000);
/// The maximum number of requests in one tick.
const TICK_REQUESTS: usize = 32;
/// While intact objects are read for the first time, the coverage is computed about this often, whatever their number.
const COVERAGE_STEPS: usize = 16;

/// The pause after an old object could not be read, ms.
const RETRY_MS: u64 = 2_000;
/// An object counts as unreadable after this many transient errors in a row.
const FAILURES_MAX: u32 = 5;

#[derive(Clone, Debug, PartialEq, Eq)]
enum ObjectState {
    Intact,
    Damaged,
    Unreadable(StorageError),
}

/// The result of reading an object.
struct ReadResult {
    object: ObjectInfo,
    state: ObjectState,
    read_ms: u64,
    /// The pause before the object is read again. It grows while the state stays the same.
    pause_ms: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Priority {
    Urgent,
    FirstRead,
    Reread,
}

/// How much of the uploaded log can be restored, according to the last listing.
pub(super) struct Coverage {
    /// The range that reaches the newest upload without damaged or unreadable objects.
    pub(super) range: Option<RestorableRange>,
    /// Like `range`, but with the unreadable objects. Only the log outside this range is lost.
    pub(super) kept: Option<RestorableRange>,
    /// The newest usable base, its length, and the total length and number of the log objects after it.
    pub(super) newest: Option<(BaseName, u64, (u64, u64))>,
    /// The oldest base from which all objects up to the newest upload were read back.
    pub(super) verified_base: Option<BaseName>,
    /// Whether objects that the newest restore point needs are still to be read.
    pub(super) is_reading: bool,
}

#[derive(Default)]
pub(super) struct Inventory {
    listing: StoredSeries,
    /// The newest entry that had been uploaded at the time of the listing.
    index: u64,
    results: BTreeMap<String, ReadResult>,
    /// The names in `results` that are not intact.
    faulty: BTreeSet<String>,
    /// The objects that were first found intact since the last report of a change.
    unreported: usize,
    queue: VecDeque<(Priority, ObjectInfo)>,
    reading: Option<(Priority, ReadBack)>,
    /// An object whose read-back was interrupted for urgent ones.
    paused: Option<(Priority, ReadBack)>,
    /// The object whose reading failed last, and how often in a row.
    failing: Option<(String, u32)>,
    /// When the next part of an object that is not urgent may be read.
    next_background_read_ms: u64,
}

impl Inventory {
    /// The last listing.
    pub(super) fn objects(&self) -> &BTreeMap<String, ObjectInfo> {
        &self.listing.objects
    }

    /// The objects whose bytes are wrong.
    pub(super) fn damaged(&self) -> impl Iterator<Item = &str> {
        self.faulty.iter().filter(|name| self.results[*name].state == ObjectState::Damaged).map(String::as_str)
    }

    /// Returns the objects that the storage fails to return, each with its error.
    pub(super) fn unreadable(&self) -> impl Iterator<Item = (&str, &StorageError)> {
        self.faulty.iter().filter_map(|name| match &self.results[name].state {
            ObjectState::Unreadable(error) => Some((name.as_str(), error)),
            ObjectState::Intact | ObjectState::Damaged => None,
        })
    }

    /// Replaces the listing. `known_damaged` names the objects that a former uploader found damaged.
    pub(super) fn replace(&mut self, listing: StoredSeries, index: u64, known_damaged: &[String], now_ms: u64) {
        for object in known_damaged.iter().filter_map(|name| listing.objects.get(name)) {
            let result = ReadResult {
                object: object.clone(),
                state: ObjectState::Damaged,
                read_ms: 0,
                pause_ms: REREAD_PAUSE_MS.0,
            };
            self.results.entry(object.name.clone()).or_insert(result);
        }
        self.results.retain(|name, _| listing.objects.contains_key(name));
        let faulty = self.results.iter().filter(|(_, result)| result.state != ObjectState::Intact);
        self.faulty = faulty.map(|(name, _)| name.clone()).collect();

        let is_listed = |(_, read_back): &(Priority, ReadBack)| {
            listing.objects.get(&read_back.object().name) == Some(read_back.object())
        };
        (self.reading, self.paused) = (self.reading.take().filter(is_listed), self.paused.take().filter(is_listed));
        (self.listing, self.index) = (listing, index);
        self.rebuild_queue(now_ms);
    }

    /// Forgets objects that the uploader has removed. Returns whether any of them was still to be read.
    pub(super) fn forget(&mut self, names: &[String]) -> bool {
        if names.is_empty() {
            return false;
        }
        let before = self.queue.len();
        self.queue.retain(|(_, object)| !names.contains(&object.name));
        self.queue.len() < before
    }

    fn state(&self, path: &str) -> Option<&ObjectState> {
        let result = self.results.get(path).filter(|result| self.listing.objects.get(path) == Some(&result.object));
        result.map(|result| &result.state)
    }

    fn usable(&self) -> StoredSeries {
        self.listing.filtered(|path| self.state(path).is_none_or(|state| *state == ObjectState::Intact))
    }

    /// Sorts the objects that are to be read.
    fn rebuild_queue(&mut self, now_ms: u64) {
        let needed_from = self.usable().bases.last().map_or(0, |base| base.index);
        let is_under_way = |object: &ObjectInfo| {
            [&self.reading, &self.paused].into_iter().flatten().any(|(_, read_back)| read_back.object() == object)
        };

        let mut queue = Vec::new();
        for name in self.listing.names() {
            let object = self.listing.object(name);
            let (index, is_needed) = match name {
                ObjectName::Base(base) => (base.index, base.index >= needed_from),
                ObjectName::Log(log) => (log.last, log.last > needed_from),
            };
            let (priority, rank) = match self.results.get(&object.name) {
                _ if is_under_way(object) => continue,
                None if !is_needed => (Priority::FirstRead, u64::MAX - index),
                Some(result) if result.object == *object && now_ms < result.read_ms + result.pause_ms => continue,
                Some(result) if result.object == *object => (Priority::Reread, result.read_ms),
                _ => (Priority::Urgent, index),
            };
            queue.push((priority, rank, object.clone()));
        }
        queue.sort_by_key(|&(priority, rank, _)| (priority, rank));
        self.queue = queue.into_iter().map(|(priority, _, object)| (priority, object)).collect();
    }

    /// Whether urgent objects are still to be read.
    pub(super) fn is_reading(&self) -> bool {
        matches!(self.reading, Some((Priority::Urgent, _))) || matches!(self.queue.front(), Some((Priority::Urgent, _)))
    }

    /// Reads back the objects that are due. Returns whether the coverage may have changed.
    pub(super) fn read(&mut self, context: &mut Context<'_>) -> Result<bool, StorageError> {
        let (now_ms, mut bytes, mut has_changed) = (context.input.now_ms, 0, false);
        for _ in 0..TICK_REQUESTS {
            let Some((priority, mut read_back)) = self.next(context) else { break };
            let step_bytes = read_back.bytes_left().clamp(REQUEST_BYTES, context.budget.bytes());
            context.budget.count(step_bytes);
            let rate = if priority == Priority::FirstRead { FIRST_READ_BYTES_PER_MS } else { REREAD_BYTES_PER_MS };
            if priority != Priority::Urgent {
                self.next_background_read_ms = now_ms + step_bytes / rate;
            }

            let stepped = self.step(&mut read_back, context);
            if stepped.is_err() && priority != Priority::Urgent {
                // An old object is no reason to call the backup broken.
                (self.paused, self.next_background_read_ms) = (Some((priority, read_back)), now_ms + RETRY_MS);
                break;
            }
            match stepped? {
                None => self.reading = Some((priority, read_back)),
                Some(state) => has_changed |= self.record(read_back.object().clone(), state, priority, now_ms),
            }
            bytes += step_bytes;
            if bytes >= context.budget.bytes() {
                break;
            }
        }
        Ok(has_changed)
    }

    /// Records an object's state. Returns whether the coverage should be computed again.
    fn record(&mut self, object: ObjectInfo, state: ObjectState, priority: Priority, now_ms: u64) -> bool {
        let is_new = self.state(&object.name).map(discriminant) != Some(discriminant(&state));
        let was_faulty = self.faulty.remove(&object.name);
        let last_pause_ms = self.results.get(&object.name).filter(|_| !is_new).map_or(0, |result| result.pause_ms);
        let (pause_ms, is_intact) =
            ((4 * last_pause_ms).clamp(REREAD_PAUSE_MS.0, REREAD_PAUSE_MS.1), state == ObjectState::Intact);
        self.faulty.extend((!is_intact).then(|| object.name.clone()));
        self.results.insert(object.name.clone(), ReadResult { object, state, read_ms: now_ms, pause_ms });

        // The newest restore point may now need older objects.
        if !is_intact {
            self.rebuild_queue(now_ms);
        }

        // An unread object already counts as usable, so finding it intact can only extend the verified range. The coverage takes
        // a pass over all objects, so such news is gathered until this kind of reading ends.
        let is_expected = is_intact && !was_faulty;
        self.unreported += usize::from(is_new && is_expected);
        let goes_on = self.queue.front().is_some_and(|(next, _)| *next == priority);
        let is_due = (is_new && !is_expected)
            || (self.unreported > 0 && (!goes_on || self.unreported * COVERAGE_STEPS >= self.listing.objects.len()));
        if is_due {
            self.unreported = 0;
        }
        is_due
    }

    /// Reads the next part. A failure counts against the object only if the manifest can be read at the same time.
    fn step(&mut self, read_back: &mut ReadBack, context: &Context<'_>) -> Result<Option<ObjectState>, StorageError> {
        let (outcome, name) = (read_back.step(context.storage, context.budget.bytes()), &read_back.object().name);
        let failures = self.failing.take_if(|(failing, _)| failing == name).map_or(0, |(_, failures)| failures);
        let error = match outcome {
            Ok(checked) => {
                return Ok(checked.map(|checked| checked.map_or(ObjectState::Damaged, |()| ObjectState::Intact)));
            }
            Err(error) => error,
        };

        manifest::read(context.storage, context.directory)?;
        if error.is_permanent() || failures + 1 >= FAILURES_MAX {
            return Ok(Some(ObjectState::Unreadable(error)));
        }
        self.failing = Some((name.clone(), failures + 1));
        Err(error)
    }

    /// Returns the object to read next, if a read is due.
    fn next(&mut self, context: &Context<'_>) -> Option<(Priority, ReadBack)> {
        if let Some(slow) = self.reading.take_if(|(priority, _)| *priority != Priority::Urgent) {
            self.paused = Some(slow);
        }
        if self.reading.is_some() {
            return self.reading.take();
        }
        if !self.is_reading() {
            if context.input.now_ms < self.next_background_read_ms {
                return None;
            }
            if self.paused.is_some() {
                return self.paused.take();
            }
        }
        let (priority, object) = self.queue.pop_front()?;
        Some((priority, ReadBack::new(object, context.member.key.clone())))
    }

    pub(super) fn coverage(&self) -> Coverage {
        // A new base may be ahead of the log for a moment, and is then a range of its own.
        let reaching =
            |listing: &StoredSeries| listing.restorable_ranges().into_iter().find(|range| range.last >= self.index);
        let usable = self.usable();
        let range = reaching(&usable);
        let kept = reaching(&self.listing.filtered(|path| self.state(path) != Some(&ObjectState::Damaged)));

        let newest = range.and(usable.bases.last()).map(|&base| {
            let logs = usable.logs_after(base.index);
            let log_bytes = logs.iter().map(|&log| usable.object(ObjectName::Log(log)).bytes).sum();
            (base, usable.object(ObjectName::Base(base)).bytes, (log_bytes, logs.len() as u64))
        });
        let verified_base = reaching(&self.listing.filtered(|path| self.state(path) == Some(&ObjectState::Intact)))
            .map(|range| range.from);
        Coverage { range, kept, newest, verified_base, is_reading: self.is_reading() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::names::LogName;

    /// Returns the inventory of a log with this many objects, which lie between two bases.
    fn inventory(logs: u64) -> Inventory {
        let base = |index| BaseName { index, revision: 1, unix_s: 1 };
        let mut listing = StoredSeries {
            bases: vec![base(0), base(logs)],
            logs: (1..=logs).map(|index| LogName { first: index, last: index, revision: 1, unix_s: 1 }).collect(),
            ..StoredSeries::default()
        };
        let object = |name: ObjectName| ObjectInfo { name: name.path(""), bytes: 1, version: String::new() };
        listing.objects = listing.names().map(object).map(|object| (object.name.clone(), object)).collect();

        let mut inventory = Inventory::default();
        inventory.replace(listing, logs, &[], 0);
        inventory
    }

    #[test]
    fn a_longer_backup_needs_no_more_passes_over_its_listing() {
        for logs in [100, 1_000] {
            let (mut inventory, mut verified) = (inventory(logs), Vec::new());
            while let Some((priority, object)) = inventory.queue.pop_front() {
                if inventory.record(object, ObjectState::Intact, priority, 0) {
                    verified.push(inventory.coverage().verified_base.map(|base| base.index));
                }
            }
            assert!(verified.len() <= COVERAGE_STEPS + 1, "{}", verified.len());
            assert_eq!((verified[0], verified[verified.len() - 1]), (Some(logs), Some(0)));
        }
    }

    #[test]
    fn damage_and_its_end_are_reported_at_once() {
        let mut inventory = inventory(100);
        let (priority, object) = inventory.queue[50].clone();
        assert!(inventory.record(object.clone(), ObjectState::Damaged, priority, 0));
        assert!(inventory.damaged().eq([object.name.as_str()]));
        assert!(inventory.record(object, ObjectState::Intact, priority, 0));
        assert_eq!(inventory.damaged().count(), 0);
    }
}
