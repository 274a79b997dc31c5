//! The way of one call: from a client's request to the cluster's answer.
//!
//! Messages pass as they are; only what a setting asks for is looked into. The invariant: who calls is told to the cluster,
//! which judges every call by itself, so that no client sees what another one may.

use super::cache::Range;
use super::namespace::Namespace;
use super::upstream::{only_reads, placed, revision_of, send, whole};
use super::{Proxy, leases, listing, watch};
use crate::api::{Reply, Stopping};
use bytes::Bytes;
use futures::stream;
use http::HeaderMap;
use http::header::{CONTENT_LENGTH, HOST, HeaderName};
use hyper::body::Incoming;
use quorate_member::remote::Messages;
use quorate_net::grpc::body::{Chunk, ChunkStream};
use quorate_net::grpc::head::CallHead;
use quorate_net::grpc::request::{MessageReader, framed_bytes};
use quorate_net::grpc::status::{Code, Status};
use quorate_net::method::{Kind, Method};
use quorate_proto::Message;
use quorate_proto::etcdserverpb::{DeleteRangeRequest, PutRequest, RangeRequest};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

/// Bytes of one request, as in gRPC-Go, unless `--max-send-bytes` allows more.
const REQUEST_BYTES_MAX: usize = 4 << 20;
/// What says who calls, and what for.
const IDENTITY: [&str; 3] = ["authorization", "hasleader", "token"];

/// Answers a call.
pub(super) async fn answer(
    proxy: &Arc<Proxy>,
    method: Method,
    headers: HeaderMap,
    body: Incoming,
    stopping: Stopping,
) -> Result<Reply, Status> {
    let head = CallHead::read(&headers)?;
    let reader = |bytes_max| MessageReader::new(body, bytes_max, head.encoding);
    match method {
        Method::Watch => {
            // Equal watches are shared by those who are judged alike.
            Ok(Reply::Stream(watch::watch(proxy.clone(), identity(headers), reader(REQUEST_BYTES_MAX), stopping)))
        }
        Method::LeaseKeepAlive => {
            Ok(Reply::Stream(leases::keep_alive(proxy.clone(), identity(headers), reader(REQUEST_BYTES_MAX), stopping)))
        }
        _ => {
            let bytes_max = proxy.settings.request_bytes_max;
            let message = reader(bytes_max.max(REQUEST_BYTES_MAX)).unary().await?;
            let message = placed(proxy, method, message)?;
            if message.len() > bytes_max {
                let text = format!("trying to send message larger than max ({} vs. {bytes_max})", message.len());
                return Err(Status::new(Code::ResourceExhausted, text));
            }
            unary(proxy, method, forwarded(headers), message).await
        }
    }
}

/// The part of a request's head that says who calls.
fn identity(headers: HeaderMap) -> HeaderMap {
    let named = |name: &str| Some((HeaderName::from_bytes(name.as_bytes()).ok()?, headers.get(name)?.clone()));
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

async fn unary(proxy: &Arc<Proxy>, method: Method, metadata: HeaderMap, message: Bytes) -> Result<Reply, Status> {
    match method {
        Method::MemberList if !proxy.settings.listing.advertised.is_empty() => {
            let list = listing::members(proxy, &metadata).await;
            Ok(Reply::Message(framed_bytes(&list.encode_to_vec())))
        }
        Method::Range => range(proxy, metadata, message).await,
        _ if only_reads(method) => ask(proxy, method, metadata, message).await,
        _ => {
            let written = written_range(method, &message);
            // Before, for whoever gives up waiting; behind, for what was read meanwhile.
            proxy.cache.forget(written.as_ref());
            let answer = ask(proxy, method, metadata, message).await;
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

async fn range(proxy: &Arc<Proxy>, metadata: HeaderMap, message: Bytes) -> Result<Reply, Status> {
    let is_anonymous = IDENTITY.iter().all(|name| !metadata.contains_key(*name));
    let request = RangeRequest::decode(message.clone()).ok().filter(|request| request.serializable);
    match request {
        Some(_) if proxy.newest_revision.is_some() => in_order(proxy, metadata, message).await,
        // What somebody is shown for who they are is shown to nobody else.
        Some(request) if is_anonymous => {
            let asking = {
                let (proxy, message) = (proxy.clone(), message.clone());
                // The answer is for others, too: one caller's deadline is not theirs.
                async move { whole(&proxy, Method::Range, HeaderMap::new(), message).await }
            };
            let answer = proxy.cache.get(message, (request.key, request.range_end), asking).await?;
            Ok(Reply::Message(framed_bytes(&answer)))
        }
        _ => ask(proxy, Method::Range, metadata, message).await,
    }
}

/// A serializable range that is no older than anything that was answered before: members that lag behind are passed over.
async fn in_order(proxy: &Arc<Proxy>, metadata: HeaderMap, message: Bytes) -> Result<Reply, Status> {
    let newest = proxy.newest_revision.as_ref().expect("asked for in this order only");
    for _ in 0..=proxy.remote.endpoints().len() {
        let wanted = newest.load(Relaxed);
        let answer = whole(proxy, Method::Range, metadata.clone(), message.clone()).await?;
        if revision_of(&answer) >= wanted {
            return Ok(Reply::Message(framed_bytes(&answer)));
        }
    }
    let text = "etcdclient: no cluster members have a revision higher than the previously received revision";
    Err(Status::new(Code::Unknown, text))
}

/// The answer, in pieces where nothing has to be looked at.
async fn ask(proxy: &Arc<Proxy>, method: Method, metadata: HeaderMap, message: Bytes) -> Result<Reply, Status> {
    let is_rewritten = proxy.settings.namespace.is_some() && Namespace::concerns(method);
    let is_followed = proxy.newest_revision.is_some() && method.service() == Method::Range.service();
    if method.kind() == Kind::Unary && (is_rewritten || is_followed) {
        return Ok(Reply::Message(framed_bytes(&whole(proxy, method, metadata, message).await?)));
    }
    let answer = send(proxy, method, &metadata, &message).await?;
    if is_rewritten {
        return Ok(Reply::Stream(rewritten(proxy.clone(), method, answer.messages(proxy.settings.answer_bytes_max))));
    }
    Ok(Reply::Stream(answer.chunks(proxy.settings.answer_bytes_max)))
}

fn rewritten(proxy: Arc<Proxy>, method: Method, messages: Messages) -> ChunkStream {
    Box::pin(stream::try_unfold((proxy, messages), move |(proxy, mut messages)| async move {
        let Some(namespace) = &proxy.settings.namespace else { return Ok(None) };
        let Some(message) = messages.next().await? else { return Ok(None) };
        let bytes = framed_bytes(&namespace.answer(method, message)?);
        Ok(Some((Chunk { bytes, messages: 1 }, (proxy, messages))))
    }))
}
