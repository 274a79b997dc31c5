//! The jobs of a queue are taken in order, and are done once.

use crate::common::proxy::{Mode, Proxy};
use crate::common::{Cluster, Kind, TTL, eventually, keys, namespace_at, session, session_of, soon, value};
use quorate_client::etcd_client::{Txn, TxnOp};
use quorate_client::{Error, Namespace, SessionOptions};

on_both!(
    jobs_are_taken_in_order_and_done_once,
    jobs_of_earlier_versions_keep_their_order,
    a_job_is_found_without_sorting_the_others,
    a_job_of_a_partitioned_taker_is_anothers,
    a_job_that_another_did_is_not_reported_as_done,
    takers_share_the_work_while_the_leader_dies
);

async fn jobs_are_taken_in_order_and_done_once(kind: Kind) {
    let cluster = Cluster::start(kind, 1).await;
    let (namespace, client) = (cluster.namespace().await, cluster.client().await);
    let queue = namespace.queue("jobs").unwrap();
    let (one, two) = (session(&namespace).await, session(&namespace).await);
    assert!(queue.try_take(&one).await.unwrap().is_none());
    for (priority, value) in [(5, "late 1"), (5, "late 2"), (1, "soon 1"), (1, "soon 2"), (0, "now")] {
        queue.push_with_priority(priority, value).await.unwrap();
    }
    assert_eq!(queue.len().await.unwrap(), 5);
    let now = soon("a job", queue.take(&one)).await.unwrap();
    let soon1 = soon("a job", queue.take(&one)).await.unwrap();
    let soon2 = soon("a job", queue.take(&two)).await.unwrap();
    assert_eq!((now.value(), soon1.value(), soon2.value()), (&b"now"[..], &b"soon 1"[..], &b"soon 2"[..]));
    assert_eq!((now.priority(), soon1.priority()), (0, 1));
    now.done_with(vec![TxnOp::put(namespace.key("result").unwrap(), "done", None)]).await.unwrap();
    assert_eq!(value(&client, "app/result").await.as_deref(), Some("done"));
    // Back to its place, before the late ones.
    soon1.give_back().await.unwrap();
    let again = soon("the same job", queue.take(&two)).await.unwrap();
    assert_eq!(again.value(), b"soon 1");
    again.done().await.unwrap();
    drop(soon2);
    eventually("the dropped one is free", || async { keys(&client, "app/jobs/taken/").await.is_empty() }).await;
    for expected in ["soon 2", "late 1", "late 2"] {
        let job = soon("a job", queue.take(&one)).await.unwrap();
        assert_eq!(job.value(), expected.as_bytes());
        job.done().await.unwrap();
    }
    assert!(queue.is_empty().await.unwrap());
    // A taker that waits gets what is pushed.
    let (queue2, one2) = (queue.clone(), one.clone());
    let waiting = tokio::spawn(async move { queue2.take(&one2).await });
    queue.push("pushed").await.unwrap();
    let job = soon("what was pushed", waiting).await.unwrap().unwrap();
    assert_eq!(job.value(), b"pushed");
    // And one whose taker ends.
    let (queue2, two2) = (queue.clone(), two.clone());
    let waiting = tokio::spawn(async move { queue2.take(&two2).await });
    one.close().await.unwrap();
    let taken = soon("what was dropped", waiting).await.unwrap().unwrap();
    assert!(matches!(job.done().await, Err(Error::SessionLost { .. })));
    taken.done().await.unwrap();
    assert!(keys(&client, "app/jobs/").await.is_empty());
}

/// Their names say nothing of their order.
async fn jobs_of_earlier_versions_keep_their_order(kind: Kind) {
    let cluster = Cluster::start(kind, 1).await;
    let (namespace, mut client) = (cluster.namespace().await, cluster.client().await);
    let (queue, session) = (namespace.queue("jobs").unwrap(), session(&namespace).await);
    queue.push("1").await.unwrap();
    client.put(format!("app/jobs/items/00000/{:032x}", u128::MAX), "2", None).await.unwrap();
    queue.push("3").await.unwrap();
    client.put(format!("app/jobs/items/00000/{:032x}", 0), "4", None).await.unwrap();
    queue.push("5").await.unwrap();
    for expected in ["1", "2", "3", "4", "5"] {
        let job = soon("a job", queue.take(&session)).await.unwrap();
        assert_eq!(job.value(), expected.as_bytes());
        job.done().await.unwrap();
    }
}

/// The store sorts all jobs for each one that is taken while a job of an earlier version is among them, and must not
/// otherwise. Its processor time tells, which does not depend on what else the machine does.
async fn a_job_is_found_without_sorting_the_others(kind: Kind) {
    let cluster = Cluster::start(kind, 1).await;
    let (namespace, mut client) = (cluster.namespace().await, cluster.client().await);
    let session = session(&namespace).await;
    let queues = [("few", "-", 100), ("many", "-", 20_000), ("sorted", "", 20_000)];
    for (path, mark, count) in queues {
        for first in (0..count).step_by(100) {
            let put = |number| TxnOp::put(format!("app/{path}/items/00000/{mark}{number:016x}{:016x}", 0), "job", None);
            client.txn(Txn::new().and_then((first..first + 100).map(put).collect::<Vec<_>>())).await.unwrap();
        }
    }
    let mut costs = Vec::new();
    for (path, ..) in queues {
        let queue = namespace.queue(path).unwrap();
        let before = cluster.members[0].processor_time();
        for _ in 0..60 {
            let job = soon("a job", queue.take(&session)).await.unwrap();
            job.done().await.unwrap();
        }
        costs.push(cluster.members[0].processor_time() - before);
    }
    let [many, sorted] = [costs[1], costs[2]].map(|cost| cost.saturating_sub(costs[0]));
    assert!(many * 3 < sorted * 2, "{costs:?}");
}

