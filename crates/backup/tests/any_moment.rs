//! Two members upload one log to a depot that fails, take over from each other, and lose parts of the log. Every moment that the
//! objects promise is restored, and compared with what the members' store was then.

use quorate_backup::base;
use quorate_backup::catalog::{Target, plan, runs};
use quorate_backup::depot::Depot;
use quorate_backup::key::Key;
use quorate_backup::memory_depot::{Fault, MemoryDepot};
use quorate_backup::names::{BaseName, Name, folder};
use quorate_backup::piece::Press;
use quorate_backup::restore::{Reached, Source};
use quorate_backup::ship::{Now, Shipper, Turn};
use quorate_node::api::{HardState, Persist};
use quorate_node::replay;
use quorate_node::wal::{Identity, LogReader, Wal, WalConfig};
use quorate_proto::Message;
use quorate_proto::etcdserverpb::{
    AuthUserAddRequest, CompactionRequest, DeleteRangeRequest, LeaseGrantRequest, Member, PutRequest,
};
use quorate_proto::quoratepb::command::Operation;
use quorate_proto::quoratepb::{BackupOrder, Command, CommandBatch, ConfState, LogEntry, TimeMark, V2Change};
use quorate_store::disk::Disk;
use quorate_store::revlog::RevLogConfig;
use quorate_store::store::{Bootstrap, Store, StoreConfig};
use quorate_testing::{MemoryDisk, SeededRandom};
use rand::SeedableRng;
use rand::rngs::StdRng;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

const REVLOG: RevLogConfig = RevLogConfig { segment_bytes: 4 << 10, buffer_bytes: 512 };
const SECRET: &[u8] = b"0123456789abcdef0123456789abcdef";

fn bootstrap() -> Bootstrap {
    let members = (1..=2).map(|id| Member { id, name: format!("m{id}"), ..Member::default() }).collect();
    Bootstrap { members, conf_state: ConfState { voters: vec![1, 2], ..ConfState::default() } }
}

/// A member: its log and its store, without the consensus between.
struct Machine {
    wal: Wal,
    store: Store,
    shipper: Shipper,
}

impl Machine {
    fn new(id: u64, seed: u64, key: Option<Key>) -> Self {
        let shared: Arc<dyn Disk> = Arc::new(MemoryDisk::seeded(seed));
        let config = WalConfig { segment_bytes: 8 << 10, sync: true, keeps_spares: true, mark_seed: seed };
        let identity = Identity { cluster_id: 5, member_id: id };
        let (wal, _) = Wal::open(shared.clone(), "wal", config, identity).expect("a new log");
        let store =
            Store::open(shared.clone(), "store", StoreConfig { revlog: REVLOG }, bootstrap()).expect("a new store");
        let shipper = Shipper::new(id, LogReader::new(shared, "wal"), key, StdRng::seed_from_u64(seed));
        Self { wal, store, shipper }
    }

    fn take(&mut self, entry: &LogEntry) {
        let hard_state = HardState { term: entry.term, vote: 1, commit: entry.index - 1 };
        let persist = Persist { hard_state: Some(hard_state), entries: vec![entry.clone()], ..Persist::default() };
        self.wal.append(&[persist]).expect("the disk works");
        replay::apply(&mut self.store, entry.clone()).expect("the disk works");
    }

    /// The log goes as soon as the backup has it, and earlier where there is no room.
    fn tidy(&mut self, held_bytes_max: u64) {
        let view = self.store.reader().backup();
        let from = view.running().map_or(u64::MAX, |(_, mark)| mark.index + 1);
        self.wal.hold(from, held_bytes_max).expect("the disk works");
        self.wal.truncate(view.applied_index.saturating_sub(3)).expect("the disk works");
        while self.store.maintain(1 << 20).expect("the disk works") {}
    }
}

/// What the members had at one moment.
#[derive(Clone, Debug, PartialEq)]
struct Known {
    unix_s: i64,
    revision: i64,
    digest: u64,
    /// Of all keys and their history, and what that is compacted to.
    keys: (u32, i64),
}

impl Known {
    fn of(store: &Store, unix_s: i64) -> Self {
        let stats = store.reader().stats();
        let hash = store.reader().hash_kv(0).expect("all can be read");
        Self { unix_s, revision: stats.revision, digest: stats.digest, keys: (hash.hash, hash.compact_revision) }
    }
}

struct Scene {
    machines: Vec<Machine>,
    depot: MemoryDepot,
    order: BackupOrder,
    /// By index.
    history: BTreeMap<u64, Known>,
    unix_s: i64,
    /// How far the members' clocks are ahead of `unix_s`.
    ahead_s: i64,
    leases: i64,
}

