//! What compression saves, and how damage to a compressed file is repaired or recovered.

use crate::member::{Member, RAISE, compact, history, noise, put, text};
use quorate_proto::quoratepb::RecordsRequest;
use quorate_proto::quoratepb::command::Operation;
use quorate_store::storage::persist::{ReceiverInventory, offer, verify};
use quorate_store::store::record_repair::DamageReport;
use quorate_testing::SeededRandom;
use std::ops::Range;

const SEGMENT_BYTES: u32 = 64 << 10;

fn compressed_with(log: &[Operation], segment_bytes: u32) -> Member {
    let mut member = Member::with(log, segment_bytes);
    member.compress().unwrap();
    assert!(!member.compressed().is_empty());
    member
}

fn puts(count: u64, mut value: impl FnMut() -> Vec<u8>) -> Vec<Operation> {
    [RAISE].into_iter().chain((0..count).map(|number| put(format!("key/{number}"), value(), 0))).collect()
}

#[test]
fn files_shrink_and_answers_and_sizes_stay() {
    // The longest values take a segment of their own, and some are too long to be compressed.
    for (changes, value_bytes_max) in [(600, 3_000), (100, 70_000)] {
        let log = history(1, changes, value_bytes_max);
        let (member, plain) = (compressed_with(&log, SEGMENT_BYTES), Member::with(&log, SEGMENT_BYTES));
        assert!(member.disk.total_bytes() * 2 < plain.disk.total_bytes(), "{}", member.disk.total_bytes());

        for member in [&member.copy().unwrap(), &member] {
            member.assert_same(&plain, "compressed");
            let (own, others) = (member.store.reader().stats(), plain.store.reader().stats());
            assert_eq!(
                (own.live_bytes, own.disk_bytes),
                (others.live_bytes, others.disk_bytes),
                "the quota is the same"
            );
            assert_eq!(others.file_bytes - own.file_bytes, plain.disk.total_bytes() - member.disk.total_bytes());
        }
        assert_eq!(member.store.reader().stats().pending_compressions, 0);
        assert!(verify(&member.disk.handle(), "store").errors.is_empty());
    }
}

#[test]
fn values_that_resemble_only_each_other_shrink_by_the_dictionary() {
    let mut random = SeededRandom::new(1);
    // The first bytes are those with which a trained dictionary of zstd begins.
    let common = [&0xec30_a437_u32.to_le_bytes()[..], &noise(&mut random, 1_500)].concat();
    let member = compressed_with(&puts(2_000, || [&common[..], &noise(&mut random, 50)].concat()), 1 << 20);

    for path in member.compressed() {
        assert!(member.disk.contents(&path).unwrap().len() < (1 << 20) / 6);
    }
    assert!(member.scrub());
}

#[test]
fn values_that_are_random_or_short_or_long_cause_no_write() {
    let mut random = SeededRandom::new(1);
    for log in [puts(200, || noise(&mut random, 2_000)), puts(2_000, || vec![0; 200]), puts(9, || vec![0; 70_000])] {
        let mut member = Member::with(&log, SEGMENT_BYTES);
        let before = member.disk.total_bytes();
        while let Some(task) = member.store.begin_compression(None) {
            let operations = member.disk.operations();
            let compressed = task.run();
            assert_eq!(member.disk.operations(), operations);
            member.store.end_compression(compressed).unwrap();
        }
        assert_eq!((member.disk.total_bytes(), member.store.reader().stats().pending_compressions), (before, 0));
    }
}

#[test]
fn compression_waits_for_the_feature_level_and_then_takes_older_segments() {
    let mut log = history(1, 300, 3_000).split_off(1);
    let mut member = Member::with(&log, SEGMENT_BYTES);
    assert!(member.store.begin_compression(None).is_none());

    log.push(RAISE);
    member.follow(&log).unwrap();
    member.compress().unwrap();
    assert!(member.compressed().len() > 3);
}

#[test]
fn nothing_is_spared_on_a_nearly_full_disk() {
    for (free_bytes, is_spared) in [(100 * SEGMENT_BYTES, true), (3 * SEGMENT_BYTES, false)] {
        let mut member = with_ten_versions();
        member.disk.report_free_bytes(free_bytes.into());
        assert_eq!(member.store.begin_compression(Some(0..i64::MAX)).is_none(), is_spared);
    }
}

