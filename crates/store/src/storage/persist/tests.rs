//! Tests generations, checkpoints and the snapshot stream: data survives, and invalid input is refused without any change.

use super::{ArrivedSegment, Received, ReceiverInventory, SnapshotSource, StoreDirectory, offer};
use crate::error::DiskError;
use crate::kv::revision::Revision;
use crate::storage::disk::Disk;
use crate::storage::revlog::{Record, RevLog, RevLogConfig, SegmentSet};
use prost::Message;
use quorate_proto::mvccpb::KeyValue;
use quorate_proto::quoratepb::{Checkpoint, LeaseRecord};
use quorate_testing::{Loss, MemoryDisk, SeededRandom};
use std::sync::Arc;

const ROOT: &str = "data";
const CURRENT: &str = "data/CURRENT";
const CHECKPOINT: &str = "data/00000001/CHECKPOINT";
const CHECKPOINT_COPY: &str = "data/00000001/CHECKPOINT.copy";
const CONFIG: RevLogConfig = RevLogConfig { segment_bytes: 700, buffer_bytes: 100 };

fn shared(disk: &MemoryDisk) -> Arc<dyn Disk> {
    Arc::new(disk.clone())
}

fn open(disk: &MemoryDisk) -> Result<(StoreDirectory, Option<Checkpoint>), DiskError> {
    StoreDirectory::open(shared(disk), ROOT)
}

fn append(log: &mut RevLog, main: i64) {
    let fields = KeyValue {
        key: format!("/key/{}", main % 7).into(),
        create_revision: main,
        mod_revision: main,
        version: 1,
        value: vec![main as u8; 30].into(),
        lease: 0,
    };
    log.append(Revision { main, sub: 0 }, false, &fields.encode_to_vec(), &[]).unwrap();
}

/// A store with a checkpoint over some segments, the last of which may still grow.
struct Fixture {
    disk: MemoryDisk,
    store_dir: StoreDirectory,
    log: RevLog,
    checkpoint: Checkpoint,
}

impl Fixture {
    fn new(leases: i64) -> Self {
        Self::on(MemoryDisk::new(), leases)
    }

    fn on(disk: MemoryDisk, leases: i64) -> Self {
        let (mut store_dir, found) = open(&disk).unwrap();
        assert_eq!(found, None);
        let mut log = RevLog::open(shared(&disk), &store_dir.directory(), CONFIG, &[], &mut |_| {}).unwrap();
        for main in 2..30 {
            append(&mut log, main);
        }
        let lease = |id| LeaseRecord { id, ttl_s: 60, renewals: 1, remaining_s: 0 };
        let checkpoint = Checkpoint {
            applied_index: 17,
            revision: 29,
            segments: log.sync().unwrap(),
            leases: (1..=leases).map(lease).collect(),
            ..Checkpoint::default()
        };
        assert!(checkpoint.segments.len() > 2 && !checkpoint.segments.last().unwrap().sealed);
        store_dir.write_checkpoint(&checkpoint).unwrap();
        Self { disk, store_dir, log, checkpoint }
    }

    fn stream(&self) -> Vec<u8> {
        let mut source = SnapshotSource::new(&self.checkpoint, &self.log.view()).unwrap();
        let mut stream = Vec::new();
        while let Some(piece) = source.next().unwrap() {
            assert!(piece.len() <= 256 << 10);
            stream.extend_from_slice(&piece);
        }
        stream
    }

    /// The checkpoint as another member keeps it.
    fn received(&self) -> Checkpoint {
        Checkpoint { received_index: self.checkpoint.applied_index, ..self.checkpoint.clone() }
    }

    fn records(&self) -> Vec<Record> {
        self.log.view().scan(0).map(Result::unwrap).take(28).collect()
    }
}

/// A member without anything that takes a stream.
fn receive(store_dir: &StoreDirectory, stream: &[u8]) -> Result<super::Received, DiskError> {
    let mut sink = store_dir.receive(SegmentSet::none(), true)?;
    sink.write(stream)?;
    sink.finish()
}

fn records_of(disk: &MemoryDisk, directory: &str, checkpoint: &Checkpoint) -> Vec<Record> {
    let log = RevLog::open(shared(disk), directory, CONFIG, &checkpoint.segments, &mut |_| {}).unwrap();
    log.view().scan(0).map(Result::unwrap).collect()
}

