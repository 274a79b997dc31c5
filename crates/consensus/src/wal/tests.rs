//! Tests the guarantees of the write-ahead log on a simulated disk that loses unsynced writes.

mod reader;
mod version1;

use super::*;
use bytes::Bytes;
use proptest::prelude::*;
use quorate_proto::quoratepb::ConfState;
use quorate_testing::{MemoryDisk, SeededRandom};

const IDENTITY: Identity = Identity { cluster_id: 7, member_id: 1 };
/// A segment size that holds only a few frames.
const SEGMENT_BYTES: u64 = FIRST_FRAME_OFFSET + 1024;

/// Returns settings whose mark seed differs each time the log is opened, as a random seed does in production.
fn config(disk: &MemoryDisk) -> WalConfig {
    WalConfig { segment_bytes: SEGMENT_BYTES, sync: true, keeps_spares: true, mark_seed: disk.operations() }
}

fn open(disk: &MemoryDisk) -> Result<(Wal, Recovered), DiskError> {
    Wal::open(Arc::new(disk.clone()), "wal", config(disk), IDENTITY)
}

fn entry(index: u64, term: u64, data_bytes: usize) -> LogEntry {
    let data: Vec<u8> = (0..data_bytes).map(|position| (position as u64 * 7 + index * 31 + term) as u8).collect();
    let (entry_type, context) =
        if index.is_multiple_of(5) { (2, Bytes::from_static(b"ctx")) } else { (0, Bytes::new()) };
    LogEntry { entry_type, term, index, data: data.into(), context }
}

fn entries_of(first: u64, count: u64, term: u64, data_bytes: usize) -> Persist {
    Persist {
        entries: (first..first + count).map(|index| entry(index, term, data_bytes)).collect(),
        ..Persist::default()
    }
}

fn point(index: u64, term: u64) -> SnapshotPoint {
    SnapshotPoint { index, term, conf_state: ConfState { voters: vec![1, 2, 3], ..ConfState::default() } }
}

/// The expected contents of a log.
#[derive(Clone, Debug, Default, PartialEq)]
struct Model {
    hard_state: HardState,
    start: (u64, u64),
    entries: Vec<LogEntry>,
}

impl Model {
    fn last(&self) -> u64 {
        self.start.0 + self.entries.len() as u64
    }

    fn append(&mut self, persist: &Persist) {
        if let Some(point) = &persist.snapshot {
            self.start = (point.index, point.term);
            self.entries.clear();
        }
        if let Some(hard_state) = persist.hard_state {
            self.hard_state = hard_state;
        }
        if let Some(first) = persist.entries.first() {
            self.entries.truncate((first.index - self.start.0 - 1) as usize);
            self.entries.extend(persist.entries.iter().cloned());
        }
    }

    fn term_at(&self, index: u64) -> Option<u64> {
        if index == self.start.0 {
            return Some(self.start.1);
        }
        let position = index.checked_sub(self.start.0 + 1)?;
        self.entries.get(position as usize).map(|entry| entry.term)
    }

    /// Checks that `recovered` matches the model. Entries up to `truncated` may be missing.
    fn check(&self, recovered: &Recovered, truncated: u64) -> Result<(), String> {
        if recovered.hard_state != self.hard_state {
            return Err(format!("hard state {:?} instead of {:?}", recovered.hard_state, self.hard_state));
        }
        let start = &recovered.start;
        if start.index > truncated.max(self.start.0) || self.term_at(start.index) != Some(start.term) {
            return Err(format!("it begins behind {}/{}", start.index, start.term));
        }
        if recovered.entries[..] != self.entries[(start.index - self.start.0) as usize..] {
            return Err(format!("entries {:?} instead of {:?}", recovered.entries, self.entries));
        }
        Ok(())
    }
}

/// Returns a sequence of writes: appends, replaced entries, an oversized frame, a snapshot, and appends that span
/// several segments.
fn life() -> Vec<Persist> {
    let hard_state = |term, commit| Some(HardState { term, vote: 1, commit });
    let mut life = vec![
        Persist { hard_state: hard_state(1, 0), ..Persist::default() },
        entries_of(1, 3, 1, 40),
        entries_of(4, 1, 1, 300),
        entries_of(5, 2, 1, 200),
        Persist { hard_state: hard_state(2, 3), ..entries_of(5, 1, 2, 100) },
        entries_of(6, 1, 2, 3000),
        entries_of(7, 4, 2, 10),
        Persist { hard_state: hard_state(3, 20), snapshot: Some(point(20, 3)), ..entries_of(21, 2, 3, 50) },
    ];
    life.extend((0..8).map(|count| entries_of(23 + count, 1, 3, 250)));
    life
}

