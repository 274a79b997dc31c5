//! A compaction frees space and keeps the live versions, also across restarts and rewrites.

use crate::plain_store::{apply, get, open, put};
use quorate_proto::etcdserverpb::CompactionRequest;
use quorate_proto::quoratepb::command::Operation;
use quorate_testing::MemoryDisk;
use std::sync::Arc;

#[test]
fn keeps_what_it_was_told_over_restarts_and_compaction() {
    let disk = Arc::new(MemoryDisk::new());
    let mut store = open(&disk);
    let mut index = 0;
    for round in 0..20 {
        for key in 0..50 {
            index += 1;
            apply(&mut store, index, put(&format!("key{key:02}"), &format!("value {key} {round}")));
        }
        if round % 5 == 4 {
            index += 1;
            let revision = store.reader().revision() - 60;
            apply(&mut store, index, Operation::Compact(CompactionRequest { revision, physical: false }));
            while store.maintain(1 << 16).unwrap() {}
            store.checkpoint().unwrap();
        }
        if round % 7 == 6 {
            let (digest, hash) = (store.reader().stats().digest, store.reader().hash_kv(0).unwrap());
            store.close().unwrap();
            store = open(&disk);
            assert_eq!((store.reader().stats().digest, store.reader().hash_kv(0).unwrap()), (digest, hash));
        }
    }
    assert_eq!(store.reader().revision(), 1_001);
    for key in 0..50 {
        assert_eq!(get(&store, &format!("key{key:02}"), 0), Some(format!("value {key} 19")));
        assert_eq!(get(&store, &format!("key{key:02}"), 951), Some(format!("value {key} 18")));
    }
    assert!(disk.total_bytes() < 60_000, "compaction gives space back: {}", disk.total_bytes());
}

/// The apply thread stops its background work when a step reports that nothing is left, and a physical compaction waits for that work.
#[test]
fn a_compaction_that_arrives_during_a_rewrite_is_finished() {
    for steps in 0..200 {
        let mut store = open(&Arc::new(MemoryDisk::new()));
        for index in 1..=200 {
            let key = if index % 4 == 0 { index } else { 0 };
            apply(&mut store, index, put(&key.to_string(), "value"));
        }
        apply(&mut store, 201, Operation::Compact(CompactionRequest { revision: 150, physical: true }));
        for _ in 0..steps {
            store.maintain(1_024).unwrap();
        }

        apply(&mut store, 202, Operation::Compact(CompactionRequest { revision: 190, physical: true }));
        while store.maintain(1_024).unwrap() {}
        assert_eq!(store.reader().pruned_revision(), 190, "after {steps} steps");
    }
}
