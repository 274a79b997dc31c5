//! Clean-up keeps up with any rate of compactions, and a defragmentation leaves no compacted value.

use crate::member::{Member, RAISE, compact, history, put, text};
use quorate_testing::SeededRandom;

/// Writes to a few of the keys, compacts, and gives the background work far less time than one sweep takes.
fn churn(member: &mut Member, turn: usize) {
    member.apply(put(format!("key/{:04}", turn % 20 * 100), vec![7; 1_000], 0)).unwrap();
    member.apply(compact(member.store.reader().revision())).unwrap();
    for _ in 0..4 {
        member.store.maintain(5_000).unwrap();
    }
    if member.store.has_files_to_release() {
        member.store.checkpoint().unwrap();
    }
}

#[test]
fn compactions_that_come_faster_than_a_sweep_free_disk_and_memory() {
    let log: Vec<_> = (0..2_000).map(|number| put(format!("key/{number:04}"), "", 0)).collect();
    let mut member = Member::with(&log, 16 << 10);
    for turn in 0..3_000 {
        churn(&mut member, turn);
        let (disk_bytes, spent_bytes) = (member.disk.total_bytes(), member.store.garbage_bytes());
        assert!(
            disk_bytes < 500_000 && spent_bytes < 100_000,
            "turn {turn}: {disk_bytes} on disk, {spent_bytes} in memory"
        );
    }
    assert!(member.store.reader().pruned_revision() < member.store.reader().compact_revision(), "it never caught up");
}

#[test]
fn merged_compactions_give_the_hash_of_the_last_one() {
    let log = history(1, 400, 100);
    let (mut merged, mut single) = (Member::with(&log, 4 << 10), Member::with(&log, 4 << 10));
    for revision in [50, 100, 200, 300] {
        merged.apply(compact(revision)).unwrap();
        single.apply(compact(revision)).unwrap();
        single.maintain().unwrap();
    }
    merged.maintain().unwrap();
    assert_eq!(merged.store.reader().hash_kv(300), single.store.reader().hash_kv(300));
    merged.assert_same(&single, "merged");
}

#[test]
fn a_defragmentation_ends_when_no_file_has_a_compacted_value() {
    let has_secret = |member: &Member| {
        member
            .disk
            .paths()
            .iter()
            .any(|path| member.disk.contents(path).unwrap().windows(8).any(|at| at == b"password"))
    };
    // The value lies in a small active segment, or in a compressed one that is nearly all live.
    for (later_keys, is_swept) in [(0, true), (0, false), (200, true), (200, false)] {
        let (mut random, mut log) = (SeededRandom::new(1), vec![RAISE, put("secret", "password", 0)]);
        log.extend((0..later_keys).map(|number| put(format!("later/{number}"), text(&mut random, 1_000), 0)));
        log.extend([put("secret", "", 0), compact(later_keys + 3)]);
        let mut member = Member::with(&log, 64 << 10);
        member.compress().unwrap();
        if is_swept {
            member.maintain().unwrap();
        }
        assert!(has_secret(&member));

        member.store.defragment();
        for turn in 0.. {
            assert!(turn < 100, "later compactions keep it from ending");
            if !member.store.is_defragmenting() {
                break;
            }
            churn(&mut member, turn);
        }
        assert!(!has_secret(&member), "{later_keys} later keys");
    }
}

/// A request searches the key index for the current records, whereas a compaction goes by the marks of the dead ones.
#[test]
fn a_compaction_keeps_the_hash_that_a_request_would_have_got() {
    for seed in 0..6 {
        let mut log = history(seed, 400, 3_000);
        let mut member = Member::with(&log, 20_000);
        let newest = member.store.reader().revision();
        for (round, revision) in (40..newest).step_by(45).enumerate() {
            let asked = member.store.reader().hash_kv(revision).unwrap();
            log.push(compact(revision));
            member.follow(&log).unwrap();
            member.maintain().unwrap();
            assert_eq!(member.store.reader().hash_kv(revision).unwrap(), asked, "seed {seed}, at {revision}");

            // The marks must outlast whatever may happen until the next compaction.
            match round % 3 {
                0 => member.compress().unwrap(),
                1 => member = member.copy().unwrap(),
                _ => member.replace_by(&member.copy().unwrap()),
            }
        }
    }
}
