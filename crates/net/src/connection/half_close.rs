//! Lets an HTTP/1 client that has closed its sending side still receive its response.
//!
//! hyper abandons a response when it reads the end of the stream. That is right if the client is gone, but some clients
//! only half-close after their request. So this module delays the end briefly while a response is due, and for as long
//! as a write is blocked.

use super::partial_head::PartialHead;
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

/// How long a response may still take after its client has closed its sending side.
pub const HALF_CLOSE_GRACE: Duration = Duration::from_millis(500);

/// The slices of a vectored write are copied into one buffer if they have at most this many bytes.
const JOINED_BYTES_MAX: usize = 2_048;

/// The state of the current request, which the service, the stream and the connection's task share.
#[derive(Default)]
pub(super) struct Exchange {
    /// Whether a response is due that a half-closed client should still receive.
    pub(super) is_response_due: AtomicBool,
    /// Whether a write waits for the client to read.
    pub(super) is_write_blocked: AtomicBool,
    /// A response that is sent without hyper, and whether the connection closes after it.
    pub(super) detached: Mutex<Option<(Response<ReplyBody>, bool)>>,
}

/// A stream that delays its end of file while a response is due.
pub(super) struct HalfClose<S> {
    stream: S,
    exchange: Arc<Exchange>,
    head: Arc<PartialHead>,
    /// Whether the client has closed its sending side.
    has_read_eof: bool,
    /// The delay before hyper sees the end of file.
    eof_delay: Option<Pin<Box<Sleep>>>,
}

impl<S> HalfClose<S> {
    pub(super) fn new(stream: S, exchange: Arc<Exchange>, head: Arc<PartialHead>) -> Self {
        Self { stream, exchange, head, has_read_eof: false, eof_delay: None }
    }

    pub(super) fn into_inner(self) -> S {
        self.stream
    }

    /// Records whether a write is blocked, and returns its result.
    fn record_write<T>(&self, cx: &Context<'_>, written: Poll<T>) -> Poll<T> {
        let was_blocked = self.exchange.is_write_blocked.swap(written.is_pending(), Ordering::Relaxed);
        if self.has_read_eof && was_blocked && written.is_ready() {
            // The end of file may be reported now.
            cx.waker().wake_by_ref();
        }
        written
    }

    /// Returns `Ready` when the end of file may be reported to hyper.
    fn poll_eof(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        if let Some(eof_delay) = &mut self.eof_delay {
            ready!(eof_delay.as_mut().poll(cx));
        }
        if self.exchange.is_write_blocked.load(Ordering::Relaxed) { Poll::Pending } else { Poll::Ready(()) }
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for HalfClose<S> {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, out: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        if !self.has_read_eof {
            let before = out.filled().len();
            if Pin::new(&mut self.stream).poll_read(cx, out)?.is_pending() {
                return self.head.poll_refusal(cx).map(Err);
            }
            if out.filled().len() > before || out.remaining() == 0 {
                self.head.receive(&out.filled()[before..]);
                return Poll::Ready(Ok(()));
            }
            self.has_read_eof = true;
            let is_response_due = self.exchange.is_response_due.load(Ordering::Relaxed);
            self.eof_delay = is_response_due.then(|| Box::pin(tokio::time::sleep(HALF_CLOSE_GRACE)));
        }
        self.poll_eof(cx).map(Ok)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for HalfClose<S> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.stream).poll_write(cx, bytes);
        self.record_write(cx, written)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        // Join a head and a small body, because a plain write costs the kernel less than a vectored one.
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
        self.record_write(cx, written)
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
