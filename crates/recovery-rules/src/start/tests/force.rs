//! Tests when `--force-new-cluster` removes the other members.

use super::*;

const LEFT_OVER: Plan = Plan::ResumeUnforced(ForceIgnored::LeftOver);

fn held(size: u64, was_forced: bool) -> HeldData {
    let members = (1..=size).map(member).collect();
    HeldData { cluster_id: CLUSTER, member_id: 1, members, last_index: 10, was_forced, ..HeldData::default() }
}

/// The plan of m1. The first presence is that at its own address.
fn forced<const SIZE: usize>(was_forced: bool, presences: [Presence; SIZE]) -> Plan {
    let settings = Settings { force_new_cluster: true, ..settings(1, New) };
    plan(&finding(Facts::new(settings, LocalData::Held(held(SIZE as u64, was_forced)), None), presences))
}

fn at(index: u64) -> Presence {
    page(|cluster| cluster.applied_index = Some(index))
}

#[test]
fn a_member_without_the_flag_asks_nobody() {
    assert_eq!(plan(&Facts::new(settings(1, New), LocalData::Held(held(3, true)), None)), Plan::Resume);
}

#[test]
fn an_order_is_followed_unless_a_running_member_shows_a_loss() {
    assert_eq!(forced(false, [refused(), refused(), hung()]), Plan::ForceNewCluster);
    assert_eq!(forced(false, [refused(), at(10), refused()]), Plan::ForceNewCluster);
    assert_eq!(forced(false, [refused(), at(10), Presence::NotAsked]), Plan::Wait);

    let ahead = forced(false, [refused(), at(11), refused()]);
    assert!(matches!(ahead, Plan::ResumeUnforced(ForceIgnored::PeerIsAhead(_))), "{ahead:?}");
    let migrating = Presence::Takeover(vec![member(1)]);
    for third in [at(10), migrating] {
        let split = forced(false, [refused(), at(10), third]);
        assert!(matches!(split, Plan::ResumeUnforced(ForceIgnored::QuorumRuns(_))), "{split:?}");
    }
}

#[test]
fn a_flag_that_was_left_drops_no_member_that_may_have_more() {
    assert_eq!(forced(true, [refused(), at(10), refused()]), LEFT_OVER);
    assert_eq!(forced(true, [refused(), refused(), refused()]), LEFT_OVER);
    assert_eq!(forced(true, [refused(), at(10)]), LEFT_OVER);
    assert_eq!(forced(true, [refused(), refused()]), Plan::ForceNewCluster);
}

#[test]
fn a_copy_never_stays_in_the_cluster_of_its_original() {
    assert_eq!(forced(true, [at(20), at(20), at(20)]), Plan::ForceNewCluster);

    let elsewhere = Settings { force_new_cluster: true, ..settings(4, New) };
    let facts = Facts::new(elsewhere, LocalData::Held(held(3, false)), None);
    assert_eq!(plan(&finding(facts, [refused(), at(20), at(20)])), Plan::ForceNewCluster);
}
