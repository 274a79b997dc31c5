//! Events that are encoded while the client reads them. One revision can delete gigabytes, and a watcher with `prev_kv`
//! must get all of those values in one message.
//!
//! A message begins with its length, so the events are first measured by the key index. After that a watcher holds no
//! value between two chunks. An event that is larger than a chunk waits in a cache that all watchers share.

use super::WatchHub;
use super::event::EventRecord;
use super::history::RECORDS_MAX;
use super::interests::Address;
use crate::error::{DiskError, Error};
use crate::kv::encode::{field_length, put_varint};
use crate::mvcc::scan::KeptFiles;
use crate::mvcc::state::{READ_WORK, TURN_WORK};
use crate::storage::revlog::SegmentSet;
use bytes::Bytes;
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::ops::Range;
use std::sync::atomic::Ordering::Acquire;
use std::sync::{Arc, Weak};

/// Tag of `WatchResponse.events`.
const TAG_EVENTS: u8 = 0x5a;
/// The work of finding an event's previous record in the index.
const LOOKUP_WORK: u64 = 1 << 10;
/// A larger event is sent in several chunks.
const WHOLE_BYTES_MAX: usize = 32 << 10;
const CACHE_BYTES_MAX: usize = 32 << 20;

type Records = Vec<Arc<EventRecord>>;

/// One watcher's events of whole revisions.
pub struct LargeEvents {
    /// The watcher.
    pub watch_id: i64,
    /// After these events are sent, the watcher has all its events up to this revision.
    pub revision: i64,
    stream: u64,
    with_previous: bool,
    events: Arc<Records>,
    /// How many events are measured, and the length of those among them that are not sent.
    measured: usize,
    unsent_bytes: usize,
    /// The next event to send, and how much of it is sent.
    next: usize,
    offset: usize,
    /// The files that hold the previous values.
    views: Vec<Arc<SegmentSet>>,
    cache: Arc<Mutex<EventCache>>,
    hub: WatchHub,
}

/// The events that make up one message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Portion {
    /// Their number.
    pub events: usize,
    /// Their length as fields of a `WatchResponse`.
    pub bytes: usize,
    /// Whether further events follow.
    pub is_fragment: bool,
}

/// Tells what a [`LargeEvents`] holds, without keeping any of it.
pub struct MemoryUse {
    events: Weak<Records>,
    /// The files that it keeps open.
    pub files: KeptFiles,
}

impl MemoryUse {
    /// Returns this watcher's part of the memory of its events. The part grows when other watchers are done with them.
    pub fn bytes(&self) -> usize {
        let part = |event: &Arc<EventRecord>| {
            size_of::<usize>() + (size_of::<EventRecord>() + event.bytes()) / Arc::strong_count(event)
        };
        self.events.upgrade().map_or(0, |events| events.iter().map(part).sum())
    }
}

impl LargeEvents {
    /// The most bytes that one call of [`Self::put_next`] appends: a part of an event, with a tag and a length.
    pub const PUT_BYTES_MAX: usize = WHOLE_BYTES_MAX + 11;

    pub(super) fn new(
        hub: &WatchHub,
        Address { stream, watch_id }: Address,
        revision: i64,
        with_previous: bool,
        events: Records,
    ) -> Self {
        let mut shared = hub.shared.event_cache.lock();
        let cache = shared.upgrade().unwrap_or_default();
        *shared = Arc::downgrade(&cache);
        drop(shared);

        let events = share_records(&cache, hub.core.installs.load(Acquire), events);
        let (views, hub) = (Vec::new(), hub.clone());
        Self {
            watch_id,
            revision,
            stream,
            with_previous,
            events,
            measured: 0,
            unsent_bytes: 0,
            next: 0,
            offset: 0,
            views,
            cache,
            hub,
        }
    }

    /// Returns whether the events can be sent.
    pub fn is_measured(&self) -> bool {
        self.measured == self.events.len()
    }

    /// Measures more events, and returns the work that it took. If one is corrupt, all are given back to the hub, which
    /// repeats them after the repair or ends the watcher.
    pub fn measure(&mut self) -> u64 {
        let mut work = 0;
        while work < TURN_WORK && !self.is_measured() {
            match self.measure_next() {
                Ok(more) => work += more,
                Err(error) => {
                    let address = Address { stream: self.stream, watch_id: self.watch_id };
                    self.hub.stop_at(address, self.events[0].main, &error);
                    (self.events, self.measured, self.unsent_bytes) = (Arc::default(), 0, 0);
                }
            }
        }
        work
    }

    fn measure_next(&mut self) -> Result<u64, DiskError> {
        let core = &self.hub.core;
        if let Some(sub) = self.events[self.measured].unread_sub {
            let event = &mut Arc::make_mut(&mut self.events)[self.measured];
            *event = Arc::new(event.read_again(sub, core)?);
        }
        let event = &self.events[self.measured];
        let view = self.with_previous.then(|| event.pin_previous(core)).flatten();
        self.views.extend(view.filter(|view| !self.views.iter().any(|known| Arc::ptr_eq(known, view))));

        // A message that has begun cannot report an error. So once damage is known, the values are read beforehand.
        let (mut work, length) = (LOOKUP_WORK, event.pinned_length(self.with_previous));
        if !core.health.is_sound() {
            event.put_pinned(self.with_previous, &mut Vec::new())?;
            work += READ_WORK + length as u64;
        }
        self.unsent_bytes += field_length(length);
        self.measured += 1;
        Ok(work)
    }

