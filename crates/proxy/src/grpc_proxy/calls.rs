//! Forwards a client's call to the cluster, and the response back to the client.
//!
//! Messages are decoded only where a setting requires it. The proxy passes the caller's credentials on, and the cluster
//! authorizes every call, so no client gets the permissions of another.

use super::cache::Range;
use super::namespace::{Namespace, TXN_LEVELS_MAX};
use super::read_ahead::read_ahead;
use super::upstream::{in_pieces, messages, placed, revision_of, send, whole};
use super::{Proxy, Stopping, leases, listing, watch};
use bytes::Bytes;
use futures::{StreamExt, stream};
use http::HeaderMap;
use http::header::{CONTENT_LENGTH, HOST, HeaderName, HeaderValue};
use hyper::body::Incoming;
use quorate_net::grpc::body::{Chunk, ChunkStream};
use quorate_net::grpc::decoding::{decoded_bytes, reserve_decoding};
use quorate_net::grpc::head::CallHead;
use quorate_net::grpc::reply::Reply;
use quorate_net::grpc::request::{MessageReader, framed_bytes};
use quorate_net::grpc::response::Messages;
use quorate_net::grpc::room::NO_ROOM;
use quorate_net::grpc::status::{Code, Status};
use quorate_net::load::{MemoryPermit, Opened};
use quorate_proto::Message;
use quorate_proto::etcdserverpb::{DeleteRangeRequest, PutRequest, RangeRequest};
use quorate_proto::method::{Kind, Method, Property};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

/// Bytes of one request, as in gRPC-Go, unless `--max-send-bytes` allows more.
const REQUEST_BYTES_MAX: usize = 4 << 20;
/// A larger request is not cached, since the cache keeps it.
const CACHED_REQUEST_BYTES_MAX: usize = 1 << 10;
/// What says who calls, and what for.
const IDENTITY: [&str; 3] = ["authorization", "hasleader", "token"];

/// A call on its way through the proxy.
struct Passing<'a> {
    proxy: &'a Arc<Proxy>,
    connection: &'a Opened,
    method: Method,
    metadata: HeaderMap,
    message: Bytes,
}

/// Answers a call.
pub(super) async fn answer(
    proxy: &Arc<Proxy>,
    connection: &Opened,
    method: Method,
    headers: HeaderMap,
    body: Incoming,
    stopping: Stopping,
) -> Result<Reply, Status> {
    let head = CallHead::read(&headers)?;
    let reader = |bytes_max| MessageReader::new(body, bytes_max, head.encoding).within(connection.clone());
    match method {
        Method::Watch => {
            // Equal watches are shared by those who are judged alike.
            let (metadata, reader) = (identity(&headers), reader(REQUEST_BYTES_MAX));
            Ok(Reply::Stream(watch::watch(proxy.clone(), connection.clone(), metadata, reader, stopping)))
        }
        Method::LeaseKeepAlive => Ok(Reply::Stream(leases::keep_alive(
            proxy.clone(),
            identity(&headers),
            reader(REQUEST_BYTES_MAX),
            stopping,
        ))),
        _ => {
            let bytes_max = proxy.settings.request_bytes_max;
            let message = reader(bytes_max.max(REQUEST_BYTES_MAX)).unary().await?;

            // All clients share the proxy's connections to the members. So a client is charged twice what a member charges, and
            // runs out of room here before the proxy does there.
            let decoded = match decoded_bytes(method, &message, TXN_LEVELS_MAX)? {
                Some(bytes) => Some(reserve_decoding(connection, bytes).await?),
                None => None,
            };
            let copies = connection
                .hold_request(message.len() + decoded.as_ref().map_or(0, MemoryPermit::amount))
                .ok_or(NO_ROOM)?;

            let message = placed(proxy, method, message)?;
            if message.len() > bytes_max {
                let text = format!("trying to send message larger than max ({} vs. {bytes_max})", message.len());
                return Err(Status::new(Code::ResourceExhausted, text));
            }
            Ok(match unary(Passing { proxy, connection, method, metadata: forwarded(headers), message }).await? {
                // The member holds the request of a stream for as long as that lasts.
                Reply::Stream(chunks) if method.kind() != Kind::Unary => {
                    Reply::Stream(Box::pin(chunks.inspect(move |_| {
                        let _ = (&decoded, &copies);
                    })))
                }
                reply => reply,
            })
        }
    }
}

/// The part of a request's head that says who calls.
fn identity(headers: &HeaderMap) -> HeaderMap {
    // The copies let the connection's buffer go.
    let named = |name: &str| {
        Some((
            HeaderName::from_bytes(name.as_bytes()).ok()?,
            HeaderValue::from_bytes(headers.get(name)?.as_bytes()).ok()?,
        ))
    };
    IDENTITY.iter().filter_map(|name| named(name)).collect()
}

