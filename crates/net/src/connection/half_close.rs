//! Lets an HTTP/1 client that has closed its sending side still receive its response.
//!
//! hyper abandons a response when it reads the end of the stream. That is right if the client is gone, but some clients
//! only half-close after their request. So this module delays the end briefly while a response is due, and for as long
//! as a write is blocked.

use crate::grpc::body::ReplyBody;
use http::Response;
use parking_lot::Mutex;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::Sleep;

/// How long an answer may still take once its client closed its sending side.
pub const ANSWER_WAIT: Duration = Duration::from_millis(500);

/// Pieces that are joined before they are sent, bytes.
const JOINED_BYTES_MAX: usize = 2_048;

/// The state of the current request, which the service, the stream and the connection's task share.
#[derive(Default)]
pub(super) struct Exchange {
    /// Whether a response is due that a half-closed client should still receive.
    pub(super) is_awaited: AtomicBool,
    /// Whether a write waits for the client to read.
    pub(super) is_write_blocked: AtomicBool,
    /// A response that is sent without hyper, and whether the connection closes after it.
    pub(super) lasting: Mutex<Option<(Response<ReplyBody>, bool)>>,
}

/// A stream that delays its end of file while a response is due.
pub(super) struct HalfClose<S> {
    stream: S,
    exchange: Arc<Exchange>,
    /// Whether the client said that nothing more comes.
    is_over: bool,
    /// What passes before that is told.
    waiting: Option<Pin<Box<Sleep>>>,
}

impl<S> HalfClose<S> {
    pub(super) fn new(stream: S, exchange: Arc<Exchange>) -> Self {
        Self { stream, exchange, is_over: false, waiting: None }
    }

    pub(super) fn into_inner(self) -> S {
        self.stream
    }

    /// Notes whether a write has to wait.
    fn noted<T>(&self, cx: &Context<'_>, written: Poll<T>) -> Poll<T> {
        let was_blocked = self.exchange.is_write_blocked.swap(written.is_pending(), Ordering::Relaxed);
        if self.is_over && was_blocked && written.is_ready() {
            // The end may be due now.
            cx.waker().wake_by_ref();
        }
        written
    }

    /// Ready when the end may be told.
    fn poll_end(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        if let Some(waiting) = &mut self.waiting {
            ready!(waiting.as_mut().poll(cx));
        }
        if self.exchange.is_write_blocked.load(Ordering::Relaxed) { Poll::Pending } else { Poll::Ready(()) }
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for HalfClose<S> {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, out: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        if !self.is_over {
            let before = out.filled().len();
            ready!(Pin::new(&mut self.stream).poll_read(cx, out))?;
            if out.filled().len() > before || out.remaining() == 0 {
                return Poll::Ready(Ok(()));
            }
            self.is_over = true;
            let is_awaited = self.exchange.is_awaited.load(Ordering::Relaxed);
            self.waiting = is_awaited.then(|| Box::pin(tokio::time::sleep(ANSWER_WAIT)));
        }
        self.poll_end(cx).map(Ok)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for HalfClose<S> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.stream).poll_write(cx, bytes);
        self.noted(cx, written)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        // Of a head and a small body one piece: to send one costs the kernel less than to gather two.
        let bytes: usize = slices.iter().map(|slice| slice.len()).sum();
        let written = if slices.len() > 1 && bytes <= JOINED_BYTES_MAX {
            let (mut joined, mut end) = ([0; JOINED_BYTES_MAX], 0);
            for slice in slices {
                joined[end..end + slice.len()].copy_from_slice(slice);
                end += slice.len();
            }
            Pin::new(&mut self.stream).poll_write(cx, &joined[..end])
        } else {
            Pin::new(&mut self.stream).poll_write_vectored(cx, slices)
        };
        self.noted(cx, written)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}