    /// Returns what the measured events hold.
    pub fn memory_use(&self) -> MemoryUse {
        MemoryUse { events: Arc::downgrade(&self.events), files: KeptFiles::of(&self.views) }
    }

    /// Returns the next events that stay below `bytes_max`, but at least one. Returns `None` when all are sent.
    pub fn next_portion(&self, bytes_max: usize) -> Option<Portion> {
        let unsent = &self.events[self.next..];
        let (mut events, mut bytes) = (unsent.len(), self.unsent_bytes);
        if bytes >= bytes_max {
            (events, bytes) = (0, 0);
            for length in unsent.iter().map(|event| field_length(event.pinned_length(self.with_previous))) {
                if bytes + length >= bytes_max && events > 0 {
                    break;
                }
                (events, bytes) = (events + 1, bytes + length);
            }
        }
        (events > 0).then_some(Portion { events, bytes, is_fragment: events < unsent.len() })
    }

    /// Appends the next event, or the next part of a large one, as a field of a `WatchResponse`. Returns the work that
    /// it took. After an error nothing is appended, and the call can be repeated.
    pub fn put_next(&mut self, out: &mut Vec<u8>) -> Result<u64, Error> {
        let event = &self.events[self.next];
        let length = event.pinned_length(self.with_previous);
        let (before, end) = (out.len(), length.min(self.offset + WHOLE_BYTES_MAX));
        if self.offset == 0 {
            out.push(TAG_EVENTS);
            put_varint(out, length as u64);
        }

        let work = if length > WHOLE_BYTES_MAX {
            self.put_part(event, length, self.offset..end, out)
        } else {
            self.put_whole(event, length, out)
        };
        let work = work.inspect_err(|_| out.truncate(before))?;

        self.unsent_bytes -= out.len() - before;
        (self.next, self.offset) = if end == length { (self.next + 1, 0) } else { (self.next, end) };
        Ok(work)
    }

    /// Appends an event that must have `length` bytes, and returns the work that it took.
    fn put_whole(&self, event: &EventRecord, length: usize, out: &mut Vec<u8>) -> Result<u64, Error> {
        let before = out.len();
        event.put_pinned(self.with_previous, out).map_err(|error| self.hub.core.report_corruption(&error))?;
        if out.len() - before == length { Ok(READ_WORK + length as u64) } else { Err(Error::Corrupt) }
    }

    /// Works like [`Self::put_whole`] for a part of a large event, which waits in the cache for its other parts.
    fn put_part(
        &self,
        event: &Arc<EventRecord>,
        length: usize,
        part: Range<usize>,
        out: &mut Vec<u8>,
    ) -> Result<u64, Error> {
        let cached = self.cache.lock().get(event, length);
        if let Some(encoded) = cached {
            out.extend_from_slice(&encoded[part]);
            return Ok(WHOLE_BYTES_MAX as u64);
        }

        let mut encoded = Vec::with_capacity(length);
        let work = self.put_whole(event, length, &mut encoded)?;
        out.extend_from_slice(&encoded[part]);
        self.cache.lock().insert(event, encoded.into());
        Ok(work)
    }

    /// Returns whether the record at which [`Self::put_next`] failed may still be repaired.
    pub fn awaits_repair(&self) -> bool {
        self.hub.core.awaits_repair()
    }
}

/// Each read of history makes records of its own. So a long batch takes those of another one that ends alike and is still
/// being sent: a large revision is always the last of its batch.
fn share_records(cache: &Mutex<EventCache>, installs: u64, mut events: Records) -> Arc<Records> {
    if events.len() <= RECORDS_MAX {
        return Arc::new(events);
    }

    let ends_alike = |other: &Arc<Records>| other[other.len() - 1].is_same_change(&events[events.len() - 1]);
    let other = {
        let batches = &mut cache.lock().long_batches;
        batches.retain(|(read_at, batch)| *read_at == installs && batch.strong_count() > 0);
        batches.iter().filter_map(|(_, batch)| batch.upgrade()).find(ends_alike)
    };
    for (own, shared) in events.iter_mut().rev().zip(other.unwrap_or_default().iter().rev()) {
        if Arc::ptr_eq(own, shared) || !own.is_same_change(shared) {
            break;
        }
        *own = shared.clone();
    }

    let events = Arc::new(events);
    cache.lock().long_batches.push((installs, Arc::downgrade(&events)));
    events
}

/// The large events that were encoded last, the oldest first. The two forms of an event differ in their length.
#[derive(Default)]
pub(super) struct EventCache {
    events: VecDeque<(Weak<EventRecord>, Bytes)>,
    bytes: usize,
    /// The long batches that are being sent, each with the number of snapshots that the store had installed.
    long_batches: Vec<(u64, Weak<Records>)>,
}

impl EventCache {
    fn get(&self, event: &Arc<EventRecord>, length: usize) -> Option<Bytes> {
        let mut newest_first = self.events.iter().rev();
        let found =
            newest_first.find(|(known, encoded)| known.as_ptr() == Arc::as_ptr(event) && encoded.len() == length);
        found.map(|(_, encoded)| encoded.clone())
    }

    fn insert(&mut self, event: &Arc<EventRecord>, encoded: Bytes) {
        self.bytes += encoded.len();
        while self.bytes > CACHE_BYTES_MAX
            && let Some((_, oldest)) = self.events.pop_front()
        {
            self.bytes -= oldest.len();
        }
        self.events.push_back((Arc::downgrade(event), encoded));
    }
}
