//! Keys whose newest version names a lease that does not exist, as an imported etcd may hold them: a later grant of the id takes them,
//! on every member alike, whenever that member started and wherever its store came from.

use bytes::Bytes;
use prost::Message;
use quorate_proto::etcdserverpb::{LeaseGrantRequest, LeaseRevokeRequest, PutRequest};
use quorate_proto::mvccpb::KeyValue;
use quorate_proto::quoratepb::command::Operation;
use quorate_proto::quoratepb::{Checkpoint, Command, CommandBatch};
use quorate_store::kv::revision::Revision;
use quorate_store::storage::revlog::RevLogConfig;
use quorate_store::store::builder::StoreBuilder;
use quorate_store::store::{Bootstrap, Store, StoreConfig};
use quorate_testing::MemoryDisk;
use std::sync::Arc;

const LEASE: i64 = 7;
const CONFIG: RevLogConfig = RevLogConfig { segment_bytes: 400, buffer_bytes: 100 };

fn open(disk: &Arc<MemoryDisk>) -> Store {
    Store::open(disk.clone(), "store", StoreConfig { revlog: CONFIG }, Bootstrap::default()).unwrap()
}

/// A store as an import makes it: ten keys, every second of which names the lease, though none has a record.
fn imported() -> Arc<MemoryDisk> {
    let disk = Arc::new(MemoryDisk::new());
    let mut seed = StoreBuilder::begin(disk.clone(), "store", CONFIG).unwrap();
    for main in 2..12 {
        let lease = if main % 2 == 0 { LEASE } else { 0 };
        let (key, value) = (format!("k{main:02}").into(), "imported".into());
        let fields = KeyValue { key, create_revision: main, mod_revision: main, version: 1, value, lease };
        seed.append(Revision { main, sub: 0 }, false, &fields.encode_to_vec()).unwrap();
    }
    seed.finish(Checkpoint { applied_index: 1, compact_revision: -1, ..Checkpoint::default() }).unwrap();
    disk
}

fn apply(store: &mut Store, operation: Operation) {
    let index = store.reader().applied_index() + 1;
    let batch = CommandBatch { commands: vec![Command { id: 1, operation: Some(operation), ..Command::default() }] };
    let outcome = store.apply_commands(index, 1, batch.encode_to_vec().into(), &|_| true).unwrap();
    assert!(outcome.replies[0].1.is_ok(), "{:?}", outcome.replies);
}

/// Sends one member's store to a new member.
fn sent(from: &Store) -> Store {
    let mut to = open(&Arc::new(MemoryDisk::new()));
    let mut sink = to.receive().unwrap();
    let mut source = from.snapshot().source().unwrap();
    while let Some(piece) = source.next().unwrap() {
        sink.write(&piece).unwrap();
    }
    to.install(sink.finish().unwrap()).unwrap();
    to
}

/// If only members that started after the grant attached these keys, a revocation would delete them on some members only.
#[test]
fn a_later_grant_takes_them_on_every_member() {
    let disks = [imported(), imported()];
    let [mut running, mut restarted] = disks.each_ref().map(open);
    let mut received_before = sent(&running);
    let put = |key: &str, ignore_lease| {
        let key = Bytes::copy_from_slice(key.as_bytes());
        Operation::Put(PutRequest { key, value: "new".into(), ignore_lease, ..PutRequest::default() })
    };
    for store in [&mut running, &mut restarted, &mut received_before] {
        // One key leaves the lease before there is one, one goes on naming it.
        apply(store, put("k02", false));
        apply(store, put("k04", true));
        apply(store, Operation::LeaseGrant(LeaseGrantRequest { id: LEASE, ttl: 60 }));
    }
    restarted.close().unwrap();
    let restarted = open(&disks[1]);
    let received = sent(&running);
    let mut stores = [running, restarted, received_before, received];
    let expected = ["k04", "k06", "k08", "k10"].map(Bytes::from);
    for store in &stores {
        assert_eq!(store.reader().leases().keys(LEASE), expected);
    }
    stores.iter_mut().for_each(|store| apply(store, Operation::LeaseRevoke(LeaseRevokeRequest { id: LEASE })));
    let state = |store: &Store| {
        let checkpoint = store.snapshot().checkpoint;
        // Where the records lie, and where the store came from, is each member's own.
        let checkpoint = Checkpoint { segments: Vec::new(), received_index: 0, ..checkpoint };
        (store.reader().stats().keys, store.reader().hash_kv(0).unwrap(), checkpoint.encode_to_vec())
    };
    assert_eq!(state(&stores[0]).0, 6);
    for store in &stores {
        assert_eq!(state(store), state(&stores[0]));
    }
}
