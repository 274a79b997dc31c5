//! `quorate grpc-proxy`: serves clients as a member would, and forwards their calls to the cluster.
//!
//! This module starts and stops the proxy. [`calls`] forwards calls, and [`watch`] serves watches. The proxy stores no
//! data: every response comes from a recent response of a member.

mod cache;
mod calls;
mod leases;
mod listing;
mod namespace;
mod pages;
mod read_ahead;
mod settings;
mod upstream;
mod watch;

use crate::discover::discover;
use crate::{block_on, start_flags};
use cache::Cache;
use http::{HeaderMap, Request, Response, Version};
use hyper::body::Incoming;
use parking_lot::Mutex;
use quorate_daemon::StopSignals;
use quorate_daemon::notify_ready;
use quorate_go_compat::flags::Values;
use quorate_go_compat::urls::{Address, parse_endpoint};
use quorate_net::client::balancer::{Balancer, BalancerSettings};
use quorate_net::client_threads::ClientThreads;
use quorate_net::connection::{self, ConnectionInfo, Traffic};
use quorate_net::grpc::body::{ReplyBody, refused};
use quorate_net::grpc::failure::NO_LEADER;
use quorate_net::grpc::head::{content_type, is_grpc};
use quorate_net::grpc::reply::{response, unknown};
use quorate_net::grpc::status::{Code, Status};
use quorate_net::listen::{Listener, ReusePort, accept_all, claim_all, listen_all};
use quorate_net::load::{Loads, Opened};
use quorate_net::reply::method_not_allowed;
use quorate_net::tls::{Accepted, Endpoint, Protocol, TlsAcceptor, TlsDialer};
use quorate_proto::Message;
use quorate_proto::etcdserverpb::{Member, MemberListRequest, MemberListResponse, RangeRequest};
use quorate_proto::method::Method;
use quorate_telemetry::logging;
use quorate_telemetry::metrics::Counter;
use quorate_telemetry::profiles;
use settings::Settings;
use std::sync::Arc;
use std::sync::atomic::AtomicI64;
use std::time::Duration;
use tokio::sync::{Semaphore, watch as signal};

/// Connections of clients at once at the most.
const CONNECTIONS_MAX: usize = 65_536;
/// Longest wait for a connection to a member, as in etcd.
const DIAL_TIMEOUT: Duration = Duration::from_secs(5);
/// How long calls that are under way may take to end when the proxy stops.
const FAREWELL: Duration = Duration::from_millis(500);
/// How long the cluster may take to list its members.
const SYNC_TIMEOUT: Duration = Duration::from_secs(5);

/// A signal that becomes true when the proxy stops.
type Stopping = signal::Receiver<bool>;

/// Shared by all connections.
struct Proxy {
    settings: Settings,
    balancer: Balancer,
    /// The memory that clients hold.
    loads: Arc<Loads>,
    /// Counts the answers that several clients share.
    unattributed: Opened,
    cache: Arc<Cache>,
    shares: watch::Shares,
    /// With `--experimental-serializable-ordering`: the newest revision that was answered.
    newest_revision: Option<AtomicI64>,
    /// The lease under which this proxy is registered.
    registration: Mutex<Option<i64>>,
    /// Calls that began, by method.
    calls: [Counter; Method::ALL.len()],
    /// For the members' pages.
    pages_dialer: TlsDialer,
}

/// Whether another member may do better, so that a stream goes on without a word to its client.
fn passes(status: &Status, metadata: &HeaderMap) -> bool {
    let is_answer = metadata.contains_key("hasleader") && *status == NO_LEADER;
    status.code == Code::Unavailable && !is_answer
}

/// `etcd grpc-proxy`.
pub(super) fn grpc_proxy(called_as: &str, arguments: &[String]) -> Result<(), i32> {
    let flags = start_flags(called_as, "grpc-proxy", "start the grpc proxy", settings::FLAGS, arguments)?;
    let level = if flags.is_set("debug") { "debug" } else { "info" };
    let started = logging::start_default(level).and_then(|()| block_on(run(&flags)));
    started.inspect_err(|message| eprintln!("{message}")).map_err(|_| 1)
}

