//! A request reads, and so decompresses, only what it needs. The tests count the bytes that the disk delivers.

use crate::member::{Member, RAISE, compact, history, noise, put, text};
use prost::Message;
use quorate_proto::mvccpb::Event;
use quorate_proto::quoratepb::RecordsRequest;
use quorate_store::error::Error;
use quorate_store::kv::range::KeyRange;
use quorate_store::watch::{Delivery, StreamLimits, WatchSpec, WatchStream};
use quorate_testing::SeededRandom;
use std::iter;
use std::sync::Arc;

const SEGMENT_BYTES: u32 = 1 << 20;

/// Returns a store in which `key/000` to `key/699` are compressed. A later key has sealed their last segment.
fn compressed() -> Member {
    let mut random = SeededRandom::new(1);
    let puts = (0..700).map(|number| put(format!("key/{number:03}"), text(&mut random, 10_000), 0));
    let later = [put("later", vec![0; SEGMENT_BYTES as usize], 0), put("last", "", 0)];
    let mut member = Member::with(&iter::once(RAISE).chain(puts).chain(later).collect::<Vec<_>>(), SEGMENT_BYTES);
    member.compress().unwrap();
    member
}

fn bytes_read<T>(member: &Member, work: impl FnOnce() -> T) -> (T, u64) {
    let before = member.disk.bytes_read();
    (work(), member.disk.bytes_read() - before)
}

fn compressed_bytes(member: &Member) -> u64 {
    member.compressed().iter().map(|path| member.disk.contents(path).unwrap().len() as u64).sum()
}

/// Starts a watcher at the first revision.
fn watch(member: &Member, range: KeyRange) -> WatchStream {
    let stream = open_stream(member);
    create(&stream, range, 1);
    stream
}

fn open_stream(member: &Member) -> WatchStream {
    let limits = StreamLimits { watchers_max: 100, queue_bytes_max: 1 << 20 };
    member.store.reader().watch_hub().open_stream(limits, Arc::new(|| {}))
}

fn create(stream: &WatchStream, range: KeyRange, start_revision: i64) {
    let (no_put, no_delete, prev_kv, progress_notify) = Default::default();
    stream
        .create(WatchSpec { watch_id: 0, range, start_revision, no_put, no_delete, prev_kv, progress_notify })
        .unwrap();
}

/// Returns the keys of all events that the stream still gets.
fn take_keys(stream: &WatchStream) -> Vec<String> {
    let deliveries = iter::repeat_with(|| stream.next(1 << 20)).take_while(|some| !some.is_empty()).flatten();
    let events = deliveries.flat_map(|delivery| match delivery {
        Delivery::Events { events, .. } => events,
        other => panic!("{other:?}"),
    });
    events.map(|event| String::from_utf8(Event::decode(event).unwrap().kv.unwrap().key.into()).unwrap()).collect()
}

fn watched_keys(member: &Member, prefix: &str) -> Vec<String> {
    take_keys(&watch(member, KeyRange::of_prefix(prefix.as_bytes())))
}

/// Works like [`watched_keys`] with two watchers. They share a scan of the log, however few keys they have.
fn scanned_keys(member: &Member, prefix: &str) -> Vec<String> {
    let streams = [(); 2].map(|()| watch(member, KeyRange::of_prefix(prefix.as_bytes())));
    take_keys(&streams[0])
}

fn keys(numbers: std::ops::Range<u32>) -> Vec<String> {
    numbers.map(|number| format!("key/{number:03}")).collect()
}

#[test]
fn a_watcher_from_the_past_reads_only_its_own_compressed_values() {
    let member = compressed();
    let (none, for_none) = bytes_read(&member, || scanned_keys(&member, "absent/"));
    let (some, for_some) = bytes_read(&member, || scanned_keys(&member, "key/12"));
    let (all, for_all) = bytes_read(&member, || watched_keys(&member, "key/"));
    assert_eq!([none, some, all], [keys(0..0), keys(120..130), keys(0..700)]);

    // The later key is stored plain, so every watcher reads it.
    let (files, plain) = (compressed_bytes(&member), u64::from(SEGMENT_BYTES));
    assert!(for_none < plain + files / 10, "{for_none} bytes for files of {files}");
    assert!(for_some < for_none + files / 30, "{for_some} bytes for files of {files}");
    assert!(for_all < for_none + files * 11 / 10, "{for_all} bytes for files of {files}");
}

