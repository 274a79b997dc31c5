//! A follower that is behind: the bytes that are sent to it, and the log that is kept for it.

use super::cluster::{Cluster, ModelStore, Packet, change, config, member, put};
use crate::api::{Input, NodeConfig};
use crate::wire::is_append;
use prost::Message as _;
use quorate_proto::quoratepb::member_change::Action;
use std::collections::VecDeque;

const MIB: usize = 1 << 20;

/// Returns a cluster whose member 3 has missed this many writes of this size.
fn with_follower_behind(writes: u64, bytes: usize, change: impl Fn(&mut NodeConfig)) -> Cluster {
    let mut cluster = Cluster::new(&[1, 2, 3], &[], change);
    cluster.elect(1);
    cluster.tick_all();
    cluster.crash(3);
    for id in 1..=writes {
        cluster.input(1, Input::Propose(vec![put(id, bytes)]));
        cluster.settle();
        cluster.tick_all();
    }
    cluster
}

/// Appends travel at 4 MiB/s, while all other messages are quick, and clients read 200 times a second.
#[test]
fn a_slow_link_carries_each_entry_once_from_a_bounded_queue() {
    for (writes, bytes) in [(128, MIB - 100), (32, 4 * MIB)] {
        let mut cluster = with_follower_behind(writes, bytes, |config| config.log_bytes_max = 256 * MIB);
        cluster.start(3);
        let (mut link, mut credit, mut carried) = (VecDeque::new(), 0, 0);

        for round in 0.. {
            if cluster.members[&3].store.ids.len() as u64 == writes {
                break;
            }
            assert!(round < 200 * 40, "it takes longer than the link needs");
            cluster.now_ms += 5;
            if round % 20 == 0 {
                [1, 2, 3].into_iter().for_each(|id| cluster.input(id, Input::Tick));
            }
            cluster.input(1, Input::Read { ticket: round });

            while !cluster.wire.is_empty() {
                match cluster.wire.remove(0) {
                    (1, 3, Packet::Peer(message)) if is_append(&message) => {
                        link.push_back((message.encoded_len(), message))
                    }
                    (from, to, packet) => cluster.hand_over(from, to, packet),
                }
            }
            assert!(link.iter().map(|(bytes, _)| bytes).sum::<usize>() <= 48 * MIB && link.len() < 200);

            credit = if link.is_empty() { 0 } else { credit + 4 * MIB / 200 };
            while let Some((bytes, message)) = link.front().filter(|(bytes, _)| *bytes <= credit).cloned() {
                (credit, carried, _) = (credit - bytes, carried + bytes, link.pop_front());
                cluster.hand_over(1, 3, Packet::Peer(message));
            }
            while cluster.persist_one(3) | cluster.apply_one(3) {}
        }
        assert!(carried < 140 * MIB, "the link has carried {} MiB", carried / MIB);
    }
}

/// The follower answers heartbeats while appends take half a second, and it lacks nothing but one large entry.
#[test]
fn a_probe_does_not_repeat_a_large_entry() {
    let mut cluster = Cluster::new(&[1, 2, 3], &[], |_| {});
    cluster.elect(1);
    cluster.input(1, Input::PeerLost { peer: 3, refused: false });
    cluster.input(1, Input::Propose(vec![put(1, 500_000)]));

    let (mut link, mut carried) = (Vec::new(), 0);
    for tick in 1..=20 {
        cluster.now_ms += 100;
        cluster.input(1, Input::Tick);
        while !cluster.wire.is_empty() {
            match cluster.wire.remove(0) {
                (1, 3, Packet::Peer(message)) if is_append(&message) => link.push(message),
                (from, to, packet) => cluster.hand_over(from, to, packet),
            }
        }

        for message in link.extract_if(.., |_| tick % 5 == 0) {
            carried += message.encoded_len();
            cluster.hand_over(1, 3, Packet::Peer(message));
        }
        while (1..=3).any(|id| cluster.persist_one(id) | cluster.apply_one(id)) {}
    }
    assert_eq!(cluster.members[&3].store.ids, [1]);
    assert!(carried < 510_000, "the link has carried {carried} bytes");
}

#[test]
fn a_full_window_of_lost_appends_is_sent_again() {
    let mut cluster = Cluster::new(&[1, 2, 3], &[], |_| {});
    cluster.elect(1);
    cluster.cut = vec![(1, 3)];
    for id in 1..=100 {
        cluster.input(1, Input::Propose(vec![put(id, 1)]));
        cluster.settle();
    }

    cluster.cut.clear();
    cluster.tick_all();
    assert_eq!(cluster.members[&3].store.ids.len(), 100);
}

#[test]
fn the_log_waits_for_a_voter_within_its_bounds_of_time_and_bytes() {
    for (absence_ms_max, catch_up_bytes_max, needs_snapshot) in
        [(60_000, MIB, false), (1_000, MIB, true), (60_000, 20_000, true)]
    {
        let mut cluster = with_follower_behind(50, 1_000, |config| {
            *config = NodeConfig { log_bytes_max: 5_000, absence_ms_max, catch_up_bytes_max, ..config.clone() };
        });

        // The log on disk does not wait.
        cluster.checkpoint(1);
        assert!(cluster.members[&1].log.len() < 10);

        cluster.start(3);
        (0..5).for_each(|_| cluster.tick_all());
        assert_eq!(cluster.members[&3].store.ids.len(), 50);
        assert_eq!(
            cluster.members[&1].built.is_some(),
            needs_snapshot,
            "{absence_ms_max} ms, {catch_up_bytes_max} bytes"
        );
    }
}

