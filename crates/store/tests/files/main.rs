//! Compressed segments and the index file change no answer, whatever crashes and whatever is damaged.

mod bytes_read;
mod compaction;
mod compression;
mod corruption;
mod index_file;
mod member;
mod slow_reads;
mod snapshots;

use member::{Member, RAISE, compact, history, noise, put, text};
use quorate_proto::quoratepb::command::Operation;
use quorate_store::error::DiskError;
use quorate_store::storage::disk::Disk;
use quorate_store::storage::revlog::LowDiskSpace;
use quorate_store::store::record_repair::DamageReport;
use quorate_testing::{MemoryDisk, SeededRandom};

/// The parts of all background work come in a random order, and the power fails at a random operation of the disk.
#[test]
fn a_crash_during_background_work_loses_nothing() {
    let (mut compressed, mut indexed) = (0, 0);
    for seed in 0..40 {
        let mut random = SeededRandom::new(seed);
        let mut log = history(seed, 500, 2_000);
        [200, 350, 420].into_iter().for_each(|at| log.insert(at, compact(at as i64 - 100)));
        let mut disk = if seed % 4 == 0 { MemoryDisk::nfs() } else { MemoryDisk::seeded(seed) };

        for end in (60..=log.len()).step_by(40).chain([log.len()]) {
            let mut member = Member::open(disk, 16 << 10).unwrap_or_else(|error| panic!("seed {seed}: {error}"));
            member.disk.halt_after(random.below(500));
            let _ = work(&mut member, &log[..end], &mut random);

            compressed += member.compressed().len();
            indexed += usize::from(member.disk.contents(index_file::PATH).is_some());
            disk = member.disk.clone();
            drop(member);
            disk.crash(random.next_u64());
        }

        let mut member = Member::open(disk, 16 << 10).unwrap();
        member.follow(&log).unwrap();
        member.assert_same(&Member::with(&log, 1 << 20), &format!("seed {seed}"));
        assert!(!member.disk.paths().iter().any(|path| path.ends_with(".new")), "seed {seed}");
    }
    assert!(compressed > 1_000 && indexed > 200, "{compressed} compressed files, {indexed} index files");
}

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

#[test]
fn a_file_of_another_store_is_found_and_none_of_it_is_recovered() {
    let [own, other] = ["own", "not"].map(|value| {
        let log: Vec<Operation> = (100..400).map(|number| put(format!("key/{number}"), value, 0)).collect();
        Member::with(&log, 4 << 10)
    });
    let path = "store/00000001/0000000000000001.seg";
    own.disk.overwrite(path, &other.disk.contents(path).unwrap());

    let (losses, pairs) = own.recover();
    assert!(matches!(&losses.gaps[..], [gap] if gap.path == path), "{losses:?}");
    assert!(pairs.iter().all(|pair| pair.value == "own"));

    let restarted = own.copy().unwrap();
    assert!(!restarted.scrub() && other.scrub());
    assert_eq!(restarted.store.reader().repair().examine(), DamageReport::TooMany);
    assert!(restarted.keys_at(0).is_err());
    assert!(restarted.store.point_in_time().records().unwrap().any(|record| record.is_err()));
}

#[test]
fn a_read_that_fails_during_a_start_is_not_taken_for_damage() {
    let mut sound = Member::with(&history(1, 60, 2_000), 16 << 10);
    sound.compress().unwrap();
    assert!(!sound.compressed().is_empty());

    for reads in 0.. {
        let disk = sound.disk.fork();
        disk.halt_after_reads(reads);
        match Member::open(disk, 16 << 10) {
            Ok(_) => return assert!(reads > 20),
            Err(error) => assert!(matches!(error, DiskError::Io { .. }), "after {reads} reads: {error}"),
        }
    }
}

#[test]
fn a_store_is_not_called_whole_while_its_reads_fail() {
    let member = Member::with(&history(1, 60, 2_000), 16 << 10);
    member.disk.halt_after_reads(0);
    assert!(member.keys_at(0).is_err());
    assert!(matches!(member.store.reader().repair().examine(), DamageReport::Damaged(_)));
}

#[test]
fn a_scrub_restores_any_file_that_lost_its_header() {
    let mut random = SeededRandom::new(4);
    let value = |number| if number < 40 { text(&mut random, 1_000) } else { noise(&mut random, 1_000) };
    let puts = (0..90).map(value).zip(0..).map(|(value, number)| put(format!("key/{number}"), value, 0));
    let mut sound = Member::with(&[RAISE].into_iter().chain(puts).collect::<Vec<_>>(), 16 << 10);
    sound.compress().unwrap();
    let paths: Vec<String> = sound.disk.paths().into_iter().filter(|path| path.ends_with(".seg")).collect();
    assert!((1..paths.len() - 1).contains(&sound.compressed().len()));

    for path in paths {
        let damaged = sound.copy().unwrap();
        damaged.disk.flip_bit(&path, 2, 0);
        assert!(damaged.scrub() && damaged.disk.contents(&path) == sound.disk.contents(&path), "{path}");
    }
}

#[test]
fn a_scrub_restores_a_footer_that_was_cut_off() {
    let log: Vec<Operation> = (0..300).map(|number| put(format!("key/{number}"), "value", 0)).collect();
    let path = "store/00000001/0000000000000001.seg";
    let member = Member::with(&log, 4 << 10);
    let contents = member.disk.contents(path).unwrap();
    member.disk.open(path).unwrap().set_len(contents.len() as u64 - 20).unwrap();

    assert!(member.scrub() && member.store.reader().repair().damage_reason().is_none());
    assert!(member.disk.contents(path) == Some(contents));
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

fn work(member: &mut Member, log: &[Operation], random: &mut SeededRandom) -> Result<(), DiskError> {
    let (mut checkpoint, mut written, mut compression, mut compressed) = (None, None, None, None);
    for _ in 0..400 {
        let store = &mut member.store;
        match random.below(10) {
            0 if checkpoint.is_none() && written.is_none() => checkpoint = Some(store.begin_checkpoint()?),
            1 => written = written.or(checkpoint.take().map(|checkpoint| checkpoint.write())),
            2 => drop(written.take().map(|written| store.end_checkpoint(written)).transpose()?),
            3 => compression = compression.or(store.begin_compression(None)),
            4 => compressed = compressed.or(compression.take().map(|task| task.run())),
            5 => drop(compressed.take().map(|compressed| store.end_compression(compressed))),
            6 => {
                let end = log.len().min(store.reader().applied_index() as usize + 3);
                member.follow(&log[..end])?;
            }
            _ => drop(store.maintain(20_000)?),
        }
    }
    Ok(())
}