/// The bytes that `docs/formats.md` promises. A change here needs a new format version.
#[test]
fn formats_are_pinned_byte_for_byte() {
    let disk = MemoryDisk::new();
    let mut store_dir = open(&disk).unwrap().0;
    let config = RevLogConfig { segment_bytes: 16, ..CONFIG };
    let mut log = RevLog::open(shared(&disk), &store_dir.directory(), config, &[], &mut |_| {}).unwrap();
    let put =
        KeyValue { key: "k".into(), create_revision: 2, mod_revision: 2, version: 1, value: "v".into(), lease: 3 };
    let location = log.append(Revision { main: 2, sub: 0 }, false, &put.encode_to_vec(), &[]).unwrap();
    let deleted = KeyValue { key: "k".into(), ..KeyValue::default() };
    log.append(Revision { main: 3, sub: 1 }, true, &deleted.encode_to_vec(), &[]).unwrap();
    log.mark_dead(location);
    let mut checkpoint = Checkpoint { applied_index: 5, segments: log.sync().unwrap(), ..Checkpoint::default() };
    store_dir.write_checkpoint(&checkpoint).unwrap();
    let with_list = disk.contents(CHECKPOINT).unwrap();

    // The list of the active segment's records is optional.
    checkpoint.segments[1].entries.clear();
    checkpoint.segments[1].checksums.clear();
    store_dir.write_checkpoint(&checkpoint).unwrap();
    let mut source = SnapshotSource::new(&checkpoint, &log.view()).unwrap();
    let mut stream = Vec::new();
    while let Some(piece) = source.next().unwrap() {
        stream.extend_from_slice(&piece);
    }
    let hex = |bytes: Vec<u8>| bytes.iter().map(|byte| format!("{byte:02x}")).collect::<String>();
    let file = |path: &str| hex(disk.contents(path).unwrap());
    assert_eq!(
        hex(with_list),
        "51434b50020000003300000000000000bea4ba9e0805321b0801105418012201102a109936d4afc7d8cf8fba561bccabe2564b321208021028320601016b0301183a042e5c8168"
    );
    assert_eq!(file(CURRENT), "51435552010000000800000000000000333b0ce60100000000000000");
    assert_eq!(
        file(CHECKPOINT),
        "51434b50020000002500000000000000b1d074f70805321b0801105418012201102a109936d4afc7d8cf8fba561bccabe2564b320408021028"
    );
    assert_eq!(
        file("data/00000001/0000000000000001.seg"),
        "515345470100000001000000041230a2bf399ec81b000000000200000000000000000000000a016b1002180220012a0176300300016b020023000103330000000900000001000000ba4f642d51494458278fc3f5"
    );
    assert_eq!(
        file("data/00000001/0000000000000002.seg"),
        "5153454701000000020000003d9b12c02e5c816810000000010300000000000000010000000a016b"
    );
    let expected = "51534e50030000000000000000000000465babe201250000009e274bc70805321b0801105418012201102a109936d4afc7d8cf8fba561bccabe2564b320408021028020d000000bdce2dbe0100000054000000000000000103540000008215dd5b515345470100000001000000041230a2bf399ec81b000000000200000000000000000000000a016b1002180220012a0176300300016b020023000103330000000900000001000000ba4f642d51494458278fc3f5020d00000059b852350200000028000000000000000003280000004243dd9d5153454701000000020000003d9b12c02e5c816810000000010300000000000000010000000a016b040400000011b33f9e906514bd";
    assert_eq!(hex(stream), expected);
}

#[test]
fn a_new_store_begins_with_no_checkpoint_and_remembers_the_latest() {
    let fixture = Fixture::new(3);
    assert_eq!(open(&fixture.disk).unwrap().1.as_ref(), Some(&fixture.checkpoint));
    let later = Checkpoint { applied_index: 18, ..fixture.checkpoint.clone() };
    let mut store_dir = open(&fixture.disk).unwrap().0;
    store_dir.write_checkpoint(&later).unwrap();
    assert_eq!(store_dir.directory(), "data/00000001");
    fixture.disk.crash(1);
    assert_eq!(open(&fixture.disk).unwrap().1, Some(later));
}

/// What an opening says of a file: it fails, or goes on with all that was there.
fn fault(disk: &MemoryDisk, checkpoint: &Checkpoint) -> DiskError {
    match open(disk) {
        Err(error) => error,
        Ok((mut store_dir, found)) => {
            assert_eq!(found.as_ref(), Some(checkpoint));
            let told = store_dir.take_damaged().pop().expect("it is told");
            store_dir.write_current().unwrap();
            assert!(open(disk).unwrap().0.take_damaged().is_empty());
            told
        }
    }
}

#[test]
fn a_flipped_bit_in_current_or_checkpoint_is_told_with_its_file() {
    let fixture = Fixture::new(3);
    fixture.disk.remove(CHECKPOINT_COPY).unwrap();
    for path in [CURRENT, CHECKPOINT] {
        let contents = fixture.disk.contents(path).unwrap();
        let mut damages = vec![[&contents[..], b"x"].concat()];
        damages.extend((0..contents.len()).map(|length| contents[..length].to_vec()));
        for bit in 0..contents.len() * 8 {
            let mut damaged = contents.clone();
            damaged[bit / 8] ^= 1 << (bit % 8);
            damages.push(damaged);
        }
        for damaged in damages {
            let disk = fixture.disk.fork();
            disk.overwrite(path, &damaged);
            let text = fault(&disk, &fixture.checkpoint).to_string();
            assert!(text.contains(path) && text.contains("corrupt"), "{damaged:?}: {text}");
        }
    }
}

