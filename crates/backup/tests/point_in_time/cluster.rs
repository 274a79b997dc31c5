//! A cluster of two members with real logs and stores, but without the consensus between them.

use quorate_backup::base;
use quorate_backup::catalog::{StoredSeries, list_all};
use quorate_backup::chunk::ChunkEncoder;
use quorate_backup::health::Health;
use quorate_backup::key::{Key, id_of};
use quorate_backup::memory_storage::{Fault, MemoryStorage};
use quorate_backup::restore::{BackupReader, ReachedPoint, ReadError};
use quorate_backup::restore_plan::Selector;
use quorate_backup::target::Target;
use quorate_backup::upload::{self, SeriesWorker, TickInput};
use quorate_consensus::api::{HardState, Persist};
use quorate_consensus::replay;
use quorate_consensus::wal::{Identity, LogReader, Wal, WalConfig};
use quorate_proto::Message;
use quorate_proto::etcdserverpb::{
    AuthUserAddRequest, CompactionRequest, DeleteRangeRequest, LeaseGrantRequest, Member, PutRequest,
};
use quorate_proto::quoratepb::command::Operation;
use quorate_proto::quoratepb::{
    BackupMark, BackupSeries, Command, CommandBatch, ConfState, FeatureLevelSet, LogEntry, TimeMark, V2Change,
};
use quorate_store::storage::disk::Disk;
use quorate_store::storage::revlog::RevLogConfig;
use quorate_store::store::{Bootstrap, Store, StoreConfig};
use quorate_testing::{MemoryDisk, SeededRandom};
use rand::SeedableRng;
use rand::rngs::StdRng;
use std::collections::BTreeMap;
use std::error::Error;
use std::sync::Arc;

const REVLOG: RevLogConfig = RevLogConfig { segment_bytes: 4 << 10, buffer_bytes: 512 };
const CLUSTER_ID: u64 = 5;

pub(crate) fn key() -> Key {
    Key::of(b"0123456789abcdef0123456789abcdef").expect("long enough")
}

fn bootstrap() -> Bootstrap {
    let members = (1..=2).map(|id| Member { id, name: format!("m{id}"), ..Member::default() }).collect();
    Bootstrap { members, conf_state: ConfState { voters: vec![1, 2], ..ConfState::default() } }
}

pub(crate) struct Machine {
    disk: Arc<dyn Disk>,
    wal: Wal,
    pub(crate) store: Store,
    pub(crate) member: upload::LocalMember,
    /// `None` until its process has seen the series.
    pub(crate) worker: Option<SeriesWorker>,
    /// Where it finds the series' destination.
    pub(crate) storage: MemoryStorage,
}

impl Machine {
    fn new(id: u64, seed: u64, key: Option<Key>, storage: MemoryStorage) -> Self {
        let disk: Arc<dyn Disk> = Arc::new(MemoryDisk::seeded(seed));
        let config = WalConfig { segment_bytes: 8 << 10, sync: true, keeps_spares: true, mark_seed: seed };
        let identity = Identity { cluster_id: CLUSTER_ID, member_id: id };
        let (wal, _) = Wal::open(disk.clone(), "wal", config, identity).expect("a new log");
        let store =
            Store::open(disk.clone(), "store", StoreConfig { revlog: REVLOG }, bootstrap()).expect("a new store");
        let member = upload::LocalMember {
            id,
            name: format!("m{id}"),
            cluster_id: CLUSTER_ID,
            cluster_token_hash: 0,
            location_hash: id,
            key,
        };
        Self { disk, wal, store, member, worker: None, storage }
    }

    fn take(&mut self, entry: &LogEntry) {
        let hard_state = HardState { term: entry.term, vote: 1, commit: entry.index - 1 };
        let persist = Persist { hard_state: Some(hard_state), entries: vec![entry.clone()], ..Persist::default() };
        self.wal.append(&[persist]).expect("the disk works");
        replay::apply(&mut self.store, entry.clone()).expect("the disk works");
    }

    /// The log goes as soon as the backup has it, and earlier where there is no room.
    pub(crate) fn truncate_log(&mut self, held_bytes_max: u64) {
        let view = self.store.reader().backup();
        let from = view.running().map_or(u64::MAX, |(_, mark)| mark.index + 1);
        self.wal.hold(from, held_bytes_max).expect("the disk works");
        self.wal.truncate(view.applied.index.saturating_sub(3)).expect("the disk works");
        while self.store.maintain(1 << 20).expect("the disk works") {}
    }
}

/// The members' state at one restore point.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct StoreState {
    pub(crate) unix_s: i64,
    pub(crate) revision: i64,
    /// Of keys, v2 keys, users and leases.
    pub(crate) digest: u64,
    /// Of all keys and their history, and what that is compacted to.
    pub(crate) keys: (u32, i64),
}

impl StoreState {
    fn of(store: &Store, unix_s: i64) -> Self {
        let stats = store.reader().stats();
        let hash = store.reader().hash_kv(0).expect("all can be read");
        Self { unix_s, revision: stats.revision, digest: stats.digest, keys: (hash.hash, hash.compact_revision) }
    }
}

