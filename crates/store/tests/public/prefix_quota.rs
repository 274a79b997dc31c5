//! Quotas on prefixes agree with a plain model, also after compactions and restarts.
//!
//! The outcomes here are a stored format. Commands without a verdict follow the frozen rule of release 0.8.0.

use crate::member::{Member, put};
use bytes::Bytes;
use quorate_proto::etcdserverpb::request_op::Request;
use quorate_proto::etcdserverpb::{CompactionRequest, DeleteRangeRequest, PutRequest, RequestOp, TxnRequest};
use quorate_proto::quoratepb::command::Operation;
use quorate_proto::quoratepb::limit::{Kind, Scope};
use quorate_proto::quoratepb::{FeatureLevelSet, Limit, Rank, UsageRequest, Verdict};
use quorate_store::error::Error;
use quorate_store::meta::limits::LIMITS_MAX;
use quorate_testing::SeededRandom;
use std::collections::BTreeMap;

fn limit(prefix: &str, kind: Kind, amount: u64) -> Limit {
    Limit { scope: Scope::Prefix as i32, name: prefix.to_owned().into(), kind: kind as i32, amount, ..Limit::default() }
}

/// Returns the bytes and the number of the keys below `a/`.
fn usage(sizes: &BTreeMap<Bytes, u64>) -> [u64; 2] {
    let limited = sizes.iter().filter(|(key, _)| key.starts_with(b"a/"));
    [limited.clone().map(|(_, bytes)| bytes).sum(), limited.count() as u64]
}

#[test]
fn exactly_the_writes_that_grow_beyond_a_limit_are_refused() {
    let (mut refused, mut shrunk_above) = (0, 0);
    for seed in 0..20 {
        let (mut random, mut member) = (SeededRandom::new(seed), Member::new());
        let mut bounds = [u64::MAX; 2];
        for step in 0..300 {
            if step % 60 == 20 {
                bounds = [random.below(1_500), random.below(10)];
                member.limit(vec![limit("a/", Kind::Bytes, bounds[0]), limit("a/", Kind::Keys, bounds[1])]).unwrap();
            }
            if random.one_in(40) {
                let revision = member.store.reader().revision();
                let _ = member.apply(Operation::Compact(CompactionRequest { revision, physical: false }));
                while member.store.maintain(1 << 20).unwrap() {}
                member = member.restarted();
            }

            let name = |number: u64| format!("{}/{number:02}", if number < 14 { "a" } else { "b" });
            let (before, first) = (member.sizes(), random.below(16));
            let (mut after, mut requests) = (before.clone(), Vec::new());
            for number in first..first + random.below(3) {
                let request = put(&name(number), [0, 5, 126, 127, 128, 129, 300][random.below(7) as usize]);
                after.insert(request.key.clone(), (request.key.len() + request.value.len()) as u64);
                requests.push(Request::RequestPut(request));
            }
            for _ in 0..random.below(6).saturating_sub(3) {
                let (key, range_end) =
                    (Bytes::from(name(first.saturating_sub(random.below(4)))), Bytes::from(name(first)));
                after.retain(|known, _| *known < key || *known >= range_end);
                requests.push(Request::RequestDeleteRange(DeleteRangeRequest { key, range_end, prev_kv: false }));
            }

            let (old, new) = (usage(&before), usage(&after));
            let exceeds = (0..2).any(|kind| new[kind] > bounds[kind] && new[kind] > old[kind]);
            let success = requests.into_iter().map(|request| RequestOp { request: Some(request) }).collect();
            let outcome = member.apply(Operation::Txn(TxnRequest { success, ..TxnRequest::default() }));
            assert_eq!(outcome, if exceeds { Err(Error::OverLimit) } else { Ok(()) }, "seed {seed}, step {step}");
            assert_eq!(member.sizes(), if exceeds { before } else { after });
            refused += u32::from(exceeds);
            shrunk_above += u32::from(!exceeds && new[0] > bounds[0] && new[0] < old[0]);

            let (reader, used) = (member.store.reader(), usage(&member.sizes()));
            assert!(
                reader.access().limits().iter().zip(used).all(|(status, used)| status.used == used),
                "seed {seed}, step {step}"
            );
            let total = reader.usage(&UsageRequest { prefix: "a/".into(), ..UsageRequest::default() }).total.unwrap();
            assert_eq!([total.bytes, total.keys], used);
        }
    }
    assert!(refused > 500 && shrunk_above > 20, "{refused} {shrunk_above}");
}

