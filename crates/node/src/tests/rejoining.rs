//! Tests a member that rejoins without its data, while the member that it is meant to replace still answers.

use super::cluster::{Cluster, change, member, replacing};
use super::scripts::add_member;
use crate::api::Input;
use quorate_proto::quoratepb::command::Operation;
use quorate_proto::quoratepb::member_change::Action;

fn voters_after(cluster: &mut Cluster, ticks: u64) -> Vec<u64> {
    (0..ticks).for_each(|_| cluster.tick_all());
    cluster.member(2).store.members.iter().filter(|member| !member.is_learner).map(|member| member.id).collect()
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
