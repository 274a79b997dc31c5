//! An observer misses nothing across cuts, restarts and compactions.

use crate::common::proxy::{Mode, Proxy};
use crate::common::{Cluster, Kind, eventually, namespace_at, put, short, soon};
use quorate_client::etcd_client::Client;
use quorate_client::{Change, Observer, Start};
use std::time::Duration;

on_both!(
    an_observer_reports_from_where_it_is_told,
    an_observer_goes_on_after_a_cut_and_a_restart,
    a_compaction_under_a_lagging_observer_leaves_the_difference,
    an_observer_follows_a_cluster_that_went_back,
    an_observer_from_a_compacted_revision_starts_with_the_state,
    calls_given_up_in_a_cut_cost_no_watch
);

async fn next(observer: &mut Observer) -> String {
    short(&soon("a change", observer.next()).await.expect("it goes on").expect("no error"))
}

async fn an_observer_reports_from_where_it_is_told(kind: Kind) {
    let cluster = Cluster::start(kind, 1).await;
    let (namespace, mut client) = (cluster.namespace().await, cluster.client().await);
    let first = put(&mut client, "app/d/a", "1").await;
    put(&mut client, "app/d/b", "1").await;
    put(&mut client, "app/d/a", "2").await;
    put(&mut client, "app/dd", "not under d").await;

    let mut now = namespace.observe_under("d", Start::Now).await.unwrap();
    let mut state = namespace.observe_under("d", Start::State).await.unwrap();
    let mut all = namespace.observe_under("d", Start::Revision(first)).await.unwrap();
    let mut one = namespace.observe("d/a", Start::Revision(first + 1)).await.unwrap();
    client.delete("app/d/b", None).await.unwrap();
    put(&mut client, "app/d/a/deep", "3").await;
    put(&mut client, "app/d/a", "4").await;

    for (observer, expected) in [
        (&mut now, &["-d/b", "d/a/deep=3", "d/a=4"][..]),
        (&mut state, &["d/b=1", "d/a=2", "-d/b", "d/a/deep=3", "d/a=4"]),
        (&mut all, &["d/a=1", "d/b=1", "d/a=2", "-d/b", "d/a/deep=3", "d/a=4"]),
        (&mut one, &["d/a=2", "d/a=4"]),
    ] {
        for expected in expected {
            assert_eq!(next(observer).await, *expected);
        }
        eventually("it is connected", || async { observer.is_connected() }).await;
    }
    assert!(namespace.observe("d//a", Start::Now).await.is_err());
    assert!(namespace.observe("d", Start::Revision(0)).await.is_err());
}

async fn an_observer_goes_on_after_a_cut_and_a_restart(kind: Kind) {
    let mut cluster = Cluster::start(kind, 1).await;
    let proxy = Proxy::to(&cluster.members[0].address).await;
    let namespace = namespace_at(std::slice::from_ref(&proxy.address)).await;
    let mut client = cluster.client().await;
    let mut observer = namespace.observe_under("d", Start::Now).await.unwrap();
    put(&mut client, "app/d/a", "1").await;
    assert_eq!(next(&mut observer).await, "d/a=1");
    for (mode, number) in [(Mode::Cut, "2"), (Mode::Pause, "3")] {
        proxy.set(mode);
        let mut connection = observer.connection();
        soon("the loss", connection.wait_for(|connected| !*connected)).await.unwrap();
        put(&mut client, "app/d/a", number).await;
        client.delete("app/d/a", None).await.unwrap();
        put(&mut client, "app/d/a", number).await;
        proxy.set(Mode::Pass);
        for expected in [format!("d/a={number}"), "-d/a".to_owned(), format!("d/a={number}")] {
            assert_eq!(next(&mut observer).await, expected);
        }
    }
    cluster.members[0].kill();
    cluster.members[0].start();
    cluster.ready(0).await;
    let mut client = cluster.client().await;
    put(&mut client, "app/d/a", "4").await;
    assert_eq!(next(&mut observer).await, "d/a=4");
}

