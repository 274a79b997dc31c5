//! A randomized test in which watchers start, fall behind, are cancelled and are overtaken by compactions, both with
//! and without a history reader. Each watcher must get exactly its events from a list of all changes, once and in
//! order. Every case prints its seed.

use super::tests::watching;
use super::{Delivery, HistoryReader, StreamLimits, WatchHub, WatchSpec, WatchStream};
use crate::kv::range::{KeyRange, RangeEnd};
use crate::storage::revlog::RevLogConfig;
use crate::store::{Bootstrap, Store, StoreConfig};
use bytes::Bytes;
use prost::Message;
use quorate_proto::etcdserverpb::request_op::Request;
use quorate_proto::etcdserverpb::{
    CompactionRequest, DeleteRangeRequest, PutRequest, RequestOp, TxnRequest, WatchResponse,
};
use quorate_proto::mvccpb::Event;
use quorate_proto::quoratepb::command::Operation;
use quorate_proto::quoratepb::{Command, CommandBatch, FeatureLevelSet};
use quorate_testing::{MemoryDisk, SeededRandom};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// Number of revisions written before the first watcher starts. It exceeds `NEAR_REVISIONS`, so some watchers are far
/// enough behind to need the shared scan of the log.
const REVISIONS_BEFORE: i64 = 9_000;
const KEYS: u64 = 40;

struct Change {
    revision: i64,
    key: Bytes,
    deletion: bool,
}

struct World {
    store: Store,
    index: u64,
    revision: i64,
    present: BTreeSet<Bytes>,
    /// All changes in order.
    changes: Vec<Change>,
}

fn some_key(random: &mut SeededRandom) -> Bytes {
    format!("k{:02}", random.below(KEYS)).into()
}

fn put(random: &mut SeededRandom) -> PutRequest {
    let bytes = if random.one_in(300) { 50_000 } else { random.below(60) };
    PutRequest { key: some_key(random), value: vec![b'v'; bytes as usize].into(), ..PutRequest::default() }
}

impl World {
    fn new(random: &mut SeededRandom) -> Self {
        let config = StoreConfig { revlog: RevLogConfig { segment_bytes: 256 << 10, buffer_bytes: 4 << 10 } };
        let store = Store::open(Arc::new(MemoryDisk::new()), "store", config, Bootstrap::default()).unwrap();
        let mut world = Self { store, index: 0, revision: 1, present: BTreeSet::new(), changes: Vec::new() };
        let puts: Vec<PutRequest> = (0..REVISIONS_BEFORE).map(|_| put(random)).collect();
        world.apply(puts.iter().cloned().map(Operation::Put).collect());
        puts.into_iter().for_each(|put| world.happened(vec![(put.key, false)]));
        world
    }

    fn apply(&mut self, operations: Vec<Operation>) {
        self.index += 1;
        let command = |operation| Command { id: 0, operation: Some(operation), ..Command::default() };
        let batch = CommandBatch { commands: operations.into_iter().map(command).collect() };
        self.store.apply_commands(self.index, 1, batch.encode_to_vec().into(), &|_| false).unwrap();
    }

    fn compress(&mut self) {
        self.apply(vec![Operation::FeatureLevelSet(FeatureLevelSet { level: 3, timeline: 0 })]);
        self.store.checkpoint().unwrap();
        while let Some(task) = self.store.begin_compression(None) {
            self.store.end_compression(task.run()).unwrap();
        }
        assert!(self.store.log.saved_bytes() > 0);
    }

    fn happened(&mut self, changes: Vec<(Bytes, bool)>) {
        if changes.is_empty() {
            return;
        }
        self.revision += 1;
        for (key, deletion) in changes {
            if deletion {
                self.present.remove(&key)
            } else {
                self.present.insert(key.clone())
            };
            self.changes.push(Change { revision: self.revision, key, deletion });
        }
    }

