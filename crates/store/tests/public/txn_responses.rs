//! Answers of transactions: their bytes are those of the message, whatever the pieces, and large ones are read in turns.

use bytes::Bytes;
use prost::Message;
use quorate_proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use quorate_proto::etcdserverpb::request_op::Request;
use quorate_proto::etcdserverpb::{
    CompactionRequest, Compare, DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest, TxnResponse,
};
use quorate_proto::quoratepb::command::Operation;
use quorate_proto::quoratepb::{Command, CommandBatch};
use quorate_store::apply::outcome::ReplyBody;
use quorate_store::apply::reply::{ReplyFields, TxnReply};
use quorate_store::error::Error;
use quorate_store::reader::TxnProgress;
use quorate_store::storage::revlog::RevLogConfig;
use quorate_store::store::{Bootstrap, Store, StoreConfig};
use quorate_testing::{MemoryDisk, SeededRandom};
use std::sync::Arc;

struct Member {
    store: Store,
    index: u64,
}

impl Member {
    fn new() -> Self {
        let config = StoreConfig { revlog: RevLogConfig { segment_bytes: 100_000, buffer_bytes: 2_000 } };
        let store = Store::open(Arc::new(MemoryDisk::new()), "store", config, Bootstrap::default()).unwrap();
        Self { store, index: 0 }
    }

    fn apply(&mut self, operation: Operation) -> ReplyBody {
        self.index += 1;
        let command = Command { id: 1, operation: Some(operation), ..Command::default() };
        let batch = CommandBatch { commands: vec![command] }.encode_to_vec();
        let mut outcome = self.store.apply_commands(self.index, 1, batch.into(), &|_| true).unwrap();
        outcome.replies.pop().expect("an answer").1.expect("it can be done").body
    }

    fn txn(&mut self, request: TxnRequest) -> TxnReply {
        let ReplyBody::Txn(answered) = self.apply(Operation::Txn(request)) else { panic!("another answer") };
        *answered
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

/// Operations of all kinds; each key is written once.
fn operations(random: &mut SeededRandom, levels: u64, unwritten: &mut Vec<u64>) -> Vec<RequestOp> {
    let mut operations = Vec::new();
    for _ in 0..random.below(6) {
        operations.push(match random.below(5) {
            0 => RequestOp { request: None },
            1 => operation(Request::RequestRange(RangeRequest {
                limit: random.below(4) as i64,
                sort_target: random.below(5) as i32,
                sort_order: random.below(3) as i32,
                keys_only: random.one_in(4),
                count_only: random.one_in(4),
                ..everything()
            })),
            2 if levels > 0 => {
                let success = self::operations(random, levels - 1, unwritten);
                operation(Request::RequestTxn(TxnRequest { success, ..TxnRequest::default() }))
            }
            kind => {
                let Some(number) = unwritten.pop() else { continue };
                let prev_kv = random.one_in(2);
                if kind == 3 {
                    let value = vec![b'v'; random.below(400) as usize].into();
                    let put = PutRequest { key: key(number), value, prev_kv, ..PutRequest::default() };
                    operation(Request::RequestPut(put))
                } else {
                    let delete = DeleteRangeRequest { key: key(number), prev_kv, ..DeleteRangeRequest::default() };
                    operation(Request::RequestDeleteRange(delete))
                }
            }
        });
    }
    operations
}

fn sent(mut fields: ReplyFields, random: &mut SeededRandom) -> Vec<u8> {
    let (announced, mut sent) = (fields.encoded_bytes(), Vec::new());
    loop {
        let mut piece = Vec::new();
        let has_more = fields.next_encoded(&mut piece, 1 + random.below(300) as usize).unwrap();
        sent.extend(piece);
        if !has_more {
            assert_eq!(sent.len() as u64, announced);
            return sent;
        }
    }
}

#[test]
fn the_bytes_of_an_answer_are_those_of_its_message() {
    for seed in 0..60 {
        let random = &mut SeededRandom::new(seed);
        let mut member = Member::new();
        for number in 0..20 {
            let value = vec![b'o'; random.below(300) as usize].into();
            member.apply(Operation::Put(PutRequest { key: key(number), value, ..PutRequest::default() }));
        }
        let mut unwritten: Vec<u64> = (0..25).collect();
        let success = operations(random, 3, &mut unwritten);
        let answered = member.txn(TxnRequest { success, ..TxnRequest::default() });
        let response = TxnResponse { header: None, ..answered.clone().into_response().unwrap() };
        assert_eq!(sent(answered.into_fields(), random), response.encode_to_vec(), "seed {seed}");
    }
}

/// A member of 10,000 keys, and a transaction that compares all of them and reads them twice.
fn large() -> (Member, TxnRequest) {
    let mut member = Member::new();
    for number in 0..10_000 {
        member.apply(Operation::Put(PutRequest { key: key(number), ..PutRequest::default() }));
    }
    let compare = Compare {
        key: "k".into(),
        range_end: "l".into(),
        target: CompareTarget::Version as i32,
        result: CompareResult::Greater as i32,
        target_union: Some(TargetUnion::Version(0)),
    };
    let success = vec![operation(Request::RequestRange(everything())); 2];
    (member, TxnRequest { compare: vec![compare], success, failure: Vec::new() })
}

#[test]
fn a_large_transaction_is_read_in_turns_as_of_one_revision() {
    let (mut member, request) = large();
    let expected = member.txn(request.clone()).into_response().unwrap();
    let reader = member.store.reader();
    let (mut reading, mut turns) = (reader.begin_txn(&request), 0);
    let answered = loop {
        turns += 1;
        match reading.turn(&reader).unwrap() {
            TxnProgress::Done(answered) => break answered,
            TxnProgress::Compacted => panic!("nothing was compacted"),
            TxnProgress::NeedsRange(long) => reading.found(long.run().unwrap().expect("nothing was compacted")),
            TxnProgress::Pending => {
                member.apply(Operation::Put(PutRequest { key: key(turns), ..PutRequest::default() }));
                member.apply(Operation::DeleteRange(DeleteRangeRequest {
                    key: key(9_999 - turns),
                    ..Default::default()
                }));
            }
        }
    };
    assert!(turns >= 4, "{turns}");
    assert_eq!(answered.into_response().unwrap(), expected);
}

#[test]
fn compaction_that_overtakes_a_reading_is_told() {
    let (mut member, request) = large();
    let reader = member.store.reader();
    let mut reading = reader.begin_txn(&request);
    assert!(matches!(reading.turn(&reader), Ok(TxnProgress::Pending)));
    member.apply(Operation::Put(PutRequest { key: key(1), ..PutRequest::default() }));
    member.apply(Operation::Compact(CompactionRequest { revision: reader.revision(), physical: false }));
    assert!(matches!(reading.turn(&reader), Ok(TxnProgress::Compacted)));
    assert!(matches!(reader.read_txn(&request), Ok(answered) if answered.succeeded));
    // A revision below zero is the newest to a range, and compacted to a transaction, as in etcd.
    for revision in [5, -5] {
        let old = RangeRequest { revision, ..everything() };
        let old = TxnRequest { success: vec![operation(Request::RequestRange(old))], ..TxnRequest::default() };
        assert_eq!(reader.read_txn(&old).unwrap_err(), Error::Compacted);
    }
}
