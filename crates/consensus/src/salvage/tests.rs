//! Damages the files of a member after a load of guarded writes, and holds the recovered store and its list of losses against a model.

use super::*;
use crate::api::{HardState, Persist};
use crate::wal::WalConfig;
use prost::Message;
use quorate_proto::etcdserverpb::compare::{CompareTarget, TargetUnion};
use quorate_proto::etcdserverpb::request_op::Request;
use quorate_proto::etcdserverpb::{
    CompactionRequest, Compare, DeleteRangeRequest, LeaseGrantRequest, LeaseRevokeRequest, Member, PutRequest,
    RangeRequest, RequestOp, TxnRequest,
};
use quorate_proto::quoratepb::command::Operation;
use quorate_proto::quoratepb::{Command, CommandBatch, FeatureLevelSet};
use quorate_store::storage::revlog::RevLogConfig;
use quorate_store::store::builder::StoreBuilder;
use quorate_store::store::record_repair::DamageReport;
use quorate_store::store::salvage::Salvage;
use quorate_store::store::{Bootstrap, StoreConfig};
use quorate_testing::{MemoryDisk, SeededRandom};
use std::collections::BTreeMap;

const CONFIG: StoreConfig = StoreConfig { revlog: RevLogConfig { segment_bytes: 12 << 10, buffer_bytes: 1 << 10 } };
const KEYS: u64 = 60;

/// Each key's value and the revision of its last change. A deleted key has no value.
type Model = BTreeMap<Bytes, (Option<Bytes>, i64)>;

/// A single-node cluster, and the model after each revision.
struct Lone {
    disk: MemoryDisk,
    store: Store,
    wal: Wal,
    models: Vec<Model>,
}

fn open(disk: &MemoryDisk) -> Store {
    let alone = Bootstrap { members: vec![Member { id: 1, ..Member::default() }], ..Bootstrap::default() };
    Store::open(disk.handle(), "store", CONFIG, alone).unwrap()
}

fn put(key: &Bytes, value: impl Into<Bytes>) -> Request {
    Request::RequestPut(PutRequest { key: key.clone(), value: value.into(), ..PutRequest::default() })
}

fn delete(key: &Bytes) -> Request {
    Request::RequestDeleteRange(DeleteRangeRequest { key: key.clone(), ..DeleteRangeRequest::default() })
}

fn key(number: u64) -> Bytes {
    format!("key/{number:02}").into()
}

impl Lone {
    fn new() -> Self {
        let disk = MemoryDisk::new();
        let config = WalConfig { segment_bytes: 16 << 10, sync: true, keeps_spares: true, mark_seed: 1 };
        let (wal, _) = Wal::open(disk.handle(), "wal", config, Identity { cluster_id: 1, member_id: 1 }).unwrap();
        let mut lone = Self { store: open(&disk), disk, wal, models: vec![Model::new(); 2] };
        lone.commit(Operation::FeatureLevelSet(FeatureLevelSet { level: 3, timeline: 0 }));
        lone
    }

    fn commit(&mut self, operation: Operation) {
        let index = self.store.reader().applied_index() + 1;
        let command =
            Command { operation: Some(operation), author: format!("at {}", index / 9).into(), ..Command::default() };
        let data = Bytes::from(CommandBatch { commands: vec![command] }.encode_to_vec());
        let entries = vec![LogEntry { index, term: 1, data: data.clone(), ..LogEntry::default() }];
        let hard_state = Some(HardState { term: 1, vote: 1, commit: index - 1 });
        self.wal.append(&[Persist { number: index, hard_state, entries, snapshot: None }]).unwrap();
        self.store.apply_commands(index, 1, data, &|_| false).unwrap();
    }

    fn revision(&self) -> i64 {
        self.models.len() as i64 - 1
    }

    fn model(&self) -> &Model {
        self.models.last().unwrap()
    }

    /// Commits writes under a comparison of the value or the revision of `guard`, which holds or not.
    fn write(&mut self, guard: &Bytes, by_value: bool, holds: bool, writes: Vec<Request>) {
        let (target, wanted) = match self.model().get(guard).cloned().unwrap_or_default() {
            (Some(value), _) if by_value => {
                (CompareTarget::Value, TargetUnion::Value(if holds { value } else { "other".into() }))
            }
            (value, revision) => {
                (CompareTarget::Mod, TargetUnion::ModRevision(value.map_or(0, |_| revision) + i64::from(!holds)))
            }
        };
        let compare =
            Compare { key: guard.clone(), target: target as i32, target_union: Some(wanted), ..Compare::default() };

        let mut model = self.model().clone();
        for write in writes.iter().filter(|_| holds) {
            let (key, value) = match write {
                Request::RequestPut(put) if put.ignore_value => (&put.key, model[&put.key].0.clone()),
                Request::RequestPut(put) => (&put.key, Some(put.value.clone())),
                Request::RequestDeleteRange(delete) if self.has(&delete.key) => (&delete.key, None),
                _ => continue,
            };
            model.insert(key.clone(), (value, self.revision() + 1));
        }
        if model != *self.model() {
            self.models.push(model);
        }

        let success = writes.into_iter().map(|write| RequestOp { request: Some(write) }).collect();
        self.commit(Operation::Txn(TxnRequest { compare: vec![compare], success, failure: Vec::new() }));
        assert_eq!(self.store.reader().revision(), self.revision());
    }

