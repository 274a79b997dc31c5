//! A reader that waits for the disk holds up no write.

use crate::corruption::{next, watch};
use crate::member::{Member, RAISE, put};
use quorate_proto::etcdserverpb::compare::{CompareTarget, TargetUnion};
use quorate_proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use quorate_proto::etcdserverpb::{Compare, RangeRequest, TxnRequest};
use quorate_proto::quoratepb::HistoryRequest;
use quorate_store::reader::StoreReader;
use quorate_store::watch::WatchStream;
use std::sync::{Arc, Mutex, mpsc};
use std::time::Duration;

/// Applies a write in the middle of each disk read that `read` makes.
fn write_during(read: impl FnOnce(&StoreReader, &WatchStream)) {
    let puts = (0..40).map(|number| put(format!("key/{}", number % 20), vec![number; 1_000], 0));
    let member = Member::with(&[RAISE].into_iter().chain(puts).collect::<Vec<_>>(), 8 << 10).copy().unwrap();
    let (reader, stream, disk) = (member.store.reader(), watch(&member, b"key/"), member.disk.clone());
    let before = reader.revision();

    let member = Arc::new(Mutex::new(member));
    disk.during_reads(move || {
        let (member, (done, applied)) = (Arc::clone(&member), mpsc::channel());
        std::thread::spawn(move || done.send(member.lock().unwrap().apply(put("key/new", "value", 0))));
        applied.recv_timeout(Duration::from_secs(30)).expect("the write waits for the reader").unwrap();
    });

    read(&reader, &stream);
    assert!(reader.revision() > before, "nothing was read from the disk");
}

#[test]
fn a_watch_with_previous_values() {
    write_during(|_, stream| assert_ne!(next(stream), []));
}

#[test]
fn a_comparison_of_values() {
    let compare = Compare {
        key: "key/3".into(),
        target: CompareTarget::Value.into(),
        target_union: Some(TargetUnion::Value(vec![23; 1_000].into())),
        ..Compare::default()
    };
    let request = TxnRequest { compare: vec![compare], ..TxnRequest::default() };
    write_during(|reader, _| assert!(reader.read_txn(&request).is_ok()));
}

#[test]
fn a_range_sorted_by_value() {
    let request = RangeRequest {
        key: "key/".into(),
        range_end: "key0".into(),
        sort_target: SortTarget::Value.into(),
        sort_order: SortOrder::Descend.into(),
        ..RangeRequest::default()
    };
    write_during(|reader, _| assert_eq!(reader.range(&request).unwrap().items.decode().unwrap().len(), 20));
}

#[test]
fn the_history_of_a_key() {
    let request = HistoryRequest { key: "key/3".into(), ..HistoryRequest::default() };
    write_during(|reader, _| assert!(reader.history(&request).is_ok()));
}
