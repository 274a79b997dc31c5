//! Discovers the initial members if `--initial-cluster` does not list them.
//!
//! Each method has its own file, and `boot` bootstraps the cluster from the result. Only a member without data uses
//! discovery.

mod dns;
mod registry;
mod service;

use anyhow::{anyhow, ensure};
use quorate_datadir::member_ids::member_id;
use quorate_net::tls::{Protocol, TlsDialer, TlsSettings};
use quorate_server_config::{
    ClusterSettings, Config, DiscoveryMethod, InitialClusterState, member_text, parse_cluster,
};
use std::borrow::Cow;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::runtime::Runtime;

/// The first and the longest delay of the exponential backoff after a failed request to a discovery service.
const BACKOFF_MIN: Duration = Duration::from_secs(1);
const BACKOFF_MAX: Duration = Duration::from_secs(16);
/// The timeout of one watch for the next member.
const WAIT_TIMEOUT: Duration = Duration::from_secs(30);
/// The maximum cluster size that a discovery service may specify.
const SIZE_MAX: usize = 1_000;

/// Returns the configuration with the discovered initial members. With a discovery service, its token replaces the cluster
/// token, so that the ids are derived as in etcd. Peers still authenticate each other with `--initial-cluster-token`.
pub(crate) fn find_members<'a>(config: &'a Config, runtime: &Runtime) -> anyhow::Result<Cow<'a, Config>> {
    let mut found = config.clone();
    match &config.cluster.discovery {
        DiscoveryMethod::Static => return Ok(Cow::Borrowed(config)),
        DiscoveryMethod::Dns { domain, service_name } => {
            let members = dns::find_members(&config.cluster, domain, service_name, &dns::SystemResolver)?;
            // Members are matched by their resolved addresses, so this member advertises the host names of its records.
            if let Some(own) = members.get(&config.cluster.name)
                && own.len() == config.cluster.initial_advertise_peer_urls.len()
            {
                found.cluster.initial_advertise_peer_urls.clone_from(own);
            }
            found.cluster.initial_cluster = members;
        }
        DiscoveryMethod::Registry(registry) => {
            found.cluster.initial_cluster_token.clone_from(&registry.token);
            found.cluster.initial_cluster = runtime.block_on(registry::join(&config.cluster, registry))?;
        }
        DiscoveryMethod::Service(url) => {
            found.cluster.initial_cluster_token.clone_from(url);
            // The service is not a member, so the system's CAs verify it, whatever certificates the members use.
            let dialer = TlsDialer::new(&TlsSettings::default(), Protocol::Http1)?;
            found.cluster.initial_cluster = runtime.block_on(service::join(&config.cluster, url, &dialer))?;
        }
    }
    Ok(Cow::Owned(found))
}

/// The members that are registered at a service.
struct Registered<Position> {
    size: usize,
    /// The members' entries, in the order of their registration.
    members: Vec<String>,
    /// The revision, or the v2 tree's index, after which to watch for the next member.
    position: Position,
}

/// With `auto`, a member may be registered already, or not be an initial member. The other members then decide whether it
/// joins.
fn is_auto(config: &ClusterSettings) -> bool {
    config.initial_cluster_state == InitialClusterState::Auto
}

/// The number of members that a service's `_config/size` holds.
fn parse_size(text: &str) -> Option<usize> {
    text.parse().ok().filter(|size| (1..=SIZE_MAX).contains(size))
}

/// Returns the cluster of the first `size` registered members. Each entry has the form `NAME=URL,NAME=URL`.
fn initial_cluster(members: Vec<String>, size: usize) -> anyhow::Result<BTreeMap<String, Vec<String>>> {
    let listed = members.into_iter().take(size).collect::<Vec<_>>().join(",");
    let cluster = parse_cluster(&listed).map_err(|_| anyhow!("discovery: invalid peer URL: {listed}"))?;
    ensure!(cluster.len() == size, "discovery: found duplicate name: {listed}");
    tracing::info!("found-cluster" = listed, "found all members by the discovery service");
    Ok(cluster)
}

/// This member's id in the cluster of `token`, and the value under which it registers.
fn own_entry(config: &ClusterSettings, token: &str) -> (String, String) {
    let mut urls = config.initial_advertise_peer_urls.clone();
    urls.sort();
    (format!("{:x}", member_id(&urls, token)), member_text(&config.name, &urls))
}

/// An exponential backoff, with its next delay.
struct Backoff(Duration);

impl Default for Backoff {
    fn default() -> Self {
        Self(BACKOFF_MIN)
    }
}

impl Backoff {
    async fn wait(&mut self, reason: &str) {
        let seconds = self.0.as_secs();
        tracing::warn!(reason, "retry-in-seconds" = seconds, "retry connecting to discovery service");
        tokio::time::sleep(self.0).await;
        self.0 = (2 * self.0).min(BACKOFF_MAX);
    }
}