    fn has(&self, key: &Bytes) -> bool {
        self.model().get(key).is_some_and(|(value, _)| value.is_some())
    }

    fn write_at_random(&mut self, random: &mut SeededRandom) {
        let first = random.below(KEYS);
        let mut write = |key: Bytes| match random.below(10) {
            0 => delete(&key),
            1 if self.has(&key) => Request::RequestPut(PutRequest { key, ignore_value: true, ..PutRequest::default() }),
            kind => put(&key, format!("{:04}", random.below(10_000)).repeat(if kind < 5 { 150 } else { 5 })),
        };
        let writes = (0..1 + first % 2).map(|next| write(key((first + 7 * next) % KEYS))).collect();
        self.write(&key(first), random.one_in(5), !random.one_in(8), writes);
    }

    /// Does all background work, and lets the log go up to the last `kept` entries.
    fn settle(&mut self, kept: u64) {
        while self.store.maintain(1 << 20).unwrap() {}
        let index = self.store.checkpoint().unwrap();
        while let Some(task) = self.store.begin_compression(None) {
            self.store.end_compression(task.run()).unwrap();
        }
        self.wal.truncate(index.saturating_sub(kept)).unwrap();
    }

    /// Fills a segment of the store and several of the log, and lets the log forget all before.
    fn age(&mut self) {
        (0..200).for_each(|_| self.write(&key(99), false, true, vec![put(&key(99), vec![1; 200])]));
        self.settle(0);
    }

    /// Changes a file with the ending `kind`, from the last place on that holds `marker`.
    fn damage(&self, kind: &str, marker: &[u8], change: impl FnOnce(&mut [u8])) {
        let paths = self.disk.paths().into_iter().filter(|path| path.ends_with(kind));
        let find =
            |path: String| Some((self.disk.contents(&path)?.windows(marker.len()).rposition(|at| at == marker)?, path));
        let (at, path) = paths.filter_map(find).next_back().expect("the marker");
        let mut contents = self.disk.contents(&path).unwrap();
        change(&mut contents[at..]);
        self.disk.overwrite(&path, &contents);
    }

    /// Recovers from `disk`, and asserts that the report explains every difference from the model.
    fn recover(&self, disk: &MemoryDisk, case: &str) -> (Losses, LogEnd) {
        let salvage = Salvage::open(disk.handle(), "store").expect(case);
        let log = SalvagedLog::read(&disk.fork(), "wal", salvage.checkpoint()).expect(case);
        let new = MemoryDisk::new();
        let mut seed = StoreBuilder::begin(new.handle(), "store", CONFIG.revlog).unwrap();
        let replay = salvage.copy(&log.batches, &mut |record| seed.append_record(&record)).expect(case);
        seed.finish(salvage.checkpoint().clone()).unwrap();
        let mut store = open(&new);
        let (reached, losses) = log.apply(&mut store, replay).expect(case);
        let is_complete = store.reader().applied_index() == self.store.reader().applied_index();
        store.close().unwrap();
        let store = open(&new);

        let is_log_whole = self
            .disk
            .paths()
            .iter()
            .all(|path| !path.ends_with(".wal") || disk.contents(path) == self.disk.contents(path));
        assert!(is_complete || (!is_log_whole && log.end != LogEnd::Marked), "{case}: entries are lost unsaid");
        let sure = losses.doubt.as_ref().map_or(reached, |doubt| doubt.revision - 1);
        assert!(!is_complete || reached == self.revision() || losses.doubt.is_some(), "{case}: revisions have shifted");

        let found = keys_at(&store, 0);
        assert!(found.keys().all(|key| self.model().contains_key(key)), "{case}: a key was invented");
        for (key, (value, revision)) in self.model() {
            let is_told = losses.keys.iter().any(|(lost, _)| lost == key)
                || losses.doubt.as_ref().is_some_and(|doubt| doubt.keys.contains(key))
                || losses.gaps.iter().any(|gap| (gap.first..=gap.last).contains(revision))
                || (!is_complete && *revision > sure);
            let expected = value.clone().map(|value| (value, *revision));
            assert!(
                is_told || found.get(key) == expected.as_ref(),
                "{case}: {key:?} of revision {revision}, {losses:?}"
            );
        }

        // The history that is still served is true.
        for revision in (store.reader().compact_revision().max(1)..=store.reader().revision()).step_by(16).chain([0]) {
            let found = keys_at(&store, revision);
            assert!(found.values().all(|(value, _)| value[0] != 0), "{case}: a placeholder at {revision}");
            if losses.gaps.is_empty() && (1..=sure).contains(&revision) {
                assert!(found == existing(&self.models[revision as usize]), "{case}: at {revision}");
            }
        }
        (losses, log.end)
    }
}

