//! Tests that the lookup of a key's watchers agrees with a linear search, and that the costs of creating watchers,
//! publishing and closing streams grow as expected. Costs are counted in steps (see [`super::steps`]). Random cases
//! print their seed.

use super::event::EventRecord;
use super::interests::{Address, Interests};
use super::range_tree::RangeTree;
use super::registry::{BATCH, Registry};
use super::steps::steps_of;
use super::{StreamLimits, WatchSpec};
use crate::kv::range::{KeyRange, RangeEnd};
use crate::storage::revlog::RevLogConfig;
use crate::store::{Bootstrap, Store, StoreConfig};
use bytes::Bytes;
use prost::Message;
use quorate_proto::etcdserverpb::PutRequest;
use quorate_proto::mvccpb::KeyValue;
use quorate_proto::quoratepb::command::Operation;
use quorate_proto::quoratepb::{Command, CommandBatch};
use quorate_testing::{MemoryDisk, SeededRandom};
use std::sync::Arc;

const ROOMY: StreamLimits = StreamLimits { queue_bytes_max: 1 << 30, watchers_max: 1 << 20 };

/// Returns a short key from an alphabet of four bytes, including 0x00 and 0xff, so that ranges often touch.
fn some_bytes(random: &mut SeededRandom) -> Bytes {
    (0..random.below(4)).map(|_| [0x00, b'a', b'b', 0xff][random.below(4) as usize]).collect()
}

fn some_range(random: &mut SeededRandom) -> KeyRange {
    let end = match random.below(4) {
        0 => RangeEnd::Single,
        1 => RangeEnd::Open,
        _ => RangeEnd::Before(some_bytes(random)),
    };
    KeyRange { start: some_bytes(random), end }
}

#[test]
fn a_key_finds_its_watchers_and_no_others() {
    for seed in 0..60 {
        println!("seed {seed}");
        let mut random = SeededRandom::new(seed);
        let (mut interests, mut ranges) = (Interests::default(), RangeTree::default());
        let mut model: Vec<(KeyRange, Address)> = Vec::new();
        // Some trees grow, others stay small.
        let removed_of_ten = random.below(6);
        for watch_id in 0..400 {
            if random.below(10) < removed_of_ten && !model.is_empty() {
                let (range, address) = model.swap_remove(random.below(model.len() as u64) as usize);
                interests.remove(&range, address);
                ranges.remove(&range, address);
                // Removing a watcher a second time does nothing.
                interests.remove(&range, address);
                ranges.remove(&range, address);
            } else {
                let (range, address) = (some_range(&mut random), Address { stream: random.below(3), watch_id });
                interests.insert(&range, address);
                ranges.insert(&range, address);
                model.push((range, address));
            }
            assert_eq!(ranges.check(), model.len());
            let key = some_bytes(&mut random);
            let mut wanted: Vec<Address> =
                model.iter().filter(|(range, _)| range.contains(&key)).map(|(_, at)| *at).collect();
            let (mut found, mut found_in_tree) = (Vec::new(), Vec::new());
            interests.visit(&key, &mut |address| found.push(address));
            ranges.visit(&key, &mut |address| found_in_tree.push(address));
            wanted.sort();
            found.sort();
            found_in_tree.sort();
            assert_eq!((&found, &found_in_tree), (&wanted, &wanted), "{key:?}");
        }
        let mut left = interests.all();
        left.sort();
        let mut popped: Vec<Address> = std::iter::from_fn(|| {
            ranges.check();
            ranges.pop_first()
        })
        .collect();
        popped.sort();
        assert_eq!(left, popped);
        assert_eq!(left.len(), model.len());
    }
}

pub(super) fn watching(range: KeyRange, start_revision: i64) -> WatchSpec {
    WatchSpec {
        watch_id: 0,
        range,
        start_revision,
        no_put: false,
        no_delete: false,
        prev_kv: false,
        progress_notify: false,
    }
}

fn one_key(_: usize) -> KeyRange {
    KeyRange::new(Bytes::from_static(b"key"), Bytes::new())
}

