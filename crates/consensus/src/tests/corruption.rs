//! Rounds of digests, and what a member with a corrupt store must still do.

use super::cluster::{Cluster, Packet, change, member, put};
use crate::api::Input;
use quorate_proto::quoratepb::RecordName;
use quorate_proto::quoratepb::member_change::Action;

fn pass(cluster: &mut Cluster, ticks: usize) {
    (0..ticks).for_each(|_| cluster.tick_all());
}

/// Lets several intervals pass, and returns how many entries the leader has added. Model stores send no reports, so each is a round.
fn rounds(cluster: &mut Cluster) -> u64 {
    let before = cluster.node(1).status().last_index;
    pass(cluster, 30);
    cluster.node(1).status().last_index - before
}

fn write(cluster: &mut Cluster, ids: std::ops::Range<u64>) {
    for id in ids {
        cluster.input(1, Input::Propose(vec![put(id, 500)]));
        cluster.settle();
    }
}

fn count(cluster: &Cluster, note: &str) -> usize {
    cluster.notes.iter().filter(|each| *each == note).count()
}

#[test]
fn a_single_write_after_a_round_leads_to_one_more() {
    let mut cluster = Cluster::new(&[1, 2, 3], &[], |config| config.digest_interval_ms = 500);
    cluster.elect(1);
    assert_eq!([rounds(&mut cluster), rounds(&mut cluster)], [1, 0]);

    write(&mut cluster, 1..2);
    assert_eq!([rounds(&mut cluster), rounds(&mut cluster)], [1, 0]);
}

/// It may catch up by a snapshot, and so never see the entry of the round.
#[test]
fn a_member_that_missed_a_round_is_compared_although_the_cluster_rests() {
    let mut cluster = Cluster::new(&[1, 2, 3], &[], |config| config.digest_interval_ms = 500);
    cluster.elect(1);
    cluster.crash(3);
    write(&mut cluster, 1..2);
    assert_eq!([rounds(&mut cluster), rounds(&mut cluster)], [1, 0]);

    cluster.start(3);
    assert_eq!([rounds(&mut cluster), rounds(&mut cluster)], [1, 0]);
}

#[test]
fn a_broken_member_gives_up_when_its_log_has_removed_all_others() {
    let mut cluster = Cluster::new(&[1, 2], &[], |_| {});
    cluster.elect(1);
    pass(&mut cluster, 1);
    cluster.input(1, Input::Propose(vec![change(7, Action::Remove, member(2, false), false)]));
    cluster.settle();
    cluster.crash(2);

    // The checkpoint with which it starts still has both members.
    cluster.crash(1);
    cluster.start(1);
    cluster.input(1, Input::StoreQuarantined);
    pass(&mut cluster, 30);
    assert_eq!(count(&cluster, "1: nobody to repair it"), 1);
}

#[test]
fn a_broken_member_gives_up_when_its_only_companion_turns_out_to_have_no_data() {
    let mut cluster = Cluster::new(&[1], &[2], |config| config.log_bytes_max = 2_000);
    cluster.crash(2);
    cluster.elect(1);
    write(&mut cluster, 1..20);
    cluster.input(1, Input::StoreQuarantined);
    pass(&mut cluster, 30);
    assert_eq!(count(&cluster, "1: nobody to repair it"), 0, "a member that is away may have the data");

    cluster.start(2);
    pass(&mut cluster, 30);
    assert_eq!(count(&cluster, "1: nobody to repair it"), 1);
}

/// Raft lets nobody campaign who has not applied a committed change of members.
#[test]
fn the_only_voter_with_the_newest_entries_campaigns_although_its_store_applies_nothing() {
    let mut cluster = Cluster::new(&[1, 2, 3], &[], |_| {});
    cluster.elect(1);
    pass(&mut cluster, 1);
    cluster.cut = vec![(1, 3), (2, 1)];
    cluster.input(2, Input::StoreQuarantined);
    cluster.settle();
    cluster.cut = vec![(1, 3)];

    // Time passes for logs and the network, but no store does anything.
    let tick = |cluster: &mut Cluster| {
        cluster.now_ms += 100;
        cluster.running().into_iter().for_each(|id| cluster.input(id, Input::Tick));
        while !cluster.wire.is_empty() || (1..=3).any(|id| cluster.persist_one(id)) {
            if !cluster.wire.is_empty() {
                cluster.deliver(0);
            }
        }
    };
    cluster.input(1, Input::Propose(vec![change(7, Action::Add, member(4, true), false)]));
    let added = cluster.node(1).status().last_index;
    (0..3).for_each(|_| tick(&mut cluster));
    assert!(cluster.node(2).status().commit >= added && cluster.node(3).status().last_index < added);

    cluster.crash(1);
    (0..40).for_each(|_| tick(&mut cluster));
    assert_eq!(cluster.leader(), Some(2));
}

/// It may be the only one that can lead, and cannot before it has the record.
#[test]
fn a_member_without_a_leader_keeps_asking_for_a_broken_record() {
    let mut cluster = Cluster::new(&[1, 2, 3], &[], |_| {});
    cluster.crash(2);
    cluster.crash(3);
    cluster.input(1, Input::RecordsWanted(vec![RecordName { main: 2, sub: 0 }]));
    pass(&mut cluster, 100);
    assert_eq!(count(&cluster, "1: give the records up"), 0);

    cluster.cut = vec![(2, 1)];
    cluster.start(2);
    pass(&mut cluster, 30);
    assert!(cluster.notes.iter().any(|note| note.starts_with("2: lend 1")));
}

#[test]
fn a_snapshot_that_cannot_be_read_is_built_again() {
    let mut cluster = Cluster::new(&[1, 2, 3], &[], |config| config.log_bytes_max = 2_000);
    cluster.elect(1);
    cluster.crash(3);
    write(&mut cluster, 1..20);
    cluster.start(3);

    // Messages arrive, and every transfer of a snapshot fails.
    let builds_after_ticks = |cluster: &mut Cluster| {
        for _ in 0..5 {
            cluster.now_ms += 100;
            cluster.input(1, Input::Tick);
            while !cluster.wire.is_empty() || cluster.build_one(1) || cluster.persist_one(3) {
                match cluster.wire.first() {
                    Some((.., Packet::Snapshot(..))) => cluster.lose(0),
                    Some(_) => cluster.deliver(0),
                    None => {}
                }
            }
        }
        count(cluster, "1: build a snapshot")
    };
    assert_eq!(builds_after_ticks(&mut cluster), 1);

    let index = cluster.member(1).store.index;
    cluster.input(1, Input::SnapshotUnreadable { index });
    assert_eq!(builds_after_ticks(&mut cluster), 2);
}

/// A snapshot keeps files open that a compaction has deleted.
#[test]
fn a_snapshot_is_released_after_its_use_and_built_again_for_the_next_follower() {
    let mut cluster = Cluster::new(&[1, 2, 3], &[], |config| config.log_bytes_max = 2_000);
    cluster.elect(1);
    for (round, writes) in [(1, 1..20), (2, 20..40)] {
        cluster.crash(3);
        write(&mut cluster, writes);
        cluster.start(3);
        pass(&mut cluster, 30);

        let index = cluster.member(1).store.index;
        assert_eq!(cluster.member(3).store.index, index);
        assert_eq!(count(&cluster, "1: build a snapshot"), round);
        assert!(cluster.member(1).built.is_none());
    }
}
