//! A semaphore admits only its number of holders.

use crate::common::{Cluster, Kind, keys, session, soon, waiters};
use quorate_client::Error;
use std::sync::Arc;
use std::sync::atomic::{AtomicI32, Ordering};

on_both!(so_many_hold_a_semaphore);

async fn so_many_hold_a_semaphore(kind: Kind) {
    let cluster = Cluster::start(kind, 1).await;
    let (namespace, client) = (cluster.namespace().await, cluster.client().await);
    let semaphore = namespace.semaphore("sem", 2).await.unwrap();
    assert!(matches!(namespace.semaphore("sem", 3).await, Err(Error::Conflict { .. })));
    assert!(namespace.semaphore("sem", 0).await.is_err());
    let (inside, most) = (Arc::new(AtomicI32::new(0)), Arc::new(AtomicI32::new(0)));
    let mut tasks = Vec::new();
    for _ in 0..6 {
        let (semaphore, session) = (semaphore.clone(), session(&namespace).await);
        let (inside, most) = (Arc::clone(&inside), Arc::clone(&most));
        tasks.push(tokio::spawn(async move {
            let permit = semaphore.acquire(&session).await.unwrap();
            most.fetch_max(inside.fetch_add(1, Ordering::SeqCst) + 1, Ordering::SeqCst);
            permit.put("data", "1").await.unwrap();
            inside.fetch_sub(1, Ordering::SeqCst);
            permit.release().await.unwrap();
        }));
    }
    for task in tasks {
        soon("a turn", task).await.unwrap();
    }
    assert!(most.load(Ordering::SeqCst) <= 2);
    assert!(keys(&client, "app/sem/holders/").await.is_empty());

    let (one, two, three) = (session(&namespace).await, session(&namespace).await, session(&namespace).await);
    let first = soon("one", semaphore.acquire(&one)).await.unwrap();
    let _second = soon("two", semaphore.acquire(&two)).await.unwrap();
    let (again, three2) = (semaphore.clone(), three.clone());
    let third = tokio::spawn(async move { again.acquire(&three2).await });
    waiters(&client, "app/sem/holders/", 3).await;
    assert!(!third.is_finished());
    drop(first);
    soon("three", third).await.unwrap().unwrap();
}
