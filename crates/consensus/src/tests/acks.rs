//! A follower acknowledges an entry once, unless the leader asks again.

use super::cluster::{Cluster, put};
use crate::api::Input;

/// Returns a cluster whose leader, member 1, has sent an entry to both followers, and all three have it on disk.
fn with_an_entry_on_all_disks() -> Cluster {
    let mut cluster = Cluster::new(&[1, 2, 3], &[], |_| {});
    cluster.elect(1);
    cluster.tick_all();
    cluster.tick_all();

    cluster.input(1, Input::Propose(vec![put(7, 10)]));
    (0..2).for_each(|_| cluster.deliver(0));
    assert!((1..=3).all(|id| cluster.persist_one(id)));
    cluster
}

#[test]
fn a_new_commit_index_is_not_answered() {
    let mut cluster = with_an_entry_on_all_disks();
    let mut senders = Vec::new();
    while let Some((from, ..)) = cluster.wire.first() {
        senders.push(*from);
        cluster.deliver(0);
    }
    assert_eq!(senders, [2, 3, 1, 1], "two acknowledgements, and the commit index for each follower");

    cluster.settle();
    assert!(cluster.members.values().all(|member| member.store.ids == [7]));
}

#[test]
fn a_lost_acknowledgement_is_repeated_after_a_heartbeat() {
    let mut cluster = with_an_entry_on_all_disks();
    cluster.lose(1);
    cluster.settle();
    cluster.tick_all();

    // The leader transfers leadership only to a member of which it knows that it has the whole log.
    cluster.input(1, Input::TransferLeader { to: 3 });
    cluster.settle();
    assert_eq!(cluster.leader(), Some(3));
}
