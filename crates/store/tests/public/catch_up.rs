//! Catching up costs what is missing, on a store that has been compacted and still takes writes. Costs are counted in
//! work, bytes and steps. Random cases print their seed.

use bytes::Bytes;
use prost::Message;
use quorate_proto::etcdserverpb::{CompactionRequest, DeleteRangeRequest, PutRequest, RangeRequest};
use quorate_proto::mvccpb::Event;
use quorate_proto::quoratepb::command::Operation;
use quorate_proto::quoratepb::{Command, CommandBatch};
use quorate_store::error::Error;
use quorate_store::kv::range::KeyRange;
use quorate_store::reader::StoreReader;
use quorate_store::storage::revlog::RevLogConfig;
use quorate_store::store::{Bootstrap, Store, StoreConfig};
use quorate_store::watch::{Delivery, HistoryReader, StreamLimits, WatchSpec, WatchStream};
use quorate_testing::{MemoryDisk, SeededRandom};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

/// The server's limits for a stream, and the bytes that it takes at a time.
const LIMITS: StreamLimits = StreamLimits { queue_bytes_max: 1 << 20, watchers_max: 200_000 };
const CHUNK_BYTES: usize = 64 << 10;

struct Member {
    disk: MemoryDisk,
    store: Store,
    reader: StoreReader,
    history: HistoryReader,
}

impl Member {
    /// Returns a member whose store has been compacted. It has so many keys that a watcher of all of them scans the log.
    fn new(segment_bytes: u32) -> Self {
        let (disk, revlog) = (MemoryDisk::new(), RevLogConfig { segment_bytes, buffer_bytes: 4 << 10 });
        let store = Store::open(disk.handle(), "store", StoreConfig { revlog }, Bootstrap::default()).unwrap();
        let reader = store.reader();
        let history = reader.watch_hub().keep(Arc::new(|| ()));

        let mut member = Self { disk, store, reader, history };
        member.apply((0..600).map(|number| put(format!("old/{}", number % 300), 30)));
        member.apply([compact(member.reader.revision())]);
        member.maintain();
        member
    }

    fn apply(&mut self, operations: impl IntoIterator<Item = Operation>) {
        let command = |operation| Command { operation: Some(operation), ..Command::default() };
        let batch = CommandBatch { commands: operations.into_iter().map(command).collect() };
        let index = self.reader.applied_index() + 1;
        self.store.apply_commands(index, 1, batch.encode_to_vec().into(), &|_| false).unwrap();
    }

    fn maintain(&mut self) {
        while self.store.maintain(1 << 20).unwrap() {}
    }

    /// Reads history until no watcher can take more. Returns the number of steps.
    fn read_history(&self) -> usize {
        std::iter::from_fn(|| self.history.work().then_some(())).count()
    }
}

fn put(key: impl Into<Bytes>, value_bytes: usize) -> Operation {
    Operation::Put(PutRequest { key: key.into(), value: vec![b'v'; value_bytes].into(), ..PutRequest::default() })
}

fn delete(key: Bytes, range_end: Bytes) -> Operation {
    Operation::DeleteRange(DeleteRangeRequest { key, range_end, prev_kv: false })
}

fn compact(revision: i64) -> Operation {
    Operation::Compact(CompactionRequest { revision, physical: false })
}

fn pod(number: u64) -> Bytes {
    format!("pods/{number:06}").into()
}

fn page(key: Bytes, revision: i64, limit: i64) -> RangeRequest {
    RangeRequest { key, range_end: "pods0".into(), revision, limit, keys_only: true, ..RangeRequest::default() }
}

