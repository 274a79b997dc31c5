//! The ports of a member: their certificates, their addresses, and the tasks that accept connections on them.

use super::ready::{Served, is_published};
use crate::auto;
use crate::http::monitoring;
use crate::port::accept_clients;
use crate::state::ServerState;
use crate::takeover;
use anyhow::Context;
use quorate_api_v3::promotion;
use quorate_datadir::adopt;
use quorate_datadir::layout::REVISION_SEGMENT_BYTES;
use quorate_go_compat::urls::Address;
use quorate_member::peer::{Token, Trust};
use quorate_member::{RunningMember, peer};
use quorate_net::connection::Traffic;
use quorate_net::listen::{BoundSocket, Listener, ReusePort, bind_all, client_connections_max, listen_all};
use quorate_net::tls::{ListenerKind, Protocol, TlsAcceptor, TlsDialer};
use quorate_recovery_command::RecoveryHandler;
use quorate_server_config::Config;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Semaphore, watch};

/// How long a member that stops waits for its clients' connections to end.
const CLOSE_TIMEOUT: Duration = Duration::from_millis(200);

/// The TLS settings of the listeners, and of the connections to other members.
#[derive(Clone)]
pub(super) struct Tls {
    clients: Option<Arc<TlsAcceptor>>,
    metrics: Option<Arc<TlsAcceptor>>,
    peers: Option<Arc<TlsAcceptor>>,
    pub(super) dialer: Arc<TlsDialer>,
    pub(super) trust: Arc<Trust>,
}

impl Tls {
    /// Reads the certificates, keys and CAs that the flags name.
    pub(super) fn load(config: &Config) -> anyhow::Result<Self> {
        let acceptor = |endpoint, addresses: &[Address], settings| {
            let is_asked_for = addresses.iter().any(Address::is_encrypted);
            is_asked_for.then(|| TlsAcceptor::new(endpoint, settings).map(Arc::new)).transpose()
        };
        let suites = config.peers.tls.cipher_suites.join(",");

        if !config.peers.tls.is_empty() {
            let info = config.peers.tls.to_string();
            tracing::info!("tls-info" = info, "cipher-suites" = suites, "starting with peer TLS");
        }
        let peers = acceptor(ListenerKind::Peer, &config.peers.listen_urls, &config.peers.tls).context("peer TLS")?;
        let dialer = Arc::new(TlsDialer::new(&config.peers.tls, Protocol::Http1).context("peer TLS")?);

        if !config.clients.tls.is_empty() {
            let info = config.clients.tls.to_string();
            tracing::info!("tls-info" = info, "cipher-suites" = suites, "starting with client TLS");
        }
        let for_clients = [&config.clients.listen_urls[..], &config.clients.listen_http_urls].concat();
        let clients = acceptor(ListenerKind::Client, &for_clients, &config.clients.tls).context("client TLS")?;
        let metrics = acceptor(ListenerKind::Metrics, &config.operations.listen_metrics_urls, &config.clients.tls)
            .context("client TLS")?;

        let trust = Arc::new(trust(config, peers.clone(), clients.clone()));
        for warning in trust.warnings(&dialer) {
            tracing::warn!("{warning}");
        }
        Ok(Self { clients, metrics, peers, dialer, trust })
    }

    /// Returns the acceptor of a client port that answers only health probes, if any such port has TLS.
    fn for_probes(&self, config: &Config) -> anyhow::Result<Option<Arc<TlsAcceptor>>> {
        let create = |_| TlsAcceptor::new(ListenerKind::Probes, &config.clients.tls).map(Arc::new);
        Ok(self.clients.as_ref().or(self.metrics.as_ref()).map(create).transpose()?)
    }

    /// Returns the acceptors whose certificates the metrics describe, each with its label.
    pub(super) fn certificates(&self) -> Vec<(&'static str, Arc<TlsAcceptor>)> {
        let acceptors = [("client", &self.clients), ("peer", &self.peers)];
        acceptors.into_iter().filter_map(|(label, acceptor)| Some((label, acceptor.clone()?))).collect()
    }
}

