//! Tests of node behaviour that the golden scripts cannot express.

use super::cluster::{Cluster, Packet, put, renew, revoke};
use crate::api::{Input, Refusal};
use crate::proposals::BACKLOG_COMMANDS_MAX;
use bytes::Bytes;
use quorate_proto::quoratepb::peer_message::Kind;
use quorate_proto::quoratepb::{LogDiffers, LogEntry, PeerMessage, RaftMessage};
use quorate_store::meta::feature_level::FeatureLevel;

/// Raft's numbers for `MsgAppend` and `MsgAppendResponse`.
const APPEND: u32 = 3;
const APPENDED: u32 = 4;

/// The same seed and inputs produce exactly the same effects.
#[test]
fn a_run_repeats_itself() {
    let run = || {
        let mut cluster = Cluster::new(&[1, 2, 3], &[], |_| {});
        for round in 0..60 {
            cluster.tick_all();
            if let Some(leader) = cluster.leader() {
                cluster.input(leader, Input::Propose(vec![put(round + 1, 10)]));
                if round == 30 {
                    cluster.crash(leader);
                }
            }
        }
        cluster.notes
    };
    assert_eq!(run(), run());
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

fn appends(cluster: &Cluster, to: u64) -> Vec<RaftMessage> {
    let of_letter = |(_, receiver, packet): &(u64, u64, Packet)| match packet {
        Packet::Peer(PeerMessage { kind: Some(Kind::Raft(message)) })
            if *receiver == to && message.message_type == APPEND =>
        {
            Some(message.clone())
        }
        _ => None,
    };
    cluster.wire.iter().filter_map(of_letter).collect()
}

/// Raft batches new entries into an append that is still queued. If that append is empty and the follower's next index
/// was corrected in between, the entries do not follow the append's index. The follower would then acknowledge entries
/// that it lacks.
#[test]
fn an_append_never_carries_entries_that_do_not_follow_it() {
    let mut cluster = Cluster::new(&[1, 2, 3], &[], |_| {});
    cluster.elect(1);
    cluster.cut = vec![(1, 2), (2, 1)];
    for id in 1..=5 {
        cluster.input(1, Input::Propose(vec![put(id, 10)]));
        // The pipelined appends to member 2 are lost, and member 3 acknowledges.
        cluster.settle();
    }
    cluster.cut.clear();
    cluster.input(1, Input::Propose(vec![put(6, 10)]));
    let lost = appends(&cluster, 2).pop().expect("2 is sent the newest entry");
    while let Some(position) = cluster.wire.iter().position(|packet| packet.1 == 3) {
        cluster.deliver(position);
    }
    cluster.wire.clear();
    while cluster.persist_one(3) {}
    while cluster.persist_one(1) {}
    let commit = cluster.wire.iter().position(|packet| packet.1 == 1).expect("3 acknowledged");
    let (_, _, acknowledged) = cluster.wire.remove(commit);
    let Packet::Peer(acknowledged) = acknowledged else { panic!("an acknowledgement") };
    cluster.wire.clear();
    // The leader handles two messages before it sends anything: an acknowledgement that commits an entry and so queues
    // an empty append to member 2, and member 2's rejection of an earlier append.
    let rejection = RaftMessage {
        message_type: APPENDED,
        from: 2,
        to: 1,
        term: lost.term,
        index: lost.index,
        reject: true,
        reject_hint: 1,
        log_term: 1,
        commit: 1,
        ..RaftMessage::default()
    };
    let node = cluster.member(1).node.as_mut().expect("it runs");
    node.handle(0, Input::Peer { from: 3, message: acknowledged });
    node.handle(0, Input::Peer { from: 2, message: PeerMessage { kind: Some(Kind::Raft(rejection)) } });
    cluster.collect(1);
    for message in appends(&cluster, 2) {
        let first = message.entries.first().map_or(message.index + 1, |entry| entry.index);
        assert_eq!(first, message.index + 1, "{message:?}");
    }
    for _ in 0..5 {
        cluster.tick_all();
    }
    assert_eq!(cluster.members[&2].store.ids, [1, 2, 3, 4, 5, 6], "2 gets everything in the end");
}

/// A node drops messages that no correct member would send, including appends with a gap.
#[test]
fn messages_that_break_the_protocol_are_dropped() {
    let mut cluster = Cluster::new(&[1, 2, 3], &[], |_| {});
    cluster.elect(1);
    let term = cluster.node(1).status().term;
    let entry = |index| LogEntry { term, index, data: Bytes::from_static(b"x"), ..LogEntry::default() };
    let base = RaftMessage { from: 1, to: 2, term, ..RaftMessage::default() };
    let broken = [
        RaftMessage { message_type: APPEND, index: 1, log_term: 1, entries: vec![entry(3)], ..base.clone() },
        RaftMessage { message_type: APPEND, index: 1, log_term: 1, entries: vec![entry(2), entry(4)], ..base.clone() },
        RaftMessage { message_type: APPEND, from: 3, index: 1, log_term: 1, ..base.clone() },
        RaftMessage { message_type: 0, ..base.clone() },
        RaftMessage { message_type: 2, entries: vec![entry(2)], ..base.clone() },
        RaftMessage { message_type: 99, ..base.clone() },
        RaftMessage { message_type: 15, term: 0, ..base.clone() },
        RaftMessage { message_type: 16, ..base.clone() },
        RaftMessage { message_type: 7, ..base.clone() },
        RaftMessage { message_type: 8, term: 0, ..base },
    ];
    let before = cluster.node(2).status();
    cluster.notes.clear();
    for message in broken {
        let message = PeerMessage { kind: Some(Kind::Raft(message)) };
        cluster.input(2, Input::Peer { from: 1, message });
    }
    assert_eq!((cluster.node(2).status(), &cluster.notes), (before, &Vec::new()));
    // An acknowledgement of entries that the leader never had does not count towards a quorum.
    let message = RaftMessage { message_type: APPENDED, from: 2, to: 1, term, index: 50, ..RaftMessage::default() };
    cluster.input(1, Input::Peer { from: 2, message: PeerMessage { kind: Some(Kind::Raft(message)) } });
    cluster.input(1, Input::Propose(vec![put(1, 10)]));
    cluster.cut = vec![(1, 2), (1, 3)];
    cluster.settle();
    assert_eq!(cluster.members[&1].store.ids, [], "committed without a quorum");
}

/// A member whose committed entries differ from the leader's was restored on its own, or belongs to another cluster. It
/// detects this in the leader's first append. If its log starts after the end of the leader's log, the leader notifies
/// it.
#[test]
fn a_diverged_log_is_reported() {
    let mut cluster = Cluster::new(&[1, 2, 3], &[], |_| {});
    cluster.elect(1);
    cluster.input(1, Input::Propose(vec![put(1, 10)]));
    cluster.settle();
    let status = cluster.node(2).status();
    let (term, index) = (status.term, status.commit);
    let told = |cluster: &mut Cluster, kind| {
        cluster.notes.clear();
        cluster.input(2, Input::Peer { from: 1, message: PeerMessage { kind: Some(kind) } });
        cluster.notes.join("\n")
    };
    let append = |log_term| RaftMessage {
        message_type: APPEND,
        from: 1,
        to: 2,
        term,
        index,
        log_term,
        ..RaftMessage::default()
    };
    assert_eq!(told(&mut cluster, Kind::Raft(append(term + 1))), format!("2: entry {index} is not the leader's"));
    let differs = |last_index| Kind::LogDiffers(LogDiffers { term, last_index });
    assert_eq!(told(&mut cluster, differs(index - 1)), format!("2: entry {index} is not the leader's"));
    assert_eq!(told(&mut cluster, differs(index)), "", "the leader has all that is committed here");
    assert!(!told(&mut cluster, Kind::Raft(append(term))).contains("leader's"));
    // The leader notifies a member that acknowledges entries that the leader never had.
    let message = RaftMessage { message_type: APPENDED, from: 2, to: 1, term, index: 50, ..RaftMessage::default() };
    cluster.notes.clear();
    cluster.input(1, Input::Peer { from: 2, message: PeerMessage { kind: Some(Kind::Raft(message)) } });
    assert_eq!(cluster.notes, [format!("1 -> 2: log differs behind {index}")]);
}

/// A duplicate of a read-index request arrives late, and so does a heartbeat reply from the original round. That reply
/// is older than a read that was queued before the duplicate, and must not confirm that read.
#[test]
fn a_copy_of_a_read_index_request_confirms_no_later_read() {
    let mut cluster = Cluster::new(&[1, 2, 3], &[], |_| {});
    // At this level, a follower's read takes a round of heartbeats even with three voters.
    cluster.restart_at(FeatureLevel::V0_3);
    cluster.elect(1);
    cluster.input(2, Input::Read { ticket: 1 });
    let (_, _, request) = cluster.wire[0].clone();
    while let Some(position) = cluster.wire.iter().position(|packet| packet.0 != 3) {
        cluster.deliver(position);
    }
    let (_, _, late_reply) = cluster.wire.pop().expect("3 has answered the heartbeat");
    assert_eq!(cluster.member(2).reads_ready, [1]);

    cluster.input(1, Input::Read { ticket: 2 });
    cluster.hand_over(2, 1, request);
    cluster.hand_over(3, 1, late_reply);
    assert_eq!(cluster.member(1).reads_ready, []);
    cluster.settle();
    assert_eq!(cluster.member(1).reads_ready, [2]);
}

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

/// A follower that is far behind gets the missing entries in messages of bounded size.
#[test]
fn large_appends_are_split() {
    let mut cluster = Cluster::new(&[1, 2, 3], &[], |config| config.log_bytes_max = 64 << 20);
    cluster.elect(1);
    cluster.cut = vec![(1, 3), (3, 1)];
    for id in 0..8 {
        cluster.input(1, Input::Propose(vec![put(id + 1, 600_000)]));
        cluster.settle();
    }
    cluster.cut.clear();
    let mut largest = 0;
    for _ in 0..200 {
        if cluster.wire.is_empty() {
            cluster.now_ms += 100;
            cluster.input(1, Input::Tick);
        }
        for message in appends(&cluster, 3) {
            largest = largest.max(message.entries.iter().map(|entry| entry.data.len()).sum());
        }
        if !cluster.wire.is_empty() {
            cluster.deliver(0);
        }
        for id in cluster.running() {
            while cluster.persist_one(id) | cluster.apply_one(id) {}
        }
    }
    assert_eq!(cluster.members[&3].store.ids.len(), 8);
    assert!(largest <= 1 << 20, "an append of {largest} bytes");
}

/// A late candidate deposes the leader with its higher term, but cannot win because it lacks the newest entry. The old
/// leader campaigns again without waiting for an election timeout.
#[test]
fn a_leader_that_nobody_follows_asks_again() {
    let mut cluster = Cluster::new(&[1, 2, 3], &[], |config| {
        config.early_election = true;
        config.election_ticks = 1_000;
    });
    cluster.cut = vec![(1, 3), (3, 1)];
    while cluster.leader().is_none() {
        cluster.tick_all();
    }
    assert_eq!(cluster.leader(), Some(1));
    cluster.cut.clear();
    let term = cluster.node(1).status().term + 1;
    let late = RaftMessage { message_type: APPENDED, from: 3, to: 1, term, ..RaftMessage::default() };
    cluster.hand_over(3, 1, Packet::Peer(PeerMessage { kind: Some(Kind::Raft(late)) }));
    assert_eq!(cluster.leader(), None);
    let ticks = (1..=20).find(|_| {
        cluster.tick_all();
        cluster.leader().is_some()
    });
    assert!(ticks.is_some(), "nobody leads");
}

/// Members that start together elect a leader long before an election timeout has passed, even if one member is
/// missing. A member that restarts does not disturb an existing leader, even if it hears from that leader late.
#[test]
fn a_start_does_not_wait_for_an_election_timeout() {
    for missing in [None, Some(1), Some(2), Some(3)] {
        let mut cluster = Cluster::new(&[1, 2, 3], &[], |config| config.early_election = true);
        if let Some(missing) = missing {
            cluster.crash(missing);
        }
        let ticks = (1..=6).find(|_| {
            cluster.tick_all();
            cluster.leader().is_some()
        });
        assert!(ticks.is_some_and(|ticks| ticks <= 3), "without {missing:?}: {ticks:?}");
        let leader = cluster.leader().expect("elected");
        let term = cluster.node(leader).status().term;
        let other = cluster.running().into_iter().find(|id| *id != leader).expect("a follower");
        cluster.crash(other);
        cluster.start(other);
        if missing.is_none() {
            cluster.cut = vec![(leader, other)];
        }
        (0..5).for_each(|_| cluster.tick_all());
        cluster.cut.clear();
        (0..5).for_each(|_| cluster.tick_all());
        assert_eq!((cluster.leader(), cluster.node(other).status().term), (Some(leader), term));
    }
}