/// Returns the expected contents of the log before the first write and after each write.
fn states(life: &[Persist]) -> Vec<Model> {
    let mut states = vec![Model::default()];
    for persist in life {
        let mut next = states[states.len() - 1].clone();
        next.append(persist);
        states.push(next);
    }
    states
}

#[test]
fn a_reopened_log_has_all_records() {
    let disk = MemoryDisk::new();
    let (mut wal, recovered) = open(&disk).expect("a new log opens");
    assert_eq!(recovered, Recovered::default());
    for (persist, state) in life().iter().zip(&states(&life())[1..]) {
        wal.append(std::slice::from_ref(persist)).expect("the disk works");
        assert_eq!(state.check(&open(&disk.fork()).expect("it opens").1, 0), Ok(()));
    }
    assert!(wal.sealed.len() >= 3, "the life is too short to fill segments");
    let names: Vec<String> = disk.paths();
    assert_eq!(wal.disk_bytes(), disk.total_bytes(), "{names:?}");
}

#[test]
fn several_persists_are_one_write_and_one_sync() {
    let disk = MemoryDisk::new();
    let (mut wal, _) = open(&disk).expect("a new log opens");
    let before = disk.operations();
    wal.append(&[entries_of(1, 2, 1, 10), entries_of(3, 2, 1, 10)]).expect("the disk works");
    assert_eq!(disk.operations() - before, 2);
    assert_eq!(open(&disk).expect("it opens").1.entries.len(), 4);
}

#[test]
fn a_search_for_frames_decodes_only_frames() {
    let disk = MemoryDisk::new();
    let (mut wal, _) = open(&disk).expect("a new log opens");
    let mut offsets = Vec::new();
    for index in 1..4 {
        offsets.push(wal.active.offset);
        wal.append(&[entries_of(index, 1, 1, 50)]).expect("the disk works");
    }

    let bytes = disk.contents(&segment_path("wal", 1)).expect("the segment exists");
    let header = recovery::decode_header("", &bytes).expect("the header is sound");
    let search = |from| format::possible_frames(&bytes, &header, from).collect::<Vec<_>>();
    assert_eq!(search(FIRST_FRAME_OFFSET), offsets);
    assert_eq!(search(offsets[2]), offsets[2..]);
    assert!(search(wal.active.offset).is_empty() && search(2 * SEGMENT_BYTES).is_empty());
}

#[test]
fn a_clean_stop_is_known_until_something_is_written() {
    let disk = MemoryDisk::new();
    let (mut wal, _) = open(&disk).expect("a new log opens");
    wal.append(&[entries_of(1, 2, 1, 10)]).expect("the disk works");
    wal.mark_clean().expect("the disk works");
    let (mut wal, recovered) = open(&disk).expect("it opens");
    assert!(recovered.clean);
    wal.append(&[entries_of(3, 1, 1, 10)]).expect("the disk works");
    assert!(!open(&disk).expect("it opens").1.clean);
}

#[test]
fn old_segments_go_and_come_back_as_spares() {
    let disk = MemoryDisk::new();
    let (mut wal, _) = open(&disk).expect("a new log opens");
    let mut model = Model::default();
    for index in 1..200 {
        let persist = entries_of(index, 1, 1, 200);
        wal.append(std::slice::from_ref(&persist)).expect("the disk works");
        model.append(&persist);
        wal.truncate(index.saturating_sub(5)).expect("the disk works");
        assert!(wal.disk_bytes() <= 8 * SEGMENT_BYTES, "the log grows: {} bytes", wal.disk_bytes());
    }
    let recovered = open(&disk).expect("it opens").1;
    assert_eq!(model.check(&recovered, 194), Ok(()));
    assert!(recovered.start.index > 180, "little is left of what may go");
}

