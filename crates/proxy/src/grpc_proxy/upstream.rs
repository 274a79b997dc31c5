//! One request to the cluster, for a client or for the proxy itself.

use super::Proxy;
use bytes::Bytes;
use futures::{StreamExt, TryFutureExt, TryStreamExt, stream};
use http::HeaderMap;
use quorate_net::client::balancer::Resend;
use quorate_net::client::http2::{STREAM_WINDOW_BYTES, message_body};
use quorate_net::grpc::body::{Chunk, ChunkStream};
use quorate_net::grpc::request::{FRAME_HEAD_BYTES, announced, framed_bytes};
use quorate_net::grpc::response::{CallResponse, Messages};
use quorate_net::grpc::status::{Code, Status};
use quorate_net::load::{MemoryPermit, Opened};
use quorate_net::turns;
use quorate_proto::Message;
use quorate_proto::etcdserverpb::CompactionResponse;
use quorate_proto::method::{Method, Property};
use std::sync::atomic::Ordering::Relaxed;

/// The largest answer that is held whole. Rewriting it takes two more copies.
const WHOLE_BYTES_MAX: usize = 256 << 20;

/// Returns the most that is charged for an answer in pieces: its window, and what the member holds meanwhile, which is another
/// window and the value that it has begun to send. So a client runs out of room here before the proxy does there.
fn passing_bytes_max(proxy: &Proxy) -> usize {
    proxy.settings.request_bytes_max.saturating_add(2 * STREAM_WINDOW_BYTES as usize)
}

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
    let repeat = if method.has(Property::ReadOnly) { Resend::Harmless(message.clone()) } else { Resend::Never };
    proxy.balancer.send(method, metadata, message_body(message), repeat).await
}

/// The messages of an answer that the proxy must hold whole. They count for `connection`.
pub(super) fn messages(proxy: &Proxy, connection: &Opened, answer: CallResponse) -> Messages {
    let mut messages = answer.messages(proxy.settings.answer_bytes_max.min(WHOLE_BYTES_MAX));
    messages.count_for(connection.clone());
    messages
}

/// A unary answer of which the length is known.
struct Begun {
    chunks: ChunkStream,
    framed_bytes: usize,
}

fn not_one_message() -> Status {
    Status::new(Code::Internal, "the server's answer is not one message")
}

impl Begun {
    async fn read(mut chunks: ChunkStream) -> Result<Self, Status> {
        let mut first = chunks.try_next().await?.ok_or_else(not_one_message)?;
        while first.bytes.len() < FRAME_HEAD_BYTES {
            let next = chunks.try_next().await?.ok_or_else(not_one_message)?;
            first = Chunk { bytes: [first.bytes, next.bytes].concat().into(), messages: next.messages };
        }

        let framed_bytes = FRAME_HEAD_BYTES + announced(&first.bytes).ok_or_else(not_one_message)?;
        Ok(Self { chunks: stream::iter([Ok(first)]).chain(chunks).boxed(), framed_bytes })
    }

    /// Keeps `held` until the chunks are dropped.
    fn holding(self, held: Option<MemoryPermit>) -> Self {
        let chunks = self.chunks.inspect(move |_| {
            let _ = &held;
        });
        Self { chunks: chunks.boxed(), ..self }
    }
}

/// Makes a unary call with `ask`, and returns when the answer has room. The proxy will hold at most `held_max` of it.
async fn with_room<Asking: Future<Output = Result<ChunkStream, Status>>>(
    connection: &Opened,
    method: Method,
    held_max: usize,
    ask: impl Fn() -> Asking,
) -> Result<Begun, Status> {
    let mut answer = Begun::read(ask().await?).await?;
    let bytes = answer.framed_bytes.min(held_max);

    // The member sends a window ahead. So a read waits without a call and is repeated, which a write cannot be.
    if bytes as u64 > turns::LARGE_BYTES && !connection.has_room_for_answer(bytes) {
        if method.has(Property::ReadOnly) {
            drop(answer);
            let _room = connection.reserve_answer(bytes).await;
            answer = Begun::read(ask().await?).await?;
        } else if let Some(rest) = bytes.checked_sub(STREAM_WINDOW_BYTES as usize) {
            let _ahead = connection.waits(bytes - rest);
            connection.reserve_answer(rest).await;
        }
    }

    let held = connection.waits(answer.framed_bytes.min(held_max));
    Ok(answer.holding(held))
}

/// The answer to a unary call, in pieces as they arrive.
pub(super) async fn in_pieces(
    proxy: &Proxy,
    connection: &Opened,
    method: Method,
    metadata: HeaderMap,
    message: Bytes,
) -> Result<ChunkStream, Status> {
    let ask =
        || send(proxy, method, &metadata, &message).map_ok(|answer| answer.chunks(proxy.settings.answer_bytes_max));
    Ok(with_room(connection, method, passing_bytes_max(proxy), ask).await?.chunks)
}

/// Reads the only message of an answer.
async fn collect(Begun { mut chunks, framed_bytes }: Begun, connection: &Opened) -> Result<Bytes, Status> {
    let mut arrived = Vec::with_capacity(framed_bytes);
    while arrived.len() <= framed_bytes
        && let Some(chunk) = chunks.try_next().await?
    {
        arrived.extend_from_slice(&chunk.bytes);
        if arrived.len() < framed_bytes {
            connection.note_read();
        }
    }
    (arrived.len() == framed_bytes).then(|| Bytes::from(arrived).slice(FRAME_HEAD_BYTES..)).ok_or_else(not_one_message)
}

/// The whole answer to a unary call, as the client gets it.
pub(super) async fn whole(
    proxy: &Proxy,
    connection: &Opened,
    method: Method,
    metadata: HeaderMap,
    message: Bytes,
) -> Result<Bytes, Status> {
    let bytes_max = proxy.settings.answer_bytes_max.min(WHOLE_BYTES_MAX);
    let ask = || send(proxy, method, &metadata, &message).map_ok(|answer| answer.chunks(bytes_max));
    let answer = with_room(connection, method, bytes_max, ask).await?;
    let answer = connection.keep_answer(collect(answer, connection).await?);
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
