//! Tests the elections that need no election timeout.

use super::cluster::{Cluster, Packet};
use super::replication::APPENDED;
use quorate_proto::quoratepb::peer_message::Kind;
use quorate_proto::quoratepb::{PeerMessage, RaftMessage};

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
