//! A start reads no history, and every answer is the same before, during and after the backfill.

use crate::index_file::{KEYS, PATH as INDEX};
use crate::member::{Member, RAISE, compact, history, put, text};
use bytes::Bytes;
use prost::Message;
use quorate_proto::etcdserverpb::request_op::Request;
use quorate_proto::etcdserverpb::{DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest};
use quorate_proto::quoratepb::command::Operation;
use quorate_proto::quoratepb::{Command, CommandBatch, Cost, HistoryRequest, RecordsRequest};
use quorate_store::apply::outcome::ReplyBody;
use quorate_store::error::Error;
use quorate_store::kv::range::KeyRange;
use quorate_store::reader::Ranged;
use quorate_store::store::record_repair::Examined;
use quorate_store::watch::{Delivery, StreamLimits, WatchSpec};
use quorate_testing::SeededRandom;
use std::sync::Arc;

const SEGMENT_BYTES: u32 = 4 << 10;
const STEP_BYTES: usize = 5_000;

/// Returns a store with a long history whose `INDEX` is older than its `KEYS`, which is older than its checkpoint.
fn long(log: &[Operation]) -> Member {
    let mut member = Member::with(&log[..log.len() - 100], SEGMENT_BYTES);
    member.settle();
    let index = member.disk.contents(INDEX).unwrap();
    member.follow(&log[..log.len() - 30]).unwrap();
    member.settle();
    member.follow(log).unwrap();
    member.store.checkpoint().unwrap();

    assert!(member.disk.contents(INDEX).unwrap() == index && member.disk.contents(KEYS).is_some());
    member
}

fn first_segment(member: &Member) -> String {
    format!("store/00000001/{:016x}.seg", member.store.snapshot().checkpoint.segments[0].id)
}

fn range(key: &'static str, range_end: &'static str, revision: i64) -> RangeRequest {
    RangeRequest { key: key.into(), range_end: range_end.into(), revision, ..RangeRequest::default() }
}

fn txn(operations: Vec<Request>) -> TxnRequest {
    let success = operations.into_iter().map(|request| RequestOp { request: Some(request) }).collect();
    TxnRequest { success, ..TxnRequest::default() }
}

/// Applies a transaction that writes and has a nested read at `revision`, and returns its reply.
fn write_and_read(member: &mut Member, revision: i64) -> String {
    let write = Request::RequestPut(PutRequest { key: "other".into(), ..PutRequest::default() });
    let read = Request::RequestTxn(txn(vec![Request::RequestRange(range("key/", "key0", revision))]));
    let reply = answer_to(member, Operation::Txn(txn(vec![write, read])), Cost { work: 1 << 28, stored: 1 << 20 });
    let ReplyBody::Txn(answer) = reply.unwrap() else { panic!("a transaction gets the reply of one") };
    format!("{:?}", answer.into_response().unwrap())
}

fn answer_to(member: &mut Member, operation: Operation, allowance: Cost) -> Result<ReplyBody, Error> {
    let command = Command { id: 1, operation: Some(operation), allowance: Some(allowance), ..Command::default() };
    let (index, batch) = (member.store.reader().applied_index() + 1, CommandBatch { commands: vec![command] });
    let outcome = member.store.apply_commands(index, 1, batch.encode_to_vec().into(), &|_| true).unwrap();
    outcome.replies.into_iter().next().unwrap().1.map(|reply| reply.body)
}

fn watch(member: &Member, range: KeyRange, start_revision: i64) -> String {
    let limits = StreamLimits { queue_bytes_max: 1 << 24, watchers_max: 1 };
    let stream = member.store.reader().watch_hub().open_stream(limits, Arc::new(|| {}));
    let (no_put, no_delete, progress_notify) = (false, false, false);
    let spec = WatchSpec { watch_id: 0, range, start_revision, no_put, no_delete, prev_kv: true, progress_notify };
    stream.create(spec).unwrap();

    let deliveries = std::iter::repeat_with(|| stream.next(1 << 24)).take_while(|next| !next.is_empty()).flatten();
    let events = deliveries.flat_map(|delivery| match delivery {
        Delivery::Events { events, .. } => events,
        other => panic!("{other:?}"),
    });
    format!("{:?}", events.collect::<Vec<Bytes>>())
}

