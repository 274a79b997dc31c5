//! Tests which replies of the other members let a member with `auto` bootstrap or join a cluster.

use super::*;

fn poll(id: u64) -> Facts {
    empty(settings(id, Auto))
}

fn exchange(sender: &mut Facts, receiver: &mut Facts) {
    let index = sender.peers.iter().position(|other| other.matches(&receiver.settings.own)).unwrap();
    let emptiness = sender.empty_report();
    let reply = receiver.receive_request(&sender.settings.own, emptiness.clone());
    sender.receive_reply(index, emptiness.is_some(), Ok(reply));
}

#[test]
fn all_must_be_empty_and_a_member_that_only_answers_bootstraps_too() {
    let [mut one, mut two, mut three] = [1, 2, 3].map(poll);
    exchange(&mut one, &mut two);
    one.receive_reply(1, true, Err(PeerError::Unreachable("timeout".to_owned())));
    assert_eq!(plan(&one), Plan::Wait);
    assert!(wait_reason(&one).ends_with("m3=http://m3:2380: no answer (timeout)"), "{}", wait_reason(&one));

    exchange(&mut one, &mut three);
    exchange(&mut two, &mut three);
    assert_eq!([one, two, three].map(|poll| plan(&poll)), [BOOTSTRAPS; 3]);
}

#[test]
fn members_without_names_are_known_by_their_urls() {
    let unnamed = |id| {
        let initial_members =
            (1..=3).map(|other| if other == id { member(id) } else { Member { name: String::new(), ..member(other) } });
        empty(Settings { initial_members: initial_members.collect(), ..settings(id, Auto) })
    };
    let [mut one, mut two, mut three] = [1, 2, 3].map(unnamed);
    exchange(&mut one, &mut two);

    // The third member's record leads to the second.
    one.receive_reply(1, true, Ok(two.receive_request(&one.settings.own, one.empty_report())));
    assert_eq!(plan(&one), Plan::Wait);
    assert!(
        wait_reason(&one).ends_with("; http://m3:2380: another member answers at this URL"),
        "{}",
        wait_reason(&one)
    );

    exchange(&mut one, &mut three);
    exchange(&mut two, &mut three);
    assert_eq!([one, two, three].map(|poll| plan(&poll)), [BOOTSTRAPS; 3]);
}

#[test]
fn a_member_that_has_fallen_silent_no_longer_counts_as_empty() {
    let [mut one, mut two, mut three] = [1, 2, 3].map(poll);
    exchange(&mut one, &mut two);
    one.receive_reply(0, true, Err(PeerError::Unreachable("timeout".to_owned())));
    exchange(&mut one, &mut three);
    assert_eq!(plan(&one), Plan::Wait);
}

#[test]
fn an_objection_of_one_member_stops_all() {
    let [mut one, mut two, mut three] = [1, 2, 3].map(poll);
    three.set_backup(Some(backed_up()));
    exchange(&mut one, &mut two);
    for other in [&mut one, &mut two] {
        exchange(other, &mut three);
        exchange(&mut three, other);
    }
    assert!(wait_reason(&one).ends_with(&format!("waits: {}", backed_up())));
    assert!([one, two, three].iter().all(|poll| plan(poll) == Plan::Wait));
}

#[test]
fn empty_members_do_not_outvote_one_that_has_data() {
    let [mut one, mut two] = [1, 2].map(poll);
    exchange(&mut one, &mut two);
    one.receive_reply(1, true, running(3, |_| {}));
    assert_eq!(plan(&one), Plan::Wait);
    one.receive_reply(1, true, Err(PeerError::Unreachable("timeout".to_owned())));
    assert_eq!(plan(&one), Plan::Wait);

    one.receive_reply(1, true, running(3, |cluster| cluster.is_unelected = true));
    assert_eq!(plan(&one), BOOTSTRAPS);
    one.receive_reply(1, true, running(3, |cluster| (cluster.is_unelected, cluster.has_initial_data) = (true, true)));
    assert_eq!(plan(&one), Plan::Bootstrap { data: InitialData::FromSnapshot, beside: None, has_new_data: false });
}

#[test]
fn a_member_that_connected_to_one_of_them_stops_all() {
    let [mut one, mut two, mut three] = [1, 2, 3].map(poll);
    one.receive_connection(member(4).peer_urls);
    exchange(&mut two, &mut one);
    exchange(&mut one, &mut three);
    exchange(&mut two, &mut three);
    assert!([one, two, three].iter().all(|poll| plan(poll) == Plan::Wait));
}

#[test]
fn members_with_other_settings_do_not_bootstrap() {
    let [mut one, mut two, mut three] = [1, 2, 3].map(poll);
    three.settings.cluster_id += 1;
    exchange(&mut one, &mut two);
    exchange(&mut one, &mut three);
    assert_eq!(plan(&one), Plan::Wait);

    let mut fourth = poll(4);
    for other in [&mut one, &mut two, &mut poll(3)] {
        exchange(&mut fourth, other);
    }
    assert_eq!(plan(&fourth), Plan::Wait);
}

#[test]
fn a_member_that_was_added_by_hand_takes_its_id_unless_it_has_run() {
    let added = |cluster: &mut RunningCluster| cluster.members.push(Member { name: String::new(), ..member(4) });
    let mut fourth = poll(4);
    for id in 1..=3 {
        assert_eq!(plan(&fourth), Plan::Wait, "member {id} is silent");
        fourth.receive_reply(id as usize - 1, true, running(id, added));
    }
    assert!(matches!(plan(&fourth), Plan::Join { member_id: 4, .. }));
    fourth.receive_reply(1, true, running(2, |cluster| cluster.heard.push(4)));
    assert_eq!(plan(&fourth), Plan::Wait);
}

#[test]
fn a_member_asks_to_join_only_when_it_cannot_bootstrap() {
    let [mut one, mut two, mut three] = [1, 2, 3].map(poll);
    exchange(&mut one, &mut two);
    assert!(!one.wants_to_join());

    one.receive_reply(0, true, running(2, |cluster| cluster.is_unelected = true));
    assert!(!one.wants_to_join());

    one.receive_reply(0, true, running(2, |_| {}));
    exchange(&mut one, &mut three);
    assert!(one.wants_to_join());
    assert_eq!(plan(&one), Plan::Wait);
    assert!(poll(4).wants_to_join(), "a member that the flags do not name can only join");
}

#[test]
fn a_member_whose_data_was_set_aside_never_bootstraps() {
    for state in [New, Existing, Auto] {
        let alone = Settings { initial_members: vec![member(1)], ..settings(1, state) };
        let mut facts = Facts::new(alone, LocalData::SetAside, None);
        facts.end_listening();
        assert_eq!((plan(&facts), facts.wants_to_join()), (Plan::Wait, true), "{state:?}");
    }
}