/// On a nearly full disk, deleting the log's spare files is the only way for a member to get the space to start.
#[test]
fn spares_can_be_turned_off() {
    let disk = MemoryDisk::new();
    let (mut wal, _) = open(&disk).expect("a new log opens");
    let spares = || disk.paths().iter().filter(|path| path.ends_with(".spare")).count();
    assert!(spares() > 0);
    let mut model = Model::default();
    let config = WalConfig { keeps_spares: false, ..config(&disk) };
    for index in 1..200 {
        if index == 50 {
            drop(wal);
            wal = Wal::open(Arc::new(disk.clone()), "wal", config, IDENTITY).expect("it opens").0;
        }
        let persist = entries_of(index, 1, 1, 200);
        wal.append(std::slice::from_ref(&persist)).expect("the disk works");
        model.append(&persist);
        wal.truncate(index.saturating_sub(5)).expect("the disk works");
        assert!(index < 50 || spares() == 0, "at {index}");
    }
    assert_eq!(model.check(&open(&disk).expect("it opens").1, 194), Ok(()));
}

#[test]
fn the_log_of_another_member_is_refused() {
    let disk = MemoryDisk::new();
    drop(open(&disk).expect("a new log opens"));
    let other = Identity { member_id: 2, ..IDENTITY };
    let error = Wal::open(Arc::new(disk.clone()), "wal", config(&disk), other).err().expect("it is refused");
    assert!(error.to_string().contains("member 1 of cluster 7"), "{error}");
}

#[test]
fn another_version_is_refused() {
    let disk = MemoryDisk::new();
    drop(open(&disk).expect("a new log opens"));
    let path = segment_path("wal", 1);
    let mut bytes = disk.contents(&path).expect("it is there");
    bytes[8] = 9;
    let sum = crc32c::crc32c(&bytes[..60]);
    bytes[60..64].copy_from_slice(&sum.to_le_bytes());
    disk.overwrite(&path, &bytes);
    let error = open(&disk).err().expect("it is refused");
    assert!(matches!(error, DiskError::Version { found: 9, supported: FORMAT_VERSION, .. }), "{error}");
}

/// Each segment gets an end mark once the next segment exists. If the newest segment has an end mark, files were lost.
/// Without this check their entries would vanish silently.
#[test]
fn a_missing_segment_is_noticed() {
    let disk = MemoryDisk::new();
    let (mut wal, _) = open(&disk).expect("a new log opens");
    for persist in life() {
        wal.append(&[persist]).expect("the disk works");
    }
    let newest = wal.active.sequence;
    for (sequence, complaint) in
        [(newest, format!("{newest:016x}.wal, which is missing")), (2, "segments are missing".into())]
    {
        disk.remove(&segment_path("wal", sequence)).expect("it was there");
        let error = open(&disk).err().expect("it is refused");
        assert!(error.to_string().contains(&complaint), "{error}");
    }
}

/// A segment's header holds the length of the file, so that a truncated file is not mistaken for a shorter log.
#[test]
fn a_cut_segment_is_noticed() {
    let disk = MemoryDisk::new();
    let (mut wal, _) = open(&disk).expect("a new log opens");
    wal.append(&[entries_of(1, 3, 1, 100)]).expect("the disk works");
    let path = segment_path("wal", 1);
    let whole = disk.contents(&path).expect("it is there");
    for length in [whole.len() - 1, FIRST_FRAME_OFFSET as usize] {
        disk.overwrite(&path, &whole[..length]);
        let error = open(&disk).err().expect("it is refused");
        assert!(error.to_string().contains("it was cut"), "{error}");
    }
}

/// A log that ends before the store's applied index does not belong to that store, unless the store has just come from
/// another member.
#[test]
fn a_log_shorter_than_its_store_is_noticed() {
    let recovered = Recovered { entries: entries_of(1, 3, 2, 10).entries, ..Recovered::default() };
    for (applied, received_index, fits) in [
        ((0, 0), 0, true),
        ((3, 2), 0, true),
        ((4, 2), 0, false),
        ((3, 1), 0, false),
        ((4, 2), 4, true),
        ((4, 2), 3, false),
    ] {
        let verdict = recovered.check_contains_applied("wal", applied, received_index);
        assert_eq!(verdict.is_ok(), fits, "{applied:?}, received at {received_index}: {verdict:?}");
    }
}

