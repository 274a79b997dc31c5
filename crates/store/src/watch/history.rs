//! Reads history for watchers that are behind, in chunks that are bounded in records and bytes.
//!
//! For a watcher of a single key, the key index names the records to read. For watchers of ranges, a part of the
//! revision log is scanned once for all watchers that need it. A chunk always consists of whole revisions.

use super::event::{EventRecord, OVERHEAD_BYTES};
use super::steps::step;
use crate::error::DiskError;
use crate::kv::encode::{TAG_KEY, key_of, put_bytes};
use crate::mvcc::state::Core;
use crate::storage::key_index::Version;
use crate::storage::revlog::{Found, SegmentSet};
use bytes::Bytes;
use std::sync::Arc;
use std::sync::atomic::Ordering::Acquire;

/// Limit on the records that one read of history (a [`Chunk`]) returns. A read exceeds it only to complete its last
/// revision.
pub(super) const RECORDS_MAX: usize = 4_096;

/// The result of one bounded read of past changes. It consists of whole revisions.
pub(super) struct Chunk {
    /// The changes, in order.
    pub(super) events: Vec<Arc<EventRecord>>,
    /// The revision at which the next read must start. `events` holds all requested changes up to `next - 1`.
    pub(super) next: i64,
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

/// Reads the changes of a key from revision `from` to `to`, inclusive. Once the events would fill `bytes_max` bytes of a
/// queue, or the read reaches `RECORDS_MAX` records, it completes the current revision and stops.
pub(super) fn of_key(core: &Core, key: &[u8], from: i64, to: i64, bytes_max: usize) -> Result<Chunk, HistoryError> {
    trusted(core, from, || {
        let (view, (versions, next)) = {
            let state = core.state.read();
            if from < state.compact_revision {
                return Err(HistoryError::Compacted(state.compact_revision));
            }
            let versions = state.index.get(key);
            let first = versions.partition_point(|version| version.main < from);
            (state.view.clone(), versions_for_chunk(versions.range(first..versions.len()), to, bytes_max))
        };

        let mut events = Vec::with_capacity(versions.len());
        for version in versions {
            let read = view.read(version.location);
            let unread_sub = (read.is_err() && !version.is_deletion()).then_some(version.sub);
            let key_value = read.map_or_else(|_| only_key(key), |record| record.key_value);

            let previous_bytes = core.state.read().previous_bytes(key, version.main);
            let mut event = EventRecord::new(version.main, version.is_deletion(), key_value, previous_bytes);
            event.unread_sub = unread_sub;
            events.push(Arc::new(event));
        }
        Ok(Chunk { events, next })
    })
}

fn only_key(key: &[u8]) -> Bytes {
    let mut key_value = Vec::new();
    put_bytes(&mut key_value, TAG_KEY, key);
    key_value.into()
}

/// Selects the versions of a key for one read. Returns them, and the revision at which the next read must start. The
/// selection goes up to revision `to`. If it reaches `RECORDS_MAX` records or `bytes_max` bytes before that, it
/// completes the current revision and stops.
fn versions_for_chunk(versions: impl Iterator<Item = Version>, to: i64, bytes_max: usize) -> (Vec<Version>, i64) {
    let (mut taken, mut bytes) = (Vec::new(), 0);
    for version in versions.take_while(|version| version.main <= to) {
        step();
        let is_full = taken.len() >= RECORDS_MAX || bytes >= bytes_max;
        if is_full && taken.last().is_some_and(|last: &Version| last.main != version.main) {
            return (taken, version.main);
        }
        bytes += version.location.key_value_bytes() + OVERHEAD_BYTES;
        taken.push(version);
    }
    (taken, to + 1)
}

/// Reads the changes of all keys from revision `from` to `to`, inclusive. Once the read reaches `bytes_max` bytes or
/// `RECORDS_MAX` records, it completes the current revision and stops.
pub(super) fn of_all(core: &Core, from: i64, to: i64, bytes_max: usize) -> Result<Chunk, HistoryError> {
    trusted(core, from, || {
        let view = core.state.read().view.clone();
        let chunk = scan(core, &view, from, to, bytes_max)?;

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

fn scan(core: &Core, view: &Arc<SegmentSet>, from: i64, to: i64, bytes_max: usize) -> Result<Chunk, HistoryError> {
    let (mut events, mut bytes, mut last) = (Vec::new(), 0, from);
    let mut records = view.scan(from);
    while let Some(Found { record, damage }) = records.next_found().map_err(HistoryError::Corrupt)? {
        step();
        let main = record.revision.main;
        if main > to {
            break;
        }
        if (events.len() >= RECORDS_MAX || bytes >= bytes_max) && main != last {
            return Ok(Chunk { events, next: main });
        }

        last = main;
        bytes += record.key_value.len();

        // The record's bytes are a slice of a large read buffer. Copy them, so that a queued event does not keep the
        // whole buffer in memory.
        let key_value = Bytes::copy_from_slice(&record.key_value);
        let previous_bytes = core.state.read().previous_bytes(key_of(&key_value), main);
        let mut event = EventRecord::new(main, record.deletion, key_value, previous_bytes);
        if damage.is_some() && !record.deletion {
            event.unread_sub = Some(record.revision.sub as u32);
        }
        events.push(Arc::new(event));
    }
    Ok(Chunk { events, next: to + 1 })
}

/// Runs `read`, which reads the changes from revision `from` on. Returns its result, unless the store is in quarantine
/// or was replaced during the read.
fn trusted(core: &Core, from: i64, read: impl FnOnce() -> Result<Chunk, HistoryError>) -> Result<Chunk, HistoryError> {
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
