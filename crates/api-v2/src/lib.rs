//! etcd's v2 API on the client port: `/v2/keys` and the other paths below `/v2`.
//!
//! The paths, methods, forms and texts are those of etcd 3.4. The tree of keys is in `quorate_store::v2`. Other requests
//! pay only for one check of their path.

mod accounts;
mod auth;
mod form;
#[cfg(test)]
mod fuzz;
#[cfg(test)]
#[path = "../../../fuzz/mutate.rs"]
mod fuzz_mutate;
mod json;
mod keys;
mod media;
mod members;
mod stats;
mod watch;

use bytes::{Bytes, BytesMut};
use form::unescape_path;
use http::header::HeaderName;
use http::request::Parts;
use http::{Method, Request, Response, StatusCode};
use http_body::Body;
use http_body_util::Limited;
use quorate_api_core::{ApiState, Authorized, Origin, V2Request};
use quorate_member::CallError;
use quorate_net::connection::DrainingBody;
use quorate_net::grpc::body::ReplyBody;
use quorate_net::grpc::partial_request::{MEMORY_EXHAUSTED, PartialRequest, TOO_SLOW};
use quorate_net::grpc::status::Status;
use quorate_net::memory::ConnectionHandle;
use quorate_net::reply::{self, JSON, TEXT, method_not_allowed, not_found, refusal};
use quorate_proto::quoratepb::V2Change;
use quorate_proto::quoratepb::command::Operation;
use quorate_store::apply::outcome::ReplyBody as Applied;
use quorate_store::v2::{ChangeOutcome, clean, clean_url, is_clean};
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::task::Poll;

const CLUSTER_ID: HeaderName = HeaderName::from_static("x-etcd-cluster-id");

/// Returns whether a path belongs to the v2 API.
pub fn is_v2(path: &str) -> bool {
    path.starts_with("/v2/") || path.starts_with("//") && clean(path.as_bytes()).starts_with(b"/v2/")
}

/// Answers a request whose path is below `/v2`.
pub fn handle(
    api: &Arc<ApiState>,
    origin: Origin,
    request: Request<DrainingBody>,
) -> impl Future<Output = Response<ReplyBody>> + Send {
    // The future holds the parts only, not the request as well.
    let (head, body) = request.into_parts();
    let caller = V2Request::new(api, origin, &head);
    async move {
        let path = unescape_path(head.uri.path()).map(Bytes::from);
        caller.recorder().note_path(path.clone().unwrap_or_default());

        let audited = {
            let response = match &path {
                _ if api.is_quarantined() => refusal(StatusCode::SERVICE_UNAVAILABLE, "etcdserver: corrupt cluster"),
                None => refusal(StatusCode::BAD_REQUEST, "400 Bad Request"),
                Some(path) if is_redirected(path) => redirect(&head, path),
                Some(path) if path == "/v2/keys" || path.starts_with(b"/v2/keys/") => {
                    let response = keys::handle(&caller, &head, body, path).await;
                    caller.count_key_request(response.status());
                    response
                }
                Some(path) => match std::str::from_utf8(path) {
                    // Boxing this rare path keeps the future of a request for keys small.
                    Ok(path) => Box::pin(handle_other_path(&caller, Request::from_parts(head, body), path)).await,
                    Err(_) => not_found(),
                },
            };
            caller.recorder().note_response(&response);
            let Some(audited) = caller.recorder().audit_ahead() else { return response };
            let refused = |status: Status| refusal(StatusCode::SERVICE_UNAVAILABLE, status.message.into_owned());
            // Boxing keeps the response out of the future of every request.
            Box::pin(async move { audited.await.map_or_else(refused, |()| response) })
        };
        audited.await
    }
}

async fn handle_other_path(caller: &V2Request, request: Request<DrainingBody>, path: &str) -> Response<ReplyBody> {
    let route = match path {
        "/v2/machines" => None,
        "/v2/stats/self" => Some(stats::Route::Own),
        "/v2/stats/leader" => Some(stats::Route::Leader),
        "/v2/stats/store" => Some(stats::Route::Store),
        "/v2/members" => return members::handle(caller, request, "").await,
        _ => {
            return match (path.strip_prefix("/v2/members/"), path.strip_prefix("/v2/auth/")) {
                (Some(name), _) => members::handle(caller, request, name).await,
                (_, Some(rest)) => auth::handle(caller, request, rest).await,
                _ => not_found(),
            };
        }
    };

    let Some(call) = caller.authorize_public_read().await else { return unauthorized() };
    match route {
        Some(route) => stats::handle(&call, request.method(), route),
        None => members::machines(&call, request.method()),
    }
}

