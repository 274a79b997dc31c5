//! Tests each rule for adding, changing and removing members, and the table that results.

use super::*;

fn member(id: u64, is_learner: bool) -> Member {
    Member { id, peer_urls: vec![format!("http://m{id}:2380")], is_learner, ..Member::default() }
}

fn change(action: Action, member: Member) -> MemberChange {
    MemberChange { member: Some(member), action: action as i32, learners_max: 1, ..MemberChange::default() }
}

fn conf(voters: &[u64], learners: &[u64]) -> ConfState {
    ConfState { voters: voters.to_vec(), learners: learners.to_vec(), ..ConfState::default() }
}

/// Members 1 and 2, learner 3; 9 was removed.
fn table() -> Membership {
    Membership {
        removed: BTreeSet::from([9]),
        ..Membership::new([member(1, false), member(2, false), member(3, true)])
    }
}

#[test]
fn each_rule_refuses_with_its_own_word() {
    let url_of_1 = |id, is_learner| Member { peer_urls: member(1, false).peer_urls, ..member(id, is_learner) };
    for (wanted, expected) in [
        (change(Action::Add, member(4, false)), Ok(())),
        (change(Action::Add, member(2, false)), Err(Error::MemberExists)),
        (change(Action::Add, member(9, false)), Err(Error::MemberNotFound)),
        (change(Action::Add, url_of_1(4, false)), Err(Error::PeerUrlExists)),
        (change(Action::Add, url_of_1(4, true)), Err(Error::PeerUrlExists)),
        (change(Action::Add, member(4, true)), Err(Error::TooManyLearners)),
        (change(Action::Promote, member(3, false)), Ok(())),
        (change(Action::Promote, member(2, false)), Err(Error::MemberNotLearner)),
        (change(Action::Promote, member(4, false)), Err(Error::MemberNotFound)),
        (change(Action::Promote, member(9, false)), Err(Error::MemberNotFound)),
        (change(Action::Update, member(2, false)), Ok(())),
        (change(Action::Update, url_of_1(1, false)), Ok(())),
        (change(Action::Update, url_of_1(2, false)), Err(Error::PeerUrlExists)),
        (change(Action::Update, member(4, false)), Err(Error::MemberNotFound)),
        (change(Action::Remove, member(2, false)), Ok(())),
        (change(Action::Remove, member(3, false)), Ok(())),
        (change(Action::Remove, member(9, false)), Err(Error::MemberNotFound)),
        (change(Action::Remove, member(0, false)), Err(Error::MemberNotFound)),
        (MemberChange::default(), Err(Error::MemberNotFound)),
    ] {
        assert_eq!(table().check(&wanted), expected, "{wanted:?}");
    }
    let alone = Membership::new([member(1, false), member(2, true)]);
    let last = change(Action::Remove, member(1, false));
    assert_eq!(alone.check(&last), Err(Error::NotEnoughStartedMembers), "somebody has to have a vote");
}

#[test]
fn the_table_follows_the_configuration() {
    let mut table = table();
    table.apply(Some(&change(Action::Add, member(4, false))), &conf(&[1, 2, 4], &[3]));
    assert_eq!(
        table.iter().map(|member| (member.id, member.is_learner)).collect::<Vec<_>>(),
        [(1, false), (2, false), (3, true), (4, false)]
    );
    table.apply(Some(&change(Action::Promote, member(3, false))), &conf(&[1, 2, 3, 4], &[]));
    assert!(!table.get(3).expect("a member").is_learner);
    let moved = Member { peer_urls: vec!["http://elsewhere:1".to_owned()], ..Member::default() };
    table.get_mut(3).expect("a member").name = "three".to_owned();
    table.apply(Some(&change(Action::Update, Member { id: 3, ..moved.clone() })), &conf(&[1, 2, 3, 4], &[]));
    let three = table.get(3).expect("a member");
    assert_eq!((three.name.as_str(), &three.peer_urls), ("three", &moved.peer_urls));
    table.apply(Some(&change(Action::Remove, member(2, false))), &conf(&[1, 3, 4], &[]));
    assert!(table.get(2).is_none() && table.is_removed(2) && table.is_removed(9));
    assert_eq!(table.removed(), [2, 9]);
}

#[test]
fn a_wish_for_promotion_ends_with_it() {
    let mut table = Membership::new([member(1, false)]);
    let wish = MemberChange { auto_promote: true, ..change(Action::Add, member(2, true)) };
    table.apply(Some(&wish), &conf(&[1], &[2]));
    assert!(table.auto_promoted().eq([(2, 0)]));
    let mut removed = table.clone();
    removed.apply(Some(&change(Action::Remove, member(2, false))), &conf(&[1], &[]));
    assert_eq!(removed.auto_promoted().count(), 0);
    table.apply(Some(&change(Action::Promote, member(2, false))), &conf(&[1, 2], &[]));
    assert_eq!(table.auto_promoted().count(), 0);
}

/// Voters 1 and 2, learner 3; 4 is to take the place of 1.
#[test]
fn a_place_is_taken_once_and_by_one_change() {
    let mut table = table();
    let replacing = |replaces, change| MemberChange { replaces, auto_promote: true, learners_max: 9, ..change };
    let takes = |id, replaces| replacing(replaces, change(Action::Add, member(id, true)));
    for (wanted, expected) in [
        (takes(4, 1), Ok(())),
        (takes(4, 3), Err(Error::MemberNotFound)),
        (takes(4, 9), Err(Error::MemberNotFound)),
        (replacing(2, change(Action::Promote, member(3, false))), Ok(())),
        (replacing(3, change(Action::Promote, member(3, false))), Err(Error::MemberNotFound)),
        (replacing(9, change(Action::Promote, member(3, false))), Err(Error::MemberNotFound)),
        (replacing(1, change(Action::Promote, member(2, false))), Err(Error::MemberNotLearner)),
    ] {
        assert_eq!(table.check(&wanted), expected, "{wanted:?}");
    }
    table.apply(Some(&takes(4, 1)), &conf(&[1, 2], &[3, 4]));
    assert!(table.auto_promoted().eq([(4, 1)]));
    assert_eq!(table.check(&takes(5, 1)), Err(Error::TooManyLearners));
    let mut checkpoint = Checkpoint::default();
    table.save(&mut checkpoint);
    assert_eq!(Membership::load(&checkpoint), table);
    let mut without = table.clone();
    without.apply(Some(&change(Action::Remove, member(1, false))), &conf(&[2], &[3, 4]));
    assert!(without.auto_promoted().eq([(4, 0)]), "there is nobody left to be replaced");
    // Between the two entries both are members; behind the second one of them is out.
    let promote = replacing(1, change(Action::Promote, member(4, false)));
    let joint = ConfState { voters_outgoing: vec![1, 2], ..conf(&[2, 4], &[3]) };
    table.apply(Some(&promote), &joint);
    assert!(table.is_voter(1) && table.is_voter(4) && !table.is_removed(1));
    table.apply(None, &conf(&[2, 4], &[3]));
    assert!(table.is_removed(1) && table.is_voter(4) && table.auto_promoted().count() == 0);
}