pub(crate) struct TestCluster {
    pub(crate) machines: Vec<Machine>,
    pub(crate) storage: MemoryStorage,
    pub(crate) series: BackupSeries,
    pub(crate) entries: Vec<LogEntry>,
    /// By index.
    pub(crate) history: BTreeMap<u64, StoreState>,
    pub(crate) unix_s: i64,
    /// How far the members' clocks are ahead of `unix_s`.
    pub(crate) ahead_s: i64,
    /// Whether the uploader removes what has expired.
    pub(crate) prunes: bool,
    /// Since when the members may lack changes.
    pub(crate) stale_since_s: Option<i64>,
    leases: i64,
}

impl TestCluster {
    pub(crate) fn new(seed: u64, encrypted: bool) -> Self {
        let key = encrypted.then(key);
        let series = BackupSeries {
            series_id: seed + 1,
            unix_s: 1_000,
            encrypted,
            key_id: id_of(key.as_ref()),
            ..BackupSeries::default()
        };
        let mut cluster = Self::empty(seed, series.clone(), MemoryStorage::default());
        cluster.commit(vec![
            Operation::FeatureLevelSet(FeatureLevelSet { level: 4, timeline: 1 }),
            Operation::BackupSeries(Box::new(series)),
        ]);
        cluster
    }

    fn empty(seed: u64, series: BackupSeries, storage: MemoryStorage) -> Self {
        let machines =
            (1..=2).map(|id| Machine::new(id, seed * 2 + id, series.encrypted.then(key), storage.clone())).collect();
        Self {
            machines,
            storage,
            series,
            entries: Vec::new(),
            history: BTreeMap::new(),
            unix_s: 1_000,
            ahead_s: 0,
            prunes: false,
            stale_since_s: None,
            leases: 0,
        }
    }

    /// A second cluster on copies of the data directories.
    pub(crate) fn cloned(&self) -> Self {
        let mut clone = Self {
            unix_s: self.unix_s,
            leases: self.leases,
            ..Self::empty(99, self.series.clone(), self.storage.clone())
        };
        self.entries.iter().for_each(|entry| clone.take(entry.clone()));
        clone
    }

    pub(crate) fn commit(&mut self, operations: Vec<Operation>) {
        let commands =
            operations.into_iter().map(|operation| Command { operation: Some(operation), ..Command::default() });
        let data = CommandBatch { commands: commands.collect() }.encode_to_vec().into();
        let index = self.entries.len() as u64 + 1;
        self.take(LogEntry { term: 1 + index / 50, index, data, ..LogEntry::default() });
    }

    fn take(&mut self, entry: LogEntry) {
        self.machines.iter_mut().for_each(|machine| machine.take(&entry));
        let digest = self.machines[0].store.reader().stats().digest;
        assert_eq!(digest, self.machines[1].store.reader().stats().digest);

        let unchanged = self.history.values().last().filter(|last| last.digest == digest).cloned();
        let known = unchanged.unwrap_or_else(|| StoreState::of(&self.machines[0].store, 0));
        self.history.insert(entry.index, StoreState { unix_s: self.unix_s, ..known });
        self.entries.push(entry);
    }

    pub(crate) fn newest(&self) -> &StoreState {
        self.history.values().last().expect("the order is an entry")
    }

    pub(crate) fn commit_time_mark(&mut self) {
        self.commit(vec![Operation::TimeMark(TimeMark { unix_s: self.unix_s + self.ahead_s, ..TimeMark::default() })]);
    }

    pub(crate) fn change(&mut self, random: &mut SeededRandom) {
        let operations = (0..1 + random.below(4)).map(|_| {
            let key: bytes::Bytes = format!("key-{:03}", random.below(12)).into();
            match random.below(12) {
                0 => Operation::DeleteRange(DeleteRangeRequest { key, ..Default::default() }),
                1 => {
                    self.leases += 1;
                    Operation::LeaseGrant(LeaseGrantRequest { id: self.leases, ttl: 60 })
                }
                2 => Operation::V2Change(Box::new(V2Change {
                    path: format!("/1/node-{}", random.below(5)).into(),
                    value: "v2".into(),
                    ..V2Change::default()
                })),
                3 => Operation::AuthUserAdd(AuthUserAddRequest {
                    name: format!("user-{}", random.below(50)),
                    hashed_password: "hash".to_owned(),
                    ..Default::default()
                }),
                4 => Operation::Compact(CompactionRequest {
                    revision: self.history.values().last().map_or(1, |known| known.revision - 3),
                    physical: false,
                }),
                _ => {
                    let lease = if random.one_in(4) { self.leases } else { 0 };
                    let value = vec![b'v'; random.below(400) as usize].into();
                    Operation::Put(PutRequest { key, value, lease, ..Default::default() })
                }
            }
        });
        let operations = operations.collect();
        self.commit(operations);
    }

