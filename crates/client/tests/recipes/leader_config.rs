//! Only the leader writes the leader's configuration.

use crate::common::{Cluster, Kind, session, soon, value};
use quorate_client::Error;

on_both!(only_the_leader_configures);

async fn only_the_leader_configures(kind: Kind) {
    let cluster = Cluster::start(kind, 1).await;
    let (namespace, client) = (cluster.namespace().await, cluster.client().await);
    let config = namespace.leader_config("boss", "config").unwrap();
    let mut seen = config.observe().await.unwrap();
    assert!(config.current().await.unwrap().is_none());
    let (one, two) = (session(&namespace).await, session(&namespace).await);
    let election = namespace.election("boss").unwrap();
    let first = soon("one leads", election.campaign(&one, "one")).await.unwrap();
    let revision = config.publish(&first, "v1").await.unwrap();
    let other = soon("another election", namespace.election("other").unwrap().campaign(&two, "two")).await.unwrap();
    assert!(matches!(config.publish(&other, "v2").await, Err(Error::Conflict { .. })));
    let fence = first.fence();
    first.resign().await.unwrap();
    assert!(config.publish(&first, "v3").await.is_err());
    let second = soon("two leads", election.campaign(&two, "two")).await.unwrap();
    config.publish(&second, "v4").await.unwrap();
    for expected in ["v1", "v4"] {
        let change = soon("a change", seen.next()).await.unwrap().unwrap();
        let quorate_client::Change::Put(entry) = change else { panic!("{change:?}") };
        assert_eq!(entry.value_text(), expected);
    }
    assert_eq!(config.current().await.unwrap().unwrap().mod_revision, revision + 4);
    assert_ne!(fence, second.fence());
    assert_eq!(value(&client, "app/config").await.as_deref(), Some("v4"));
}
