//! A mirror keeps its destination equal to its source.

use crate::common::proxy::{Mode, Proxy};
use crate::common::{Cluster, Kind, keys, namespace_at, put, soon, value};
use quorate_client::{Error, MirrorOptions, connect_options};

on_both!(a_mirror_is_kept_equal, a_mirror_leaves_its_source_alone, a_mirror_weighs_what_it_writes);

async fn a_mirror_is_kept_equal(kind: Kind) {
    let (source, target) = (Cluster::start(kind, 1).await, Cluster::start(kind, 1).await);
    let proxy = Proxy::to(&source.members[0].address).await;
    let far = namespace_at(std::slice::from_ref(&proxy.address)).await;
    let (mut from, mut to) = (source.client().await, target.client().await);
    for number in 0..250 {
        put(&mut from, &format!("app/data/{number:03}"), "1").await;
    }
    put(&mut from, "app/database", "not under data").await;
    put(&mut to, "app/copy/000", "1").await;
    let extra = put(&mut to, "app/copy/extra", "1").await;
    let newest = put(&mut from, "app/data/x", "1").await;
    let mirror = far.mirror("data", &target.namespace().await, "copy", MirrorOptions::Exact).unwrap();
    soon("the first comparison", mirror.reached(newest)).await.unwrap();
    assert_eq!(keys(&to, "app/copy/").await.len(), 251);
    // 250 written, one deleted, one left as it was.
    assert_eq!(mirror.progress().changes, 251);
    assert_eq!(to.get("app/copy/000", None).await.unwrap().kvs()[0].mod_revision(), extra - 1);

    // A gap, with a compaction in it.
    proxy.set(Mode::Cut);
    from.delete("app/data/000", None).await.unwrap();
    put(&mut from, "app/data/001", "2").await;
    let newest = put(&mut from, "app/data/new", "1").await;
    from.compact(newest, None).await.unwrap();
    proxy.set(Mode::Pass);
    soon("the gap is bridged", mirror.reached(newest)).await.unwrap();
    assert_eq!(value(&to, "app/copy/000").await, None);
    assert_eq!(value(&to, "app/copy/001").await.as_deref(), Some("2"));
    assert_eq!(value(&to, "app/copy/new").await.as_deref(), Some("1"));
    drop(mirror);

    put(&mut to, "app/copy/other", "1").await;
    let newest = put(&mut from, "app/data/late", "1").await;
    let mirror = far.mirror("data", &target.namespace().await, "copy", MirrorOptions::KeepOthers).unwrap();
    soon("again", mirror.reached(newest)).await.unwrap();
    assert_eq!(mirror.progress().changes, 1);
    assert_eq!(value(&to, "app/copy/other").await.as_deref(), Some("1"));
}

/// One path lies inside the other. An exact mirror deletes what it did not copy, so it must write nothing into its
/// source.
async fn a_mirror_leaves_its_source_alone(kind: Kind) {
    let cluster = Cluster::start(kind, 1).await;
    // Two connections do not show that they lead to one cluster.
    let (source, target, mut client) = (cluster.namespace().await, cluster.namespace().await, cluster.client().await);
    put(&mut client, "app/data/in/1", "one").await;
    put(&mut client, "app/data/2", "two").await;
    let before = keys(&client, "app/").await;
    let nested = [
        ("data/in", "data", MirrorOptions::Exact),
        ("data", "data/in", MirrorOptions::Exact),
        ("data", "data/in", MirrorOptions::KeepOthers),
        ("data", "data", MirrorOptions::KeepOthers),
    ];
    for (from, to, options) in nested {
        let mirror = source.mirror(from, &target, to, options).unwrap();
        let ended = soon("an answer", mirror.reached(i64::MAX)).await;
        assert!(matches!(ended, Err(Error::Conflict { .. })), "{from} to {to}: {ended:?}");
        assert_eq!(keys(&client, "app/").await, before);
    }
    // To a place above is possible, until a copy would fall into the source.
    let newest = put(&mut client, "app/data/in/3", "three").await;
    let mirror = source.mirror("data/in", &target, "data", MirrorOptions::KeepOthers).unwrap();
    soon("the copies", mirror.reached(newest)).await.unwrap();
    assert_eq!(value(&client, "app/data/3").await.as_deref(), Some("three"));
    put(&mut client, "app/data/in/in/1", "another").await;
    assert!(matches!(soon("an answer", mirror.reached(i64::MAX)).await, Err(Error::Conflict { .. })));
    assert_eq!(value(&client, "app/data/in/1").await.as_deref(), Some("one"));
    // The same path of another cluster is no part of the source.
    let other = Cluster::start(kind, 1).await;
    let mirror = source.mirror("data", &other.namespace().await, "data", MirrorOptions::Exact).unwrap();
    soon("the copies", mirror.reached(newest)).await.unwrap();
    assert_eq!(keys(&other.client().await, "app/").await, keys(&client, "app/").await);
}

/// A request of more than one and a half mebibytes is refused, however few its keys, and less where the members were
/// told so.
async fn a_mirror_weighs_what_it_writes(kind: Kind) {
    let source = Cluster::start(kind, 1).await;
    let mut client = source.client().await;
    let mut newest = 0;
    for number in 0..200 {
        newest = put(&mut client, &format!("app/data/{number:03}"), &"v".repeat(20_000)).await;
    }
    for bounds in [&[][..], &[("--max-request-bytes", "300000"), ("--max-txn-ops", "10")]] {
        let target = Cluster::start_with(kind, 1, "http", bounds, connect_options()).await;
        let to = target.namespace().await;
        let mirror = source.namespace().await.mirror("data", &to, "copy", MirrorOptions::Exact).unwrap();
        soon("the copies", mirror.reached(newest)).await.unwrap();
        assert_eq!(keys(&target.client().await, "app/copy/").await.len(), 200);
    }
}