/// Lets member 4 join, and returns how many snapshots it is sent. While the first one travels, the member requests one again.
/// `end` gets that request and the snapshot, and decides in which order the leader learns of them.
fn snapshots_of_a_join(end: impl FnOnce(&mut Cluster, Packet, Packet)) -> usize {
    let mut cluster = Cluster::new(&[1, 2, 3], &[], |_| {});
    cluster.elect(1);
    cluster.input(1, Input::Propose(vec![change(1, Action::Add, member(4, true), false)]));
    cluster.settle();
    cluster.add(config(4), ModelStore::default());

    let mut snapshots = Vec::new();
    let mut run = |cluster: &mut Cluster, ticks: usize| {
        for _ in 0..ticks {
            cluster.input(1, Input::Tick);
            while cluster.build_one(1) || !cluster.wire.is_empty() {
                match (!cluster.wire.is_empty()).then(|| cluster.wire.remove(0)) {
                    Some((_, _, snapshot @ Packet::Snapshot(..))) => snapshots.push(snapshot),
                    Some((from, to, packet)) => cluster.hand_over(from, to, packet),
                    None => {}
                }
                for id in cluster.running() {
                    while cluster.persist_one(id) | cluster.apply_one(id) | cluster.install_one(id) {}
                }
            }
        }
        snapshots.clone()
    };
    let snapshot = run(&mut cluster, 4).remove(0);

    cluster.input(1, Input::Tick);
    let heartbeat = cluster.wire.iter().position(|(_, to, _)| *to == 4).unwrap();
    cluster.deliver(heartbeat);
    let request = cluster.wire.iter().position(|(from, ..)| *from == 4).unwrap();
    let (_, _, request) = cluster.wire.remove(request);

    end(&mut cluster, request, snapshot);
    cluster.input(1, Input::Propose(vec![put(2, 10)]));
    run(&mut cluster, 12).len()
}

#[test]
fn a_request_that_crosses_the_delivered_snapshot_causes_no_second_one() {
    let snapshots = snapshots_of_a_join(|cluster, request, snapshot| {
        cluster.hand_over(1, 4, snapshot);
        cluster.hand_over(4, 1, request);
    });
    assert_eq!(snapshots, 1);
}

#[test]
fn an_ack_that_overtakes_the_end_of_the_transfer_causes_no_second_snapshot() {
    let snapshots = snapshots_of_a_join(|cluster, request, snapshot| {
        let Packet::Snapshot(message, store) = snapshot else { unreachable!() };
        cluster.hand_over(4, 1, request);
        cluster.member(4).arrived = Some(*store);
        cluster.input(4, Input::SnapshotArrived { message });
    });
    assert_eq!(snapshots, 1);
}

#[test]
fn a_member_that_has_lost_the_delivered_snapshot_gets_another() {
    let snapshots =
        snapshots_of_a_join(|cluster, _, _| cluster.input(1, Input::SnapshotSent { to: 4, delivered: true }));
    assert_eq!(snapshots, 2);
}

/// Entries that are written while a snapshot is in transit stay in the leader's log until the follower has them.
/// Otherwise the follower would need another snapshot, and under steady load it would never catch up.
#[test]
fn a_follower_catches_up_under_load_with_one_snapshot() {
    let mut cluster = Cluster::new(&[1, 2, 3], &[], |config| config.log_bytes_max = 2_000);
    cluster.elect(1);
    cluster.cut = vec![(1, 3), (3, 1), (2, 3), (3, 2)];
    let mut next_id = 0;
    let mut write = |cluster: &mut Cluster, count: u64| {
        for _ in 0..count {
            next_id += 1;
            cluster.input(1, Input::Propose(vec![put(next_id, 500)]));
            cluster.settle();
        }
    };
    write(&mut cluster, 20);
    cluster.cut.clear();
    let is_snapshot = |packet: &(u64, u64, Packet)| matches!(packet.2, Packet::Snapshot(..));
    let mut on_its_way = None;
    for _ in 0..20 {
        cluster.now_ms += 100;
        cluster.input(1, Input::Tick);
        while let Some(position) = cluster.wire.iter().position(|packet| !is_snapshot(packet)) {
            cluster.deliver(position);
            cluster.build_one(1);
        }
        if let Some(position) = cluster.wire.iter().position(is_snapshot) {
            on_its_way = Some(cluster.wire.remove(position));
            break;
        }
    }
    let (from, to, packet) = on_its_way.expect("3 lacks what the log has no more");
    write(&mut cluster, 20);
    // The snapshot stays in transit for a long time.
    for _ in 0..25 {
        cluster.tick_all();
    }
    cluster.notes.clear();
    cluster.hand_over(from, to, packet);
    // The follower has the snapshot, but the first appends to it are lost while writes continue.
    cluster.cut = vec![(1, 3)];
    cluster.settle();
    cluster.tick_all();
    write(&mut cluster, 5);
    cluster.cut.clear();
    for _ in 0..20 {
        cluster.tick_all();
    }
    assert_eq!(cluster.member(3).store.ids.len(), 45);
    assert!(!cluster.notes.iter().any(|note| note.contains("build a snapshot")), "{:#?}", cluster.notes);
    // Once the follower has caught up, the leader truncates its log as usual.
    write(&mut cluster, 20);
    cluster.notes.clear();
    cluster.checkpoint(1);
    assert!(cluster.notes.iter().any(|note| note.starts_with("1: truncate the log")), "{:#?}", cluster.notes);
}
