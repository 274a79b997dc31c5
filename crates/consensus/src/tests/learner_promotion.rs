//! Tests when a learner gets its vote: one that is far away, and one that is to replace a member that still answers.

use super::cluster::{Cluster, change, member, put, replacing};
use super::scripts::add_member;
use crate::api::Input;
use quorate_proto::quoratepb::command::Operation;
use quorate_proto::quoratepb::member_change::Action;
use std::collections::VecDeque;

fn voters_after(cluster: &mut Cluster, ticks: u64) -> Vec<u64> {
    (0..ticks).for_each(|_| cluster.tick_all());
    cluster.member(2).store.members.iter().filter(|member| !member.is_learner).map(|member| member.id).collect()
}

/// Takes a write at each tick, while the answers of the learner 4 are `delay` ticks on their way. Returns whether it gets a vote.
fn is_promoted_at_a_distance(delay: usize) -> bool {
    let mut cluster = Cluster::new(&[1, 2, 3], &[], |_| {});
    cluster.elect(1);
    cluster.input(1, Input::Propose(vec![change(1, Action::Add, member(4, true), true)]));
    cluster.settle();
    add_member(&mut cluster, 4);

    let mut on_the_way = VecDeque::new();
    for id in 2..200 {
        cluster.input(1, Input::Propose(vec![put(id, 1)]));
        cluster.now_ms += 100;
        cluster.running().into_iter().for_each(|member| cluster.input(member, Input::Tick));

        let mut answers = Vec::new();
        let mut is_busy = true;
        while is_busy {
            answers.extend(cluster.wire.extract_if(.., |packet| packet.0 == 4));
            is_busy = !cluster.wire.is_empty();
            if is_busy {
                cluster.deliver(0);
            }
            for id in cluster.running() {
                is_busy |=
                    cluster.persist_one(id) | cluster.apply_one(id) | cluster.build_one(id) | cluster.install_one(id);
            }
        }

        on_the_way.push_back(answers);
        if on_the_way.len() > delay {
            on_the_way
                .pop_front()
                .into_iter()
                .flatten()
                .for_each(|(from, to, packet)| cluster.hand_over(from, to, packet));
        }
    }
    voters_after(&mut cluster, 0).contains(&4)
}

#[test]
fn a_far_learner_is_promoted_unless_it_lags_by_an_election_timeout() {
    assert!(is_promoted_at_a_distance(4));
    assert!(!is_promoted_at_a_distance(15));
}

#[test]
fn a_voter_keeps_its_place_for_as_long_as_it_answers() {
    for old in [1, 3] {
        let mut cluster = Cluster::new(&[1, 2, 3], &[], |_| {});
        cluster.elect(1);
        let mut command = replacing(change(11, Action::Add, member(4, true), true), old);
        if let Some(Operation::MemberChange(change)) = &mut command.operation {
            change.rejoins = true;
        }
        cluster.input(1, Input::Propose(vec![command]));
        cluster.settle();
        add_member(&mut cluster, 4);
        assert_eq!(voters_after(&mut cluster, 50), [1, 2, 3]);

        // A new leader has not heard from any member yet, and must not take that for silence.
        cluster.input(1, Input::TransferLeader { to: 2 });
        assert_eq!(voters_after(&mut cluster, 50), [1, 2, 3]);

        cluster.crash(old);
        assert_eq!(
            voters_after(&mut cluster, 50),
            [1, 2, 3, 4].into_iter().filter(|&id| id != old).collect::<Vec<_>>()
        );
    }
}
