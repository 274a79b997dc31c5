//! Bits that rot under a store: records come back from another member's store, whatever its segments look like, and nothing else is
//! ever read.

use bytes::Bytes;
use prost::Message;
use quorate_proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use quorate_proto::etcdserverpb::request_op::Request;
use quorate_proto::etcdserverpb::{
    CompactionRequest, Compare, DeleteRangeRequest, Member, PutRequest, RangeRequest, RequestOp, TxnRequest,
};
use quorate_proto::quoratepb::command::Operation;
use quorate_proto::quoratepb::{Command, CommandBatch, RecordsReply, RecordsRequest};
use quorate_store::error::DiskError;
use quorate_store::kv::range::{KeyRange, RangeEnd};
use quorate_store::mvcc::scrub::ScrubProgress;
use quorate_store::storage::persist::{ReceiverInventory, offer};
use quorate_store::storage::revlog::RevLogConfig;
use quorate_store::store::record_repair::{DamageReport, Repaired};
use quorate_store::store::{Bootstrap, Store, StoreConfig};
use quorate_store::watch::{Delivery, StreamLimits, WatchSpec};
use quorate_testing::{HostileContents, MemoryDisk, SeededRandom};
use std::sync::Arc;

const CHECKSUM_BYTES: usize = 4;

/// Three members of which each keeps its segments in its own way, and one disk of them.
const SEGMENT_BYTES: u32 = 1_000;

struct Members {
    disk: Arc<MemoryDisk>,
    stores: Vec<Store>,
    index: u64,
}

fn open(disk: &Arc<MemoryDisk>, segment_bytes: u32) -> Store {
    let member = |id| Member { id, ..Member::default() };
    let config = StoreConfig { revlog: RevLogConfig { segment_bytes, buffer_bytes: 200 } };
    let bootstrap = Bootstrap { members: (1..=3).map(member).collect(), ..Bootstrap::default() };
    Store::open_to_repair(disk.clone(), "store", config, bootstrap).unwrap()
}

fn batch(operations: Vec<Operation>) -> Bytes {
    let command = |operation| Command { id: 1, operation: Some(operation), ..Command::default() };
    CommandBatch { commands: operations.into_iter().map(command).collect() }.encode_to_vec().into()
}

fn put(key: u64, value: u64) -> Operation {
    let value = format!("<{value}>").repeat(8 + value as usize % 9);
    Operation::Put(PutRequest { key: key_of(key), value: value.into(), ..PutRequest::default() })
}

fn key_of(key: u64) -> Bytes {
    format!("key/{key:03}").into()
}

impl Members {
    fn new(segment_bytes: u32) -> Self {
        let disk = Arc::new(MemoryDisk::new());
        let others = [3 * segment_bytes / 2, segment_bytes / 3].map(|bytes| open(&Arc::new(MemoryDisk::new()), bytes));
        Self { stores: [open(&disk, segment_bytes)].into_iter().chain(others).collect(), disk, index: 0 }
    }

    /// Members that have the same segments.
    fn alike() -> Self {
        let disk = Arc::new(MemoryDisk::new());
        let disks = [disk.clone(), Arc::default(), Arc::default()];
        let mut members = Self { stores: disks.iter().map(|disk| open(disk, SEGMENT_BYTES)).collect(), disk, index: 0 };
        for number in 0..400 {
            members.apply(vec![put(100 + number, number)]);
        }
        members.stores[0].checkpoint().unwrap();
        members
    }

    fn apply(&mut self, operations: Vec<Operation>) {
        self.index += 1;
        let batch = batch(operations);
        for store in &mut self.stores {
            store.apply_commands(self.index, 1, batch.clone(), &|_| false).unwrap();
        }
    }

    /// A history with dead records and deletions, compacted by some members only.
    fn with_history(seed: u64, segment_bytes: u32) -> Self {
        let mut members = Self::new(segment_bytes);
        let mut random = SeededRandom::new(seed);
        let mut hostile = HostileContents::new(seed).with_files_of(&members.disk);
        for round in 0..300 {
            let key = random.below(40);
            members.apply(vec![match random.below(8) {
                0 => Operation::DeleteRange(DeleteRangeRequest { key: key_of(key), ..Default::default() }),
                _ => match put(key, round) {
                    Operation::Put(PutRequest { key, value, .. }) => {
                        let (key, value) = (hostile.key(key), hostile.value(value));
                        Operation::Put(PutRequest { key, value, ..PutRequest::default() })
                    }
                    other => other,
                },
            }]);
            if round % 100 == 60 {
                let revision = members.stores[0].reader().revision() - 20;
                members.apply(vec![Operation::Compact(CompactionRequest { revision, physical: false })]);
                for store in &mut members.stores[(round / 100) as usize % 3..] {
                    while store.maintain(500).unwrap() {}
                }
            }
        }
        for store in &mut members.stores {
            store.checkpoint().unwrap();
        }
        members
    }