/// Damaged segments whose entries the store has applied are removed, and the log continues without them. Damage in any
/// other segment is an error.
#[test]
fn damaged_segments_that_nobody_needs_are_given_up() {
    let disk = MemoryDisk::new();
    let (mut wal, _) = open(&disk).expect("a new log opens");
    for index in 1..=12 {
        wal.append(&[Persist {
            hard_state: Some(HardState { term: 4, vote: 2, commit: 0 }),
            ..entries_of(index, 1, 1, 300)
        }])
        .expect("the disk works");
    }
    let sequences: Vec<u64> = wal.sealed.iter().map(|sealed| sealed.sequence).chain([wal.active.sequence]).collect();
    assert!(sequences.len() > 4);
    for damaged in sequences {
        let index_max =
            wal.sealed.iter().find(|sealed| sealed.sequence == damaged).map_or(12, |sealed| sealed.index_max);
        for at in [20, FIRST_FRAME_OFFSET as usize + 40] {
            let disk = disk.fork();
            let path = segment_path("wal", damaged);
            let mut bytes = disk.contents(&path).expect("it is there");
            bytes[at] ^= 1;
            disk.overwrite(&path, &bytes);
            let give_up = |applied| Wal::delete_damaged_segments(&disk, "wal", IDENTITY, applied);
            assert!(matches!(give_up(index_max - 1), Err(DiskError::Corrupt { .. })), "entry {index_max} is needed");
            assert!(Wal::salvage(&disk, "wal", index_max - 1).2.is_some());
            if damaged == wal.active.sequence {
                assert!(matches!(give_up(12), Err(DiskError::Corrupt { .. })), "it has the vote");
                continue;
            }
            let (identity, recovered, loss) = Wal::salvage(&disk, "wal", index_max);
            assert_eq!((identity, recovered.start.index, loss.is_none()), (IDENTITY, index_max, true));
            assert!(matches!(give_up(index_max), Ok(Some(DiskError::Corrupt { .. }))));
            let recovered = open(&disk).expect("it opens").1;
            assert_eq!((recovered.start.index, recovered.hard_state.vote), (index_max, 2));
            assert_eq!(recovered.start.index + recovered.entries.len() as u64, 12);
        }
    }
}

/// Cuts the power at every write, sync and rename. Acknowledged writes must survive, and the write in progress must
/// survive completely or not at all.
#[test]
fn a_power_cut_anywhere_loses_nothing_acknowledged() {
    let life = life();
    let states = states(&life);
    let mut cut = 0;
    loop {
        let mut finished = false;
        for seed in 0..6 {
            let disk = MemoryDisk::new();
            disk.halt_after(cut);
            let mut acknowledged = 0;
            if let Ok((mut wal, _)) = open(&disk) {
                for (step, persist) in life.iter().enumerate() {
                    if step == 12 && wal.truncate(21).is_err() {
                        break;
                    }
                    match wal.append(std::slice::from_ref(persist)) {
                        Ok(()) => acknowledged += 1,
                        Err(_) => {
                            assert!(wal.append(std::slice::from_ref(persist)).is_err(), "it writes after an error");
                            assert!(wal.mark_clean().is_err(), "it writes after an error");
                            assert!(wal.truncate(1).is_err(), "it writes after an error");
                            break;
                        }
                    }
                }
                finished |= acknowledged == life.len();
            }
            disk.crash(seed);
            // Cut the power again in the middle of recovery.
            disk.halt_after(seed % 4);
            drop(open(&disk));
            disk.crash(seed + 100);
            let (mut wal, recovered) =
                open(&disk).unwrap_or_else(|error| panic!("cut {cut}, seed {seed}: the log is refused: {error}"));
            let matches = |state: &Model| state.check(&recovered, 21) == Ok(());
            let next = states.get(acknowledged + 1);
            assert!(
                matches(&states[acknowledged]) || next.is_some_and(matches),
                "cut {cut}, seed {seed}: {acknowledged} acknowledged, but {recovered:?}"
            );
            // The log accepts new writes, and the torn tail never reappears.
            let mut model = if matches(&states[acknowledged]) {
                states[acknowledged].clone()
            } else {
                next.cloned().unwrap_or_default()
            };
            for size in [10, 400] {
                let persist = entries_of(model.last() + 1, 1, 9, size);
                wal.append(std::slice::from_ref(&persist)).expect("the disk works again");
                model.append(&persist);
            }
            let recovered = open(&disk).unwrap_or_else(|error| panic!("cut {cut}, seed {seed}: {error}")).1;
            assert_eq!(model.check(&recovered, 21), Ok(()), "cut {cut}, seed {seed}");
        }
        if finished {
            break;
        }
        cut += 1;
    }
    assert!(cut > 40, "only {cut} places to cut");
}

