//! Plain HTTP on the client port: health, version, metrics, and the routing to the JSON gateway.

mod dashboard;
mod debug;
mod health;
mod malformed;
pub(crate) mod monitoring;
mod path;
mod settings;

use crate::metrics_page;
use crate::state::ServerState;
use flate2::Compression;
use flate2::bufread::GzEncoder;
use http::header::{ACCEPT_ENCODING, CONTENT_ENCODING, HeaderMap, HeaderValue};
use http::{Method, Request, Response, StatusCode};
use http_body::Body;
use quorate_api_core::activity::Client;
use quorate_api_core::{ClientProtocol, Origin};
use quorate_api_v3::gateway::{self, socket};
use quorate_etcd_releases::retired;
use quorate_net::access::Allowed;
use quorate_net::access::browser::BrowserPolicy;
use quorate_net::connection::{ConnectionInfo, DrainingBody};
use quorate_net::grpc::body::{ReplyBody, ResponseFuture};
use quorate_net::reply::{JSON, content, json, method_not_allowed, not_found, refusal, version_text};
use quorate_net::routes::{self, normalize_path};
use quorate_net::scheduler;
use quorate_proto::quoratepb::Counts;
use quorate_telemetry::profiles;
use std::future::ready;
use std::io::Read;
use std::sync::Arc;

const METRICS_TEXT: HeaderValue =
    HeaderValue::from_static("text/plain; version=0.0.4; charset=utf-8; escaping=underscores");

const V2_OFF: &str = "404 page not found: as in etcd, the v2 API needs --enable-v2=true\n";

/// The work for one byte of a page, relative to one byte of a gRPC response. Compression costs up to ten times more.
const PAGE_FACTOR: u64 = 32;

/// Answers a request that is not gRPC.
pub(crate) fn respond(
    server: &Arc<ServerState>,
    info: &ConnectionInfo,
    request: Request<DrainingBody>,
) -> ResponseFuture {
    if let Some(refusal) = malformed::refuse(&request).or_else(|| refuse(server, info, &request)) {
        return Box::pin(ready(refusal));
    }

    let member_urls = || server.handle.reader().cluster().members().into_iter().flat_map(|it| it.client_urls).collect();
    let policy = BrowserPolicy {
        origins: &server.http.origins,
        member_urls: &member_urls,
        is_host_checked: info.is_encrypted || server.http.hosts != Allowed::Any,
    };
    let audience = match policy.admit(&request) {
        Ok(audience) => audience,
        Err(reason) => return Box::pin(ready(refusal(StatusCode::FORBIDDEN, format!("{reason}\n")))),
    };
    let with_cors = move |mut response: Response<ReplyBody>| {
        if response.status() != StatusCode::SWITCHING_PROTOCOLS {
            audience.mark(response.headers_mut());
        }
        response
    };

    if request.method() == Method::OPTIONS {
        return Box::pin(ready(with_cors(Response::new(ReplyBody::Empty))));
    }

    let server = server.clone();
    if quorate_api_v2::is_v2(request.uri().path()) && server.http.v2 != Some(false) {
        if !server.serves_v2() {
            return Box::pin(ready(with_cors(refusal(StatusCode::NOT_FOUND, V2_OFF))));
        }
        let origin = Origin::new(ClientProtocol::V2, info);
        return Box::pin(async move { with_cors(quorate_api_v2::handle(&server.api, origin, request).await) });
    }
    let origin = Origin::new(ClientProtocol::Page, info);
    Box::pin(async move { with_cors(route(&server, origin, request).await) })
}

/// Returns the error response for a request with a forbidden host, or with a client certificate that the gateway would ignore.
fn refuse<B>(server: &ServerState, info: &ConnectionInfo, request: &Request<B>) -> Option<Response<ReplyBody>> {
    if !info.is_encrypted {
        // With TLS, the certificate proves the name by which the server was called.
        return server.http.refuse_host(request);
    }
    let names_user = info.common_name.as_deref().is_some_and(|name| !name.is_empty());
    // The refusal is only a warning for clients that expect permissions from the name. The dashboard asks for a password.
    let is_gateway =
        normalize_path(request.uri().path()).starts_with(routes::ROOT) && request.uri().query() != Some("dashboard");
    let ignored = names_user && is_gateway && server.http.gateway && server.handle.reader().access().auth_enabled();
    ignored.then(|| {
        refusal(
            StatusCode::BAD_REQUEST,
            "CommonName of client sending a request against gateway will be ignored and not used as expected\n",
        )
    })
}