/// Asks a store about a revision, and returns its answer as text.
type Question = fn(&mut Member, i64) -> String;

/// Every way to learn something about old versions.
const QUESTIONS: [(&str, Question); 11] = [
    ("range", |member, revision| format!("{:?}", member.keys_at(revision).unwrap())),
    ("key", |member, revision| {
        format!("{:?}", member.store.reader().range(&range("key/007", "", revision)).unwrap().items.decode())
    }),
    ("count", |member, revision| {
        let request = RangeRequest { count_only: true, ..range("key/", "key0", revision) };
        member.store.reader().range(&request).unwrap().count.to_string()
    }),
    ("reading transaction", |member, revision| {
        let request = txn(vec![Request::RequestRange(range("key/", "key0", revision))]);
        format!("{:?}", member.store.reader().read_txn(&request).unwrap().into_response())
    }),
    ("writing transaction", write_and_read),
    ("watch of a key", |member, revision| watch(member, KeyRange::new("key/007".into(), Bytes::new()), revision)),
    ("watch of all", |member, revision| watch(member, KeyRange::all(), revision)),
    ("hash", |member, revision| format!("{:?}", member.store.reader().hash_kv(revision).unwrap())),
    ("history", |member, _| {
        let request = HistoryRequest { key: "key/007".into(), ..HistoryRequest::default() };
        format!("{:?}", member.store.reader().history(&request).unwrap())
    }),
    ("usage", |member, _| format!("{:?}", member.store.reader().usage(&Bytes::new()).unwrap())),
    ("compaction", |member, revision| {
        member.apply(compact(revision + 1)).unwrap();
        member.settle();
        let reader = member.store.reader();
        format!("{} {:?} {:?}", reader.live_bytes(), reader.hash_kv(revision + 1), member.keys_at(revision + 1))
    }),
];

/// Returns a store that has the same records as `member`, and has built its index from the footers.
fn without_index_files(member: &Member) -> Member {
    let disk = member.disk.fork();
    [INDEX, KEYS].into_iter().for_each(|path| disk.overwrite(path, b""));
    Member::open(disk, SEGMENT_BYTES).unwrap()
}

#[test]
fn a_start_reads_no_more_for_ten_times_the_history() {
    let bytes_read = [4, 40].map(|versions| {
        // A third of the history consists of keys that were put once and deleted, as locks and events are.
        let (mut random, mut log) = (SeededRandom::new(1), vec![RAISE]);
        for number in 0..versions * 500 {
            log.push(put(format!("key/{}", number % 500), text(&mut random, 600), 0));
            if number % 4 == 0 {
                let key = Bytes::from(format!("lock/{number}"));
                let deletion = DeleteRangeRequest { key: key.clone(), ..DeleteRangeRequest::default() };
                log.extend([put(key, "", 0), Operation::DeleteRange(deletion)]);
            }
        }
        let mut member = Member::with(&log, 128 << 10);
        member.compress().unwrap();
        assert!(member.compressed().len() > 2 * versions);

        // The active segment is read whole, and has the same bound for any history.
        let active_bytes = member.store.snapshot().checkpoint.segments.last().unwrap().length;
        member.store.close().unwrap();
        let before = member.disk.bytes_read();
        Member::open(member.disk, 128 << 10).unwrap().disk.bytes_read() - before - active_bytes
    });

    // Each file has a few bytes that a start checks, but each version would cost 26.
    assert!(bytes_read[1] < bytes_read[0] + 36 * 500, "{bytes_read:?}");
}