fn trust(config: &Config, peer_tls: Option<Arc<TlsAcceptor>>, client_tls: Option<Arc<TlsAcceptor>>) -> Trust {
    let is_local = |address: &Address| {
        address.is_unix()
            || address.host == "localhost"
            || address.host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback())
    };
    let is_checked = |address: &Address| address.is_encrypted() && config.peers.tls.asks_for_certificate();

    // The default of `--initial-cluster` is http://localhost, a name that many certificates have.
    let given_urls = config.cluster.initial_cluster.values().flatten().filter(|url| !url.starts_with("http:"));

    Trust {
        token: Token::new(&config.cluster.initial_cluster_token),
        peer_tls,
        client_tls,
        given_urls: given_urls.cloned().collect(),
        verifies_peers: config.peers.tls.verifies_peer(),
        has_open_listener: config.peers.listen_urls.iter().any(|address| !is_local(address) && !is_checked(address)),
        attestations: Arc::default(),
    }
}

/// Sockets that are bound to the member's addresses, and do not listen yet.
pub(super) struct Claims {
    clients: Vec<BoundSocket>,
    http: Vec<BoundSocket>,
    peers: Vec<BoundSocket>,
    metrics: Vec<BoundSocket>,
}

impl Claims {
    /// Binds all addresses, and fails if one is in use.
    pub(super) fn new(config: &Config, tls: &Tls) -> anyhow::Result<Self> {
        // Sockets that do not listen may share an address. So only listening on all of them, for a moment, shows a conflict.
        let Self { clients, http, peers, metrics } = Self::each(config, tls)?;
        [clients, http, peers, metrics].iter().flatten().try_for_each(BoundSocket::test_listen)?;

        Self::each(config, tls)
    }

    /// Opens the ports on which a member without data answers while it waits to join.
    pub(super) fn while_waiting(
        config: &Config,
        tls: &Tls,
        recovery_handler: Arc<RecoveryHandler>,
    ) -> anyhow::Result<auto::Ports> {
        let Self { peers, metrics, .. } = Self::each(config, tls)?;
        Ok(auto::Ports {
            peers: listen_all(peers)?,
            metrics: listen_all(metrics)?,
            trust: tls.trust.clone(),
            recovery_handler,
        })
    }

    /// Opens the ports on which a member answers while it waits for the other members of its etcd cluster.
    pub(super) fn during_takeover(config: &Config, tls: &Tls) -> anyhow::Result<takeover::Ports> {
        let acceptor = tls.for_probes(config)?;
        let tls = Tls { clients: acceptor.clone(), metrics: acceptor, ..tls.clone() };

        let Listeners { clients, http, peers, metrics } = Self::each(config, &tls)?.listen()?;
        Ok(takeover::Ports { peers, probes: [clients, http, metrics].into_iter().flatten().collect() })
    }

    pub(super) fn listen(self) -> anyhow::Result<Listeners> {
        Ok(Listeners {
            clients: listen_all(self.clients)?,
            http: listen_all(self.http)?,
            peers: listen_all(self.peers)?,
            metrics: listen_all(self.metrics)?,
        })
    }

    fn each(config: &Config, tls: &Tls) -> anyhow::Result<Self> {
        let reuse_port = if config.operations.socket_reuse_port { ReusePort::Yes } else { ReusePort::No };
        let claim = |addresses: &[Address], acceptor: &Option<Arc<TlsAcceptor>>| {
            bind_all(addresses, acceptor.as_ref(), reuse_port)
        };
        Ok(Self {
            clients: claim(&config.clients.listen_urls, &tls.clients)?,
            http: claim(&config.clients.listen_http_urls, &tls.clients)?,
            peers: claim(&config.peers.listen_urls, &tls.peers)?,
            metrics: claim(&config.operations.listen_metrics_urls, &tls.metrics)?,
        })
    }
}