#[test]
fn a_dry_run_counts_and_lifts_no_real_limit() {
    let mut member = Member::new();
    member.limit(vec![limit("a/", Kind::Keys, 2)]).unwrap();
    member.limit(vec![Limit { dry_run: true, ..limit("a/", Kind::Keys, 1) }]).unwrap();

    let outcomes = ["a/1", "a/2", "a/3"].map(|key| member.apply(Operation::Put(put(key, 1))));
    assert_eq!(outcomes, [Ok(()), Ok(()), Err(Error::OverLimit)]);
    assert_eq!(member.store.reader().access().limits().iter().map(|status| status.hits).collect::<Vec<_>>(), [1, 2]);

    member.limit(vec![limit("a/", Kind::Keys, 3)]).unwrap();
    assert_eq!(member.store.reader().access().limits().len(), 1);
    let many = (0..LIMITS_MAX).map(|number| limit(&number.to_string(), Kind::Keys, 1)).collect();
    assert_eq!(member.limit(many), Err(Error::TooManyLimits));
}

#[test]
fn a_verdict_alone_decides_how_far_a_write_may_exceed_the_quota() {
    let ranks =
        [Rank::Growth, Rank::SmallKey, Rank::Update, Rank::Renewal, Rank::Bookkeeping, Rank::Deletion, Rank::Vital];
    for (quota, rooms) in [
        (1_000, [0, 2_048, 3_072, 4_096, 6_144, 8_192, 73_728]),
        (2_000_000, [0, 250_000, 375_000, 500_000, 750_000, 1_000_000, 1_125_000]),
    ] {
        for (rank, room) in ranks.into_iter().zip(rooms) {
            let mut member = Member::new();
            member.apply(Operation::FeatureLevelSet(FeatureLevelSet { level: 7, timeline: 0 })).unwrap();
            member.limit(vec![limit("a/", Kind::Bytes, quota)]).unwrap();

            // The frozen rule would give this key the highest rank.
            let key = "a/ranges/x";
            let outcomes = [room + 1, room].map(|excess| {
                let mut value = OBJECT.to_vec();
                value.resize((quota + excess) as usize - key.len(), 0);
                let verdict = Verdict { rank: rank as i32, takes_no_lock: false };
                member.apply_with(Operation::Put(PutRequest { value: value.into(), ..put(key, 0) }), Some(verdict))
            });
            assert_eq!(outcomes, [Err(Error::OverLimit), Ok(())], "{rank:?} above {quota}");
        }
    }
}

/// Returns a member whose prefix `a/` holds ten times its quota.
fn far_above_its_quota(level: u32) -> Member {
    let mut member = Member::new();
    member.apply(Operation::FeatureLevelSet(FeatureLevelSet { level, timeline: 0 })).unwrap();
    for (key, bytes) in [("a/large", 98_000), ("a/lease", 600), ("a/pod", 600), ("a/grows", 600)] {
        write(&mut member, key, bytes).unwrap();
    }
    member.limit(vec![limit("a/", Kind::Bytes, 10_000)]).unwrap();
    member
}

fn write(member: &mut Member, key: &str, bytes: u64) -> Result<(), Error> {
    member.apply(Operation::Put(put(key, bytes)))
}

fn used(member: &Member) -> u64 {
    member.store.reader().access().limits()[0].used
}

/// Makes a value longer by `step` bytes at a time, until the quota refuses that.
fn grow(member: &mut Member, step: u64) {
    let first = member.sizes()[&b"a/grows"[..]] - 7;
    assert!(
        (1..1_000).any(|count| write(member, "a/grows", first + count * step).is_err()),
        "it grows without a bound"
    );
}

