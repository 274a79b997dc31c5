//! Tests when `--force-new-cluster` removes the other members.

use super::*;

const USED: Option<ForceRecord> = Some(ForceRecord::Used);

fn held(size: u64, force_record: Option<ForceRecord>) -> HeldData {
    let members = (1..=size).map(member).collect();
    HeldData { cluster_id: CLUSTER, member_id: 1, members, last_index: 10, force_record, ..HeldData::default() }
}

/// The plan of m1. The first presence is that at its own address.
fn forced<const SIZE: usize>(force_record: Option<ForceRecord>, presences: [Presence; SIZE]) -> Plan {
    let settings = Settings { force_new_cluster: true, ..settings(1, New) };
    plan(&finding(Facts::new(settings, LocalData::Held(held(SIZE as u64, force_record)), None), presences))
}

fn at(index: u64) -> Presence {
    page(|cluster| cluster.applied_index = Some(index))
}

#[test]
fn a_member_without_the_flag_asks_nobody() {
    assert_eq!(plan(&Facts::new(settings(1, New), LocalData::Held(held(3, USED)), None)), Plan::Resume);
}

#[test]
fn an_order_is_followed_unless_a_running_member_shows_a_loss() {
    assert_eq!(forced(None, [refused(), refused(), hung()]), Plan::ForceNewCluster);
    assert_eq!(forced(None, [refused(), at(10), refused()]), Plan::ForceNewCluster);
    assert_eq!(forced(None, [refused(), at(10), Presence::NotAsked]), Plan::Wait);

    let ahead = forced(None, [refused(), at(11), refused()]);
    assert!(matches!(ahead, Plan::Refuse(StartRefusal::Force(ForceRefusal::PeerIsAhead(_)))), "{ahead:?}");
    let migrating = Presence::Takeover(vec![member(1)]);
    for presences in [[refused(), at(10), at(10)], [refused(), migrating, refused()]] {
        let split = forced(None, presences);
        assert!(matches!(split, Plan::Refuse(StartRefusal::Force(ForceRefusal::QuorumRuns(_)))), "{split:?}");
    }
}

#[test]
fn a_flag_that_was_left_drops_no_member_that_may_have_more() {
    assert_eq!(forced(USED, [refused(), at(10), refused()]), Plan::ResumeUnforced);
    assert_eq!(forced(USED, [refused(), refused(), refused()]), Plan::ResumeUnforced);
    assert_eq!(forced(USED, [refused(), at(10)]), Plan::ResumeUnforced);
    assert_eq!(forced(USED, [refused(), refused()]), Plan::ForceNewCluster);
}

#[test]
fn only_one_member_of_a_shared_configuration_forces() {
    let has_forced = page(|cluster| (cluster.members, cluster.applied_index) = (vec![member(2)], Some(12)));
    let late = forced(None, [refused(), has_forced, refused()]);
    assert!(matches!(late, Plan::Refuse(StartRefusal::Force(ForceRefusal::LeftBehind(_)))), "{late:?}");
    assert_eq!(forced(Some(ForceRecord::Inherited), [refused(), refused()]), Plan::ResumeUnforced);
}

#[test]
fn a_refusal_holds_when_the_others_have_stopped() {
    let again = forced(Some(ForceRecord::Refused), [refused(), refused(), refused()]);
    assert_eq!(again, Plan::Refuse(StartRefusal::Force(ForceRefusal::Earlier)));
}

#[test]
fn a_copy_never_stays_in_the_cluster_of_its_original() {
    assert_eq!(forced(USED, [at(20), at(20), at(20)]), Plan::ForceNewCluster);
}

#[test]
fn a_flag_that_was_left_begins_no_further_timeline() {
    let alone = |force_record, timeline_id| {
        let mut held = held(1, force_record);
        held.timeline.id = timeline_id;
        plan(&Facts::new(Settings { force_new_cluster: true, ..settings(1, New) }, LocalData::Held(held), None))
    };
    assert_eq!([alone(USED, 7), alone(None, 0), alone(None, 7)], [Plan::Resume, Plan::Resume, Plan::ForceNewCluster]);
}

#[test]
fn a_member_that_has_moved_splits_no_cluster_that_runs() {
    let elsewhere = Settings { force_new_cluster: true, ..settings(4, New) };
    let facts = Facts::new(elsewhere, LocalData::Held(held(3, None)), None);
    let planned = plan(&finding(facts, [refused(), at(20), at(20)]));
    assert!(matches!(planned, Plan::Refuse(StartRefusal::Force(ForceRefusal::QuorumRuns(_)))), "{planned:?}");
}
