//! The cost of writes and long reads: it counts bytes, and all members judge an allowance alike.

use bytes::Bytes;
use prost::Message;
use quorate_proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use quorate_proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use quorate_proto::etcdserverpb::request_op::Request;
use quorate_proto::etcdserverpb::{
    CompactionRequest, Compare, DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest,
};
use quorate_proto::quoratepb::command::Operation;
use quorate_proto::quoratepb::{Command, CommandBatch, FeatureLevelSet};
use quorate_store::apply::cost::{Cost, WORK_MAX, allowance, needs_allowance};
use quorate_store::error::Error;
use quorate_store::mvcc::scan::RangeStart;
use quorate_store::storage::revlog::RevLogConfig;
use quorate_store::store::{Bootstrap, Store, StoreConfig};
use quorate_testing::MemoryDisk;
use std::sync::Arc;

const VALUE_BYTES: usize = 1 << 20;

struct Member {
    store: Store,
    index: u64,
}

impl Member {
    /// A member with so many keys, each with a value of so many bytes.
    fn with_keys(keys: u64, value_bytes: usize) -> Self {
        let config = StoreConfig { revlog: RevLogConfig { segment_bytes: 8 << 20, buffer_bytes: 64 << 10 } };
        let store = Store::open(Arc::new(MemoryDisk::new()), "store", config, Bootstrap::default()).unwrap();
        let mut member = Self { store, index: 0 };
        (0..keys).for_each(|number| member.put(number, value_bytes));
        member
    }

    fn apply(&mut self, operation: Operation, allowance: Option<Cost>) -> Result<(), Error> {
        self.index += 1;
        let command = Command { id: 1, operation: Some(operation), caller: None, allowance, ..Command::default() };
        let batch = CommandBatch { commands: vec![command] }.encode_to_vec();
        let mut outcome = self.store.apply_commands(self.index, 1, batch.into(), &|_| true).unwrap();
        outcome.replies.pop().expect("an answer").1.map(drop)
    }

    fn put(&mut self, number: u64, value_bytes: usize) {
        let put = PutRequest { key: key(number), value: vec![b'v'; value_bytes].into(), ..PutRequest::default() };
        self.apply(Operation::Put(put), None).unwrap();
    }

    fn cost(&self, operation: &Operation) -> Option<Cost> {
        self.store.reader().cost(operation, WORK_MAX, &|_| None)
    }
}

fn key(number: u64) -> Bytes {
    format!("k{number:05}").into()
}

fn operation(request: Request) -> RequestOp {
    RequestOp { request: Some(request) }
}

fn everything() -> RangeRequest {
    RangeRequest { key: "k".into(), range_end: "l".into(), ..RangeRequest::default() }
}

fn by_value() -> RangeRequest {
    RangeRequest { sort_target: SortTarget::Value as i32, sort_order: SortOrder::Descend as i32, ..everything() }
}

fn compare_values() -> Compare {
    Compare {
        key: "k".into(),
        range_end: "l".into(),
        target: CompareTarget::Value as i32,
        result: CompareResult::NotEqual as i32,
        target_union: Some(TargetUnion::Value("other".into())),
    }
}

/// A transaction that compares, reads and puts one key.
fn write(compare: Vec<Compare>, ranges: Vec<RangeRequest>) -> Operation {
    let put = Request::RequestPut(PutRequest { key: "result".into(), ..PutRequest::default() });
    let success = ranges.into_iter().map(Request::RequestRange).chain([put]).map(operation).collect();
    Operation::Txn(TxnRequest { compare, success, failure: Vec::new() })
}

#[test]
fn values_that_are_read_count_by_their_bytes() {
    let (large, small) = (Member::with_keys(10, VALUE_BYTES), Member::with_keys(10, 1));
    for costly in [write(vec![compare_values(); 100], vec![]), write(vec![], vec![by_value(); 100])] {
        assert!(needs_allowance(&costly));
        assert_eq!(large.cost(&costly), None);
        assert!(small.cost(&costly).is_some());
    }
    assert!(large.cost(&write(vec![], vec![everything(); 100])).is_some(), "a plain range is read after the apply");
}

