//! The services of the client port over the [`Backend`]: who answers what.
//!
//! Requests are judged here once; what is handed to the backend can't be malformed.

mod auth;
mod backup;
mod call;
mod checks;
mod client;
pub(crate) mod cluster;
mod dispatch;
mod downgrade;
mod election;
mod ending;
mod header;
mod health;
mod kv;
mod lease;
mod lock;
pub(crate) mod maintenance;
mod patience;
mod queue;
mod quota;
mod range;
mod record;
mod slow;
mod snapshot;
mod turns;
mod untaken;
mod watch;
mod wire;

use crate::auth::Authenticator;
use call::Call;
pub(crate) use call::{Opened, Reply, UnaryCall, call, concluded, open};
use http::Response;
use http::header::{CONTENT_TYPE, HeaderValue};
use quorate_member::backend::Backend;
use quorate_member::metrics::Metrics;
use quorate_member::peer::Transport;
use quorate_member::spans::Tracer;
use quorate_net::access::{DebugPages, HttpSettings};
use quorate_net::client_threads::{ClientThreads, PerThread};
use quorate_net::connection::ConnectionSettings;
use quorate_net::grpc::body::{GRPC_CONTENT, ReplyBody, refused};
use quorate_net::grpc::status::{Code, Status};
use quorate_net::load::Loads;
use quorate_net::method::service_exists;
use quorate_net::tls::TlsAcceptor;
use quorate_proto::etcdserverpb::ResponseHeader;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Semaphore;
use tokio::sync::watch::Receiver;
pub(crate) use turns::LARGE_BYTES;
use turns::Turns;

/// What a message may be larger than the largest request (etcd's allowance for its frame).
const MESSAGE_OVERHEAD_BYTES: usize = 512 << 10;

/// Turns true when the server stops.
pub(crate) type Stopping = Receiver<bool>;

/// Shared by all client connections.
pub struct ClientSurface {
    /// The door to the store.
    pub backend: Backend,
    /// What is counted.
    pub metrics: Arc<Metrics>,
    /// `--election-timeout`: how long a leader may be silent before callers that want one are told.
    pub election_timeout: Duration,
    /// Pages about the process.
    pub(crate) debug_pages: DebugPages,
    /// With `--enable-distributed-tracing`.
    tracer: Option<Arc<Tracer>>,
    /// What proves who calls.
    pub authenticator: Authenticator,
    /// What HTTP serves, and to whom.
    pub(crate) http: HttpSettings,
    /// How clients' connections are kept.
    pub(crate) connection: ConnectionSettings,
    /// What changes of members look at.
    cluster: ClusterView,
    quota: quota::Quota,
    /// Memory for snapshots that are under way, KiB.
    snapshots: Arc<Semaphore>,
    /// As the v2 API tells it.
    pub(crate) cluster_id_text: HeaderValue,
    /// One for each renewal of a lease that may be under way beside others of its call.
    renewals: Arc<Semaphore>,
    /// What clients' connections hold: calls, requests that arrive in pieces, answers that wait to be taken.
    pub(crate) loads: Arc<Loads>,
    /// At making large answers, connection by connection.
    turns: PerThread<Arc<Turns>>,
    /// Who serves connections.
    pub(crate) threads: ClientThreads,
    /// What the member shows to whoever connects, by who that is.
    pub(crate) certificates: Vec<(&'static str, Arc<TlsAcceptor>)>,
    /// Whether a backup that is ordered here is encrypted.
    pub(crate) encrypts_backups: bool,
}

/// What the client port serves beside the store, and how.
pub(crate) struct PortSettings {
    pub(crate) debug_pages: DebugPages,
    pub(crate) http: HttpSettings,
    pub(crate) connection: ConnectionSettings,
    pub(crate) threads: ClientThreads,
    pub(crate) certificates: Vec<(&'static str, Arc<TlsAcceptor>)>,
    pub(crate) encrypts_backups: bool,
}

/// What changes of members look at, beside the table of members.
pub(crate) struct ClusterView {
    /// Who is connected.
    pub(crate) peers: Transport,
    /// `--strict-reconfig-check`.
    pub(crate) strict: bool,
    /// `--max-learners`.
    pub(crate) learners_max: u32,
}

impl ClientSurface {
    /// For all connections of a server.
    pub(crate) fn new(
        backend: Backend,
        metrics: Arc<Metrics>,
        election_timeout: Duration,
        authenticator: Authenticator,
        port: PortSettings,
        tracer: Option<Arc<Tracer>>,
        cluster: ClusterView,
    ) -> Self {
        let PortSettings { debug_pages, http, connection, threads, certificates, encrypts_backups } = port;
        let cluster_id = format!("{:x}", backend.identity().cluster_id);
        let cluster_id_text = HeaderValue::from_str(&cluster_id).expect("hex digits");
        Self {
            backend,
            metrics,
            election_timeout,
            authenticator,
            debug_pages,
            http,
            connection,
            tracer,
            cluster,
            quota: quota::Quota::default(),
            snapshots: Arc::new(Semaphore::new(snapshot::MEMORY_KIB_MAX)),
            cluster_id_text,
            renewals: Arc::new(Semaphore::new(lease::RENEWALS_OF_ALL_MAX)),
            loads: Loads::new(),
            turns: PerThread::new(threads.count()),
            threads,
            certificates,
            encrypts_backups,
        }
    }

