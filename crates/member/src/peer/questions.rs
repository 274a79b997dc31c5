//! What etcd's members ask each other over plain HTTP: a hash of the history, and the promotion of a learner.
//!
//! Quorate's members ask neither; tools may. Invariants: a question has a bound in bytes and in time, and one hash is made at a time.

use super::answers::{Answer, json, members_json, method_not_allowed, text, with_header};
use super::{ETCD_CLUSTER_HEADER, Transport};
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

const HASH_PATH: &str = "/members/hashkv";
const PROMOTION_FOLDER: &str = "/members/promote/";
/// A question for a hash names a revision, and nothing else.
const BODY_BYTES_MAX: usize = 1 << 10;
const BODY_TIMEOUT: Duration = Duration::from_secs(5);

/// Answers them.
pub(super) struct Questions {
    promotion: Promotion,
    /// Each hash reads the whole history.
    hashing: Semaphore,
}

impl Questions {
    pub(super) fn new(promotion: Promotion) -> Self {
        Self { promotion, hashing: Semaphore::new(1) }
    }

    /// Whether a path is one of theirs.
    pub(super) fn are_at(path: &str) -> bool {
        path == HASH_PATH || path.starts_with(PROMOTION_FOLDER)
    }

    pub(super) async fn answer(&self, request: Request<Body>, transport: &Transport) -> Answer {
        let wanted = if request.uri().path() == HASH_PATH { Method::GET } else { Method::POST };
        if request.method() != wanted {
            return with_header(method_not_allowed(), ALLOW, wanted.as_str());
        }
        let answer = match request.uri().path().strip_prefix(PROMOTION_FOLDER) {
            Some(id) => self.promote(id, &request, transport).await,
            None => self.hash(request, transport).await,
        };
        answer.unwrap_or_else(|(status, reason)| text(status, format!("{reason}\n")))
    }

    async fn promote(
        &self,
        id: &str,
        request: &Request<Body>,
        transport: &Transport,
    ) -> Result<Answer, (StatusCode, String)> {
        let unknown = || (StatusCode::NOT_FOUND, format!("member {} not found in cluster", id.escape_debug()));
        let id = id.parse().map_err(|_| unknown())?;
        let promoting = (self.promotion)(id, request.headers().clone());
        // Not on the thread of the node, which this waits for.
        let promoted = transport.config().bulk_runtime.spawn(promoting).await;
        match promoted.unwrap_or_else(|error| Err(Status::new(Code::Internal, error.to_string()))) {
            Ok(()) => Ok(json(members_json(&transport.config().reader))),
            Err(status) => Err(refusal(&status)),
        }
    }

    async fn hash(&self, request: Request<Body>, transport: &Transport) -> Result<Answer, (StatusCode, String)> {
        let bad = |reason: &str| (StatusCode::BAD_REQUEST, reason.to_owned());
        let own_cluster = format!("{:x}", transport.config().cluster_id);
        let cluster = request.headers().get(ETCD_CLUSTER_HEADER);
        if cluster.is_some_and(|cluster| !cluster.is_empty() && cluster.as_bytes() != own_cluster.as_bytes()) {
            return Err((StatusCode::PRECONDITION_FAILED, "cluster ID mismatch".to_owned()));
        }
        let body = timeout(BODY_TIMEOUT, Limited::new(request.into_body(), BODY_BYTES_MAX).collect()).await;
        let Ok(Ok(body)) = body else { return Err(bad("error reading body")) };
        let asked: Option<serde_json::Value> = serde_json::from_slice(&body.to_bytes()).ok();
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
