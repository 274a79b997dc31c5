//! Plain HTTP requests on the peer port: to join the cluster, to run a recovery, to report health, to hash the history of
//! the keys, and to promote a learner.
//!
//! The last two come from etcd's peer protocol, and only tools send them here. Each request is bounded in size and time,
//! and only one hash is computed at a time.

use super::responses::{PeerResponse, json, members_json, method_not_allowed, text, with_header};
use super::trust::{Caller, Claim, Trust};
use super::{ETCD_CLUSTER_HEADER, HEALTH_PATH, RECOVERY_PATH, Transport};
use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use http::header::ALLOW;
use http::{HeaderMap, Method, Request, StatusCode};
use http_body_util::{BodyExt, Limited};
use hyper::body::Incoming as Body;
use prost::Message;
use quorate_go_compat::escape;
use quorate_go_compat::urls::parse as parse_url;
use quorate_net::grpc::status::{Code, Status};
use quorate_proto::etcdserverpb::Member;
use quorate_proto::quoratepb::{JoinReply, JoinRequest, RecoveryReply, RecoveryRequest};
use quorate_store::error::Error as StoreError;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Semaphore;
use tokio::time::timeout;

/// Promotes a learner, if the user in the request's headers would be allowed to do that on the client port.
pub type PromotionHandler = Arc<dyn Fn(u64, HeaderMap) -> BoxFuture<'static, Result<(), Status>> + Send + Sync>;

/// Serves an authorized join request. Its arguments are the member that wants to join, and the request.
pub type JoinHandler = Arc<dyn Fn(Member, JoinRequest) -> BoxFuture<'static, JoinReply> + Send + Sync>;

/// Answers a request of `quorate recover`.
pub type RecoveryService = Arc<dyn Fn(RecoveryRequest) -> BoxFuture<'static, RecoveryReply> + Send + Sync>;

/// Checks this member's health, and returns the result as JSON.
pub type HealthService = Arc<dyn Fn() -> BoxFuture<'static, Vec<u8>> + Send + Sync>;

/// The server's handlers for requests to the peer port.
#[derive(Clone)]
pub struct Services {
    pub promotion: PromotionHandler,
    pub admission: JoinHandler,
    pub recovery: RecoveryService,
    pub health: HealthService,
}

const HASH_PATH: &str = "/members/hashkv";
const PROMOTION_PREFIX: &str = "/members/promote/";
/// Maximum size of a request's body. The largest request lists the members of a cluster.
const BODY_BYTES_MAX: usize = 64 << 10;
const BODY_TIMEOUT: Duration = Duration::from_secs(5);

/// Reads a request's body, within the limits on size and time.
async fn read_body(request: Request<Body>) -> Result<Bytes, (StatusCode, String)> {
    match timeout(BODY_TIMEOUT, Limited::new(request.into_body(), BODY_BYTES_MAX).collect()).await {
        Ok(Ok(body)) => Ok(body.to_bytes()),
        _ => Err((StatusCode::BAD_REQUEST, "error reading body".to_owned())),
    }
}

/// Reads and authorizes a join request. Returns the sender and the request.
pub async fn read_join(
    request: Request<Body>,
    caller: &Caller,
    trust: &Trust,
    members: &[Member],
) -> Result<(Member, JoinRequest), (StatusCode, String)> {
    let request = decode_join(request).await?;
    Ok((permitted(request.member.clone(), &request.proof, caller, trust, members)?, request))
}

async fn decode_join(request: Request<Body>) -> Result<JoinRequest, (StatusCode, String)> {
    JoinRequest::decode(read_body(request).await?).map_err(|_| malformed())
}

/// Reads a request of `quorate recover`, if its caller could ask to join.
pub async fn read_recovery(
    request: Request<Body>,
    caller: &Caller,
    trust: &Trust,
    members: &[Member],
) -> Result<RecoveryRequest, (StatusCode, String)> {
    let request = RecoveryRequest::decode(read_body(request).await?).map_err(|_| malformed())?;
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
    let Member { id, name, peer_urls, .. } = sender.ok_or_else(malformed)?;
    if name.is_empty() || peer_urls.is_empty() || peer_urls.iter().any(|url| parse_url(url).is_err()) {
        return Err(malformed());
    }

    let sender = Member { id, name, peer_urls, ..Member::default() };
    let claim = Claim::Join { sender: &sender, proof };
    trust.permit(caller, claim, members).map_err(|reason| (StatusCode::FORBIDDEN, reason.to_owned()))?;
    Ok(sender)
}

/// Serves the plain HTTP requests that need more than a look-up.
pub(super) struct Handlers {
    services: Services,
    /// Allows one hash at a time, because each reads the whole history.
    hashing: Semaphore,
}

impl Handlers {
    pub(super) fn new(services: Services) -> Self {
        Self { services, hashing: Semaphore::new(1) }
    }

    /// Returns whether [`Self::handle`] serves this path.
    pub(super) fn handles(path: &str) -> bool {
        path == HASH_PATH || path == HEALTH_PATH || path.starts_with(PROMOTION_PREFIX)
    }

