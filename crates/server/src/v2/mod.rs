//! etcd's v2 API on the client port: `/v2/keys` and what stands beside it.
//!
//! Owns the paths, methods, forms and texts, which are those of etcd 3.4. Does not own the tree (`quorate_store::v2`).
//! Invariant: a request that is not below `/v2` costs one look at its path.

mod account;
mod accounts;
mod auth;
mod form;
#[cfg(test)]
mod fuzz;
mod gate;
mod json;
mod keys;
mod media;
mod members;
mod stats;
mod watch;

use crate::api::{ClientSurface, Stopping};
use bytes::{Bytes, BytesMut};
use form::unescape_path;
use gate::Asker;
use http::header::HeaderName;
use http::request::Parts;
use http::{Method, Request, Response, StatusCode};
use http_body::Body;
use http_body_util::Limited;
use quorate_member::backend::Backend;
use quorate_net::connection::Sent;
use quorate_net::grpc::body::ReplyBody;
use quorate_net::grpc::room::{Arriving, NO_ROOM, Room, TOO_SLOW};
use quorate_net::grpc::status::Status;
use quorate_net::reply::{self, JSON, TEXT, method_not_allowed, not_found, refusal};
use quorate_store::v2::{clean, clean_url, is_clean};
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::Instant;

const CLUSTER_ID: HeaderName = HeaderName::from_static("x-etcd-cluster-id");

/// Whether a path is this module's.
pub(crate) fn is_v2(path: &str) -> bool {
    path.starts_with("/v2/") || path.starts_with("//") && clean(path.as_bytes()).starts_with(b"/v2/")
}

/// Answers a request whose path is below `/v2`, of the connection with that number.
pub(crate) async fn answer(
    surface: &Arc<ClientSurface>,
    connection: u32,
    common_name: Option<Arc<str>>,
    request: Request<Sent>,
    stopping: Stopping,
) -> Response<ReplyBody> {
    let (head, body) = request.into_parts();
    let asker = Asker::read(&head.method, &head.headers, connection, common_name);
    if surface.backend.reader().is_quarantined() {
        return refusal(StatusCode::SERVICE_UNAVAILABLE, "etcdserver: corrupt cluster");
    }
    let Some(path) = unescape_path(head.uri.path()) else {
        return refusal(StatusCode::BAD_REQUEST, "400 Bad Request");
    };
    if let Some(response) = redirect(&head, &path) {
        return response;
    }
    if path == b"/v2/keys" || path.starts_with(b"/v2/keys/") {
        let response = keys::answer(surface, &asker, &head, body, &path, stopping).await;
        surface.metrics.v2_requests[usize::from(!response.status().is_success())].increment();
        return response;
    }
    match std::str::from_utf8(&path) {
        // In a box, so that the answers about keys are no larger than they need be.
        Ok(path) => Box::pin(answer_beside_keys(surface, &asker, Request::from_parts(head, body), path)).await,
        Err(_) => not_found(),
    }
}

async fn answer_beside_keys(
    surface: &Arc<ClientSurface>,
    asker: &Asker,
    request: Request<Sent>,
    path: &str,
) -> Response<ReplyBody> {
    match path {
        "/v2/machines" | "/v2/stats/self" | "/v2/stats/leader" | "/v2/stats/store"
            if !asker.may_look(surface).await =>
        {
            unauthorized()
        }
        "/v2/machines" => members::machines(surface, request.method()),
        "/v2/members" => members::answer(surface, asker, request, "").await,
        _ if path.starts_with("/v2/members/") => {
            members::answer(surface, asker, request, &path["/v2/members/".len()..]).await
        }
        "/v2/stats/self" => stats::answer(surface, request.method(), stats::Page::Own),
        "/v2/stats/leader" => stats::answer(surface, request.method(), stats::Page::Leader),
        "/v2/stats/store" => stats::answer(surface, request.method(), stats::Page::Store),
        _ => match path.strip_prefix("/v2/auth/") {
            Some(rest) => auth::answer(surface, asker, request, rest).await,
            None => not_found(),
        },
    }
}

