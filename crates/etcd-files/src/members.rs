//! Works out which members etcd's cluster has at the end of its log.

use crate::content::Content;
use crate::v2::{Members, Snapshot, Step};
use crate::wal::WalTail;
use std::collections::BTreeSet;

/// Returns the ids of the voters and learners. An addition that the data file has not seen counts, even if etcd
/// would refuse it.
pub fn ids(content: &Content, snapshot: &Snapshot, tail: &WalTail) -> BTreeSet<u64> {
    let (mut members, steps) = match &tail.v2_steps {
        // Releases without a storage version go by the v2 tree. After a restore, their data file may list the old members.
        Some(steps) if content.storage_version.is_empty() => {
            (Members { present: snapshot.members.clone(), removed: snapshot.removed.clone() }, steps)
        }
        _ => {
            let present = content.checkpoint.members.iter().map(|member| member.id).collect();
            (
                Members { present, removed: content.checkpoint.removed_members.iter().copied().collect() },
                &tail.member_steps,
            )
        }
    };

    for step in steps {
        if let Step::Member(id, change) = *step {
            members.records_changed(id, change);
        }
    }

    // The log also holds the additions that etcd has refused. They are missing in its data file.
    let is_pending =
        |id: u64| tail.member_steps.iter().any(|step| matches!(step, Step::Member(other, _) if *other == id));
    let is_stored = |id: u64| content.checkpoint.members.iter().any(|member| member.id == id);
    members
        .present
        .retain(|&id| id == tail.member_id || snapshot.members.contains(&id) || is_stored(id) || is_pending(id));
    members.present
}