#[test]
fn maintenance_writes_use_a_bounded_reserve() {
    let mut member = far_above_its_quota(6);
    let before = used(&member);
    assert_eq!(write(&mut member, "a/new", 100), Err(Error::OverLimit));
    assert_eq!(write(&mut member, "a/pod", 900), Err(Error::OverLimit));

    let created = (0..1_000).take_while(|number| write(&mut member, &format!("a/{number}"), 50).is_ok()).count();
    assert!((1..1_000).contains(&created), "{created}");
    let status = PutRequest { value: [&b"k8s\0"[..], &[0; 2_000]].concat().into(), ..put("a/pod", 0) };
    assert_eq!(member.apply(Operation::Put(status)), Ok(()), "new keys leave room for updates");
    grow(&mut member, 100);
    assert_eq!(write(&mut member, "a/lease", 660), Ok(()), "updates leave room for renewals");
    grow(&mut member, 50);
    let full = used(&member);
    assert!(full <= before + before / 4, "{full}");

    // Neither a restart nor the same quota, set again, renews the reserve.
    member = member.restarted();
    member.limit(vec![limit("a/", Kind::Bytes, 10_000)]).unwrap();
    grow(&mut member, 50);
    assert_eq!(used(&member), full);

    // Space that the tenant frees above its quota is not its to fill again.
    write(&mut member, "a/large", 0).unwrap();
    let shrunk = used(&member);
    grow(&mut member, 50);
    assert!((shrunk + 1..=shrunk + shrunk / 4).contains(&used(&member)));
}

/// Writes `head`, followed by zeros.
fn write_object(member: &mut Member, key: &str, head: &[u8], bytes: usize) -> Result<(), Error> {
    let mut value = head.to_vec();
    value.resize(bytes, 0);
    member.apply(Operation::Put(PutRequest { value: value.into(), ..put(key, 0) }))
}

const OBJECT: &[u8] = b"k8s\0\x0a\x00\x12\x07\x0a\x05\x0a\x01p\x38\x01";
const MARKED: &[u8] = b"k8s\0\x0a\x00\x12\x09\x0a\x07\x0a\x01p\x38\x01\x4a\x00";

#[test]
fn growth_leaves_room_for_deletions_and_those_for_the_control_plane() {
    let mut member = far_above_its_quota(6);
    let before = used(&member);
    write_object(&mut member, "a/leases/app/leader", OBJECT, 30).unwrap();
    grow(&mut member, 50);
    grow(&mut member, 1);

    let custom = br#"{"apiVersion":"x/v1","metadata":{"deletionTimestamp":"2027"#;
    let definition = br#"{"kind":"CustomResourceDefinition","metadata":{"deletionTimestamp":"2027"#;
    for head in [OBJECT, br#"{"apiVersion":"x/v1","metadata":{"deletionTimestamp":null"#, b"k8s\0\x12\xff\x7f"] {
        assert_eq!(write_object(&mut member, "a/pod", head, 601), Err(Error::OverLimit));
    }
    assert_eq!(write_object(&mut member, "a/pod", b"k8s:enc:", 1_200), Err(Error::OverLimit));
    assert_eq!(write_object(&mut member, "a/new", MARKED, 600), Err(Error::OverLimit));
    for (head, bytes) in [(&custom[..], 674), (definition, 1_000), (b"k8s:enc:", 1_100), (MARKED, 4_000)] {
        assert_eq!(write_object(&mut member, "a/pod", head, bytes), Ok(()), "{bytes}");
    }

    assert!((40..1_000).any(|size| write_object(&mut member, "a/pod", MARKED, size * 100).is_err()));
    for key in ["a/clusterroles/mine", "a/events/kube-system/e", "a/leases/app/new", "a/pods/kube-system/p"] {
        assert_eq!(write_object(&mut member, key, OBJECT, 500), Err(Error::OverLimit), "{key}");
    }
    member.limit(vec![limit("a/", Kind::Keys, 1)]).unwrap();
    for key in ["a/masterleases/10.0.0.1", "a/clusterroles/system:new", "a/services/endpoints/default/kubernetes"] {
        assert_eq!(write_object(&mut member, key, OBJECT, 3_000), Ok(()), "{key}");
    }
    assert_eq!(write_object(&mut member, "a/leases/app/leader", OBJECT, 200), Ok(()));

    assert!((0..100).any(|name| write_object(&mut member, &format!("a/ranges/{name}"), OBJECT, 3_000).is_err()));
    assert!(used(&member) <= before + before / 2 + (64 << 10));
}

#[test]
fn a_quota_on_bytes_does_not_limit_the_number_of_keys() {
    let mut member = Member::new();
    member.limit(vec![limit("a/", Kind::Bytes, 5_000 * 64)]).unwrap();
    let puts = (0..5_001).map(|name| RequestOp { request: Some(Request::RequestPut(put(&format!("a/{name}"), 0))) });
    member.apply(Operation::Txn(TxnRequest { success: puts.collect(), ..TxnRequest::default() })).unwrap();

    member.apply(Operation::FeatureLevelSet(FeatureLevelSet { level: 6, timeline: 0 })).unwrap();
    assert_eq!(write(&mut member, "a/x", 0), Ok(()));
}

