//! The client port: accepts clients, and tells calls of gRPC from everything else.
//!
//! Owns no page and no service: calls are answered by [`crate::api`], plain HTTP by [`crate::http`].

use crate::api::{Opened, UnaryCall, open, response, split_path, unknown};
use crate::http as plain_http;
use crate::request::{Door, Origin, Stopping};
use crate::surface::ClientSurface;
use bytes::Bytes;
use http::{Request, Response, StatusCode};
use hyper::body::Incoming;
use quorate_net::connection::{self, ConnectionInfo, Sent, Traffic};
use quorate_net::grpc::body::{Answering, ReplyBody, refused};
use quorate_net::grpc::head::{content_type, full_path, is_grpc};
use quorate_net::grpc::status::{Code, Status};
use quorate_net::listen::{Listener, accept_all};
use quorate_net::reply::refusal;
use quorate_net::tls::Accepted;
use quorate_proto::method::{Method, service_exists};
use std::future::ready;
use std::sync::Arc;
use tokio::sync::{Semaphore, watch};

/// Accepts clients until the server stops. `room` bounds how many are served at a time.
pub(crate) async fn accept_clients(
    listener: Listener,
    traffic: Traffic,
    surface: Arc<ClientSurface>,
    room: Arc<Semaphore>,
    stopped: watch::Receiver<bool>,
) {
    let (stopping, threads) = (stopped.clone(), surface.threads.clone());
    let serve = move |accepted: Accepted| serve_client(accepted, traffic, surface.clone(), stopped.clone());
    accept_all(listener, room, &threads, stopping, serve).await;
}

/// Serves a client until it closes the connection, or until calls in flight are done after `shutdown` turned true.
async fn serve_client(
    accepted: Accepted,
    traffic: Traffic,
    shared: Arc<ClientSurface>,
    shutdown: watch::Receiver<bool>,
) {
    let (info, load) = ConnectionInfo::open(&accepted, traffic, &shared.loads);
    shared.metrics.counts.client_connections.add(1);
    let (metrics, settings) = (shared.metrics.clone(), shared.connection);
    let closed = scopeguard::guard(metrics, |metrics| metrics.counts.client_connections.add(-1));
    let (surface, client, stopping) = (shared.clone(), info.clone(), shutdown.clone());
    let whole =
        move |request: Request<Bytes>| answer_plain(&surface, &client, request.map(Sent::Whole), stopping.clone());
    let client = info.clone();
    let answer = move |request, stopping| answer(&shared, &client, request, stopping);
    let answers = (answer, Some(Box::new(whole) as connection::Answerer));
    if let Err(error) = connection::serve_client(settings, load, &info, accepted.stream, answers, shutdown).await {
        tracing::debug!(error = %error, "client connection ended");
    }
    drop(closed);
}

/// What a request turned out to be.
enum Begun {
    /// Its answer is there already.
    Done(Response<ReplyBody>),
    /// A unary call, or one that answers a single message with a stream.
    Call(UnaryCall<Incoming>),
    /// Plain HTTP.
    Plain(Answering),
}

/// Answers any request. What needs no waiting is done at once, so that the future, which is moved into a task of its own,
/// holds the least.
fn answer(
    surface: &Arc<ClientSurface>,
    info: &ConnectionInfo,
    request: Request<Incoming>,
    stopping: Stopping,
) -> impl Future<Output = Response<ReplyBody>> + Send + use<> {
    let begun = begin(surface, info, request, stopping);
    async move {
        match begun {
            Begun::Done(response) => response,
            Begun::Plain(answer) => answer.await,
            Begun::Call(mut call) => {
                let outcome = call.outcome().await;
                response(call.finish(outcome))
            }
        }
    }
}

fn begin(surface: &Arc<ClientSurface>, info: &ConnectionInfo, request: Request<Incoming>, stopping: Stopping) -> Begun {
    let speaks_grpc = request.version() == http::Version::HTTP_2 && is_grpc(content_type(&request));
    if info.traffic == Traffic::Http || !speaks_grpc || request.method() != http::Method::POST {
        return Begun::Plain(answer_plain(surface, info, Sent::arriving(request), stopping));
    }
    let path = full_path(&request);
    match Method::find(path) {
        Some(method) => {
            let (parts, body) = request.into_parts();
            match open(&surface.gate, Origin::new(Door::Grpc, info), method, &parts.headers, body, stopping) {
                Opened::Done(outcome) => Begun::Done(response(outcome)),
                Opened::Call(call) => Begun::Call(call),
            }
        }
        None => Begun::Done(refused(&unknown(path))),
    }
}

/// Answers a request that is no call of gRPC.
fn answer_plain(
    surface: &Arc<ClientSurface>,
    info: &ConnectionInfo,
    request: Request<Sent>,
    stopping: Stopping,
) -> Answering {
    match refuse_half_a_call(info, &request) {
        Some(refusal) => Box::pin(ready(refusal)),
        None => plain_http::answer(surface, info, request, stopping),
    }
}

/// The refusal of what looks like a call and is none, where calls are served.
fn refuse_half_a_call(info: &ConnectionInfo, request: &Request<Sent>) -> Option<Response<ReplyBody>> {
    if info.traffic == Traffic::Http {
        return None;
    }
    let names_service = split_path(full_path(request)).is_some_and(|(service, _)| service_exists(service));
    let is_grpcs_alone = request.version() == http::Version::HTTP_2 && !info.is_encrypted;
    if info.traffic == Traffic::Grpc || names_service && is_grpcs_alone {
        return Some(no_call(request.method(), content_type(request)));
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

/// What gRPC-Go's own server says to what is no call of gRPC.
fn no_call(method: &http::Method, content_type: &[u8]) -> Response<ReplyBody> {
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

    /// Every call becomes a task, moved into place as a whole: what it holds at its largest is paid by each.
    #[test]
    fn a_calls_future_stays_small() {
        fn bytes<A, B, C, D, F: Future>(_: impl FnOnce(A, B, C, D) -> F) -> usize {
            size_of::<F>()
        }
        let whole = bytes(|surface: &'static Arc<ClientSurface>, info: &'static ConnectionInfo, request, stopping| {
            answer(surface, info, request, stopping)
        });
        assert!(whole <= 1_024, "{whole} bytes");
    }
}
