//! A snapshot carries compressed files as they are stored. The tests count the bytes of stores that have been compacted and
//! still take writes.

use crate::member::{Member, compact, history, put, text};
use quorate_proto::quoratepb::command::Operation;
use quorate_proto::quoratepb::{FeatureLevelSet, RecordsRequest};
use quorate_store::storage::persist::{ReceiverInventory, offer, verify};
use quorate_store::store::BuiltSnapshot;
use quorate_testing::SeededRandom;

const SEGMENT_BYTES: u32 = 64 << 10;

/// Returns a log at a feature level, with a compaction in its middle.
fn log_at(level: u32, changes: usize) -> Vec<Operation> {
    let mut log = history(21, changes, 3_000);
    log[0] = Operation::FeatureLevelSet(FeatureLevelSet { level, timeline: 1 });
    log.insert(200, compact(100));
    log
}

/// Returns a store that has applied the log, and has done its background work after every 100 entries.
fn settled(log: &[Operation]) -> Member {
    let mut member = Member::with(&[], SEGMENT_BYTES);
    for end in (0..log.len()).step_by(100).chain([log.len()]) {
        member.follow(&log[..end]).unwrap();
        member.maintain().unwrap();
        member.compress().unwrap();
    }
    member
}

/// Installs a snapshot as a member does, and returns the stream.
fn transfer(snapshot: &BuiltSnapshot, receiver: &mut Member) -> Vec<u8> {
    let (mut sink, mut known) = (receiver.store.receive().unwrap(), ReceiverInventory::default());
    sink.send_inventory(&offer(&snapshot.checkpoint), &mut |piece| known.add_chunk(&piece).is_ok());

    let (mut source, mut stream) = (snapshot.source().unwrap().without(known), Vec::new());
    while let Some(piece) = source.next().unwrap() {
        let files = sink.compressed_files();
        sink.write(&piece).unwrap();
        assert!(sink.compressed_files() <= files + 1, "the receiver's queue of pieces bounds its work");
        stream.extend_from_slice(&piece);
    }
    receiver.store.install(sink.finish().unwrap()).unwrap();
    stream
}

fn assert_intact(member: &Member, what: &str) {
    let report = verify(&member.disk.handle(), "store");
    assert!(report.errors.is_empty() && report.redundant.is_empty(), "{what}: {:?}", report.errors);
}

#[test]
fn a_new_member_receives_and_writes_about_the_size_of_the_files() {
    let mut log = log_at(5, 2_000);
    let (mut sender, at_snapshot) = (settled(&log), settled(&log));
    let (snapshot, file_bytes) = (sender.store.snapshot(), sender.store.reader().stats().file_bytes);
    assert!(2 * file_bytes < sender.store.reader().stats().disk_bytes);

    // Meanwhile the segment that was growing is sealed and compressed.
    let mut random = SeededRandom::new(1);
    log.extend((0..100).map(|number| put(format!("later/{number}"), text(&mut random, 2_000), 0)));
    sender.follow(&log).unwrap();
    sender.maintain().unwrap();
    sender.compress().unwrap();

    let mut receiver = Member::with(&[], SEGMENT_BYTES);
    let sent = transfer(&snapshot, &mut receiver).len() as u64;
    assert!(10 * sent < 11 * file_bytes, "{sent} bytes for files of {file_bytes}");
    assert_eq!(receiver.compressed().len(), at_snapshot.compressed().len());
    assert_intact(&receiver, "received");
    receiver.copy().unwrap().assert_same(&at_snapshot, "restarted");

    receiver.follow(&log).unwrap();
    receiver.assert_same(&sender, "caught up");
}

#[test]
fn a_follower_receives_about_the_size_of_the_files_that_it_missed() {
    let log = log_at(5, 3_000);
    let (sender, mut receiver) = (settled(&log), settled(&log[..2_000]));
    let missed = sender.store.reader().stats().file_bytes - receiver.store.reader().stats().file_bytes;

    // Only the segment in which the follower stopped, and the one that still grows, go uncompressed.
    let sent = transfer(&sender.store.snapshot(), &mut receiver).len() as u64;
    assert!(sent < missed + 2 * u64::from(SEGMENT_BYTES), "{sent} bytes for files of {missed}");
    assert!(receiver.compressed().len() + 1 >= sender.compressed().len());
    assert_intact(&receiver, "renumbered");
    receiver.copy().unwrap().assert_same(&sender, "restarted");
}

#[test]
fn no_damage_of_a_compressed_file_reaches_the_receiver() {
    let log = log_at(5, 250);
    let sound = settled(&log);
    let path = &sound.compressed()[0];
    let length = sound.disk.contents(path).unwrap().len();

    let (mut hidden, mut repaired) = (0, 0);
    for byte in (0..length).step_by(length / 40).chain((length - 700..length).step_by(50)) {
        let sender = sound.copy().unwrap();
        sender.disk.flip_bit(path, byte, 0);

        let mut source = sender.store.snapshot().source().unwrap();
        if std::iter::from_fn(|| source.next().transpose()).all(|piece| piece.is_ok()) {
            hidden += 1;
        } else {
            // The repaired record is only in memory until the segment is rewritten.
            let reader = sender.store.reader();
            reader.repair().examine();
            let reply =
                sound.store.reader().repair().serve_records(&RecordsRequest { records: reader.repair().wanted() });
            reader.repair().repair_records(reply);

            let mut source = sender.store.snapshot().source().unwrap();
            if !std::iter::from_fn(|| source.next().transpose()).all(|piece| piece.is_ok()) {
                continue;
            }
            repaired += 1;
        }

        let mut receiver = Member::with(&[], SEGMENT_BYTES);
        transfer(&sender.store.snapshot(), &mut receiver);
        assert_intact(&receiver, &format!("byte {byte}"));
        receiver.assert_same(&sound, &format!("byte {byte}"));
    }
    assert!(hidden > 5 && repaired > 5, "{hidden} hidden, {repaired} repaired");
}
