//! The ports of a member that waits for a takeover. It answers polls on the peer port, and health probes on all others.

use bytes::Bytes;
use http::{Request, Response, StatusCode};
use http_body_util::Full;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use prost::Message;
use quorate_member::peer::TAKEOVER_PATH;
use quorate_net::client_threads::ClientThreads;
use quorate_net::listen::{ConnectionLimit, Listener, accept_preferring};
use quorate_net::query::parameters;
use quorate_net::tls::{Accepted, Preference};
use quorate_recovery_rules::takeover::Takeover;
use serde_json::json;
use std::borrow::Borrow;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::timeout;

/// The most connections to one port.
const CONNECTIONS_MAX: u32 = 256;
/// The lifetime of a connection, which carries one request.
const CONNECTION_TIMEOUT: Duration = Duration::from_secs(5);

/// The status and the body for a request, or `None` to close its connection.
type Answer = Option<(StatusCode, Bytes)>;

pub(crate) struct Ports {
    pub(crate) peers: Vec<Listener>,
    /// The metrics ports, and in Kubernetes the client ports.
    pub(crate) probes: Vec<Listener>,
}

/// Serves the ports until it is stopped.
pub(super) struct Server {
    stop: watch::Sender<bool>,
    listeners: JoinSet<()>,
}

impl Ports {
    pub(super) fn serve(self, takeover: &Arc<Mutex<Takeover>>) -> Server {
        let (stop, stopped) = watch::channel(false);
        let mut listeners = JoinSet::new();
        for listener in self.peers {
            let takeover = takeover.clone();
            listeners.spawn(serve(listener, move |request| answer_peer(&takeover.lock(), request), stopped.clone()));
        }
        for listener in self.probes {
            let takeover = takeover.clone();
            listeners.spawn(Self::answer_probes(listener, move || takeover.lock().reason()));
        }
        Server { stop, listeners }
    }

    /// Answers health probes with the `reason` for the wait, and closes all other connections. Never returns.
    pub(crate) async fn answer_probes(
        listener: impl Borrow<Listener>,
        reason: impl Fn() -> String + Clone + Send + 'static,
    ) {
        let (_running, stopped) = watch::channel(false);
        serve(listener, move |request| answer_probe(&reason(), request), stopped).await;
    }
}

impl Server {
    /// Returns when the ports are free for the member itself.
    pub(super) async fn stop(mut self) {
        self.stop.send_replace(true);
        self.listeners.shutdown().await;
    }
}

/// Speaks only HTTP/1, so that a gRPC client fails to connect, and turns to another member.
async fn serve(
    listener: impl Borrow<Listener>,
    answer: impl Fn(&Request<Incoming>) -> Answer + Clone + Send + 'static,
    stopped: watch::Receiver<bool>,
) {
    let serve = move |accepted: Accepted| {
        let answer = answer.clone();
        let service = service_fn(move |request| {
            let respond = |(status, body)| Response::builder().status(status).body(Full::<Bytes>::new(body)).ok();
            std::future::ready(answer(&request).and_then(respond).ok_or("the member waits"))
        });
        async move {
            // A broken connection is its client's own matter.
            let serving = http1::Builder::new()
                .keep_alive(false)
                .half_close(true)
                .serve_connection(TokioIo::new(accepted.stream), service);
            let _ = timeout(CONNECTION_TIMEOUT, serving).await;
        }
    };
    let (limit, threads) = (ConnectionLimit::fixed(CONNECTIONS_MAX), ClientThreads::current_only());
    accept_preferring(Preference::Http1, listener, limit, &threads, stopped, serve).await;
}

/// The report is public, as `/members` is. A poll changes nothing, and a member believes only the answers at its peers' URLs.
fn answer_peer(takeover: &Takeover, request: &Request<Incoming>) -> Answer {
    (request.uri().path() == TAKEOVER_PATH).then(|| (StatusCode::OK, takeover.report().encode_to_vec().into()))
}

/// Passes liveness probes, since a restart would not end the wait, and fails readiness probes.
fn answer_probe(reason: &str, request: &Request<Incoming>) -> Answer {
    let is_serializable = parameters(request.uri().query().unwrap_or_default(), "serializable").next() == Some("true");
    let (status, text) = match request.uri().path().split('/').nth(1)? {
        "livez" => (StatusCode::OK, "ok\n".to_owned()),
        "health" if is_serializable => (StatusCode::OK, json!({"health": "true", "reason": ""}).to_string()),
        "health" => (StatusCode::SERVICE_UNAVAILABLE, json!({"health": "false", "reason": reason}).to_string()),
        "readyz" => (StatusCode::SERVICE_UNAVAILABLE, format!("{reason}\n")),
        _ => return None,
    };
    Some((status, text.into()))
}