/// A store without a checkpoint looks like that of a first start, and a member would begin an empty one beside the old records.
/// So members write a checkpoint before anything else, there are two copies, and segments without one are damage.
#[test]
fn one_whole_checkpoint_of_two_is_enough() {
    let fixture = Fixture::new(3);
    assert_eq!(fixture.disk.contents(CHECKPOINT_COPY), fixture.disk.contents(CHECKPOINT));
    let break_file = |disk: &MemoryDisk, path: &str, is_gone: bool| match is_gone {
        true => disk.remove(path).unwrap(),
        false => disk.overwrite(path, &disk.contents(path).unwrap()[1..]),
    };
    for is_gone in [false, true] {
        let disk = fixture.disk.fork();
        break_file(&disk, CHECKPOINT, is_gone);
        let (mut store_dir, found) = open(&disk).unwrap();
        assert_eq!(found.as_ref(), Some(&fixture.checkpoint));
        let told = store_dir.take_damaged();
        assert!(matches!(&told[..], [DiskError::Corrupt { path, .. }] if path == CHECKPOINT), "{told:?}");
        store_dir.write_checkpoint(&fixture.checkpoint).unwrap();
        assert!(open(&disk).unwrap().0.take_damaged().is_empty());
        break_file(&disk, CHECKPOINT_COPY, is_gone);
        assert_eq!(open(&disk).unwrap().1.as_ref(), Some(&fixture.checkpoint));
        break_file(&disk, CHECKPOINT, false);
        assert!(matches!(open(&disk), Err(DiskError::Corrupt { .. })), "both are broken");
    }
}

#[test]
fn a_later_version_is_told_from_a_broken_file() {
    let fixture = Fixture::new(0);
    for (path, newest) in [(CURRENT, 1), (CHECKPOINT, 2)] {
        let mut contents = fixture.disk.contents(path).unwrap();
        contents[4] = 9;
        let checksum = crc32c::crc32c_append(crc32c::crc32c(&contents[..16]), &contents[20..]);
        contents[16..20].copy_from_slice(&checksum.to_le_bytes());
        let disk = fixture.disk.fork();
        disk.overwrite(path, &contents);
        let outcome = open(&disk).map(drop);
        let is_told = matches!(outcome, Err(DiskError::Version { found: 9, supported, .. }) if supported == newest);
        assert!(is_told, "{outcome:?}");
    }
}

#[test]
fn what_is_missing_is_not_taken_for_a_new_store() {
    let fixture = Fixture::new(0);
    let disk = fixture.disk.fork();
    disk.remove(CURRENT).unwrap();
    assert!(fault(&disk, &fixture.checkpoint).to_string().contains("data/CURRENT: corrupt"));
    let disk = fixture.disk.fork();
    let arrived = receive(&open(&disk).unwrap().0, &fixture.stream()).unwrap();
    disk.remove(CURRENT).unwrap();
    assert!(matches!(open(&disk), Err(DiskError::Corrupt { .. })), "nobody knows which of two is in use");
    drop(arrived);
    let disk = fixture.disk.fork();
    disk.remove_directory("data/00000001").unwrap();
    assert!(matches!(open(&disk), Err(DiskError::Corrupt { .. })), "the generation is lost");
    let disk = fixture.disk.fork();
    disk.remove(CHECKPOINT).unwrap();
    disk.remove(CHECKPOINT_COPY).unwrap();
    let lost = open(&disk).unwrap().0.ensure_new();
    assert!(matches!(lost, Err(DiskError::Corrupt { .. })), "the first checkpoint is lost");
    let (disk, stream) = (MemoryDisk::new(), fixture.stream());
    let mut store_dir = open(&disk).unwrap().0;
    let received = receive(&store_dir, &stream).unwrap();
    store_dir.promote(&received).unwrap();
    for name in ["CHECKPOINT", "CHECKPOINT.copy"] {
        disk.remove(&format!("{}/{name}", store_dir.directory())).unwrap();
    }
    assert!(matches!(open(&disk), Err(DiskError::Corrupt { .. })), "the received checkpoint is lost");
}

