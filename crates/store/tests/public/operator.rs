//! Authors, limits on prefixes, and the listings for operators agree with a plain model, also after compactions and restarts.

use bytes::Bytes;
use prost::Message;
use quorate_proto::etcdserverpb::request_op::Request;
use quorate_proto::etcdserverpb::{
    CompactionRequest, DeleteRangeRequest, LeaseGrantRequest, PutRequest, RangeRequest, RequestOp, TxnRequest,
};
use quorate_proto::quoratepb::command::Operation;
use quorate_proto::quoratepb::limit::{Kind, Scope};
use quorate_proto::quoratepb::{
    Author, BrowseRequest, Command, CommandBatch, FeatureLevelSet, HistoryRequest, LeaseExpire, Limit, LimitChange,
};
use quorate_store::error::Error;
use quorate_store::meta::limits::LIMITS_MAX;
use quorate_store::storage::revlog::RevLogConfig;
use quorate_store::store::{Bootstrap, Store, StoreConfig};
use quorate_testing::{MemoryDisk, SeededRandom};
use std::collections::BTreeMap;
use std::sync::Arc;

struct Member {
    disk: Arc<MemoryDisk>,
    store: Store,
}

impl Member {
    fn open(disk: Arc<MemoryDisk>) -> Self {
        let config = StoreConfig { revlog: RevLogConfig { segment_bytes: 2_000, buffer_bytes: 100 } };
        Self { store: Store::open(disk.clone(), "store", config, Bootstrap::default()).unwrap(), disk }
    }

    fn new() -> Self {
        let mut member = Self::open(Arc::new(MemoryDisk::new()));
        member.apply(Operation::FeatureLevelSet(FeatureLevelSet { level: 3, timeline: 0 })).unwrap();
        member
    }

    fn restarted(self) -> Self {
        self.store.close().unwrap();
        Self::open(self.disk)
    }

    /// Applies a command whose author is named after the revision that it would write.
    fn apply(&mut self, operation: Operation) -> Result<(), Error> {
        let reader = self.store.reader();
        let author = Author { unix_s: 1, user: format!("user {}", reader.revision() + 1), ..Author::default() };
        let author = if matches!(operation, Operation::LeaseExpire(_)) { Vec::new() } else { author.encode_to_vec() };
        let command = Command { id: 1, operation: Some(operation), author: author.into(), ..Command::default() };

        let batch = CommandBatch { commands: vec![command] }.encode_to_vec().into();
        self.store
            .apply_commands(reader.applied_index() + 1, 1, batch, &|_| true)
            .unwrap()
            .replies
            .remove(0)
            .1
            .map(drop)
    }

    fn limit(&mut self, set: Vec<Limit>) -> Result<(), Error> {
        self.apply(Operation::LimitChange(Box::new(LimitChange { set, ..LimitChange::default() })))
    }

    /// Returns the bytes of each key with its value.
    fn sizes(&self) -> BTreeMap<Bytes, u64> {
        let all = RangeRequest { key: "\0".into(), range_end: "\0".into(), ..RangeRequest::default() };
        let kvs = self.store.reader().range(&all).unwrap().items.decode().unwrap();
        kvs.into_iter().map(|kv| (kv.key.clone(), (kv.key.len() + kv.value.len()) as u64)).collect()
    }
}

fn put(key: &str, value_bytes: u64) -> PutRequest {
    PutRequest { key: key.to_owned().into(), value: vec![b'v'; value_bytes as usize].into(), ..PutRequest::default() }
}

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
            let total = reader.usage(&"a/".into()).total.unwrap();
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
fn a_version_keeps_its_author_as_long_as_it_is_kept() {
    let mut member = Member::new();
    for number in 0..100 {
        member.apply(Operation::Put(put(if number == 0 { "old" } else { "k" }, 30))).unwrap();
    }
    member.apply(Operation::LeaseGrant(LeaseGrantRequest { ttl: 5, id: 7 })).unwrap();
    member.apply(Operation::Put(PutRequest { lease: 7, ..put("k", 1) })).unwrap();
    member.apply(Operation::LeaseExpire(LeaseExpire { id: 7, term: 1, renewals: 1, unix_s: 9 })).unwrap();
    member.apply(Operation::Compact(CompactionRequest { revision: 100, physical: false })).unwrap();

    for _ in 0..2 {
        let history = |key: &'static str, before, limit| {
            let page = member
                .store
                .reader()
                .history(&HistoryRequest { key: key.into(), before, limit, serializable: false })
                .unwrap();
            (
                page.versions
                    .into_iter()
                    .map(|it| (it.revision, it.user, it.unix_s, it.ended_lease))
                    .collect::<Vec<_>>(),
                page.more,
            )
        };
        let by_user = |revision| (revision, format!("user {revision}"), 1, 0);
        assert_eq!(history("old", 0, 0), (vec![by_user(2)], false));
        assert_eq!(history("k", 0, 2), (vec![(103, String::new(), 9, 7), by_user(102)], true));
        assert_eq!(history("k", 102, 0), (vec![by_user(101), by_user(100)], false));

        while member.store.maintain(1 << 20).unwrap() {}
        member = member.restarted();
    }
}

/// Releases below feature level 3 must still be able to read the store.
#[test]
fn no_author_is_stored_below_the_feature_level() {
    let mut member = Member::open(Arc::new(MemoryDisk::new()));
    member.apply(Operation::Put(put("k", 1))).unwrap();
    assert!(member.store.point_in_time().records().unwrap().all(|record| record.unwrap().author.is_empty()));
}

#[test]
fn browsing_stays_within_its_range_and_goes_on_where_it_stopped() {
    let mut member = Member::new();
    for key in ["p/a", "p/d/", "p/d/1", "p/d/2/x", "p/e/1", "p/e/2", "q/d/1"] {
        member.apply(Operation::Put(put(key, 1))).unwrap();
    }

    let listed = |range_end: &'static str, contains: &'static str| {
        let (range_end, contains) = (range_end.into(), contains.into());
        let mut request =
            BrowseRequest { key: "p/".into(), range_end, depth: 2, limit: 1, contains, serializable: false };
        let mut names = Vec::new();
        while !request.key.is_empty() {
            let page = member.store.reader().browse(&request);
            names.extend(page.entries.iter().map(|entry| format!("{} {}", entry.name.escape_ascii(), entry.keys)));
            request.key = page.next;
        }
        names
    };
    assert_eq!(listed("p0", ""), ["p/a 0", "p/d/ 0", "p/d/ 2", "p/e/ 2"]);
    assert_eq!(listed("p/e/2", ""), ["p/a 0", "p/d/ 0", "p/d/ 2", "p/e/ 1"]);
    assert_eq!(listed("p0", "/1"), ["p/d/1 0", "p/e/1 0"]);
    assert!(listed("p0", "p").is_empty() && listed("", "").is_empty());
}
