//! Tests members whose disk or store hangs while the rest of the member keeps running.

use super::cluster::{Cluster, Packet, put};
use crate::api::Input;
use quorate_proto::quoratepb::RecordName;

/// Size of each written value, in bytes.
const VALUE_BYTES: usize = 512 << 10;
/// Number of values. Together they exceed every queue limit on their way several times.
const VALUES: u64 = 600;
/// Most bytes that a member may buffer for a hung disk or store: the queue limit, the uncommitted entries, and one
/// batch.
const HELD_BYTES_MAX: usize = 200 << 20;

/// The part of a member that hangs.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Part {
    Disk,
    Store,
}

/// Delivers messages and runs disk and store work until the cluster is idle, except that `part` hangs on the members in
/// `still`.
pub(super) fn settle_without(cluster: &mut Cluster, still: &[u64], part: Part) {
    loop {
        let mut busy = !cluster.wire.is_empty();
        if busy {
            cluster.deliver(0);
        }
        for id in cluster.running() {
            let goes_on = |work| work != part || !still.contains(&id);
            busy |= goes_on(Part::Disk) && cluster.persist_one(id);
            busy |= goes_on(Part::Store) && cluster.apply_one(id);
        }
        if !busy {
            return;
        }
    }
}

fn write(cluster: &mut Cluster, ids: std::ops::Range<u64>, mut settle: impl FnMut(&mut Cluster)) {
    for id in ids {
        let Some(leader) = cluster.leader() else { panic!("nobody leads") };
        cluster.input(leader, Input::Propose(vec![put(id, VALUE_BYTES)]));
        settle(cluster);
        cluster.now_ms += 100;
        // Each heartbeat reply lets the leader send more entries.
        for member in cluster.running() {
            cluster.input(member, Input::Tick);
        }
        settle(cluster);
        cluster.notes.clear();
    }
}

/// A follower applies back-pressure: at its buffer limit it accepts no more entries. It catches up when the hung part
/// resumes.
#[test]
fn a_follower_bounds_its_memory_while_its_disk_or_store_hangs() {
    for part in [Part::Disk, Part::Store] {
        let mut cluster = Cluster::new(&[1, 2, 3], &[], |config| config.log_bytes_max = 1 << 30);
        cluster.elect(1);
        write(&mut cluster, 1..VALUES, |cluster| settle_without(cluster, &[3], part));
        let member = cluster.member(3);
        let unwritten = member.persists.iter().flat_map(|persist| &persist.entries).map(|entry| entry.data.len());
        assert!(unwritten.sum::<usize>() < HELD_BYTES_MAX);
        assert!(member.applies.len() * VALUE_BYTES < HELD_BYTES_MAX, "{} entries", member.applies.len());
        assert_eq!(cluster.member(1).store.ids.len() as u64, VALUES - 1, "the others went on");
        for _ in 0..20 {
            cluster.tick_all();
        }
        assert_eq!(cluster.member(3).store.ids.len() as u64, VALUES - 1, "it caught up");
    }
}

/// The followers' disks hang until the leader reaches its limit of uncommitted entries, and then one follower
/// acknowledges all entries at once. The leader must resume based on the uncommitted size. It cannot wait for the
/// commit index to move again, because all entries are already committed.
#[test]
fn a_leader_that_wrote_as_far_ahead_as_it_may_goes_on() {
    let mut cluster = Cluster::new(&[1, 2, 3], &[], |config| config.waiting_ms_max = u64::MAX);
    cluster.elect(1);
    write(&mut cluster, 1..VALUES, |cluster| settle_without(cluster, &[2, 3], Part::Disk));
    let ahead = cluster.node(1).status().last_index as usize * VALUE_BYTES;
    assert!(ahead < HELD_BYTES_MAX, "{ahead} bytes were written ahead");
    while cluster.persist_one(2) {}
    let now_ms = cluster.now_ms;
    for (from, to, packet) in std::mem::take(&mut cluster.wire) {
        if let (1, Packet::Peer(message), Some(leader)) = (to, packet, &mut cluster.member(1).node) {
            leader.handle(now_ms, Input::Peer { from, message });
        }
    }
    cluster.collect(1);
    for _ in 0..5 {
        cluster.tick_all();
    }
    assert_eq!(cluster.member(1).store.ids.len() as u64, VALUES - 1);
}

