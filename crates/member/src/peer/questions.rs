//! Plain HTTP requests on the peer port: to join the cluster, to run a recovery, to hash the history of the keys, and to
//! promote a learner.
//!
//! The last two come from etcd's peer protocol, and only tools send them here. Each request is bounded in size and time,
//! and only one hash is computed at a time.

use super::answers::{PeerResponse, json, members_json, method_not_allowed, text, with_header};
use super::trust::{Caller, Claim, Trust};
use super::{ETCD_CLUSTER_HEADER, RECOVERY_PATH, Transport};
use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use http::header::ALLOW;
use http::{HeaderMap, Method, Request, StatusCode};
use http_body_util::{BodyExt, Limited};
use hyper::body::Incoming as Body;
use prost::Message;
use quorate_go_compat::urls::parse as parse_url;
use quorate_net::grpc::status::{Code, Status};
use quorate_proto::etcdserverpb::Member;
use quorate_proto::quoratepb::{JoinReply, JoinRequest, RecoveryReply, RecoveryRequest};
use quorate_store::error::Error as StoreError;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Semaphore;
use tokio::time::timeout;

/// Promotes a learner, if whoever the headers name may do that at the client port.
pub type Promotion = Arc<dyn Fn(u64, HeaderMap) -> BoxFuture<'static, Result<(), Status>> + Send + Sync>;

/// Answers a member without data that may ask to join. It is given that member and its request.
pub type Admission = Arc<dyn Fn(Member, JoinRequest) -> BoxFuture<'static, JoinReply> + Send + Sync>;

/// Answers a request of `quorate recover`.
pub type Recovery = Arc<dyn Fn(RecoveryRequest) -> BoxFuture<'static, RecoveryReply> + Send + Sync>;

/// The server's handlers for requests to the peer port.
#[derive(Clone)]
pub struct Services {
    pub promotion: Promotion,
    pub admission: Admission,
    pub recovery: Recovery,
}

const HASH_PATH: &str = "/members/hashkv";
const PROMOTION_PREFIX: &str = "/members/promote/";
/// The largest question lists the members of a cluster.
const BODY_BYTES_MAX: usize = 64 << 10;
const BODY_TIMEOUT: Duration = Duration::from_secs(5);

/// The body of a question, within the bounds.
async fn read_question(request: Request<Body>) -> Result<Bytes, (StatusCode, String)> {
    match timeout(BODY_TIMEOUT, Limited::new(request.into_body(), BODY_BYTES_MAX).collect()).await {
        Ok(Ok(body)) => Ok(body.to_bytes()),
        _ => Err((StatusCode::BAD_REQUEST, "error reading body".to_owned())),
    }
}

/// Reads the question of a member without data, if its caller may ask to join. Returns the sender, too.
pub async fn read_join(
    request: Request<Body>,
    caller: &Caller,
    trust: &Trust,
    members: &[Member],
) -> Result<(Member, JoinRequest), (StatusCode, String)> {
    let request = JoinRequest::decode(read_question(request).await?).map_err(|_| malformed())?;
    Ok((permitted(request.member.clone(), &request.proof, caller, trust, members)?, request))
}

/// Reads a request of `quorate recover`, if its caller could ask to join.
pub async fn read_recovery(
    request: Request<Body>,
    caller: &Caller,
    trust: &Trust,
    members: &[Member],
) -> Result<RecoveryRequest, (StatusCode, String)> {
    let request = RecoveryRequest::decode(read_question(request).await?).map_err(|_| malformed())?;
    permitted(request.member.clone(), &request.proof, caller, trust, members)?;
    Ok(request)
}

fn malformed() -> (StatusCode, String) {
    (StatusCode::BAD_REQUEST, "a request to join needs a name and peer URLs".to_owned())
}

/// Returns the sender of a request, if it may ask to join.
fn permitted(
    sender: Option<Member>,
    proof: &[u8],
    caller: &Caller,
    trust: &Trust,
    members: &[Member],
) -> Result<Member, (StatusCode, String)> {
    let Member { id, name, peer_ur_ls, .. } = sender.ok_or_else(malformed)?;
    if name.is_empty() || peer_ur_ls.is_empty() || peer_ur_ls.iter().any(|url| parse_url(url).is_err()) {
        return Err(malformed());
    }

    let sender = Member { id, name, peer_ur_ls, ..Member::default() };
    let claim = Claim::Place { sender: &sender, proof };
    trust.permit(caller, claim, members).map_err(|reason| (StatusCode::FORBIDDEN, reason.to_owned()))?;
    Ok(sender)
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
        path == HASH_PATH || path.starts_with(PROMOTION_PREFIX)
    }

    pub(super) async fn answer(&self, request: Request<Body>, transport: &Transport) -> PeerResponse {
        let wanted = if request.uri().path() == HASH_PATH { Method::GET } else { Method::POST };
        if request.method() != wanted {
            return with_header(method_not_allowed(), ALLOW, wanted.as_str());
        }
        let answer = match request.uri().path().strip_prefix(PROMOTION_PREFIX) {
            Some(id) => self.promote(id, &request, transport).await,
            None => self.hash(request, transport).await,
        };
        answer.unwrap_or_else(|(status, reason)| text(status, format!("{reason}\n")))
    }

    /// Answers a request whose proof of membership is in its body: one to join, or one of `quorate recover`.
    pub(super) async fn answer_newcomer(
        &self,
        request: Request<Body>,
        caller: &Caller,
        transport: &Transport,
    ) -> PeerResponse {
        if request.method() != Method::POST {
            return with_header(method_not_allowed(), ALLOW, "POST");
        }
        let config = transport.config();
        let (trust, members) = (&config.trust, &config.reader.cluster().members());
        let answering = if request.uri().path() == RECOVERY_PATH {
            let request = read_recovery(request, caller, trust, members).await;
            request.map(|request| (self.services.recovery)(request).map(|reply| reply.encode_to_vec()).boxed())
        } else {
            let read = read_join(request, caller, trust, members).await;
            read.map(|(sender, request)| {
                (self.services.admission)(sender, request).map(|reply| reply.encode_to_vec()).boxed()
            })
        };
        let answering = match answering {
            Ok(answering) => answering,
            Err((status, reason)) => {
                if transport.should_log_refusal() {
                    tracing::warn!(reason, "refused a request to join");
                }
                return text(status, format!("{reason}\n"));
            }
        };

        // Not on the thread of the node, which this waits for.
        match config.bulk_runtime.spawn(answering).await {
            Ok(reply) => text(StatusCode::OK, reply),
            Err(error) => text(StatusCode::INTERNAL_SERVER_ERROR, format!("{error}\n")),
        }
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
        Code::FailedPrecondition if *status == Status::from(StoreError::MemberNotLearner) => {
            (StatusCode::PRECONDITION_FAILED, "membership: can only promote a learner member")
        }
        Code::FailedPrecondition => (StatusCode::PRECONDITION_FAILED, &*status.message),
        Code::PermissionDenied => (StatusCode::FORBIDDEN, &*status.message),
        Code::Unauthenticated | Code::InvalidArgument => (StatusCode::UNAUTHORIZED, &*status.message),
        _ => (StatusCode::INTERNAL_SERVER_ERROR, &*status.message),
    };
    (code, reason.to_owned())
}