    fn change(&mut self, random: &mut SeededRandom) {
        match random.below(4) {
            0 => {
                let (key, range_end) = (some_key(random), some_key(random));
                let gone = if key < range_end {
                    self.present.range(key.clone()..range_end.clone())
                } else {
                    Default::default()
                };
                let gone = gone.map(|key| (key.clone(), true)).collect();
                self.apply(vec![Operation::DeleteRange(DeleteRangeRequest { key, range_end, prev_kv: false })]);
                self.happened(gone);
            }
            1 => {
                let puts: BTreeMap<Bytes, PutRequest> =
                    (0..random.below(20)).map(|_| put(random)).map(|put| (put.key.clone(), put)).collect();
                let keys = puts.keys().map(|key| (key.clone(), false)).collect();
                let success = puts.into_values().map(|put| RequestOp { request: Some(Request::RequestPut(put)) });
                self.apply(vec![Operation::Txn(TxnRequest { success: success.collect(), ..TxnRequest::default() })]);
                self.happened(keys);
            }
            _ => {
                let put = put(random);
                let key = put.key.clone();
                self.apply(vec![Operation::Put(put)]);
                self.happened(vec![(key, false)]);
            }
        }
    }
}

/// A watcher as its client sees it.
struct Expecting {
    spec: WatchSpec,
    first: i64,
    /// Index into `World::changes` of the first change that the watcher has neither received nor skipped.
    next: usize,
    /// The revision up to which the hub has reported that the watcher has all events.
    told: i64,
}

impl Expecting {
    fn new(spec: WatchSpec, first: i64, world: &World) -> Self {
        let next = world.changes.partition_point(|change| change.revision < first);
        Self { spec, first, next, told: first - 1 }
    }

    /// Skips the changes that the watcher does not want, and returns the next change that it wants.
    fn wanted<'a>(&mut self, world: &'a World) -> Option<&'a Change> {
        while let Some(change) = world.changes.get(self.next) {
            let left_out = if change.deletion { self.spec.no_delete } else { self.spec.no_put };
            if !left_out && change.revision >= self.first && self.spec.range.contains(&change.key) {
                return Some(change);
            }
            self.next += 1;
        }
        None
    }

    fn is_told(&mut self, revision: i64, world: &World) {
        assert!(revision >= self.told, "told revision {revision} after {}", self.told);
        assert!(revision <= world.revision, "told of what has not happened");
        let missing = self.wanted(world).map(|change| change.revision);
        assert!(missing.is_none_or(|missing| missing > revision), "told {revision}, and {missing:?} is missing");
        self.told = revision;
    }
}

struct Client {
    stream: WatchStream,
    watchers: BTreeMap<i64, Expecting>,
}

impl Client {
    fn new(hub: &WatchHub, random: &mut SeededRandom) -> Self {
        let bytes_max = if random.one_in(2) { 1_000 } else { 200_000 };
        let queue_bytes_max = 1 + random.below(bytes_max) as usize;
        let limits = StreamLimits { queue_bytes_max, watchers_max: 100 };
        Self { stream: hub.open_stream(limits, Arc::new(|| {})), watchers: BTreeMap::new() }
    }

    fn create(&mut self, random: &mut SeededRandom, world: &World) {
        let start = some_key(random);
        let end = match random.below(5) {
            0 => RangeEnd::Single,
            1 => RangeEnd::Open,
            // The only key in this range that is ever written is `start`.
            2 => RangeEnd::Before([&start[..], b"x"].concat().into()),
            _ => RangeEnd::Before(some_key(random)),
        };
        let start_revision = match random.below(4) {
            0 => 0,
            1 => (world.revision - 20 + random.below(25) as i64).max(1),
            _ => 1 + random.below(world.revision as u64) as i64,
        };
        let range = KeyRange { start: if end == RangeEnd::Open { Bytes::new() } else { start }, end };
        let (no_put, no_delete) = (random.one_in(8), random.one_in(8));
        let spec = WatchSpec {
            no_put,
            no_delete,
            prev_kv: random.one_in(3),
            progress_notify: true,
            ..watching(range, start_revision)
        };
        if let Ok((watch_id, revision)) = self.stream.create(spec.clone()) {
            assert_eq!(revision, world.revision);
            let first = if start_revision == 0 { revision + 1 } else { start_revision };
            assert!(self.watchers.insert(watch_id, Expecting::new(spec, first, world)).is_none());
        }
    }

