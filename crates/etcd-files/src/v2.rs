//! Rebuilds the v2 tree of an etcd from its snapshot file (`.snap`) and the log entries after it.
//!
//! `quorate_store::v2` applies the changes. Invariants: the tree has the nodes, TTLs and indexes that etcd's would have
//! after its next start. Only data that a checksum covers is used.

pub(crate) mod bucket;
mod snapshot;
mod step;

pub use snapshot::{Snapshot, SnapshotError};
pub use step::Step;
pub(crate) use step::{Members, step_of};

use quorate_proto::quoratepb::V2Record;
use quorate_store::v2::Replay;

/// Applies `steps` to the snapshot's tree. The log does not say when events happened, so their TTLs count from `now_ns`
/// (since 1970).
pub fn tree(snapshot: Snapshot, steps: impl IntoIterator<Item = Step>, now_ns: i64) -> V2Record {
    let Snapshot { record, members, removed, .. } = snapshot;
    let mut members = Members { present: members.into_keys().collect(), removed };
    let mut replay = Replay::begin(record);
    for step in steps {
        match step {
            Step::Change(mut change) => {
                change.time_ns = now_ns;
                replay.change(&change);
            }
            Step::Expire(time_ns) => replay.expire(time_ns),
            Step::Version => replay.note_version(),
            Step::Member(id, change) => {
                for _ in 0..members.records_changed(id, change) {
                    replay.note_member(id);
                }
            }
        }
    }
    replay.record()
}

#[cfg(test)]
mod tests;
