//! A store that applies the commands of a user, and that can restart.

use bytes::Bytes;
use prost::Message;
use quorate_proto::etcdserverpb::{PutRequest, RangeRequest};
use quorate_proto::quoratepb::command::Operation;
use quorate_proto::quoratepb::{Author, Command, CommandBatch, FeatureLevelSet, Limit, LimitChange, Verdict};
use quorate_store::error::Error;
use quorate_store::storage::revlog::RevLogConfig;
use quorate_store::store::{Bootstrap, Store, StoreConfig};
use quorate_testing::MemoryDisk;
use std::collections::BTreeMap;
use std::sync::Arc;

pub(crate) struct Member {
    pub(crate) disk: Arc<MemoryDisk>,
    pub(crate) store: Store,
}

impl Member {
    pub(crate) fn open(disk: Arc<MemoryDisk>) -> Self {
        let config = StoreConfig { revlog: RevLogConfig { segment_bytes: 2_000, buffer_bytes: 100 } };
        Self { store: Store::open(disk.clone(), "store", config, Bootstrap::default()).unwrap(), disk }
    }

    pub(crate) fn new() -> Self {
        let mut member = Self::open(Arc::new(MemoryDisk::new()));
        member.apply(Operation::FeatureLevelSet(FeatureLevelSet { level: 3, timeline: 0 })).unwrap();
        member
    }

    pub(crate) fn restarted(self) -> Self {
        self.store.close().unwrap();
        Self::open(self.disk)
    }

    /// Applies a command whose author is named after the revision that it would write.
    pub(crate) fn apply(&mut self, operation: Operation) -> Result<(), Error> {
        self.apply_with(operation, None)
    }

    pub(crate) fn apply_with(&mut self, operation: Operation, verdict: Option<Verdict>) -> Result<(), Error> {
        let reader = self.store.reader();
        let author = Author { unix_s: 1, user: format!("user {}", reader.revision() + 1), ..Author::default() };
        let author = if matches!(operation, Operation::LeaseExpire(_)) { Vec::new() } else { author.encode_to_vec() };
        let command =
            Command { id: 1, operation: Some(operation), author: author.into(), verdict, ..Command::default() };

        let batch = CommandBatch { commands: vec![command] }.encode_to_vec().into();
        self.store
            .apply_commands(reader.applied_index() + 1, 1, batch, &|_| true)
            .unwrap()
            .replies
            .remove(0)
            .1
            .map(drop)
    }

    pub(crate) fn limit(&mut self, set: Vec<Limit>) -> Result<(), Error> {
        self.apply(Operation::LimitChange(Box::new(LimitChange { set, ..LimitChange::default() })))
    }

    /// Returns the bytes of each key with its value.
    pub(crate) fn sizes(&self) -> BTreeMap<Bytes, u64> {
        let all = RangeRequest { key: "\0".into(), range_end: "\0".into(), ..RangeRequest::default() };
        let kvs = self.store.reader().range(&all).unwrap().items.decode().unwrap();
        kvs.into_iter().map(|kv| (kv.key.clone(), (kv.key.len() + kv.value.len()) as u64)).collect()
    }
}

pub(crate) fn put(key: &str, value_bytes: u64) -> PutRequest {
    PutRequest { key: key.to_owned().into(), value: vec![b'v'; value_bytes as usize].into(), ..PutRequest::default() }
}