async fn run(flags: &Values) -> Result<(), String> {
    let settings = settings::resolve(flags)?;
    let found = discover(flags, "cacert").await?;
    let endpoints = match found.is_empty() {
        true => settings.endpoints.clone(),
        false => found.iter().map(super::discover::Discovered::address).collect(),
    };
    let dialer = |protocol| TlsDialer::new(&settings.member_tls, protocol).map_err(|error| error.to_string());
    let balancer = BalancerSettings {
        tls: dialer(Protocol::Http2)?.into(),
        dial_timeout: DIAL_TIMEOUT,
        keep_alive: settings.keep_alive,
        pings_idle: settings.pings_idle,
    };
    let loads = Loads::within(settings.budget);
    let proxy = Arc::new(Proxy {
        unattributed: loads.unattributed(),
        loads,
        balancer: Balancer::new(balancer, endpoints, settings.answer_bytes_max),
        cache: Arc::default(),
        shares: watch::Shares::default(),
        newest_revision: settings.orders_reads.then(AtomicI64::default),
        registration: Mutex::default(),
        calls: std::array::from_fn(|_| Counter::default()),
        pages_dialer: dialer(Protocol::Http1)?,
        settings,
    });
    if proxy.settings.serves_profiles {
        profiles::enable();
    }
    serve(proxy).await
}

async fn serve(proxy: Arc<Proxy>) -> Result<(), String> {
    let settings = &proxy.settings;
    let mut signals = StopSignals::listen().map_err(|error| error.to_string())?;
    let acceptor = match settings.client_tls.is_empty() {
        true => None,
        false => {
            tracing::info!("tls-info" = settings.client_tls.to_string(), "gRPC proxy server TLS");
            let acceptor = TlsAcceptor::new(Endpoint::Client, &settings.client_tls);
            Some(Arc::new(acceptor.map_err(|error| error.to_string())?))
        }
    };
    let bind = |address| {
        let claims = claim_all(std::slice::from_ref(address), acceptor.as_ref(), ReusePort::No);
        let listeners = claims.and_then(listen_all);
        let mut listeners = listeners.map_err(|error| format!("{error:#}"))?;
        listeners.pop().ok_or_else(|| "there is no address to listen on".to_owned())
    };
    let listener = bind(&settings.listen)?;
    let address = listener.address.to_string();
    tracing::info!(address, "listening for gRPC proxy client requests");
    if proxy.newest_revision.is_some() {
        recover_order(&proxy).await;
    }
    let (stop, stopped) = signal::channel(false);
    let accepting = |listener: Listener, only_pages: bool| {
        let (proxy, stopping, connection) = (proxy.clone(), stopped.clone(), settings.connection);
        let room = Arc::new(Semaphore::new(CONNECTIONS_MAX));
        let serve = move |accepted: Accepted| {
            let (proxy, stopping) = (proxy.clone(), stopping.clone());
            async move {
                let (info, load) = ConnectionInfo::open(&accepted, Traffic::All, &proxy.loads);
                let client = info.connection.clone();
                let stopped = stopping.clone();
                let answer = move |request| answer(proxy.clone(), client.clone(), request, stopped.clone(), only_pages);
                // A broken connection is its client's own matter.
                let _ = connection::serve_client(connection, load, &info, accepted.stream, answer, stopping).await;
            }
        };
        let stopped = stopped.clone();
        tokio::spawn(async move {
            accept_all(listener, room, &ClientThreads::only_this(), stopped, serve).await;
        });
    };
    if let Some(address) = &settings.listen_metrics {
        let listener = bind(address)?;
        tracing::info!(address = listener.url(), "gRPC proxy listening for metrics");
        accepting(listener, true);
    }
    accepting(listener, false);
    if !settings.listing.prefix.is_empty() {
        tokio::spawn(listing::keep_registered(proxy.clone()));
    }
    if let Some(interval) = settings.sync_interval {
        tokio::spawn(follow_members(proxy.clone(), interval));
    }
    tracing::info!(address, endpoints = proxy.balancer.endpoints().join(","), "started gRPC proxy");
    notify_ready();
    let signal = signals.next().await;
    tracing::info!(signal, "stop listening gRPC proxy client requests");
    // Clients are told where else to go before they lose this one.
    listing::leave(&proxy).await;
    // Nobody listens if no connection is open.
    let _ = stop.send(true);
    tokio::time::sleep(FAREWELL).await;
    Ok(())
}

