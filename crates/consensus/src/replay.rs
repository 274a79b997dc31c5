//! Applies committed entries from a backup to a store, without a running node.
//!
//! Each entry has the same effect on this store as it had on the stores of the members.

use crate::api::{CommittedEntry, HardState, Payload};
use crate::raft_adapter::{RaftAdapter, RaftStartState};
use crate::wal::NORMAL_ENTRY;
use quorate_proto::quoratepb::LogEntry;
use quorate_store::error::DiskError;
use quorate_store::store::Store;

/// Node id of the temporary Raft instance in which the function `committed` replays a membership change. It only has to
/// differ from the ids of all members.
const READER: u64 = u64::MAX;
/// Election timeout of the temporary Raft instance that the function `committed` creates. That instance never ticks, so
/// any value that Raft accepts (above 1) will do.
const ELECTION_TICKS: usize = 10;

/// Applies the next entry to a store.
pub fn apply(store: &mut Store, entry: LogEntry) -> Result<(), DiskError> {
    let index = entry.index;
    let refused = |what: &str| Err(DiskError::corrupt("log", index, format!("entry {index} {what}")));
    if index != store.reader().applied_index() + 1 {
        return refused("does not follow what the store has applied");
    }

    let Some(committed) = committed(entry, store) else { return refused("is none that members write") };
    crate::apply::apply_to(store, committed, &|_| false).map(drop)
}

/// Converts a log entry into the `CommittedEntry` that the store applies.
///
/// For a membership change, the store must know whether the cluster accepted the change, but the log does not record
/// that. So this function replays the entry in a temporary Raft instance. That instance starts with the store's
/// members, and therefore decides as the cluster did.
fn committed(entry: LogEntry, store: &Store) -> Option<CommittedEntry> {
    let (index, term) = (entry.index, entry.term);
    if entry.entry_type == NORMAL_ENTRY {
        let payload = if entry.data.is_empty() { Payload::Empty } else { Payload::Commands(entry.data) };
        return Some(CommittedEntry { index, term, payload });
    }

    let position = store.position();
    let mut raft = RaftAdapter::new(RaftStartState {
        id: READER,
        election_ticks: ELECTION_TICKS,
        seed: 0,
        hard_state: HardState { term, vote: 0, commit: index },
        conf_state: position.conf_state,
        start: (position.applied_index, position.applied_term),
        entries: vec![entry],
        applied: position.applied_index,
        members: position.members,
    });
    raft.next_ready()?.committed.pop()
}