#[test]
fn long_values_are_read_from_a_compressed_file_that_holds_them_plain() {
    let mut random = SeededRandom::new(1);
    let mut lengths = [3_000; 30].into_iter().chain([300_000]).cycle();
    let log = puts(300, || text(&mut random, lengths.next().unwrap()));
    compressed_with(&log, 1 << 20).copy().unwrap().assert_same(&Member::with(&log, 1 << 20), "mixed");
}

/// Returns a store that has written 40 keys ten times each, at the revisions 2 to 401.
fn with_ten_versions() -> Member {
    let mut random = SeededRandom::new(1);
    let changes = (0..400).map(|number| put(format!("key/{}", number % 40), text(&mut random, 3_000), 0));
    Member::with(&[RAISE].into_iter().chain(changes).collect::<Vec<_>>(), SEGMENT_BYTES)
}

#[test]
fn history_that_a_compaction_has_yet_to_sweep_is_not_compressed() {
    let mut member = with_ten_versions();
    member.apply(compact(401)).unwrap();
    assert!(member.store.begin_compression(None).is_none());

    member.maintain().unwrap();
    member.compress().unwrap();
    assert!((1..=3).contains(&member.compressed().len()), "the last versions: {:?}", member.compressed());
}

#[test]
fn history_that_is_expected_to_go_is_compressed_only_if_it_stays() {
    let (mut spared, mut all) = (with_ten_versions(), with_ten_versions());
    all.compress().unwrap();

    while let Some(task) = spared.store.begin_compression(Some(1..200)) {
        spared.store.end_compression(task.run()).unwrap();
    }
    let newer = spared.compressed();
    assert!(all.compressed().ends_with(&newer) && (2 * newer.len()).abs_diff(all.compressed().len()) <= 2, "{newer:?}");
    assert_eq!(spared.store.reader().stats().pending_compressions, 0);

    spared.compress().unwrap();
    assert_eq!(spared.compressed(), all.compressed());
}

#[test]
fn a_failure_of_the_disk_leaves_the_plain_file_in_use() {
    let log = history(1, 80, 3_000);
    let plain = Member::with(&log, SEGMENT_BYTES);
    let mut failures = 0;
    for operations in 0..10 {
        let mut member = plain.copy().unwrap();
        member.disk.fail_after(operations);
        failures += usize::from(member.compress().is_err());
        member.disk.cancel_failures();

        member.store.checkpoint().unwrap();
        member.assert_same(&plain, "after a failure");
        assert_eq!(member.disk.paths(), plain.disk.paths());
    }
    assert!(failures >= 6, "{failures}");
}

#[test]
fn a_compaction_hashes_alike_with_the_list_of_checksums_and_without() {
    let mut log = history(2, 400, 3_000);
    let (mut plain, mut listed) = (Member::with(&log, SEGMENT_BYTES), compressed_with(&log, SEGMENT_BYTES));
    let mut unlisted = listed.copy().unwrap();
    for path in unlisted.compressed() {
        let contents = unlisted.disk.contents(&path).unwrap();
        let directory_bytes = u32::from_le_bytes(*contents.last_chunk().unwrap()) as usize;
        unlisted.disk.flip_bit(&path, contents.len() - directory_bytes - 12, 0);
    }

    for revision in [100, 250, 300] {
        log.push(compact(revision));
        for member in [&mut plain, &mut listed, &mut unlisted] {
            member.follow(&log).unwrap();
            member.maintain().unwrap();
        }
        let hash = |member: &Member| member.store.reader().hash_kv(revision).unwrap();
        assert_eq!([hash(&listed), hash(&unlisted)], [hash(&plain); 2]);
        listed.compress().unwrap();
        listed.assert_same(&plain, "rewritten");
    }
}

/// One other member is enough, because the checksum of the damaged record is stored uncompressed and proves the copy.
#[test]
fn a_flipped_bit_costs_at_most_one_record_and_another_member_repairs_it() {
    let log = history(3, 120, 3_000);
    let (sound, lender) = (compressed_with(&log, SEGMENT_BYTES), compressed_with(&log, SEGMENT_BYTES / 2));
    let path = &sound.compressed()[0];
    let mut repairs = 0;
    for byte in (0..sound.disk.contents(path).unwrap().len()).step_by(53) {
        let mut member = sound.copy().unwrap();
        member.disk.flip_bit(path, byte, byte as u8 % 8);
        if !member.scrub() {
            let reader = member.store.reader();
            assert_eq!(reader.repair().examine(), DamageReport::Damaged(1), "byte {byte}");
            let reply =
                lender.store.reader().repair().serve_records(&RecordsRequest { records: reader.repair().wanted() });
            assert_eq!(reader.repair().repair_records(reply).left, 0, "byte {byte}");

            member.store.rewrite_damaged_segments();
            member.maintain().unwrap();
            member.compress().unwrap();
            repairs += 1;
        }

        let restarted = member.copy().unwrap();
        assert!(restarted.scrub(), "byte {byte}");
        assert!(restarted.keys_at(0) == sound.keys_at(0), "byte {byte}");
    }
    assert!(repairs > 100, "{repairs}");
}