#[test]
fn leftovers_are_removed() {
    let fixture = Fixture::new(0);
    let sink = fixture.store_dir.receive(SegmentSet::none(), true).unwrap();
    for path in ["data/CURRENT.new", "data/00000001/CHECKPOINT.new"] {
        fixture.disk.create(path).unwrap();
    }
    drop(sink);
    assert_eq!(fixture.disk.list_directories(ROOT).unwrap().len(), 2);
    open(&fixture.disk).unwrap();
    assert_eq!(fixture.disk.list_directories(ROOT).unwrap(), ["00000001"]);
    assert!(fixture.disk.paths().iter().all(|path| !path.ends_with(".new")));
}

#[test]
fn a_snapshot_travels_in_any_cut() {
    let fixture = Fixture::new(40_000);
    assert!(fixture.checkpoint.encoded_len() > 256 << 10, "the checkpoint takes several pieces");
    let stream = fixture.stream();
    for seed in 0..20 {
        println!("seed {seed}");
        let random = &mut SeededRandom::new(seed);
        let disk = MemoryDisk::new();
        let mut store_dir = open(&disk).unwrap().0;
        let mut sink = store_dir.receive(SegmentSet::none(), true).unwrap();
        let mut rest = &stream[..];
        let longest = 1 << random.below(20);
        while !rest.is_empty() {
            let (piece, later) = rest.split_at(rest.len().min(random.below(longest + 1) as usize));
            sink.write(piece).unwrap();
            rest = later;
        }
        let received = sink.finish().unwrap();
        assert_eq!(received.checkpoint, fixture.received());
        store_dir.promote(&received).unwrap();
        disk.crash(seed);
        let (store_dir, checkpoint) = open(&disk).unwrap();
        let checkpoint = checkpoint.unwrap();
        assert_eq!(checkpoint, fixture.received());
        assert_eq!(records_of(&disk, &store_dir.directory(), &checkpoint), fixture.records());
        assert_eq!(disk.list_directories(ROOT).unwrap(), ["00000002"]);
    }
}

#[test]
fn a_snapshot_is_whole_when_all_its_segments_are_settled() {
    let fixture = Fixture::new(2);
    // What is settled of the segments that came, and whether they were read meanwhile; `None`: the snapshot is not whole.
    let check = |arrange: fn(&mut Vec<ArrivedSegment>), is_read: Option<bool>| {
        let disk = MemoryDisk::new();
        let store_dir = open(&disk).unwrap().0;
        let mut sink = store_dir.receive(SegmentSet::none(), true).unwrap();
        let mut source = SnapshotSource::new(&fixture.checkpoint, &fixture.log.view()).unwrap();
        let mut arrived = Vec::new();
        while let Some(piece) = source.next().unwrap() {
            sink.write(&piece).unwrap();
            arrived.extend(sink.take_arrived());
        }
        assert_eq!(arrived.len(), fixture.checkpoint.segments.len());
        arrange(&mut arrived);
        arrived.into_iter().for_each(|segment| segment.sync_and_verify().unwrap());
        let received = sink.finish().ok();
        assert_eq!(received.as_ref().map(|received| received.loading.is_some()), is_read);
        if let Some(loaded) = received.and_then(|received| received.loading).map(|loading| loading.finish(CONFIG)) {
            let records: Vec<Record> = loaded.unwrap().log.view().scan(0).map(Result::unwrap).collect();
            assert_eq!(records, fixture.records());
        }
    };
    check(|_| {}, Some(true));
    check(|arrived| arrived.reverse(), Some(false));
    check(|arrived| drop(arrived.pop()), None);
}

/// Sends the store of one fixture to another that tells what it has: bytes on the way, bytes that were there, and what became of it.
fn send_difference(from: &Fixture, to: &Fixture, is_sound: bool) -> (usize, u64, Received) {
    let mut sink = to.store_dir.receive(to.log.view(), is_sound).unwrap();
    let mut known = ReceiverInventory::default();
    sink.send_inventory(&offer(&from.checkpoint), &mut |piece| known.add_chunk(&piece).is_ok());
    let mut source = SnapshotSource::new(&from.checkpoint, &from.log.view()).unwrap().without(known);
    let mut sent = 0;
    while let Some(piece) = source.next().unwrap() {
        sink.write(&piece).unwrap();
        sent += piece.len();
    }
    (sent, sink.reused_bytes(), sink.finish().unwrap())
}

/// Two members with the same history, of which the first is ahead.
fn ahead_and_behind() -> (Fixture, Fixture) {
    let (mut ahead, behind) = (Fixture::new(2), Fixture::new(3));
    (30..60).for_each(|main| append(&mut ahead.log, main));
    ahead.checkpoint = Checkpoint { revision: 59, segments: ahead.log.sync().unwrap(), ..ahead.checkpoint };
    (ahead, behind)
}

