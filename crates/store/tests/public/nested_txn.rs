//! Tests transactions at the limit of their nesting.

use crate::plain_store::{apply, get, open};
use quorate_proto::etcdserverpb::request_op::Request;
use quorate_proto::etcdserverpb::{PutRequest, RequestOp, TxnRequest};
use quorate_proto::quoratepb::command::Operation;
use quorate_proto::shape::TXN_LEVELS_MAX;
use quorate_testing::MemoryDisk;
use std::sync::Arc;

/// The thread that applies has twice this stack, with frames as large as here.
#[test]
fn transactions_as_deep_as_they_may_be_need_no_large_stack() {
    let work = || {
        let mut operation =
            RequestOp { request: Some(Request::RequestPut(PutRequest { key: "k".into(), ..PutRequest::default() })) };
        for _ in 1..TXN_LEVELS_MAX {
            let txn = TxnRequest { success: vec![operation], ..TxnRequest::default() };
            operation = RequestOp { request: Some(Request::RequestTxn(txn)) };
        }
        let mut store = open(&Arc::new(MemoryDisk::new()));
        apply(&mut store, 1, Operation::Txn(TxnRequest { success: vec![operation], ..TxnRequest::default() }));
        assert_eq!(get(&store, "k", 0).as_deref(), Some(""));
    };
    std::thread::Builder::new().stack_size(1 << 20).spawn(work).unwrap().join().unwrap();
}