    fn segments(&self) -> Vec<String> {
        self.disk.paths().into_iter().filter(|path| path.ends_with(".seg")).collect()
    }

    /// Turns bits of the first member's segments over, and answers how many.
    fn rot(&self, random: &mut SeededRandom, count: u64) {
        for _ in 0..count {
            let paths = self.segments();
            let path = &paths[random.below(paths.len() as u64) as usize];
            let mut contents = self.disk.contents(path).unwrap();
            let byte = random.below(contents.len() as u64) as usize;
            contents[byte] ^= 1 << random.below(8);
            self.disk.overwrite(path, &contents);
        }
    }

    /// The same answers from the first member as from another.
    fn agree(&self) {
        let all = |store: &Store, revision| {
            let (key, range_end) = (Bytes::from_static(&[0]), Bytes::from_static(&[0]));
            let request = RangeRequest { key, range_end, revision, ..RangeRequest::default() };
            let decoded = store.reader().range(&request).and_then(|reply| reply.items.decode());
            decoded.unwrap_or_else(|error| panic!("{error:?}: {:?}", store.reader().health().corrupt_reason()))
        };
        let (compacted, newest) = (self.stores[0].reader().compact_revision(), self.stores[0].reader().revision());
        for revision in compacted..=newest {
            assert_eq!(all(&self.stores[0], revision), all(&self.stores[1], revision), "at revision {revision}");
        }
    }

    /// The same, and the same hash, which reads what is dead, too.
    fn agree_on_all(&self) {
        self.agree();
        assert_eq!(self.stores[0].reader().hash_kv(0), self.stores[1].reader().hash_kv(0));
    }

    /// Asks the others in turn until the first member is whole.
    fn repair_records(&mut self) -> Repaired {
        let mut sum = Repaired::default();
        for round in 0..100 {
            let reader = self.stores[0].reader();
            if round % 10 == 9 {
                // The others have compacted what is missing: this one is about to.
                while self.stores[0].maintain(500).unwrap() {}
                if reader.repair().examine() == DamageReport::Intact {
                    self.stores[0].rewrite_damaged_segments();
                    return sum;
                }
            }
            let lender = 1 + round % 2;
            let reply = self.stores[lender]
                .reader()
                .repair()
                .serve_records(&RecordsRequest { records: reader.repair().wanted() });
            let repaired = reader.repair().repair_records(reply);
            sum.records += repaired.records;
            sum.bytes += repaired.bytes;
            if repaired.left == 0 {
                self.stores[0].rewrite_damaged_segments();
                return sum;
            }
        }
        panic!("{:?} are never repaired", self.stores[0].reader().repair().wanted());
    }
}

fn scrub(store: &Store) -> bool {
    let mut scrub = store.reader().health().scrub();
    loop {
        match scrub.step(1 << 20) {
            Ok(ScrubProgress::Bytes(_)) => {}
            Ok(ScrubProgress::Ended(_)) => return true,
            Err(_) => return false,
        }
    }
}

/// Moves what lives in broken files into new ones.
fn renew_files(store: &mut Store) {
    while store.maintain(300).unwrap() {}
    store.checkpoint().unwrap();
}

