//! Tests which proposals a node accepts.

use super::cluster::{Cluster, put, renew, revoke};
use crate::api::{Input, Refusal};
use crate::proposals::BACKLOG_COMMANDS_MAX;

/// A process that starts from an older copy of its data directory gets an incarnation that is lower than or equal to the
/// previous one.
#[test]
fn forwards_of_a_process_with_an_old_incarnation_are_taken() {
    let mut cluster = Cluster::new(&[1, 2, 3], &[], |_| {});
    cluster.elect(1);
    for (id, incarnation) in [(1, 7), (2, 3), (3, 3)] {
        cluster.crash(2);
        cluster.member(2).config.incarnation = incarnation;
        cluster.start(2);
        cluster.tick_all();
        cluster.input(2, Input::Propose(vec![put(id, 10)]));
        cluster.settle();
    }
    assert_eq!(cluster.members[&1].store.ids, [1, 2, 3]);
}

/// When the store falls behind, the node refuses new commands, except for lease renewals and revocations.
#[test]
fn a_backlog_refuses_all_but_renewals() {
    const BACKLOG: u64 = BACKLOG_COMMANDS_MAX as u64;
    let mut cluster = Cluster::new(&[1], &[], |config| config.waiting_max = 2 * BACKLOG_COMMANDS_MAX);
    cluster.settle();
    cluster.input(1, Input::Propose((1..=BACKLOG).map(|id| put(id, 1)).collect()));
    while cluster.persist_one(1) {}
    let [last, further, renewed, revoked, later] = [1, 2, 3, 4, 5].map(|number| BACKLOG + number);
    cluster.input(1, Input::Propose(vec![put(last, 1)]));
    while cluster.persist_one(1) {}
    cluster.input(1, Input::Propose(vec![put(further, 1), renew(renewed, 7), revoke(revoked, 7)]));
    assert_eq!(cluster.members[&1].refused, [(further, Refusal::TooManyRequests)]);
    cluster.settle();
    cluster.input(1, Input::Propose(vec![put(later, 1)]));
    cluster.settle();
    assert_eq!(cluster.members[&1].store.ids[BACKLOG_COMMANDS_MAX..], [last, renewed, revoked, later]);
}
