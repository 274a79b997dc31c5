//! Counts what a member streams to a client that does not read.
//!
//! HTTP/2 lets the member send a window ahead on each stream, into buffers of the library that nobody counts. So the proxy reads
//! ahead of the client and counts that. Only if there is still more, it charges a whole window beside it.

use futures::StreamExt;
use futures::stream::poll_fn;
use quorate_net::client::http2::STREAM_WINDOW_BYTES;
use quorate_net::grpc::body::ChunkStream;
use quorate_net::load::Opened;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Semaphore, mpsc};
use tokio::time::timeout;

/// A client that reads has taken a chunk by then, however busy the proxy's thread is.
pub(super) const GRACE: Duration = Duration::from_millis(20);

/// Chunks of a few bytes are not counted, so each takes this much of the room.
const SHARE_BYTES_MIN: usize = 16 << 10;
/// A member holds a message of a stream whole. The client must run out of room here before the proxy does there.
const STALLED_BYTES: usize = 4 * STREAM_WINDOW_BYTES as usize;

/// Waits for a client to take something, while its stream from the member is not read.
async fn counted<T>(connection: &Opened, taking: impl Future<Output = T>) -> T {
    let mut taking = pin!(taking);
    if let Ok(taken) = timeout(GRACE, &mut taking).await {
        return taken;
    }
    let _held = connection.waits(STALLED_BYTES);
    taking.await
}

/// The same chunks, counted while the client is behind.
pub(super) fn read_ahead(mut chunks: ChunkStream, connection: Opened) -> ChunkStream {
    let room = Arc::new(Semaphore::new(STREAM_WINDOW_BYTES as usize));
    // The room bounds the channel.
    let (sender, mut receiver) = mpsc::unbounded_channel();
    let reading = async move {
        while let Some(chunk) = chunks.next().await {
            let bytes = chunk.as_ref().map_or(0, |chunk| chunk.bytes.len());
            let (held, is_last) = (connection.waits(bytes), chunk.is_err());
            let share = bytes.clamp(SHARE_BYTES_MIN, STREAM_WINDOW_BYTES as usize) as u32;
            let permit = counted(&connection, room.clone().acquire_many_owned(share)).await;
            if sender.send((chunk, held, permit)).is_err() || is_last {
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