/// Ticks all members while `part` hangs on the members in `still`. Returns the successive leaders.
pub(super) fn ticks_without(cluster: &mut Cluster, ticks: u64, still: &[u64], part: Part) -> Vec<u64> {
    let mut leaders = Vec::new();
    for _ in 0..ticks {
        cluster.now_ms += 100;
        for member in cluster.running() {
            cluster.input(member, Input::Tick);
        }
        settle_without(cluster, still, part);
        leaders.extend(cluster.leader());
    }
    leaders.dedup();
    leaders
}

/// The member with the next id has the whole log and answers heartbeats, but it is stalled like the leader and could
/// not serve clients.
#[test]
fn a_stalled_leader_passes_over_a_member_that_is_stalled_too() {
    for part in [Part::Disk, Part::Store] {
        let mut cluster = Cluster::new(&[1, 2, 3, 4, 5], &[], |_| {});
        cluster.elect(1);
        cluster.input(1, Input::Propose(vec![put(1, 10)]));
        assert_eq!(ticks_without(&mut cluster, 60, &[1, 2], part), [1, 3]);

        cluster.input(3, Input::TransferLeader { to: 2 });
        assert_eq!(ticks_without(&mut cluster, 30, &[1, 2], part), [3], "not on request either");
    }
}

/// The successor needs two syncs to catch up, and then stays silent for the time of two more syncs, until its vote is
/// durable.
#[test]
fn a_transfer_waits_for_the_vote_of_a_slow_successor() {
    let mut cluster = Cluster::new(&[1, 2, 3], &[], |_| {});
    cluster.elect(1);
    for id in 1..=2 {
        cluster.input(1, Input::Propose(vec![put(id, 10)]));
        settle_without(&mut cluster, &[2], Part::Disk);
    }

    cluster.input(1, Input::TransferLeader { to: 2 });
    cluster.input(1, Input::Propose(vec![put(3, 10)]));
    for ticks in [8, 8, 16] {
        ticks_without(&mut cluster, ticks, &[2], Part::Disk);
        cluster.persist_one(2);
    }
    cluster.settle();
    assert_eq!(cluster.leader(), Some(2));
}

/// The leader must stay in office, because an election would need working disks.
#[test]
fn a_leader_stays_while_all_members_are_stalled() {
    for part in [Part::Disk, Part::Store] {
        let mut cluster = Cluster::new(&[1, 2, 3], &[], |_| {});
        cluster.elect(1);
        let term = cluster.node(1).status().term;
        cluster.input(1, Input::Propose(vec![put(1, 10)]));
        assert_eq!(ticks_without(&mut cluster, 100, &[1, 2, 3], part), [1]);
        assert_eq!([1, 2, 3].map(|id| cluster.node(id).status().term), [term; 3]);
    }
}

/// A store in quarantine builds no snapshot, but must still answer the request. Otherwise the node would never ask
/// again, and followers that need a snapshot would never catch up.
#[test]
fn a_snapshot_that_could_not_be_built_is_asked_for_again() {
    let mut cluster = Cluster::new(&[1, 2, 3], &[], |config| config.log_bytes_max = 2_000);
    cluster.elect(1);
    cluster.cut = vec![(1, 3), (3, 1)];
    for id in 1..20 {
        cluster.input(1, Input::Propose(vec![put(id, 500)]));
        cluster.settle();
    }
    cluster.cut.clear();
    let wants_build = |cluster: &mut Cluster| {
        for _ in 0..20 {
            cluster.now_ms += 100;
            cluster.input(1, Input::Tick);
            while !cluster.wire.is_empty() {
                cluster.deliver(0);
            }
            if std::mem::take(&mut cluster.member(1).wants_build) {
                return;
            }
        }
        panic!("nobody asks for a snapshot");
    };
    wants_build(&mut cluster);
    cluster.input(1, Input::SnapshotBuilt(None));
    wants_build(&mut cluster);
}

/// Another leader may have corrupt records too, so only a store that cannot go on is worth an election.
#[test]
fn a_leader_with_a_broken_record_hands_over_only_in_quarantine() {
    let mut cluster = Cluster::new(&[1, 2, 3], &[], |_| {});
    cluster.elect(1);
    cluster.input(1, Input::RecordsWanted(vec![RecordName { main: 2, sub: 0 }]));

    // Each of the two others has one election timeout to send the record.
    (0..25).for_each(|_| cluster.tick_all());
    assert_eq!(cluster.leader(), Some(1));

    cluster.input(1, Input::StoreQuarantined);
    (0..25).for_each(|_| cluster.tick_all());
    assert!(matches!(cluster.leader(), Some(2 | 3)), "{:?} leads", cluster.leader());
}