#[test]
fn either_directory_opens_the_file_and_a_scrub_restores_the_other() {
    let sound = compressed_with(&history(4, 120, 3_000), SEGMENT_BYTES);
    let path = &sound.compressed()[0];
    let contents = sound.disk.contents(path).unwrap();
    let places = [50, contents.len() - 50];

    let header = 5;
    for byte in places.into_iter().chain([header]) {
        let damaged = sound.copy().unwrap();
        damaged.disk.flip_bit(path, byte, 0);
        let report = verify(&damaged.disk.handle(), "store");
        assert_eq!((report.errors.len(), report.redundant.len()), (0, 1));

        let member = damaged.copy().unwrap();
        member.assert_same(&sound, "one directory");
        assert!(member.scrub() && member.disk.contents(path).unwrap() == contents);
    }

    places.into_iter().for_each(|byte| sound.disk.flip_bit(path, byte, 0));
    assert!(sound.copy().is_err_and(|error| error.to_string().contains("two directories")));
}

#[test]
fn recovery_keeps_what_a_lost_block_or_a_cut_leaves() {
    let mut random = SeededRandom::new(5);
    let sound = compressed_with(&puts(600, || text(&mut random, 2_000)), 1 << 20);
    let path = &sound.compressed()[0];
    let (contents, written) = (sound.disk.contents(path).unwrap(), sound.keys_at(0).unwrap());

    let without = |lost: Range<usize>| {
        let mut damaged = contents.clone();
        damaged[lost].fill(0);
        damaged
    };
    let (middle, end) = (contents.len() / 2, contents.len());
    for (damaged, kept) in [
        (without(0..4_096), 600..=600),
        (without(end - 4_096..end), 600..=600),
        (without(middle..middle + 4_096), 570..=599),
        // The segment holds between half a MiB and a whole one, and half of that is lost.
        (contents[..middle].to_vec(), 380..=470),
    ] {
        sound.disk.overwrite(path, &damaged);
        let (_, pairs) = sound.recover();
        assert!(kept.contains(&pairs.len()), "{} keys, expected {kept:?}", pairs.len());
        assert!(pairs.iter().all(|pair| written.contains(pair)));
    }
}

#[test]
fn snapshots_share_segments_whichever_side_has_compressed_them() {
    let log = history(6, 500, 3_000);
    for (sender_compresses, receiver_compresses) in [(true, false), (false, true), (true, true)] {
        let member = |log, compresses| {
            if compresses { compressed_with(log, SEGMENT_BYTES) } else { Member::with(log, SEGMENT_BYTES) }
        };
        let (sender, mut receiver) = (member(&log, sender_compresses), member(&log[..300], receiver_compresses));
        let overtaken = receiver.store.begin_compression(None).map(|task| task.run());

        let (snapshot, mut known) = (sender.store.snapshot(), ReceiverInventory::default());
        let mut sink = receiver.store.receive().unwrap();
        sink.send_inventory(&offer(&snapshot.checkpoint), &mut |piece| known.add_chunk(&piece).is_ok());
        let mut source = snapshot.source().unwrap().without(known);
        while let Some(piece) = source.next().unwrap() {
            sink.write(&piece).unwrap();
        }
        assert!(sink.reused_bytes() > 5 * u64::from(SEGMENT_BYTES), "{}", sink.reused_bytes());
        receiver.store.install(sink.finish().unwrap()).unwrap();

        overtaken.into_iter().for_each(|compressed| receiver.store.end_compression(compressed).unwrap());
        receiver.compress().unwrap();
        receiver.copy().unwrap().assert_same(&sender, "received");
        assert!(receiver.compressed().len() > 8);
    }
}

#[test]
fn a_snapshot_takes_the_newest_records_from_memory() {
    let mut random = SeededRandom::new(9);
    let mut log = puts(30, || text(&mut random, 100_000));
    let mut sender = Member::with(&log, 16 << 20);
    log.push(put("not yet in the file", "value", 0));
    sender.follow(&log).unwrap();

    let mut receiver = Member::with(&[], 16 << 20);
    receiver.replace_by(&sender);
    receiver.assert_same(&sender, "received");
}

