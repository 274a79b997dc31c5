//! An application sees the changes of the cluster's health.

use crate::common::{Cluster, Kind, soon};
use quorate_client::{HealthMonitor, HealthState, connect_options};
use std::time::Duration;

on_both!(health_is_seen_as_it_changes);

async fn health_is_seen_as_it_changes(kind: Kind) {
    let mut cluster = Cluster::start(kind, 3).await;
    let client = cluster.client().await;
    let monitor = HealthMonitor::of_cluster(&client, connect_options()).await.unwrap();
    let monitor = monitor.with_timeout(Duration::from_secs(5));
    let health = monitor.check().await;
    assert_eq!((health.state, health.endpoints.len()), (HealthState::Healthy, 3), "{health:?}");
    let leaders: Vec<u64> = health.endpoints.values().map(|endpoint| endpoint.leader).collect();
    assert!(leaders[0] != 0 && leaders.iter().all(|leader| *leader == leaders[0]), "{health:?}");
    assert!(health.endpoints.values().all(|endpoint| endpoint.term > 0 && !endpoint.version.is_empty()), "{health:?}");

    let other_cluster = Cluster::start(kind, 1).await;
    let other = other_cluster.endpoints();
    let both = HealthMonitor::new(&[cluster.endpoints(), other.clone()].concat(), connect_options()).unwrap();
    let health = both.check().await;
    let complaints = |endpoint: &String| health.endpoints[endpoint].complaints.len();
    assert_eq!((health.state, complaints(&other[0])), (HealthState::Degraded, 1), "{health:?}");
    assert!(cluster.endpoints().iter().all(|endpoint| complaints(endpoint) == 0), "{health:?}");
    drop(other_cluster);

    let mut stream = monitor.every(Duration::from_millis(100));
    assert_eq!(soon("the first answer", stream.next()).await.unwrap().state, HealthState::Healthy);
    // A follower first: without the leader nobody serves until there is another.
    let first = (cluster.leader().await + 1) % 3;
    cluster.members[first].kill();
    let degraded = soon("one is down", stream.changed_from(HealthState::Healthy)).await.unwrap();
    assert_eq!(degraded.state, HealthState::Degraded);
    cluster.members[(first + 1) % 3].kill();
    let unhealthy = async { while stream.next().await.unwrap().state != HealthState::Unhealthy {} };
    soon("no quorum", unhealthy).await;
    cluster.members[first].start();
    cluster.members[(first + 1) % 3].start();
    let healthy = async { while stream.next().await.unwrap().state != HealthState::Healthy {} };
    soon("all is well", healthy).await;
    assert!(HealthMonitor::new(&[], connect_options()).is_err());
}