#[test]
fn what_rots_is_given_back_record_by_record() {
    let mut fetched = 0;
    for seed in 0..60 {
        let mut members = Members::with_history(seed, SEGMENT_BYTES);
        let mut random = SeededRandom::new(seed + 1_000);
        let bits = 1 + seed % 5;
        members.rot(&mut random, bits);
        // Whoever reads finds something or nothing; the scrub finds everything that a segment's records hold.
        while !scrub(&members.stores[0]) {
            match members.stores[0].reader().repair().examine() {
                DamageReport::Damaged(_) => {
                    let repaired = members.repair_records();
                    assert!(repaired.records <= bits, "seed {seed}");
                    fetched += repaired.bytes;
                }
                DamageReport::Intact => members.stores[0].rewrite_damaged_segments(),
                DamageReport::TooMany => panic!("seed {seed}"),
            }
            // What else has rotted is found by the next pass.
            if scrub(&members.stores[0]) {
                members.agree();
            }
            // In the middle of it, more is written, and the power may go: then the broken files are as they were.
            members.apply(vec![put(random.below(40), 999)]);
            if random.one_in(3) {
                continue;
            }
            renew_files(&mut members.stores[0]);
        }
        renew_files(&mut members.stores[0]);
        members.agree_on_all();
        let digest = members.stores[0].reader().stats().digest;
        let first = members.stores.remove(0);
        first.close().unwrap();
        members.stores.insert(0, open(&members.disk, SEGMENT_BYTES));
        assert_eq!(members.stores[0].reader().stats().digest, digest);
        members.agree_on_all();
    }
    assert!(fetched > 5_000, "{fetched} bytes");
}

/// The one broken record of a store, and what it was.
fn one_broken() -> (Members, RecordsReply) {
    let mut members = Members::new(SEGMENT_BYTES);
    members.apply(vec![put(1, 1)]);
    members.apply(vec![put(2, 2)]);
    members.stores[0].checkpoint().unwrap();
    let path = members.segments().remove(0);
    let mut contents = members.disk.contents(&path).unwrap();
    let place = contents.windows(3).position(|window| window == b"<1>").unwrap();
    contents[place + 1] = b'7';
    members.disk.overwrite(&path, &contents);
    assert!(!scrub(&members.stores[0]));
    assert_eq!(members.stores[0].reader().repair().examine(), DamageReport::Damaged(1));
    let reply = members.stores[1]
        .reader()
        .repair()
        .serve_records(&RecordsRequest { records: members.stores[0].reader().repair().wanted() });
    assert_eq!(reply.records.len(), 1);
    (members, reply)
}

/// The same record with other bytes and a checksum that fits.
fn forged(reply: &RecordsReply, forge: impl FnOnce(&mut Vec<u8>)) -> RecordsReply {
    let mut record = reply.records[0].to_vec();
    forge(&mut record);
    let checksum = crc32c::crc32c(&record[CHECKSUM_BYTES..]);
    record[..CHECKSUM_BYTES].copy_from_slice(&checksum.to_le_bytes());
    RecordsReply { records: vec![record.into()], ..reply.clone() }
}

#[test]
fn only_the_record_itself_is_taken() {
    let (members, right) = one_broken();
    let reader = members.stores[0].reader();
    let refused = |reply: RecordsReply| {
        let repaired = reader.repair().repair_records(reply);
        assert_eq!((repaired.records, repaired.left), (0, 1));
    };
    refused(RecordsReply { format_version: right.format_version + 1, ..right.clone() });
    refused(RecordsReply { records: vec![right.records[0].slice(1..)], ..right.clone() });
    refused(RecordsReply { records: vec![Bytes::from_static(b"garbage")], ..right.clone() });
    refused(forged(&right, |record| *record = [&record[..], b"x"].concat()));
    // Another version of the key, another key.
    let key = right.records[0].windows(4).position(|window| window == b"key/").unwrap();
    refused(forged(&right, |record| record[key] = b'K'));
    // Another value: who sends it differs. Only if the next answer is the same is it believed before what is left here.
    let other = forged(&right, |record| *record.last_mut().unwrap() ^= 1);
    refused(other);
    assert_eq!(
        reader.repair().repair_records(right.clone()).records,
        1,
        "what the old checksum proves needs no second member"
    );
    members.agree();
}

#[test]
fn where_too_much_is_broken_two_answers_in_a_row_must_agree() {
    let (members, right) = one_broken();
    let path = members.segments().remove(0);
    let mut contents = members.disk.contents(&path).unwrap();
    // The first record's checksum is gone, too.
    contents[16] ^= 1;
    members.disk.overwrite(&path, &contents);
    let reader = members.stores[0].reader();
    assert_eq!(reader.repair().repair_records(right.clone()).records, 0);
    assert_eq!(reader.repair().repair_records(forged(&right, |record| *record.last_mut().unwrap() ^= 1)).records, 0);
    assert_eq!(reader.repair().repair_records(right.clone()).records, 0, "another member has contradicted");
    assert_eq!(reader.repair().repair_records(right).records, 1);
    members.agree();
}

