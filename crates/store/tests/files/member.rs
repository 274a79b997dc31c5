//! A store on a simulated disk, with the commands and comparisons that the tests share.

use bytes::Bytes;
use prost::Message;
use quorate_proto::etcdserverpb::{
    CompactionRequest, DeleteRangeRequest, LeaseGrantRequest, Member as Peer, PutRequest, RangeRequest,
};
use quorate_proto::mvccpb::KeyValue;
use quorate_proto::quoratepb::command::Operation;
use quorate_proto::quoratepb::{Command, CommandBatch, FeatureLevelSet, RecordsRequest};
use quorate_store::error::{DiskError, Error};
use quorate_store::mvcc::scrub::ScrubProgress;
use quorate_store::storage::persist::{ReceiverInventory, offer};
use quorate_store::storage::revlog::RevLogConfig;
use quorate_store::store::builder::StoreBuilder;
use quorate_store::store::salvage::{Losses, Salvage};
use quorate_store::store::{Bootstrap, Store, StoreConfig};
use quorate_testing::{MemoryDisk, SeededRandom};

pub(crate) const RAISE: Operation = Operation::FeatureLevelSet(FeatureLevelSet { level: 3, timeline: 0 });
pub(crate) const LEASES: [i64; 2] = [7, i64::MAX];

pub(crate) struct Member {
    pub(crate) disk: MemoryDisk,
    pub(crate) store: Store,
    segment_bytes: u32,
}

impl Member {
    pub(crate) fn open(disk: MemoryDisk, segment_bytes: u32) -> Result<Self, DiskError> {
        let config = StoreConfig { revlog: RevLogConfig { segment_bytes, buffer_bytes: 4_096 } };
        let members = (1..=3).map(|id| Peer { id, ..Peer::default() }).collect();
        let store = Store::open(disk.handle(), "store", config, Bootstrap { members, ..Bootstrap::default() })?;
        Ok(Self { disk, store, segment_bytes })
    }

    /// Returns a new store that has applied the log and made a checkpoint.
    pub(crate) fn with(log: &[Operation], segment_bytes: u32) -> Self {
        let mut member = Self::open(MemoryDisk::new(), segment_bytes).unwrap();
        member.follow(log).unwrap();
        member.store.checkpoint().unwrap();
        member
    }

    /// Opens a copy of the files as they are now.
    pub(crate) fn copy(&self) -> Result<Self, DiskError> {
        Self::open(self.disk.fork(), self.segment_bytes)
    }

    /// Makes a new store of what can be read in the files, without a log.
    pub(crate) fn recover(&self) -> (Losses, Vec<KeyValue>) {
        let (salvage, disk) = (Salvage::open(self.disk.handle(), "store").unwrap(), MemoryDisk::new());
        let config = RevLogConfig { segment_bytes: self.segment_bytes, buffer_bytes: 4_096 };
        let mut seed = StoreBuilder::begin(disk.handle(), "store", config).unwrap();
        let replay = salvage.copy(&[], &mut |record| seed.append_record(&record)).unwrap();
        seed.finish(salvage.checkpoint().clone()).unwrap();

        let mut new = Self::open(disk, self.segment_bytes).unwrap();
        (replay.finish(&mut new.store).unwrap(), new.keys_at(0).unwrap())
    }

    /// Applies the entries of the log that the store lacks.
    pub(crate) fn follow(&mut self, log: &[Operation]) -> Result<(), DiskError> {
        let applied = self.store.reader().applied_index() as usize;
        log.iter().skip(applied).try_for_each(|operation| self.apply(operation.clone()))
    }

    /// Applies one more entry.
    pub(crate) fn apply(&mut self, operation: Operation) -> Result<(), DiskError> {
        let batch = CommandBatch { commands: vec![Command { operation: Some(operation), ..Command::default() }] };
        let index = self.store.reader().applied_index() + 1;
        self.store.apply_commands(index, 1, batch.encode_to_vec().into(), &|_| false).map(drop)
    }

    /// Does all background work except compression.
    pub(crate) fn maintain(&mut self) -> Result<(), DiskError> {
        while self.store.maintain(5_000)? {}
        self.store.checkpoint().map(drop)
    }

    pub(crate) fn compress(&mut self) -> Result<(), DiskError> {
        while let Some(task) = self.store.begin_compression(None) {
            self.store.end_compression(task.run())?;
        }
        Ok(())
    }