impl Scene {
    fn new(seed: u64, encrypted: bool) -> Self {
        let key = || encrypted.then(|| Key::of(SECRET).expect("long enough"));
        let order = BackupOrder { run: seed + 1, unix_s: 1_000, encrypted, ..BackupOrder::default() };
        let mut scene = Self {
            machines: (1..=2).map(|id| Machine::new(id, seed * 2 + id, key())).collect(),
            depot: MemoryDepot::default(),
            order: order.clone(),
            history: BTreeMap::new(),
            unix_s: 1_000,
            ahead_s: 0,
            leases: 0,
        };
        scene.commit(vec![Operation::BackupOrder(Box::new(order))]);
        scene
    }

    fn commit(&mut self, operations: Vec<Operation>) {
        let commands =
            operations.into_iter().map(|operation| Command { operation: Some(operation), ..Command::default() });
        let data = CommandBatch { commands: commands.collect() }.encode_to_vec().into();
        let index = self.machines[0].store.reader().applied_index() + 1;
        let entry = LogEntry { term: 1 + index / 50, index, data, ..LogEntry::default() };
        self.machines.iter_mut().for_each(|machine| machine.take(&entry));
        let stats = self.machines[0].store.reader().stats();
        assert_eq!(stats.digest, self.machines[1].store.reader().stats().digest);
        self.history.insert(index, Known::of(&self.machines[0].store, self.unix_s));
    }

    fn change(&mut self, random: &mut SeededRandom) {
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

    /// The members' turns; whoever wants to copy its store does.
    fn ship(&mut self, random: &mut SeededRandom, is_down: bool) {
        for member in 0..self.machines.len() {
            self.depot.fail(match random.below(6) {
                _ if is_down => Fault::Refused,
                0 => Fault::Refused,
                1 => Fault::AnswerLost,
                _ => Fault::None,
            });
            let unix_s = self.unix_s + self.ahead_s;
            let now = Now { ms: self.unix_s as u64 * 1_000, unix_s, rank: member as u64, ..Now::default() };
            let Machine { store, shipper, .. } = &mut self.machines[member];
            let view = store.reader().backup();
            let Turn { mark, .. } = shipper.turn(now, &view, &self.depot).expect("the disk works");
            if shipper.wants_base() {
                let moment = store.moment();
                let index = moment.checkpoint().applied_index;
                let name = BaseName { index, revision: moment.checkpoint().revision, unix_s: self.unix_s };
                let upload = self.depot.begin(&Name::Base(name).path(&folder(&self.order))).expect("it begins");
                let key = self.order.encrypted.then(|| Key::of(SECRET).expect("long enough"));
                let press = &mut Press { key, random: StdRng::seed_from_u64(index) };
                if let Ok(bytes) = base::write(&moment, self.order.run, self.unix_s, press, upload) {
                    shipper.copied(self.order.run, index, bytes);
                }
            }
            if let Some(mark) = mark
                && !random.one_in(5)
            {
                self.commit(vec![Operation::BackupMark(Box::new(mark))]);
            }
        }
        self.depot.fail(Fault::None);
    }

    fn source(&self, target: Target) -> Result<Source<'_>, String> {
        let plan = plan(&self.depot.list("").expect("it lists"), "", target)?;
        let key = self.order.encrypted.then(|| Key::of(SECRET).expect("long enough"));
        Ok(Source::new(&self.depot, key, plan))
    }

    fn fill(&self, source: &Source<'_>) -> Result<(Store, Reached), String> {
        let disk = Arc::new(MemoryDisk::new());
        let restored = source.restore(disk, "store", StoreConfig { revlog: REVLOG }, &mut |_| {});
        restored.map_err(|error| error.to_string())
    }

    fn restore(&self, target: Target) -> Result<Known, String> {
        let (store, reached) = self.fill(&self.source(target)?)?;
        let stats = store.reader().stats();
        assert_eq!((reached.index, reached.revision), (stats.applied_index, stats.revision));
        let unix_s = self.history[&reached.index].unix_s;
        Ok(Known::of(&store, unix_s))
    }
}