#[test]
fn a_later_page_costs_its_own_keys_whatever_was_written_since() {
    const PODS: u64 = 20_000;
    let mut member = Member::new(1 << 20);
    member.apply((0..PODS).map(|number| put(pod(2 * number), 1)));

    // A client that spreads its calls over three members asks each of them for every third page.
    for stride in [1, 3] {
        let first = member.reader.range(&page(pod(0), 0, 100)).unwrap();
        let mut random = SeededRandom::new(stride);
        for passed in (0..PODS).step_by(100 * stride as usize).skip(1) {
            let new = pod(2 * random.below(PODS) + 1);
            member.apply([put(pod(2 * random.below(PODS)), 1), put(new.clone(), 1), delete(new, Bytes::new())]);

            let later = member.reader.range(&page(pod(2 * passed), first.revision, 100)).unwrap();
            assert_eq!(later.count as u64, PODS - passed);
            assert!(
                later.work < (stride + 2) * first.work,
                "{} after {passed} keys, {} at first",
                later.work,
                first.work
            );
        }
    }
}

#[test]
fn pages_have_the_keys_and_counts_of_a_plain_model() {
    const PODS: u64 = 1_500;
    for seed in 0..6 {
        println!("seed {seed}");
        let mut random = SeededRandom::new(seed);
        let mut member = Member::new(64 << 10);
        member.apply((0..PODS).map(|number| put(pod(number), 1)));
        let mut present: BTreeSet<Bytes> = (0..PODS).map(pod).collect();
        let mut model = BTreeMap::from([(member.reader.revision(), present.clone())]);

        for _ in 0..600 {
            let (number, newest) = (random.below(PODS), member.reader.revision());
            let back = random.below(model.len().min(8) as u64) as usize;
            let (&revision, keys) = model.iter().nth_back(back).unwrap();
            match random.below(30) {
                0..3 => {
                    member.apply([put(pod(number), 1)]);
                    present.insert(pod(number));
                }
                3 | 4 => {
                    let gone = pod(number)..pod(number + random.below(20));
                    present.retain(|key| !gone.contains(key));
                    member.apply([delete(gone.start, gone.end)]);
                }
                5 => member.apply([compact(revision - random.below(4) as i64)]),
                6 => drop(member.store.maintain(1 << 16).unwrap()),
                _ => {
                    let range_end = ["pods0".into(), "\0".into(), pod(PODS - 200)][random.below(3) as usize].clone();
                    let asked = if revision == newest && random.one_in(2) { 0 } else { revision };
                    let (limit, count_only) = (1 + random.below(40) as usize, random.one_in(5));
                    let request = RangeRequest { range_end, count_only, ..page(pod(number), asked, limit as i64) };
                    let reply = member.reader.range(&request);
                    if revision < member.reader.compact_revision() {
                        assert_eq!(reply.unwrap_err(), Error::Compacted);
                        continue;
                    }

                    let (reply, range) = (reply.unwrap(), KeyRange::new(request.key, request.range_end));
                    let wanted: Vec<Bytes> = keys.iter().filter(|key| range.contains(key)).cloned().collect();
                    assert_eq!(reply.count as usize, wanted.len(), "{range:?} at {revision}");
                    assert_eq!(reply.more, !count_only && wanted.len() > limit);
                    let got: Vec<Bytes> = reply.items.decode().unwrap().into_iter().map(|kv| kv.key).collect();
                    assert_eq!(got, wanted[..if count_only { 0 } else { limit.min(wanted.len()) }]);
                }
            }
            model.entry(member.reader.revision()).or_insert_with(|| present.clone());
        }
    }
}

/// A client that, like the server, takes from its stream only after it was woken.
struct Client {
    stream: WatchStream,
    is_woken: Arc<AtomicBool>,
    /// The revisions that each watcher has got.
    got: BTreeMap<i64, Vec<i64>>,
}

impl Client {
    fn new(member: &Member) -> Self {
        let is_woken = Arc::new(AtomicBool::new(false));
        let flag = is_woken.clone();
        let stream = member.reader.watch_hub().open_stream(LIMITS, Arc::new(move || flag.store(true, Relaxed)));
        Self { stream, is_woken, got: BTreeMap::new() }
    }

