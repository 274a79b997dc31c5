//! A small LRU cache of recently read chunks of the log.
//!
//! A stream's queue takes only a part of a chunk at a time, so a watcher comes back for the same chunk several times.
//! And after a restart, many watchers want the same history, but their clients consume it at different speeds. With the
//! cache, these events are still read and encoded only once, or twice if the watchers want different keys.
//!
//! The cache is bounded. It is cleared by a snapshot, by a compaction, and when no watcher needs history any more.

use super::event::EventRecord;
use super::history::{self, Chunk, DENSE_RATIO, HistoryError, Wanted};
use crate::kv::range::KeyRange;
use crate::mvcc::state::{Core, Source};
use std::collections::VecDeque;
use std::ops::Range;
use std::sync::atomic::Ordering::Acquire;
use std::sync::{Arc, Weak};

/// Limit on the bytes of records that one read of the revision log (a [`Chunk`]) returns. A read exceeds it only to
/// complete its last revision.
const CHUNK_BYTES: usize = 1 << 20;
/// Limit on the memory of the cache, with the encoded forms of its events. It holds a chunk for each of about ten watchers
/// that are at different places in the history.
const BYTES_MAX: usize = 32 << 20;
/// Maximum number of chunks in the cache, which is searched linearly.
const CHUNKS_MAX: usize = 64;
/// While watchers are being served, this many chunks stay whatever their size, so that they share even huge revisions.
const CHUNKS_IN_USE: usize = 4;
/// Watchers of a few keys share one copy of an event of at least this size, even if they read it at different times.
const LARGE_BYTES_MIN: usize = 32 << 10;
/// Maximum number of such events that are remembered.
const LARGE_EVENTS_MAX: usize = 64;

/// The result of [`HistoryCache::read`]: a slice of a [`Chunk`] of history. A cached chunk may hold more revisions than the
/// caller asked for, so `events` selects the requested ones.
pub(super) struct ChunkSlice {
    chunk: Arc<Chunk>,
    events: Range<usize>,
    /// The revision at which the next read must start. `events` covers all requested changes up to `next - 1`.
    pub(super) next: i64,
}

impl ChunkSlice {
    /// Returns the changes in order. They form whole revisions.
    pub(super) fn events(&self) -> &[Arc<EventRecord>] {
        &self.chunk.events[self.events.clone()]
    }

    /// Returns about how many changes of any keys these revisions have.
    pub(super) fn records(&self) -> usize {
        let Chunk { events, skipped, .. } = &*self.chunk;
        self.events.len() + (skipped * self.events.len()).checked_div(events.len()).unwrap_or(*skipped)
    }
}

/// A chunk in the cache.
struct Cached {
    /// First revision that the chunk covers.
    first: i64,
    /// The filter with which the chunk was read. The chunk serves only watchers that this filter includes.
    wanted: Wanted,
    chunk: Arc<Chunk>,
    /// The memory of the chunk once its events are encoded.
    bytes: usize,
}

impl Cached {
    fn has_revision(&self, revision: i64) -> bool {
        (self.first..self.chunk.next).contains(&revision)
    }

    fn covers(&self, wanted: &Wanted, from: i64) -> bool {
        self.has_revision(from) && self.wanted.includes(wanted)
    }

    fn is_dense(&self) -> bool {
        let Chunk { events, skipped, .. } = &*self.chunk;
        events.len() * DENSE_RATIO >= events.len() + skipped
    }
}

/// An LRU cache of the results of recent reads from the revision log.
#[derive(Default)]
pub(super) struct HistoryCache {
    /// The number of snapshots that the store had installed ([`Core::installs`]) when the cached history was read. If
    /// that number changes, a snapshot has replaced the store, and `read` clears the cache.
    installs: u64,
    /// The compact revision when the cached history was read. An encoded event may hold a previous value, which must not
    /// be served once it is compacted.
    compact_revision: i64,
    /// The chunks, least recently used first.
    chunks: VecDeque<Cached>,
    /// The latest large events that the key index has found, oldest first. An event stays only while a queue or a response holds it.
    large: VecDeque<Weak<EventRecord>>,
}