#[test]
fn every_promised_moment_is_given_back_as_it_was() {
    let (mut restored, mut gaps, mut takeovers) = (0, 0, 0);
    for seed in 0..40 {
        let random = &mut SeededRandom::new(seed);
        let mut scene = Scene::new(seed, seed % 3 == 0);
        let held_bytes_max = if seed % 2 == 0 { 8 << 10 } else { 1 << 30 };
        for turn in 0..60 {
            scene.unix_s += random.below(12) as i64;
            (0..random.below(6)).for_each(|_| scene.change(random));
            let unix_s = scene.unix_s;
            scene.commit(vec![Operation::TimeMark(TimeMark { unix_s, revision: 0 })]);
            // Half of the members have no room for what they write meanwhile.
            scene.ship(random, (20..40).contains(&turn));
            scene.machines.iter_mut().for_each(|machine| machine.tidy(held_bytes_max));
        }
        // The depot is well again, and the rest gets there.
        for _ in 0..12 {
            scene.unix_s += 8;
            scene.ship(&mut SeededRandom::new(3), false);
        }
        let listed = scene.depot.list("").expect("it lists");
        let runs = runs(&listed);
        let stretches = runs[0].stretches();
        gaps += stretches.len() - 1;
        takeovers +=
            usize::from(scene.machines[0].store.reader().backup().running().is_some_and(|(_, mark)| mark.member == 2));
        let newest = scene.history.values().last().expect("there is one").clone();
        let end = scene.restore(Target::End).unwrap_or_else(|error| panic!("seed {seed}: {error}"));
        assert_eq!(Known { unix_s: 0, ..end }, Known { unix_s: 0, ..newest }, "seed {seed}");
        for _ in 0..12 {
            let stretch = stretches[random.below(stretches.len() as u64) as usize];
            let span = (stretch.revision - stretch.from.revision) as u64;
            let wanted = stretch.from.revision + random.below(span + 1) as i64;
            let found = scene.restore(Target::Revision(wanted)).unwrap_or_else(|error| panic!("seed {seed}: {error}"));
            assert_eq!(found.revision, wanted, "seed {seed}");
            // Some revisions lie within an entry, where nobody looked.
            let had = scene.history.values().filter(|known| (known.revision, known.keys.1) == (wanted, found.keys.1));
            had.for_each(|known| assert_eq!(known.keys, found.keys, "seed {seed}, revision {wanted}"));
            let span = (stretch.unix_s - stretch.from.unix_s) as u64;
            let wanted = stretch.from.unix_s + random.below(span + 1) as i64;
            let found = scene.restore(Target::Time(wanted)).unwrap_or_else(|error| panic!("seed {seed}: {error}"));
            assert!(found.unix_s <= wanted, "seed {seed}: {found:?} is later than {wanted}");
            let in_time = scene.history.values().rfind(|known| known.unix_s <= wanted).expect("there is one");
            assert!(in_time.unix_s - found.unix_s <= 12, "seed {seed}: {found:?} lacks {in_time:?}");
            restored += 2;
        }
    }
    assert!(restored > 900 && gaps > 3 && takeovers > 3, "{restored} restored, {gaps} gaps, {takeovers} takeovers");
}

#[test]
fn a_spell_with_wrong_clocks_affects_no_other_moment() {
    for (seed, ahead_s) in [(0, 600), (1, 86_400), (2, -900)] {
        let random = &mut SeededRandom::new(seed);
        let mut scene = Scene::new(seed, false);
        for turn in 0..120 {
            scene.unix_s += 3;
            scene.ahead_s = if (20..25).contains(&turn) { ahead_s } else { 0 };
            scene.change(random);
            scene.commit(vec![Operation::TimeMark(TimeMark { unix_s: scene.unix_s + scene.ahead_s, revision: 0 })]);
            scene.ship(random, false);
        }

        for wanted in [1_045, 1_120, 1_200, 1_300] {
            let found = scene.restore(Target::Time(wanted)).expect("it is restored");
            assert!((wanted - 3..=wanted).contains(&found.unix_s), "{ahead_s} s ahead: {found:?} for {wanted}");
        }
    }
}

/// Backups of every format version so far. `RECORD=1` writes the newest version again, which is allowed until a release has it.
#[test]
fn recorded_backups_are_read() {
    for (name, encrypted, digest) in
        [("version1", false, 14_568_416_367_357_796_229), ("version1-encrypted", true, 14_568_416_367_357_796_229)]
    {
        let folder = Path::new("tests/testdata").join(name);
        if std::env::var_os("RECORD").is_some() {
            record(&folder, encrypted);
        }
        let mut scene = Scene::new(7, encrypted);
        scene.depot = MemoryDepot::default();
        for path in files(&folder) {
            let object = path.strip_prefix(&folder).expect("it is below").to_str().expect("a plain name");
            scene.depot.put(object, std::fs::read(&path).expect("it can be read").into()).expect("it works");
        }
        let source = scene.source(Target::End).expect("there is a copy");
        let (store, reached) = scene.fill(&source).unwrap_or_else(|error| panic!("{name}: {error}"));
        assert_eq!((store.reader().stats().digest, reached.compared > 0), (digest, true), "{name}");
    }
}

fn record(folder: &Path, encrypted: bool) {
    let random = &mut SeededRandom::new(7);
    let mut scene = Scene::new(7, encrypted);
    for _ in 0..6 {
        scene.unix_s += 8;
        (0..3).for_each(|_| scene.change(random));
        scene.ship(&mut SeededRandom::new(3), false);
    }
    let _ = std::fs::remove_dir_all(folder);
    for object in scene.depot.list("").expect("it lists") {
        let path = folder.join(&object.name);
        std::fs::create_dir_all(path.parent().expect("a folder")).expect("it can be made");
        std::fs::write(path, scene.depot.contents(&object.name).expect("it is there")).expect("it can be written");
    }
}

/// The files below a folder.
fn files(folder: &Path) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(folder).expect("the recorded folder").flatten();
    entries.flat_map(|entry| if entry.path().is_dir() { files(&entry.path()) } else { vec![entry.path()] }).collect()
}