async fn a_compaction_under_a_lagging_observer_leaves_the_difference(kind: Kind) {
    let cluster = Cluster::start(kind, 1).await;
    let proxy = Proxy::to(&cluster.members[0].address).await;
    let namespace = namespace_at(std::slice::from_ref(&proxy.address)).await;
    let mut client = cluster.client().await;
    for name in ["same", "changed", "gone", "reborn"] {
        put(&mut client, &format!("app/d/{name}"), "1").await;
    }
    let mut observer = namespace.observe_under("d", Start::Now).await.unwrap();
    let last = put(&mut client, "app/d/seen", "1").await;
    assert_eq!(next(&mut observer).await, "d/seen=1");

    proxy.set(Mode::Cut);
    put(&mut client, "app/d/changed", "2").await;
    put(&mut client, "app/d/changed", "3").await;
    client.delete("app/d/gone", None).await.unwrap();
    client.delete("app/d/reborn", None).await.unwrap();
    put(&mut client, "app/d/reborn", "2").await;
    put(&mut client, "app/d/brief", "1").await;
    client.delete("app/d/brief", None).await.unwrap();
    let newest = put(&mut client, "app/d/new", "1").await;
    client.compact(newest, None).await.unwrap();
    proxy.set(Mode::Pass);

    let compacted = soon("the gap", observer.next()).await.unwrap().unwrap();
    assert_eq!(compacted, Change::Compacted { after: last, until: newest });
    let gone = soon("a change", observer.next()).await.unwrap().unwrap();
    assert_eq!(gone, Change::Delete { path: b"d/gone".to_vec(), revision: newest });
    for expected in ["d/changed=3", "d/reborn=2", "d/new=1"] {
        assert_eq!(next(&mut observer).await, expected);
    }
    put(&mut client, "app/d/same", "2").await;
    assert_eq!(next(&mut observer).await, "d/same=2");
}

/// The cluster comes back with fewer revisions, with other values at the same ones, and with more that are compacted.
async fn an_observer_follows_a_cluster_that_went_back(kind: Kind) {
    for (others, is_compacted) in [(0, false), (5, false), (5, true)] {
        let mut cluster = Cluster::start(kind, 1).await;
        let proxy = Proxy::to(&cluster.members[0].address).await;
        let namespace = namespace_at(std::slice::from_ref(&proxy.address)).await;
        let mut client = cluster.client().await;
        for name in ["same", "other", "lost"] {
            put(&mut client, &format!("app/d/{name}"), "1").await;
        }
        let mut observer = namespace.observe_under("d", Start::Now).await.unwrap();
        put(&mut client, "app/d/lost", "2").await;
        assert_eq!(next(&mut observer).await, "d/lost=2");

        proxy.set(Mode::Cut);
        cluster.members[0].start_empty();
        cluster.ready(0).await;
        let mut client = cluster.client().await;
        put(&mut client, "app/d/same", "1").await;
        let mut newest = put(&mut client, "app/d/other", "2").await;
        for _ in 0..others {
            newest = put(&mut client, "elsewhere", "1").await;
        }
        if is_compacted {
            client.compact(newest, None).await.unwrap();
        }
        proxy.set(Mode::Pass);

        for expected in ["compacted", "-d/lost", "d/other=2"] {
            assert_eq!(next(&mut observer).await, expected, "{others} {is_compacted}");
        }
        put(&mut client, "app/d/same", "2").await;
        assert_eq!(next(&mut observer).await, "d/same=2");
    }
}

async fn an_observer_from_a_compacted_revision_starts_with_the_state(kind: Kind) {
    let cluster = Cluster::start(kind, 1).await;
    let (namespace, mut client) = (cluster.namespace().await, cluster.client().await);
    let first = put(&mut client, "app/d/a", "1").await;
    put(&mut client, "app/d/b", "1").await;
    let newest = put(&mut client, "app/d/a", "2").await;
    client.compact(newest, None).await.unwrap();
    let mut observer = namespace.observe_under("d", Start::Revision(first)).await.unwrap();
    for expected in ["compacted", "d/b=1", "d/a=2"] {
        assert_eq!(next(&mut observer).await, expected);
    }
    put(&mut client, "app/d/b", "2").await;
    assert_eq!(next(&mut observer).await, "d/b=2");
}

/// After a cut, all cancelled calls reach the server together with their cancellations. The HTTP/2 library takes too
/// many of them for an attack and ends the connection, with all its watches; the server's bound is 4,096.
async fn calls_given_up_in_a_cut_cost_no_watch(kind: Kind) {
    let cluster = Cluster::start(kind, 1).await;
    let proxy = Proxy::to(&cluster.members[0].address).await;
    let client = Client::connect([&proxy.address], None).await.unwrap();
    let mut watch = client.clone().watch("key", None).await.unwrap();
    assert!(soon("the watch begins", watch.message()).await.unwrap().unwrap().created());
    proxy.set(Mode::Pause);
    for _ in 0..100 {
        let given_up = tokio::time::timeout(Duration::from_millis(5), client.clone().get("key", None)).await;
        assert!(given_up.is_err());
    }
    proxy.set(Mode::Pass);
    client.clone().put("key", "", None).await.unwrap();
    assert_eq!(soon("the event", watch.message()).await.unwrap().unwrap().events().len(), 1);
}
