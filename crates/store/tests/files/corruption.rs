//! A broken record keeps its version, and costs only the requests that need its value.

use crate::member::{Member, RAISE, compact, history, put};
use quorate_proto::etcdserverpb::{DeleteRangeRequest, RangeRequest};
use quorate_proto::quoratepb::command::Operation;
use quorate_store::error::Error;
use quorate_store::kv::range::KeyRange;
use quorate_store::store::record_repair::DamageReport;
use quorate_store::watch::{Delivery, StreamLimits, WatchSpec, WatchStream};
use std::ops::Range;
use std::sync::Arc;

const FIRST: &str = "store/00000001/0000000000000001.seg";

fn zero(member: &Member, bytes: Range<usize>) {
    let mut contents = member.disk.contents(FIRST).unwrap();
    contents[bytes].fill(0);
    member.disk.overwrite(FIRST, &contents);
}

/// Returns a store whose first record is that of `bad/key`, followed by 100 others.
fn with_one_bad_key(segment_bytes: u32) -> Member {
    let others = (0..100).map(|number| put(format!("good/{number}"), "value", 0));
    Member::with(&[RAISE, put("bad/key", vec![1; 500], 0)].into_iter().chain(others).collect::<Vec<_>>(), segment_bytes)
}

fn count(member: &Member, key: &'static str, keys_only: bool) -> Result<usize, Error> {
    let request = RangeRequest { key: key.into(), range_end: "z".into(), keys_only, ..RangeRequest::default() };
    Ok(member.store.reader().range(&request)?.items.decode()?.len())
}

pub(crate) fn watch(member: &Member, prefix: &'static [u8]) -> WatchStream {
    watch_range(member, KeyRange::of_prefix(prefix), false)
}

fn watch_range(member: &Member, range: KeyRange, only_deletions: bool) -> WatchStream {
    let limits = StreamLimits { watchers_max: 1, queue_bytes_max: 1 << 20 };
    let stream = member.store.reader().watch_hub().open_stream(limits, Arc::new(|| {}));
    let spec = WatchSpec {
        watch_id: 0,
        range,
        start_revision: 1,
        no_put: only_deletions,
        no_delete: false,
        prev_kv: !only_deletions,
        progress_notify: false,
    };
    stream.create(spec).unwrap();
    stream
}

pub(crate) fn next(stream: &WatchStream) -> Vec<Delivery> {
    stream.next(1 << 20)
}

#[test]
fn a_store_starts_with_a_lost_block_and_serves_everything_else() {
    for segment_bytes in [2 << 10, 1 << 20] {
        let sound = with_one_bad_key(segment_bytes);
        let damaged = sound.copy().unwrap();
        zero(&damaged, 0..512);

        let mut member = damaged.copy().unwrap();
        assert_eq!(next(&watch(&member, b"good/")), next(&watch(&sound, b"good/")));
        assert_eq!([count(&member, "good/", false), count(&member, "bad/", true)], [Ok(100), Ok(101)]);
        assert_eq!(count(&member, "bad/", false), Err(Error::Corrupt));

        let waiting = watch(&member, b"bad/");
        assert_eq!(next(&waiting), []);
        member.repair_from(&sound);
        assert_eq!(next(&waiting), next(&watch(&sound, b"bad/")));
        member.copy().unwrap().assert_same(&sound, "repaired");
    }
}

#[test]
fn a_watcher_of_deletions_needs_no_record() {
    let delete = Operation::DeleteRange(DeleteRangeRequest { key: "lock".into(), ..DeleteRangeRequest::default() });
    let sound = Member::with(&[RAISE, put("lock", "holder", 0), delete], 1 << 20);
    let damaged = sound.copy().unwrap();
    zero(&damaged, 16..sound.disk.contents(FIRST).unwrap().len());

    for end in ["", "z"] {
        let [found, expected] =
            [&damaged, &sound].map(|member| next(&watch_range(member, KeyRange::new("lock".into(), end.into()), true)));
        assert!(found == expected && !found.is_empty(), "{found:?}");
    }
}

#[test]
fn a_broken_record_that_is_dead_costs_nothing() {
    let mut damaged = with_one_bad_key(1 << 20);
    damaged.apply(put("bad/key", "new", 0)).unwrap();
    damaged.apply(compact(103)).unwrap();
    damaged.maintain().unwrap();
    zero(&damaged, 16..200);

    let mut member = damaged.copy().unwrap();
    assert_eq!(member.store.point_in_time().records().unwrap().map(Result::unwrap).count(), 101);
    assert_eq!(member.store.reader().repair().examine(), DamageReport::Intact);
    member.maintain().unwrap();
    assert!(member.copy().unwrap().scrub());
}

#[test]
fn two_members_with_different_lost_blocks_repair_each_other() {
    let mut log = history(1, 600, 100);
    log.push(compact(150));
    let mut sound = Member::with(&log, 32 << 10);
    sound.maintain().unwrap();

    // The second member also loses its footer, which its dead records then keep from being rebuilt.
    let (mut first, mut second) = (sound.copy().unwrap(), sound.copy().unwrap());
    let length = sound.disk.contents(FIRST).unwrap().len();
    zero(&first, 8_192..12_288);
    zero(&second, 0..4_096);
    zero(&second, length - 100..length);
    assert!(!first.scrub() && !second.scrub());

    second.store.reader().repair().examine();
    first.repair_from(&second);
    second.repair_from(&first);
    for member in [first, second] {
        member.copy().unwrap().assert_same(&sound, "repaired");
    }
}

#[test]
fn a_file_of_another_store_is_found_and_none_of_it_is_recovered() {
    let [own, other] = ["own", "not"].map(|value| {
        let log: Vec<Operation> = (100..400).map(|number| put(format!("key/{number}"), value, 0)).collect();
        Member::with(&log, 4 << 10)
    });
    let path = "store/00000001/0000000000000001.seg";
    own.disk.overwrite(path, &other.disk.contents(path).unwrap());

    let (losses, pairs) = own.recover();
    assert!(matches!(&losses.gaps[..], [gap] if gap.path == path), "{losses:?}");
    assert!(pairs.iter().all(|pair| pair.value == "own"));

    let restarted = own.copy().unwrap();
    assert!(!restarted.scrub() && other.scrub());
    assert_eq!(restarted.store.reader().repair().examine(), DamageReport::TooMany);
    assert!(restarted.keys_at(0).is_err());
    assert!(restarted.store.point_in_time().records().unwrap().any(|record| record.is_err()));
}