#[test]
fn a_segment_that_both_have_is_neither_sent_nor_copied() {
    let (mut ahead, mut behind) = ahead_and_behind();
    let is_sealed = |segment: &&quorate_proto::quoratepb::SegmentRef| segment.sealed;
    let common: u64 = behind.checkpoint.segments.iter().filter(is_sealed).map(|segment| segment.length).sum();
    let (sent, reused, received) = send_difference(&ahead, &behind, true);
    assert!(reused >= common && common > 1_000, "{reused} bytes of {common}");
    let stream = ahead.stream().len() as u64;
    assert!((sent as u64) < stream - common / 2, "{sent} of {stream} bytes were sent");
    let wanted: Vec<Record> = ahead.log.view().scan(0).map(Result::unwrap).collect();
    let (directory, checkpoint) = (received.directory.clone(), received.checkpoint.clone());
    behind.store_dir.promote(&received).unwrap();
    assert!(
        records_of(&behind.disk, &directory, &checkpoint) == wanted,
        "the sender's records, once the old names are gone"
    );

    // The other way round: what arrived has other ids there, and both have it all the same.
    let ids = |segments: &[quorate_proto::quoratepb::SegmentRef]| segments.iter().map(|one| one.id).collect::<Vec<_>>();
    assert_ne!(ids(&ahead.checkpoint.segments), ids(&checkpoint.segments));
    behind.log = RevLog::open(shared(&behind.disk), &directory, CONFIG, &checkpoint.segments, &mut |_| {}).unwrap();
    (60..90).for_each(|main| append(&mut behind.log, main));
    behind.checkpoint = Checkpoint { revision: 89, segments: behind.log.sync().unwrap(), ..checkpoint };
    let (_, reused, received) = send_difference(&behind, &ahead, true);
    assert!(reused > common, "{reused} bytes of {common}");
    let wanted: Vec<Record> = behind.log.view().scan(0).map(Result::unwrap).collect();
    let (directory, checkpoint) = (received.directory.clone(), received.checkpoint.clone());
    ahead.store_dir.promote(&received).unwrap();
    assert!(records_of(&ahead.disk, &directory, &checkpoint) == wanted, "and back");
}

/// Turns a bit over in each 13th byte of the oldest segment of the second of two members, in turn.
fn break_bytes(mut check: impl FnMut(&Fixture, &Fixture, usize, &[Record])) {
    let (ahead, behind) = ahead_and_behind();
    let path = "data/00000001/0000000000000001.seg";
    let whole = behind.disk.contents(path).unwrap();
    let wanted: Vec<Record> = ahead.log.view().scan(0).map(Result::unwrap).collect();
    for position in (0..whole.len()).step_by(13) {
        let mut broken = whole.clone();
        broken[position] ^= 4;
        behind.disk.overwrite(path, &broken);
        check(&ahead, &behind, position, &wanted);
    }
}

#[test]
fn a_segment_with_a_broken_byte_is_not_shared_by_a_store_that_has_found_damage() {
    for is_repaired in [false, true] {
        break_bytes(|ahead, behind, position, wanted| {
            if is_repaired {
                // The file is as it was until its records are moved.
                behind.log.view().ordered().iter().for_each(|segment| segment.condition().mark_examined());
            }
            let (.., received) = send_difference(ahead, behind, is_repaired);
            assert!(records_of(&behind.disk, &received.directory, &received.checkpoint) == wanted, "byte {position}");
        });
    }
}

/// Its records are not read for that. A corrupt record stays until a read finds it, and is never served.
#[test]
fn a_store_that_knows_of_no_damage_opens_with_what_it_shared() {
    let (mut broken, mut whole) = (0, 0);
    break_bytes(|ahead, behind, position, wanted| {
        let (.., Received { checkpoint, directory, .. }) = send_difference(ahead, behind, true);
        let mut keys = 0;
        let log = RevLog::open(shared(&behind.disk), &directory, CONFIG, &checkpoint.segments, &mut |_| keys += 1);
        assert_eq!(keys, wanted.len(), "byte {position}: every record has its place");
        let read: Result<Vec<Record>, DiskError> = log.unwrap().view().scan(0).collect();
        match &read {
            Ok(records) => assert!(records == wanted, "byte {position}"),
            Err(error) => assert!(matches!(error, DiskError::Corrupt { .. }), "byte {position}: {error}"),
        }
        *if read.is_ok() { &mut whole } else { &mut broken } += 1;
    });
    assert!(broken > 10 && whole > 1, "{broken} broken, {whole} whole");
}

/// The receiver has a state of its own; whatever goes wrong, it keeps it.
fn check_refused(receiver: &Fixture, stream: &[u8], what: &str) {
    let outcome = receive(&receiver.store_dir, stream);
    assert!(matches!(outcome.map(drop), Err(DiskError::Corrupt { .. })), "{what}");
    assert!(current_files(&receiver.disk) == current_files(&Fixture::new(3).disk), "{what}");
}

