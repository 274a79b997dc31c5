//! Examples of the takeover's steps. The simulator draws the orders (`quorate_sim::takeover`).

use super::*;
use quorate_proto::quoratepb::TakeoverPoint;

const CLUSTER: u64 = 77;
/// The revision of the fault of a member that has none.
const SOUND: i64 = i64::MAX;

fn table(voters: u64) -> Vec<Member> {
    let member =
        |id| Member { id, name: format!("m{id}"), peer_urls: vec![format!("http://m{id}")], ..Member::default() };
    (1..=voters).map(member).collect()
}

fn log(member_id: u64, term: u64, index: u64) -> Candidate {
    Candidate { term, index, member_id }
}

fn etcd(log: Candidate, voters: u64) -> EtcdMember {
    EtcdMember { cluster_id: CLUSTER, log, revision: 10, members: table(voters), ..EtcdMember::default() }
}

fn tell(to: &mut Takeover, report: TakeoverReport) {
    let index = to.peers.iter().position(|peer| peer.member.id == report.member_id).expect("it is listed");
    to.receive(index, Ok(report));
}

fn exchange(one: &mut Takeover, other: &mut Takeover) {
    for _ in 0..2 {
        tell(one, other.report());
        tell(other, one.report());
    }
}

/// Returns the summary of a data file that holds the whole log.
fn data(index: u64, revision: i64) -> TakeoverSummary {
    TakeoverSummary {
        points: vec![TakeoverPoint { term: 1, index, revision }],
        commit: index,
        auth_revision: 1,
        lease_ids: vec![7],
        ..TakeoverSummary::default()
    }
}

/// Computes the hashes of a member whose keys are wrong from the revision `fault` on.
fn hash(member: &mut Takeover, fault: i64) {
    while let Step::Hash(span) = member.step() {
        member.hashed(span, u32::from(span.revision >= fault));
    }
}

/// Lets the first members of three compare their data.
fn compared(all: &[(TakeoverSummary, i64)]) -> Vec<Takeover> {
    let start = |(id, (summary, _)): (u64, &(TakeoverSummary, i64))| {
        let mut member = Takeover::new(etcd(log(id, 1, summary.commit), 3), None);
        member.imported(Import::Done, summary.clone());
        member
    };
    let mut members: Vec<Takeover> = (1..).zip(all).map(start).collect();
    for _ in 0..5 {
        for (to, (_, fault)) in all.iter().enumerate() {
            for from in (0..all.len()).filter(|&from| from != to) {
                let report = members[from].report();
                tell(&mut members[to], report);
            }
            hash(&mut members[to], *fault);
        }
    }
    members
}

fn source(members: &[Takeover]) -> Option<u64> {
    members.iter().find(|member| member.step() != Step::Wait).map(|member| member.own.log.member_id)
}

fn running(members: Vec<Member>, first_revision: i64, heard: &[u64]) -> TakeoverReport {
    let state = Some(State::Running(TakeoverRunning { first_revision, heard: heard.to_vec() }));
    TakeoverReport { cluster_id: CLUSTER, member_id: 1, members, state }
}

#[test]
fn a_minority_waits_and_says_why() {
    let (mut one, mut two) = (Takeover::new(etcd(log(1, 1, 9), 5), None), Takeover::new(etcd(log(2, 1, 8), 5), None));
    exchange(&mut one, &mut two);
    one.receive(1, Err(PeerError::UnexpectedStatus("404 Not Found".to_owned())));

    assert_eq!((one.step(), two.step()), (Step::Wait, Step::Wait));
    for part in ["on 2 of 5 voters", "one vote less", "m2=http://m2: it waits", "m3=http://m3: it runs etcd"] {
        assert!(one.reason().contains(part), "{}", one.reason());
    }
}

#[test]
fn the_highest_term_wins_and_nothing_is_closed_before_its_import() {
    let newest = log(1, 3, 5);
    let (mut one, mut two) = (Takeover::new(etcd(newest, 3), None), Takeover::new(etcd(log(2, 2, 9), 3), None));
    exchange(&mut one, &mut two);
    assert_eq!((one.step(), two.step()), (Step::Import, Step::Import));

    one.imported(Import::Done, data(4, 10));
    two.imported(Import::Done, data(4, 10));
    for _ in 0..2 {
        exchange(&mut one, &mut two);
        hash(&mut one, SOUND);
        hash(&mut two, SOUND);
    }
    assert_eq!(two.step(), Step::Wait);
    assert_eq!(one.step(), Step::Vote(newest));
    one.voted(newest);
    exchange(&mut one, &mut two);
    assert_eq!((one.step(), two.step()), (Step::Wait, Step::Vote(newest)));

    two.voted(newest);
    exchange(&mut one, &mut two);
    assert_eq!((one.step(), two.step()), (Step::TakeOver, Step::Wait));
}