    fn watch(&self, range: KeyRange, start_revision: i64) -> i64 {
        let (no_put, no_delete, prev_kv, progress_notify) = (false, false, false, false);
        let spec = WatchSpec { watch_id: 0, range, start_revision, no_put, no_delete, prev_kv, progress_notify };
        self.stream.create(spec).unwrap().0
    }

    /// Takes one chunk. Returns false if the stream was not woken.
    fn take(&mut self) -> bool {
        if !self.is_woken.swap(false, Relaxed) {
            return false;
        }
        for delivery in self.stream.next(CHUNK_BYTES) {
            let Delivery::Events { watch_id, events, .. } = delivery else { panic!("{delivery:?}") };
            let revision = |event| Event::decode(event).unwrap().kv.unwrap().mod_revision;
            self.got.entry(watch_id).or_default().extend(events.into_iter().map(revision));
        }
        true
    }
}

/// Lets the clients take all their events. Returns the steps of the history reader.
fn serve(member: &Member, clients: &mut [Client]) -> usize {
    let mut steps = member.read_history();
    while clients.iter_mut().map(Client::take).filter(|&was_woken| was_woken).count() > 0 {
        steps += member.read_history();
    }
    steps
}

fn one_key(key: &'static str) -> KeyRange {
    KeyRange::new(key.into(), Bytes::new())
}

#[test]
fn a_watcher_that_catches_up_reads_the_history_once() {
    for (revisions, value_bytes) in [(8_000, 500), (1_000, 500), (20_000, 10), (200, 20_000)] {
        for range in [KeyRange::all(), one_key("key")] {
            let mut member = Member::new(2 << 20);
            let (first, stored_before) = (member.reader.revision() + 1, member.reader.stats().live_bytes);
            member.apply((0..revisions).map(|_| put("key", value_bytes)));

            let (mut client, read_before) = (Client::new(&member), member.disk.bytes_read());
            client.watch(range.clone(), first);
            while member.reader.watch_hub().slow_watchers() > 0 {
                member.apply([put("key", value_bytes)]);
                member.read_history();
                client.take();
            }
            while client.take() {}

            assert_eq!(client.got[&0], Vec::from_iter(first..=member.reader.revision()));
            let read = member.disk.bytes_read() - read_before;
            let stored = member.reader.stats().live_bytes - stored_before;
            assert!(2 * read < 3 * stored, "{read} bytes of {stored}, values of {value_bytes}, {range:?}");
        }
    }
}

#[test]
fn watchers_at_different_places_read_no_more_than_each_misses() {
    let mut member = Member::new(4 << 20);
    let first = member.reader.revision() + 1;
    member.apply((0..1_600).map(|number| put(pod(number), 10_000)));

    let mut clients = Vec::from_iter((0..8).map(|_| Client::new(&member)));
    for (client, skipped) in clients.iter().zip((0..).step_by(200)) {
        client.watch(KeyRange::all(), first + skipped);
    }
    let read_before = member.disk.bytes_read();
    serve(&member, &mut clients);

    let events: usize = clients.iter().map(|client| client.got[&0].len()).sum();
    assert_eq!(events, 200 * (1..=8).sum::<usize>());
    let read = member.disk.bytes_read() - read_before;
    assert!(read < events as u64 * 12_000, "{read} bytes for {events} events");
}

#[test]
fn watchers_that_come_one_after_the_other_share_a_large_event() {
    let mut member = Member::new(1 << 20);
    let first = member.reader.revision() + 1;
    member.apply([put("large", 200_000)]);

    let stalled = Vec::from_iter((0..10).map(|_| {
        let client = Client::new(&member);
        client.watch(one_key("large"), first);
        member.read_history();
        client.stream.next_with_large(CHUNK_BYTES).0
    }));
    let held: usize = stalled.iter().flatten().map(|events| events.memory_use().bytes()).sum();
    assert!((200_000..250_000).contains(&held), "{held} bytes");
}