fn existing(model: &Model) -> BTreeMap<Bytes, (Bytes, i64)> {
    model.iter().filter_map(|(key, (value, revision))| Some((key.clone(), (value.clone()?, *revision)))).collect()
}

fn keys_at(store: &Store, revision: i64) -> BTreeMap<Bytes, (Bytes, i64)> {
    let all = RangeRequest { key: "\0".into(), range_end: "\0".into(), revision, ..RangeRequest::default() };
    let pairs = store.reader().range(&all).unwrap().items.decode().unwrap();
    pairs.into_iter().map(|pair| (pair.key, (pair.value, pair.mod_revision))).collect()
}

#[test]
fn the_list_of_losses_is_complete() {
    let mut seen: BTreeMap<&str, u32> = BTreeMap::new();
    for seed in 0..30 {
        let (mut random, mut lone) = (SeededRandom::new(seed), Lone::new());
        for _ in 0..3 {
            (0..40 + random.below(40)).for_each(|_| lone.write_at_random(&mut random));
            if random.one_in(3) {
                lone.commit(Operation::Compact(CompactionRequest { revision: lone.revision() - 10, physical: false }));
            }
            lone.settle(random.below(2) * 100);
        }
        (0..random.below(60)).for_each(|_| lone.write_at_random(&mut random));
        if random.one_in(2) {
            lone.wal.mark_clean().unwrap();
        }
        assert_eq!(lone.recover(&lone.disk.fork(), "undamaged").0, Losses::default(), "seed {seed}");

        for round in 0..60 {
            let (disk, mut case) = (lone.disk.fork(), format!("seed {seed}, round {round}"));
            let checkpoint = ["CHECKPOINT", "CHECKPOINT.copy"][round % 2];
            let (blows, mut bits) = (1 + random.below(4), 0);
            for _ in 0..blows {
                let kind =
                    [".seg", ".seg", ".seg", ".seg", ".wal", "INDEX", "CURRENT", checkpoint][random.below(8) as usize];
                let paths: Vec<String> = disk.paths().into_iter().filter(|path| path.ends_with(kind)).collect();
                let Some(path) = paths.get(random.below(paths.len().max(1) as u64) as usize) else { continue };
                let mut contents = disk.contents(path).unwrap();
                if contents.is_empty() {
                    continue;
                }
                let at = random.below(contents.len() as u64) as usize;
                let block = at / 512 * 512..contents.len().min(at / 512 * 512 + 512);

                let how = random.below(10);
                match how {
                    0 => contents.truncate(at + 1),
                    1..=3 => contents[block].fill(0),
                    4 => contents[block].fill_with(|| random.next_u64() as u8),
                    _ => contents[at] ^= 1 << random.below(8),
                }
                if how == 5 {
                    disk.remove(path).unwrap()
                } else {
                    disk.overwrite(path, &contents)
                }
                bits += u64::from(how > 5 && kind != ".wal");
                case += &format!(", damage {how} at {at} of {path}");
            }

            let (losses, end) = lone.recover(&disk, &case);
            if (blows, bits) == (1, 1) {
                assert!(losses.keys.len() <= 1 && losses.gaps.is_empty(), "{case}: one bit costs {losses:?}");
            }
            for (name, has_occurred) in [
                ("rebuilt records", losses.rebuilt > 0),
                ("lost keys", !losses.keys.is_empty()),
                ("gaps", !losses.gaps.is_empty()),
                ("guesses", losses.doubt.is_some() && losses.gaps.is_empty()),
                ("lost logs", matches!(end, LogEnd::Lost(_))),
            ] {
                *seen.entry(name).or_default() += u32::from(has_occurred);
            }
        }
    }
    assert!(seen.values().all(|&count| count >= 10), "{seen:?}");
}

#[test]
fn a_lost_value_shifts_no_revision() {
    let mut lone = Lone::new();
    lone.write(&key(0), false, true, vec![put(&key(0), "rots")]);
    lone.age();
    lone.write(&key(0), false, true, vec![delete(&key(0))]);
    let compacted = Some(lone.revision());
    (0..20).for_each(|turn| lone.write(&key(1), false, true, vec![put(&key(1), format!("{turn}"))]));

    lone.damage(".seg", b"rots", |bytes| bytes[0] ^= 1);
    assert_eq!(lone.recover(&lone.disk, "").0, Losses { versions: 1, compacted, ..Losses::default() });
}