    /// Returns when an answer may be made for a connection. `may_be_large` is asked only while large ones wait. What is made is told to
    /// [`Self::made`] before its maker waits for anything.
    pub(crate) async fn turn(&self, connection: u32, may_be_large: impl FnOnce() -> bool) {
        let turns = self.turns.own();
        if turns.are_taken() && may_be_large() {
            turns.next(connection).await;
        }
    }

    /// Counts an answer, if it is large.
    pub(crate) fn made(&self, bytes: usize) {
        if bytes as u64 >= LARGE_BYTES {
            self.turns.own().made(bytes as u64);
        }
    }

    /// The header of an answer as of `revision`.
    pub(crate) fn header(&self, revision: i64) -> ResponseHeader {
        let identity = self.backend.identity();
        ResponseHeader {
            cluster_id: identity.cluster_id,
            member_id: identity.member_id,
            revision,
            raft_term: self.backend.status().term,
        }
    }

    /// Bytes of one message of a caller.
    pub(crate) fn message_bytes_max(&self) -> usize {
        self.backend.limits().request_bytes_max + MESSAGE_OVERHEAD_BYTES
    }
}

pub(crate) fn split_path(path: &str) -> Option<(&str, &str)> {
    path.strip_prefix('/')?.rsplit_once('/')
}

/// What gRPC-Go says of a path that nobody serves.
pub(crate) fn unknown(path: &str) -> Status {
    let text = match split_path(path) {
        None => format!("malformed method name: {path:?}"),
        Some((service, method)) if service_exists(service) => {
            format!("unknown method {method} for service {service}")
        }
        Some((service, _)) => format!("unknown service {service}"),
    };
    Status::new(Code::Unimplemented, text)
}

/// The response to a call that came to its outcome.
pub(crate) fn response(outcome: Result<Reply, Status>) -> Response<ReplyBody> {
    let body = match outcome {
        Ok(Reply::Message(bytes)) => ReplyBody::Message(bytes),
        Ok(Reply::Stream(stream)) => ReplyBody::Stream(stream),
        Err(status) => return refused(&status),
    };
    let mut response = Response::new(body);
    response.headers_mut().insert(CONTENT_TYPE, GRPC_CONTENT);
    response
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_that_nobody_serves_get_grpc_gos_words() {
        for (path, text) in [
            ("/foo.Bar/X", "unknown service foo.Bar"),
            ("/etcdserverpb.KV/X", "unknown method X for service etcdserverpb.KV"),
            ("/foo", "malformed method name: \"/foo\""),
            ("/a/b/X", "unknown service a/b"),
        ] {
            assert_eq!(unknown(path), Status::new(Code::Unimplemented, text));
        }
    }
}