/// Replicates a change of the tree.
async fn propose(call: &Authorized, change: Box<V2Change>) -> Result<ChangeOutcome, CallError> {
    match call.propose(Operation::V2Change(change)).await?.body {
        Applied::V2(outcome) => Ok(*outcome),
        _ => Err(CallError::TimedOut),
    }
}

/// The reason why a request's body could not be read.
enum BodyError {
    /// The body exceeds the size limit, or was cut off.
    TooLong,
    /// The memory budget has no capacity for the body, or the body arrived too slowly.
    Refused(Status),
}

/// Reads a body of at most `bytes_max` bytes. It counts against the connection's memory limit until it is dropped.
async fn read_body(
    connection: &ConnectionHandle,
    mut body: DrainingBody,
    bytes_max: usize,
) -> Result<Bytes, BodyError> {
    match &mut body {
        DrainingBody::Whole(bytes) if bytes.len() > bytes_max => Err(BodyError::TooLong),
        DrainingBody::Whole(bytes) => Ok(std::mem::take(bytes)),
        // Most bodies arrive with their headers. Boxing this path keeps their future small.
        DrainingBody::Streaming { .. } => {
            let bytes = Box::pin(read_streamed_body(connection, body, bytes_max)).await?;
            connection.track_request(bytes).ok_or(BodyError::Refused(MEMORY_EXHAUSTED))
        }
    }
}

async fn read_streamed_body(
    connection: &ConnectionHandle,
    body: DrainingBody,
    bytes_max: usize,
) -> Result<Bytes, BodyError> {
    let mut body = Limited::new(body, bytes_max);
    let (mut bytes, mut arriving) = (BytesMut::new(), None::<PartialRequest>);
    loop {
        let next = poll_fn(|cx| match Pin::new(&mut body).poll_frame(cx) {
            Poll::Ready(frame) => Poll::Ready(Some(frame)),
            Poll::Pending => PartialRequest::poll_late(&mut arriving, cx).map(|()| None),
        });
        let Some(frame) = next.await.ok_or(BodyError::Refused(TOO_SLOW))? else { return Ok(bytes.freeze()) };
        if let Ok(data) = frame.map_err(|_| BodyError::TooLong)?.into_data() {
            bytes.extend_from_slice(&data);
        }
        if !PartialRequest::reserve_text(&mut arriving, connection, bytes.capacity()) {
            return Err(BodyError::Refused(MEMORY_EXHAUSTED));
        }
    }
}

/// Returns whether the path has empty or dot segments. As in Go's router, such a request is redirected to the clean path.
fn is_redirected(path: &[u8]) -> bool {
    !is_clean(path.strip_suffix(b"/").unwrap_or(path)) && clean_url(path) != path
}

fn redirect(head: &Parts, path: &[u8]) -> Response<ReplyBody> {
    let query = head.uri.query().unwrap_or("");
    reply::redirect(StatusCode::MOVED_PERMANENTLY, &head.method, &form::escape_path(&clean_url(path)), query)
}

/// Returns the error response if `method` is not in the comma-separated list `allowed`.
fn check_method(method: &Method, allowed: &'static str) -> Option<Response<ReplyBody>> {
    allowed.split(',').all(|name| name != method.as_str()).then(|| method_not_allowed(Some(allowed)))
}

/// Returns an error as `{"message":…}`, the format of all paths except `/v2/keys`.
fn error_response(status: StatusCode, text: &str) -> Response<ReplyBody> {
    reply::json(status, json::object([("message", Some(json::string(text)))]))
}

const INSUFFICIENT_CREDENTIALS: &str = "Insufficient credentials";

/// Returns the permission error of all paths except `/v2/keys`.
fn unauthorized() -> Response<ReplyBody> {
    error_response(StatusCode::UNAUTHORIZED, INSUFFICIENT_CREDENTIALS)
}

fn set_cluster_id(api: &ApiState, response: &mut Response<ReplyBody>) {
    response.headers_mut().insert(CLUSTER_ID, api.cluster_id_text.clone());
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Every request allocates this future, so its largest state costs memory for all requests.
    #[test]
    fn the_future_of_a_request_stays_small() {
        fn bytes<A, B, C, F: Future>(_: impl FnOnce(A, B, C) -> F) -> usize {
            size_of::<F>()
        }
        let whole = bytes(|api: &'static Arc<ApiState>, origin, request| handle(api, origin, request));
        assert!(whole <= 1_280, "{whole} bytes");
    }
}
