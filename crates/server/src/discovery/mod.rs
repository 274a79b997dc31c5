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
use quorate_server_config::{ClusterSettings, Config, Finding, InitialClusterState, member_text, parse_cluster};
use std::borrow::Cow;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::runtime::Runtime;

/// Pause before a service that could not be asked is asked again; it doubles up to the other.
const RETRY_PAUSE: Duration = Duration::from_secs(1);
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(16);
/// How long one question for the next member is left open.
const WAIT_TIMEOUT: Duration = Duration::from_secs(30);
/// Members at the most.
const SIZE_MAX: usize = 1_000;

/// The settings with the first members in them. With a discovery service they have its token, from which the ids are made as in
/// etcd. The token that members prove to each other stays that of `--initial-cluster-token`.
pub(crate) fn find_members<'a>(config: &'a Config, runtime: &Runtime) -> anyhow::Result<Cow<'a, Config>> {
    let mut found = config.clone();
    match &config.cluster.finding {
        Finding::Listed => return Ok(Cow::Borrowed(config)),
        Finding::Dns { domain, service_name } => {
            let members = dns::find_members(&config.cluster, domain, service_name, &dns::System)?;
            // They are told apart by the addresses that names lead to, so the records' own names are what is advertised.
            if let Some(own) = members.get(&config.cluster.name)
                && own.len() == config.cluster.initial_advertise_peer_urls.len()
            {
                found.cluster.initial_advertise_peer_urls.clone_from(own);
            }
            found.cluster.initial_cluster = members;
        }
        Finding::Registry(registry) => {
            found.cluster.initial_cluster_token.clone_from(&registry.token);
            found.cluster.initial_cluster = runtime.block_on(registry::join(&config.cluster, registry))?;
        }
        Finding::Service(url) => {
            found.cluster.initial_cluster_token.clone_from(url);
            // A stranger to the members: the system's CAs vouch for it, whatever their own certificates are.
            let dialer = TlsDialer::new(&TlsSettings::default(), Protocol::Http1)?;
            found.cluster.initial_cluster = runtime.block_on(service::join(&config.cluster, url, &dialer))?;
        }
    }
    Ok(Cow::Owned(found))
}

/// The members that are registered at a service.
struct Registered<Position> {
    size: usize,
    /// By creation.
    members: Vec<String>,
    /// The revision, or the v2 tree's index, behind which the next member comes.
    position: Position,
}

/// With `auto`, a member may be registered already, or not be among the first ones. The other members then decide whether it joins.
fn is_auto(config: &ClusterSettings) -> bool {
    config.initial_cluster_state == InitialClusterState::Auto
}

/// The number of members that a service's `_config/size` holds.
fn parse_size(text: &str) -> Option<usize> {
    text.parse().ok().filter(|size| (1..=SIZE_MAX).contains(size))
}

/// The cluster that the first `size` of the registered members make, each an entry `NAME=URL,NAME=URL`.
fn settled(members: Vec<String>, size: usize) -> anyhow::Result<BTreeMap<String, Vec<String>>> {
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

/// Pauses between tries, each longer than the last.
struct Pauses(Duration);

impl Default for Pauses {
    fn default() -> Self {
        Self(RETRY_PAUSE)
    }
}

impl Pauses {
    async fn pause(&mut self, reason: &str) {
        let seconds = self.0.as_secs();
        tracing::warn!(reason, "retry-in-seconds" = seconds, "retry connecting to discovery service");
        tokio::time::sleep(self.0).await;
        self.0 = (2 * self.0).min(RETRY_PAUSE_MAX);
    }
}