#[test]
fn a_member_that_the_other_cannot_reach_closes_nothing() {
    let (mut one, two) = (Takeover::new(etcd(log(1, 1, 9), 3), None), Takeover::new(etcd(log(2, 1, 8), 3), None));
    tell(&mut one, two.report());
    one.imported(Import::Done, data(9, 10));
    assert_eq!(one.step(), Step::Wait);
}

#[test]
fn a_vote_stays_until_its_candidate_gives_up() {
    let (first, newer) = (log(1, 1, 5), log(3, 1, 6));
    let mut two = Takeover::new(etcd(log(2, 1, 4), 5), Some(first));
    two.imported(Import::Done, data(4, 10));
    tell(&mut two, Takeover::new(etcd(newer, 5), Some(newer)).report());
    assert_eq!(two.step(), Step::Wait);
    assert!(two.reason().contains("the log of m1=http://m1"), "{}", two.reason());

    tell(&mut two, Takeover::new(etcd(first, 5), Some(first)).report());
    assert_eq!(two.step(), Step::Wait);
    tell(&mut two, Takeover::new(etcd(first, 5), Some(newer)).report());
    assert_eq!(two.step(), Step::Vote(newer));
}

#[test]
fn a_member_of_another_cluster_does_not_count() {
    let mut one = Takeover::new(etcd(log(1, 1, 9), 3), None);
    tell(&mut one, TakeoverReport { cluster_id: CLUSTER + 1, member_id: 2, ..running(table(3), 10, &[]) });
    assert_eq!(one.step(), Step::Wait);
}

#[test]
fn a_latecomer_follows_only_if_nothing_can_be_lost() {
    let step = |report| {
        let mut late = Takeover::new(etcd(log(3, 9, 99), 3), None);
        tell(&mut late, report);
        late.step()
    };
    let mut published = table(3);
    published[2].client_urls.push("http://m3:2379".to_owned());

    assert_eq!(step(running(table(3), 10, &[2])), Step::Follow(table(3)));
    assert_eq!(step(running(table(3), 0, &[])), Step::Wait);
    assert_eq!(step(running(table(3), 10, &[3])), Step::Refuse(Objection::HasRun));
    assert_eq!(step(running(published, 10, &[])), Step::Refuse(Objection::HasRun));
    assert_eq!(step(running(table(2), 10, &[])), Step::Refuse(Objection::NotListed));
    assert_eq!(step(running(table(3), 9, &[])), Step::Refuse(Objection::Diverged { own: 10, other: 1, first: 9 }));
}

#[test]
fn an_objection_ends_the_start_unless_the_others_have_taken_over() {
    let mut member = Takeover::new(EtcdMember { is_changing_members: true, ..etcd(log(2, 1, 9), 2) }, None);
    assert_eq!((member.step(), member.report().state), (Step::Wait, None));

    member.receive(0, Err(PeerError::NoUrl));
    assert_eq!(member.step(), Step::Refuse(Objection::ChangingMembers));
    tell(&mut member, running(table(2), 10, &[]));
    assert_eq!(member.step(), Step::Follow(table(2)));
}

#[test]
fn a_diverged_member_is_passed_over() {
    for (diverged, text) in [
        ((data(9, 9), SOUND), "its revision differs"),
        ((data(12, 9), SOUND), "its revision differs"),
        ((data(12, 13), 3), "its keys differ"),
        ((TakeoverSummary { auth_hash: 1, auth_index: 11, ..data(12, 13) }, SOUND), "its users or roles differ"),
        ((TakeoverSummary { auth_revision: 2, ..data(12, 13) }, SOUND), "its users or roles differ"),
        ((TakeoverSummary { lease_ids: Vec::new(), ..data(12, 13) }, SOUND), "its leases differ"),
    ] {
        let members = compared(&[(data(9, 10), SOUND), (data(9, 10), SOUND), diverged]);
        assert_eq!(source(&members), Some(2), "{text}");
        assert!(members[1].findings().contains(text), "{}", members[1].findings());
    }
}

#[test]
fn a_lagging_member_decides_only_a_difference_that_it_can_see() {
    for (fault, wanted) in [(4, Some(2)), (8, None)] {
        let members = compared(&[(data(4, 5), SOUND), (data(9, 10), SOUND), (data(9, 10), fault)]);
        assert_eq!(source(&members), wanted);
        assert_eq!(members[0].reason().contains("data differs"), wanted.is_none(), "{}", members[0].reason());
    }
}

