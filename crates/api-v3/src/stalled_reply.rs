//! Aborts streamed replies that a stalled client does not read.
//!
//! The records of a large reply are read while it is sent, so the reply keeps their segment files open. Compaction may
//! replace and delete these files in the meantime, but their disk space stays in use until the reply is dropped. So a
//! watchdog task drops a reply that makes no progress while it keeps deleted files open. Any other reply may wait
//! forever.

use futures::Stream;
use parking_lot::Mutex;
use quorate_api_core::every;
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
struct Untaken {
    /// The rest of the reply, or `None` after the watchdog has dropped it.
    answer: Mutex<Option<ChunkStream>>,
    /// Number of pieces that the connection has taken.
    taken: AtomicU64,
}

/// A reply with a watchdog. Dropping the reply stops the watchdog.
struct Guarded {
    untaken: Arc<Untaken>,
    /// Whether the stream has ended or failed.
    is_over: bool,
    watchdog: AbortHandle,
}

impl Drop for Guarded {
    fn drop(&mut self) {
        self.watchdog.abort();
    }
}

/// Wraps a reply so that it is aborted if the client reads nothing for [`STALL_MAX`] and `is_costly` returns true.
pub(super) fn guarded(answer: ChunkStream, is_costly: impl Fn() -> bool + Send + 'static) -> ChunkStream {
    guarded_for(answer, is_costly, STALL_MAX)
}

fn guarded_for(answer: ChunkStream, is_costly: impl Fn() -> bool + Send + 'static, stall_max: Duration) -> ChunkStream {
    let untaken = Arc::new(Untaken { answer: Mutex::new(Some(answer)), taken: AtomicU64::new(0) });
    let watchdog = tokio::spawn(abort_if_stalled(Arc::downgrade(&untaken), is_costly, stall_max)).abort_handle();
    Box::pin(Guarded { untaken, is_over: false, watchdog })
}

/// Runs the watchdog: checks the reply's progress every `stall_max`, and drops the reply if it is stalled and costly.
async fn abort_if_stalled(untaken: Weak<Untaken>, is_costly: impl Fn() -> bool + Send + 'static, stall_max: Duration) {
    let mut checks = every(stall_max);
    let mut taken_before = 0;
    loop {
        checks.tick().await;
        let Some(untaken) = untaken.upgrade() else { return };

        let taken = untaken.taken.load(Relaxed);
        if taken == taken_before && is_costly() {
            *untaken.answer.lock() = None;
            tracing::warn!(
                "a client takes nothing of a large answer, which keeps files that the store has replaced: given up"
            );
            return;
        }
        taken_before = taken;
    }
}

impl Stream for Guarded {
    type Item = Result<Chunk, Status>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        if self.is_over {
            return Poll::Ready(None);
        }

        let polled = match &mut *self.untaken.answer.lock() {
            Some(answer) => answer.as_mut().poll_next(context),
            None => {
                let text = format!("quorate: the answer was given up: nothing of it was taken for {STALL_MAX:?}");
                Poll::Ready(Some(Err(Status::new(Code::Aborted, text))))
            }
        };

        if let Poll::Ready(item) = &polled {
            self.untaken.taken.fetch_add(1, Relaxed);
            self.is_over = !matches!(item, Some(Ok(_)));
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

    /// Returns a reply of three pieces, and a weak reference that is alive as long as the reply keeps its files.
    fn pieces() -> (ChunkStream, Weak<()>) {
        let files = Arc::new(());
        let kept = Arc::downgrade(&files);
        let piece = move |number| {
            let _ = &files;
            Ok(Chunk { bytes: Bytes::from(vec![number]), messages: 0 })
        };
        (futures::stream::iter(0..3).map(piece).boxed(), kept)
    }

    async fn until(is_so: impl Fn() -> bool) {
        let deadline = Instant::now() + Duration::from_secs(30);
        while !is_so() {
            assert!(Instant::now() < deadline, "this never came");
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    }

    #[tokio::test]
    async fn an_unread_answer_is_aborted_once_it_costs_something() {
        let (answer, kept) = pieces();
        let is_costly = Arc::new(AtomicBool::new(false));
        let stall_max = Duration::from_millis(2);
        let asked = is_costly.clone();
        let checks = Arc::new(AtomicU64::new(0));
        let counted = checks.clone();
        let mut answer = guarded_for(
            answer,
            move || {
                counted.fetch_add(1, Relaxed);
                asked.load(Relaxed)
            },
            stall_max,
        );

        assert!(matches!(answer.next().await, Some(Ok(_))));
        until(|| checks.load(Relaxed) >= 3).await;
        assert!(matches!(answer.next().await, Some(Ok(_))), "it cost nothing, and waited");

        is_costly.store(true, Relaxed);
        until(|| kept.strong_count() == 0).await;
        assert!(matches!(answer.next().await, Some(Err(Status { code: Code::Aborted, .. }))));
        assert!(answer.next().await.is_none());
    }

    #[tokio::test]
    async fn an_answer_that_is_taken_is_the_same() {
        let taken: Vec<_> = guarded(pieces().0, || true).map(|piece| piece.expect("a piece").bytes[0]).collect().await;
        assert_eq!(taken, [0, 1, 2]);
    }
}
