//! The v2 keys of a real etcd: its snapshot files (`.snap`) and what its log asks for behind them.
//!
//! Owns the formats. Does not own what a change does (`quorate_store::v2`). Invariant: the tree that comes out has the
//! nodes, the times to live and the indexes that etcd's would have had after its next start; nothing that a checksum does
//! not cover is used.

pub(crate) mod bucket;
mod snapshot;
mod step;

pub use snapshot::{Snapshot, SnapshotError};
pub use step::Step;
pub(crate) use step::step_of;

use quorate_proto::quoratepb::V2Record;
use quorate_store::v2::Replay;
use step::Members;

/// The tree as a snapshot has it, with the steps of the log behind it. `now_ns` (since 1970) is what the events of the
/// history count their times to live from, for want of the time at which they happened.
pub fn tree(snapshot: Snapshot, steps: impl IntoIterator<Item = Step>, now_ns: i64) -> V2Record {
    let Snapshot { record, members, removed, .. } = snapshot;
    let mut members = Members { present: members, removed };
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