    pub(super) async fn handle(&self, request: Request<Body>, transport: &Transport) -> PeerResponse {
        let wanted = if request.uri().path().starts_with(PROMOTION_PREFIX) { Method::POST } else { Method::GET };
        if request.method() != wanted {
            return with_header(method_not_allowed(), ALLOW, wanted.as_str());
        }
        let response = match request.uri().path().strip_prefix(PROMOTION_PREFIX) {
            Some(id) => self.promote(id, &request, transport).await,
            None if request.uri().path() == HEALTH_PATH => self.health(transport).await,
            None => self.hash(request, transport).await,
        };
        response.unwrap_or_else(|(status, reason)| text(status, format!("{reason}\n")))
    }

    /// Answers a request whose proof of membership is in its body: one to join, or one of `quorate recover`.
    pub(super) async fn handle_join_or_recovery(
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
        let mut is_logged = true;
        let handling = if request.uri().path() == RECOVERY_PATH {
            let request = read_recovery(request, caller, trust, members).await;
            request.map(|request| (self.services.recovery)(request).map(|reply| reply.encode_to_vec()).boxed())
        } else {
            decode_join(request).await.and_then(|request| {
                // A member that an operator has added needs no token. It only asks whether its name is allowed.
                is_logged = !request.is_question;
                let sender = permitted(request.member.clone(), &request.proof, caller, trust, members)?;
                Ok((self.services.admission)(sender, request).map(|reply| reply.encode_to_vec()).boxed())
            })
        };
        let handling = match handling {
            Ok(handling) => handling,
            Err((status, reason)) => {
                if is_logged && transport.should_log_refusal() {
                    tracing::warn!(reason, "refused a request to join");
                }
                return text(status, format!("{reason}\n"));
            }
        };

        // The handler waits for the node, so it must not run on the node's thread.
        match config.bulk_runtime.spawn(handling).await {
            Ok(reply) => text(StatusCode::OK, reply),
            Err(error) => text(StatusCode::INTERNAL_SERVER_ERROR, format!("{error}\n")),
        }
    }

    async fn health(&self, transport: &Transport) -> Result<PeerResponse, (StatusCode, String)> {
        // The handler waits for the node, so it must not run on the node's thread.
        let reply = transport.config().bulk_runtime.spawn((self.services.health)()).await;
        Ok(text(StatusCode::OK, reply.map_err(|error| (StatusCode::INTERNAL_SERVER_ERROR, error.to_string()))?))
    }

    async fn promote(
        &self,
        id: &str,
        request: &Request<Body>,
        transport: &Transport,
    ) -> Result<PeerResponse, (StatusCode, String)> {
        let unknown = || (StatusCode::NOT_FOUND, format!("member {} not found in cluster", escape(id.as_bytes())));
        let id = id.parse().map_err(|_| unknown())?;
        let promoting = (self.services.promotion)(id, request.headers().clone());
        // The handler waits for the node, so it must not run on the node's thread.
        let promoted = transport.config().bulk_runtime.spawn(promoting).await;
        match promoted.unwrap_or_else(|error| Err(Status::new(Code::Internal, error.to_string()))) {
            Ok(()) => Ok(json(members_json(&transport.config().reader))),
            Err(status) => Err(promotion_error(&status)),
        }
    }

    async fn hash(&self, request: Request<Body>, transport: &Transport) -> Result<PeerResponse, (StatusCode, String)> {
        let bad = |reason: &str| (StatusCode::BAD_REQUEST, reason.to_owned());
        let own_cluster = format!("{:x}", transport.config().cluster_id);
        let cluster = request.headers().get(ETCD_CLUSTER_HEADER);
        if cluster.is_some_and(|cluster| !cluster.is_empty() && cluster.as_bytes() != own_cluster.as_bytes()) {
            return Err((StatusCode::PRECONDITION_FAILED, "cluster ID mismatch".to_owned()));
        }
        let body: Option<serde_json::Value> = serde_json::from_slice(&read_body(request).await?).ok();
        let revision = body.as_ref().and_then(|body| match body.as_object()?.get("revision") {
            Some(revision) => revision.as_i64(),
            None => Some(0),
        });
        let revision = revision.ok_or_else(|| bad("error unmarshalling request"))?;
        let _permit = self.hashing.acquire().await;
        let reader = transport.config().reader.clone();
        let hashed = transport.config().bulk_runtime.spawn_blocking(move || reader.hash_kv(revision)).await;
        let hashed = hashed.map_err(|error| (StatusCode::INTERNAL_SERVER_ERROR, error.to_string()))?;
        let hashed = hashed.map_err(|error| bad(error.to_string().trim_start_matches("etcdserver: ")))?;
        let fields = [
            ("hash", i64::from(hashed.hash)),
            ("compact_revision", hashed.compact_revision),
            ("hash_revision", hashed.hash_revision),
        ];
        // Omit fields that are zero, as etcd's JSON does.
        let fields = fields.iter().filter(|(_, value)| *value != 0);
        let fields: String = fields.map(|(name, value)| format!(",\"{name}\":{value}")).collect();
        Ok(json(format!("{{\"header\":{{\"revision\":{}}}{fields}}}", hashed.revision)))
    }
}

/// Converts a failed promotion to the HTTP status and the text that etcd's members expect.
fn promotion_error(status: &Status) -> (StatusCode, String) {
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
