//! Tests what a cluster with two sites needs of its nodes: priorities, replicas, and members that are superseded.

use super::cluster::{Cluster, change, member, put};
use super::scripts::add_member;
use crate::api::Input;
use quorate_proto::etcdserverpb::Member;
use quorate_proto::quoratepb::member_change::Action;

/// Three voters, of which the first leads.
fn with_priorities(priorities: [i64; 3]) -> Cluster {
    let mut cluster =
        Cluster::new(&[1, 2, 3], &[], |config| config.leader_priority = priorities[config.id as usize - 1]);
    cluster.elect(1);
    cluster
}

/// Lets so many election timeouts pass, and returns each leader of that time.
fn leaders(cluster: &mut Cluster, timeouts: u64) -> Vec<u64> {
    let mut leaders = Vec::new();
    for _ in 0..10 * timeouts {
        cluster.tick_all();
        leaders.extend(cluster.leader());
    }
    leaders.dedup();
    leaders
}

#[test]
fn the_highest_priority_leads_after_one_transfer_and_equals_stay() {
    assert_eq!(leaders(&mut with_priorities([-1, 1, 2]), 100), [1, 3]);
    assert_eq!(leaders(&mut with_priorities([2, 2, 1]), 100), [1]);
}

#[test]
fn a_member_that_is_cut_off_now_and_then_never_gets_the_lead() {
    let mut cluster = with_priorities([0, 0, 1]);
    for _ in 0..10 {
        assert_eq!(leaders(&mut cluster, 3), [1]);
        cluster.cut = vec![(3, 1), (3, 2)];
        assert_eq!(leaders(&mut cluster, 2), [1]);
        cluster.cut.clear();
    }
    assert_eq!(leaders(&mut cluster, 7), [1, 3]);
}

#[test]
fn a_member_that_cannot_reach_another_gets_the_lead_only_when_it_can() {
    for broken in [(3, 2), (2, 3)] {
        let mut cluster = with_priorities([0, 0, 1]);
        cluster.cut = vec![broken];
        assert_eq!(leaders(&mut cluster, 50), [1]);

        cluster.cut.clear();
        assert_eq!(leaders(&mut cluster, 3), [1, 3]);
    }
}

#[test]
fn a_replica_that_would_be_cut_off_holds_the_lead_back_even_while_it_restarts() {
    let mut cluster = with_a_replica();
    cluster.cut = vec![(3, 4)];
    assert_eq!(leaders(&mut cluster, 50), [1]);

    cluster.crash(4);
    assert_eq!(leaders(&mut cluster, 20), [1]);

    cluster.cut.clear();
    cluster.start(4);
    assert_eq!(leaders(&mut cluster, 5), [1, 3]);
}

#[test]
fn a_replica_that_dies_behind_a_working_link_does_not_hold_the_lead_back() {
    let mut cluster = with_a_replica();
    assert_eq!(leaders(&mut cluster, 2), [1]);

    cluster.crash(4);
    assert_eq!(leaders(&mut cluster, 10), [1, 3]);
}

/// Returns a cluster that prefers member 3 as its leader, and has member 4 as a replica.
fn with_a_replica() -> Cluster {
    let mut cluster = with_priorities([0, 0, 1]);
    let replica = Member { is_replica: true, ..member(4, true) };
    cluster.input(1, Input::Propose(vec![change(1, Action::Add, replica, false)]));
    cluster.settle();
    add_member(&mut cluster, 4);
    cluster
}

#[test]
fn a_leader_names_the_members_that_lag() {
    let mut cluster = with_priorities([0; 3]);
    leaders(&mut cluster, 2);
    assert_eq!(cluster.node(1).lagging_members(), []);

    cluster.cut = vec![(1, 3)];
    leaders(&mut cluster, 2);
    assert_eq!((cluster.node(1).lagging_members(), cluster.node(2).lagging_members()), (vec![3], vec![]));
}

#[test]
fn a_member_that_dies_whenever_it_leads_gets_the_lead_ever_more_rarely() {
    let mut cluster = with_priorities([1, 0, 2]);
    let mut crashes = 0;
    for _ in 0..500 {
        if leaders(&mut cluster, 1).contains(&3) {
            crashes += 1;
            cluster.crash(3);
            cluster.start(3);
        }
    }
    assert!((4..=12).contains(&crashes), "{crashes}");
}

#[test]
fn a_leader_that_an_operator_has_chosen_stays_for_a_while() {
    let mut cluster = with_priorities([1, 0, 0]);
    cluster.input(1, Input::TransferLeader { to: 2 });
    assert_eq!(leaders(&mut cluster, 290), [2]);
    assert_eq!(leaders(&mut cluster, 20), [2, 1]);
}

#[test]
fn a_leader_that_stops_prefers_the_highest_priority_and_nobody_has_chosen_that() {
    let mut cluster = with_priorities([2, 0, 1]);
    assert_eq!(leaders(&mut cluster, 2), [1]);
    cluster.input(1, Input::TransferLeader { to: 0 });
    assert_eq!(leaders(&mut cluster, 10), [3, 1]);
}

#[test]
fn a_replica_forgets_a_silent_leader_and_a_learner_does_not() {
    for is_replica in [false, true] {
        let mut cluster = with_priorities([0; 3]);
        cluster.input(1, Input::Propose(vec![change(1, Action::Add, Member { is_replica, ..member(4, true) }, false)]));
        cluster.settle();
        add_member(&mut cluster, 4);
        leaders(&mut cluster, 3);
        assert_eq!(cluster.node(4).status().leader, 1);

        cluster.cut = vec![(1, 4)];
        leaders(&mut cluster, 2);
        assert_eq!(cluster.node(4).status().leader, u64::from(!is_replica));

        cluster.cut.clear();
        leaders(&mut cluster, 1);
        assert_eq!(cluster.node(4).status().leader, 1);
    }
}

#[test]
fn a_sole_voter_that_is_superseded_commits_nothing_more() {
    let mut cluster = Cluster::new(&[1], &[], |_| {});
    cluster.elect(1);
    cluster.input(1, Input::Superseded);
    cluster.input(1, Input::Propose(vec![put(1, 1)]));
    assert_eq!(leaders(&mut cluster, 10), []);
    assert_eq!(cluster.member(1).store.ids, []);
}