#[test]
fn every_question_is_answered_alike_at_any_step_of_the_backfill() {
    for seed in 0..6 {
        let mut random = SeededRandom::new(seed);
        let mut log = history(seed, 1_500, 100);
        log.insert(400, compact(200));
        let member = long(&log);
        let (later, newest) = (history(seed + 100, 40, 100).split_off(3), member.store.reader().revision());

        for (name, ask) in QUESTIONS {
            let mut pair = [member.copy().unwrap(), without_index_files(&member)];
            let revision = 200 + random.below(newest as u64 - 200) as i64;
            for operation in &later[..random.below(30) as usize] {
                pair[0].store.maintain(STEP_BYTES).unwrap();
                pair.iter_mut().for_each(|member| member.apply(operation.clone()).unwrap());
            }
            assert!(ask(&mut pair[0], revision) == ask(&mut pair[1], revision), "{name} at {revision}, seed {seed}");
        }
    }
}

#[test]
fn reads_and_watches_are_right_at_each_revision_around_the_end_of_the_file() {
    let member = long(&history(1, 1_200, 100));
    let (mut whole, newest) = (without_index_files(&member), member.store.reader().revision());
    for revision in newest - 90..=newest {
        for (name, ask) in [QUESTIONS[0], QUESTIONS[6]] {
            assert!(ask(&mut member.copy().unwrap(), revision) == ask(&mut whole, revision), "{name} at {revision}");
        }
    }
}

#[test]
fn writes_and_reads_of_the_present_do_not_wait_for_the_history() {
    let log = history(2, 1_500, 100);
    let mut member = long(&log[..1_400]).copy().unwrap();
    let before = member.disk.bytes_read();
    member.follow(&log).unwrap();
    let count = RangeRequest { count_only: true, ..range("key/", "key0", member.store.reader().revision() - 100) };
    member.store.reader().range(&count).unwrap();
    assert_eq!(member.disk.bytes_read(), before);

    member.store.reader().range(&RangeRequest { revision: 2, ..count }).unwrap();
    assert!(member.disk.bytes_read() > before + 10_000);
}

#[test]
fn the_history_is_whole_with_any_file_in_the_place_of_the_saved_one() {
    let log = history(3, 1_500, 100);
    let mut member = long(&log);
    let (index, keys) = (member.disk.contents(INDEX).unwrap(), member.disk.contents(KEYS).unwrap());
    let flipped = (0..index.len()).step_by(index.len() / 20).map(|byte| {
        let mut flipped = index.clone();
        flipped[byte] ^= 1;
        flipped
    });

    // This file covers more segments than `keys`.
    history(4, 300, 100).into_iter().skip(3).for_each(|operation| member.apply(operation).unwrap());
    member.settle();
    let newer = member.disk.contents(INDEX).unwrap();
    assert!(newer.len() > index.len());
    let foreign = long(&history(5, 1_500, 100)).disk.contents(INDEX).unwrap();

    member.disk.overwrite(KEYS, &keys);
    let usage = |member: &Member| member.store.reader().usage(&Bytes::new()).unwrap();
    let others = [Vec::new(), index[..index.len() - 8].to_vec(), keys, newer, foreign];
    for (number, file) in flipped.chain(others).enumerate() {
        member.disk.overwrite(INDEX, &file);
        let restarted = member.copy().unwrap();
        restarted.assert_same(&member, &format!("file {number}"));
        assert_eq!(usage(&restarted), usage(&member), "file {number}");
    }
}

#[test]
fn a_store_that_is_closed_during_the_backfill_keeps_its_history() {
    let log = history(6, 2_000, 100);
    let mut member = long(&log[..1_400]).copy().unwrap();
    for (steps, end) in [(0, 1_500), (1, 1_600), (4, 1_700), (12, 1_800), (16, 1_900), (40, 2_000)] {
        (0..steps).for_each(|_| assert!(member.store.maintain(STEP_BYTES).unwrap()));
        member.follow(&log[..end]).unwrap();
        member.store.close().unwrap();

        member = Member::open(member.disk, SEGMENT_BYTES).unwrap();
        member.copy().unwrap().assert_same(&Member::with(&log[..end], 1 << 20), &format!("after {steps} steps"));
    }
}

