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
use std::collections::{BTreeMap, VecDeque};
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
        self.results.iter().filter(|(_, result)| result.state == ObjectState::Damaged).map(|(name, _)| name.as_str())
    }

    /// Returns the objects that the storage fails to return, each with its error.
    pub(super) fn unreadable(&self) -> impl Iterator<Item = (&str, &StorageError)> {
        self.results.iter().filter_map(|(name, result)| match &result.state {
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

        let is_listed = |(_, read_back): &(Priority, ReadBack)| {
            listing.objects.get(&read_back.object().name) == Some(read_back.object())
        };
        (self.reading, self.paused) = (self.reading.take().filter(is_listed), self.paused.take().filter(is_listed));
        (self.listing, self.index) = (listing, index);
        self.rebuild_queue(now_ms);
    }

    /// Forgets objects that the uploader has removed. Returns whether any of them was still to be read.
    pub(super) fn forget(&mut self, names: &[String]) -> bool {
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
                Some(state) => has_changed |= self.record(read_back.object().clone(), state, now_ms),
            }
            bytes += step_bytes;
            if bytes >= context.budget.bytes() {
                break;
            }
        }
        Ok(has_changed)
    }

    /// Records an object's state. Returns whether the state has changed.
    fn record(&mut self, object: ObjectInfo, state: ObjectState, now_ms: u64) -> bool {
        let is_new = self.state(&object.name).map(discriminant) != Some(discriminant(&state));
        let last_pause_ms = self.results.get(&object.name).filter(|_| !is_new).map_or(0, |result| result.pause_ms);
        let (pause_ms, is_intact) =
            ((4 * last_pause_ms).clamp(REREAD_PAUSE_MS.0, REREAD_PAUSE_MS.1), state == ObjectState::Intact);
        self.results.insert(object.name.clone(), ReadResult { object, state, read_ms: now_ms, pause_ms });

        // The newest restore point may now need older objects.
        if !is_intact {
            self.rebuild_queue(now_ms);
        }
        is_new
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
