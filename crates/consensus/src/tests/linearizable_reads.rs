//! Neither a replaced leader nor a late message may confirm a read.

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

/// A duplicate of a read-index request arrives late, and so does a heartbeat reply from the original round. That reply
/// is older than a read that was queued before the duplicate, and must not confirm that read.
#[test]
fn a_copy_of_a_read_index_request_confirms_no_later_read() {
    // A learner's read takes a round of heartbeats even with three voters.
    let mut cluster = Cluster::new(&[1, 3, 4], &[2], |_| {});
    cluster.elect(1);
    cluster.input(2, Input::Read { ticket: 1 });
    let (_, _, request) = cluster.wire[0].clone();
    while let Some(position) = cluster.wire.iter().position(|packet| packet.0 != 3) {
        cluster.deliver(position);
    }
    let (_, _, late_reply) = cluster.wire.pop().expect("3 has answered the heartbeat");
    assert_eq!(cluster.member(2).reads_ready, [1]);

    cluster.input(1, Input::Read { ticket: 2 });
    cluster.hand_over(2, 1, request);
    cluster.hand_over(3, 1, late_reply);
    assert_eq!(cluster.member(1).reads_ready, []);
    cluster.settle();
    assert_eq!(cluster.member(1).reads_ready, [2]);
}
