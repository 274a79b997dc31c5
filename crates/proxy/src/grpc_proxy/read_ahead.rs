//! Charges a client that does not read for the data that a member streams to it.
//!
//! HTTP/2 lets the member send a window ahead on each stream, into library buffers that the memory budget does not see. So the
//! proxy reads ahead of the client and charges those bytes. Only if there is still more data, it also charges the window.

use super::backlog::{Backlog, Recipient};
use futures::StreamExt;
use futures::stream::poll_fn;
use quorate_net::client::http2::STREAM_WINDOW_BYTES;
use quorate_net::grpc::body::ChunkStream;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Semaphore, mpsc};
use tokio::time::timeout;

/// A client that is reading takes a chunk within this time, however busy the proxy's thread is.
pub(super) const GRACE: Duration = Duration::from_millis(20);

/// How many chunks wait for a client that keeps up.
const CHUNKS_AHEAD: usize = 4;
/// The budget ignores small chunks, so each chunk takes at least this much of the read-ahead capacity.
const CHUNK_COST_MIN: usize = 16 << 10;
/// A member holds each message of a stream whole. The client must exhaust its budget here before the proxy does at the member.
const STALLED_BYTES: usize = 4 * STREAM_WINDOW_BYTES as usize;

/// Waits for the client to read. After [`GRACE`], the client is charged for the stalled stream from the member.
async fn charge_if_stalled<T>(recipient: &Recipient, backlog: &Backlog, taking: impl Future<Output = T>) -> T {
    let mut taking = pin!(taking);
    if let Ok(taken) = timeout(GRACE, &mut taking).await {
        return taken;
    }
    let _held = (recipient.connection.charge_response(STALLED_BYTES), backlog.enter(recipient));
    taking.await
}

/// Returns the same chunks, and charges them to the client while it is behind.
pub(super) fn read_ahead(mut chunks: ChunkStream, recipient: Recipient, backlog: Backlog) -> ChunkStream {
    let capacity = Arc::new(Semaphore::new(STREAM_WINDOW_BYTES as usize));
    // The semaphore bounds the channel.
    let (sender, mut receiver) = mpsc::unbounded_channel();
    let reading = async move {
        while let Some(chunk) = chunks.next().await {
            let bytes = chunk.as_ref().map_or(0, |chunk| chunk.bytes.len());
            let (charge, is_last) = (recipient.connection.charge_response(bytes), chunk.is_err());
            let cost = bytes.clamp(CHUNK_COST_MIN, STREAM_WINDOW_BYTES as usize) as u32;
            let permit = charge_if_stalled(&recipient, &backlog, capacity.clone().acquire_many_owned(cost)).await;
            if sender.send((chunk, charge, permit)).is_err() || is_last {
                return;
            }
        }
    };

    let task = scopeguard::guard(tokio::spawn(reading), |task| task.abort());
    Box::pin(poll_fn(move |cx| {
        let _ = &task;
        receiver.poll_recv(cx).map(|taken| taken.map(|(chunk, ..)| chunk))
    }))
}

/// Returns the same chunks. If the client falls behind and `reserve` finds memory for them, all the remaining ones are read at once.
pub(super) fn buffer_if_behind<Permit: Send>(
    mut chunks: ChunkStream,
    mut reserve: impl FnMut() -> Option<Permit> + Send + 'static,
) -> ChunkStream {
    let (sender, mut receiver) = mpsc::channel(CHUNKS_AHEAD);
    let reading = async move {
        let _permit = loop {
            let room = match timeout(GRACE, sender.reserve()).await {
                Ok(room) => room,
                Err(_) => match reserve() {
                    Some(permit) => break permit,
                    None => sender.reserve().await,
                },
            };
            let (Ok(room), Some(chunk)) = (room, chunks.next().await) else { return };
            room.send(chunk);
        };

        for chunk in chunks.collect::<Vec<_>>().await {
            // The task is aborted if the client leaves.
            let _ = sender.send(chunk).await;
        }
    };

    let task = scopeguard::guard(tokio::spawn(reading), |task| task.abort());
    Box::pin(poll_fn(move |cx| {
        let _ = &task;
        receiver.poll_recv(cx)
    }))
}
