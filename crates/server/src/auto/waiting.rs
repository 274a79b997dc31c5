//! The ports of a member that waits to join: questions of other members on the peer port, and probes on the metrics port.

use super::Ports;
use http::header::HeaderValue;
use http::{HeaderMap, Request, Response, StatusCode};
use hyper::body::Incoming;
use parking_lot::Mutex;
use prost::Message;
use quorate_go_compat::urls::parse as parse_url;
use quorate_member::peer::{Caller, Claim, JOIN_PATH, RECOVERY_PATH, Trust, URLS_HEADER, read_join, read_recovery};
use quorate_net::client_threads::ClientThreads;
use quorate_net::connection::{self, ConnectionSettings};
use quorate_net::grpc::body::ReplyBody;
use quorate_net::listen::{Listener, accept_all};
use quorate_net::load::Loads;
use quorate_net::reply::{content, refusal};
use quorate_net::tls::Accepted;
use quorate_proto::etcdserverpb::Member;
use quorate_recovery_command::Desk;
use quorate_recovery_rules::census::Census;
use std::sync::Arc;
use tokio::sync::{Semaphore, watch};
use tokio::task::JoinSet;

/// The most connections to one port.
const CONNECTIONS_MAX: usize = 256;

const PROTOBUF: HeaderValue = HeaderValue::from_static("application/x-protobuf");

/// Serves the ports until it is stopped.
pub(super) struct Server {
    stop: watch::Sender<bool>,
    listeners: JoinSet<()>,
}

struct Shared {
    census: Arc<Mutex<Census>>,
    trust: Arc<Trust>,
    desk: Arc<Desk>,
    /// The first members, who stand in for the member table.
    first: Vec<Member>,
    stopped: watch::Receiver<bool>,
}

#[derive(Clone, Copy)]
enum Port {
    Peer,
    Metrics,
}

impl Server {
    pub(super) fn start(ports: Ports, census: Arc<Mutex<Census>>, first: Vec<Member>) -> Self {
        let (stop, stopped) = watch::channel(false);
        let shared = Arc::new(Shared { census, trust: ports.trust, desk: ports.desk, first, stopped });

        let peers = ports.peers.into_iter().map(|listener| serve(listener, Port::Peer, shared.clone()));
        let metrics = ports.metrics.into_iter().map(|listener| serve(listener, Port::Metrics, shared.clone()));
        Self { stop, listeners: peers.chain(metrics).collect() }
    }

    /// Returns when the ports are free for the member itself.
    pub(super) async fn stop(mut self) {
        self.stop.send_replace(true);
        self.listeners.shutdown().await;
    }
}

async fn serve(listener: Listener, port: Port, shared: Arc<Shared>) {
    let (stopped, loads) = (shared.stopped.clone(), Loads::new());
    let serve = move |accepted: Accepted| {
        let (shared, loads) = (shared.clone(), loads.clone());
        async move {
            let (stopped, caller) = (shared.stopped.clone(), shared.trust.caller(&accepted.stream));
            let answer = move |request| answer(shared.clone(), port, caller.clone(), request);
            // A broken connection is its client's own matter.
            let _ = connection::serve(ConnectionSettings::default(), loads, accepted.stream, answer, stopped).await;
        }
    };
    accept_all(listener, Arc::new(Semaphore::new(CONNECTIONS_MAX)), &ClientThreads::only_this(), stopped, serve).await;
}

async fn answer(shared: Arc<Shared>, port: Port, caller: Caller, request: Request<Incoming>) -> Response<ReplyBody> {
    let unavailable = |text: String| refusal(StatusCode::SERVICE_UNAVAILABLE, text);
    match (port, request.uri().path()) {
        (Port::Peer, JOIN_PATH) => match answer_question(&shared, &caller, request).await {
            Ok(reply) => content(PROTOBUF, reply),
            Err((status, reason)) => refusal(status, reason),
        },
        (Port::Peer, RECOVERY_PATH) => match read_recovery(request, &caller, &shared.trust, &shared.first).await {
            Ok(request) => {
                let members = shared.census.lock().members();
                content(PROTOBUF, shared.desk.answer(request, None, members).await.encode_to_vec())
            }
            Err((status, reason)) => refusal(status, reason),
        },
        (Port::Peer, _) => {
            if let Some(urls) = sender_of(request.headers())
                && shared.trust.permit(&caller, Claim::Existence(&urls), &shared.first).is_ok()
            {
                shared.census.lock().hear_connection(urls);
            }
            unavailable("the member at this address has no data, and waits for a place in its cluster\n".to_owned())
        }
        // A restart would not end the wait.
        (Port::Metrics, "/livez") => refusal(StatusCode::OK, "ok\n"),
        (Port::Metrics, _) => {
            unavailable(format!("this member has no data, and waits: {}\n", shared.census.lock().reason()))
        }
    }
}

async fn answer_question(
    shared: &Shared,
    caller: &Caller,
    request: Request<Incoming>,
) -> Result<Vec<u8>, (StatusCode, String)> {
    let (sender, request) = read_join(request, caller, &shared.trust, &shared.first).await?;

    // The body may have taken so long that this member has begun meanwhile, and is not empty.
    if *shared.stopped.borrow() {
        return Err((StatusCode::SERVICE_UNAVAILABLE, "the member is starting".to_owned()));
    }
    Ok(shared.census.lock().hear_question(&sender, request.emptiness).encode_to_vec())
}

/// The peer URLs of a running member that connects.
fn sender_of(headers: &HeaderMap) -> Option<Vec<String>> {
    let urls = headers.get(URLS_HEADER)?.to_str().ok()?.split(',');
    Some(urls.filter(|url| parse_url(url).is_ok()).map(str::to_owned).collect())
}
