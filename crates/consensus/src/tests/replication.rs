//! Tests the appends that a leader sends, and the messages that a node refuses.

use super::cluster::{Cluster, Packet, put};
use crate::api::Input;
use bytes::Bytes;
use quorate_proto::quoratepb::peer_message::Kind;
use quorate_proto::quoratepb::{LogDiffers, LogEntry, PeerMessage, RaftMessage};

pub(super) const APPENDED: u32 = 4;

/// Raft's numbers for `MsgAppend` and `MsgAppendResponse`.
const APPEND: u32 = 3;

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
