//! Tests a group's members across partitions and expired sessions.

use crate::common::proxy::{Mode, Proxy};
use crate::common::{Cluster, Kind, LIMIT, TTL, eventually, namespace_at, soon};
use quorate_client::{SessionOptions, Standing};

on_both!(members_survive_partition_expiry_and_rejoin);

async fn members_survive_partition_expiry_and_rejoin(kind: Kind) {
    let mut cluster = Cluster::start(kind, 1).await;
    let proxy = Proxy::to(&cluster.members[0].address).await;
    let far = namespace_at(std::slice::from_ref(&proxy.address)).await;
    let (near, mut client) = (cluster.namespace().await, cluster.client().await);
    let mut one = near.join("nodes", "one", "10.0.0.1", SessionOptions::ttl(LIMIT)).await.unwrap();
    let mut two = far.join("nodes", "two", "10.0.0.2", SessionOptions::ttl(TTL)).await.unwrap();
    assert_eq!(two.members().by_name.len(), 2);
    let seen = soon("both", one.wait_for(|members| members.by_name.len() == 2)).await.unwrap();
    assert_eq!(seen.by_name["two"], b"10.0.0.2");

    // Partition longer than the time to live.
    proxy.set(Mode::Pause);
    soon("two is gone", one.wait_for(|members| members.by_name.len() == 1)).await.unwrap();
    let old = soon("two knows nothing new", two.wait_for(|members| !members.is_connected)).await.unwrap();
    assert_eq!(old.by_name.len(), 2);
    eventually("two knows that it is not seen", || async { two.standing() == Standing::Absent }).await;
    proxy.set(Mode::Pass);
    soon("two is back", one.wait_for(|members| members.by_name.len() == 2)).await.unwrap();
    soon("two is up to date", two.wait_for(|members| members.is_connected)).await.unwrap();

    // Expiry by an operator.
    let Standing::Present { lease, .. } = one.standing() else { panic!("one is there") };
    client.lease_revoke(lease).await.unwrap();
    let is_back = || async { matches!(one.standing(), Standing::Present { lease: newer, .. } if newer != lease) };
    eventually("one is back", is_back).await;
    soon("both", two.wait_for(|members| members.by_name.len() == 2)).await.unwrap();

    // The store restarts.
    cluster.members[0].kill();
    cluster.members[0].start();
    cluster.ready(0).await;
    soon("an update", two.update("10.0.0.9")).await.unwrap();
    let seen = |members: &quorate_client::Members| members.by_name.get("two").is_some_and(|two| two == b"10.0.0.9");
    soon("the update is seen", one.wait_for(seen)).await.unwrap();
    two.leave().await;
    soon("two left", one.wait_for(|members| members.by_name.len() == 1)).await.unwrap();
    assert_eq!(one.name(), "one");
}
