//! Reads history for watchers that are behind, in chunks that are bounded in records and bytes.
//!
//! For a watcher of a few keys, the key index names the records to read. For other watchers, a part of the
//! revision log is scanned once for all watchers that need it, and only their keys become events. A chunk always consists
//! of whole revisions.

use super::event::{EventRecord, OVERHEAD_BYTES};
use super::steps::step;
use crate::error::DiskError;
use crate::kv::encode::{TAG_KEY, key_of, put_bytes};
use crate::kv::range::{KeyRange, RangeEnd};
use crate::kv::union::KeyUnion;
use crate::mvcc::state::{Core, key_work};
use crate::storage::key_index::{KeyIndex, Version};
use crate::storage::revlog::{Found, Scanned, SegmentSet};
use bytes::Bytes;
use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::iter;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::sync::atomic::Ordering::Acquire;

/// Limit on the records that one read of history (a [`Chunk`]) returns. A read exceeds it only to complete its last
/// revision.
pub(super) const RECORDS_MAX: usize = 4_096;

/// The key index serves a range if a visit of all its keys costs at most this much, since each read repeats that visit.
/// That allows about 200 keys, including deleted ones.
const FEW_KEYS_WORK_MAX: u64 = 36 << 10;

/// If the watchers of one scan have more separate ranges than this, it reads all keys. That bounds the cost of copying and
/// comparing [`Wanted`].
const SPANS_MAX: usize = 256;

/// The threshold for a *dense* watcher: one that matched at least 1 in this many records in its last read of history.
///
/// A watcher that is far behind usually waits for a shared scan of the log. A dense watcher gets its own reads instead.
/// That wastes little work, because the watcher needs many of the records.
pub(super) const DENSE_RATIO: usize = 16;

/// The filter of one scan: the keys of its watchers, and whether any of them gets previous values.
#[derive(Clone, Default)]
pub(super) struct Wanted {
    /// Contains at least the keys of all watchers.
    keys: KeyUnion,
    /// Whether any of them gets previous values. The size of each one costs a search of the key index.
    previous: bool,
}

impl Wanted {
    pub(super) fn add(&mut self, range: &KeyRange, previous: bool) {
        self.previous |= previous;
        self.keys.add(range.clone());
        if self.keys.span_count() > SPANS_MAX {
            self.add_all_keys(previous);
        }
    }

    pub(super) fn add_all_keys(&mut self, previous: bool) {
        self.add(&KeyRange { start: Bytes::new(), end: RangeEnd::Open }, previous);
    }

    pub(super) fn has_previous(&self) -> bool {
        self.previous
    }

    pub(super) fn includes(&self, other: &Self) -> bool {
        self.keys.includes(&other.keys) && (self.previous || !other.previous)
    }
}

/// The result of one bounded read of past changes. It consists of whole revisions.
pub(super) struct Chunk {
    /// The changes, in order.
    pub(super) events: Vec<Arc<EventRecord>>,
    /// The revision at which the next read must start. `events` holds all requested changes up to `next - 1`.
    pub(super) next: i64,
    /// The number of changes of other keys that the read has passed.
    pub(super) skipped: usize,
}

/// The reason why a chunk of history cannot be read.
pub(super) enum HistoryError {
    /// The first requested revision is compacted. The value is the compact revision.
    Compacted(i64),
    /// A record cannot be read.
    Corrupt(DiskError),
    /// The store is in quarantine: its data may be wrong, so none of it is served.
    Quarantined,
    /// A snapshot replaced the store during the read. The caller must read again.
    Replaced,
}

