//! One request to the cluster, for a client or for the proxy itself.

use super::Proxy;
use super::backlog::Recipient;
use super::read_ahead::buffer_if_behind;
use bytes::Bytes;
use futures::{StreamExt, TryFutureExt, TryStreamExt, stream};
use http::HeaderMap;
use quorate_net::client::balancer::Resend;
use quorate_net::client::http2::{STREAM_WINDOW_BYTES, message_body};
use quorate_net::grpc::body::{Chunk, ChunkStream};
use quorate_net::grpc::request::{FRAME_HEAD_BYTES, announced, framed_bytes};
use quorate_net::grpc::response::{CallResponse, Messages};
use quorate_net::grpc::status::{Code, Status};
use quorate_net::memory::{ConnectionHandle, MemoryPermit};
use quorate_net::scheduler;
use quorate_proto::Message;
use quorate_proto::etcdserverpb::CompactionResponse;
use quorate_proto::method::{Method, Property};
use std::sync::atomic::Ordering::Relaxed;

/// The largest response that is buffered. Rewriting it takes two more copies.
const BUFFERED_BYTES_MAX: usize = 256 << 20;

/// Returns the maximum charge for a streamed response: its window, and what the member holds meanwhile, which is another window
/// and the value that it is sending. The member may hold more, and then the [backlog](super::backlog) protects it.
fn streamed_charge_max(proxy: &Proxy) -> usize {
    proxy.settings.request_bytes_max.saturating_add(2 * STREAM_WINDOW_BYTES as usize)
}

/// Adds the prefix of `--namespace`, if there is one, to the keys of a request.
pub(super) fn apply_namespace(proxy: &Proxy, method: Method, message: Bytes) -> Result<Bytes, Status> {
    match &proxy.settings.namespace {
        Some(namespace) => namespace.prefix_request(method, message),
        None => Ok(message),
    }
}

/// Returns the revision of any response. The header has the same field number in all response types.
pub(super) fn revision_of(response: &Bytes) -> i64 {
    let header = CompactionResponse::decode(response.clone()).ok().and_then(|response| response.header);
    header.map_or(0, |header| header.revision)
}

/// Sends one message. Only a read-only call is retried at another endpoint.
pub(super) async fn send(
    proxy: &Proxy,
    method: Method,
    metadata: &HeaderMap,
    message: &Bytes,
) -> Result<CallResponse, Status> {
    let message = framed_bytes(message);
    let resend = if method.has(Property::ReadOnly) { Resend::Harmless } else { Resend::IfUnprocessed };
    proxy.balancer.send(method, metadata, message_body(message.clone()), resend(message)).await
}

/// Returns the messages of a response that the proxy must buffer. They are charged to `connection`.
pub(super) fn messages(proxy: &Proxy, connection: &ConnectionHandle, response: CallResponse) -> Messages {
    let mut messages = response.messages(proxy.settings.response_bytes_max.min(BUFFERED_BYTES_MAX));
    messages.count_for(connection.clone());
    messages
}

/// A unary response whose length is known, but whose body may not have arrived yet.
struct SizedResponse {
    chunks: ChunkStream,
    framed_bytes: usize,
}

fn not_one_message() -> Status {
    Status::new(Code::Internal, "the server's answer is not one message")
}

impl SizedResponse {
    async fn read(mut chunks: ChunkStream) -> Result<Self, Status> {
        let mut first = chunks.try_next().await?.ok_or_else(not_one_message)?;
        while first.bytes.len() < FRAME_HEAD_BYTES {
            let next = chunks.try_next().await?.ok_or_else(not_one_message)?;
            first = Chunk { bytes: [first.bytes, next.bytes].concat().into(), messages: next.messages };
        }

        let framed_bytes = FRAME_HEAD_BYTES + announced(&first.bytes).ok_or_else(not_one_message)?;
        Ok(Self { chunks: stream::iter([Ok(first)]).chain(chunks).boxed(), framed_bytes })
    }
}

/// Keeps `held` until the chunks are dropped.
fn holding(chunks: ChunkStream, held: impl Send + 'static) -> ChunkStream {
    Box::pin(chunks.inspect(move |_| {
        let _ = &held;
    }))
}