#[test]
fn a_full_prefix_admits_evictions_and_the_accounts_of_controllers() {
    let mut member = far_above_its_quota(6);
    write_object(&mut member, "a/pods/app/p", OBJECT, 30).unwrap();
    grow(&mut member, 50);

    let condition = |status: &[u8]| [OBJECT, b"\x0a\x10DisruptionTarget\x12", status].concat();
    assert_eq!(write_object(&mut member, "a/pods/app/p", &condition(b"\x05False"), 300), Err(Error::OverLimit));
    assert_eq!(write_object(&mut member, "a/pods/app/p", &condition(b"\x04True"), 300), Ok(()));
    assert_eq!(write_object(&mut member, "a/serviceaccounts/app/mine", OBJECT, 300), Err(Error::OverLimit));
    assert_eq!(write_object(&mut member, "a/serviceaccounts/kube-system/ttl-controller", OBJECT, 300), Ok(()));
}

#[test]
fn a_full_prefix_admits_the_updates_that_let_pods_and_volumes_go() {
    let mut member = far_above_its_quota(6);
    let governing = ["a/poddisruptionbudgets/app/x", "a/jobs/app/x", "a/deployments/app/x", "a/persistentvolumes/x"];
    for key in governing.into_iter().chain(["a/pods/jobs/x"]) {
        write_object(&mut member, key, OBJECT, 30).unwrap();
    }
    grow(&mut member, 50);

    assert_eq!(write_object(&mut member, "a/pods/jobs/x", OBJECT, 300), Err(Error::OverLimit));
    assert_eq!(write_object(&mut member, "a/jobs/app/new", OBJECT, 300), Err(Error::OverLimit));
    for key in governing {
        assert_eq!(write_object(&mut member, key, OBJECT, 300), Ok(()), "{key}");
    }
}

#[test]
fn encrypted_updates_leave_room_for_deletion_marks() {
    let mut member = far_above_its_quota(6);
    assert!((4..1_000).any(|step| write_object(&mut member, "a/grows", b"k8s:enc:", step * 200).is_err()));
    for mark in 1..100 {
        assert_eq!(write_object(&mut member, "a/pod", b"k8s:enc:", 600 + mark * 80), Ok(()), "{mark}");
    }
}

#[test]
fn a_log_of_the_previous_level_has_no_reserve() {
    let mut member = far_above_its_quota(5);
    assert_eq!(write(&mut member, "a/lease", 601), Err(Error::OverLimit));
    assert_eq!(write_object(&mut member, "a/masterleases/10.0.0.1", OBJECT, 100), Err(Error::OverLimit));
    member.apply(Operation::FeatureLevelSet(FeatureLevelSet { level: 6, timeline: 0 })).unwrap();
    assert_eq!(write(&mut member, "a/lease", 601), Ok(()));
}

#[test]
fn an_early_compaction_frees_no_more_than_is_needed() {
    for seed in 0..20 {
        let (mut random, mut member) = (SeededRandom::new(seed), Member::new());
        for _ in 0..200 {
            let key = format!("key/{}", random.below(8));
            if random.one_in(10) {
                let delete = DeleteRangeRequest { key: key.into(), range_end: "kez".into(), prev_kv: false };
                member.apply(Operation::DeleteRange(delete)).unwrap();
            } else {
                write(&mut member, &key, [1, 50, 1_000][random.below(3) as usize]).unwrap();
            }
        }
        member = member.restarted();
        let reader = member.store.reader();
        let history_bytes = reader.space().parts().history_bytes;

        let (needed, spare) = (1 + random.below(history_bytes / 2), random.below(2) * 3_000);
        let chosen = reader.space().revision_freeing(needed, spare).unwrap();
        let [before, at] = [chosen - 1, chosen].map(|revision| {
            member.apply(Operation::Compact(CompactionRequest { revision, physical: false })).unwrap();
            while member.store.maintain(1 << 20).unwrap() {}
            history_bytes - reader.space().parts().history_bytes
        });
        assert!(at >= needed && (before < needed || at <= needed + spare), "seed {seed}: {before}, {at}, {needed}");
    }
}
