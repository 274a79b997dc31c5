//! The proxy's HTTP pages: the health and the metrics of the proxy and of the cluster.

use super::{Proxy, upstream};
use http::header::HeaderValue;
use http::{HeaderMap, Response, StatusCode};
use quorate_go_compat::urls::parse as parse_url;
use quorate_net::client::http1::fetch;
use quorate_net::client_threads::ClientThreads;
use quorate_net::grpc::body::ReplyBody;
use quorate_net::grpc::request::framed;
use quorate_net::grpc::status::{Code, Status};
use quorate_net::reply::{JSON, content, not_found, refusal};
use quorate_proto::Message;
use quorate_proto::etcdserverpb::watch_request::RequestUnion;
use quorate_proto::etcdserverpb::{RangeRequest, WatchCreateRequest, WatchRequest};
use quorate_proto::method::Method;
use quorate_telemetry::metrics::common::{client_memory, method_labels, process_metrics};
use quorate_telemetry::metrics::exposition::Exposition;
use serde_json::json;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;
use tokio::sync::Semaphore;
use tokio::time::timeout;

const TEXT: HeaderValue = HeaderValue::from_static("text/plain; version=0.0.4");
/// The key that the checks read, as in etcd; whether it exists does not matter.
const HEALTH_KEY: &[u8] = b"a";
/// How long a read may take before the cluster counts as not healthy.
const READ_TIMEOUT: Duration = Duration::from_secs(1);
/// The timeout for creating a watch.
const WATCH_TIMEOUT: Duration = Duration::from_secs(3);
/// The timeout for fetching a member's metrics.
const PAGE_TIMEOUT: Duration = Duration::from_secs(5);

/// Pages that are being fetched from members. Each takes a connection and is held whole.
static FETCHES: Semaphore = Semaphore::const_new(64);

/// Answers an HTTP request that is not a gRPC call.
pub(super) async fn respond(proxy: &Arc<Proxy>, path: &str) -> Response<ReplyBody> {
    match path {
        "/health" => health(cluster_health(proxy).await, path),
        "/proxy/health" => health(proxy_health(proxy).await, path),
        "/metrics" => member_metrics(proxy).await,
        "/proxy/metrics" => content(TEXT, own_metrics(proxy)),
        _ => not_found(),
    }
}

fn health(result: Result<(), String>, path: &str) -> Response<ReplyBody> {
    let reason = result.err().unwrap_or_default();
    let is_healthy = if reason.is_empty() { "true" } else { "false" };
    let text = format!("{{\"health\":\"{is_healthy}\",\"reason\":{}}}", json!(reason));
    if reason.is_empty() {
        return content(JSON, text);
    }
    tracing::warn!(output = text, "status-code" = 503_u64, "{path} error");
    refusal(StatusCode::SERVICE_UNAVAILABLE, text + "\n")
}

/// Checks that the cluster answers a linearizable read.
async fn cluster_health(proxy: &Arc<Proxy>) -> Result<(), String> {
    let request = RangeRequest { key: HEALTH_KEY.into(), count_only: true, ..RangeRequest::default() };
    let probe = upstream::call_buffered(
        proxy,
        &proxy.unattributed,
        Method::Range,
        HeaderMap::new(),
        request.encode_to_vec().into(),
    );
    match timeout(READ_TIMEOUT, probe).await {
        Ok(Ok(_)) => Ok(()),
        // A cluster with authentication refuses the anonymous read, which also shows that it is alive.
        Ok(Err(Status { code: Code::PermissionDenied, .. })) => Ok(()),
        Ok(Err(status)) if status.message == "etcdserver: user name is empty" => Ok(()),
        Ok(Err(status)) => Err(format!("GET ERROR:{}", status.message)),
        Err(_) => Err("GET ERROR:context deadline exceeded".to_owned()),
    }
}

/// Checks that the proxy can serve both reads and watches.
async fn proxy_health(proxy: &Arc<Proxy>) -> Result<(), String> {
    cluster_health(proxy).await?;
    let create = WatchCreateRequest { key: HEALTH_KEY.into(), ..WatchCreateRequest::default() };
    let request = framed(&WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) });
    let probe = async {
        let mut watch = proxy.balancer.open_stream(Method::Watch, &HeaderMap::new(), request).await?;
        watch.answers.next().await
    };
    match timeout(WATCH_TIMEOUT, probe).await {
        Ok(Ok(_)) => Ok(()),
        Ok(Err(status)) => Err(format!("WATCH ERROR:{}", status.message)),
        Err(_) => Err("WATCH TIMEOUT".to_owned()),
    }
}

/// Returns the metrics of the first member that answers.
async fn member_metrics(proxy: &Proxy) -> Response<ReplyBody> {
    let Ok(_permit) = FETCHES.try_acquire() else {
        return refusal(StatusCode::TOO_MANY_REQUESTS, "too many requests\n");
    };
    for endpoint in proxy.balancer.endpoints() {
        let Ok(address) = parse_url(&endpoint) else { continue };
        match fetch(&address, "/metrics", &proxy.pages_dialer, PAGE_TIMEOUT).await {
            Ok(response) if response.status == StatusCode::OK => return content(TEXT, response.body),
            Ok(_) | Err(_) => {}
        }
    }
    refusal(StatusCode::INTERNAL_SERVER_ERROR, "Internal server error\n")
}

fn own_metrics(proxy: &Proxy) -> String {
    let mut out = Exposition::default();
    out.gauge(
        "etcd_grpc_proxy_watchers_coalescing_total",
        "Watchers that hear what another one hears, and need no watch of their own at the cluster.",
    )
    .show(proxy.shared_watches.coalesced());
    out.gauge("etcd_grpc_proxy_cache_keys_total", "Answers to serializable ranges that are kept.")
        .show(proxy.cache.len() as u64);
    out.gauge("etcd_grpc_proxy_cache_hits_total", "Serializable ranges that were answered by the proxy.")
        .show(proxy.cache.hits.load(Relaxed));
    out.gauge("etcd_grpc_proxy_cache_misses_total", "Serializable ranges that the cluster was asked for.")
        .show(proxy.cache.misses.load(Relaxed));
    out.counter(
        "etcd_grpc_proxy_events_coalescing_total",
        "Responses of watches that the cluster did not have to send once more.",
    )
    .show(proxy.shared_watches.events_coalesced.load(Relaxed));
    out.counter("grpc_server_started_total", "Total number of RPCs started on the server.")
        .show_each(Method::ALL.iter().map(|&method| (method_labels(method), proxy.calls[method as usize].get())));
    client_memory(&mut out, &proxy.memory_pool);
    process_metrics(&mut out, ClientThreads::current_only().tasks());
    out.finish()
}