#[test]
fn a_snapshot_ends_the_backfill() {
    let log = history(7, 1_500, 100);
    let (mut receiver, sender) = (long(&log[..1_400]).copy().unwrap(), Member::with(&log, 2 * SEGMENT_BYTES));
    receiver.store.maintain(STEP_BYTES).unwrap();

    receiver.replace_by(&sender);
    receiver.settle();
    receiver.assert_same(&sender, "received");
}

#[test]
fn a_read_that_fails_during_the_backfill_is_repeated() {
    let member = long(&history(8, 1_500, 100));
    let mut failures = 0;
    for reads in 0..12 {
        let mut restarted = member.copy().unwrap();
        restarted.disk.fail_read_after(reads);
        failures += (0..200).filter(|_| restarted.store.maintain(STEP_BYTES).is_err()).count();
        restarted.disk.cancel_failures();
        restarted.assert_same(&member, &format!("after {reads} reads"));
    }
    assert!(failures > 0);
}

#[test]
fn a_history_that_cannot_be_loaded_is_never_served_in_part() {
    let member = long(&history(9, 1_500, 100));
    let path = first_segment(&member);
    member.disk.overwrite(INDEX, b"");
    member.disk.flip_bit(&path, member.disk.contents(&path).unwrap().len() - 1, 0);
    member.copy().unwrap().assert_same(&member, "a broken footer is rebuilt from the records");

    member.disk.flip_bit(&path, 100, 0);
    let mut damaged = member.copy().unwrap();
    while damaged.store.maintain(STEP_BYTES).unwrap() {}
    assert!(damaged.store.reader().corrupt_reason().unwrap().contains(&path));
    assert_eq!(damaged.keys_at(500), Err(Error::Corrupt));
    assert_eq!(damaged.store.reader().examine(), Examined::TooMany);

    // A member without others goes on with its current keys, also after the next start.
    damaged.apply(put("new", "value", 0)).unwrap();
    let current = damaged.keys_at(0).unwrap();
    damaged.store.close().unwrap();
    let restarted = Member::open(damaged.disk, SEGMENT_BYTES).unwrap();
    assert_eq!((restarted.keys_at(0), restarted.keys_at(500)), (Ok(current), Err(Error::Corrupt)));
}

#[test]
fn a_file_that_is_unreadable_only_for_a_moment_is_whole_again() {
    let mut sound = Member::with(&history(13, 600, 3_000), 16 << 10);
    sound.settle();
    sound.compress().unwrap();
    sound.disk.overwrite(INDEX, b"");
    let (mut member, path) = (sound.copy().unwrap(), &sound.compressed()[0]);
    let flip_directories = |member: &Member| {
        let length = member.disk.contents(path).unwrap().len();
        [50, length - 20].into_iter().for_each(|byte| member.disk.flip_bit(path, byte, 0));
    };

    flip_directories(&member);
    while member.store.maintain(STEP_BYTES).unwrap() {}
    assert!(member.store.reader().corrupt_reason().is_some());

    flip_directories(&member);
    assert_eq!(member.store.reader().examine(), Examined::Whole);
    member.assert_same(&sound, "readable again");
}

#[test]
fn a_compacted_revision_is_refused_without_loading_the_history() {
    let mut log = history(14, 1_500, 100);
    log.insert(400, compact(200));
    let mut member = long(&log).copy().unwrap();
    let before = member.disk.bytes_read();

    assert_eq!(member.keys_at(100), Err(Error::Compacted));
    member.apply(Operation::Txn(txn(vec![Request::RequestRange(range("key/007", "", 100))]))).unwrap();
    assert_eq!(member.disk.bytes_read(), before);
    assert!(matches!(member.store.reader().begin_range(&range("key/007", "", 200)), Ok(Ranged::Long(_))));
}

