//! Aborts streamed replies that a stalled client does not read.
//!
//! The records of a large reply are read while it is sent, so the reply keeps their segment files open. Compaction may
//! replace and delete these files in the meantime, but their disk space stays in use until the reply is dropped. So a
//! watchdog task drops a reply that makes no progress while it keeps deleted files open. Any other reply may wait
//! forever.

use futures::Stream;
use parking_lot::Mutex;
use quorate_api_core::periodic_timer;
use quorate_net::grpc::body::{Chunk, ChunkStream};
use quorate_net::grpc::status::{Code, Status};
use std::pin::Pin;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Weak};
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::task::AbortHandle;

/// Interval of the watchdog. A reply that keeps deleted files open is aborted if the client reads nothing for a whole
/// interval.
const STALL_MAX: Duration = Duration::from_secs(30);

/// The state that a reply shares with its watchdog.
struct Shared {
    /// The rest of the reply, or `None` after the watchdog has dropped it.
    stream: Mutex<Option<ChunkStream>>,
    /// Number of chunks that the connection has taken.
    taken: AtomicU64,
}

/// A reply with a watchdog. Dropping the reply stops the watchdog.
struct WatchedReply {
    shared: Arc<Shared>,
    /// Whether the stream has ended or failed.
    has_ended: bool,
    watchdog: AbortHandle,
}

impl Drop for WatchedReply {
    fn drop(&mut self) {
        self.watchdog.abort();
    }
}

/// Wraps a reply so that it is aborted if the client reads nothing for [`STALL_MAX`] and `pins_deleted_files` returns true.
pub(super) fn with_watchdog(
    stream: ChunkStream,
    pins_deleted_files: impl Fn() -> bool + Send + 'static,
) -> ChunkStream {
    with_watchdog_interval(stream, pins_deleted_files, STALL_MAX)
}

fn with_watchdog_interval(
    stream: ChunkStream,
    pins_deleted_files: impl Fn() -> bool + Send + 'static,
    stall_max: Duration,
) -> ChunkStream {
    let shared = Arc::new(Shared { stream: Mutex::new(Some(stream)), taken: AtomicU64::new(0) });
    let watchdog =
        tokio::spawn(abort_if_stalled(Arc::downgrade(&shared), pins_deleted_files, stall_max)).abort_handle();
    Box::pin(WatchedReply { shared, has_ended: false, watchdog })
}

/// Runs the watchdog: checks the reply's progress every `stall_max`, and drops the reply if it is stalled and pins deleted files.
async fn abort_if_stalled(
    shared: Weak<Shared>,
    pins_deleted_files: impl Fn() -> bool + Send + 'static,
    stall_max: Duration,
) {
    let mut checks = periodic_timer(stall_max);
    let mut taken_before = 0;
    loop {
        checks.tick().await;
        let Some(shared) = shared.upgrade() else { return };

        let taken = shared.taken.load(Relaxed);
        if taken == taken_before && pins_deleted_files() {
            *shared.stream.lock() = None;
            tracing::warn!(
                "cancelled a large response, because its client has stopped reading and it keeps old data files open"
            );
            return;
        }
        taken_before = taken;
    }
}

impl Stream for WatchedReply {
    type Item = Result<Chunk, Status>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        if self.has_ended {
            return Poll::Ready(None);
        }

        let polled = match &mut *self.shared.stream.lock() {
            Some(stream) => stream.as_mut().poll_next(context),
            None => {
                let text = format!("quorate: the answer was given up: nothing of it was taken for {STALL_MAX:?}");
                Poll::Ready(Some(Err(Status::new(Code::Aborted, text))))
            }
        };

        if let Poll::Ready(item) = &polled {
            self.shared.taken.fetch_add(1, Relaxed);
            self.has_ended = !matches!(item, Some(Ok(_)));
        }
        polled
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes;
    use futures::StreamExt;
    use std::sync::atomic::AtomicBool;
    use std::time::Instant;

    /// Returns a reply of three chunks, and a weak reference that is alive as long as the reply keeps its files.
    fn chunks() -> (ChunkStream, Weak<()>) {
        let files = Arc::new(());
        let kept = Arc::downgrade(&files);
        let chunk = move |number| {
            let _ = &files;
            Ok(Chunk { bytes: Bytes::from(vec![number]), messages: 0 })
        };
        (futures::stream::iter(0..3).map(chunk).boxed(), kept)
    }

    async fn until(condition: impl Fn() -> bool) {
        let deadline = Instant::now() + Duration::from_secs(30);
        while !condition() {
            assert!(Instant::now() < deadline, "this never came");
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    }

    #[tokio::test]
    async fn an_unread_reply_is_aborted_once_it_pins_deleted_files() {
        let (stream, kept) = chunks();
        let pins_deleted_files = Arc::new(AtomicBool::new(false));
        let stall_max = Duration::from_millis(2);
        let flag = pins_deleted_files.clone();
        let checks = Arc::new(AtomicU64::new(0));
        let counted = checks.clone();
        let mut stream = with_watchdog_interval(
            stream,
            move || {
                counted.fetch_add(1, Relaxed);
                flag.load(Relaxed)
            },
            stall_max,
        );

        assert!(matches!(stream.next().await, Some(Ok(_))));
        until(|| checks.load(Relaxed) >= 3).await;
        assert!(matches!(stream.next().await, Some(Ok(_))), "it cost nothing, and waited");

        pins_deleted_files.store(true, Relaxed);
        until(|| kept.strong_count() == 0).await;
        assert!(matches!(stream.next().await, Some(Err(Status { code: Code::Aborted, .. }))));
        assert!(stream.next().await.is_none());
    }

    #[tokio::test]
    async fn a_reply_that_is_read_passes_unchanged() {
        let taken: Vec<_> =
            with_watchdog(chunks().0, || true).map(|chunk| chunk.expect("a piece").bytes[0]).collect().await;
        assert_eq!(taken, [0, 1, 2]);
    }
}