async fn a_job_of_a_partitioned_taker_is_anothers(kind: Kind) {
    let cluster = Cluster::start(kind, 1).await;
    let proxy = Proxy::to(&cluster.members[0].address).await;
    let far = namespace_at(std::slice::from_ref(&proxy.address)).await;
    let (near, client) = (cluster.namespace().await, cluster.client().await);
    near.queue("jobs").unwrap().push("job").await.unwrap();
    let (far_session, near_session) = (session_of(&far, SessionOptions::ttl(TTL)).await, session(&near).await);
    let job = soon("the job", far.queue("jobs").unwrap().take(&far_session)).await.unwrap();
    proxy.set(Mode::Pause);
    let done = tokio::spawn(job.done_with(vec![TxnOp::put("app/result", "far", None)]));
    let again = soon("the job again", near.queue("jobs").unwrap().take(&near_session)).await.unwrap();
    assert!(matches!(soon("the first is told", done).await.unwrap(), Err(Error::SessionLost { .. })));
    again.done_with(vec![TxnOp::put("app/result", "near", None)]).await.unwrap();
    proxy.set(Mode::Pass);
    session(&far).await.close().await.unwrap();
    assert_eq!(value(&client, "app/result").await.as_deref(), Some("near"));
}

/// A worker is cut off, its lease is revoked, and another worker does the job. The first one finds its item gone, which
/// also happens when its own earlier try succeeded. Only the state of the lease tells the two cases apart.
async fn a_job_that_another_did_is_not_reported_as_done(kind: Kind) {
    let cluster = Cluster::start(kind, 1).await;
    let proxy = Proxy::to(&cluster.members[0].address).await;
    let far = namespace_at(std::slice::from_ref(&proxy.address)).await;
    let (near, mut client) = (cluster.namespace().await, cluster.client().await);
    near.queue("jobs").unwrap().push("job").await.unwrap();
    let (far_session, near_session) = (session(&far).await, session(&near).await);
    let job = soon("the job", far.queue("jobs").unwrap().take(&far_session)).await.unwrap();
    // Its lease is revoked while it is cut off for a moment: its clock says that the session lives.
    proxy.set(Mode::Pause);
    let done = tokio::spawn(job.done_with(vec![TxnOp::put("app/result", "far", None)]));
    client.lease_revoke(far_session.lease()).await.unwrap();
    let again = soon("the job again", near.queue("jobs").unwrap().take(&near_session)).await.unwrap();
    again.done_with(vec![TxnOp::put("app/result", "near", None)]).await.unwrap();
    assert!(far_session.is_alive());
    proxy.set(Mode::Pass);
    let done = soon("the first is told", done).await.unwrap();
    assert!(matches!(done, Err(Error::SessionLost { .. } | Error::NotHeld { .. })), "{done:?}");
    assert_eq!(value(&client, "app/result").await.as_deref(), Some("near"));
}

async fn takers_share_the_work_while_the_leader_dies(kind: Kind) {
    let mut cluster = Cluster::start(kind, 3).await;
    let namespace = cluster.namespace().await;
    let queue = namespace.queue("jobs").unwrap();
    for number in 0..30 {
        queue.push(number.to_string()).await.unwrap();
    }
    // Each job counts in its transaction: done twice would count twice.
    let work = |namespace: Namespace| async move {
        let session = session(&namespace).await;
        let queue = namespace.queue("jobs").unwrap();
        while let Some(job) = queue.try_take(&session).await.unwrap() {
            let result = namespace.key(&format!("results/{}", String::from_utf8_lossy(job.value()))).unwrap();
            job.done_with(vec![TxnOp::put(result, "done", None)]).await.unwrap();
        }
        session.close().await.unwrap();
    };
    let (one, two) = (cluster.namespace().await, cluster.namespace().await);
    let workers = [tokio::spawn(work(one)), tokio::spawn(work(two))];
    let client = cluster.client().await;
    eventually("half is done", || async { keys(&client, "app/results/").await.len() >= 10 }).await;
    let leader = cluster.leader().await;
    cluster.members[leader].kill();
    for worker in workers {
        soon("a worker ends", worker).await.unwrap();
    }
    soon("the rest", work(namespace.clone())).await;
    let survivor = cluster.members.iter().enumerate().find(|(number, _)| *number != leader).unwrap().1;
    let mut client = quorate_client::etcd_client::Client::connect([&survivor.address], None).await.expect("a client");
    let options = quorate_client::etcd_client::GetOptions::new().with_prefix();
    let got = client.get("app/results/", Some(options)).await.unwrap();
    assert_eq!(got.kvs().len(), 30);
    assert!(got.kvs().iter().all(|kv| kv.version() == 1), "a job was done twice");
    assert!(queue.is_empty().await.unwrap());
}
