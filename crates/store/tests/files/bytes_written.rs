//! Each checkpoint holds all v2 keys, leases and users, so background work must not ask for one whenever it has something
//! to finish. The tests count the bytes that the disk takes.

use crate::member::{Member, RAISE, compact, noise, put};
use quorate_proto::quoratepb::V2Change;
use quorate_proto::quoratepb::command::Operation;
use quorate_testing::SeededRandom;

const SEGMENT_BYTES: u32 = 256 << 10;
/// The size of the v2 values, which a checkpoint holds twice: in the tree, and in its newest events.
const TREE_BYTES: u64 = 6 << 20;

fn v2_put(name: &str, bytes: u64) -> Operation {
    let (path, value) = (format!("/1/{name}").into(), vec![b'v'; bytes as usize].into());
    Operation::V2Change(Box::new(V2Change { path, value, ..V2Change::default() }))
}

fn with_large_tree() -> Member {
    let tree = (0..TREE_BYTES >> 20).map(|number| v2_put(&number.to_string(), 1 << 20));
    let member = Member::with(&[RAISE].into_iter().chain(tree).collect::<Vec<_>>(), SEGMENT_BYTES);
    assert!(member.disk.total_bytes() > 4 * TREE_BYTES);
    member
}

/// Does the background work, with only the checkpoints that the store asks for.
fn settle(member: &mut Member) {
    loop {
        let has_more = member.store.maintain(1 << 20).unwrap();
        let store = &mut member.store;
        if if has_more { store.has_files_to_release() } else { store.awaits_checkpoint() } {
            store.checkpoint().unwrap();
        } else if !has_more {
            return;
        }
    }
}

/// Overwrites a key with `count` values of 64 KiB, and compacts them.
fn overwrite_and_compact(member: &mut Member, count: u64) {
    let value = noise(&mut SeededRandom::new(1), 64 << 10);
    (0..count).for_each(|_| member.apply(put("key", value.clone(), 0)).unwrap());
    member.apply(compact(member.store.reader().revision())).unwrap();
    settle(member);
}

#[test]
fn frequent_compactions_beside_a_large_tree_write_in_proportion_to_the_changes() {
    let mut member = with_large_tree();
    let (before, mut changed_bytes) = (member.disk.bytes_written(), 0);
    for _ in 0..20 {
        member.apply(v2_put("small", 10)).unwrap();
        overwrite_and_compact(&mut member, 16);
        changed_bytes += 1 << 20;

        let written = member.disk.bytes_written() - before;
        assert!(written < 5 * changed_bytes, "{written} bytes for changes of {changed_bytes}");
        assert!(member.store.retired_bytes() < 2 * TREE_BYTES);
    }
}

#[test]
fn saving_the_key_index_causes_no_large_checkpoint() {
    let mut member = with_large_tree();
    let before = member.disk.bytes_written();
    (0..3_000).for_each(|number| member.apply(put(format!("key/{number}"), vec![0; 100], 0)).unwrap());
    settle(&mut member);
    assert!(member.disk.bytes_written() - before < 1 << 20);

    member.store.close().unwrap();
    assert!(member.disk.contents(crate::index_file::PATH).is_some());
}

#[test]
fn a_compaction_that_frees_more_than_a_checkpoint_takes_frees_it_at_once() {
    let mut member = with_large_tree();
    (0..TREE_BYTES >> 15).for_each(|_| member.apply(put("key", vec![0; 64 << 10], 0)).unwrap());
    member.store.checkpoint().unwrap();

    overwrite_and_compact(&mut member, 1);
    assert!(member.disk.total_bytes() < 4 * TREE_BYTES + (1 << 20));
}

#[test]
fn replaced_files_go_at_once_for_a_defragmentation_or_on_a_filling_disk() {
    let reasons: [fn(&mut Member); 2] =
        [|member| member.store.defragment(), |member| member.disk.report_free_bytes(3 * TREE_BYTES)];
    for reason in reasons {
        let mut member = with_large_tree();
        overwrite_and_compact(&mut member, 16);
        assert!(member.store.retired_bytes() > 0);

        reason(&mut member);
        settle(&mut member);
        assert!(member.store.retired_bytes() == 0 && !member.store.is_defragmenting());
    }
}

#[test]
fn replaced_files_stay_if_their_checkpoint_would_not_fit() {
    let mut member = with_large_tree();
    overwrite_and_compact(&mut member, 16);
    member.disk.report_free_bytes(TREE_BYTES);
    assert!(member.store.retired_bytes() > 0 && !member.store.awaits_checkpoint());
}

#[test]
fn a_repair_is_made_durable_at_once() {
    let mut member = with_large_tree();
    (0..8).for_each(|number| member.apply(put(format!("key/{number}"), vec![0; 64 << 10], 0)).unwrap());
    member.store.checkpoint().unwrap();
    let lender = member.copy().unwrap();
    let path = member.disk.paths().into_iter().find(|path| path.ends_with(".seg")).unwrap();
    member.disk.flip_bit(&path, 1_000, 0);
    assert!(!member.scrub());

    member.borrow_records(&lender);
    member.store.rewrite_damaged_segments();
    settle(&mut member);
    assert!(member.copy().unwrap().scrub());
}