#[test]
fn a_kept_value_counts_as_stored() {
    let member = Member::with_keys(2, VALUE_BYTES);
    let keep = |number| PutRequest { key: key(number), ignore_value: true, ..PutRequest::default() };
    let success = (0..2).map(|number| operation(Request::RequestPut(keep(number)))).collect();
    let both = Operation::Txn(TxnRequest { success, ..TxnRequest::default() });

    for (write, values) in [(Operation::Put(keep(0)), 1), (both, 2)] {
        assert!(needs_allowance(&write));
        assert_eq!(member.cost(&write).unwrap().stored / VALUE_BYTES as u64, values);
    }
}

#[test]
fn the_cost_tells_nothing_of_a_value_that_the_caller_may_not_read() {
    let keep = Operation::Put(PutRequest { key: key(0), ignore_value: true, ..PutRequest::default() });
    let cost = |keys, bytes| Member::with_keys(keys, bytes).store.reader().cost(&keep, WORK_MAX, &|_| Some(5_000));
    assert_eq!([cost(1, 1), cost(1, 1_000)], [cost(0, 0); 2]);
}

#[test]
fn a_write_is_refused_if_the_data_outgrew_its_allowance() {
    let keep = Operation::Put(PutRequest { key: key(0), ignore_value: true, ..PutRequest::default() });
    for write in [write(vec![compare_values(); 10], vec![]), keep] {
        let mut member = Member::with_keys(1, 10);
        let first = allowance(member.cost(&write).unwrap(), 0);
        member.put(0, VALUE_BYTES);

        let revision = member.store.reader().revision();
        assert_eq!(member.apply(write.clone(), Some(first)), Err(Error::OverAllowance));
        assert_eq!(member.store.reader().revision(), revision);

        let second = allowance(member.cost(&write).unwrap(), 1);
        assert_eq!(member.apply(write, Some(second)), Ok(()));
    }
}

/// Members forget compacted keys at their own pace, and must still refuse the same writes.
#[test]
fn an_allowance_is_judged_alike_before_and_after_compaction_is_done() {
    let mut members = [(); 2].map(|()| Member::with_keys(1_000, 1));
    for member in &mut members {
        let delete = DeleteRangeRequest { key: key(100), range_end: "l".into(), prev_kv: false };
        member.apply(Operation::DeleteRange(delete), None).unwrap();
        member.put(0, 1);
        let revision = member.store.reader().revision();
        member.apply(Operation::Compact(CompactionRequest { revision, physical: false }), None).unwrap();
    }
    while members[0].store.maintain(1 << 20).unwrap() {}

    let historic = write(vec![], vec![RangeRequest { revision: members[0].store.reader().revision(), ..everything() }]);
    let exact = members[0].cost(&historic).unwrap();
    for member in &mut members {
        let short = Cost { work: exact.work - 1, ..exact };
        assert_eq!(member.apply(historic.clone(), Some(short)), Err(Error::OverAllowance));
        assert_eq!(member.apply(historic.clone(), Some(exact)), Ok(()));
    }
}

#[test]
fn a_sort_of_large_values_is_left_to_another_thread() {
    let reader = Member::with_keys(10, VALUE_BYTES).store.reader();
    assert!(matches!(reader.begin_range(&everything()), Ok(RangeStart::Done(_))));

    let Ok(RangeStart::Long(long)) = reader.begin_range(&by_value()) else { panic!("ten megabytes are sorted") };
    assert!(long.holds_contents());
    assert_eq!(long.run().unwrap().expect("nothing was compacted").count, 10);
}

#[test]
fn last_keys_keep_their_old_price_in_entries_of_level_3() {
    let last = RangeRequest { sort_order: SortOrder::Descend as i32, limit: 1, ..everything() };
    let (mut member, write) = (Member::with_keys(1_000, 1), write(vec![], vec![last]));
    let little = Some(Cost { work: 10_000, stored: 1_000 });

    member.apply(Operation::FeatureLevelSet(FeatureLevelSet { level: 3, timeline: 0 }), None).unwrap();
    assert_eq!(member.cost(&write).unwrap().work, 2 * 1_024 + 1_000 * 4 * (128 + 6));
    assert_eq!(member.apply(write.clone(), little), Err(Error::OverAllowance));

    member.apply(Operation::FeatureLevelSet(FeatureLevelSet { level: 4, timeline: 1 }), None).unwrap();
    assert_eq!(member.apply(write, little), Ok(()));
}
