//! The client port. It accepts connections and separates gRPC calls from other HTTP requests.
//!
//! This module serves nothing itself: it passes gRPC calls to [`quorate_api_v3`] and plain HTTP to [`crate::http`].

use crate::http as plain_http;
use crate::state::ServerState;
use crate::withdrawal::close_until;
use http::{HeaderValue, Request, Response, StatusCode};
use hyper::body::Incoming;
use quorate_api_core::activity::Client;
use quorate_api_core::{ClientProtocol, Origin};
use quorate_api_v3::{CallStart, UnaryCall, open};
use quorate_net::connection::{self, ConnectionInfo, DrainingBody, Traffic};
use quorate_net::grpc::body::{ReplyBody, ResponseFuture, refused};
use quorate_net::grpc::head::{content_type, full_path, is_grpc};
use quorate_net::grpc::reply::{response, split_path, unknown};
use quorate_net::grpc::status::{Code, Status};
use quorate_net::grpc::watch_login::LOGINS_KEY;
use quorate_net::listen::{ConnectionLimit, Listener, accept_all};
use quorate_net::reply::refusal;
use quorate_net::tls::Accepted;
use quorate_proto::method::{Method, service_exists};
use std::future::ready;
use std::sync::Arc;
use tokio::sync::watch;

/// Accepts clients from the time when the member is ready until the server stops. The port is closed while the member is
/// withdrawn.
pub(crate) async fn accept_clients(
    mut listener: Listener,
    traffic: Traffic,
    server: Arc<ServerState>,
    limit: ConnectionLimit,
    mut readiness: watch::Receiver<bool>,
    stopped: watch::Receiver<bool>,
) {
    let (threads, mut disconnects) = (server.threads.clone(), server.withdrawal.disconnects());
    let serve = move |accepted: Accepted| serve_client(accepted, traffic, server.clone());
    loop {
        let accepting = async {
            if readiness.wait_for(|is_ready| *is_ready).await.is_ok() {
                accept_all(&listener, limit.clone(), &threads, stopped.clone(), serve.clone()).await;
            }
        };
        tokio::select! {
            () = accepting => return,
            _ = disconnects.wait_for(|disconnects| *disconnects) => {}
        }
        if *stopped.borrow() {
            return;
        }

        let until_back = async {
            let _ = disconnects.wait_for(|disconnects| !*disconnects).await;
        };
        let mut stopping = stopped.clone();
        listener = tokio::select! {
            Some(reopened) = close_until(listener, until_back) => reopened,
            _ = stopping.wait_for(|stopped| *stopped) => return,
        };
    }
}

/// Serves a connection until the client closes it, or until the member disconnects it and the calls in flight have finished.
async fn serve_client(accepted: Accepted, traffic: Traffic, shared: Arc<ServerState>) {
    // The member may have withdrawn during the TLS handshake.
    if shared.withdrawal.reason().is_some() {
        return;
    }

    let shutdown = shared.withdrawal.disconnects();
    let (info, registration) = ConnectionInfo::open(&accepted, traffic, &shared.memory_pool);
    let activity = shared.api.activity.clone();
    activity.open(&info.connection);
    shared.metrics.counts.client_connections.add(1);
    let metrics = shared.metrics.clone();
    let settings = shared.connection;
    let closed = scopeguard::guard(metrics, |metrics| metrics.counts.client_connections.add(-1));

    let client = info.clone();
    let respond = move |request| respond(&shared, &client, request);

    match connection::serve_client(settings, registration, &info, accepted.stream, respond, shutdown).await {
        Ok(()) => activity.close(&info.connection, "the client closed it"),
        Err(error) => {
            tracing::debug!(error = %error, "client connection ended");
            activity.close(&info.connection, &error.to_string());
        }
    }
    drop(closed);
}

/// The state of a request after it was routed.
enum Routed {
    /// A request whose response is ready.
    Done(Response<ReplyBody>),
    /// A gRPC call with a single request message. Its reply may be a stream.
    Call(UnaryCall<Incoming>),
    /// A plain HTTP request.
    Plain(ResponseFuture),
}

/// Answers a gRPC call or an HTTP request. The steps that do not wait run before the future is created. This keeps the
/// future small, which matters because it is moved into a task of its own.
fn respond(
    server: &Arc<ServerState>,
    info: &ConnectionInfo,
    request: Request<Incoming>,
) -> impl Future<Output = Response<ReplyBody>> + Send + use<> {
    let routed = route(server, info, request);
    async move {
        match routed {
            Routed::Done(response) => response,
            Routed::Plain(response) => response.await,
            Routed::Call(mut call) => {
                let outcome = call.outcome().await;
                response(call.finish(outcome))
            }
        }
    }
}