#[test]
fn a_lagging_member_confirms_only_if_the_voter_without_data_is_named_as_lost() {
    let later = TakeoverSummary {
        auth_index: 7,
        auth_revision: 2,
        lease_ids: vec![8],
        changed_leases: vec![7, 8],
        change_indexes: vec![5, 6],
        ..data(9, 10)
    };
    let third_voters: [fn(&mut Takeover); 4] = [
        |member| member.receive(1, Err(PeerError::NoUrl)),
        |member| {
            member.receive(1, Err(PeerError::UnexpectedStatus("404 Not Found".to_owned())));
            member.receive_etcd_hash(1, 0, Err("timed out".to_owned()));
        },
        |member| {
            tell(member, Takeover::new(EtcdMember { has_corrupt_alarm: true, ..etcd(log(3, 1, 9), 3) }, None).report())
        },
        |member| {
            let state = Some(State::Waiting(TakeoverWaiting { own: Some(log(3, 1, 2)), ..TakeoverWaiting::default() }));
            tell(member, TakeoverReport { cluster_id: CLUSTER, member_id: 3, members: table(3), state });
        },
    ];

    for third_voter in third_voters {
        let mut members = compared(&[(data(4, 5), SOUND), (later.clone(), SOUND)]);
        for member in &mut members {
            third_voter(member);
            assert!(member.reason().contains("--quorate-lost-members=m3,"), "{}", member.reason());
        }
        for (name, is_confirmed) in [("m1", false), ("m3", true), ("3", true)] {
            members[1].set_lost(&[name.to_owned()]);
            assert_eq!(members[1].is_confirmed(), is_confirmed, "{name}");
        }
    }
}

#[test]
fn a_voter_that_is_named_as_lost_is_asked_and_counts_if_it_answers() {
    let unasked = &mut compared(&[(data(4, 5), SOUND), (data(9, 10), 8)])[1];
    let contradicted = &mut compared(&[(data(4, 5), SOUND), (data(9, 10), 8), (data(9, 10), SOUND)])[1];
    for diverged in [unasked, contradicted] {
        diverged.set_lost(&["m3".to_owned()]);
        assert!(!diverged.is_confirmed());
    }
}

#[test]
fn an_etcd_that_lacks_a_compaction_settles_no_doubt() {
    let later = TakeoverSummary { compact_revision: 4, ..data(9, 10) };
    let newest = &mut compared(&[(data(4, 5), SOUND), (later, SOUND)])[1];
    newest.receive(1, Err(PeerError::UnexpectedStatus("404 Not Found".to_owned())));
    newest.receive_etcd_hash(1, 0, Ok(EtcdHash { span: Span { revision: 9, compact_revision: 0 }, hash: 0 }));
    assert!(!newest.is_confirmed());
}

#[test]
fn a_running_etcd_confirms_or_contradicts() {
    for (compact_revision, revision, theirs, is_confirmed) in
        [(8, 10, 0, true), (8, 10, 1, false), (0, 10, 1, false), (0, 11, 0, false)]
    {
        let later = TakeoverSummary { compact_revision, ..data(9, 10) };
        let newest = &mut compared(&[(data(4, 5), SOUND), (later, SOUND)])[1];
        newest.receive(1, Err(PeerError::UnexpectedStatus("404 Not Found".to_owned())));
        assert_eq!((newest.is_confirmed(), newest.etcd_question(1)), (false, Some(0)));

        newest.receive_etcd_hash(1, 0, Ok(EtcdHash { span: Span { revision, compact_revision }, hash: theirs }));
        hash(newest, SOUND);
        assert_eq!(newest.is_confirmed(), is_confirmed);
        newest.receive(1, Err(PeerError::NoUrl));
        assert_eq!(newest.is_confirmed(), is_confirmed, "the answer outlasts etcd");
    }
}

#[test]
fn a_failed_import_ends_only_the_member_with_the_newest_log() {
    let mut members = compared(&[(data(9, 10), SOUND), (data(9, 10), SOUND)]);
    members.iter_mut().for_each(|member| member.imported(Import::Failed, data(9, 10)));
    assert_eq!((members[0].step(), members[1].step()), (Step::Wait, Step::Fail));
}

#[test]
fn a_diverged_member_with_more_revisions_follows_the_takeover_that_it_saw() {
    let diverged = &mut compared(&[(data(9, 8), SOUND), (data(9, 8), SOUND), (data(9, 10), SOUND)])[2];
    tell(diverged, running(table(3), 8, &[]));
    assert_eq!(diverged.step(), Step::Follow(table(3)));
}

#[test]
fn a_password_differs_only_from_one_that_a_majority_shares() {
    for (passwords, wanted) in [([[1, 4], [2, 5], [3, 6]], 3), ([[1, 4], [2, 4], [3, 6]], 2)] {
        let all = passwords.map(|own| (TakeoverSummary { passwords: own.to_vec(), ..data(9, 10) }, SOUND));
        assert_eq!(source(&compared(&all)), Some(wanted));
        assert_eq!(source(&compared(&all[1..])), None, "the members wait for the third voter");
    }
}
