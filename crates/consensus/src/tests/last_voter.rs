//! The removal of the last but one voter is announced only when the remaining voter cannot forget it.

use super::cluster::{Cluster, change, member};
use crate::api::Input;
use quorate_proto::quoratepb::member_change::Action;

#[test]
fn a_learner_hears_of_the_removal_only_after_the_leader_has_written_its_commit() {
    let mut cluster = Cluster::new(&[1, 2], &[3], |_| {});
    cluster.elect(1);
    cluster.tick_all();
    let removal = cluster.node(1).status().last_index + 1;
    cluster.input(1, Input::Propose(vec![change(7, Action::Remove, member(2, false), false)]));
    assert!(cluster.persist_one(1));

    // The leader's disk stands still, and all else goes on.
    for _ in 0..3 {
        while !cluster.wire.is_empty() || cluster.persist_one(2) || cluster.persist_one(3) {
            if !cluster.wire.is_empty() {
                cluster.deliver(0);
            }
        }
        cluster.input(1, Input::Tick);
    }
    assert_eq!([1, 2, 3].map(|id| cluster.node(id).status().commit), [removal, removal - 1, removal - 1]);

    cluster.settle();
    assert_eq!(cluster.node(3).status().commit, removal);
}
