//! Tests of `LogReader`, which reads the log for a backup while the log is being written.

use super::{SEGMENT_BYTES, entries_of, entry, open, point};
use crate::api::{HardState, Persist};
use crate::wal::{LogReader, Wal};
use quorate_proto::quoratepb::LogEntry;
use quorate_testing::{MemoryDisk, SeededRandom};
use std::sync::Arc;

const ALL: usize = 1 << 30;

fn append(wal: &mut Wal, persist: Persist) {
    wal.append(&[persist]).expect("the disk works");
}

fn indexes(entries: &[LogEntry]) -> Vec<u64> {
    entries.iter().map(|entry| entry.index).collect()
}

/// A new leader may replace the last entries of the previous leader, and no replaced entry may get into a backup.
/// Segments that the log releases in the meantime are held for the reader.
#[test]
fn a_reader_gives_each_committed_entry_once_and_never_a_replaced_one() {
    let (mut read_held, mut replaced) = (0, 0);
    for seed in 0..200 {
        let disk = MemoryDisk::new();
        let random = &mut SeededRandom::new(seed);
        let (mut wal, _) = open(&disk).expect("a new log opens");
        let mut reader = LogReader::new(Arc::new(disk.clone()), "wal");
        let mut log: Vec<LogEntry> = Vec::new();
        let (mut committed, mut given, mut term) = (0_u64, 0_u64, 1);
        for _ in 0..80 {
            let back = random.below(4).min(log.len() as u64 - committed);
            replaced += back;
            term += u64::from(back > 0);
            log.truncate(log.len() - back as usize);
            let first = log.len() as u64 + 1;
            let persist = entries_of(first, 1 + random.below(3), term, random.below(500) as usize);
            log.extend(persist.entries.iter().cloned());
            // A frame's commit index may cover the entries in the same frame.
            let recorded = if random.one_in(2) { log.len() as u64 } else { committed };
            committed = committed.max(recorded);
            append(&mut wal, Persist { hard_state: Some(HardState { term, vote: 1, commit: recorded }), ..persist });
            committed = committed.max(first + random.below(log.len() as u64 + 1 - first));
            wal.hold(given + 1, 1 << 20).expect("the disk works");
            wal.truncate(committed.saturating_sub(2)).expect("the disk works");
            if random.one_in(20) {
                wal = open(&disk).expect("it opens").0;
            }
            if random.one_in(20) {
                reader = LogReader::new(Arc::new(disk.clone()), "wal");
            }
            if random.one_in(3) {
                read_held += u64::from(wal.held_bytes() > 0);
                let entries = reader.read(given + 1, committed, random.below(2_000) as usize + 1).expect("it reads");
                let expected = &log[given as usize..given as usize + entries.len()];
                assert_eq!(entries, expected, "seed {seed}, behind {given}");
                assert!(!entries.is_empty() || given == committed, "seed {seed}: nothing behind {given}");
                given += entries.len() as u64;
            }
        }
    }
    assert!(read_held > 500 && replaced > 1_000, "{read_held} reads with held segments, {replaced} replaced");
}

#[test]
fn a_reader_skips_deleted_entries() {
    let disk = MemoryDisk::new();
    let (mut wal, _) = open(&disk).expect("a new log opens");
    for index in 1..=10 {
        let hard_state = Some(HardState { term: 1, vote: 1, commit: index - 1 });
        append(&mut wal, Persist { hard_state, ..entries_of(index, 1, 1, 700) });
    }
    let mut reader = LogReader::new(Arc::new(disk.clone()), "wal");
    assert_eq!(indexes(&reader.read(1, 2, ALL).expect("it reads")), [1, 2]);
    // The size limit allows only two held segments.
    wal.hold(3, 2 * SEGMENT_BYTES).expect("the disk works");
    wal.truncate(9).expect("the disk works");
    assert_eq!(wal.held_bytes(), 2 * SEGMENT_BYTES);
    assert_eq!(indexes(&reader.read(3, 10, ALL).expect("it reads")), [8, 9, 10]);
    append(&mut wal, entries_of(11, 2, 1, 10));
    append(&mut wal, Persist { hard_state: Some(HardState { term: 1, vote: 1, commit: 12 }), ..Persist::default() });
    append(&mut wal, Persist { snapshot: Some(point(20, 2)), ..entries_of(21, 1, 2, 10) });
    // A read stops at the gap. A single result that spanned the gap would look like a complete log.
    assert_eq!(indexes(&reader.read(11, 21, ALL).expect("it reads")), [11, 12]);
    assert_eq!(indexes(&reader.read(13, 21, ALL).expect("it reads")), [21]);
    wal.hold(u64::MAX, 0).expect("the disk works");
    assert_eq!(wal.held_bytes(), 0);
    assert!(disk.paths().iter().all(|path| !path.ends_with(".held")));
}

#[test]
fn held_segments_are_kept_until_limits_are_set() {
    let disk = MemoryDisk::new();
    let (mut wal, _) = open(&disk).expect("a new log opens");
    wal.hold(1, 1 << 20).expect("the disk works");
    for index in 1..=5 {
        append(&mut wal, entries_of(index, 1, 1, 700));
    }
    wal.truncate(4).expect("the disk works");
    let (mut wal, recovered) = open(&disk).expect("it opens");
    assert!(recovered.start.index >= 3, "a start reads none of them");
    let mut reader = LogReader::new(Arc::new(disk.clone()), "wal");
    let expected: Vec<LogEntry> = (1..=5).map(|index| entry(index, 1, 700)).collect();
    assert_eq!(reader.read(1, 5, ALL).expect("it reads"), expected);
    wal.hold(4, 1 << 20).expect("the disk works");
    assert_eq!(wal.held_bytes(), SEGMENT_BYTES);
}
