//! Opens a store in memory, and writes and reads single keys.

use prost::Message;
use quorate_proto::etcdserverpb::{PutRequest, RangeRequest};
use quorate_proto::quoratepb::command::Operation;
use quorate_proto::quoratepb::{Command, CommandBatch};
use quorate_store::storage::revlog::RevLogConfig;
use quorate_store::store::{Bootstrap, Store, StoreConfig};
use quorate_testing::MemoryDisk;
use std::sync::Arc;

pub(crate) fn open(disk: &Arc<MemoryDisk>) -> Store {
    let config = StoreConfig { revlog: RevLogConfig { segment_bytes: 4_096, buffer_bytes: 512 } };
    Store::open(disk.clone(), "store", config, Bootstrap::default()).unwrap()
}

pub(crate) fn apply(store: &mut Store, index: u64, operation: Operation) {
    let batch =
        CommandBatch { commands: vec![Command { id: index, operation: Some(operation), ..Command::default() }] };
    let outcome = store.apply_commands(index, 1, batch.encode_to_vec().into(), &|_| true).unwrap();
    assert!(outcome.replies[0].1.is_ok(), "{:?}", outcome.replies);
}

pub(crate) fn put(key: &str, value: &str) -> Operation {
    Operation::Put(PutRequest { key: key.to_owned().into(), value: value.to_owned().into(), ..PutRequest::default() })
}

pub(crate) fn get(store: &Store, key: &str, revision: i64) -> Option<String> {
    let request = RangeRequest { key: key.to_owned().into(), revision, ..RangeRequest::default() };
    let found = store.reader().range(&request).unwrap().items.decode().unwrap();
    found.first().map(|kv| String::from_utf8(kv.value.to_vec()).unwrap())
}