/// Everything but what arrives.
fn current_files(disk: &MemoryDisk) -> Vec<(String, Option<Vec<u8>>)> {
    let is_current = |path: &String| path == CURRENT || path.starts_with("data/00000001/");
    disk.paths().into_iter().filter(is_current).map(|path| (path.clone(), disk.contents(&path))).collect()
}

#[test]
fn a_cut_or_garbled_stream_changes_nothing() {
    let (fixture, receiver) = (Fixture::new(2), Fixture::new(3));
    let stream = fixture.stream();
    for length in 0..stream.len() {
        check_refused(&receiver, &stream[..length], &format!("cut to {length}"));
    }
    for position in 0..stream.len() {
        let mut garbled = stream.clone();
        garbled[position] ^= 1 << (position % 8);
        check_refused(&receiver, &garbled, &format!("byte {position} changed"));
    }
    check_refused(&receiver, &[&stream[..], b"x"].concat(), "a byte more");
    check_refused(&receiver, &[&stream[..], &stream[..]].concat(), "twice");
    receive(&receiver.store_dir, &stream).unwrap();
}

/// A stream in which one byte of the segments' data is another one, and every frame has the checksum that belongs to it: from a
/// sender that did not verify what it read.
fn with_damaged_data(stream: &[u8], mut position: usize) -> Option<Vec<u8>> {
    let (preamble, head, data, end) = (20, 9, 3, 4);
    let mut damaged = stream[..preamble].to_vec();
    let mut rest = &stream[preamble..];
    let mut was_changed = false;
    while !rest.is_empty() {
        let length = u32::from_le_bytes(rest[1..5].try_into().unwrap()) as usize;
        let (frame, behind) = rest.split_at(head + length);
        let mut frame = frame.to_vec();
        if frame[0] == data && !was_changed {
            match frame[head..].get_mut(position) {
                Some(byte) => (*byte, was_changed) = (*byte ^ 0x10, true),
                None => position -= length,
            }
        } else if frame[0] == end {
            frame[head..].copy_from_slice(&crc32c::crc32c(&damaged).to_le_bytes());
        }
        let checksum = crc32c::crc32c_append(crc32c::crc32c(&frame[..5]), &frame[head..]);
        frame[5..head].copy_from_slice(&checksum.to_le_bytes());
        damaged.extend_from_slice(&frame);
        rest = behind;
    }
    was_changed.then_some(damaged)
}

#[test]
fn a_snapshot_of_broken_segments_is_refused() {
    let (fixture, receiver) = (Fixture::new(2), Fixture::new(3));
    let stream = fixture.stream();
    let positions = (0..).step_by(7);
    let damaged = positions.map_while(|position| Some((position, with_damaged_data(&stream, position)?)));

    // A segment's header says nothing that the checkpoint lacks.
    let headers: Vec<usize> = (0..stream.len()).filter(|&at| stream[at..].starts_with(b"QSEG")).collect();
    let damaged = damaged.filter(|(_, damaged)| headers.iter().all(|&at| damaged[at..at + 16] == stream[at..at + 16]));
    let count =
        damaged.inspect(|(position, damaged)| check_refused(&receiver, damaged, &format!("byte {position}"))).count();
    assert!(count > 100, "{count} bytes");
    receive(&receiver.store_dir, &stream).unwrap();
}

/// Whose disk rots notices it before the others do.
#[test]
fn a_source_gives_away_nothing_that_is_broken() {
    let fixture = Fixture::new(2);
    let expected = fixture.stream();
    for reference in &fixture.checkpoint.segments {
        let path = format!("data/00000001/{:016x}.seg", reference.id);
        let contents = fixture.disk.contents(&path).unwrap();
        // The header is verified when the file is opened.
        for position in (16..contents.len()).step_by(7) {
            let mut damaged = contents.clone();
            damaged[position] ^= 0x10;
            fixture.disk.overwrite(&path, &damaged);
            let mut source = SnapshotSource::new(&fixture.checkpoint, &fixture.log.view()).unwrap();
            let outcome = std::iter::from_fn(|| source.next().transpose()).collect::<Result<Vec<_>, _>>();
            assert!(matches!(outcome, Err(DiskError::Corrupt { .. })), "byte {position} of {path}");
        }
        fixture.disk.overwrite(&path, &contents);
    }
    assert_eq!(fixture.stream(), expected);
}