/// A crash leaves a new segment without its first frame. The hard state must survive even if the log is then truncated.
#[test]
fn a_segment_without_a_frame_does_not_lose_the_vote() {
    let disk = MemoryDisk::new();
    let (mut wal, _) = open(&disk).expect("a new log opens");
    let hard_state = HardState { term: 4, vote: 2, commit: 0 };
    wal.append(&[Persist { hard_state: Some(hard_state), ..entries_of(1, 1, 1, 700) }]).expect("the disk works");
    // The disk halts after the header write, its sync, the rename and the directory sync, just before the frame is
    // written.
    disk.halt_after(4);
    assert!(wal.append(&[entries_of(2, 1, 1, 500)]).is_err());
    disk.crash(1);
    let (mut wal, recovered) = open(&disk).expect("it opens");
    assert_eq!((wal.sealed.len(), recovered.entries.len()), (1, 1), "the crash was at another place");
    wal.truncate(1).expect("the disk works");
    assert_eq!(open(&disk).expect("it opens").1.hard_state, hard_state);
    wal.append(&[entries_of(2, 1, 1, 500)]).expect("the disk works");
    wal.truncate(1).expect("the disk works");
    let recovered = open(&disk).expect("it opens").1;
    assert_eq!((recovered.hard_state, recovered.start.index, recovered.entries.len()), (hard_state, 1, 1));
}

/// A failed write or sync ends all writing, even if the disk works again.
#[test]
fn a_failed_write_or_sync_ends_all_writing() {
    for fault in 0..2 {
        let disk = MemoryDisk::new();
        let (mut wal, _) = open(&disk).expect("a new log opens");
        wal.append(&[entries_of(1, 1, 1, 10)]).expect("the disk works");
        disk.fail_after(fault);
        assert!(wal.append(&[entries_of(2, 1, 1, 10)]).is_err());
        assert!(wal.append(&[entries_of(2, 1, 1, 10)]).is_err());
        assert!(wal.mark_clean().is_err());
    }
}

/// After a failed sync, Linux serves the unwritten pages from memory and marks them clean, so the next sync succeeds
/// without writing them. A member treats every frame that it finds at startup as durable, so recovery must write the
/// last frame again.
#[test]
fn what_a_failed_sync_left_in_memory_is_written_again() {
    let disk = MemoryDisk::new();
    let (mut wal, _) = open(&disk).expect("a new log opens");
    wal.append(&[entries_of(1, 1, 1, 100)]).expect("the disk works");
    disk.fail_after(1);
    assert!(wal.append(&[entries_of(2, 1, 1, 600)]).is_err());
    let (mut wal, recovered) = open(&disk).expect("it opens");
    assert_eq!(recovered.entries.len(), 2, "memory has it");
    wal.append(&[entries_of(3, 1, 1, 10)]).expect("the disk works");
    for seed in 0..20 {
        let disk = disk.fork();
        disk.crash(seed);
        assert_eq!(open(&disk).expect("it opens").1.entries.len(), 3);
    }
}

/// A client's value may contain anything, even a copy of the log's own recent bytes. Such a value is never mistaken for
/// a frame, neither as a leftover in a recycled segment nor in a frame that a crash has torn.
#[test]
fn pieces_of_the_log_in_values_are_no_frames() {
    for seed in 0..60 {
        let disk = MemoryDisk::new();
        let random = &mut SeededRandom::new(seed);
        let (mut wal, _) = open(&disk).expect("a new log opens");
        let mut model = Model::default();
        for index in 1..60 {
            let paths = disk.paths();
            let path = &paths[random.below(paths.len() as u64) as usize];
            let frames = disk.contents(path).expect("it is there").split_off(FIRST_FRAME_OFFSET as usize);
            // Shift the copied frames to every possible alignment.
            let data = [&vec![0; index as usize % 8], &frames[..500]].concat();
            let persist =
                Persist { entries: vec![LogEntry { data: data.into(), ..entry(index, 1, 0) }], ..Persist::default() };
            if random.one_in(8) {
                disk.halt_after(random.below(2));
                let is_written = wal.append(std::slice::from_ref(&persist)).is_ok();
                disk.crash(seed + index);
                let (reopened, recovered) = open(&disk).unwrap_or_else(|error| panic!("seed {seed}: {error}"));
                wal = reopened;
                if !is_written && model.check(&recovered, index) == Ok(()) {
                    wal.append(std::slice::from_ref(&persist)).expect("the disk works");
                }
            } else {
                wal.append(std::slice::from_ref(&persist)).expect("the disk works");
            }
            model.append(&persist);
            wal.truncate(index.saturating_sub(3)).expect("the disk works");
            let recovered = open(&disk.fork()).unwrap_or_else(|error| panic!("seed {seed}: {error}")).1;
            assert_eq!(model.check(&recovered, index), Ok(()), "seed {seed}");
        }
    }
}

