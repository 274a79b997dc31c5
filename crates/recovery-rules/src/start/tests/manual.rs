//! Tests the start of a member without data that has `new` or `existing`.

use super::*;
use quorate_store::meta::feature_level::FeatureLevel;
use quorate_store::meta::timeline::TimelineId;

const IS_LATE: Plan = Plan::Bootstrap { data: InitialData::Empty, beside: None, has_new_data: false };

/// The facts of m3, whose peers are m1 and m2.
fn third(state: InitialClusterState, presences: [Presence; 2]) -> Facts {
    finding(empty(settings(3, state)), presences)
}

fn publish(cluster: &mut Cluster, id: usize) {
    cluster.members[id - 1].client_urls = vec![format!("http://m{id}:2379")];
}

/// Makes m3 a member that `member add` has added under the id 9.
fn add_third(cluster: &mut Cluster, is_learner: bool) {
    cluster.members[2] = Member { id: 9, name: String::new(), is_learner, ..member(3) };
}

fn refusal(facts: &Facts) -> String {
    match plan(facts) {
        Plan::Refuse(refusal) => refusal.to_string(),
        other => panic!("{other:?}"),
    }
}

#[test]
fn a_peer_that_does_not_listen_is_no_obstacle_but_a_silent_one_is() {
    assert_eq!(plan(&third(New, [refused(), Presence::NoCluster])), BOOTSTRAPS);
    assert_eq!(plan(&third(New, [refused(), Presence::NotAsked])), Plan::Wait);

    // Another empty member that has begun changes nothing.
    let facts = third(New, [page(|_| {}), hung()]);
    assert_eq!(plan(&facts), Plan::Wait);
    assert!(wait_reason(&facts).contains("m2=http://m2:2380: it has accepted a connection"));
}

#[test]
fn a_member_alone_waits_for_a_peer_that_may_know_it() {
    let facts = third(New, [refused(), refused()]);
    assert_eq!((plan(&facts), awaits_quorum(&facts)), (Plan::Wait, true));
    let facts = finding(facts, [page(|cluster| publish(cluster, 3))]);
    assert_eq!(plan(&facts), Plan::Refuse(StartRefusal::TookPart(3)));
}

#[test]
fn a_single_node_listens_for_the_members_that_have_joined_it() {
    let called_by = |presence| {
        let alone = Settings { initial_members: vec![member(1)], ..settings(1, New) };
        let mut facts = Facts::new(alone, LocalData::Empty, None);
        assert_eq!(plan(&facts), Plan::Wait);
        facts.receive_connection(member(2).peer_urls);
        facts.end_listening();
        plan(&finding(facts, [presence]))
    };
    assert_eq!(called_by(page(|cluster| publish(cluster, 1))), Plan::Refuse(StartRefusal::TookPart(1)));
    assert_eq!(called_by(page(|cluster| (cluster.id, cluster.members) = (8, vec![member(2)]))), BOOTSTRAPS);
}

#[test]
fn a_silent_peer_stays_an_obstacle_while_it_restarts() {
    let facts = finding(third(New, [hung(), refused()]), [refused()]);
    assert_eq!(plan(&facts), Plan::Wait);
    assert_eq!(plan(&finding(facts, [Presence::NoCluster])), BOOTSTRAPS);
}

#[test]
fn the_backup_stops_a_bootstrap_but_not_a_member_that_is_late() {
    let with_backup = |state, presences| {
        let mut facts = third(state, presences);
        facts.set_backup(Some(backed_up()));
        plan(&facts)
    };
    assert_eq!(with_backup(New, [refused(), refused()]), Plan::Wait);
    assert_eq!(with_backup(New, [page(|_| {}), refused()]), Plan::Wait);
    assert_eq!(with_backup(Existing, [refused(), refused()]), Plan::Wait);

    assert_eq!(with_backup(New, [page(|cluster| publish(cluster, 1)), hung()]), IS_LATE);
    let restored = page(|cluster| cluster.has_initial_data = true);
    assert_eq!(
        with_backup(New, [restored, refused()]),
        Plan::Bootstrap { data: InitialData::FromSnapshot, beside: None, has_new_data: false }
    );
}

#[test]
fn the_objection_of_an_empty_peer_stops_a_bootstrap() {
    let mut facts = third(New, [Presence::NoCluster, refused()]);
    let waiting = JoinReply { name: "m1".to_owned(), state: Some(State::Waiting("a backup".to_owned())) };
    facts.receive_reply(0, true, Ok(waiting));
    assert_eq!(plan(&facts), Plan::Wait);
}

#[test]
fn a_member_that_took_part_or_was_removed_is_refused() {
    for state in [New, Existing] {
        let served = page(|cluster| publish(cluster, 3));
        assert_eq!(plan(&third(state, [served, refused()])), Plan::Refuse(StartRefusal::TookPart(3)));
        let heard = page(|cluster| cluster.contacted.extend([3]));
        assert_eq!(plan(&third(state, [page(|_| {}), heard])), Plan::Refuse(StartRefusal::TookPart(3)));
    }

    let without = || page(|cluster| cluster.members.truncate(2));
    assert!(refusal(&third(New, [without(), refused()])).contains("permanently removed"));
    assert!(refusal(&third(Existing, [without(), refused()])).contains("member count is unequal"));
    assert!(refusal(&third(Existing, [hung(), refused()])).contains("m2=http://m2:2380: connection refused"));
    let takeover = Presence::Takeover(vec![member(1), member(3)]);
    assert!(refusal(&third(New, [takeover, refused()])).contains("has the data of its etcd cluster"));
}

