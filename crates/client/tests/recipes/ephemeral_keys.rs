//! An ephemeral key or a presence exists while its owner lives.

use crate::common::proxy::{Mode, Proxy};
use crate::common::{Cluster, Kind, TTL, eventually, namespace_at, put, renewed, session, session_of, soon, value};
use quorate_client::{Error, SessionOptions, Standing};

on_both!(
    an_ephemeral_key_lives_with_its_session,
    a_presence_comes_back,
    a_presence_keeps_its_rules_beside_the_lease_of_a_lock_pause
);

async fn an_ephemeral_key_lives_with_its_session(kind: Kind) {
    let cluster = Cluster::start(kind, 1).await;
    let (namespace, client) = (cluster.namespace().await, cluster.client().await);
    let owner = session_of(&namespace, SessionOptions::ttl(TTL)).await;
    let other = session(&namespace).await;
    let key = namespace.ephemeral(&owner, "nodes/a", "1").await.unwrap();
    assert_eq!(value(&client, "app/nodes/a").await.as_deref(), Some("1"));
    assert!(matches!(namespace.ephemeral(&other, "nodes/a", "2").await, Err(Error::Conflict { .. })));
    key.update("2").await.unwrap();
    assert_eq!(value(&client, "app/nodes/a").await.as_deref(), Some("2"));
    // Longer than its time to live, which only renewals allow.
    renewed(&owner).await;
    key.delete().await.unwrap();
    assert_eq!(value(&client, "app/nodes/a").await, None);

    let dropped = namespace.ephemeral(&other, "nodes/a", "3").await.unwrap();
    drop(dropped);
    eventually("the dropped key is gone", || async { value(&client, "app/nodes/a").await.is_none() }).await;
    let key = namespace.ephemeral(&owner, "nodes/a", "4").await.unwrap();
    owner.close().await.unwrap();
    assert_eq!(value(&client, "app/nodes/a").await, None);
    assert!(matches!(key.update("5").await, Err(Error::SessionLost { .. })));
}

async fn a_presence_comes_back(kind: Kind) {
    check_presence(&Cluster::start(kind, 1).await).await;
}

async fn a_presence_keeps_its_rules_beside_the_lease_of_a_lock_pause(kind: Kind) {
    let cluster = Cluster::start(kind, 1).await;
    let pause = quorate_client::etcd_client::LeaseGrantOptions::new().with_id(0x70_6175_7365);
    cluster.client().await.lease_grant(3_600, Some(pause)).await.unwrap();
    check_presence(&cluster).await;
}

async fn check_presence(cluster: &Cluster) {
    let proxy = Proxy::to(&cluster.members[0].address).await;
    let far = namespace_at(std::slice::from_ref(&proxy.address)).await;
    let mut client = cluster.client().await;
    // Left over from an earlier run: taken over.
    put(&mut client, "app/nodes/a", "old").await;
    let mut presence = far.presence("nodes/a", "1", SessionOptions::ttl(TTL)).unwrap();
    let revision = soon("it is there", presence.present()).await.unwrap();
    assert_eq!(value(&client, "app/nodes/a").await.as_deref(), Some("1"));
    // Happened before the call, and not told yet.
    let told = soon("the standing", presence.changed()).await.unwrap();
    assert!(matches!(told, Standing::Present { revision: of_value, .. } if of_value == revision), "{told:?}");

    // A partition longer than its time to live, in which another value is wanted.
    proxy.set(Mode::Pause);
    assert_eq!(soon("the loss", presence.changed()).await.unwrap(), Standing::Absent);
    eventually("it is gone in the store", || async { value(&client, "app/nodes/a").await.is_none() }).await;
    let updated = presence.update("2");
    proxy.set(Mode::Pass);
    soon("it is back", updated).await.unwrap();
    assert_eq!(value(&client, "app/nodes/a").await.as_deref(), Some("2"));

    // Deleted by somebody: back at once. Taken by somebody: waited for.
    client.delete("app/nodes/a", None).await.unwrap();
    eventually("it is written again", || async { value(&client, "app/nodes/a").await.as_deref() == Some("2") }).await;
    put(&mut client, "app/nodes/a", "theirs").await;
    eventually("the other is seen", || async { presence.standing() == Standing::Taken { by_lease: 0 } }).await;
    assert_eq!(value(&client, "app/nodes/a").await.as_deref(), Some("theirs"));
    client.delete("app/nodes/a", None).await.unwrap();
    eventually("it is ours again", || async { value(&client, "app/nodes/a").await.as_deref() == Some("2") }).await;
    presence.stop().await;
    assert_eq!(value(&client, "app/nodes/a").await, None);
}