async fn answer(
    proxy: Arc<Proxy>,
    client: Opened,
    request: Request<Incoming>,
    stopping: Stopping,
    only_pages: bool,
) -> Response<ReplyBody> {
    let is_call = is_grpc(content_type(&request))
        && request.version() == Version::HTTP_2
        && request.method() == http::Method::POST;
    if only_pages || !is_call {
        if request.method() != http::Method::GET {
            return method_not_allowed(None);
        }
        let path = request.uri().path();
        if proxy.settings.serves_profiles && !only_pages && path.starts_with(profiles::ROOT) {
            return Box::pin(profiles::answer(path, request.uri().query().unwrap_or(""))).await;
        }
        return pages::answer(&proxy, path).await;
    }
    let path = request.uri().path();
    let Some(method) = Method::find(path) else { return refused(&unknown(path)) };
    proxy.calls[method as usize].increment();
    let (parts, body) = request.into_parts();
    let outcome = calls::answer(&proxy, &client, method, parts.headers, body, stopping).await;
    if proxy.settings.logs_calls {
        let code = outcome.as_ref().err().map_or("OK", |status| status.code.name());
        tracing::info!(method = method.path(), code, "a call was answered");
    }
    response(outcome)
}

/// Learns the cluster's revision, so that nothing older is answered from now on.
async fn recover_order(proxy: &Proxy) {
    tracing::info!("waiting for linearized read from cluster to recover ordering");
    let request = RangeRequest { key: "_".into(), keys_only: true, ..RangeRequest::default() };
    while let Err(status) =
        upstream::whole(proxy, &proxy.unattributed, Method::Range, HeaderMap::new(), request.encode_to_vec().into())
            .await
    {
        tracing::warn!(error = &*status.message, "ordering recovery failed, retrying in 1s");
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
}

/// Keeps the endpoints those of the voters. While no voter answers, the replicas are added, since a
/// recovery may move the cluster there.
async fn follow_members(proxy: Arc<Proxy>, interval: Duration) {
    let mut known = Vec::new();
    loop {
        tokio::time::sleep(interval).await;
        let request = MemberListRequest { linearizable: true };
        let answer = proxy.balancer.call(Method::MemberList, &HeaderMap::new(), &request, SYNC_TIMEOUT).await;
        let endpoints = match answer {
            Ok(MemberListResponse { members, .. }) => {
                let addresses = |is_wanted: fn(&Member) -> bool| -> Vec<Address> {
                    let wanted = members.iter().filter(|member| !member.name.is_empty() && is_wanted(member));
                    let urls = wanted.flat_map(|member| &member.client_ur_ls);
                    urls.filter_map(|url| parse_endpoint(url, proxy.settings.is_encrypted).ok()).collect()
                };
                known = addresses(|member| !member.is_learner || member.is_replica);
                addresses(|member| !member.is_learner)
            }
            Err(status) => {
                tracing::info!(error = &*status.message, "Auto sync endpoints failed.");
                known.clone()
            }
        };

        // Better old endpoints than none.
        if !endpoints.is_empty() && proxy.balancer.set_endpoints(endpoints) {
            tracing::info!(endpoints = proxy.balancer.endpoints().join(","), "set etcd endpoints by autoSync");
        }
    }
}