/// A leader ignores messages from earlier processes of a member, which it recognizes by their incarnation number. The
/// number comes from the log, because a wall clock may be set back. It exceeds all earlier numbers, and also the wall
/// clock in nanoseconds, which older releases use.
#[test]
fn incarnations_differ_without_a_clock() {
    let disk = MemoryDisk::new();
    let mut before = 1_900_000_000_000_000_000;
    for seed in 0..20 {
        let (mut wal, _) = open(&disk).expect("it opens");
        let life = wal.next_incarnation().expect("the disk works");
        assert!(life > before, "{life} after {before}");
        before = life;
        drop(wal);
        disk.crash(seed);
    }
}

/// Flips one bit at a time, and checks that the log is refused, loses only its last frame, or is unaffected. Returns
/// how often the log was refused.
fn flip_everywhere(disk: &MemoryDisk, states: &[Model], clean: bool) -> usize {
    let full = states.last().expect("there are states");
    // The clean mark is a frame of its own, so losing it loses no data.
    let shorter = if clean { full } else { &states[states.len() - 2] };
    let mut refused = 0;
    for path in disk.paths() {
        let bytes = disk.contents(&path).expect("it is there");
        for position in 0..bytes.len() {
            let used = bytes[position] != 0 || position < 64;
            for bit in 0..8 {
                // In unused bytes, one bit per byte is enough.
                if !used && bit != position % 8 {
                    continue;
                }
                let mut flipped = bytes.clone();
                flipped[position] ^= 1 << bit;
                let damaged = disk.fork();
                damaged.overwrite(&path, &flipped);
                match open(&damaged) {
                    Err(DiskError::Corrupt { path: named, .. }) => {
                        assert!(named == path || path.ends_with(".wal"), "{path} is damaged, not {named}");
                        refused += 1;
                    }
                    Err(error) => panic!("{path}, byte {position}, bit {bit}: {error}"),
                    Ok((_, recovered)) => {
                        let known = full.check(&recovered, 0) == Ok(()) || shorter.check(&recovered, 0) == Ok(());
                        assert!(known, "{path}, byte {position}, bit {bit}: wrong state {recovered:?}");
                    }
                }
            }
        }
    }
    refused
}

#[test]
fn a_flipped_bit_never_gives_wrong_entries() {
    let hard_state = HardState { term: 1, vote: 1, commit: 2 };
    let life = [
        Persist { hard_state: Some(hard_state), ..entries_of(1, 3, 1, 100) },
        entries_of(4, 1, 1, 420),
        entries_of(5, 1, 1, 300),
        entries_of(5, 2, 2, 60),
    ];
    for clean in [false, true] {
        let disk = MemoryDisk::new();
        let (mut wal, _) = open(&disk).expect("a new log opens");
        for persist in &life {
            wal.append(std::slice::from_ref(persist)).expect("the disk works");
        }
        assert_eq!(wal.sealed.len(), 1, "two segments");
        if clean {
            wal.mark_clean().expect("the disk works");
        }
        let refused = flip_everywhere(&disk, &states(&life), clean);
        assert!(refused > 6000, "only {refused} flips were noticed");
    }
}

