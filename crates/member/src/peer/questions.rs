//! Questions over plain HTTP: for a place in the cluster, for a hash of the history, and for the promotion of a learner.
//!
//! The last two are those of etcd's members; here only tools ask them. Invariants: a question has a bound in bytes and in time, and one hash is made at a time.

use super::answers::{PeerResponse, json, members_json, method_not_allowed, text, with_header};
use super::{ETCD_CLUSTER_HEADER, JOIN_PATH, Transport};
use bytes::Bytes;
use futures::future::BoxFuture;
use http::header::ALLOW;
use http::{HeaderMap, Method, Request, StatusCode};
use http_body_util::{BodyExt, Limited};
use hyper::body::Incoming as Body;
use quorate_net::grpc::status::{Code, Status};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Semaphore;
use tokio::time::timeout;

/// Promotes a learner, if whoever the headers name may do that at the client port.
pub type Promotion = Arc<dyn Fn(u64, HeaderMap) -> BoxFuture<'static, Result<(), Status>> + Send + Sync>;

/// Answers a member without data. It is given the request's body, and whether the sender showed a trusted certificate.
pub type Admission = Arc<dyn Fn(Bytes, bool) -> BoxFuture<'static, Result<Bytes, (StatusCode, String)>> + Send + Sync>;

/// The server's handlers for requests to the peer port.
#[derive(Clone)]
pub struct Services {
    pub promotion: Promotion,
    pub admission: Admission,
}

const HASH_PATH: &str = "/members/hashkv";
const PROMOTION_FOLDER: &str = "/members/promote/";
/// The largest question lists the members of a cluster.
const BODY_BYTES_MAX: usize = 64 << 10;
const BODY_TIMEOUT: Duration = Duration::from_secs(5);

/// The body of a question, within the bounds.
pub async fn read_question(request: Request<Body>) -> Result<Bytes, (StatusCode, String)> {
    match timeout(BODY_TIMEOUT, Limited::new(request.into_body(), BODY_BYTES_MAX).collect()).await {
        Ok(Ok(body)) => Ok(body.to_bytes()),
        _ => Err((StatusCode::BAD_REQUEST, "error reading body".to_owned())),
    }
}

/// Answers them.
pub(super) struct Questions {
    services: Services,
    /// Each hash reads the whole history.
    hashing: Semaphore,
}

impl Questions {
    pub(super) fn new(services: Services) -> Self {
        Self { services, hashing: Semaphore::new(1) }
    }

    /// Whether a path is one of theirs.
    pub(super) fn are_at(path: &str) -> bool {
        path == HASH_PATH || path == JOIN_PATH || path.starts_with(PROMOTION_FOLDER)
    }

    pub(super) async fn answer(
        &self,
        request: Request<Body>,
        has_certificate: bool,
        transport: &Transport,
    ) -> PeerResponse {
        let wanted = if request.uri().path() == HASH_PATH { Method::GET } else { Method::POST };
        if request.method() != wanted {
            return with_header(method_not_allowed(), ALLOW, wanted.as_str());
        }
        let answer = match request.uri().path().strip_prefix(PROMOTION_FOLDER) {
            Some(id) => self.promote(id, &request, transport).await,
            None if request.uri().path() == JOIN_PATH => self.answer_join(request, has_certificate, transport).await,
            None => self.hash(request, transport).await,
        };
        answer.unwrap_or_else(|(status, reason)| text(status, format!("{reason}\n")))
    }

    async fn answer_join(
        &self,
        request: Request<Body>,
        has_certificate: bool,
        transport: &Transport,
    ) -> Result<PeerResponse, (StatusCode, String)> {
        let admitting = (self.services.admission)(read_question(request).await?, has_certificate);
        // Not on the thread of the node, which this waits for.
        let reply = transport.config().bulk_runtime.spawn(admitting).await;
        Ok(text(StatusCode::OK, reply.map_err(|error| (StatusCode::INTERNAL_SERVER_ERROR, error.to_string()))??))
    }

    async fn promote(
        &self,
        id: &str,
        request: &Request<Body>,
        transport: &Transport,
    ) -> Result<PeerResponse, (StatusCode, String)> {
        let unknown = || (StatusCode::NOT_FOUND, format!("member {} not found in cluster", id.escape_debug()));
        let id = id.parse().map_err(|_| unknown())?;
        let promoting = (self.services.promotion)(id, request.headers().clone());
        // Not on the thread of the node, which this waits for.
        let promoted = transport.config().bulk_runtime.spawn(promoting).await;
        match promoted.unwrap_or_else(|error| Err(Status::new(Code::Internal, error.to_string()))) {
            Ok(()) => Ok(json(members_json(&transport.config().reader))),
            Err(status) => Err(refusal(&status)),
        }
    }

    async fn hash(&self, request: Request<Body>, transport: &Transport) -> Result<PeerResponse, (StatusCode, String)> {
        let bad = |reason: &str| (StatusCode::BAD_REQUEST, reason.to_owned());
        let own_cluster = format!("{:x}", transport.config().cluster_id);
        let cluster = request.headers().get(ETCD_CLUSTER_HEADER);
        if cluster.is_some_and(|cluster| !cluster.is_empty() && cluster.as_bytes() != own_cluster.as_bytes()) {
            return Err((StatusCode::PRECONDITION_FAILED, "cluster ID mismatch".to_owned()));
        }
        let asked: Option<serde_json::Value> = serde_json::from_slice(&read_question(request).await?).ok();
        let revision = asked.as_ref().and_then(|asked| match asked.as_object()?.get("revision") {
            Some(revision) => revision.as_i64(),
            None => Some(0),
        });
        let revision = revision.ok_or_else(|| bad("error unmarshalling request"))?;
        let _turn = self.hashing.acquire().await;
        let reader = transport.config().reader.clone();
        let hashed = transport.config().bulk_runtime.spawn_blocking(move || reader.hash_kv(revision)).await;
        let hashed = hashed.map_err(|error| (StatusCode::INTERNAL_SERVER_ERROR, error.to_string()))?;
        let hashed = hashed.map_err(|error| bad(error.to_string().trim_start_matches("etcdserver: ")))?;
        let figures = [
            ("hash", i64::from(hashed.hash)),
            ("compact_revision", hashed.compact_revision),
            ("hash_revision", hashed.hash_revision),
        ];
        // As Go writes them: without zeros.
        let figures = figures.iter().filter(|(_, figure)| *figure != 0);
        let figures: String = figures.map(|(name, figure)| format!(",\"{name}\":{figure}")).collect();
        Ok(json(format!("{{\"header\":{{\"revision\":{}}}{figures}}}", hashed.revision)))
    }
}

/// In the words that etcd's members look for.
fn refusal(status: &Status) -> (StatusCode, String) {
    let (code, reason) = match status.code {
        Code::NotFound => (StatusCode::NOT_FOUND, "membership: ID not found"),
        Code::FailedPrecondition => (StatusCode::PRECONDITION_FAILED, &*status.message),
        Code::PermissionDenied => (StatusCode::FORBIDDEN, &*status.message),
        Code::Unauthenticated | Code::InvalidArgument => (StatusCode::UNAUTHORIZED, &*status.message),
        _ => (StatusCode::INTERNAL_SERVER_ERROR, &*status.message),
    };
    let reason = match reason {
        "etcdserver: can only promote a learner member" => "membership: can only promote a learner member",
        reason => reason,
    };
    (code, reason.to_owned())
}