#[test]
fn an_entry_waits_for_its_record_and_goes_on_where_it_stopped() {
    let (mut members, reply) = one_broken();
    let value = Bytes::from("<1>".repeat(9));
    let compare = Compare {
        result: CompareResult::Equal as i32,
        target: CompareTarget::Value as i32,
        key: key_of(1),
        target_union: Some(TargetUnion::Value(value)),
        ..Compare::default()
    };
    let then = |key| {
        let request = PutRequest { key, value: "then".into(), ..PutRequest::default() };
        RequestOp { request: Some(Request::RequestPut(request)) }
    };
    let compares = TxnRequest { compare: vec![compare], success: vec![then(key_of(3))], failure: vec![] };
    // This one would have changed something before it reads.
    let range =
        RequestOp { request: Some(Request::RequestRange(RangeRequest { key: key_of(1), ..Default::default() })) };
    let reads_late = TxnRequest { compare: vec![], success: vec![then(key_of(4)), range], failure: vec![] };
    let entry = batch(vec![put(2, 5), Operation::Txn(reads_late), Operation::Txn(compares), put(2, 6)]);
    let index = members.index + 1;
    let apply = |store: &mut Store| store.apply_commands(index, 1, entry.clone(), &|_| true);
    let expected: Vec<_> = members.stores[1..].iter_mut().map(|store| apply(store).unwrap()).collect();
    for _ in 0..2 {
        let error = apply(&mut members.stores[0]).err().unwrap();
        assert!(matches!(error, DiskError::Corrupt { .. }), "{error}");
        assert!(members.stores[0].is_unfinished());
        assert_eq!(members.stores[0].reader().applied_index(), index - 1);
    }
    assert_eq!(members.stores[0].reader().repair().repair_records(reply).left, 0);
    let outcome = apply(&mut members.stores[0]).unwrap();
    assert!(!members.stores[0].is_unfinished());
    assert_eq!(format!("{:?}", outcome.replies), format!("{:?}", expected[0].replies));
    let digests: Vec<u64> = members.stores.iter().map(|store| store.reader().stats().digest).collect();
    assert!(digests.iter().all(|digest| *digest == digests[0]), "{digests:?}");
    members.agree();
}

/// The other members apply the command, so a member that refused it would differ from them.
#[test]
fn a_read_that_fails_within_a_command_is_never_its_outcome() {
    let compare = Compare {
        target: CompareTarget::Value as i32,
        key: key_of(1),
        target_union: Some(TargetUnion::Value("other".into())),
        ..Compare::default()
    };
    let keeps_value = PutRequest { key: key_of(1), ignore_value: true, ..PutRequest::default() };
    let compares = TxnRequest { compare: vec![compare], ..TxnRequest::default() };

    for operation in [Operation::Txn(compares), Operation::Put(keeps_value)] {
        let mut members = Members::new(SEGMENT_BYTES);
        (1..40).for_each(|key| members.apply(vec![put(key, key)]));
        members.stores[0].checkpoint().unwrap();

        members.disk.fail_read_after(0);
        let outcome = members.stores[0].apply_commands(members.index + 1, 1, batch(vec![operation]), &|_| true);
        assert!(outcome.is_err(), "{:?}", outcome.map(|outcome| outcome.replies));
    }
}

/// Sends one store's snapshot to another that tells what it has; answers the bytes on the way, and those that were there.
fn send(from: &mut Store, to: &mut Store) -> (usize, u64) {
    let mut sink = to.receive().unwrap();
    let mut known = ReceiverInventory::default();
    let snapshot = from.snapshot();
    sink.send_inventory(&offer(&snapshot.checkpoint), &mut |piece| known.add_chunk(&piece).is_ok());
    let mut source = snapshot.source().unwrap().without(known);
    let mut sent = 0;
    while let Some(piece) = source.next().unwrap() {
        sent += piece.len();
        sink.write(&piece).unwrap();
    }
    let reused = sink.reused_bytes();
    let received = sink.finish().unwrap();
    to.install(received).unwrap();
    (sent, reused)
}