impl HistoryCache {
    /// Empties the cache and frees its memory.
    pub(super) fn clear(&mut self) {
        self.chunks = VecDeque::new();
    }

    /// Drops the least recently used chunks until the cache is within its limits, or has only `chunks_min` chunks.
    pub(super) fn trim(&mut self, chunks_min: usize) {
        let mut bytes: usize = self.chunks.iter().map(|cached| cached.bytes).sum();
        while self.chunks.len() > chunks_min
            && (bytes > BYTES_MAX || self.chunks.len() > CHUNKS_MAX)
            && let Some(oldest) = self.chunks.pop_front()
        {
            bytes -= oldest.bytes;
        }
    }

    /// Forgets everything that was read before a snapshot or a compaction. Returns the store's revision.
    fn forget_outdated(&mut self, core: &Core) -> i64 {
        let installs = core.installs.load(Acquire);
        let (newest, compact_revision) = Source::Shared(core).with(|state| (state.revision, state.compact_revision));
        if (self.installs, self.compact_revision) != (installs, compact_revision) {
            *self = Self { installs, compact_revision, ..Self::default() };
        }
        newest
    }

    /// Returns whether a cached chunk has the changes of a range at revision `from`.
    pub(super) fn has(&self, range: &KeyRange, previous: bool, from: i64) -> bool {
        let mut wanted = Wanted::default();
        wanted.add(range, previous);
        self.chunks.iter().any(|cached| cached.covers(&wanted, from))
    }

    /// Works like [`history::of_few_keys`]. A large event that other watchers still hold is shared.
    pub(super) fn read_few_keys(
        &mut self,
        core: &Core,
        range: &KeyRange,
        from: i64,
        to: i64,
        bytes_max: usize,
    ) -> Result<Option<Chunk>, HistoryError> {
        self.forget_outdated(core);
        let Some(mut chunk) = history::of_few_keys(core, range, from, to, bytes_max)? else { return Ok(None) };

        for event in chunk.events.iter_mut().filter(|event| event.bytes() >= LARGE_BYTES_MIN) {
            if let Some(shared) = self.large.iter().filter_map(Weak::upgrade).find(|other| other.is_same_change(event))
            {
                *event = shared;
                continue;
            }
            if self.large.len() == LARGE_EVENTS_MAX {
                self.large.pop_front();
            }
            self.large.push_back(Arc::downgrade(event));
        }
        Ok(Some(chunk))
    }

    /// Returns at least the `wanted` changes from revision `from` to `to`, inclusive. The result may end earlier, because
    /// one read of the log is limited in size. `ChunkSlice::next` tells where to continue.
    pub(super) fn read(
        &mut self,
        core: &Core,
        mut wanted: Wanted,
        from: i64,
        to: i64,
    ) -> Result<ChunkSlice, HistoryError> {
        let newest = self.forget_outdated(core);
        let position = self.chunks.iter().position(|cached| cached.covers(&wanted, from));
        let chunk = match position.and_then(|position| self.chunks.remove(position)) {
            Some(cached) => {
                let chunk = cached.chunk.clone();
                self.chunks.push_back(cached);
                history::check(core, from)?;
                chunk
            }
            None => {
                // Dense watchers of different keys would each read these revisions, so the second read serves all of them.
                for other in self.chunks.iter().filter(|cached| cached.has_revision(from) && cached.is_dense()) {
                    wanted.add_all_keys(other.wanted.has_previous());
                }

                let chunk = Arc::new(history::of_ranges(core, &wanted, from, to, CHUNK_BYTES)?);
                // Just after a snapshot, `to` may lie beyond the store. Such a chunk would hide the changes that come next.
                if chunk.next <= newest + 1 {
                    let bytes =
                        chunk.events.iter().map(|event| size_of::<EventRecord>() + event.encoded_memory()).sum();
                    self.chunks.push_back(Cached { first: from, wanted, chunk: chunk.clone(), bytes });
                    self.trim(CHUNKS_IN_USE);
                }
                chunk
            }
        };

        let first = chunk.events.partition_point(|event| event.main < from);
        let end = chunk.events.partition_point(|event| event.main <= to);
        let next = chunk.next.min(to + 1);
        Ok(ChunkSlice { chunk, events: first..end, next })
    }
}