#[test]
fn an_allowed_member_asks_to_join_whatever_its_state() {
    for state in [New, Existing] {
        let mut facts = third(state, [page(|cluster| publish(cluster, 3)), refused()]);
        assert!(!facts.wants_to_join());
        facts.receive_reply(0, false, running(1, |cluster| cluster.is_allowed = true));
        assert_eq!((plan(&facts), facts.wants_to_join()), (Plan::Wait, true));

        facts.receive_reply(0, false, running(1, |cluster| cluster.admitted_id = 9));
        assert!(matches!(plan(&facts), Plan::Join { member_id: 9, .. }));
    }
}

#[test]
fn an_added_member_joins_under_its_new_id() {
    let added = |state, is_learner| plan(&third(state, [page(|cluster| add_third(cluster, is_learner)), hung()]));
    for plan in [added(Existing, false), added(Existing, true), added(New, true)] {
        assert!(matches!(plan, Plan::Join { member_id: 9, .. }), "{plan:?}");
    }
    assert_eq!(added(New, false), Plan::Refuse(StartRefusal::AddedAsVoter { cluster_id: CLUSTER, member_id: 9 }));
}

#[test]
fn a_join_needs_the_same_members_and_a_compatible_cluster() {
    let changed = |change: &dyn Fn(&mut Cluster)| third(Existing, [page(change), refused()]);
    let rename = |cluster: &mut Cluster| cluster.members[2].peer_urls = vec!["http://10.0.0.3:2380".to_owned()];
    assert!(refusal(&changed(&rename)).contains("no match found for existing member (3, [http://10.0.0.3:2380])"));
    let aliased = changed(&|cluster| {
        rename(cluster);
        cluster.aliases.insert(3, "m3".to_owned());
    });
    assert!(matches!(plan(&aliased), Plan::Join { member_id: 3, .. }));

    assert!(refusal(&changed(&|cluster| cluster.is_etcd = true)).contains("it answers as etcd"));
    assert!(refusal(&changed(&|cluster| cluster.level = FeatureLevel(99))).contains("all members must run"));
    assert!(refusal(&changed(&|cluster| cluster.versions[0].minor = 10)).contains("the version 3.10"));
    assert!(refusal(&changed(&|cluster| cluster.versions.clear())).contains("reports a version"));
    let learners = |cluster: &mut Cluster| cluster.members[1..].iter_mut().for_each(|member| member.is_learner = true);
    assert_eq!(plan(&changed(&learners)), Plan::Refuse(StartRefusal::TooManyLearners));
}

#[test]
fn only_a_cluster_with_another_token_is_replaced_at_its_addresses() {
    let other = |first_id: u64| {
        page(|cluster| {
            cluster.id = 8;
            (1..=3).for_each(|id| publish(cluster, id));
            cluster.members.iter_mut().for_each(|member| member.id += 10);
            cluster.members[0].id = first_id;
        })
    };
    let mut facts = third(New, [other(11), refused()]);
    assert_eq!(plan(&facts), Plan::Bootstrap { data: InitialData::Empty, beside: Some(8), has_new_data: true });

    facts.receive_reply(0, false, running(11, |cluster| (cluster.cluster_id, cluster.shares_token) = (8, true)));
    assert!(refusal(&facts).contains("it has grown or was restored"));
    assert!(refusal(&third(New, [other(1), page(|_| {})])).contains("it has grown or was restored"));
}

#[test]
fn only_a_list_that_is_known_to_be_newer_replaces_the_first() {
    // The second list has m3, and the first has not.
    let joins = |first: &dyn Fn(&mut Cluster), second: &dyn Fn(&mut Cluster)| {
        let without = page(|cluster| {
            cluster.members.truncate(2);
            first(cluster);
        });
        matches!(plan(&third(Existing, [without, page(second)])), Plan::Join { .. })
    };
    let at = |index: Option<u64>| move |cluster: &mut Cluster| cluster.applied_index = index;
    assert!(joins(&at(Some(8)), &at(Some(9))));
    assert!(!joins(&at(Some(9)), &at(Some(8))) && !joins(&at(None), &at(Some(9))) && !joins(&at(Some(8)), &at(None)));

    // A restored cluster has no timeline id while one of its members has not started.
    let origin = |(id, index), fingerprint, applied_index| {
        move |cluster: &mut Cluster| {
            (cluster.timeline, cluster.fingerprint) = (TimelineId { id, index }, Some(fingerprint));
            cluster.applied_index = Some(applied_index);
        }
    };
    for restored in [origin((2, 5), 7, 12), origin((0, 3), 8, 12)] {
        assert!(!joins(&restored, &origin((1, 5), 7, 72)));
    }
}