#[derive(Clone, Debug)]
enum Step {
    Append { back: u64, count: u64, data_bytes: usize, term_rise: u64, with_hard_state: bool },
    Snapshot { ahead: u64 },
    Truncate { behind: u64 },
    Reopen,
    Clean,
    PowerCut { seed: u64, under_way: bool },
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        8 => (0..4u64, 1..5u64, 0..300usize, 0..2u64, any::<bool>()).prop_map(
            |(back, count, data_bytes, term_rise, with_hard_state)| {
                Step::Append { back, count, data_bytes, term_rise, with_hard_state }
            }
        ),
        1 => (1..9u64).prop_map(|ahead| Step::Snapshot { ahead }),
        2 => (0..9u64).prop_map(|behind| Step::Truncate { behind }),
        1 => Just(Step::Reopen),
        1 => Just(Step::Clean),
        2 => (any::<u64>(), any::<bool>()).prop_map(|(seed, under_way)| Step::PowerCut { seed, under_way }),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 400, failure_persistence: None, ..ProptestConfig::default() })]

    /// After any sequence of steps, the log holds the same entries as a vector in memory.
    #[test]
    fn the_log_behaves_like_a_durable_vector(steps in prop::collection::vec(step(), 1..60)) {
        let disk = MemoryDisk::new();
        let (mut wal, _) = open(&disk).expect("a new log opens");
        let (mut model, mut term, mut truncated) = (Model::default(), 1, 0);
        for step in steps {
            match step {
                Step::Append { back, count, data_bytes, term_rise, with_hard_state } => {
                    let first = (model.last() + 1).saturating_sub(back).max(model.start.0.max(truncated) + 1);
                    term += term_rise;
                    let mut persist = entries_of(first, count, term, data_bytes);
                    if with_hard_state {
                        persist.hard_state = Some(HardState { term, vote: back, commit: truncated });
                    }
                    wal.append(std::slice::from_ref(&persist)).expect("the disk works");
                    model.append(&persist);
                }
                Step::Snapshot { ahead } => {
                    let persist = Persist { snapshot: Some(point(model.last() + ahead, term)), ..Persist::default() };
                    wal.append(std::slice::from_ref(&persist)).expect("the disk works");
                    model.append(&persist);
                }
                Step::Truncate { behind } => {
                    truncated = truncated.max(model.last().saturating_sub(behind));
                    wal.truncate(truncated).expect("the disk works");
                }
                Step::Clean => {
                    wal.mark_clean().expect("the disk works");
                    prop_assert!(open(&disk.fork()).expect("it opens").1.clean);
                }
                Step::Reopen => {
                    let (reopened, recovered) = open(&disk).expect("it opens");
                    prop_assert_eq!(model.check(&recovered, truncated), Ok(()));
                    wal = reopened;
                }
                Step::PowerCut { seed, under_way } => {
                    let mut after = model.clone();
                    if under_way {
                        let persist = entries_of(model.last() + 1, 2, term, 200);
                        after.append(&persist);
                        disk.halt_after(SeededRandom::new(seed).below(3));
                        if wal.append(&[persist]).is_ok() {
                            model = after.clone();
                        }
                    }
                    disk.crash(seed);
                    let (reopened, recovered) = open(&disk).expect("it opens");
                    if model.check(&recovered, truncated).is_err() {
                        prop_assert_eq!(after.check(&recovered, truncated), Ok(()));
                        model = after;
                    }
                    wal = reopened;
                }
            }
        }
        let recovered = open(&disk).expect("it opens").1;
        prop_assert_eq!(model.check(&recovered, truncated), Ok(()));
    }

    /// Opening a log never panics, whatever bytes its segment holds.
    #[test]
    fn garbage_never_panics(seed: u64, length in 0..9000usize, keep_header: bool) {
        let disk = MemoryDisk::new();
        drop(open(&disk).expect("a new log opens"));
        let path = segment_path("wal", 1);
        let old = disk.contents(&path).expect("it is there");
        let random = &mut SeededRandom::new(seed);
        let mut bytes: Vec<u8> = (0..length).map(|_| random.next_u64() as u8).collect();
        if keep_header && bytes.len() > 64 {
            bytes[..64].copy_from_slice(&old[..64]);
        }
        disk.overwrite(&path, &bytes);
        drop(open(&disk));
    }
}

#[test]
fn a_large_frame_is_written_in_small_pieces() {
    let disk = MemoryDisk::new();
    let config = WalConfig { segment_bytes: 2 << 20, ..config(&disk) };
    let (mut wal, _) = Wal::open(Arc::new(disk.clone()), "wal", config, IDENTITY).unwrap();

    let (before, large) = (disk.operations(), entries_of(1, 1, 1, 16 * WRITE_BYTES_MAX));
    wal.append(std::slice::from_ref(&large)).unwrap();
    assert!(disk.operations() - before > 16);

    drop(wal);
    assert_eq!(Wal::open(Arc::new(disk), "wal", config, IDENTITY).unwrap().1.entries, large.entries);
}