#[test]
fn watchers_of_overlapping_ranges_share_their_reads() {
    let member = compressed();
    let (_, for_one) = bytes_read(&member, || watched_keys(&member, "key/"));

    // The cache lasts while any watcher is behind, and this one never takes its events.
    let _stalled = watch(&member, KeyRange::of_prefix(b"key/0"));
    let ((), for_twenty) = bytes_read(&member, || {
        for first in (0..400).step_by(20) {
            let range = KeyRange::new(format!("key/{first:03}").into(), format!("key/{:03}", first + 300).into());
            assert_eq!(take_keys(&watch(&member, range)), keys(first..first + 300));
        }
    });
    assert!(for_twenty < 3 * for_one, "{for_twenty} bytes, and {for_one} for one watcher");
}

/// The history is larger than the cache, and the client takes its events more slowly than they are read.
#[test]
fn watchers_that_resume_at_scattered_revisions_read_the_history_a_few_times_at_most() {
    let puts = (0..4_000).map(|number| put(format!("key/{:02}/{number}", number % 50), vec![7; 10_000], 0));
    let mut member = Member::with(&iter::once(RAISE).chain(puts).collect::<Vec<_>>(), SEGMENT_BYTES);
    member.compress().unwrap();
    let (_, for_one) = bytes_read(&member, || watched_keys(&member, "key/"));
    let history = member.store.reader().watch_hub().keep(Arc::new(|| {}));

    for (stream_count, times) in [(1, 3), (50, 6)] {
        let streams = Vec::from_iter((0..stream_count).map(|_| open_stream(&member)));
        for part in 0..50 {
            let range = KeyRange::of_prefix(format!("key/{part:02}/").as_bytes());
            create(&streams[part % stream_count], range, 2 + part as i64 * 37 % 50 * 50);
        }

        let take = || {
            while history.work() {}
            streams.iter().map(|stream| take_keys(stream).len()).sum::<usize>()
        };
        let (events, bytes) =
            bytes_read(&member, || iter::repeat_with(take).take_while(|&some| some > 0).sum::<usize>());
        assert_eq!(events, (31..=80).sum());
        assert!(bytes < times * for_one, "{stream_count} streams: {bytes} bytes, and {for_one} for one watcher");
    }
}

#[test]
fn watchers_of_a_few_keys_each_read_only_their_events_and_only_once() {
    let member = compressed();
    let history = member.store.reader().watch_hub().keep(Arc::new(|| {}));
    let stream = open_stream(&member);
    for part in 0..35 {
        let range = KeyRange::new(format!("key/{:03}", part * 20).into(), format!("key/{:03}", part * 20 + 20).into());
        // Each watcher has missed the last five of its twenty keys.
        create(&stream, range, 2 + part * 20 + 15);
    }

    let take = || {
        while history.work() {}
        take_keys(&stream).len()
    };
    let (events, bytes) = bytes_read(&member, || iter::repeat_with(take).take_while(|&some| some > 0).sum::<usize>());
    assert_eq!(events, 35 * 5);
    assert!(bytes < compressed_bytes(&member) * 3 / 10, "{bytes} bytes for files of {}", compressed_bytes(&member));
}

#[test]
fn a_watcher_from_the_past_reads_small_compressed_records_about_once() {
    let mut random = SeededRandom::new(1);
    let puts =
        (0..20_000).map(|number| put(format!("key/{number:05}"), text(&mut random, 60 + number % 8 / 7 * 900), 0));
    let mut member = Member::with(&iter::once(RAISE).chain(puts).collect::<Vec<_>>(), 4 << 20);
    member.compress().unwrap();
    assert!(!member.compressed().is_empty());

    let (keys, bytes) = bytes_read(&member, || watched_keys(&member, "key/"));
    assert!(keys.len() == 20_000 && bytes < member.disk.total_bytes() * 11 / 10, "{bytes} bytes");
}

#[test]
fn a_watcher_from_the_past_needs_no_footer() {
    let member = compressed();
    for path in member.compressed() {
        let trailer = member.disk.contents(&path).unwrap().windows(4).rposition(|bytes| bytes == b"QIDX").unwrap();
        member.disk.flip_bit(&path, trailer - 30, 0);
    }
    assert_eq!(scanned_keys(&member, "key/12"), keys(120..130));
}

