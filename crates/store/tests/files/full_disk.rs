//! Background work fits into the space that the disk has left.

use crate::index_file;
use crate::member::{Member, RAISE, compact, history, noise, put, text};
use quorate_proto::quoratepb::command::Operation;
use quorate_store::storage::disk::Disk;
use quorate_store::storage::revlog::LowDiskSpace;
use quorate_testing::SeededRandom;

#[test]
fn optional_files_wait_while_the_disk_is_nearly_full() {
    let mut member = Member::with(&history(1, 300, 2_000), 16 << 10);
    let before = member.disk.paths();
    member.disk.report_free_bytes(15 << 10);
    member.maintain().unwrap();
    member.compress().unwrap();
    assert_eq!(member.disk.paths(), before);
    assert!(member.compressed().is_empty());

    member.disk.report_free_bytes(20 << 10);
    member.compress().unwrap();
    assert!(member.compressed().len() > 10);
    member.store.close().unwrap();
    assert!(member.disk.contents(index_file::PATH).is_some());
}

#[test]
fn a_compaction_fits_on_a_disk_that_has_no_room_for_all_its_output() {
    const SEGMENT_BYTES: u32 = 64 << 10;
    for compresses in [true, false] {
        let mut random = SeededRandom::new(1);
        let mut log = if compresses { vec![RAISE] } else { Vec::new() };
        let keys = (0..1_500).chain((0..1_500).filter(|number| number % 20 < 11));
        log.extend(keys.map(|number| put(format!("key/{number}"), text(&mut random, 1_000), 0)));
        let mut member = Member::with(&log, SEGMENT_BYTES);
        member.maintain().unwrap();
        member.compress().unwrap();

        let before = member.disk.total_bytes();
        member.disk.report_free_bytes(2 * u64::from(SEGMENT_BYTES));
        log.push(compact(member.store.reader().revision()));
        member.follow(&log).unwrap();

        settle(&mut member);
        assert!(member.disk.total_bytes() < before * 4 / 5, "{} of {before} bytes", member.disk.total_bytes());
    }
}

#[test]
fn files_that_do_not_fit_hold_back_no_others() {
    const SEGMENT_BYTES: u32 = 64 << 10;
    let mut random = SeededRandom::new(2);
    let mut log = vec![RAISE];
    let keys = (0..200).map(|number| if number % 20 < 9 { format!("kept/{number}") } else { "replaced".into() });
    log.extend(keys.map(|key| put(key, text(&mut random, 1_000), 0)));
    log.extend((0..400).map(|_| put("replaced", noise(&mut random, 1_000), 0)));
    let mut member = Member::with(&log, SEGMENT_BYTES);
    member.maintain().unwrap();
    member.compress().unwrap();
    let compressed = member.compressed();

    // The dead files go first, and their space lets the compressed ones follow.
    member.disk.report_free_bytes(10 << 10);
    log.push(compact(member.store.reader().revision()));
    member.follow(&log).unwrap();
    settle(&mut member);
    assert!(compressed.len() >= 3 && compressed.iter().all(|path| member.disk.contents(path).is_none()));
    assert!(member.disk.total_bytes() < 100 << 10 && member.store.low_disk_space().is_none());

    // Now only compressed files are left to rewrite.
    log.extend((0..200).filter(|number| number % 20 < 5).map(|number| put(format!("kept/{number}"), "short", 0)));
    log.push(compact(log.len() as i64 - 1));
    member.follow(&log).unwrap();
    for (free_bytes, shortage) in [(10 << 10, Some(LowDiskSpace::Persistent)), (SEGMENT_BYTES.into(), None)] {
        member.disk.report_free_bytes(free_bytes);
        settle(&mut member);
        assert_eq!(member.store.low_disk_space(), shortage);
    }
    member.assert_same(&Member::with(&log, 1 << 20), "rewritten");
}

#[test]
fn a_plain_file_is_not_rewritten_into_too_little_space() {
    let mut random = SeededRandom::new(3);
    let keys = (0..300).chain((0..300).step_by(10));
    let mut log: Vec<Operation> = keys.map(|key| put(format!("key/{key}"), noise(&mut random, 1_000), 0)).collect();
    log.push(compact(log.len() as i64));
    let mut member = Member::with(&log, 64 << 10);
    member.maintain().unwrap();

    member.disk.report_free_bytes(40 << 10);
    member.store.defragment();
    settle(&mut member);
    assert_eq!(member.store.low_disk_space(), Some(LowDiskSpace::Persistent));
}

/// Does all background work, in the order of the apply thread.
fn settle(member: &mut Member) {
    loop {
        assert!(member.disk.free_bytes() > Some(0), "the disk is full");
        if member.store.maintain(5_000).unwrap() {
            continue;
        }
        if member.store.awaits_checkpoint() {
            member.store.checkpoint().unwrap();
        } else if let Some(task) = member.store.begin_compression(None) {
            member.store.end_compression(task.run()).unwrap();
        } else {
            break;
        }
    }
}
