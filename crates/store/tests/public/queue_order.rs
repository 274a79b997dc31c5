//! The ends of a lock's queue are found without a scan, and are those that a scan finds.

use crate::plain_store::{apply, open};
use bytes::Bytes;
use quorate_proto::etcdserverpb::range_request::SortOrder;
use quorate_proto::etcdserverpb::{
    DeleteRangeRequest, LeaseGrantRequest, LeaseRevokeRequest, RangeRequest, TxnRequest,
};
use quorate_proto::quoratepb::command::Operation;
use quorate_store::kv::lock_queue::{Queue, put};
use quorate_store::store::Store;
use quorate_testing::{MemoryDisk, SeededRandom};
use std::sync::Arc;

fn run(store: &mut Store, operation: Operation) {
    let index = store.reader().applied_index() + 1;
    apply(store, index, operation);
}

fn grant(id: i64) -> Operation {
    Operation::LeaseGrant(LeaseGrantRequest { id, ttl: 60 })
}

fn puts(keys: &[(Bytes, i64)]) -> Operation {
    let success = keys.iter().map(|(key, lease)| put(key, "v".into(), *lease)).collect();
    Operation::Txn(TxnRequest { success, ..TxnRequest::default() })
}

#[test]
fn a_longer_queue_takes_no_more_work() {
    let (queue, mut store) = (Queue::new(b"q"), open(&Arc::new(MemoryDisk::new())));
    for lease in (1..=300).rev() {
        run(&mut store, grant(lease));
        run(&mut store, puts(&[(queue.key(lease), lease)]));
        if lease % 3 == 1 {
            run(&mut store, Operation::LeaseRevoke(LeaseRevokeRequest { id: lease + 1 }));
        }
        for order in [SortOrder::Ascend, SortOrder::Descend] {
            let reply = store.reader().range(&RangeRequest { sort_order: order.into(), ..queue.oldest() }).unwrap();
            assert!(reply.work < 300, "{lease}: {}", reply.work);
        }
    }
}

#[test]
fn the_ends_are_those_of_a_scan() {
    let (queue, inner) = (Queue::new(b"q"), Queue::new(b"q/inner"));
    for seed in 0..40 {
        let (random, disk) = (&mut SeededRandom::new(seed), Arc::new(MemoryDisk::new()));
        let mut store = open(&disk);
        (1..=6).for_each(|id| run(&mut store, grant(id)));
        for _ in 0..60 {
            let id = 1 + random.below(5) as i64;
            let key = if random.one_in(20) { inner.key(id) } else { queue.key(id) };
            match random.below(20) {
                0 => {
                    store.close().unwrap();
                    store = open(&disk);
                }
                1 => run(&mut store, puts(&[(key, id), (queue.key(id + 1), id + 1)])),
                2 => run(&mut store, puts(&[(key, random.below(6) as i64)])),
                3..6 => {
                    run(&mut store, Operation::LeaseRevoke(LeaseRevokeRequest { id }));
                    run(&mut store, grant(id));
                }
                6..10 => run(&mut store, Operation::DeleteRange(DeleteRangeRequest { key, ..Default::default() })),
                _ => run(&mut store, puts(&[(key, id)])),
            }

            let revisions = store.reader().revision().unsigned_abs() + 1;
            for order in [SortOrder::None, SortOrder::Ascend, SortOrder::Descend] {
                let request = RangeRequest {
                    sort_order: order.into(),
                    max_create_revision: random.below(revisions) as i64 * random.below(2) as i64,
                    revision: if random.one_in(4) { random.below(revisions) as i64 } else { 0 },
                    keys_only: random.one_in(2),
                    ..queue.oldest()
                };
                if order == SortOrder::None && request.max_create_revision == 0 {
                    continue;
                }

                // Every key passes this filter, but it takes a scan.
                let scan = RangeRequest { min_create_revision: 1, ..request.clone() };
                let [found, expected] = [&request, &scan].map(|request| {
                    let reply = store.reader().range(request).unwrap();
                    (reply.count, reply.more, reply.items.decode().unwrap())
                });
                assert_eq!(found, expected, "seed {seed}: {request:?}");
            }
        }
    }
}