#[test]
fn a_snapshot_outlives_compaction_and_growth_of_its_source() {
    let mut fixture = Fixture::new(2);
    let expected = fixture.records();
    let mut source = SnapshotSource::new(&fixture.checkpoint, &fixture.log.view()).unwrap();
    let mut dead = Vec::new();
    for main in 30..200 {
        append(&mut fixture.log, main);
    }
    let directory = fixture.store_dir.directory();
    let references = fixture.log.sync().unwrap();
    fixture.log = RevLog::open(shared(&fixture.disk), &directory, CONFIG, &references, &mut |entry| {
        dead.push(entry.location);
    })
    .unwrap();
    dead.into_iter().for_each(|location| fixture.log.mark_dead(location));
    while fixture.log.rewrite_step(1 << 20, &mut |_, _, _| false, &mut |_, _, _, _| {}).unwrap() {}
    fixture.log.sync().unwrap();
    fixture.log.checkpointed().unwrap();
    assert!(!fixture.disk.paths().contains(&format!("{directory}/{:016x}.seg", fixture.checkpoint.segments[0].id)));
    let disk = MemoryDisk::new();
    let mut store_dir = open(&disk).unwrap().0;
    let mut sink = store_dir.receive(SegmentSet::none(), true).unwrap();
    while let Some(piece) = source.next().unwrap() {
        sink.write(&piece).unwrap();
    }
    store_dir.promote(&sink.finish().unwrap()).unwrap();
    assert_eq!(records_of(&disk, &store_dir.directory(), &fixture.checkpoint), expected);
}

#[test]
fn a_sink_that_was_given_up_disturbs_no_later_one() {
    let (fixture, receiver) = (Fixture::new(2), Fixture::new(3));
    let stream = fixture.stream();
    let mut store_dir = receiver.store_dir;
    let mut first = store_dir.receive(SegmentSet::none(), true).unwrap();
    first.write(&stream[..stream.len() / 2]).unwrap();
    let second = receive(&store_dir, &stream).unwrap();
    assert!(first.write(&stream[stream.len() / 2..]).is_err(), "its directory is gone");
    let stale = super::Received {
        checkpoint: second.checkpoint.clone(),
        directory: "data/00000002".to_string(),
        loading: None,
    };
    assert!(store_dir.promote(&stale).is_err());
    assert_eq!(open(&receiver.disk.fork()).unwrap().1, Some(receiver.checkpoint));
    store_dir.promote(&second).unwrap();
    assert_eq!(open(&receiver.disk).unwrap().1, Some(fixture.received()));
}

#[test]
fn nothing_is_written_after_the_disk_failed() {
    for operation in 0..4 {
        let mut fixture = Fixture::new(0);
        fixture.disk.fail_after(operation);
        assert!(fixture.store_dir.write_checkpoint(&fixture.checkpoint).is_err());
        let operations = fixture.disk.operations();
        assert!(fixture.store_dir.write_checkpoint(&fixture.checkpoint).is_err());
        assert_eq!(fixture.disk.operations(), operations);
        assert_eq!(open(&fixture.disk).unwrap().1, Some(fixture.checkpoint));
    }
}

/// Opens what a crash or an end of the process left, and answers which of the two checkpoints is in use.
fn opened_with(disk: &MemoryDisk, old: &Fixture, new: &Fixture, what: &str) -> Checkpoint {
    let (store_dir, found) = open(disk).unwrap_or_else(|error| panic!("{what}: {error}"));
    let found = found.unwrap();
    let expected = if found == old.checkpoint { old.records() } else { new.records() };
    assert!(found == old.checkpoint || found == new.received(), "{what}: another checkpoint");
    assert!(records_of(disk, &store_dir.directory(), &found) == expected, "{what}: other records");
    found
}

/// NFS keeps a deleted file under another name while it is open, and refuses to remove its directory. That is no failure of the
/// disk: the directory is removed later.
#[test]
fn on_nfs_a_snapshot_is_installed_while_the_old_segments_are_read() {
    let (sender, mut receiver) = (Fixture::new(2), Fixture::on(MemoryDisk::nfs(), 3));
    let disk = receiver.disk.clone();
    let reader = receiver.log.view();
    let expected = receiver.records();
    let received = receive(&receiver.store_dir, &sender.stream()).unwrap();
    receiver.store_dir.promote(&received).unwrap();
    drop(received);
    let is_left = |path: &String| path.starts_with("data/00000001/");
    let left: Vec<String> = disk.paths().into_iter().filter(is_left).collect();
    assert!(left.len() >= 3 && left.iter().all(|path| path.contains(".nfs")), "what is not open is gone: {left:?}");
    assert!(reader.scan(0).map(Result::unwrap).eq(expected), "readers go on");
    // The next snapshot may come at once.
    let received = receive(&receiver.store_dir, &sender.stream()).unwrap();
    receiver.store_dir.remove_leftovers().unwrap();
    assert_eq!(disk.list_directories(ROOT).unwrap().len(), 3, "what arrives and what is read stays");
    receiver.store_dir.promote(&received).unwrap();
    drop(received);
    assert_eq!(disk.list_directories(ROOT).unwrap(), ["00000001", "00000003"]);
    // A start finds the leftovers, whether the readers are in another process or were ended by a crash.
    let crashed = disk.fork();
    crashed.crash(1);
    for disk in [&disk, &crashed] {
        assert_eq!(open(disk).unwrap().1, Some(sender.received()));
    }
    assert_eq!(crashed.list_directories(ROOT).unwrap(), ["00000003"]);
    // Once the readers are gone, the next checkpoint removes the rest. Then there is nothing to look for.
    let operations = disk.operations();
    drop((reader, receiver.log));
    receiver.store_dir.remove_leftovers().unwrap();
    assert_eq!(disk.list_directories(ROOT).unwrap(), ["00000003"]);
    assert!(disk.operations() > operations);
    let operations = disk.operations();
    receiver.store_dir.remove_leftovers().unwrap();
    assert_eq!(disk.operations(), operations);
}