#[test]
fn history_is_not_kept_when_no_watcher_waits_for_it() {
    let mut member = Member::new(1 << 20);
    let first = member.reader.revision() + 1;
    member.apply((0..500).map(|_| put("key", 1_000)));

    for _ in 0..2 {
        let (client, read_before) = (Client::new(&member), member.disk.bytes_read());
        let watch_id = client.watch(KeyRange::all(), first);
        member.read_history();
        assert!(member.disk.bytes_read() - read_before > 400_000);
        assert!(client.stream.cancel(watch_id));
        member.read_history();
    }
}

#[test]
fn a_burst_counts_each_event_once_for_all_watchers_of_a_stream() {
    const WATCHERS: usize = 500;
    for range in [KeyRange::of_prefix(b"k"), one_key("key")] {
        let mut member = Member::new(1 << 20);
        let first = member.reader.revision() + 1;
        let mut clients = [Client::new(&member), Client::new(&member)];
        for client in &clients {
            for _ in 0..WATCHERS {
                client.watch(range.clone(), 0);
            }
        }

        member.apply((0..40).map(|_| put("key", 1_000)));
        assert_eq!(member.reader.watch_hub().slow_watchers(), 0, "{range:?}");

        // A longer burst overflows the queues. Each step through the history then serves many events.
        member.apply((0..110).map(|_| put("key", 1_000)));
        assert!(member.reader.watch_hub().slow_watchers() > 0);
        let steps = serve(&member, &mut clients);
        assert!(steps < 100, "{steps} steps, {range:?}");

        let wanted = Vec::from_iter(first..first + 150);
        for client in &clients {
            assert_eq!(client.got.values().filter(|got| **got == wanted).count(), WATCHERS);
        }
    }
}

#[test]
fn watchers_that_waited_for_room_resume_although_they_missed_nothing() {
    let mut member = Member::new(1 << 20);
    let first = member.reader.revision() + 1;
    member.apply([put("large", 200_000)]);

    let mut clients = [Client::new(&member)];
    clients[0].watch(one_key("large"), first);
    member.read_history();
    for _ in 0..2_000 {
        clients[0].watch(one_key("quiet"), first);
    }
    let last = clients[0].watch(one_key("late"), first);
    serve(&member, &mut clients);

    member.apply([put("late", 1)]);
    serve(&member, &mut clients);
    assert_eq!(clients[0].got.get(&last), Some(&vec![first + 1]));
}

/// A snapshot need not write a segment that its receiver has as a whole.
#[test]
fn members_that_compact_at_different_moments_soon_have_equal_segments_again() {
    const SEGMENT_BYTES: u32 = 128 << 10;
    let (mut own_bytes, seeds) = (0, 8);
    for seed in 0..seeds {
        let [early, late] = [0, 1 + 4 * seed].map(|delay| {
            let (mut member, mut random) = (Member::new(SEGMENT_BYTES), SeededRandom::new(seed));
            member.apply((0..100 + random.below(100)).map(|_| put("hot", 1_400)));
            member.apply([compact(member.reader.revision())]);
            for number in 0..3_000 {
                if number == delay {
                    member.maintain();
                }
                member.apply([put(pod(number), random.below(2_800) as usize)]);
            }
            member.store.checkpoint().unwrap();

            // The header of a file holds its id, which may differ.
            let segments = member.disk.paths().into_iter().filter(|path| path.ends_with(".seg"));
            BTreeSet::from_iter(segments.map(|path| member.disk.contents(&path).unwrap().split_off(32)))
        });
        assert!(early.iter().all(|segment| segment.len() < SEGMENT_BYTES as usize * 5 / 4));
        assert!(early.len() < 56, "{} segments for the bytes of 34", early.len());
        own_bytes += early.difference(&late).map(Vec::len).sum::<usize>();
    }
    assert!(own_bytes < seeds as usize * 4 * SEGMENT_BYTES as usize, "{own_bytes} bytes differ");
}