/// Sockets that listen. Connections wait in their backlogs until they are served.
pub(super) struct Listeners {
    clients: Vec<Listener>,
    http: Vec<Listener>,
    peers: Vec<Listener>,
    metrics: Vec<Listener>,
}

/// The connections of clients.
pub(super) struct Clients {
    /// Each connection holds one permit.
    permits: Arc<Semaphore>,
    connections_max: u32,
    /// The addresses that clients connect to.
    pub(super) served: Vec<Served>,
}

impl Listeners {
    /// Serves peers and metrics at once, and clients as soon as `readiness` is true.
    pub(super) fn serve(
        self,
        (config, tls): (&Config, &Tls),
        member: &RunningMember,
        server: &Arc<ServerState>,
        recovery_handler: Arc<RecoveryHandler>,
        readiness: &watch::Receiver<bool>,
        stopped: &watch::Receiver<bool>,
    ) -> anyhow::Result<Clients> {
        let services = peer::Services {
            promotion: promotion(server.api.clone(), server.memory_pool.unattributed()),
            admission: auto::admission(&config.cluster, member.handle().clone(), member.peers().clone()),
            recovery: recovery_handler.service(member.handle().clone(), member.lag().clone()),
        };
        for listener in self.peers {
            tracing::info!(address = listener.address.to_string(), "serving peer traffic");
            member.peers().spawn_listener(listener, services.clone());
        }

        for listener in self.metrics {
            tracing::info!(address = listener.url(), "serving metrics");
            let server = server.clone();
            // Health probes are answered for as long as the process runs, even after it has disconnected its clients.
            tokio::spawn(async move {
                let (_running, never) = watch::channel(false);
                monitoring::serve(listener, server, never).await;
            });
        }

        let connections_max =
            client_connections_max(config.clients.connections_max, store_files_max(config.limits.quota_bytes));
        let permits = Arc::new(Semaphore::new(connections_max as usize));
        server.memory_pool.limit_waiters(connections_max);
        let split = if self.http.is_empty() { Traffic::All } else { Traffic::Grpc };
        let of_grpc = self.clients.into_iter().map(|listener| (listener, split));
        let of_http = self.http.into_iter().map(|listener| (listener, Traffic::Http));

        let reader = member.handle().reader();
        let is_taking_over = adopt::kept(&config.directories).is_some()
            && reader.cluster().members().len() > 1
            && !is_published(reader, member.handle().identity().member_id);
        let for_probes = is_taking_over.then(|| tls.for_probes(config)).transpose()?;

        let mut served = Vec::new();
        for (mut listener, traffic) in of_grpc.chain(of_http) {
            served.push(Served::new(&listener, traffic));
            let (server, permits, stopped) = (server.clone(), permits.clone(), stopped.clone());
            let (mut readiness, for_probes) = (readiness.clone(), for_probes.clone());
            tokio::spawn(async move {
                let mut ready = async || readiness.wait_for(|is_ready| *is_ready).await.is_ok();
                if let Some(acceptor) = for_probes {
                    takeover::answer_probes_until(&mut listener, acceptor, ready()).await;
                }
                if ready().await {
                    accept_clients(listener, traffic, server, permits, stopped).await;
                }
            });
        }

        tracing::info!("now serving peer/client/metrics");
        Ok(Clients { permits, connections_max, served })
    }
}

impl Clients {
    /// Waits a short time for all connections to end. Those that do not end by themselves end with the process.
    pub(super) async fn closed(&self) {
        let _ = tokio::time::timeout(CLOSE_TIMEOUT, self.permits.acquire_many(self.connections_max)).await;
    }
}

/// Returns how many files the store may have open. That is three segments for each one that its quota fills, because some are being
/// rewritten and others are mostly dead.
fn store_files_max(quota_bytes: u64) -> u64 {
    (quota_bytes / u64::from(REVISION_SEGMENT_BYTES)).saturating_mul(3)
}