#[test]
fn a_member_that_has_just_started_refuses_the_same_costly_writes() {
    let member = long(&history(15, 1_500, 100));
    let read = Request::RequestRange(range("key/", "key0", member.store.reader().revision()));
    let operation = Operation::Txn(txn(vec![
        read,
        Request::RequestPut(PutRequest { key: "other".into(), ..PutRequest::default() }),
    ]));
    let cost = member.store.reader().cost(&operation, u64::MAX, &|_| None).unwrap();

    for (work, fits) in [(cost.work, true), (cost.work - 1, false)] {
        let mut started = member.copy().unwrap();
        assert_eq!(answer_to(&mut started, operation.clone(), Cost { work, ..cost }).is_ok(), fits);
    }
}

#[test]
fn a_start_saves_no_file_again() {
    let mut member = long(&history(16, 1_500, 100));
    member.settle();
    let mut restarted = member.copy().unwrap();
    let before = restarted.disk.operations();
    while restarted.store.maintain(STEP_BYTES).unwrap() {}
    assert_eq!(restarted.disk.operations(), before);
}

#[test]
fn a_broken_old_version_is_repaired_before_the_backfill_has_begun() {
    let sound = long(&history(10, 1_500, 100));
    let mut member = sound.copy().unwrap();
    member.disk.flip_bit(&first_segment(&member), 100, 0);
    assert!(!member.scrub());

    let reader = member.store.reader();
    assert_eq!(reader.examine(), Examined::Wanted(1));
    let reply = sound.store.reader().lend(&RecordsRequest { records: reader.wanted() });
    assert_eq!(reader.repair_records(2, reply).left, 0);
    member.store.renew();
    member.settle();
    member.copy().unwrap().assert_same(&sound, "repaired");
}

#[test]
fn a_file_whose_unread_directories_are_both_broken_comes_back_with_a_snapshot() {
    let mut sound = Member::with(&history(11, 600, 3_000), 16 << 10);
    sound.settle();
    sound.compress().unwrap();
    let (damaged, path) = (sound.copy().unwrap(), &sound.compressed()[0]);
    let length = damaged.disk.contents(path).unwrap().len();
    [50, length - 20].into_iter().for_each(|byte| damaged.disk.flip_bit(path, byte, 0));

    let mut member = damaged.copy().unwrap();
    let reader = member.store.reader();
    assert!(!member.scrub() && reader.corrupt_reason().unwrap().contains("both directories"));
    assert_eq!(reader.examine(), Examined::TooMany);

    member.replace_by(&sound);
    let restarted = member.copy().unwrap();
    assert!(restarted.scrub());
    restarted.assert_same(&sound, "repaired");
}

#[test]
fn an_unreadable_file_is_dropped_once_all_its_records_are_compacted() {
    let mut sound = Member::with(&history(17, 600, 3_000), 16 << 10);
    sound.settle();
    sound.compress().unwrap();
    let path = sound.compressed().swap_remove(0);
    let length = sound.disk.contents(&path).unwrap().len();
    let mut member = sound.copy().unwrap();
    [50, length - 20].into_iter().for_each(|byte| member.disk.flip_bit(&path, byte, 0));
    assert!(!member.scrub());
    assert_eq!(member.store.reader().examine(), Examined::TooMany);

    for member in [&mut member, &mut sound] {
        (0..150).for_each(|number| member.apply(put(format!("key/{number:03}"), "new", 0)).unwrap());
        member.apply(compact(member.store.reader().revision())).unwrap();
        member.settle();
    }
    assert_eq!(member.store.reader().examine(), Examined::Whole);
    member.store.renew();
    member.settle();

    assert!(member.disk.contents(&path).is_none());
    member.copy().unwrap().assert_same(&sound, "without the file");
}

#[test]
fn the_newest_versions_are_saved_only_while_the_history_is_long() {
    let mut member = long(&history(12, 1_500, 100));
    for (revision, is_long) in [(30, true), (member.store.reader().revision(), false)] {
        let before = member.disk.contents(KEYS).unwrap();
        member.apply(compact(revision)).unwrap();
        member.settle();

        let keys = member.disk.contents(KEYS);
        assert_eq!(keys.is_some(), is_long, "after a compaction at {revision}");
        assert!(keys != Some(before), "even a small compaction outdates the file");
    }
}