    fn take(&mut self, bytes_max: usize, world: &World) -> bool {
        let deliveries = self.stream.next(bytes_max);
        let has_more = !deliveries.is_empty();
        deliveries.into_iter().for_each(|delivery| self.told(delivery, world));
        has_more
    }

    fn told(&mut self, delivery: Delivery, world: &World) {
        match delivery {
            Delivery::Events { watch_id, revision, events } => {
                let watcher = self.watchers.get_mut(&watch_id).expect("a watcher that is there");
                for event in events {
                    let event = Event::decode(event).unwrap();
                    let kv = event.kv.unwrap();
                    let wanted = watcher.wanted(world).expect("an event that happened");
                    assert_eq!((kv.mod_revision, &kv.key), (wanted.revision, &wanted.key), "watcher {watch_id}");
                    assert_eq!(event.r#type == 1, wanted.deletion);
                    assert!(kv.mod_revision > watcher.told, "it was told that it has everything");
                    watcher.next += 1;
                }
                watcher.is_told(revision, world);
            }
            Delivery::Progress { revision } => {
                self.watchers.values_mut().for_each(|watcher| watcher.is_told(revision, world));
            }
            Delivery::WatcherProgress { watch_id, revision } => {
                self.watchers.get_mut(&watch_id).expect("a watcher that is there").is_told(revision, world);
            }
            Delivery::Compacted { watch_id, compact_revision } => {
                let watcher = self.watchers.remove(&watch_id).expect("a watcher that is there");
                assert!(watcher.told + 1 < compact_revision, "it needed nothing that is compacted");
            }
            Delivery::Unreadable { .. } => panic!("nothing is broken"),
        }
    }
}

fn work_through(history_reader: Option<&HistoryReader>) {
    while history_reader.is_some_and(HistoryReader::work) {}
}

#[test]
fn each_watcher_gets_its_events_once_and_in_order() {
    for seed in 0..16 {
        println!("seed {seed}");
        let mut random = SeededRandom::new(seed);
        let mut world = World::new(&mut random);
        if seed % 4 < 2 {
            world.compress();
        }
        let hub = world.store.reader().watch_hub().clone();
        let history_reader = (seed % 2 == 0).then(|| hub.keep(Arc::new(|| {})));
        let mut clients: Vec<Client> = (0..4).map(|_| Client::new(&hub, &mut random)).collect();
        for _ in 0..600 {
            let which = random.below(4) as usize;
            let client = &mut clients[which];
            match random.below(20) {
                0..4 => client.create(&mut random, &world),
                4 => {
                    let watch_id = client.watchers.keys().nth(random.below(9) as usize).copied();
                    if let Some(watch_id) = watch_id {
                        assert!(client.stream.cancel(watch_id));
                        client.watchers.remove(&watch_id);
                    }
                }
                5..8 => drop(client.take(random.below(20_000) as usize, &world)),
                8 if random.one_in(6) => *client = Client::new(&hub, &mut random),
                9 if random.one_in(4) => {
                    let revision = world.store.reader().compact_revision().max(1);
                    let revision = revision + random.below((world.revision - revision) as u64 + 1) as i64;
                    world.apply(vec![Operation::Compact(CompactionRequest { revision, physical: false })]);
                    while random.below(4) > 0 && world.store.maintain(1 << 16).unwrap() {}
                }
                10 => {
                    let progress = client.stream.request_progress();
                    progress.into_iter().for_each(|delivery| client.told(delivery, &world));
                }
                11 if random.one_in(4) => client.stream.interval_passed(),
                12..15 => drop(history_reader.as_ref().map(HistoryReader::work)),
                _ => world.change(&mut random),
            }
        }
        work_through(history_reader.as_ref());
        for client in &mut clients {
            while client.take(10_000, &world) {
                work_through(history_reader.as_ref());
            }
            for (watch_id, watcher) in &mut client.watchers {
                assert!(watcher.wanted(&world).is_none(), "watcher {watch_id} misses events: {:?}", watcher.spec);
            }
        }
        assert_eq!(hub.slow_watchers(), 0);
        drop(clients);
        work_through(history_reader.as_ref());
        assert_eq!((hub.watchers(), hub.streams()), (0, 0));
    }
}

#[test]
fn large_events_are_sent_as_measured_although_a_compaction_comes_between() {
    for bytes_max in [usize::MAX, 100_000] {
        let mut world = World::new(&mut SeededRandom::new(1));
        let put = |number: usize| {
            let (key, value) = (format!("large/{number}").into(), vec![number as u8; number * 15_000].into());
            Operation::Put(PutRequest { key, value, ..PutRequest::default() })
        };
        world.apply((0..8).map(put).collect());
        let delete = DeleteRangeRequest { key: "large/".into(), range_end: "large0".into(), prev_kv: false };
        let start_revision = world.store.reader().revision() + 1;
        world.apply(vec![put(3), Operation::DeleteRange(delete), put(4)]);
        let [whole, chunks] = [(); 2].map(|()| {
            let limits = StreamLimits { queue_bytes_max: 1 << 20, watchers_max: 1 };
            let stream = world.store.reader().watch_hub().open_stream(limits, Arc::new(|| ()));
            let spec = watching(KeyRange::of_prefix(b"large/"), start_revision);
            stream.create(WatchSpec { prev_kv: true, ..spec }).unwrap();
            stream
        });

        let [Delivery::Events { events, revision, .. }] = &whole.next(usize::MAX)[..] else { panic!("no events") };
        let mut large = chunks.next_with_large(usize::MAX).0.remove(0);
        while !large.is_measured() {
            large.measure();
        }
        world.apply(vec![Operation::Compact(CompactionRequest { revision: *revision, physical: true })]);

        let mut sent = Vec::new();
        while let Some(portion) = large.next_portion(bytes_max) {
            let mut out = Vec::new();
            while out.len() < portion.bytes {
                large.put_next(&mut out).unwrap();
            }
            assert!(out.len() == portion.bytes && (portion.bytes < bytes_max || portion.events == 1));
            sent.extend(WatchResponse::decode(&out[..]).unwrap().events.iter().map(Event::encode_to_vec));
            assert_eq!(portion.is_fragment, sent.len() < events.len());
        }
        assert!(sent.len() == 10 && sent == *events);
    }
}

/// Stores 100 keys in each of 100 prefixes, and returns the operation that deletes them all.
fn fill_prefixes(world: &mut World) -> Operation {
    let put = |number| Operation::Put(PutRequest { key: format!("f{number:04}").into(), ..PutRequest::default() });
    world.apply((0..10_000).map(put).collect());
    Operation::DeleteRange(DeleteRangeRequest { key: "f".into(), range_end: "g".into(), prev_kv: false })
}

fn narrow_stream(hub: &WatchHub) -> WatchStream {
    hub.open_stream(StreamLimits { queue_bytes_max: 1 << 10, watchers_max: 1_000 }, Arc::new(|| ()))
}

#[test]
fn watchers_of_the_parts_of_a_large_deletion_do_not_fall_behind() {
    let mut world = World::new(&mut SeededRandom::new(1));
    let (deletion, hub) = (fill_prefixes(&mut world), world.store.reader().watch_hub().clone());
    let (of_parts, of_all) = (narrow_stream(&hub), narrow_stream(&hub));
    for prefix in 0..100 {
        of_parts.create(watching(KeyRange::of_prefix(format!("f{prefix:02}").as_bytes()), 0)).unwrap();
        of_all.create(watching(KeyRange::of_prefix(b"f"), 0)).unwrap();
    }
    world.apply(vec![deletion]);

    let count = |delivery| if let Delivery::Events { events, .. } = delivery { events.len() } else { 0 };
    assert_eq!(Vec::from_iter(of_parts.next(usize::MAX).into_iter().map(count)), [100; 100]);
    assert!(of_all.next(usize::MAX).len() < 40, "copies of a revision stay bounded");
}

#[test]
fn watchers_that_resume_one_after_the_other_share_a_large_deletion() {
    let mut world = World::new(&mut SeededRandom::new(1));
    let (deletion, hub) = (fill_prefixes(&mut world), world.store.reader().watch_hub().clone());
    world.apply(vec![deletion]);
    let resume = |puts_before: i64| {
        let stream = narrow_stream(&hub);
        stream.create(watching(KeyRange::of_prefix(b"f"), world.revision + 10_001 - puts_before)).unwrap();
        stream.next_with_large(usize::MAX).0.remove(0)
    };

    let alone = resume(0).memory_use().bytes();
    let unread = Vec::from_iter((0..10).map(resume));
    let together: usize = unread.iter().map(|large| large.memory_use().bytes()).sum();
    assert!(together < 2 * alone, "{together} bytes, and {alone} for one watcher");
}

#[test]
fn live_events_leave_a_stream_one_revision_at_a_time_and_in_order() {
    // The second queue is full after one event, so that the others come from history.
    for (queue_bytes_max, watchers) in [(1 << 20, 2), (1, 1)] {
        let mut world = World::new(&mut SeededRandom::new(1));
        let limits = StreamLimits { queue_bytes_max, watchers_max: 2 };
        let stream = world.store.reader().watch_hub().open_stream(limits, Arc::new(|| ()));
        for _ in 0..watchers {
            stream.create(watching(KeyRange::of_prefix(b"live"), 0)).unwrap();
        }
        let first = world.store.reader().revision() + 1;
        let put = |bytes| {
            Operation::Put(PutRequest { key: "live".into(), value: vec![1; bytes].into(), ..PutRequest::default() })
        };
        world.apply([1, 1, 200_000, 1, 1].map(put).into());

        let mut revisions = Vec::new();
        loop {
            let (large, deliveries) = stream.next_with_large(64 << 10);
            if large.is_empty() && deliveries.is_empty() {
                break;
            }
            revisions.extend(large.iter().map(|large| large.revision));
            revisions.extend(deliveries.iter().map(|delivery| match delivery {
                Delivery::Events { revision, events, .. } if events.len() == 1 => *revision,
                other => panic!("{other:?}"),
            }));
        }
        assert_eq!(revisions, Vec::from_iter((first..first + 5).flat_map(|revision| vec![revision; watchers])));
    }
}

#[test]
fn a_client_that_reads_but_keeps_a_long_queue_loses_the_queue_and_no_event() {
    let mut world = World::new(&mut SeededRandom::new(1));
    let [slow, other] = ["slow", "other"].map(|key| {
        let limits = StreamLimits { queue_bytes_max: 16 << 20, watchers_max: 1 };
        let stream = world.store.reader().watch_hub().open_stream(limits, Arc::new(|| ()));
        stream.create(watching(KeyRange::of_prefix(key.as_bytes()), 0)).unwrap();
        stream
    });
    let put = |key: &'static str, bytes| {
        Operation::Put(PutRequest { key: key.into(), value: vec![1; bytes].into(), ..PutRequest::default() })
    };
    let queued = || slow.hub.with(|registry| registry.streams[&slow.id].waiting());

    world.apply((0..100).map(|_| put("slow", 100_000)).collect());
    assert_eq!(queued(), 100);
    let mut received = 0;
    for _ in 0..20 {
        received += slow.next(1).len();
        world.apply(vec![put("other", 4 << 20)]);
        assert_eq!(other.next_with_large(1).0.len(), 1);
        slow.hub.work();
    }
    assert!(queued() < 10, "{} events wait", queued());

    while let [Delivery::Events { events, .. }] = &slow.next(1)[..] {
        received += events.len();
    }
    assert_eq!(received, 100);
}