/// Reads the changes of a range from revision `from` to `to`, inclusive, at the places that the key index names. Once the
/// events would fill `bytes_max` bytes of a queue, or the read reaches `RECORDS_MAX` records, it completes the current
/// revision and stops. Returns `None` if the range has too many keys.
pub(super) fn of_few_keys(
    core: &Core,
    range: &KeyRange,
    from: i64,
    to: i64,
    bytes_max: usize,
) -> Result<Option<Chunk>, HistoryError> {
    trusted(core, from, || {
        let state = core.state.read();
        if from < state.compact_revision {
            return Err(HistoryError::Compacted(state.compact_revision));
        }
        let Some(keys) = changed_keys(&state.index, range, from) else { return Ok(None) };
        let (changes, next) = changes_for_chunk(merged(&state.index, &keys, from), to, bytes_max);
        let view = state.view.clone();
        drop(state);

        let mut events = Vec::with_capacity(changes.len());
        for (key, version) in changes {
            let read = view.read(version.location);
            let unread_sub = (read.is_err() && !version.is_deletion()).then_some(version.sub);
            let key_value = read.map_or_else(|_| only_key(key), |record| record.key_value);

            let previous_bytes = core.state.read().previous_bytes(key, version.main);
            let mut event = EventRecord::new(version.main, version.is_deletion(), key_value, previous_bytes);
            event.unread_sub = unread_sub;
            events.push(Arc::new(event));
        }
        Ok(Some(Chunk { events, next, skipped: 0 }))
    })
}

/// Returns the keys of a range that have changed from revision `from` on, unless the range has too many keys to look at.
fn changed_keys(index: &KeyIndex, range: &KeyRange, from: i64) -> Option<Vec<Vec<u8>>> {
    if index.count_live(range) * key_work(&[]) > FEW_KEYS_WORK_MAX {
        return None;
    }

    // The count leaves out deleted keys. The first key is taken however long it is.
    let (mut changed, mut work) = (Some(Vec::new()), 0);
    index.walk(range, &mut |key, versions| {
        changed.take_if(|_| work > FEW_KEYS_WORK_MAX);
        let Some(changed) = &mut changed else { return ControlFlow::Break(()) };
        if versions.last().is_some_and(|last| last.main >= from) {
            changed.push(key.to_vec());
        }
        work += key_work(key);
        ControlFlow::Continue(())
    });
    changed
}

/// A version with its key.
type Change<'a> = (&'a [u8], Version);

/// Returns the versions of the keys from revision `from` on, in the order of the log.
fn merged<'a>(index: &KeyIndex, keys: &'a [Vec<u8>], from: i64) -> impl Iterator<Item = Change<'a>> {
    let changes = |key: &'a Vec<u8>| {
        let versions = index.get(key);
        let first = versions.partition_point(|version| version.main < from);
        versions.range(first..versions.len()).map(|version| (&key[..], version)).peekable()
    };
    let order = |position: usize, (_, version): &Change<'_>| Reverse((version.main, version.sub, position));

    let mut of_keys = Vec::from_iter(keys.iter().map(changes));
    let firsts = of_keys.iter_mut().enumerate().filter_map(|(position, rest)| Some(order(position, rest.peek()?)));
    let mut heads: BinaryHeap<_> = firsts.collect();
    iter::from_fn(move || {
        let Reverse((_, _, position)) = heads.pop()?;
        let change = of_keys[position].next();
        heads.extend(of_keys[position].peek().map(|next| order(position, next)));
        change
    })
}

fn only_key(key: &[u8]) -> Bytes {
    let mut key_value = Vec::new();
    put_bytes(&mut key_value, TAG_KEY, key);
    key_value.into()
}

/// Selects the changes for one read. Returns them, and the revision at which the next read must start. The selection goes
/// up to revision `to`. If it reaches `RECORDS_MAX` records or `bytes_max` bytes before that, it completes the current
/// revision and stops.
fn changes_for_chunk<'a>(
    changes: impl Iterator<Item = Change<'a>>,
    to: i64,
    bytes_max: usize,
) -> (Vec<Change<'a>>, i64) {
    let (mut taken, mut bytes) = (Vec::new(), 0);
    for (key, version) in changes.take_while(|(_, version)| version.main <= to) {
        step();
        let is_full = taken.len() >= RECORDS_MAX || bytes >= bytes_max;
        if is_full && taken.last().is_some_and(|(_, last): &Change<'_>| last.main != version.main) {
            return (taken, version.main);
        }
        bytes += version.location.key_value_bytes() + OVERHEAD_BYTES;
        taken.push((key, version));
    }
    (taken, to + 1)
}

