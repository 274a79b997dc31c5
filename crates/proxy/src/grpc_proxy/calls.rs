//! Forwards a client's call to the cluster, and the response back to the client.
//!
//! Messages are decoded only where a setting requires it. The proxy passes the caller's credentials on, and the cluster
//! authorizes every call, so no client gets the permissions of another.

use super::backlog::Recipient;
use super::cache::Range;
use super::identity::identity;
use super::namespace::{Namespace, TXN_LEVELS_MAX};
use super::read_ahead::read_ahead;
use super::upstream::{apply_namespace, call_buffered, call_streamed, messages, revision_of, send};
use super::{Proxy, Stopping, leases, registration, watch};
use bytes::Bytes;
use futures::{StreamExt, stream};
use http::HeaderMap;
use http::header::{CONTENT_LENGTH, HOST};
use hyper::body::Incoming;
use quorate_net::client::balancer::{NO_ENDPOINT_REACHED, NO_WAIT_KEY};
use quorate_net::grpc::body::{Chunk, ChunkStream};
use quorate_net::grpc::decoding::{decoded_bytes, reserve_decoding};
use quorate_net::grpc::head::CallHead;
use quorate_net::grpc::partial_request::MEMORY_EXHAUSTED;
use quorate_net::grpc::reply::Reply;
use quorate_net::grpc::request::{MessageReader, framed_bytes};
use quorate_net::grpc::response::Messages;
use quorate_net::grpc::status::{Code, Status};
use quorate_net::memory::{ConnectionHandle, MemoryPermit};
use quorate_proto::Message;
use quorate_proto::etcdserverpb::{DeleteRangeRequest, PutRequest, RangeRequest};
use quorate_proto::method::{Kind, Method, Property};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// The maximum size of a request, as in gRPC-Go, unless `--max-send-bytes` allows more.
const REQUEST_BYTES_MAX: usize = 4 << 20;
/// A larger request is not cached, since the cache keeps it.
const CACHED_REQUEST_BYTES_MAX: usize = 1 << 10;
/// The first and the longest pause of a call that waits for a member to become reachable.
const PAUSE_MIN: Duration = Duration::from_millis(50);
const PAUSE_MAX: Duration = Duration::from_millis(500);

/// A call that the proxy forwards.
#[derive(Clone)]
struct ProxiedCall<'a> {
    proxy: &'a Arc<Proxy>,
    connection: &'a ConnectionHandle,
    method: Method,
    metadata: HeaderMap,
    message: Bytes,
}

/// Answers a call.
pub(super) async fn respond(
    proxy: &Arc<Proxy>,
    connection: &ConnectionHandle,
    method: Method,
    headers: HeaderMap,
    body: Incoming,
    stopping: Stopping,
) -> Result<Reply, Status> {
    let head = CallHead::read(&headers)?;
    let reader = |bytes_max| MessageReader::new(body, bytes_max, head.encoding).within(connection.clone());
    match method {
        Method::Watch => {
            // Only callers with the same identity may share a watch.
            let (metadata, reader) = (identity(&headers), reader(REQUEST_BYTES_MAX));
            Ok(Reply::Stream(watch::watch(proxy.clone(), connection.clone(), metadata, reader, stopping)))
        }
        Method::LeaseKeepAlive => {
            Ok(Reply::Stream(leases::keep_alive(proxy, &identity(&headers), reader(REQUEST_BYTES_MAX), stopping)))
        }
        _ => {
            let bytes_max = proxy.settings.request_bytes_max;
            let message = reader(bytes_max.max(REQUEST_BYTES_MAX)).unary().await?;

            // All clients share the proxy's connections to the members. So a client is charged twice what a member charges, and
            // exhausts its budget here before the proxy exhausts its own at the member.
            let decoded = match decoded_bytes(method, &message, TXN_LEVELS_MAX)? {
                Some(bytes) => Some(reserve_decoding(connection, bytes).await?),
                None => None,
            };
            let copies = connection
                .reserve_request(message.len() + decoded.as_ref().map_or(0, MemoryPermit::amount))
                .ok_or(MEMORY_EXHAUSTED)?;
            let waits = matches!(method, Method::Lock | Method::Campaign | Method::Observe);
            let waiter = waits.then(|| connection.reserve_waiter().ok_or(MEMORY_EXHAUSTED)).transpose()?;

            let message = apply_namespace(proxy, method, message)?;
            if message.len() > bytes_max {
                let text = format!("trying to send message larger than max ({} vs. {bytes_max})", message.len());
                return Err(Status::new(Code::ResourceExhausted, text));
            }

            let call = ProxiedCall { proxy, connection, method, metadata: forwarded_headers(headers), message };
            Ok(match when_reachable(call, head.timeout, stopping).await? {
                // The member holds the request of a stream until the stream ends.
                Reply::Stream(chunks) if method.kind() != Kind::Unary => {
                    Reply::Stream(Box::pin(chunks.inspect(move |_| {
                        let _ = (&decoded, &copies, &waiter);
                    })))
                }
                reply => reply,
            })
        }
    }
}

/// Removes the headers that concern only the client's connection. The proxy forwards messages uncompressed.
fn forwarded_headers(mut headers: HeaderMap) -> HeaderMap {
    headers.remove(HOST);
    headers.remove(CONTENT_LENGTH);
    headers.remove("grpc-encoding");
    headers.remove("grpc-accept-encoding");
    headers
}