async fn route(server: &Arc<ServerState>, origin: Origin, request: Request<DrainingBody>) -> Response<ReplyBody> {
    let uri = request.uri().clone();
    let path = normalize_path(uri.path());
    let query = uri.query().unwrap_or("");
    let normalized = path::normalize(&path);
    let gateway = server.http.gateway;

    if request.method() == Method::CONNECT {
        return not_found();
    }
    if normalized != path || (gateway && normalized == routes::ROOT[..routes::ROOT.len() - 1]) {
        let slash = if normalized == routes::ROOT[..routes::ROOT.len() - 1] && gateway { "/" } else { "" };
        return path::redirect(request.method(), &format!("{normalized}{slash}"), query);
    }

    if gateway && path.starts_with(routes::ROOT) {
        if socket::is_upgrade_request(request.headers()) {
            return socket::open(
                &server.api,
                Origin { protocol: ClientProtocol::WebSocket, ..origin },
                &path,
                &request,
            );
        }
        return gateway::handle(&server.api, Origin { protocol: ClientProtocol::Json, ..origin }, &path, request).await;
    }

    // The metrics take a millisecond and need no authentication, so pages wait for a scheduling slot.
    scheduler::acquire_slot(&origin.connection).await;
    let connection = origin.connection.clone();
    let response = if path == settings::COMMON_PATH || path == settings::GIVEN_PATH {
        settings::respond(server, origin, &path, request.method(), request.headers()).await
    } else {
        match dashboard::data(server, origin, &request, &path) {
            Some(history) => history.await,
            None => page(server, request.method(), request.headers(), &path, query).await,
        }
    };

    let bytes_out = response.body().size_hint().lower();
    scheduler::record_work(PAGE_FACTOR * bytes_out);
    if let Some(client) = Client::of(&connection) {
        client.count(None, &Counts { calls: 1, bytes_in: 0, bytes_out, work: 1 });
    }
    response
}

async fn page(
    server: &ServerState,
    method: &Method,
    headers: &HeaderMap,
    path: &str,
    query: &str,
) -> Response<ReplyBody> {
    let found = match respond_monitoring(server, method, headers, path, query, true).await {
        Some(response) => Some(response),
        None if matches!(path, "/version" | "/debug/vars") && method != Method::GET => {
            Some(method_not_allowed(Some("GET")))
        }
        None if path == "/version" => Some(content(JSON, version_text(&server.handle.reader().cluster().version()))),
        None if server.debug_pages.profiling && path.starts_with(profiles::ROOT) => {
            Some(Box::pin(profiles::serve(path, query)).await)
        }
        None => debug::respond(server, path).or_else(|| dashboard::respond(server, method, headers, path)),
    };
    let retired =
        || Some(json(StatusCode::NOT_FOUND, serde_json::json!({"message": retired::refusal(path)?}).to_string()));
    found.or_else(retired).unwrap_or_else(not_found)
}

/// Serves the metrics and health checks, which `--listen-metrics-urls` also serves. Returns `None` for other paths.
async fn respond_monitoring(
    server: &ServerState,
    method: &Method,
    headers: &HeaderMap,
    path: &str,
    query: &str,
    is_client_port: bool,
) -> Option<Response<ReplyBody>> {
    if path == "/metrics" {
        return Some(metrics_page(headers, metrics_page::page(server, is_client_port)));
    }
    let probe = health::Probe::find(path);
    if probe.is_none() && path != "/health" {
        return None;
    }
    Some(match probe {
        _ if method != Method::GET => {
            tracing::warn!(path, "status-code" = 405_u64, "Health request error");
            method_not_allowed(Some("GET"))
        }
        None => health::health(server, query).await,
        Some((probe, only)) => health::check(server, probe, only, query).await,
    })
}

/// Returns the metrics, compressed if the client accepts gzip. Scrapers do, and the page shrinks to a tenth.
fn metrics_page(headers: &HeaderMap, page: String) -> Response<ReplyBody> {
    let accepted = headers.get_all(ACCEPT_ENCODING).iter().filter_map(|value| value.to_str().ok());
    let accepts_gzip = accepted.flat_map(|value| value.split(',')).any(|coding| {
        let (name, weight) = coding.split_once(';').unwrap_or((coding, ""));
        name.trim().eq_ignore_ascii_case("gzip") && !matches!(weight.trim(), "q=0" | "q=0.0" | "q=0.00" | "q=0.000")
    });
    if !accepts_gzip {
        return content(METRICS_TEXT, page);
    }

    let mut compressed = Vec::with_capacity(page.len() / 8);
    // The fastest level saves almost as much as the best one.
    GzEncoder::new(page.as_bytes(), Compression::fast()).read_to_end(&mut compressed).expect("memory can be read");
    let mut response = content(METRICS_TEXT, compressed);
    response.headers_mut().insert(CONTENT_ENCODING, HeaderValue::from_static("gzip"));
    response
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn metrics_are_compressed_for_those_who_ask() {
        let coding = |accepted: &'static str| {
            let headers = HeaderMap::from_iter([(ACCEPT_ENCODING, HeaderValue::from_static(accepted))]);
            metrics_page(&headers, "up 1\n".repeat(100)).headers().get(CONTENT_ENCODING).is_some()
        };
        assert!(coding("gzip") && coding("deflate, GZIP;q=0.5"));
        assert!(!coding("deflate") && !coding("gzip;q=0") && !coding(""));
    }
}