#[test]
fn a_sender_passes_on_no_broken_header() {
    let log = history(7, 120, 3_000);
    let sender = compressed_with(&log, SEGMENT_BYTES);
    for path in sender.disk.paths().into_iter().filter(|path| path.ends_with(".seg")) {
        let header = sender.disk.contents(&path).unwrap().windows(5).position(|bytes| bytes == b"QSEG\x01").unwrap();
        sender.disk.flip_bit(&path, header + 1, 0);
    }

    let mut receiver = Member::with(&[], SEGMENT_BYTES);
    let (mut source, mut sink) = (sender.store.snapshot().source().unwrap(), receiver.store.receive().unwrap());
    while let Some(piece) = source.next().unwrap() {
        sink.write(&piece).unwrap();
    }
    receiver.store.install(sink.finish().unwrap()).unwrap();
    receiver.assert_same(&sender, "received");
}

#[test]
fn a_file_that_is_unreadable_only_for_a_moment_is_whole_again() {
    let mut sound = Member::with(&history(13, 600, 3_000), 16 << 10);
    sound.maintain().unwrap();
    sound.compress().unwrap();
    let (member, path) = (sound.copy().unwrap(), &sound.compressed()[0]);
    let flip_directories = |member: &Member| {
        let length = member.disk.contents(path).unwrap().len();
        [50, length - 20].into_iter().for_each(|byte| member.disk.flip_bit(path, byte, 0));
    };

    flip_directories(&member);
    assert!(!member.scrub());
    assert!(member.store.reader().health().corrupt_reason().is_some());

    flip_directories(&member);
    assert_eq!(member.store.reader().repair().examine(), DamageReport::Intact);
    member.assert_same(&sound, "readable again");
}

#[test]
fn a_file_whose_unread_directories_are_both_broken_comes_back_record_by_record() {
    let mut sound = Member::with(&history(11, 600, 3_000), 16 << 10);
    sound.maintain().unwrap();
    sound.compress().unwrap();
    let (damaged, path) = (sound.copy().unwrap(), &sound.compressed()[0]);
    let length = damaged.disk.contents(path).unwrap().len();
    [50, length - 20].into_iter().for_each(|byte| damaged.disk.flip_bit(path, byte, 0));

    let mut member = damaged.copy().unwrap();
    let reader = member.store.reader();
    assert!(!member.scrub() && reader.health().corrupt_reason().unwrap().contains("both directories"));

    member.repair_from(&sound);
    let restarted = member.copy().unwrap();
    assert!(restarted.scrub());
    restarted.assert_same(&sound, "repaired");
}

#[test]
fn an_unreadable_file_is_dropped_once_all_its_records_are_compacted() {
    let mut sound = Member::with(&history(17, 600, 3_000), 16 << 10);
    sound.maintain().unwrap();
    sound.compress().unwrap();
    let path = sound.compressed().swap_remove(0);
    let length = sound.disk.contents(&path).unwrap().len();
    let mut member = sound.copy().unwrap();
    [50, length - 20].into_iter().for_each(|byte| member.disk.flip_bit(&path, byte, 0));
    assert!(!member.scrub());
    assert!(matches!(member.store.reader().repair().examine(), DamageReport::Damaged(_)));

    for member in [&mut member, &mut sound] {
        (0..150).for_each(|number| member.apply(put(format!("key/{number:03}"), "new", 0)).unwrap());
        member.apply(compact(member.store.reader().revision())).unwrap();
        member.maintain().unwrap();
    }
    assert_eq!(member.store.reader().repair().examine(), DamageReport::Intact);
    member.store.rewrite_damaged_segments();
    member.maintain().unwrap();

    assert!(member.disk.contents(&path).is_none());
    member.copy().unwrap().assert_same(&sound, "without the file");
}

#[test]
fn a_compaction_does_not_read_a_large_store_even_after_a_hash() {
    let mut log = puts(70, || vec![7; 256 << 10]);
    let mut member = Member::with(&log, 4 << 20);
    let mut bytes_read_for = |revision| {
        log.push(compact(revision));
        let before = member.disk.bytes_read();
        member.follow(&log).unwrap();
        member.maintain().unwrap();
        let bytes = member.disk.bytes_read() - before;
        (bytes, member.store.reader().hash_kv(revision).unwrap().compact_revision)
    };

    assert_eq!(bytes_read_for(69), (0, 69));
    assert_eq!(bytes_read_for(70), (0, 70));
}
