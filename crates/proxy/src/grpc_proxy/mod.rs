//! `quorate grpc-proxy`: serves clients as a member would, and forwards their calls to the cluster.
//!
//! This module starts and stops the proxy. [`calls`] forwards calls, and [`watch`] serves watches. The proxy stores no
//! data: every response comes from a recent response of a member.

mod backlog;
mod cache;
mod calls;
mod identity;
mod leases;
mod namespace;
mod pages;
mod read_ahead;
mod registration;
mod settings;
mod upstream;
mod watch;

use crate::discover::discover;
use crate::{block_on, start_flags};
use backlog::Backlog;
use cache::Cache;
use http::{HeaderMap, Request, Response, Version};
use hyper::body::Incoming;
use parking_lot::Mutex;
use quorate_daemon::StopSignals;
use quorate_daemon::notify_ready;
use quorate_go_compat::flags::Values;
use quorate_go_compat::secrets::redact;
use quorate_go_compat::urls::{Address, parse_endpoint};
use quorate_net::client::balancer::{Balancer, BalancerSettings};
use quorate_net::client_threads::ClientThreads;
use quorate_net::connection::{self, ConnectionInfo, Traffic};
use quorate_net::grpc::body::{ReplyBody, refused};
use quorate_net::grpc::failure::NO_LEADER;
use quorate_net::grpc::head::{content_type, is_grpc};
use quorate_net::grpc::reply::{response, unknown};
use quorate_net::grpc::status::{Code, Status};
use quorate_net::listen::{ConnectionLimit, Listener, ReusePort, accept_all, bind_all, listen_all};
use quorate_net::memory::{ConnectionHandle, MemoryPool};
use quorate_net::reply::method_not_allowed;
use quorate_net::tls::{Accepted, ListenerKind, Protocol, TlsAcceptor, TlsDialer};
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
use tokio::sync::watch as signal;

/// The maximum number of concurrent client connections on a listener.
const CONNECTIONS_MAX: u32 = 65_536;
/// Longest wait for a connection to a member, as in etcd.
const DIAL_TIMEOUT: Duration = Duration::from_secs(5);
/// How long calls in flight may take to finish when the proxy stops.
const SHUTDOWN_GRACE: Duration = Duration::from_millis(500);
/// How long the cluster may take to list its members.
const SYNC_TIMEOUT: Duration = Duration::from_secs(5);

/// A signal that becomes true when the proxy stops.
type Stopping = signal::Receiver<bool>;

/// Shared by all connections.
struct Proxy {
    settings: Settings,
    balancer: Balancer,
    /// The memory that clients hold.
    memory_pool: Arc<MemoryPool>,
    /// The account for responses that belong to no single client.
    unattributed: ConnectionHandle,
    backlog: Backlog,
    cache: Arc<Cache>,
    shared_watches: watch::SharedWatches,
    renewers: identity::ByIdentity<leases::Renewer>,
    /// The newest revision in any response, with `--experimental-serializable-ordering`.
    newest_revision: Option<AtomicI64>,
    /// The lease under which this proxy is registered.
    registration_lease: Mutex<Option<i64>>,
    /// The number of started calls, by method.
    calls: [Counter; Method::ALL.len()],
    /// The dialer for the members' HTTP pages.
    pages_dialer: TlsDialer,
}

/// Returns whether a stream should continue at another member, without reporting the error to its client.
fn is_retryable(status: &Status, metadata: &HeaderMap) -> bool {
    let is_final = metadata.contains_key("hasleader") && *status == NO_LEADER;
    status.code == Code::Unavailable && !is_final
}