fn own_key(number: usize) -> KeyRange {
    KeyRange::new(format!("key{number:09}").into(), Bytes::new())
}

/// Returns a range from key `number` to just after the next key. It cannot be expressed as a prefix.
fn no_prefix(number: usize) -> KeyRange {
    KeyRange::new(format!("key{number:09}").into(), format!("key{:09}x", number + 1).into())
}

/// Returns a range that lies within the range for `number + 1`.
fn nested(number: usize) -> KeyRange {
    KeyRange::new(format!("a{:09}", 1_000_000 - number).into(), format!("z{number:09}").into())
}

fn change(revision: i64, key: &str) -> EventRecord {
    let key_value = KeyValue { key: key.to_owned().into(), mod_revision: revision, ..KeyValue::default() };
    EventRecord::new(revision, false, key_value.encode_to_vec().into(), 0)
}

/// Returns three costs in steps: creating the watchers, publishing a put that matches none of them, and closing their
/// streams.
fn costs(watchers: usize, range: fn(usize) -> KeyRange, per_stream: usize) -> [u64; 3] {
    let mut registry = Registry::new(1);
    let streams: Vec<u64> = (0..watchers.div_ceil(per_stream)).map(|_| registry.open(ROOMY, Arc::new(|| {}))).collect();
    let (joining, ()) = steps_of(|| {
        for number in 0..watchers {
            registry.create(streams[number / per_stream], watching(range(number), 0)).unwrap();
        }
    });
    let (put, ()) = steps_of(|| registry.publish(2, Some(&mut vec![change(2, "zzz")])));
    assert_eq!(registry.watchers(), watchers);
    let (closing, ()) = steps_of(|| {
        for stream in streams {
            let (at_once, ()) = steps_of(|| registry.close(stream));
            assert!(at_once < 10, "a stream that ends holds the lock for {at_once} steps");
            loop {
                let (held, more) = steps_of(|| registry.sweep());
                assert!(held < 64 * BATCH as u64, "the lock is held for {held} steps");
                if !more {
                    break;
                }
            }
        }
    });
    assert_eq!((registry.watchers(), registry.lists.synced.all().len()), (0, 0));
    [joining, put, closing]
}

#[test]
fn costs_grow_no_faster_than_the_number_of_watchers() {
    for range in [one_key, own_key, no_prefix, nested] {
        for per_stream in [1, 100_000] {
            let [small, larger, largest] = [100, 1_000, 10_000].map(|watchers| costs(watchers, range, per_stream));
            for (before, after) in [(small, larger), (larger, largest)] {
                // There are ten times as many watchers, and the cost of each grows logarithmically.
                assert!(after[0] < 20 * before[0].max(1_000), "joining: {before:?} {after:?}");
                assert!(after[1] < 100, "a put that concerns nobody: {before:?} {after:?}");
                assert!(after[2] < 20 * before[2].max(1_000), "hanging up: {before:?} {after:?}");
            }
        }
    }
}

#[test]
fn a_put_costs_what_its_watchers_get() {
    for watchers in [100, 1_000, 10_000] {
        let mut registry = Registry::new(1);
        let stream = registry.open(ROOMY, Arc::new(|| {}));
        for number in 0..watchers {
            registry.create(stream, watching(no_prefix(number), 0)).unwrap();
        }
        // This key lies in two of the ranges.
        let key = format!("key{:09}", watchers / 2);
        let (steps, ()) = steps_of(|| registry.publish(2, Some(&mut vec![change(2, &key)])));
        assert_eq!(registry.streams[&stream].waiting(), 2);
        assert!(steps < 100, "{steps} steps with {watchers} watchers");
    }
}

