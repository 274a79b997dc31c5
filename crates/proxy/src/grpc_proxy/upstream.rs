//! One request to the cluster, for a client or for the proxy itself.

use super::Proxy;
use bytes::Bytes;
use futures::TryStreamExt;
use http::HeaderMap;
use quorate_net::client::remote::{Repeat, STREAM_WINDOW_BYTES, message_body};
use quorate_net::grpc::body::ChunkStream;
use quorate_net::grpc::request::{FRAME_HEAD_BYTES, announced, framed_bytes};
use quorate_net::grpc::response::{CallResponse, Messages};
use quorate_net::grpc::status::{Code, Status};
use quorate_net::load::Opened;
use quorate_net::turns;
use quorate_proto::Message;
use quorate_proto::etcdserverpb::CompactionResponse;
use quorate_proto::method::{Method, Property};
use std::sync::atomic::Ordering::Relaxed;

/// The largest answer that is held whole. Rewriting it takes two more copies.
const WHOLE_BYTES_MAX: usize = 256 << 20;

/// A request as the cluster gets it: with `--namespace`, in it.
pub(super) fn placed(proxy: &Proxy, method: Method, message: Bytes) -> Result<Bytes, Status> {
    match &proxy.settings.namespace {
        Some(namespace) => namespace.request(method, message),
        None => Ok(message),
    }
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
) -> Result<CallResponse, Status> {
    let message = framed_bytes(message);
    let repeat = if method.has(Property::ReadOnly) { Repeat::Harmless(message.clone()) } else { Repeat::Never };
    proxy.remote.send(method, metadata, message_body(message), repeat).await
}

/// The messages of an answer that the proxy must hold whole. They count for `connection`.
pub(super) fn messages(proxy: &Proxy, connection: &Opened, answer: CallResponse) -> Messages {
    let mut messages = answer.messages(proxy.settings.answer_bytes_max.min(WHOLE_BYTES_MAX));
    messages.count_for(connection.clone());
    messages
}

/// Reads the only message of an answer. One that the member cannot send ahead stays there until it has room here.
async fn collect(mut chunks: ChunkStream, connection: &Opened) -> Result<Bytes, Status> {
    let broken = || Status::new(Code::Internal, "the server's answer is not one message");
    let mut arrived = Vec::new();
    while arrived.len() < FRAME_HEAD_BYTES {
        arrived.extend_from_slice(&chunks.try_next().await?.ok_or_else(broken)?.bytes);
    }
    let end = FRAME_HEAD_BYTES + announced(&arrived).ok_or_else(broken)?;

    let ahead = end.min(STREAM_WINDOW_BYTES as usize);
    let held = (connection.waits(ahead), if end > ahead { connection.reserve_answer(end - ahead).await } else { None });
    arrived.reserve_exact(end.saturating_sub(arrived.len()));
    while arrived.len() <= end
        && let Some(chunk) = chunks.try_next().await?
    {
        arrived.extend_from_slice(&chunk.bytes);
    }

    drop(held);
    (arrived.len() == end)
        .then(|| connection.keep_answer(Bytes::from(arrived).slice(FRAME_HEAD_BYTES..)))
        .ok_or_else(broken)
}

/// The whole answer to a unary call, as the client gets it.
pub(super) async fn whole(
    proxy: &Proxy,
    connection: &Opened,
    method: Method,
    metadata: HeaderMap,
    message: Bytes,
) -> Result<Bytes, Status> {
    let answer = send(proxy, method, &metadata, &message).await?;
    let answer = collect(answer.chunks(proxy.settings.answer_bytes_max.min(WHOLE_BYTES_MAX)), connection).await?;
    turns::next(connection).await;
    turns::made(answer.len() as u64);

    if let Some(newest) = &proxy.newest_revision {
        newest.fetch_max(revision_of(&answer), Relaxed);
    }
    match &proxy.settings.namespace {
        Some(namespace) => namespace.answer(method, answer),
        None => Ok(answer),
    }
}
