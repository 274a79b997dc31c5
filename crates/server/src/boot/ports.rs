//! The ports of a member: their certificates, their addresses, and the tasks that accept connections on them.

use super::ready::{Served, is_published};
use crate::http::monitoring;
use crate::join;
use crate::port::accept_clients;
use crate::state::ServerState;
use crate::takeover;
use crate::withdrawal::close_until;
use anyhow::Context;
use quorate_api_v3::promotion;
use quorate_datadir::adopt;
use quorate_go_compat::urls::Address;
use quorate_member::peer::{Token, Trust};
use quorate_member::{RunningMember, peer};
use quorate_net::connection::Traffic;
use quorate_net::listen::{BoundSocket, ConnectionLimit, Listener, ReusePort, bind_all, listen_all};
use quorate_net::tls::{ListenerKind, Protocol, TlsAcceptor, TlsDialer};
use quorate_recovery_command::RecoveryHandler;
use quorate_server_config::Config;
use std::net::IpAddr;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// How long a member that stops waits for its clients' connections to end.
const CLOSE_TIMEOUT: Duration = Duration::from_millis(200);
/// Until then, clients wait in the backlog of a member whose takeover is decided, which is quicker than dialing it again.
const BACKLOG_TIMEOUT: Duration = Duration::from_secs(2);
const RECEIVING: &str = "the takeover is decided, and this member waits for its data or for a quorum that has it";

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

/// Returns whether this process runs in a pod. There, the client ports answer health probes during a takeover, and are not closed.
/// The liveness probes that were written for etcd often ask those ports, and a restart would prolong the pause of the whole
/// cluster. A Service follows the readiness probe, so it needs no closed port.
fn is_in_kubernetes() -> bool {
    std::env::var_os("KUBERNETES_SERVICE_HOST").is_some_and(|host| !host.is_empty())
}

/// Turns clients away until a member whose takeover is decided is ready, and then returns the port.
async fn await_takeover(listener: Listener, mut readiness: watch::Receiver<bool>) -> Option<Listener> {
    let mut until_ready = pin!(async move {
        let _ = readiness.wait_for(|is_ready| *is_ready).await;
    });
    if tokio::time::timeout(BACKLOG_TIMEOUT, &mut until_ready).await.is_ok() {
        return Some(listener);
    }

    tracing::warn!(address = listener.address.to_string(), reason = RECEIVING, "this member takes no clients yet");
    if !is_in_kubernetes() {
        return close_until(listener, until_ready).await;
    }

    // A snapshot may take longer than a liveness probe allows, and a restart would only begin it again.
    tokio::select! {
        () = until_ready => {}
        () = takeover::Ports::answer_probes(&listener, || RECEIVING.to_owned()) => {}
    }
    Some(listener)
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
        [clients, http, peers, metrics].iter().flatten().try_for_each(BoundSocket::listen_early)?;

        Self::each(config, tls)
    }

    /// Opens the ports on which a member answers while it waits for the other members of its etcd cluster.
    pub(super) fn during_takeover(config: &Config, tls: &Tls) -> anyhow::Result<takeover::Ports> {
        let Self { clients, http, peers, metrics: mut probes } = Self::each(config, tls)?;
        if is_in_kubernetes() {
            probes.extend(clients.into_iter().chain(http));
        }
        Ok(takeover::Ports { peers: listen_all(peers)?, probes: listen_all(probes)? })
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

/// The ports of a member that has no data yet.
pub(super) struct WaitingPorts<'a> {
    pub(super) config: &'a Config,
    pub(super) tls: &'a Tls,
    pub(super) claims: &'a Claims,
    pub(super) recovery_handler: &'a Arc<RecoveryHandler>,
}

impl join::PortOpener for WaitingPorts<'_> {
    fn open(&self) -> anyhow::Result<join::Ports> {
        let Claims { peers, metrics, .. } = Claims::each(self.config, self.tls)?;
        Ok(join::Ports {
            peers: listen_all(peers)?,
            metrics: listen_all(metrics)?,
            trust: self.tls.trust.clone(),
            recovery_handler: self.recovery_handler.clone(),
        })
    }

    fn queue_clients(&self) {
        // A failure is reported when the member listens for good.
        let _ = self.claims.clients.iter().chain(&self.claims.http).try_for_each(BoundSocket::listen_early);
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
    limit: ConnectionLimit,
    /// The addresses that clients connect to.
    pub(super) served: Vec<Served>,
}

impl Listeners {
    /// Serves peers and metrics at once, and clients as soon as `readiness` is true.
    pub(super) fn serve(
        self,
        config: &Config,
        member: &RunningMember,
        server: &Arc<ServerState>,
        recovery_handler: Arc<RecoveryHandler>,
        readiness: &watch::Receiver<bool>,
        stopped: &watch::Receiver<bool>,
    ) -> Clients {
        let services = peer::Services {
            promotion: promotion(server.api.clone(), server.memory_pool.unattributed()),
            admission: join::admission(config, member.handle().clone(), member.peers().clone()),
            recovery: recovery_handler.service(member.handle().clone(), member.lag().clone()),
            health: crate::observer::service(server.clone()),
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

        let limit = ConnectionLimit::of_clients(config.clients.connections_max);
        server.memory_pool.limit_waiters(limit.connections_max());
        let split = if self.http.is_empty() { Traffic::All } else { Traffic::Grpc };
        let of_grpc = self.clients.into_iter().map(|listener| (listener, split));
        let of_http = self.http.into_iter().map(|listener| (listener, Traffic::Http));

        let reader = member.handle().reader();
        let is_taking_over = adopt::kept(&config.directories).is_some()
            && reader.cluster().members().len() > 1
            && !is_published(reader, member.handle().identity().member_id);

        let mut served = Vec::new();
        for (listener, traffic) in of_grpc.chain(of_http) {
            served.push(Served::new(&listener, traffic));
            let (server, limit, readiness, stopped) =
                (server.clone(), limit.clone(), readiness.clone(), stopped.clone());
            tokio::spawn(async move {
                let listener =
                    if is_taking_over { await_takeover(listener, readiness.clone()).await } else { Some(listener) };
                if let Some(listener) = listener {
                    accept_clients(listener, traffic, server, limit, readiness, stopped).await;
                }
            });
        }

        tracing::info!("now serving peer/client/metrics");
        Clients { limit, served }
    }
}

impl Clients {
    /// Waits a short time for all connections to end. Those that do not end by themselves end with the process.
    pub(super) async fn closed(&self) {
        let _ = tokio::time::timeout(CLOSE_TIMEOUT, self.limit.until_unused()).await;
    }
}