/// The whole stream for a member that has nothing, or what the sender found broken in its own files.
fn stream_of(store: &Store) -> Result<Vec<Bytes>, DiskError> {
    let mut source = store.snapshot().source()?;
    let mut pieces = Vec::new();
    while let Some(piece) = source.next()? {
        pieces.push(piece);
    }
    Ok(pieces)
}

/// Most of these broken records are dead, so no read would find them. The sender must verify what it sends: a receiver refuses
/// a stream with a broken record, and both would repeat the transfer without end.
#[test]
fn nobody_is_sent_a_broken_record_and_the_next_snapshot_is_whole() {
    let mut found = 0;
    for seed in 0..40 {
        let mut members = Members::with_history(seed, SEGMENT_BYTES);
        members.rot(&mut SeededRandom::new(seed + 2_000), 1);
        let Err(error) = stream_of(&members.stores[0]) else {
            assert!(scrub(&members.stores[0]), "seed {seed}: a broken record was sent");
            continue;
        };
        assert!(matches!(error, DiskError::Corrupt { .. }), "seed {seed}: {error}");
        found += 1;
        assert!(
            members.stores[0].reader().repair().damage_reason().is_some(),
            "seed {seed}: nobody would look for the damage"
        );
        if let DamageReport::Damaged(_) = members.stores[0].reader().repair().examine() {
            members.repair_records();
        }
        members.stores[0].rewrite_damaged_segments();
        renew_files(&mut members.stores[0]);
        let pieces = stream_of(&members.stores[0]).unwrap_or_else(|error| panic!("seed {seed}: {error}"));
        let mut sink = members.stores[1].receive().unwrap();
        pieces.iter().for_each(|piece| sink.write(piece).unwrap());
        let received = sink.finish().unwrap();
        members.stores[1].install(received).unwrap();
        members.agree_on_all();
    }
    assert!(found > 20, "{found} found");
}

#[test]
fn a_store_gets_only_what_it_does_not_have() {
    let whole = |members: &mut Members| {
        let mut source = members.stores[1].snapshot().source().unwrap();
        std::iter::from_fn(|| source.next().unwrap()).map(|piece| piece.len()).sum::<usize>()
    };
    for seed in 0..20 {
        let mut members = Members::alike();
        let whole = whole(&mut members);
        let mut random = SeededRandom::new(seed);
        members.rot(&mut random, seed % 3);
        scrub(&members.stores[0]);
        let [first, second, ..] = &mut members.stores[..] else { unreachable!() };
        let (sent, reused) = send(second, first);
        assert!(
            sent < whole / 2 && reused as usize > whole / 2,
            "seed {seed}: {sent} sent, {reused} reused of {whole}"
        );
        members.agree_on_all();
        assert!(scrub(&members.stores[0]));
    }
}

/// A start that finds a segment cut off has no records, but its other segments are not sent again.
#[test]
fn a_store_that_cannot_be_opened_is_worth_something() {
    let mut members = Members::alike();
    members.stores.remove(0).close().unwrap();
    let growing = members.segments().into_iter().max_by_key(|path| members.disk.contents(path).unwrap()[8]).unwrap();
    let mut contents = members.disk.contents(&growing).unwrap();
    contents.pop();
    members.disk.overwrite(&growing, &contents);
    let opened = open(&members.disk, SEGMENT_BYTES);
    assert!(opened.reader().health().is_quarantined());
    members.stores.insert(0, opened);
    let [first, second, ..] = &mut members.stores[..] else { unreachable!() };
    let (sent, reused) = send(second, first);
    assert!(reused as usize > sent, "{sent} sent, {reused} reused");
    assert!(!members.stores[0].reader().health().is_quarantined());
    members.agree();
}

/// Whenever the process or the power ends while a broken file is replaced, the next start finds the old file or the new one.
#[test]
fn a_crash_while_files_are_renewed_leaves_the_old_or_the_new() {
    let mut renewed = 0;
    for operations in 0..60 {
        let (mut members, reply) = one_broken();
        assert_eq!(members.stores[0].reader().repair().repair_records(reply).left, 0);
        members.stores[0].rewrite_damaged_segments();
        members.disk.halt_after(operations);
        let ended = (0..20).find_map(|_| members.stores[0].maintain(100).err());
        let ended = ended.or_else(|| members.stores[0].checkpoint().err());
        drop(members.stores.remove(0));
        members.disk.crash(operations);
        members.stores.insert(0, open(&members.disk, SEGMENT_BYTES));
        let reader = members.stores[0].reader();
        if reader.repair().examine() == DamageReport::Damaged(1) {
            // The segment that may grow is read at the start, and was still the broken one.
            assert!(ended.is_some(), "after {operations} operations");
            continue;
        }
        renewed += 1;
        members.agree();
        assert!(scrub(&members.stores[0]));
    }
    assert!(renewed > 10, "{renewed}");
}