/// Routes a request to the gRPC services or to plain HTTP, and starts it.
fn route(server: &Arc<ServerState>, info: &ConnectionInfo, request: Request<Incoming>) -> Routed {
    let speaks_grpc = request.version() == http::Version::HTTP_2 && is_grpc(content_type(&request));
    if info.traffic == Traffic::Http || !speaks_grpc || request.method() != http::Method::POST {
        return Routed::Plain(respond_plain(server, info, DrainingBody::wrap(request)));
    }

    note_library(info, &request);
    let path = full_path(&request);
    match Method::find(path) {
        Some(method) => {
            let (parts, body) = request.into_parts();
            match open(&server.api, Origin::new(ClientProtocol::Grpc, info), method, &parts.headers, body) {
                CallStart::Done(outcome) => {
                    let mut response = response(outcome);
                    if method == Method::Watch && parts.headers.contains_key(LOGINS_KEY) {
                        response.headers_mut().insert(LOGINS_KEY, HeaderValue::from_static("true"));
                    }
                    Routed::Done(response)
                }
                CallStart::Call(call) => Routed::Call(call),
            }
        }
        None => Routed::Done(refused(&unknown(path))),
    }
}

fn note_library<B>(info: &ConnectionInfo, request: &Request<B>) {
    if let Some(client) = Client::of(&info.connection) {
        client.note_library(request.headers());
    }
}

/// Answers a request that is not a gRPC call.
fn respond_plain(server: &Arc<ServerState>, info: &ConnectionInfo, request: Request<DrainingBody>) -> ResponseFuture {
    note_library(info, &request);
    match refuse_invalid_call(info, &request) {
        Some(refusal) => Box::pin(ready(refusal)),
        None => plain_http::respond(server, info, request),
    }
}

/// Returns the error response for a request that is meant for gRPC but is not a valid call: it names a gRPC service, or
/// arrives on a gRPC-only listener. Returns `None` for other requests, and on an HTTP-only listener.
fn refuse_invalid_call(info: &ConnectionInfo, request: &Request<DrainingBody>) -> Option<Response<ReplyBody>> {
    if info.traffic == Traffic::Http {
        return None;
    }

    let names_service = split_path(full_path(request)).is_some_and(|(service, _)| service_exists(service));
    let is_plaintext_http2 = request.version() == http::Version::HTTP_2 && !info.is_encrypted;
    if info.traffic == Traffic::Grpc || names_service && is_plaintext_http2 {
        return Some(grpc_go_refusal(request.method(), content_type(request)));
    }

    names_service.then(|| {
        if request.method() == http::Method::POST {
            let text = "invalid gRPC request content-type or protocol version\n";
            refusal(StatusCode::UNSUPPORTED_MEDIA_TYPE, text)
        } else {
            refusal(StatusCode::METHOD_NOT_ALLOWED, "invalid gRPC request method\n")
        }
    })
}

/// Returns the response of gRPC-Go's server to a request with the wrong HTTP method or content type.
fn grpc_go_refusal(method: &http::Method, content_type: &[u8]) -> Response<ReplyBody> {
    let (code, text, status) = if is_grpc(content_type) {
        let text = format!("Received a HEADERS frame with :method {:?} which should be POST", method.as_str());
        (Code::Internal, text, StatusCode::METHOD_NOT_ALLOWED)
    } else {
        let text = format!("invalid gRPC request content-type {:?}", String::from_utf8_lossy(content_type));
        (Code::InvalidArgument, text, StatusCode::UNSUPPORTED_MEDIA_TYPE)
    };

    let mut response = refused(&Status::new(code, text));
    *response.status_mut() = status;
    response
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The future of each call is moved into a new task, so every call pays for the size of the future's largest state.
    #[test]
    fn a_calls_future_stays_small() {
        fn bytes<A, B, C, F: Future>(_: impl FnOnce(A, B, C) -> F) -> usize {
            size_of::<F>()
        }
        let size = bytes(|server: &'static Arc<ServerState>, info: &'static ConnectionInfo, request| {
            respond(server, info, request)
        });
        assert!(size <= 1_024, "{size} bytes");
    }
}
