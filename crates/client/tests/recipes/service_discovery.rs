//! Registered instances are discovered, and register again after a loss.

use crate::common::proxy::{Mode, Proxy};
use crate::common::{Cluster, Kind, LIMIT, TTL, keys, namespace_at, put, soon};
use quorate_client::{Instance, SessionOptions};

on_both!(instances_are_discovered_and_come_back);

async fn instances_are_discovered_and_come_back(kind: Kind) {
    let cluster = Cluster::start(kind, 1).await;
    let proxy = Proxy::to(&cluster.members[0].address).await;
    let far = namespace_at(std::slice::from_ref(&proxy.address)).await;
    let (near, mut client) = (cluster.namespace().await, cluster.client().await);
    let (long, short) = (SessionOptions::ttl(LIMIT), SessionOptions::ttl(TTL));
    let near_one = near.register("web", "near", &Instance::at("10.0.0.1:80"), long).await.unwrap();
    let far_one = far.register("web", "far", &Instance::at("10.0.0.2:80"), short).await.unwrap();
    let mut found = near.discover("web").await.unwrap();
    let mut found_far = far.discover("web").await.unwrap();
    assert_eq!(found.instances().by_name.keys().collect::<Vec<_>>(), ["far", "near"]);
    let mut turns: Vec<String> = (0..4).map(|_| found.next_in_turn().unwrap().address).collect();
    turns.sort();
    assert_eq!(turns, ["10.0.0.1:80", "10.0.0.1:80", "10.0.0.2:80", "10.0.0.2:80"]);
    let (owner, any) = (found.for_key(b"k").unwrap(), found.any().unwrap());
    assert!(turns.contains(&owner.address) && turns.contains(&any.address));

    // What Go's package writes, and what nobody can read.
    put(&mut client, "app/web/go", r#"{"Op":0,"Addr":"10.0.0.3:80","Metadata":{"zone":"b"}}"#).await;
    put(&mut client, "app/web/junk", "not an instance").await;
    let seen =
        soon("three", found.wait_for(|seen| seen.by_name.len() == 3 && !seen.unreadable.is_empty())).await.unwrap();
    assert_eq!(seen.by_name["go"].metadata["zone"], "b");
    assert_eq!(seen.unreadable, ["junk"]);
    client.delete("app/web/junk", None).await.unwrap();

    // Partition: the far one disappears for the near; the far keeps what it knew, and says that it is old.
    proxy.set(Mode::Pause);
    let is_gone = |seen: &quorate_client::Instances| seen.is_connected && !seen.by_name.contains_key("far");
    soon("the far one is gone", found.wait_for(is_gone)).await.unwrap();
    let old = soon("the far view is old", found_far.wait_for(|seen| !seen.is_connected)).await.unwrap();
    assert!(old.by_name.contains_key("near"));
    near_one.update(&Instance::at("10.0.0.9:80")).await.unwrap();
    proxy.set(Mode::Pass);
    soon("the far one is back", found.wait_for(|seen| seen.by_name.contains_key("far"))).await.unwrap();
    let wanted = |seen: &quorate_client::Instances| {
        seen.is_connected && seen.by_name.get("near").is_some_and(|near| near.address == "10.0.0.9:80")
    };
    soon("the far view is new", found_far.wait_for(wanted)).await.unwrap();

    far_one.deregister().await;
    assert_eq!(keys(&client, "app/web/").await, ["app/web/go", "app/web/near"]);
    drop(near_one);
    soon("the near one is gone", found.wait_for(|seen| seen.by_name.len() == 1)).await.unwrap();
    client.delete("app/web/go", None).await.unwrap();
    soon("nobody", found.wait_for(|seen| seen.by_name.is_empty())).await.unwrap();
    assert!(found.next_in_turn().is_none() && found.any().is_none() && found.for_key(b"k").is_none());
}