/// Reads the `wanted` changes from revision `from` to `to`, inclusive. Once the read reaches `bytes_max` bytes or
/// `RECORDS_MAX` records of any keys, it completes the current revision and stops.
pub(super) fn of_ranges(
    core: &Core,
    wanted: &Wanted,
    from: i64,
    to: i64,
    bytes_max: usize,
) -> Result<Chunk, HistoryError> {
    trusted(core, from, || {
        let view = core.state.read().view.clone();
        let chunk = scan(core, &view, wanted, from, to, bytes_max)?;

        // A compaction to a revision after `from` may have removed records during the scan.
        check(core, from)?;
        Ok(chunk)
    })
}

/// Checks that the history from revision `from` on may be served: the store is not in quarantine, and `from` is not
/// compacted.
pub(super) fn check(core: &Core, from: i64) -> Result<(), HistoryError> {
    if core.health.is_quarantined() {
        return Err(HistoryError::Quarantined);
    }
    let compact_revision = core.state.read().compact_revision;
    if from < compact_revision { Err(HistoryError::Compacted(compact_revision)) } else { Ok(()) }
}

fn scan(
    core: &Core,
    view: &Arc<SegmentSet>,
    wanted: &Wanted,
    from: i64,
    to: i64,
    bytes_max: usize,
) -> Result<Chunk, HistoryError> {
    let mut chunk = Chunk { events: Vec::new(), next: to + 1, skipped: 0 };
    let (mut records, mut bytes, mut last) = (view.scan(from), 0, from);
    while let Some(scanned) = records.next_scanned(Some(&wanted.keys)).map_err(HistoryError::Corrupt)? {
        step();
        let (main, read_bytes) = match &scanned {
            Scanned::Found(Found { record, .. }) => (record.revision.main, record.key_value.len()),
            &Scanned::Skipped { main, read_bytes } => (main, read_bytes),
        };
        let is_full = chunk.events.len() + chunk.skipped >= RECORDS_MAX || bytes >= bytes_max;
        if main > to || (is_full && main != last) {
            chunk.next = chunk.next.min(main);
            break;
        }

        last = main;
        bytes += read_bytes;
        match scanned {
            Scanned::Found(found) => chunk.events.push(Arc::new(event_of(core, found, wanted))),
            Scanned::Skipped { .. } => chunk.skipped += 1,
        }
    }
    Ok(chunk)
}

fn event_of(core: &Core, Found { record, damage }: Found, wanted: &Wanted) -> EventRecord {
    let (key, main) = (key_of(&record.key_value), record.revision.main);
    let previous_bytes = if wanted.previous { core.state.read().previous_bytes(key, main) } else { 0 };
    let mut event = EventRecord::new(main, record.deletion, record.key_value, previous_bytes);
    if damage.is_some() && !record.deletion {
        event.unread_sub = Some(record.revision.sub as u32);
    }
    event
}

/// Runs `read`, which reads the changes from revision `from` on. Returns its result, unless the store is in quarantine
/// or was replaced during the read.
fn trusted<T>(core: &Core, from: i64, read: impl FnOnce() -> Result<T, HistoryError>) -> Result<T, HistoryError> {
    let installs = core.installs.load(Acquire);
    let chunk = check(core, from).and_then(|()| read());
    if core.health.is_quarantined() {
        return Err(HistoryError::Quarantined);
    }
    if core.installs.load(Acquire) != installs {
        return Err(HistoryError::Replaced);
    }
    chunk
}