/// Repeats a call that has reached no member until the caller's deadline, as etcd's proxy waits for a connection. etcd's client would
/// not repeat a write after an error. A health check fails at once, and so does a call that asks for it.
async fn when_reachable(call: ProxiedCall<'_>, limit: Option<Duration>, stopping: Stopping) -> Result<Reply, Status> {
    let may_wait = call.method.service() != Method::HealthCheck.service() && !call.metadata.contains_key(NO_WAIT_KEY);
    let (started, mut pause) = (Instant::now(), PAUSE_MIN);
    loop {
        match unary(call.clone()).await {
            Err(status)
                if may_wait
                    && status.message.starts_with(NO_ENDPOINT_REACHED)
                    && limit.is_none_or(|limit| started.elapsed() + pause < limit)
                    && !*stopping.borrow() => {}
            outcome => return outcome,
        }
        sleep(pause).await;
        pause = (2 * pause).min(PAUSE_MAX);
    }
}

async fn unary(call: ProxiedCall<'_>) -> Result<Reply, Status> {
    let proxy = call.proxy;
    match call.method {
        Method::MemberList if !proxy.settings.registration.advertised.is_empty() => {
            let list = registration::members(proxy, &call.metadata).await;
            Ok(Reply::Message(framed_bytes(&list.encode_to_vec())))
        }
        Method::Range => range(call).await,
        method if method.has(Property::ReadOnly) => forward(call).await,
        method => {
            let written = written_range(method, &call.message);
            // The first invalidation covers a caller that stops waiting. The second covers ranges that were read during the
            // write.
            proxy.cache.invalidate(written.as_ref());
            let response = forward(call).await;
            proxy.cache.invalidate(written.as_ref());
            response
        }
    }
}

/// Returns the keys that a put or delete may change. Returns `None` for other calls, which may change any key.
fn written_range(method: Method, message: &Bytes) -> Option<Range> {
    match method {
        Method::Put => PutRequest::decode(message.clone()).ok().map(|put| (put.key, Bytes::new())),
        Method::DeleteRange => {
            DeleteRangeRequest::decode(message.clone()).ok().map(|delete| (delete.key, delete.range_end))
        }
        _ => None,
    }
}

async fn range(call: ProxiedCall<'_>) -> Result<Reply, Status> {
    let is_anonymous = identity(&call.metadata).is_empty();
    let request = RangeRequest::decode(call.message.clone()).ok().filter(|request| request.serializable);
    match request {
        Some(_) if call.proxy.newest_revision.is_some() => ordered_range(call).await,
        // A response that depends on the caller's identity must not be served to other callers.
        Some(request) if is_anonymous && call.message.len() <= CACHED_REQUEST_BYTES_MAX => {
            let fetch = {
                let (proxy, connection, message) = (call.proxy.clone(), call.connection.clone(), call.message.clone());
                // Other callers share the response, so this caller's deadline is not forwarded.
                async move {
                    let response = call_buffered(&proxy, &connection, Method::Range, HeaderMap::new(), message).await?;
                    Ok(framed_bytes(&response))
                }
            };
            match call.proxy.cache.get(call.message.clone(), (request.key, request.range_end), fetch).await {
                // A response that is too large to buffer can still be streamed.
                Err(status) if status.code == Code::ResourceExhausted => forward(call).await,
                cached => cached.map(Reply::Message),
            }
        }
        _ => forward(call).await,
    }
}

/// Serves a serializable range at a revision no older than any earlier response. Members that lag behind are skipped.
async fn ordered_range(call: ProxiedCall<'_>) -> Result<Reply, Status> {
    let newest = call.proxy.newest_revision.as_ref().expect("asked for in this order only");
    for _ in 0..=call.proxy.balancer.endpoints().len() {
        let wanted = newest.load(Relaxed);
        let response =
            call_buffered(call.proxy, call.connection, call.method, call.metadata.clone(), call.message.clone())
                .await?;
        if revision_of(&response) >= wanted {
            return Ok(Reply::Message(framed_bytes(&response)));
        }
    }
    let text = "etcdclient: no cluster members have a revision higher than the previously received revision";
    Err(Status::new(Code::Unknown, text))
}

/// Forwards a call. The response is streamed, unless the proxy must rewrite it or read its revision.
async fn forward(
    ProxiedCall { proxy, connection, method, metadata, message }: ProxiedCall<'_>,
) -> Result<Reply, Status> {
    let is_rewritten = proxy.settings.namespace.is_some() && Namespace::response_has_keys(method);
    let tracks_revision = proxy.newest_revision.is_some() && method.service() == Method::Range.service();
    if method.kind() == Kind::Unary && (is_rewritten || tracks_revision) {
        return Ok(Reply::Message(framed_bytes(&call_buffered(proxy, connection, method, metadata, message).await?)));
    }
    if method.kind() == Kind::Unary {
        return call_streamed(proxy, connection, method, metadata, message).await.map(Reply::Stream);
    }

    let response = send(proxy, method, &metadata, &message).await?;
    let chunks = match is_rewritten {
        true => rewritten(proxy.clone(), method, messages(proxy, connection, response)),
        false => response.chunks(proxy.settings.response_bytes_max),
    };
    let recipient = Recipient::new(connection);
    let chunks = read_ahead(chunks, recipient.clone(), proxy.backlog.clone());
    // A snapshot may wait for a slow disk. The member holds little of it, and has its own limit for such a wait.
    Ok(Reply::Stream(if method == Method::Snapshot { chunks } else { recipient.timed(chunks) }))
}

fn rewritten(proxy: Arc<Proxy>, method: Method, messages: Messages) -> ChunkStream {
    Box::pin(stream::try_unfold((proxy, messages), move |(proxy, mut messages)| async move {
        let Some(namespace) = &proxy.settings.namespace else { return Ok(None) };
        let Some(message) = messages.next().await? else { return Ok(None) };
        let bytes = framed_bytes(&namespace.strip_response(method, message)?);
        Ok(Some((Chunk { bytes, messages: 1 }, (proxy, messages))))
    }))
}
