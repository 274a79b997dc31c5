//! When a start uses the index file, and that it gives the same store as the footers.

use crate::member::{Member, RAISE, compact, history, put};
use quorate_proto::quoratepb::command::Operation;
use quorate_store::storage::persist::verify;

pub(crate) const PATH: &str = "store/00000001/INDEX";
/// With segments of this size, the index is saved from 16 versions on.
const SEGMENT_BYTES: u32 = 4 << 10;

fn saved(log: &[Operation]) -> Member {
    let mut member = Member::with(log, SEGMENT_BYTES);
    member.maintain().unwrap();
    member
}

/// Returns whether a start does without the first segment's footer. A start that reads a broken footer repairs it.
fn starts_from_the_file(member: &Member) -> bool {
    let disk = member.disk.fork();
    let path = format!("store/00000001/{:016x}.seg", member.store.snapshot().checkpoint.segments[0].id);
    let contents = disk.contents(&path).unwrap();
    disk.flip_bit(&path, contents.len() - 1, 0);
    Member::open(disk, SEGMENT_BYTES).unwrap().disk.contents(&path).unwrap() != contents
}

#[test]
fn a_start_reads_only_the_segments_after_the_file() {
    let log = history(1, 900, 100);
    let mut member = saved(&log[..700]);
    member.follow(&log).unwrap();
    member.store.checkpoint().unwrap();
    assert!(starts_from_the_file(&member));

    let restarted = member.copy().unwrap();
    restarted.assert_same(&member, "restarted");
    assert_eq!(restarted.store.snapshot().checkpoint, member.store.snapshot().checkpoint);
}

#[test]
fn the_file_is_saved_after_an_eighth_of_the_versions_has_changed() {
    let log = history(8, 3_500, 100);
    let mut member = saved(&log[..3_000]);
    let first = member.disk.contents(PATH).unwrap();

    for (end, is_saved) in [(3_200, false), (3_500, true)] {
        member.follow(&log[..end]).unwrap();
        member.maintain().unwrap();
        assert_eq!(member.disk.contents(PATH).unwrap() != first, is_saved, "after {end} commands");
    }
}

#[test]
fn a_compaction_outdates_the_file_until_it_is_saved_again() {
    let mut log = history(2, 900, 100);
    let mut member = saved(&log);
    // The first two compactions only mark a few records dead, and the third one also rewrites segments.
    for revision in [30, 120, 700] {
        log.push(compact(revision));
        member.follow(&log).unwrap();
        while member.store.reader().pruned_revision() < revision {
            member.store.maintain(5_000).unwrap();
        }
        member.store.checkpoint().unwrap();
        assert!(!starts_from_the_file(&member));
        member.copy().unwrap().assert_same(&member, "outdated");

        member.maintain().unwrap();
        assert!(starts_from_the_file(&member) || revision == 30, "only the smallest compaction waits");
        let live_bytes = member.store.reader().space().live_bytes();
        member.store.close().unwrap();
        member = Member::open(member.disk, SEGMENT_BYTES).unwrap();
        assert!(starts_from_the_file(&member), "a store that is closed saves every change");
        assert_eq!(member.store.reader().space().live_bytes(), live_bytes);
        member.assert_same(&Member::with(&log, 1 << 20), "saved again");
    }
}

#[test]
fn a_small_compaction_is_saved_only_when_the_store_is_closed() {
    let puts = (0..1_000).chain(0..2).map(|number| put(format!("key/{number}"), "value", 0));
    let mut member = saved(&[RAISE].into_iter().chain(puts).collect::<Vec<_>>());
    member.apply(compact(1_003)).unwrap();
    member.maintain().unwrap();
    assert!(!starts_from_the_file(&member));

    member.store.close().unwrap();
    assert!(starts_from_the_file(&Member::open(member.disk, SEGMENT_BYTES).unwrap()));
}

#[test]
fn a_broken_or_foreign_file_is_ignored() {
    let member = saved(&history(3, 170, 100));
    let contents = member.disk.contents(PATH).unwrap();
    let flipped = (0..contents.len()).step_by(29).map(|byte| {
        let mut flipped = contents.clone();
        flipped[byte] ^= 1;
        flipped
    });
    let cut = [0, 8, contents.len() / 2, contents.len() - 8].map(|length| contents[..length].to_vec());
    let foreign = [history(4, 170, 100), history(3, 600, 100)].map(|log| saved(&log).disk.contents(PATH).unwrap());

    for (number, wrong) in flipped.chain(cut).chain(foreign).enumerate() {
        member.disk.overwrite(PATH, &wrong);
        assert!(!starts_from_the_file(&member), "file {number}");
        assert!(member.copy().unwrap().keys_at(0) == member.keys_at(0), "file {number}");
    }
}

#[test]
fn no_file_is_written_below_the_feature_level() {
    let member = saved(&history(5, 300, 100)[1..]);
    member.store.close().unwrap();
    assert_eq!(member.disk.contents(PATH), None);
}

#[test]
fn a_covered_segment_that_is_cut_off_is_noticed() {
    let member = saved(&history(6, 300, 100));
    let path = "store/00000001/0000000000000002.seg";
    member.disk.overwrite(path, &member.disk.contents(path).unwrap()[..2_000]);
    assert!(member.copy().is_err_and(|error| error.to_string().contains(path)));
}

#[test]
fn a_scrub_repairs_the_footer_that_a_start_did_not_read() {
    let member = saved(&history(7, 300, 100));
    let path = "store/00000001/0000000000000002.seg";
    let contents = member.disk.contents(path).unwrap();
    member.disk.flip_bit(path, contents.len() - 40, 0);
    let report = verify(&member.disk.fork().handle(), "store");
    assert_eq!((report.errors.len(), report.redundant.len()), (0, 1), "{report:?}");

    let restarted = member.copy().unwrap();
    assert!(restarted.scrub() && restarted.disk.contents(path).unwrap() == contents);
}

#[test]
fn the_file_counts_in_the_size_on_disk() {
    let member = saved(&history(8, 600, 100));
    for mut member in [member.copy().unwrap(), member] {
        while member.store.maintain(5_000).unwrap() {}
        let stats = member.store.reader().stats();
        assert_eq!(stats.file_bytes - stats.disk_bytes, member.disk.contents(PATH).unwrap().len() as u64);
    }
}
