//! Tests when barriers open, and what happens when a participant vanishes.

use crate::common::proxy::{Mode, Proxy};
use crate::common::{Cluster, Kind, keys, namespace_at, session, soon, waiters};

on_both!(
    a_barrier_holds_until_it_is_opened,
    a_double_barrier_lets_in_and_out_together,
    a_round_ends_with_its_members_sessions
);

async fn a_barrier_holds_until_it_is_opened(kind: Kind) {
    let cluster = Cluster::start(kind, 1).await;
    let proxy = Proxy::to(&cluster.members[0].address).await;
    let far = namespace_at(std::slice::from_ref(&proxy.address)).await;
    let (namespace, mut client) = (cluster.namespace().await, cluster.client().await);
    let barrier = namespace.barrier("gate").unwrap();
    soon("an open barrier", barrier.wait()).await.unwrap();
    barrier.close().await.unwrap();
    barrier.close().await.unwrap();
    let (near_gate, far_gate) = (barrier.clone(), far.barrier("gate").unwrap());
    let near_waits = tokio::spawn(async move { near_gate.wait().await });
    let far_waits = tokio::spawn(async move { far_gate.wait().await });
    let closed = client.put("app/other", "", None).await.unwrap().header().unwrap().revision();
    assert!(!near_waits.is_finished() && !far_waits.is_finished());
    // The far one misses the opening and its history.
    proxy.set(Mode::Cut);
    barrier.open().await.unwrap();
    soon("the near one goes on", near_waits).await.unwrap().unwrap();
    client.compact(closed + 1, None).await.unwrap();
    assert!(!far_waits.is_finished());
    proxy.set(Mode::Pass);
    soon("the far one goes on", far_waits).await.unwrap().unwrap();

    let owner = session(&namespace).await;
    let _closed = namespace.ephemeral(&owner, "gate", "").await.unwrap();
    let waits = tokio::spawn(async move { barrier.wait().await });
    owner.close().await.unwrap();
    soon("it ends with its owner", waits).await.unwrap().unwrap();
}

async fn a_double_barrier_lets_in_and_out_together(kind: Kind) {
    let cluster = Cluster::start(kind, 1).await;
    let (namespace, client) = (cluster.namespace().await, cluster.client().await);
    let barrier = namespace.double_barrier("pair", 2).unwrap();
    let sessions = [session(&namespace).await, session(&namespace).await, session(&namespace).await];
    let enter = |number: usize| {
        let (barrier, session) = (barrier.clone(), sessions[number].clone());
        tokio::spawn(async move { barrier.enter(&session).await })
    };
    let first = enter(0);
    waiters(&client, "app/pair/waiters/", 1).await;
    assert!(!first.is_finished());
    let second = enter(1);
    let first = soon("the first is in", first).await.unwrap().unwrap();
    let second = soon("the second is in", second).await.unwrap().unwrap();
    // One too many waits for the next round.
    let third = enter(2);
    waiters(&client, "app/pair/waiters/", 3).await;
    assert!(!third.is_finished());

    let leaving = tokio::spawn(first.leave());
    waiters(&client, "app/pair/waiters/", 2).await;
    assert!(!leaving.is_finished());
    soon("the second is out", second.leave()).await.unwrap();
    soon("the first is out", leaving).await.unwrap().unwrap();
    assert!(!third.is_finished());
    let again = enter(0);
    let third = soon("the third is in", third).await.unwrap().unwrap();
    let again = soon("the first is in again", again).await.unwrap().unwrap();
    let leaving = tokio::spawn(third.leave());
    soon("the first is out again", again.leave()).await.unwrap();
    soon("the third is out", leaving).await.unwrap().unwrap();
    assert!(keys(&client, "app/pair/").await.is_empty());
}

async fn a_round_ends_with_its_members_sessions(kind: Kind) {
    let cluster = Cluster::start(kind, 1).await;
    let (namespace, mut client) = (cluster.namespace().await, cluster.client().await);
    let barrier = namespace.double_barrier("pair", 2).unwrap();
    let (one, two) = (session(&namespace).await, session(&namespace).await);
    let entered = tokio::join!(barrier.enter(&one), barrier.enter(&two));
    let (first, second) = (entered.0.unwrap(), entered.1.unwrap());
    // Gone without a word, both.
    client.lease_revoke(one.lease()).await.unwrap();
    client.lease_revoke(two.lease()).await.unwrap();
    assert_eq!(keys(&client, "app/pair/").await, ["app/pair/round"]);
    let (three, four) = (session(&namespace).await, session(&namespace).await);
    let next = soon("the next round", async { tokio::join!(barrier.enter(&three), barrier.enter(&four)) }).await;
    let (third, fourth) = (next.0.unwrap(), next.1.unwrap());
    // One is left of the next round; the other's end lets it out.
    let leaving = tokio::spawn(third.leave());
    four.close().await.unwrap();
    soon("out", leaving).await.unwrap().unwrap();
    drop((first, second, fourth));
}
