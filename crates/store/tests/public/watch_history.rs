//! A watcher from the past continues with the live events.

use crate::plain_store::{apply, open, put};
use bytes::Bytes;
use prost::Message;
use quorate_proto::mvccpb::Event;
use quorate_store::kv::range::KeyRange;
use quorate_store::watch::{Delivery, StreamLimits, WatchSpec};
use quorate_testing::MemoryDisk;
use std::sync::Arc;

#[test]
fn a_watcher_gets_history_and_news_once_each_in_order() {
    let disk = Arc::new(MemoryDisk::new());
    let mut store = open(&disk);
    for index in 1..=30 {
        apply(&mut store, index, put(&format!("w/{}", index % 3), &index.to_string()));
    }
    let limits = StreamLimits { queue_bytes_max: 300, watchers_max: 10 };
    let stream = store.reader().watch_hub().open_stream(limits, Arc::new(|| {}));
    let spec = WatchSpec {
        watch_id: 0,
        range: KeyRange::new(Bytes::from_static(b"w/"), Bytes::from_static(b"w0")),
        start_revision: 5,
        no_put: false,
        no_delete: false,
        prev_kv: true,
        progress_notify: false,
    };
    assert_eq!(stream.create(spec), Ok((0, 31)));
    assert_eq!(stream.request_progress(), None, "history comes first");
    let mut seen = Vec::new();
    let mut progress = Vec::new();
    for index in 31..=90 {
        apply(&mut store, index, put(&format!("w/{}", index % 3), &index.to_string()));
        if index % 10 == 0 {
            for delivery in std::iter::repeat_with(|| stream.next(1 << 20)).take(4).flatten() {
                match delivery {
                    Delivery::Events { events, .. } => seen.extend(events),
                    Delivery::Progress { revision } => progress.push((revision, seen.len())),
                    other => panic!("{other:?}"),
                }
            }
        }
    }
    let revisions: Vec<i64> = seen
        .iter()
        .map(|event| {
            let event = Event::decode(event.clone()).unwrap();
            let (kv, prev) = (event.kv.unwrap(), event.prev_kv.unwrap());
            assert_eq!((prev.key, prev.mod_revision), (kv.key, kv.mod_revision - 3));
            kv.mod_revision
        })
        .collect();
    assert_eq!(revisions, (5..=91).collect::<Vec<_>>());
    assert_eq!(progress, [(41, 37)]);
}