/// Returns a restarted copy whose compressed files lack their checksums, like those of release 0.7.0.
fn without_checksums(member: &Member) -> Member {
    let copy = member.copy().unwrap();
    for path in copy.compressed() {
        let mut contents = copy.disk.contents(&path).unwrap();
        let start = contents.windows(5).position(|bytes| bytes == b"QSEG\x01").unwrap();
        let checksum = crc32c::crc32c(&contents[start..start + 12]);
        contents[start + 12..start + 16].copy_from_slice(&checksum.to_le_bytes());
        copy.disk.overwrite(&path, &contents);
    }
    copy
}

#[test]
fn a_hash_decompresses_only_files_without_a_checksum_and_those_once() {
    let member = compressed();
    let (restarted, older, files) = (member.copy().unwrap(), without_checksums(&member), compressed_bytes(&member));
    let hash = |member: &Member| bytes_read(member, || member.store.reader().hash_kv(0).unwrap());

    // A file is read once for its checksum, and once more if it is decompressed.
    let [(hash, known), (restarted_hash, after_start), (first_hash, first), (second_hash, second)] =
        [&member, &restarted, &older, &older].map(hash);
    assert_eq!([restarted_hash, first_hash, second_hash], [hash; 3]);
    assert!(known > files && known == second, "{known} and {second} bytes for files of {files}");
    assert!(after_start < known + files / 10, "{after_start} bytes after a start, and {known} before it");
    assert!((files * 9 / 10..files * 11 / 10).contains(&(first - second)), "{first} bytes, then {second}");
}

#[test]
fn a_hash_finds_damage_in_a_file_that_was_verified() {
    let (member, lender) = (compressed(), compressed());
    let (reader, path) = (member.store.reader(), &member.compressed()[1]);
    let sound = reader.hash_kv(0).unwrap();

    member.disk.flip_bit(path, member.disk.contents(path).unwrap().len() / 2, 0);
    assert_eq!([reader.hash_kv(0), reader.hash_kv(0)], [Err(Error::Corrupt), Err(Error::Corrupt)]);

    reader.repair().examine();
    let request = RecordsRequest { records: reader.repair().wanted() };
    reader.repair().repair_records(lender.store.reader().repair().serve_records(&request));
    assert_eq!(reader.hash_kv(0), Ok(sound));
}

#[test]
fn the_first_hash_after_a_start_finds_every_changed_byte_that_a_scrub_finds() {
    let mut sound = Member::with(&history(3, 40, 1_500), 16 << 10);
    sound.compress().unwrap();
    let (path, hash) = (&sound.compressed()[0], sound.store.reader().hash_kv(0));

    let mut found = 0;
    for byte in (0..sound.disk.contents(path).unwrap().len()).step_by(3) {
        let member = sound.copy().unwrap();
        member.disk.flip_bit(path, byte, byte as u8 % 8);
        let own = member.store.reader().hash_kv(0);
        assert_eq!(own, if member.scrub() { hash.clone() } else { Err(Error::Corrupt) }, "byte {byte}");
        found += usize::from(own.is_err());
    }
    assert!(found > 500, "{found}");
}

#[test]
fn a_snapshot_of_verified_files_decompresses_none() {
    let member = compressed();
    let send = |member: &Member| {
        let mut source = member.store.snapshot().source().unwrap();
        bytes_read(member, || while source.next().unwrap().is_some() {}).1
    };

    let (known, unknown) = (send(&member.copy().unwrap()), send(&without_checksums(&member)));
    assert!(unknown > known + compressed_bytes(&member) * 9 / 10, "{known} and {unknown} bytes");
}

#[test]
fn a_compaction_does_not_read_much_history_of_few_keys() {
    let mut random = SeededRandom::new(1);
    let mut member = Member::with(&[RAISE], SEGMENT_BYTES);
    for number in 0..80 {
        member.apply(put(format!("key/{}", number % 2), noise(&mut random, 256 << 10), 0)).unwrap();
    }
    member.maintain().unwrap();

    let before = member.disk.bytes_read();
    member.apply(compact(81)).unwrap();
    member.maintain().unwrap();
    assert!(member.disk.bytes_read() - before < 2 << 20, "{} bytes", member.disk.bytes_read() - before);
}
