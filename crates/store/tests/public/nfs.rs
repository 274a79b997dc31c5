//! Tests a store on NFS, where an open file cannot be removed.

use crate::plain_store::{apply, open, put};
use quorate_store::storage::disk::Disk;
use quorate_testing::MemoryDisk;
use std::sync::Arc;

/// A backup or a watcher may read the old segments for long. On NFS they cannot be removed before that.
#[test]
fn on_nfs_a_store_is_replaced_while_it_is_read() {
    let mut sender = open(&Arc::new(MemoryDisk::new()));
    let disk = Arc::new(MemoryDisk::nfs());
    let mut receiver = open(&disk);
    for index in 1..200 {
        let value = "v".repeat(50);
        apply(&mut sender, index, put(&format!("new{index}"), &value));
        apply(&mut receiver, index, put(&format!("old{index}"), &value));
    }
    receiver.checkpoint().unwrap();
    let backup = receiver.point_in_time();
    let mut sink = receiver.receive().unwrap();
    let mut source = sender.snapshot().source().unwrap();
    while let Some(piece) = source.next().unwrap() {
        sink.write(&piece).unwrap();
    }
    receiver.install(sink.finish().unwrap()).unwrap();
    assert_eq!(receiver.reader().stats().digest, sender.reader().stats().digest);
    receiver.checkpoint().unwrap();
    assert_eq!(disk.list_directories("store").unwrap().len(), 2, "the backup reads on");
    let mut records = backup.records().unwrap();
    assert_eq!(records.by_ref().map(Result::unwrap).count(), 199);
    drop((records, backup));
    receiver.checkpoint().unwrap();
    assert_eq!(disk.list_directories("store").unwrap().len(), 1);
}
