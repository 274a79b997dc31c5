//! A leader that was replaced without knowing it must not confirm a follower's read.

use super::cluster::{Cluster, put};
use crate::api::Input;

/// Elects a leader among `majority`, which includes member 3 and then commits a write. Member 1 hears nothing, and still leads its old term.
fn replace_leader_unnoticed(cluster: &mut Cluster, majority: &[u64]) {
    let others: Vec<u64> = cluster.running().into_iter().filter(|id| !majority.contains(id)).collect();
    cluster.cut =
        others.iter().flat_map(|&one| majority.iter().flat_map(move |&two| [(one, two), (two, one)])).collect();
    let is_replaced = |cluster: &Cluster| majority.contains(&cluster.node(3).status().leader);
    for _ in 0..100 {
        if !is_replaced(cluster) {
            majority.iter().for_each(|&id| cluster.input(id, Input::Tick));
            cluster.settle();
        }
    }

    cluster.input(3, Input::Propose(vec![put(7, 10)]));
    cluster.settle();
    assert_eq!((cluster.node(1).status().leader, &cluster.members[&3].store.ids[..]), (1, &[7][..]));
}

#[test]
fn of_five_voters_the_old_leader_and_a_follower_confirm_no_read() {
    let mut cluster = Cluster::new(&[1, 2, 3, 4, 5], &[], |_| {});
    cluster.elect(1);
    replace_leader_unnoticed(&mut cluster, &[3, 4, 5]);

    cluster.input(2, Input::Read { ticket: 1 });
    cluster.settle();
    assert!(cluster.member(2).reads_ready.is_empty());
}

#[test]
fn a_follower_that_has_voted_since_drops_the_old_leaders_reply() {
    let mut cluster = Cluster::new(&[1, 2, 3], &[], |_| {});
    cluster.elect(1);
    cluster.input(2, Input::Read { ticket: 1 });
    let (_, _, request) = cluster.wire.remove(0);

    // The others begin an election while the request is on its way.
    let term = cluster.node(2).status().term;
    cluster.cut = vec![(1, 2), (2, 1), (1, 3), (3, 1)];
    for _ in 0..100 {
        if cluster.node(2).status().term == term {
            [2, 3].into_iter().for_each(|id| cluster.input(id, Input::Tick));
        }
        while !cluster.wire.is_empty() && cluster.node(2).status().term == term {
            cluster.deliver(0);
        }
    }
    assert!(cluster.node(2).status().term > term);

    cluster.wire.clear();
    cluster.cut.clear();
    cluster.hand_over(2, 1, request);
    assert_eq!(cluster.wire.len(), 1, "the old leader replies");
    cluster.deliver(0);
    assert!(cluster.member(2).reads_ready.is_empty());
}