/// Makes a unary call with `call`, and waits until the response fits the client's budget. The proxy holds at most `held_max`
/// bytes of the response, which the permit counts.
async fn call_within_budget<Call: Future<Output = Result<ChunkStream, Status>>>(
    connection: &ConnectionHandle,
    method: Method,
    held_max: usize,
    call: impl Fn() -> Call,
) -> Result<(SizedResponse, Option<MemoryPermit>), Status> {
    let mut response = match SizedResponse::read(call().await?).await {
        // The connection was lost after the headers, and the client has received nothing yet.
        Err(status) if status.code == Code::Unavailable && method.has(Property::ReadOnly) => {
            SizedResponse::read(call().await?).await?
        }
        response => response?,
    };
    let bytes = response.framed_bytes.min(held_max);

    // The member sends a window ahead. So a read is cancelled while it waits, and is then repeated. A write cannot be repeated.
    if bytes as u64 > scheduler::LARGE_BYTES && !connection.can_buffer_response(bytes) {
        if method.has(Property::ReadOnly) {
            drop(response);
            let _reservation = connection.reserve_response(bytes).await;
            response = SizedResponse::read(call().await?).await?;
        } else if let Some(rest) = bytes.checked_sub(STREAM_WINDOW_BYTES as usize) {
            let _ahead = connection.charge_response(bytes - rest);
            connection.reserve_response(rest).await;
        }
    }

    let permit = connection.charge_response(response.framed_bytes.min(held_max));
    Ok((response, permit))
}

/// Returns the chunks of a unary response. If the member may have to hold a part of it, further calls avoid its connection.
fn paced_if_large(proxy: &Proxy, response: CallResponse) -> ChunkStream {
    let (pacing, charge_max, mut mark) = (response.pacing.clone(), streamed_charge_max(proxy), None);
    Box::pin(response.chunks(proxy.settings.response_bytes_max).inspect_ok(move |first| {
        let is_large = || announced(&first.bytes).is_none_or(|bytes| FRAME_HEAD_BYTES + bytes > charge_max);
        mark.get_or_insert_with(|| pacing.upgrade().filter(|_| is_large()));
    }))
}

/// Makes a unary call, and returns the chunks of the response as they arrive.
pub(super) async fn call_streamed(
    proxy: &Proxy,
    connection: &ConnectionHandle,
    method: Method,
    metadata: HeaderMap,
    message: Bytes,
) -> Result<ChunkStream, Status> {
    let charge_max = streamed_charge_max(proxy);
    let call = || send(proxy, method, &metadata, &message).map_ok(|response| paced_if_large(proxy, response));
    let (mut response, permit) = call_within_budget(connection, method, charge_max, call).await?;

    if response.framed_bytes > charge_max {
        // HAProxy holds up all responses on a connection behind one that is not read. So the proxy takes the rest if it has room.
        let (recipient, client) = (Recipient::new(connection), connection.clone());
        let (rest, is_modest) =
            (response.framed_bytes - charge_max, response.framed_bytes <= proxy.settings.budget.bytes / 8);
        let reserve = move || (is_modest && client.can_buffer_response(rest)).then(|| client.charge_response(rest));
        let chunks = holding(response.chunks, proxy.backlog.enter(&recipient));
        response.chunks = recipient.timed(buffer_if_behind(chunks, reserve));
    } else if response.framed_bytes > STREAM_WINDOW_BYTES as usize {
        // The client is charged for all of the response, so the member need not hold the part beyond the window.
        response.chunks = buffer_if_behind(response.chunks, || Some(()));
    }
    Ok(holding(response.chunks, permit))
}

/// Reads the only message of a response.
async fn collect(
    SizedResponse { mut chunks, framed_bytes }: SizedResponse,
    connection: &ConnectionHandle,
) -> Result<Bytes, Status> {
    let mut buffer = Vec::with_capacity(framed_bytes);
    while buffer.len() <= framed_bytes
        && let Some(chunk) = chunks.try_next().await?
    {
        buffer.extend_from_slice(&chunk.bytes);
        if buffer.len() < framed_bytes {
            connection.record_read();
        }
    }
    (buffer.len() == framed_bytes).then(|| Bytes::from(buffer).slice(FRAME_HEAD_BYTES..)).ok_or_else(not_one_message)
}

/// Makes a unary call, and returns the whole response without the namespace prefix.
pub(super) async fn call_buffered(
    proxy: &Proxy,
    connection: &ConnectionHandle,
    method: Method,
    metadata: HeaderMap,
    message: Bytes,
) -> Result<Bytes, Status> {
    let bytes_max = proxy.settings.response_bytes_max.min(BUFFERED_BYTES_MAX);
    let call = || send(proxy, method, &metadata, &message).map_ok(|response| response.chunks(bytes_max));
    let (response, permit) = call_within_budget(connection, method, bytes_max, call).await?;
    let response = collect(response, connection).await?;
    drop(permit);
    let response = connection.track_response(response);
    scheduler::acquire_slot(connection).await;
    scheduler::record_work(response.len() as u64);

    if let Some(newest) = &proxy.newest_revision {
        newest.fetch_max(revision_of(&response), Relaxed);
    }
    match &proxy.settings.namespace {
        Some(namespace) => namespace.strip_response(method, response),
        None => Ok(response),
    }
}