#[test]
fn the_log_gives_back_a_lost_block_of_the_newest_file_even_from_behind_its_own_damage() {
    let mut lone = Lone::new();
    (0..50).for_each(|turn| {
        lone.write(&key(0), false, turn % 5 > 0, vec![put(&key(turn % 20), format!("value {turn:02}"))])
    });
    lone.settle(100);
    lone.write(&key(0), false, true, vec![put(&key(0), "only in the log")]);

    lone.damage(".seg", b"value 31", |bytes| bytes[..500].fill(0));
    lone.damage(".wal", b"value 02", |bytes| bytes[0] ^= 1);
    let (losses, end) = lone.recover(&lone.disk, "");
    assert!(losses.is_empty() && losses.rebuilt > 8 && end == LogEnd::Unmarked, "{losses:?}, {end:?}");
}

#[test]
fn a_log_loses_only_the_frames_from_a_broken_one_on() {
    let mut lone = Lone::new();
    lone.settle(0);
    (0..5).for_each(|number| lone.write(&key(0), false, true, vec![put(&key(number), format!("value {number}"))]));
    let path = "wal/0000000000000001.wal";
    let whole = lone.disk.contents(path).unwrap();

    for contents in [whole[..12 << 10].to_vec(), [&[0; 4_096], &whole[4_096..]].concat()] {
        let disk = lone.disk.fork();
        disk.overwrite(path, &contents);
        let salvage = Salvage::open(disk.handle(), "store").unwrap();
        assert_eq!(SalvagedLog::read(&disk, "wal", salvage.checkpoint()).unwrap().entries.len(), 5);
    }

    let disk = lone.disk.fork();
    disk.flip_bit(path, whole.windows(7).position(|bytes| bytes == b"value 2").unwrap(), 0);
    assert_eq!(lone.recover(&disk, "").0.outdated, [key(3), key(4)].into());
}

#[test]
fn a_gap_brings_back_no_key_whose_lease_has_ended() {
    let mut lone = Lone::new();
    lone.commit(Operation::LeaseGrant(LeaseGrantRequest { id: 7, ttl: 60 }));
    let lock = PutRequest { key: key(0), value: "holder".into(), lease: 7, ..PutRequest::default() };
    lone.write(&key(0), false, true, vec![Request::RequestPut(lock)]);
    lone.age();

    lone.write(&key(0), false, true, vec![delete(&key(0))]);
    lone.commit(Operation::LeaseRevoke(LeaseRevokeRequest { id: 7 }));
    lone.settle(0);
    let with_deletion = lone.disk.paths().into_iter().rfind(|path| path.ends_with(".seg")).unwrap();
    lone.age();

    lone.disk.remove(&with_deletion).unwrap();
    lone.disk.paths().iter().filter(|path| path.ends_with("INDEX")).for_each(|path| lone.disk.remove(path).unwrap());
    assert_eq!(lone.recover(&lone.disk, "").0.expired, [key(0)]);
}

#[test]
fn a_wrong_bit_in_a_name_changes_no_key() {
    for last in [delete(&key(3)), put(&key(3), "new")] {
        let mut lone = Lone::new();
        lone.write(&key(0), false, true, vec![put(&key(2), "undamaged"), put(&key(3), "old")]);
        lone.write(&key(0), false, true, vec![last]);
        lone.settle(0);
        lone.disk.remove_directory("wal").unwrap();

        lone.damage(".seg", b"key/03", |bytes| bytes[5] ^= 1);
        assert_eq!(lone.recover(&lone.disk, "").0, Losses { rebuilt: 1, ..Losses::default() });
    }
}

/// The comparison was acknowledged before the value broke, so it must hold again.
#[test]
fn a_start_takes_the_value_for_a_comparison_from_the_log() {
    let mut lone = Lone::new();
    lone.write(&key(0), false, true, vec![put(&key(0), "rots")]);
    lone.age();
    lone.write(&key(0), true, true, vec![put(&key(1), "guarded")]);
    lone.damage(".seg", b"rots", |bytes| bytes[0] ^= 1);

    let disk = lone.disk.fork();
    let (mut store, (_, mut log)) = (open(&disk), Wal::read(&disk, "wal").unwrap().unwrap());
    assert_eq!(store.reader().repair().repair_from_log(&log.batches()), 1);
    assert_eq!(store.reader().repair().examine(), DamageReport::Intact);
    crate::replay::apply(&mut store, log.entries.pop().unwrap()).unwrap();
    assert_eq!(keys_at(&store, 0), existing(lone.model()));
}
