//! Randomized safety test: three members crash and restart while their messages are lost, duplicated and reordered.

use super::cluster::{Cluster, Packet, grant, put, renew};
use crate::api::Input;
use proptest::prelude::*;
use quorate_testing::SeededRandom;
use std::collections::BTreeSet;

/// Number of random steps in one run.
const STEPS: usize = 1500;

/// Checks that each member's list of applied commands is a prefix of the longest list, and that no command was applied
/// twice.
fn check_prefixes(cluster: &Cluster) {
    let mut lists: Vec<&Vec<u64>> = cluster.members.values().map(|member| &member.store.ids).collect();
    lists.sort_by_key(|ids| ids.len());
    for pair in lists.windows(2) {
        assert!(pair[1].starts_with(pair[0]), "members applied different commands: {:?} and {:?}", pair[0], pair[1]);
    }
    let longest = lists.last().expect("there are members");
    let distinct: BTreeSet<&u64> = longest.iter().collect();
    assert_eq!(distinct.len(), longest.len(), "a command was applied twice: {longest:?}");
}

fn run(seed: u64) {
    let random = &mut SeededRandom::new(seed);
    let mut cluster = Cluster::new(&[1, 2, 3], &[], |config| {
        config.seed = seed;
        config.log_bytes_max = 2000;
        config.entry_bytes_max = 300;
        config.waiting_ms_max = 1500;
    });
    let mut next_id = 1;
    let mut next_ticket = 1;
    // For each read: its ticket, its member, and the most commands that any member had applied when the read began.
    let mut reads: Vec<(u64, u64, usize)> = Vec::new();
    let mut refused: BTreeSet<u64> = BTreeSet::new();
    for _ in 0..STEPS {
        let id = 1 + random.below(3);
        let before: Vec<usize> = cluster.members.values().map(|member| member.reads_ready.len()).collect();
        match random.below(100) {
            0..=34 => {
                if !cluster.wire.is_empty() {
                    let position = random.below(cluster.wire.len() as u64) as usize;
                    match random.below(20) {
                        0 => cluster.lose(position),
                        1 => {
                            let (from, to, packet) = cluster.wire[position].clone();
                            if matches!(packet, Packet::Peer(_)) {
                                cluster.hand_over(from, to, packet);
                            }
                        }
                        _ => cluster.deliver(position),
                    }
                }
            }
            35..=49 => drop(cluster.persist_one(id)),
            50..=61 => drop(cluster.apply_one(id)),
            62..=79 => {
                cluster.now_ms += 30;
                cluster.input(id, Input::Tick);
            }
            80..=88 => {
                let command = match random.below(8) {
                    0 => grant(next_id, 1 + random.below(3) as i64, 1),
                    1 => renew(next_id, 1 + random.below(3) as i64),
                    _ => put(next_id, 20),
                };
                next_id += 1;
                cluster.input(id, Input::Propose(vec![command]));
            }
            89..=91 => {
                let longest = cluster.members.values().map(|member| member.store.ids.len()).max().unwrap_or(0);
                if cluster.members[&id].node.is_some() {
                    reads.push((next_ticket, id, longest));
                    cluster.input(id, Input::Read { ticket: next_ticket });
                    next_ticket += 1;
                }
            }
            92 => {
                if cluster.members[&id].node.is_some() && cluster.members[&id].install.is_none() {
                    cluster.checkpoint(id);
                }
            }
            93 => cluster.crash(id),
            94..=95 => {
                if cluster.members[&id].node.is_none() {
                    cluster.start(id);
                }
            }
            96 => cluster.input(id, Input::PeerLost { peer: 1 + random.below(3), refused: random.one_in(2) }),
            97 => cluster.input(id, Input::TransferLeader { to: random.below(4) }),
            98 => {
                let _ = cluster.build_one(id);
            }
            _ => {
                let _ = cluster.install_one(id);
            }
        }
        check_prefixes(&cluster);
        // Reads are linearizable: a read sees every command that any member had applied before the read began.
        for (member, before) in cluster.members.values().zip(before) {
            for ticket in &member.reads_ready[before..] {
                let (_, _, longest) = reads.iter().find(|read| read.0 == *ticket).expect("a ticket that was given");
                assert!(member.store.ids.len() >= *longest, "read {ticket} is stale");
            }
        }
        refused.extend(cluster.members.values().flat_map(|member| member.refused.iter().map(|(id, _)| *id)));
        cluster.notes.clear();
    }
    // Once the faults stop, all members must converge.
    for id in 1..=3 {
        if cluster.members[&id].node.is_none() {
            cluster.start(id);
        }
    }
    for _ in 0..80 {
        cluster.tick_all();
    }
    check_prefixes(&cluster);
    let leader = cluster.leader().expect("somebody leads in the end");
    let ids = cluster.members[&leader].store.ids.clone();
    for member in cluster.members.values() {
        assert_eq!(member.store.ids, ids, "all members come to the same state");
        assert_eq!(member.store.leases, cluster.members[&leader].store.leases);
    }
    for id in ids {
        assert!(!refused.contains(&id), "command {id} was refused and applied");
    }
    let last = next_id;
    cluster.input(leader, Input::Propose(vec![put(last, 1)]));
    cluster.settle();
    assert_eq!(cluster.members[&leader].store.ids.last(), Some(&last), "the cluster goes on working");
}

/// Repeats the seeds that have exposed bugs.
#[test]
fn members_agree_in_runs_that_once_failed() {
    // A member crashes after it installed a snapshot, but before its log recorded the snapshot. On restart, the log
    // must be reset to the snapshot before it takes new entries.
    run(3597271443299421015);
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 300, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn members_agree_whatever_the_order(seed: u64) {
        run(seed);
    }
}