    /// Installs a snapshot of another store, and takes from its own files what they have of it.
    pub(crate) fn replace_by(&mut self, sender: &Self) {
        let (snapshot, mut known) = (sender.store.snapshot(), ReceiverInventory::default());
        let mut sink = self.store.receive().unwrap();
        sink.send_inventory(&offer(&snapshot.checkpoint), &mut |piece| known.add_chunk(&piece).is_ok());

        let mut source = snapshot.source().unwrap().without(known);
        while let Some(piece) = source.next().unwrap() {
            sink.write(&piece).unwrap();
        }
        self.store.install(sink.finish().unwrap()).unwrap();
    }

    /// Asks one member twice for the corrupt records.
    pub(crate) fn borrow_records(&self, lender: &Self) {
        let reader = self.store.reader();
        for _ in 0..2 {
            reader.repair().examine();
            reader.repair().repair_records(
                lender.store.reader().repair().serve_records(&RecordsRequest { records: reader.repair().wanted() }),
            );
        }
    }

    /// Fetches the corrupt records from another member, and moves them to new files.
    pub(crate) fn repair_from(&mut self, lender: &Self) {
        self.borrow_records(lender);
        self.store.rewrite_damaged_segments();
        self.maintain().unwrap();
    }

    /// Returns whether all records are intact.
    pub(crate) fn scrub(&self) -> bool {
        self.store.reader().health().scrub().step(u64::MAX).is_ok_and(|end| matches!(end, ScrubProgress::Ended(_)))
    }

    pub(crate) fn keys_at(&self, revision: i64) -> Result<Vec<KeyValue>, Error> {
        let all = RangeRequest { key: "\0".into(), range_end: "\0".into(), revision, ..RangeRequest::default() };
        self.store.reader().range(&all)?.items.decode()
    }

    /// Returns the paths of the compressed segments.
    pub(crate) fn compressed(&self) -> Vec<String> {
        let is_compressed =
            |path: &String| path.ends_with(".seg") && self.disk.contents(path).unwrap().starts_with(b"QSEG\x02");
        self.disk.paths().into_iter().filter(is_compressed).collect()
    }

    /// Asserts that both stores give the same answers.
    pub(crate) fn assert_same(&self, other: &Self, what: &str) {
        let (own, others) = (self.store.reader(), other.store.reader());
        let (oldest, newest) = (others.compact_revision().max(1), others.revision());
        for revision in [oldest, oldest.midpoint(newest), newest] {
            assert!(self.keys_at(revision).unwrap() == other.keys_at(revision).unwrap(), "{what}: at {revision}");
        }
        assert_eq!(own.hash_kv(0), others.hash_kv(0), "{what}");
        assert_eq!(LEASES.map(|id| own.leases().keys(id)), LEASES.map(|id| others.leases().keys(id)), "{what}");
    }
}

pub(crate) fn put(key: impl Into<Bytes>, value: impl Into<Bytes>, lease: i64) -> Operation {
    Operation::Put(PutRequest { key: key.into(), value: value.into(), lease, ..PutRequest::default() })
}

pub(crate) fn compact(revision: i64) -> Operation {
    Operation::Compact(CompactionRequest { revision, physical: false })
}

pub(crate) fn noise(random: &mut SeededRandom, bytes: u64) -> Vec<u8> {
    (0..bytes.div_ceil(8)).flat_map(|_| random.next_u64().to_le_bytes()).take(bytes as usize).collect()
}

/// Returns a value that shrinks to about a fifth.
pub(crate) fn text(random: &mut SeededRandom, bytes: u64) -> Vec<u8> {
    let lines = (0..bytes / 30 + 1)
        .flat_map(|_| format!("a line of text with the number {}\n", random.below(900)).into_bytes());
    lines.take(bytes as usize).collect()
}

/// Returns a log that raises the feature level, and then has puts of all kinds of values, deletions and leases.
pub(crate) fn history(seed: u64, changes: usize, value_bytes_max: u64) -> Vec<Operation> {
    let mut random = SeededRandom::new(seed);
    let mut log = vec![RAISE];
    log.extend(LEASES.map(|id| Operation::LeaseGrant(LeaseGrantRequest { id, ttl: 60 })));
    for _ in 0..changes {
        let (key, bytes) = (format!("key/{:03}", random.below(150)), random.below(value_bytes_max));
        log.push(match random.below(10) {
            0 => Operation::DeleteRange(DeleteRangeRequest { key: key.into(), ..DeleteRangeRequest::default() }),
            1 => put(key, noise(&mut random, bytes), 0),
            2 => put(key, text(&mut random, bytes), LEASES[random.below(2) as usize]),
            _ => put(key, text(&mut random, bytes), 0),
        });
    }
    log
}
