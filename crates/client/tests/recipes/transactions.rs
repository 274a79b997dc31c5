//! Transactions are serializable.

use crate::common::{Cluster, Kind, soon, transfer, value};
use quorate_client::{Commit, Error};

on_both!(transactions_are_as_if_alone, a_transaction_reads_one_revision);

async fn transactions_are_as_if_alone(kind: Kind) {
    let cluster = Cluster::start(kind, 1).await;
    let (namespace, client) = (cluster.namespace().await, cluster.client().await);
    let mut tasks = Vec::new();
    for start in 0..4 {
        let namespace = cluster.namespace().await;
        tasks.push(tokio::spawn(async move {
            let accounts = ["a", "b", "c"];
            for step in 0..5 {
                transfer(&namespace, accounts[(start + step) % 3], accounts[(start + step + 1) % 3]).await.unwrap();
            }
        }));
    }
    for task in tasks {
        soon("the transfers", task).await.unwrap();
    }
    let mut sum = 0;
    for account in ["a", "b", "c"] {
        sum += value(&client, &format!("app/{account}")).await.unwrap().parse::<i64>().unwrap();
    }
    assert_eq!(sum, 0);
    // The function's error ends it without a write.
    let failed = namespace
        .transact(|transaction| async move {
            transaction.put("a", "lost")?;
            Err::<(), _>(Error::InvalidSetting("no"))
        })
        .await;
    assert!(matches!(failed, Err(Error::InvalidSetting("no"))));
    assert_ne!(value(&client, "app/a").await.as_deref(), Some("lost"));
}

async fn a_transaction_reads_one_revision(kind: Kind) {
    let cluster = Cluster::start(kind, 1).await;
    let (namespace, mut client) = (cluster.namespace().await, cluster.client().await);
    client.put("app/a", "1", None).await.unwrap();
    client.put("app/b", "1", None).await.unwrap();
    let transaction = namespace.transaction();
    assert_eq!(transaction.get("a").await.unwrap().as_deref(), Some(&b"1"[..]));
    client.put("app/b", "2", None).await.unwrap();
    assert_eq!(transaction.get("b").await.unwrap().as_deref(), Some(&b"1"[..]));
    assert_eq!(transaction.get("none").await.unwrap(), None);
    transaction.put("a", "own").unwrap();
    assert_eq!(transaction.get("a").await.unwrap().as_deref(), Some(&b"own"[..]));
    transaction.delete("a").unwrap();
    assert_eq!(transaction.get("a").await.unwrap(), None);
    assert_eq!(transaction.commit().await.unwrap(), Commit::Conflict);

    // A key that was not there is compared, too.
    let transaction = namespace.transaction();
    assert_eq!(transaction.get("none").await.unwrap(), None);
    client.put("app/none", "there", None).await.unwrap();
    transaction.put("a", "2").unwrap();
    assert_eq!(transaction.commit().await.unwrap(), Commit::Conflict);
    // The revision that the transaction reads is compacted, so its next attempt reads a newer one.
    let mut attempts = 0;
    namespace
        .transact(|transaction| {
            attempts += 1;
            let (attempt, mut client) = (attempts, client.clone());
            async move {
                transaction.get("a").await?;
                if attempt == 1 {
                    let newest = client.put("app/b", "3", None).await.unwrap().header().unwrap().revision();
                    client.compact(newest, None).await.unwrap();
                }
                transaction.get("b").await?;
                transaction.put("a", "3")
            }
        })
        .await
        .unwrap();
    assert_eq!(attempts, 2);
    assert_eq!(value(&client, "app/a").await.as_deref(), Some("3"));
}