/// Cancelling many watchers with queued events must not scan the whole queue once per watcher.
#[test]
fn cancelling_costs_what_was_queued_for_the_watcher() {
    let [small, large] = [100, 10_000].map(|watchers| {
        let mut registry = Registry::new(1);
        let stream = registry.open(ROOMY, Arc::new(|| {}));
        for number in 0..watchers {
            registry.create(stream, watching(one_key(number), 0)).unwrap();
        }
        registry.publish(2, Some(&mut vec![change(2, "key")]));
        assert_eq!(registry.streams[&stream].waiting(), watchers);
        let (steps, ()) =
            steps_of(|| (0..watchers as i64).for_each(|watch_id| assert!(registry.cancel(stream, watch_id))));
        assert_eq!((registry.watchers(), registry.streams[&stream].waiting()), (0, 0));
        steps
    });
    assert!(large < 200 * small, "{small} steps, and {large} for a hundred times as many");
}

/// A snapshot may be at the store's current revision. Watchers then have no history to wait for.
#[test]
fn a_snapshot_without_news_leaves_watchers_in_step() {
    let mut registry = Registry::new(7);
    let stream = registry.open(ROOMY, Arc::new(|| {}));
    registry.create(stream, watching(one_key(0), 0)).unwrap();
    registry.publish(9, Some(&mut Vec::new()));
    for start_revision in [3, 12] {
        registry.create(stream, watching(one_key(0), start_revision)).unwrap();
    }
    for _ in 0..2 {
        assert_eq!(registry.streams[&stream].behind, 1, "the one that begins in the past");
        registry.reset(9);
    }
    registry.publish(10, Some(&mut vec![change(10, "key")]));
    assert_eq!(registry.streams[&stream].waiting(), 1, "the first gets the news");
}

fn store_with(puts: usize) -> Store {
    let config = StoreConfig { revlog: RevLogConfig { segment_bytes: 1 << 20, buffer_bytes: 4 << 10 } };
    let mut store = Store::open(Arc::new(MemoryDisk::new()), "store", config, Bootstrap::default()).unwrap();
    let put = PutRequest { key: "key".into(), value: "value".into(), ..PutRequest::default() };
    let command = Command { id: 0, operation: Some(Operation::Put(put)), ..Command::default() };
    let batch = CommandBatch { commands: vec![command; puts] };
    store.apply_commands(1, 1, batch.encode_to_vec().into(), &|_| false).unwrap();
    store
}

/// etcd shares the scan, too. Without sharing, each of these watchers would read the whole log.
#[test]
fn watchers_that_begin_in_the_past_share_one_pass_over_the_log() {
    const RECORDS: usize = 20_000;
    let store = store_with(RECORDS);
    let hub = store.reader().watch_hub().clone();
    let history_reader = hub.keep(Arc::new(|| {}));
    for watchers in [1, 10, 1_000] {
        let streams: Vec<_> = (0..watchers)
            .map(|number| {
                let stream = hub.open_stream(ROOMY, Arc::new(|| {}));
                stream.create(watching(no_prefix(number), 2)).unwrap();
                stream
            })
            .collect();
        assert_eq!(hub.slow_watchers(), watchers as u64);
        let mut turns = 0;
        let (steps, ()) = steps_of(|| {
            while {
                let (held, more) = steps_of(|| history_reader.work());
                assert!(held < 200_000, "a turn of {held} steps");
                more
            } {
                turns += 1;
            }
        });
        assert_eq!(hub.slow_watchers(), 0);
        let most = 20 * RECORDS + 100 * watchers;
        assert!(steps < most as u64, "{steps} steps for {watchers} watchers");
        assert!(turns > 3, "others run in between");
        drop(streams);
        while history_reader.work() {}
    }
}

/// The history of a key with many versions is read in chunks, and each chunk visits only its own versions.
#[test]
fn the_history_of_one_key_costs_what_is_read_of_it() {
    const VERSIONS: usize = 20_000;
    let store = store_with(VERSIONS);
    let stream = store.reader().watch_hub().open_stream(ROOMY, Arc::new(|| {}));
    stream.create(watching(one_key(0), 2)).unwrap();
    let mut events = 0;
    let (steps, ()) = steps_of(|| {
        while let [super::Delivery::Events { events: some, .. }] = &stream.next(4 << 10)[..] {
            events += some.len();
        }
    });
    assert_eq!(events, VERSIONS);
    assert!(steps < 10 * VERSIONS as u64, "{steps} steps");
}