/// A generation that is left in part must not pass for a whole one, wherever the power went, and even if `CURRENT` is lost then.
#[test]
fn on_nfs_a_crash_at_any_step_of_an_installation_leaves_a_whole_store() {
    let (sender, before) = (Fixture::new(2), Fixture::new(3));
    let (mut old, mut new) = (0, 0);
    for operation in 0.. {
        assert!(operation < 100, "the snapshot is never installed");
        let mut receiver = Fixture::on(MemoryDisk::nfs(), 3);
        let received = receive(&receiver.store_dir, &sender.stream()).unwrap();
        receiver.disk.halt_after(operation);
        if receiver.store_dir.promote(&received).is_ok() {
            break;
        }
        for seed in 0..8 {
            let disk = receiver.disk.fork();
            disk.crash(seed);
            let without_current = disk.fork();
            let what = format!("operation {operation}, seed {seed}");
            let found = opened_with(&disk, &before, &sender, &what);
            *if found == before.checkpoint { &mut old } else { &mut new } += 1;
            assert_eq!(disk.list_directories(ROOT).unwrap().len(), 1, "{what}");
            without_current.remove(CURRENT).unwrap();
            if open(&without_current.fork()).is_ok() {
                assert_eq!(opened_with(&without_current, &before, &sender, &what), found, "{what}");
            }
        }
    }
    assert!(old > 10 && new > 10, "{old} old, {new} new");
}

/// A killed process leaves names that only the operating system's memory has. A start removes what they have replaced.
#[test]
fn what_a_start_has_found_after_a_kill_outlives_a_power_cut() {
    let sender = Fixture::new(2);
    for installs in [true, false] {
        for operation in 0.. {
            assert!(operation < 100, "the work never ends");
            let mut own = Fixture::new(3);
            let received = installs.then(|| receive(&own.store_dir, &sender.stream()).unwrap());
            own.disk.halt_after(operation);
            let is_done = match received {
                Some(received) => own.store_dir.promote(&received).is_ok(),
                None => {
                    own.store_dir.write_checkpoint(&Checkpoint { applied_index: 18, ..own.checkpoint.clone() }).is_ok()
                }
            };
            if is_done {
                break;
            }

            own.disk.end_process(Loss::Nothing);
            let found = open(&own.disk).unwrap().1;
            for seed in 0..8 {
                let disk = own.disk.fork();
                disk.crash(seed);
                assert_eq!(open(&disk).unwrap().1, found, "operation {operation}, seed {seed}");
            }
        }
    }
}

/// Its directory outlives its removal, so that a sink that was given up notices nothing.
#[test]
fn on_nfs_a_snapshot_that_was_given_up_is_never_installed() {
    let (sender, mut receiver) = (Fixture::new(2), Fixture::on(MemoryDisk::nfs(), 3));
    let stream = sender.stream();
    let mut first = receiver.store_dir.receive(SegmentSet::none(), true).unwrap();
    first.write(&stream[..stream.len() / 2]).unwrap();
    let second = receive(&receiver.store_dir, &stream).unwrap();
    if let Ok(first) = first.write(&stream[stream.len() / 2..]).and_then(|()| first.finish()) {
        assert!(receiver.store_dir.promote(&first).is_err());
    }
    receiver.store_dir.promote(&second).unwrap();
    assert_eq!(opened_with(&receiver.disk, &receiver, &sender, "the second"), sender.received());
}

#[test]
fn a_disk_that_fails_while_the_old_generation_is_removed_is_told() {
    let (sender, mut receiver) = (Fixture::new(2), Fixture::new(3));
    let received = receive(&receiver.store_dir, &sender.stream()).unwrap();
    // Behind the five steps that replace `CURRENT`.
    receiver.disk.fail_after(5);
    assert!(receiver.store_dir.promote(&received).is_err());
    assert_eq!(open(&receiver.disk).unwrap().1, Some(sender.received()));
}