/// Why a request's body was not read.
enum Unread {
    /// It is longer than its bound, or broke off.
    TooLong,
    /// There is no room for it, or it took too long.
    Refused(Status),
}

/// A request's body of so many bytes at the most.
async fn collected(surface: &ClientSurface, mut body: Sent, bytes_max: usize) -> Result<Bytes, Unread> {
    match &mut body {
        Sent::Whole(bytes) if bytes.len() > bytes_max => Err(Unread::TooLong),
        Sent::Whole(bytes) => Ok(std::mem::take(bytes)),
        // In a box: most requests are whole, and do not pay for the room that this takes.
        Sent::Arriving { connection, .. } => {
            let room = Room::new(&surface.loads, *connection);
            Box::pin(collect(room, body, bytes_max)).await
        }
    }
}

async fn collect(room: Room, body: Sent, bytes_max: usize) -> Result<Bytes, Unread> {
    let mut body = Limited::new(body, bytes_max);
    let (mut bytes, mut arriving) = (BytesMut::new(), None::<Arriving>);
    loop {
        let next = poll_fn(|cx| match Pin::new(&mut body).poll_frame(cx) {
            Poll::Ready(frame) => Poll::Ready(Some(frame)),
            Poll::Pending => arriving.as_mut().map_or(Poll::Pending, |arriving| arriving.poll_late(cx)).map(|()| None),
        });
        let Some(frame) = next.await.ok_or(Unread::Refused(TOO_SLOW))? else { return Ok(bytes.freeze()) };
        if let Ok(data) = frame.map_err(|_| Unread::TooLong)?.into_data() {
            bytes.extend_from_slice(&data);
        }
        if !Arriving::hold_text(&mut arriving, &room, bytes.capacity()) {
            return Err(Unread::Refused(NO_ROOM));
        }
    }
}

/// As Go's router: a path with empty names or dots is asked for again without them.
fn redirect(head: &Parts, path: &[u8]) -> Option<Response<ReplyBody>> {
    if is_clean(path.strip_suffix(b"/").unwrap_or(path)) {
        return None;
    }
    let wanted = clean_url(path);
    if wanted == path {
        return None;
    }
    let query = head.uri.query().unwrap_or("");
    Some(reply::redirect(StatusCode::MOVED_PERMANENTLY, &head.method, &form::escape_path(&wanted), query))
}

/// `None` when the method is among those allowed.
fn check_method(method: &Method, allowed: &'static str) -> Option<Response<ReplyBody>> {
    allowed.split(',').all(|name| name != method.as_str()).then(|| method_not_allowed(Some(allowed)))
}

/// `{"message":…}`, as everything but keys tells its failures.
fn message(status: StatusCode, text: &str) -> Response<ReplyBody> {
    reply::json(status, json::object([("message", Some(json::string(text)))]))
}

const INSUFFICIENT: &str = "Insufficient credentials";

/// As everything but keys tells that somebody may not.
fn unauthorized() -> Response<ReplyBody> {
    message(StatusCode::UNAUTHORIZED, INSUFFICIENT)
}

fn set_cluster_id(surface: &ClientSurface, response: &mut Response<ReplyBody>) {
    response.headers_mut().insert(CLUSTER_ID, surface.cluster_id_text.clone());
}

/// The clock that times to live are counted by, ns since 1970.
fn now_ns(backend: &Backend) -> i64 {
    backend.cluster_clock().v2_ns(Instant::now())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Every request's answer is a future in a box of its own: what it holds at its largest is paid by each.
    #[test]
    fn an_answers_future_stays_small() {
        fn bytes<A, B, C, D, F: Future>(_: impl FnOnce(A, B, C, D) -> F) -> usize {
            size_of::<F>()
        }
        let whole = bytes(|surface: &'static Arc<ClientSurface>, name, request, stopping| {
            answer(surface, 1, name, request, stopping)
        });
        assert!(whole <= 1_280, "{whole} bytes");
    }
}
