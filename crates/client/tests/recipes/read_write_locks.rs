//! Readers share a lock, and writers do not.

use crate::common::{Cluster, Kind, session, soon, value, waiters};
use quorate_client::Error;

on_both!(readers_share_and_writers_do_not, a_reader_that_wants_to_write_is_told);

async fn readers_share_and_writers_do_not(kind: Kind) {
    let cluster = Cluster::start(kind, 1).await;
    let (namespace, client) = (cluster.namespace().await, cluster.client().await);
    let lock = namespace.rw_lock("rw").unwrap();
    let mut sessions = Vec::new();
    for _ in 0..4 {
        sessions.push(session(&namespace).await);
    }
    let first = soon("the first reads", lock.read(&sessions[0])).await.unwrap();
    let second = soon("the second reads", lock.read(&sessions[1])).await.unwrap();
    let (lock3, session3) = (lock.clone(), sessions[2].clone());
    let writer = tokio::spawn(async move { lock3.write(&session3).await });
    waiters(&client, "app/rw/", 3).await;
    let (lock4, session4) = (lock.clone(), sessions[3].clone());
    let late_reader = tokio::spawn(async move { lock4.read(&session4).await });
    waiters(&client, "app/rw/", 4).await;

    first.put("data", "1").await.unwrap();
    first.release().await.unwrap();
    assert!(second.is_held() && !writer.is_finished());
    // A session that ends is a reader less.
    sessions[1].clone().close().await.unwrap();
    let writing = soon("the writer's turn", writer).await.unwrap().unwrap();
    assert!(!second.is_held() && !late_reader.is_finished());
    writing.put("data", "2").await.unwrap();
    drop(writing);
    let reading = soon("the late reader's turn", late_reader).await.unwrap().unwrap();
    assert!(reading.is_held());
    assert_eq!(value(&client, "app/data").await.as_deref(), Some("2"));
}

/// It would wait for its own end.
async fn a_reader_that_wants_to_write_is_told(kind: Kind) {
    let cluster = Cluster::start(kind, 1).await;
    let namespace = cluster.namespace().await;
    let (lock, session) = (namespace.rw_lock("rw").unwrap(), session(&namespace).await);
    let reading = soon("it reads", lock.read(&session)).await.unwrap();
    let refused = soon("an answer", lock.write(&session)).await;
    assert!(matches!(&refused, Err(Error::InUse { key }) if *key == reading.fence().key), "{refused:?}");
    // Not only when its deletion is done.
    drop(reading);
    let writing = soon("it writes", lock.write(&session)).await.unwrap();
    assert!(matches!(soon("an answer", lock.read(&session)).await, Err(Error::InUse { .. })));
    writing.release().await.unwrap();
}