/// `etcd grpc-proxy`.
pub(super) fn grpc_proxy(called_as: &str, arguments: &[String]) -> Result<(), i32> {
    let flags = start_flags(called_as, "grpc-proxy", "start the grpc proxy", settings::FLAGS, arguments)?;
    let level = if flags.is_set("debug") { "debug" } else { "info" };
    let started = logging::start_default(level).and_then(|()| block_on(run(&flags)));
    started.inspect_err(|message| eprintln!("{}", redact(message))).map_err(|_| 1)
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

    let memory_pool = MemoryPool::from_budget(settings.budget);
    let proxy = Arc::new(Proxy {
        unattributed: memory_pool.unattributed(),
        memory_pool,
        balancer: Balancer::new(balancer, endpoints, settings.response_bytes_max),
        backlog: Backlog::default(),
        cache: Arc::default(),
        shared_watches: watch::SharedWatches::default(),
        renewers: identity::ByIdentity::default(),
        newest_revision: settings.orders_reads.then(AtomicI64::default),
        registration_lease: Mutex::default(),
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
            let acceptor = TlsAcceptor::new(ListenerKind::Client, &settings.client_tls);
            Some(Arc::new(acceptor.map_err(|error| error.to_string())?))
        }
    };

    let bind = |address| {
        let claims = bind_all(std::slice::from_ref(address), acceptor.as_ref(), ReusePort::No);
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
        let connection_slots = ConnectionLimit::fixed(CONNECTIONS_MAX);
        let serve = move |accepted: Accepted| {
            let (proxy, stopping) = (proxy.clone(), stopping.clone());
            async move {
                connection::limit_unsent(&accepted);
                let (info, registration) = ConnectionInfo::open(&accepted, Traffic::All, &proxy.memory_pool);
                let client = info.connection.clone();
                let stopped = stopping.clone();
                let respond =
                    move |request| respond(proxy.clone(), client.clone(), request, stopped.clone(), only_pages);
                // A broken connection affects only its own client.
                let _ =
                    connection::serve_client(connection, registration, &info, accepted.stream, respond, stopping).await;
            }
        };
        let stopped = stopped.clone();
        tokio::spawn(async move {
            accept_all(listener, connection_slots, &ClientThreads::current_only(), stopped, serve).await;
        });
    };

    if let Some(address) = &settings.listen_metrics {
        let listener = bind(address)?;
        tracing::info!(address = listener.url(), "gRPC proxy listening for metrics");
        accepting(listener, true);
    }
    accepting(listener, false);

    tokio::spawn(backlog::relieve_members(proxy.clone()));
    if !settings.registration.prefix.is_empty() {
        tokio::spawn(registration::keep_registered(proxy.clone()));
    }
    if let Some(interval) = settings.sync_interval {
        tokio::spawn(sync_endpoints(proxy.clone(), interval));
    }

    tracing::info!(address, endpoints = proxy.balancer.endpoints().join(","), "started gRPC proxy");
    notify_ready();

    let signal = signals.next().await;
    tracing::info!(signal, "stop listening gRPC proxy client requests");
    // The proxy deregisters first, so that clients find the other proxies before they lose this one.
    registration::deregister(&proxy).await;
    // The send fails only if there is no receiver left.
    let _ = stop.send(true);
    tokio::time::sleep(SHUTDOWN_GRACE).await;
    Ok(())
}

async fn respond(
    proxy: Arc<Proxy>,
    client: ConnectionHandle,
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
            return Box::pin(profiles::serve(path, request.uri().query().unwrap_or(""))).await;
        }
        return pages::respond(&proxy, path).await;
    }

    let path = request.uri().path();
    let Some(method) = Method::find(path) else { return refused(&unknown(path)) };
    proxy.calls[method as usize].increment();

    let (parts, body) = request.into_parts();
    let outcome = calls::respond(&proxy, &client, method, parts.headers, body, stopping).await;
    if proxy.settings.logs_calls {
        let code = outcome.as_ref().err().map_or("OK", |status| status.code.name());
        tracing::info!(method = method.path(), code, "a call was answered");
    }
    response(outcome)
}

/// Reads the cluster's current revision, so that no later response is older.
async fn recover_order(proxy: &Proxy) {
    tracing::info!("waiting for linearized read from cluster to recover ordering");
    let request = RangeRequest { key: "_".into(), keys_only: true, ..RangeRequest::default() };
    while let Err(status) = upstream::call_buffered(
        proxy,
        &proxy.unattributed,
        Method::Range,
        HeaderMap::new(),
        request.encode_to_vec().into(),
    )
    .await
    {
        tracing::warn!(error = &*status.message, "ordering recovery failed, retrying in 1s");
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
}

/// Keeps the endpoints equal to the voters' client URLs. While no voter answers, the replicas are added, since a recovery may
/// move the cluster there.
async fn sync_endpoints(proxy: Arc<Proxy>, interval: Duration) {
    let mut fallback = Vec::new();
    loop {
        tokio::time::sleep(interval).await;
        let request = MemberListRequest { linearizable: true };
        let listed = proxy.balancer.call(Method::MemberList, &HeaderMap::new(), &request, SYNC_TIMEOUT).await;
        let endpoints = match listed {
            Ok(MemberListResponse { members, .. }) => {
                let addresses = |is_wanted: fn(&Member) -> bool| -> Vec<Address> {
                    let wanted = members.iter().filter(|member| !member.name.is_empty() && is_wanted(member));
                    let urls = wanted.flat_map(|member| &member.client_urls);
                    urls.filter_map(|url| parse_endpoint(url, proxy.settings.is_encrypted).ok()).collect()
                };
                fallback = addresses(|member| !member.is_learner || member.is_replica);
                addresses(|member| !member.is_learner)
            }
            Err(status) => {
                tracing::info!(error = &*status.message, "Auto sync endpoints failed.");
                fallback.clone()
            }
        };

        // An empty list is ignored, because stale endpoints are better than none.
        if !endpoints.is_empty() && proxy.balancer.set_endpoints(endpoints) {
            tracing::info!(endpoints = proxy.balancer.endpoints().join(","), "set etcd endpoints by autoSync");
        }
    }
}