/// What is given on of a request's head: all but what concerns the client's connection, whose messages are unpacked.
fn forwarded(mut headers: HeaderMap) -> HeaderMap {
    headers.remove(HOST);
    headers.remove(CONTENT_LENGTH);
    headers.remove("grpc-encoding");
    headers.remove("grpc-accept-encoding");
    headers
}

async fn unary(call: Passing<'_>) -> Result<Reply, Status> {
    let proxy = call.proxy;
    match call.method {
        Method::MemberList if !proxy.settings.listing.advertised.is_empty() => {
            let list = listing::members(proxy, &call.metadata).await;
            Ok(Reply::Message(framed_bytes(&list.encode_to_vec())))
        }
        Method::Range => range(call).await,
        method if method.has(Property::ReadOnly) => ask(call).await,
        method => {
            let written = written_range(method, &call.message);
            // Before, for whoever gives up waiting; behind, for what was read meanwhile.
            proxy.cache.forget(written.as_ref());
            let answer = ask(call).await;
            proxy.cache.forget(written.as_ref());
            answer
        }
    }
}

/// The keys that a call may change, where that is easily seen.
fn written_range(method: Method, message: &Bytes) -> Option<Range> {
    match method {
        Method::Put => PutRequest::decode(message.clone()).ok().map(|put| (put.key, Bytes::new())),
        Method::DeleteRange => {
            DeleteRangeRequest::decode(message.clone()).ok().map(|delete| (delete.key, delete.range_end))
        }
        _ => None,
    }
}

async fn range(call: Passing<'_>) -> Result<Reply, Status> {
    let is_anonymous = IDENTITY.iter().all(|name| !call.metadata.contains_key(*name));
    let request = RangeRequest::decode(call.message.clone()).ok().filter(|request| request.serializable);
    match request {
        Some(_) if call.proxy.newest_revision.is_some() => in_order(call).await,
        // What somebody is shown for who they are is shown to nobody else.
        Some(request) if is_anonymous && call.message.len() <= CACHED_REQUEST_BYTES_MAX => {
            let asking = {
                let (proxy, connection, message) = (call.proxy.clone(), call.connection.clone(), call.message.clone());
                // The answer is for others, too: one caller's deadline is not theirs.
                async move {
                    let answer = whole(&proxy, &connection, Method::Range, HeaderMap::new(), message).await?;
                    Ok(framed_bytes(&answer))
                }
            };
            match call.proxy.cache.get(call.message.clone(), (request.key, request.range_end), asking).await {
                // An answer that is too large to be held can still pass in pieces.
                Err(status) if status.code == Code::ResourceExhausted => ask(call).await,
                cached => cached.map(Reply::Message),
            }
        }
        _ => ask(call).await,
    }
}

/// A serializable range that is no older than anything that was answered before: members that lag behind are passed over.
async fn in_order(call: Passing<'_>) -> Result<Reply, Status> {
    let newest = call.proxy.newest_revision.as_ref().expect("asked for in this order only");
    for _ in 0..=call.proxy.balancer.endpoints().len() {
        let wanted = newest.load(Relaxed);
        let answer =
            whole(call.proxy, call.connection, call.method, call.metadata.clone(), call.message.clone()).await?;
        if revision_of(&answer) >= wanted {
            return Ok(Reply::Message(framed_bytes(&answer)));
        }
    }
    let text = "etcdclient: no cluster members have a revision higher than the previously received revision";
    Err(Status::new(Code::Unknown, text))
}

/// The answer, in pieces where nothing has to be looked at.
async fn ask(Passing { proxy, connection, method, metadata, message }: Passing<'_>) -> Result<Reply, Status> {
    let is_rewritten = proxy.settings.namespace.is_some() && Namespace::concerns(method);
    let is_followed = proxy.newest_revision.is_some() && method.service() == Method::Range.service();
    if method.kind() == Kind::Unary && (is_rewritten || is_followed) {
        return Ok(Reply::Message(framed_bytes(&whole(proxy, connection, method, metadata, message).await?)));
    }
    if method.kind() == Kind::Unary {
        return in_pieces(proxy, connection, method, metadata, message).await.map(Reply::Stream);
    }

    let answer = send(proxy, method, &metadata, &message).await?;
    let chunks = match is_rewritten {
        true => rewritten(proxy.clone(), method, messages(proxy, connection, answer)),
        false => answer.chunks(proxy.settings.answer_bytes_max),
    };
    Ok(Reply::Stream(read_ahead(chunks, connection.clone())))
}

fn rewritten(proxy: Arc<Proxy>, method: Method, messages: Messages) -> ChunkStream {
    Box::pin(stream::try_unfold((proxy, messages), move |(proxy, mut messages)| async move {
        let Some(namespace) = &proxy.settings.namespace else { return Ok(None) };
        let Some(message) = messages.next().await? else { return Ok(None) };
        let bytes = framed_bytes(&namespace.answer(method, message)?);
        Ok(Some((Chunk { bytes, messages: 1 }, (proxy, messages))))
    }))
}