/// A watcher whose queue is full goes on from history where it ended. When a value that the queued events need is broken, it
/// has to begin at those again.
#[test]
fn a_watcher_misses_nothing_while_it_waits_for_a_record() {
    let (mut members, reply) = one_broken();
    let limits = StreamLimits { watchers_max: 1, queue_bytes_max: 1 };
    let stream = members.stores[0].reader().watch_hub().open_stream(limits, Arc::new(|| {}));
    stream.create(with_previous_values(0)).unwrap();
    members.apply(vec![put(1, 3)]);
    members.apply(vec![put(1, 4)]);
    assert_eq!(stream.next(1 << 20), []);
    assert_eq!(members.stores[0].reader().repair().repair_records(reply).left, 0);
    members.stores[0].reader().repair().examine();
    let told = stream.next(1 << 20).into_iter().map(|delivery| match delivery {
        Delivery::Events { revision, events, .. } => (revision, events.len()),
        other => panic!("{other:?}"),
    });
    assert_eq!(told.collect::<Vec<_>>(), [(4, 1), (5, 1)]);
}

/// Returns a member without peers that has put four values at one key, of which those in `broken` cannot be read.
fn alone_with(broken: &[&[u8; 3]]) -> Members {
    let disk = Arc::new(MemoryDisk::new());
    let config = StoreConfig { revlog: RevLogConfig { segment_bytes: SEGMENT_BYTES, buffer_bytes: 200 } };
    let alone = Bootstrap { members: vec![Member { id: 1, ..Member::default() }], ..Bootstrap::default() };
    let store = Store::open_to_repair(disk.clone(), "store", config, alone).unwrap();
    let mut members = Members { disk, stores: vec![store], index: 0 };
    (1..=4).for_each(|value| members.apply(vec![put(1, value)]));
    members.stores[0].checkpoint().unwrap();

    let path = members.segments().remove(0);
    let mut contents = members.disk.contents(&path).unwrap();
    for value in broken {
        let place = contents.windows(3).position(|window| window == *value).unwrap();
        contents[place + 1] = b'7';
    }
    members.disk.overwrite(&path, &contents);
    members
}

fn with_previous_values(start_revision: i64) -> WatchSpec {
    WatchSpec {
        watch_id: 0,
        range: KeyRange { start: key_of(1), end: RangeEnd::Single },
        start_revision,
        no_put: false,
        no_delete: false,
        prev_kv: true,
        progress_notify: false,
    }
}

#[test]
fn a_watcher_is_told_its_end_although_its_last_events_cannot_be_read() {
    // The previous value of the watcher's first event is broken, and so is its last event.
    let members = alone_with(&[b"<1>", b"<4>"]);
    let limits = StreamLimits { watchers_max: 2, queue_bytes_max: 1 << 20 };
    let stream = members.stores[0].reader().watch_hub().open_stream(limits, Arc::new(|| {}));
    stream.create(with_previous_values(3)).unwrap();
    assert_eq!(stream.next(1 << 20), [Delivery::Unreadable { watch_id: 0 }]);
}

#[test]
fn progress_is_reported_to_the_watchers_beside_one_that_ends_at_a_broken_record() {
    let mut members = alone_with(&[b"<4>"]);
    let limits = StreamLimits { watchers_max: 2, queue_bytes_max: 1 << 20 };
    let stream = members.stores[0].reader().watch_hub().open_stream(limits, Arc::new(|| {}));
    stream.create(with_previous_values(0)).unwrap();
    stream.create(WatchSpec { watch_id: 1, no_put: true, ..with_previous_values(0) }).unwrap();

    members.apply(vec![put(1, 5)]);
    assert_eq!(stream.request_progress(), None);
    assert_eq!(stream.next(1 << 20), [Delivery::Unreadable { watch_id: 0 }, Delivery::Progress { revision: 6 }]);
}
