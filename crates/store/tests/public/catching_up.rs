//! Catching up costs what is missing, on a store that has been compacted and still takes writes. Costs are counted in
//! work, bytes and steps. Random cases print their seed.

use bytes::Bytes;
use prost::Message;
use quorate_proto::etcdserverpb::{CompactionRequest, DeleteRangeRequest, PutRequest, RangeRequest};
use quorate_proto::quoratepb::command::Operation;
use quorate_proto::quoratepb::{Command, CommandBatch};
use quorate_store::error::Error;
use quorate_store::kv::range::KeyRange;
use quorate_store::reader::StoreReader;
use quorate_store::storage::revlog::RevLogConfig;
use quorate_store::store::{Bootstrap, Store, StoreConfig};
use quorate_testing::{MemoryDisk, SeededRandom};
use std::collections::{BTreeMap, BTreeSet};

struct Member {
    disk: MemoryDisk,
    store: Store,
    reader: StoreReader,
}

impl Member {
    /// Returns a member whose store has been compacted.
    fn new(segment_bytes: u32) -> Self {
        let (disk, revlog) = (MemoryDisk::new(), RevLogConfig { segment_bytes, buffer_bytes: 4 << 10 });
        let store = Store::open(disk.handle(), "store", StoreConfig { revlog }, Bootstrap::default()).unwrap();
        let reader = store.reader();

        let mut member = Self { disk, store, reader };
        member.apply((0..200).map(|number| put(format!("old/{}", number % 10), 100)));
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
