use super::*;
use crate::mailbox::InputBatch;
use quorate_store::meta::quota::Quota;
use quorate_store::storage::revlog::RevLogConfig;
use quorate_store::store::{Bootstrap, Store, StoreConfig};
use quorate_testing::MemoryDisk;

/// Returns a handle whose tasks run, and whose node answers each lease request at once with the size of its batch.
fn handle() -> MemberHandle {
    let (disk, revlog) = (MemoryDisk::new().handle(), RevLogConfig { segment_bytes: 1 << 20, buffer_bytes: 4096 });
    let store = Store::open(disk.clone(), "store", StoreConfig { revlog }, Bootstrap::default()).unwrap();
    let (mailbox, waiting) = (Arc::new(Mailbox::default()), Arc::new(Waiting::new(1, 1)));
    let limits = Limits {
        request_bytes_max: 1 << 20,
        txn_operations_max: 128,
        lease_ttl_s_min: 2,
        quota: Quota { bytes: 0 },
        sticky_nospace: false,
        compacts_early: false,
        progress_interval: Duration::MAX,
        slow_request: Duration::MAX,
        slow_apply: Duration::MAX,
    };
    let handle = MemberHandle::new(HandleParts {
        disk,
        reader: store.reader(),
        identity: Identity { cluster_id: 1, member_id: 1, name: "member".into() },
        limits,
        mailbox: mailbox.clone(),
        apply: crate::tasks::queue::bounded(1).0,
        waiting: waiting.clone(),
        status: SharedStatus::new(NodeStatus::default()),
        clock: Clock::start(),
        cluster_clock: Arc::default(),
        election_timeout_ms: 1_000,
        metrics: Arc::new(Metrics::new()),
        client_threads: 1,
    });

    tokio::spawn(handle.clone().run_batching());
    tokio::spawn(handle.clone().run_delivery());
    tokio::spawn(async move {
        loop {
            let mut batch = InputBatch::default();
            mailbox.wait(tokio::time::Instant::now() + Duration::from_secs(3_600)).await;
            mailbox.take(&mut batch);
            for input in batch.inputs {
                let Input::LeaseRequests(requests) = input else { continue };
                let size = requests.len() as u64;
                waiting.complete_leases(requests.iter().map(|request| (request.ticket, Ok(Some(size)))));
            }
        }
    });
    handle
}

/// The paused clock advances only if every task waits for a timer.
#[tokio::test(start_paused = true)]
async fn renewals_that_await_each_answer_wait_for_no_timer() {
    let (handle, began) = (handle(), tokio::time::Instant::now());
    for id in 1..=500 {
        assert_eq!(handle.renew_lease(id).await, Ok(Some(1)));
    }
    assert_eq!(began.elapsed(), Duration::ZERO);
}

#[tokio::test(start_paused = true)]
async fn renewals_that_arrive_together_reach_the_node_together() {
    let handle = handle();
    let answers = futures::future::join_all((1..=20).map(|id| handle.renew_lease(id))).await;
    assert_eq!(answers, vec![Ok(Some(20)); 20]);
}
