//! The data fingerprint of a new directory, by which members know that they began with the same data.
//!
//! Invariant: directories with different fingerprints must not form one cluster, and directories that were made of the same
//! data have the same fingerprint on every machine and at any time. Releases that run together compute it alike.

use prost::Message;
use quorate_proto::quoratepb::{Checkpoint, Timeline};
use ring::digest::{self, SHA256};

/// The fingerprint of a store, never 0. The checkpoint's digest stands for keys and history.
pub(crate) fn fingerprint(checkpoint: &Checkpoint) -> u64 {
    let mut content = Checkpoint {
        applied_index: checkpoint.applied_index,
        applied_term: checkpoint.applied_term,
        revision: checkpoint.revision,
        compact_revision: checkpoint.compact_revision,
        bump_marker: checkpoint.bump_marker,
        digest: checkpoint.digest,
        leases: checkpoint.leases.clone(),
        lease_count: checkpoint.lease_count,
        alarms: checkpoint.alarms.clone(),
        auth: checkpoint.auth.clone(),
        v2: checkpoint.v2.clone(),
        limits: checkpoint.limits.clone(),
        limit_bases: checkpoint.limit_bases.clone(),
        timeline: checkpoint
            .timeline
            .filter(|timeline| timeline.awaits_revision_bump)
            .map(|_| Timeline { awaits_revision_bump: true, ..Timeline::default() }),
        ..Checkpoint::default()
    };

    // These times depend on the moment of the import, and no command's result depends on them.
    content.leases.iter_mut().for_each(|lease| lease.remaining_s = 0);
    for event in content.v2.iter_mut().flat_map(|tree| &mut tree.events) {
        event.node.iter_mut().chain(&mut event.prev_node).for_each(|node| node.ttl_s = 0);
    }

    hash_of(&[&content.encode_to_vec()]).max(quorate_store::store::EMPTY_FINGERPRINT + 1)
}

/// The first 8 bytes of the SHA-256 of the parts.
pub(crate) fn hash_of(parts: &[&[u8]]) -> u64 {
    let mut sum = digest::Context::new(&SHA256);
    parts.iter().for_each(|part| sum.update(part));
    u64::from_be_bytes(*sum.finish().as_ref().first_chunk().expect("a SHA-256 has 32 bytes"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_proto::etcdserverpb::AlarmMember;
    use quorate_proto::quoratepb::{AuthRecord, LeaseRecord, Limit, V2Event, V2Node, V2Record};

    fn changed(change: fn(&mut Checkpoint)) -> u64 {
        let event = V2Event { node: Some(V2Node::default()), ..V2Event::default() };
        let mut checkpoint = Checkpoint {
            leases: vec![LeaseRecord { id: 7, ttl_s: 60, renewals: 1, remaining_s: 0 }],
            v2: Some(V2Record { events: vec![event], ..V2Record::default() }),
            ..Checkpoint::default()
        };
        change(&mut checkpoint);
        fingerprint(&checkpoint)
    }

    #[test]
    fn every_part_of_the_data_counts() {
        let changes: [fn(&mut Checkpoint); 12] = [
            |it| it.limits.push(Limit::default()),
            |it| it.limit_bases.push(1),
            |it| it.timeline.get_or_insert_default().awaits_revision_bump = true,
            |it| it.digest = 1,
            |it| it.revision = 2,
            |it| it.compact_revision = 2,
            |it| it.applied_index = 2,
            |it| it.leases.clear(),
            |it| it.leases[0].ttl_s = 61,
            |it| it.alarms.push(AlarmMember { member_id: 1, alarm: 1 }),
            |it| it.auth = Some(AuthRecord { enabled: true, ..AuthRecord::default() }),
            |it| it.v2.get_or_insert_default().nodes.push(V2Node::default()),
        ];
        for (number, change) in changes.into_iter().enumerate() {
            assert_ne!(changed(change), changed(|_| {}), "change {number}");
        }
    }

    #[test]
    fn the_moment_and_the_files_of_an_import_do_not_count() {
        let changes: [fn(&mut Checkpoint); 4] = [
            |it| it.leases[0].remaining_s = 5,
            |it| it.v2.get_or_insert_default().events[0].node.get_or_insert_default().ttl_s = 5,
            |it| it.live_bytes = 5,
            |it| it.fingerprint = 5,
        ];
        for (number, change) in changes.into_iter().enumerate() {
            assert_eq!(changed(change), changed(|_| {}), "change {number}");
        }
    }
}
