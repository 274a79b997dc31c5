//! One request to the cluster, for a client or for the proxy itself.

use super::Proxy;
use bytes::Bytes;
use http::HeaderMap;
use quorate_member::remote::{Answer, Repeat, message_body};
use quorate_net::grpc::request::framed_bytes;
use quorate_net::grpc::status::Status;
use quorate_net::method::Method;
use quorate_proto::Message;
use quorate_proto::etcdserverpb::CompactionResponse;
use std::sync::atomic::Ordering::Relaxed;

/// A request as the cluster gets it: with `--namespace`, in it.
pub(super) fn placed(proxy: &Proxy, method: Method, message: Bytes) -> Result<Bytes, Status> {
    match &proxy.settings.namespace {
        Some(namespace) => namespace.request(method, message),
        None => Ok(message),
    }
}

/// Whether asking twice changes nothing.
pub(super) fn only_reads(method: Method) -> bool {
    use Method::*;
    matches!(
        method,
        Range
            | RangeStream
            | LeaseTimeToLive
            | LeaseLeases
            | MemberList
            | Status
            | Hash
            | HashKv
            | Snapshot
            | AuthStatus
            | UserGet
            | UserList
            | RoleGet
            | RoleList
            | Leader
            | Observe
            | HealthCheck
            | HealthList
            | HealthWatch
    )
}

/// The revision in an answer's header, which all of them have at the same place.
pub(super) fn revision_of(answer: &Bytes) -> i64 {
    let header = CompactionResponse::decode(answer.clone()).ok().and_then(|answer| answer.header);
    header.map_or(0, |header| header.revision)
}

/// Sends one message; another endpoint is tried only for a call that changes nothing.
pub(super) async fn send(
    proxy: &Proxy,
    method: Method,
    metadata: &HeaderMap,
    message: &Bytes,
) -> Result<Answer, Status> {
    let message = framed_bytes(message);
    let repeat = if only_reads(method) { Repeat::Harmless(message.clone()) } else { Repeat::Never };
    proxy.remote.send(method, metadata, message_body(message), repeat).await
}

/// The whole answer to a unary call, as the client gets it.
pub(super) async fn whole(proxy: &Proxy, method: Method, metadata: HeaderMap, message: Bytes) -> Result<Bytes, Status> {
    let answer = send(proxy, method, &metadata, &message).await?.only(proxy.settings.answer_bytes_max).await?;
    if let Some(newest) = &proxy.newest_revision {
        newest.fetch_max(revision_of(&answer), Relaxed);
    }
    match &proxy.settings.namespace {
        Some(namespace) => namespace.answer(method, answer),
        None => Ok(answer),
    }
}
