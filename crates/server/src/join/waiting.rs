//! The ports of a member that waits to join. It answers other members on the peer port, and health probes on the metrics port.

use super::Ports;
use http::header::HeaderValue;
use http::{HeaderMap, Request, Response, StatusCode};
use hyper::body::Incoming;
use parking_lot::Mutex;
use prost::Message;
use quorate_go_compat::secrets::redact;
use quorate_go_compat::urls::parse as parse_url;
use quorate_member::peer::{Caller, Claim, JOIN_PATH, RECOVERY_PATH, Trust, URLS_HEADER, read_join, read_recovery};
use quorate_net::client_threads::ClientThreads;
use quorate_net::connection::{self, ConnectionSettings};
use quorate_net::grpc::body::ReplyBody;
use quorate_net::listen::{ConnectionLimit, Listener, accept_all};
use quorate_net::memory::MemoryPool;
use quorate_net::query::parameters;
use quorate_net::reply::{JSON, content, refusal};
use quorate_net::tls::Accepted;
use quorate_proto::etcdserverpb::Member;
use quorate_recovery_command::RecoveryHandler;
use quorate_recovery_rules::start::{Facts, wait_reason};
use std::sync::Arc;
use tokio::sync::watch;
use tokio::task::JoinSet;

/// The most connections to one port.
const CONNECTIONS_MAX: u32 = 256;

/// The header in which a member of etcd names its peer URLs.
const ETCD_URLS_HEADER: &str = "x-peerurls";

const PROTOBUF: HeaderValue = HeaderValue::from_static("application/x-protobuf");

/// Serves the ports until it is stopped.
pub(super) struct Server {
    stop: watch::Sender<bool>,
    listeners: JoinSet<()>,
}

struct Shared {
    facts: Arc<Mutex<Facts>>,
    trust: Arc<Trust>,
    recovery_handler: Arc<RecoveryHandler>,
    /// The members of `--initial-cluster`, which stand in for the member list.
    initial_members: Vec<Member>,
    stopped: watch::Receiver<bool>,
}

#[derive(Clone, Copy)]
enum Port {
    Peer,
    Metrics,
}

impl Server {
    pub(super) fn start(ports: Ports, facts: Arc<Mutex<Facts>>, initial_members: Vec<Member>) -> Self {
        let (stop, stopped) = watch::channel(false);
        let shared = Arc::new(Shared {
            facts,
            trust: ports.trust,
            recovery_handler: ports.recovery_handler,
            initial_members,
            stopped,
        });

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
    let (stopped, memory_pool) = (shared.stopped.clone(), MemoryPool::new());
    let serve = move |accepted: Accepted| {
        let (shared, memory_pool) = (shared.clone(), memory_pool.clone());
        async move {
            let (stopped, caller) = (shared.stopped.clone(), shared.trust.caller(&accepted.stream));
            let answer = move |request| answer(shared.clone(), port, caller.clone(), request);
            // A broken connection is its client's own matter.
            let _ =
                connection::serve(ConnectionSettings::default(), memory_pool, accepted.stream, answer, stopped).await;
        }
    };
    accept_all(listener, ConnectionLimit::fixed(CONNECTIONS_MAX), &ClientThreads::current_only(), stopped, serve).await;
}

async fn answer(shared: Arc<Shared>, port: Port, caller: Caller, request: Request<Incoming>) -> Response<ReplyBody> {
    let unavailable = |text: String| refusal(StatusCode::SERVICE_UNAVAILABLE, text);
    match (port, request.uri().path()) {
        (Port::Peer, JOIN_PATH) => match answer_join_request(&shared, &caller, request).await {
            Ok(reply) => content(PROTOBUF, reply),
            Err((status, reason)) => refusal(status, reason),
        },
        (Port::Peer, RECOVERY_PATH) => {
            match read_recovery(request, &caller, &shared.trust, &shared.initial_members).await {
                Ok(request) => {
                    let members = shared.facts.lock().members();
                    content(PROTOBUF, shared.recovery_handler.answer(request, None, members).await.encode_to_vec())
                }
                Err((status, reason)) => refusal(status, reason),
            }
        }
        (Port::Peer, _) => {
            if let Some(urls) = sender_of(request.headers())
                && shared.trust.permit(&caller, Claim::Existence(&urls), &shared.initial_members).is_ok()
            {
                shared.facts.lock().receive_connection(urls);
            }
            unavailable("the member at this address has no data, and waits for a place in its cluster\n".to_owned())
        }
        // A restart would not end the wait.
        (Port::Metrics, "/livez") => refusal(StatusCode::OK, "ok\n"),
        // Some setups start the next member only when this probe passes.
        (Port::Metrics, "/health")
            if parameters(request.uri().query().unwrap_or_default(), "serializable").next() == Some("true") =>
        {
            content(JSON, r#"{"health":"true","reason":""}"#)
        }
        (Port::Metrics, _) => {
            unavailable(format!("this member has no data, and waits: {}\n", redact(&wait_reason(&shared.facts.lock()))))
        }
    }
}

async fn answer_join_request(
    shared: &Shared,
    caller: &Caller,
    request: Request<Incoming>,
) -> Result<Vec<u8>, (StatusCode, String)> {
    let (sender, request) = read_join(request, caller, &shared.trust, &shared.initial_members).await?;

    // The body may have taken so long that this member has begun meanwhile, and is not empty.
    if *shared.stopped.borrow() {
        return Err((StatusCode::SERVICE_UNAVAILABLE, "the member is starting".to_owned()));
    }
    Ok(shared.facts.lock().receive_request(&sender, request.emptiness).encode_to_vec())
}

/// The peer URLs of a running member that connects.
fn sender_of(headers: &HeaderMap) -> Option<Vec<String>> {
    let urls = headers.get(URLS_HEADER).or(headers.get(ETCD_URLS_HEADER))?.to_str().ok()?.split(',');
    Some(urls.filter(|url| parse_url(url).is_ok()).map(str::to_owned).collect())
}
