//! Examples of the takeover's steps. The simulator draws the orders (`quorate_sim::takeover`).

use super::*;

const CLUSTER: u64 = 77;

fn table(voters: u64) -> Vec<Member> {
    let member =
        |id| Member { id, name: format!("m{id}"), peer_ur_ls: vec![format!("http://m{id}")], ..Member::default() };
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
    assert_eq!((one.step(), two.step()), (Step::Import, Step::Wait));

    one.imported();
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
    assert_eq!(one.step(), Step::Wait);
}

#[test]
fn a_vote_stays_until_its_candidate_gives_up() {
    let (first, newer) = (log(1, 1, 5), log(3, 1, 6));
    let mut two = Takeover::new(etcd(log(2, 1, 4), 5), Some(first));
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
    published[2].client_ur_ls.push("http://m3:2379".to_owned());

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
