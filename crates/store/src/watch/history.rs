//! Pieces of history for watchers that are behind, bounded in records and bytes.
//!
//! Whoever watches one key is read what the key index names; whoever watches more is read a part of the log, together with all
//! others who need it. A piece is made of whole revisions.

use super::event::EventRecord;
use super::steps::step;
use crate::encode::key_of;
use crate::error::DiskError;
use crate::key_index::Version;
use crate::revlog::SegmentSet;
use crate::state::Core;
use bytes::Bytes;
use std::sync::Arc;
use std::sync::atomic::Ordering::Acquire;

/// Records in one piece, unless a single revision has more.
pub(super) const RECORDS_MAX: usize = 4_096;

/// One piece of history.
pub(super) struct Piece {
    /// The changes, in order.
    pub(super) events: Vec<Arc<EventRecord>>,
    /// The revision to go on from; everything below it was looked at.
    pub(super) next: i64,
}

/// Why there is none.
pub(super) enum Missing {
    /// The revision is compacted.
    Compacted(i64),
    /// It cannot be read.
    Broken(DiskError),
    /// The store is not to be trusted.
    Untrusted,
    /// The store was replaced meanwhile: the same is to be read once more.
    Replaced,
}

/// Changes of a key from revision `from` to `to` (both included), beyond `bytes_max` only by the last one.
pub(super) fn of_key(core: &Core, key: &[u8], from: i64, to: i64, bytes_max: usize) -> Result<Piece, Missing> {
    trusted(core, || {
        let (view, versions) = {
            let state = core.state.read();
            if from < state.compact_revision {
                return Err(Missing::Compacted(state.compact_revision));
            }
            let versions = state.index.get(key);
            let first = versions.partition_point(|version| version.main < from);
            (state.view.clone(), first_of(&versions[first..], to, bytes_max))
        };
        let (versions, next) = versions;
        let mut events = Vec::with_capacity(versions.len());
        for version in versions {
            let record = view.read(version.location).map_err(Missing::Broken)?;
            let previous_bytes = core.state.read().previous_bytes(key, version.main);
            events.push(Arc::new(EventRecord::new(version.main, record.deletion, record.key_value, previous_bytes)));
        }
        Ok(Piece { events, next })
    })
}

/// Those versions up to revision `to` that fit into a piece, and the revision behind them: no more than these are copied, however
/// many the key has.
fn first_of(versions: &[Version], to: i64, bytes_max: usize) -> (Vec<Version>, i64) {
    let (mut taken, mut bytes) = (Vec::new(), 0);
    for version in versions.iter().take_while(|version| version.main <= to) {
        step();
        let is_full = taken.len() >= RECORDS_MAX || bytes >= bytes_max;
        if is_full && taken.last().is_some_and(|last: &Version| last.main != version.main) {
            return (taken, version.main);
        }
        bytes += version.location.length as usize;
        taken.push(*version);
    }
    (taken, to + 1)
}

/// All changes from revision `from` to `to` (both included), beyond `bytes_max` only by the last one.
pub(super) fn of_all(core: &Core, from: i64, to: i64, bytes_max: usize) -> Result<Piece, Missing> {
    trusted(core, || {
        check(core, from)?;
        let view = core.state.read().view.clone();
        let piece = scan(core, &view, from, to, bytes_max)?;
        // Compaction may have overtaken the reading; then records may be missing from it.
        check(core, from)?;
        Ok(piece)
    })
}

/// Whether the history from a revision on may be told.
pub(super) fn check(core: &Core, from: i64) -> Result<(), Missing> {
    if core.quarantined.load(Acquire) {
        return Err(Missing::Untrusted);
    }
    let compact_revision = core.state.read().compact_revision;
    if from < compact_revision { Err(Missing::Compacted(compact_revision)) } else { Ok(()) }
}

fn scan(core: &Core, view: &Arc<SegmentSet>, from: i64, to: i64, bytes_max: usize) -> Result<Piece, Missing> {
    let (mut events, mut bytes, mut last) = (Vec::new(), 0, from);
    for record in view.scan(from) {
        step();
        let record = record.map_err(Missing::Broken)?;
        let main = record.revision.main;
        if main > to {
            break;
        }
        if (events.len() >= RECORDS_MAX || bytes >= bytes_max) && main != last {
            return Ok(Piece { events, next: main });
        }
        last = main;
        bytes += record.key_value.len();

        // The record is a part of a large block, which a queued event must not keep alive.
        let key_value = Bytes::copy_from_slice(&record.key_value);
        let previous_bytes = core.state.read().previous_bytes(key_of(&key_value), main);
        events.push(Arc::new(EventRecord::new(main, record.deletion, key_value, previous_bytes)));
    }
    Ok(Piece { events, next: to + 1 })
}

/// What was read, unless the store is not to be trusted, or was replaced meanwhile.
fn trusted(core: &Core, read: impl FnOnce() -> Result<Piece, Missing>) -> Result<Piece, Missing> {
    let installs = core.installs.load(Acquire);
    let piece = read();
    if core.quarantined.load(Acquire) {
        return Err(Missing::Untrusted);
    }
    if core.installs.load(Acquire) != installs {
        return Err(Missing::Replaced);
    }
    piece
}