    /// One tick of each member, while the object store fails now and then and proposals get lost.
    pub(crate) fn tick_with_faults(&mut self, random: &mut SeededRandom, is_down: bool) {
        for member in 0..self.machines.len() {
            self.storage.fail(match random.below(8) {
                _ if is_down => Fault::Refused,
                0 => Fault::Refused,
                1 => Fault::AnswerLost,
                _ => Fault::None,
            });
            if let Some(operation) = self.tick(member, random).filter(|_| !random.one_in(8)) {
                self.commit(vec![operation]);
            }
        }
        self.storage.fail(Fault::None);
    }

    /// Lets time pass without new faults.
    pub(crate) fn advance(&mut self, seconds: i64, random: &mut SeededRandom) {
        for _ in 0..seconds {
            self.unix_s += 1;
            for member in 0..self.machines.len() {
                if let Some(operation) = self.tick(member, random) {
                    self.commit(vec![operation]);
                }
            }
        }
    }

    /// One tick of a member, with the pruning and the base that are due.
    fn tick(&mut self, number: usize, random: &mut SeededRandom) -> Option<Operation> {
        let input = TickInput {
            now_ms: self.unix_s as u64 * 1_000,
            unix_s: self.unix_s + self.ahead_s,
            stale_since_s: self.stale_since_s,
            rank: number as u64,
            ..TickInput::default()
        };
        let Machine { disk, store, member, worker, storage, .. } = &mut self.machines[number];
        let seed = random.below(u64::MAX);
        let worker = worker.get_or_insert_with(|| {
            SeriesWorker::new(
                member.clone(),
                self.series.clone(),
                LogReader::new(disk.clone(), "wal"),
                StdRng::seed_from_u64(seed),
            )
        });

        let proposal = worker.tick(input, &store.reader().backup(), storage).proposal;
        if let Some(pruning) = worker.begin_pruning(input).filter(|_| self.prunes) {
            worker.record_pruning(pruning.execute(storage));
        }
        if worker.wants_base(input) {
            let encoder = &mut ChunkEncoder { key: member.key.clone(), random: StdRng::seed_from_u64(seed) };
            let written = base::write(storage, &self.series, CLUSTER_ID, &store.point_in_time(), self.unix_s, encoder);
            worker.record_base(input, written.map(drop).map_err(Into::into));
        }
        proposal
    }

    /// Adds a copy of the store, as the uploader does when the log has grown.
    pub(crate) fn copy(&self) {
        let encoder = &mut ChunkEncoder { key: self.series.encrypted.then(key), random: StdRng::seed_from_u64(0) };
        base::write(
            &self.storage,
            &self.series,
            CLUSTER_ID,
            &self.machines[0].store.point_in_time(),
            self.unix_s,
            encoder,
        )
        .expect("it is written");
    }

    pub(crate) fn mark(&self) -> BackupMark {
        self.machines[0].store.reader().backup().state.mark.expect("there is an order")
    }

    /// What `ctl backup status` would say.
    pub(crate) fn health(&self) -> Health {
        Health::of(&self.machines[0].store.reader().backup(), self.unix_s, |id| Some(format!("m{id}")))
    }

    pub(crate) fn stored_series(&self) -> StoredSeries {
        list_all(&self.storage).expect("it lists").pop().expect("there is an order")
    }

    /// Restores as the command does: without the objects that turn out to be damaged.
    pub(crate) fn restore_store(&self, target: Target) -> Result<(Store, ReachedPoint), Box<dyn Error>> {
        let (all_series, mut selector) =
            (list_all(&self.storage).expect("it lists"), Selector::new(target, self.unix_s));
        loop {
            let plan = selector.plan(&all_series)?;
            let source = BackupReader::new(&self.storage, self.series.encrypted.then(key), &plan);
            match source.restore(Arc::new(MemoryDisk::new()), "store", StoreConfig { revlog: REVLOG }, &mut |_| {}) {
                Ok(restored) => return Ok(restored),
                Err(error) => match source.faulty_object(&error).filter(|_| !matches!(error, ReadError::Differs(_))) {
                    Some(name) => drop(selector.excluded.insert(name)),
                    None => return Err(error.into()),
                },
            }
        }
    }

    pub(crate) fn restore(&self, target: Target) -> Result<StoreState, Box<dyn Error>> {
        let (store, reached) = self.restore_store(target)?;
        let stats = store.reader().stats();
        assert_eq!((reached.index, reached.revision), (stats.applied_index, stats.revision));
        Ok(StoreState::of(&store, self.history[&reached.index].unix_s))
    }

    /// Checks that a restore of the end gives what the members have.
    #[track_caller]
    pub(crate) fn assert_restored(&self, case: &str) {
        let end = self.restore(Target::End).unwrap_or_else(|error| panic!("{case}: {error}"));
        assert_eq!(StoreState { unix_s: 0, ..end }, StoreState { unix_s: 0, ..self.newest().clone() }, "{case}");
    }
}
