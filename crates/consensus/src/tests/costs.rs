//! Counts the messages, syncs and turns that calls cost. A count that rises needs a reason in its commit.

use super::cluster::{Cluster, grant, put};
use crate::api::Input;
use quorate_proto::quoratepb::LeaseRequest;

/// The messages between members, their writes to the log, and their batches for the store.
#[derive(Debug, PartialEq, Eq)]
struct Cost {
    messages: usize,
    syncs: usize,
    applies: usize,
}

/// Returns a cluster at rest whose leader is member 1.
fn quiet(voters: &[u64], learners: &[u64]) -> Cluster {
    let mut cluster = Cluster::new(voters, learners, |_| {});
    cluster.elect(1);
    (0..3).for_each(|_| cluster.tick_all());
    cluster
}

/// Passes the inputs to a member one after the other, and counts all that follows from them.
fn cost(cluster: &mut Cluster, member: u64, inputs: impl IntoIterator<Item = Input>) -> Cost {
    cluster.notes.clear();
    inputs.into_iter().for_each(|input| cluster.input(member, input));
    cluster.settle();

    let count = |word: &str| cluster.notes.iter().filter(|note| note.contains(word)).count();
    Cost { messages: count(" -> "), syncs: count(": persist "), applies: count(": apply ") }
}

fn puts(count: u64) -> impl Iterator<Item = Input> {
    (1..=count).map(|id| Input::Propose(vec![put(id, 10)]))
}

/// Returns the messages that so many reads at one member cost.
fn read_messages(mut cluster: Cluster, member: u64, count: u64) -> usize {
    let Cost { messages, syncs, applies } =
        cost(&mut cluster, member, (1..=count).map(|ticket| Input::Read { ticket }));
    assert_eq!((syncs, applies, cluster.member(member).reads_ready.len()), (0, 0, count as usize));
    messages
}

#[test]
fn a_lone_write() {
    assert_eq!(cost(&mut quiet(&[1], &[]), 1, puts(1)), Cost { messages: 0, syncs: 1, applies: 1 });
    assert_eq!(cost(&mut quiet(&[1, 2, 3], &[]), 1, puts(1)), Cost { messages: 6, syncs: 3, applies: 3 });
    assert_eq!(cost(&mut quiet(&[1, 2, 3], &[]), 2, puts(1)), Cost { messages: 7, syncs: 3, applies: 3 });
}

#[test]
fn writes_that_arrive_during_a_batch_share_the_next_one() {
    let mut cluster = quiet(&[1, 2, 3], &[]);
    assert_eq!(cost(&mut cluster, 1, puts(64)), Cost { messages: 10, syncs: 6, applies: 6 });
    assert!(cluster.members.values().all(|member| member.store.ids.len() == 64));
}

#[test]
fn a_renewal_costs_no_message_to_a_learner() {
    for learners in [&[][..], &[4, 5]] {
        let mut cluster = quiet(&[1, 2, 3], learners);
        cluster.input(1, Input::Propose(vec![grant(1, 7, 60)]));
        (0..2).for_each(|_| cluster.tick_all());

        let renewal = Input::LeaseRequests(vec![LeaseRequest { ticket: 1, id: 7, renews: true }]);
        assert_eq!(cost(&mut cluster, 1, [renewal]), Cost { messages: 4, syncs: 0, applies: 0 });
        assert_eq!(cluster.member(1).lease_replies[&1], Some(60_000));
    }
}

#[test]
fn reads_of_three_voters() {
    let three = || quiet(&[1, 2, 3], &[]);
    assert_eq!([read_messages(three(), 1, 1), read_messages(three(), 2, 1)], [4, 2]);
    assert_eq!([read_messages(three(), 1, 64), read_messages(three(), 2, 64)], [8, 4], "two rounds");
}

#[test]
fn a_member_that_is_no_quorum_with_the_leader_needs_a_round_of_heartbeats() {
    assert_eq!(read_messages(quiet(&[1, 2, 3, 4], &[]), 2, 1), 2 + 2 * 3);
    assert_eq!(read_messages(quiet(&[1, 2, 3, 4, 5], &[]), 2, 1), 2 + 2 * 4);
    assert_eq!(read_messages(quiet(&[1, 2, 3], &[4]), 4, 1), 2 + 2 * 3, "a learner");
}

/// The network delivers nothing here, as on a slow line.
#[test]
fn a_write_behind_an_uncommitted_batch_leaves_when_its_timer_ends() {
    let mut cluster = quiet(&[1, 2, 3], &[]);
    let began_ms = cluster.now_ms;
    cluster.input(1, Input::Propose(vec![put(1, 10)]));
    assert_eq!(cluster.node(1).due_ms(began_ms), None, "a lone caller sets no timer");

    cluster.input(1, Input::Propose(vec![put(2, 10)]));
    assert_eq!((cluster.wire.len(), cluster.node(1).due_ms(began_ms)), (2, Some(began_ms + 2)));

    cluster.now_ms += 2;
    cluster.collect(1);
    assert_eq!((cluster.wire.len(), cluster.node(1).due_ms(cluster.now_ms)), (4, None));
}
