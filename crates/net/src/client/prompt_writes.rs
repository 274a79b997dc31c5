//! Lets a connection write while it receives without a pause.
//!
//! The HTTP/2 library reads until the socket returns `Pending`, and writes after that. But tokio also returns `Pending` when
//! a task has used up its cooperative budget, and then it refuses the write too. New calls, resets and pings would wait until
//! the server has nothing more to send.

use std::future::poll_fn;
use std::io::{IoSlice, Result};
use std::pin::{Pin, pin};
use std::task::{Context, Poll};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::task::coop::unconstrained;

/// A stream whose writes are exempt from tokio's cooperative budget.
pub(super) struct PromptWrites<S>(pub(super) S);

fn poll_unconstrained<T>(cx: &mut Context<'_>, poll: impl FnMut(&mut Context<'_>) -> Poll<T>) -> Poll<T> {
    pin!(unconstrained(poll_fn(poll))).poll(cx)
}

impl<S: AsyncRead + Unpin> AsyncRead for PromptWrites<S> {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<Result<()>> {
        Pin::new(&mut self.0).poll_read(cx, buffer)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for PromptWrites<S> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<Result<usize>> {
        poll_unconstrained(cx, |cx| Pin::new(&mut self.0).poll_write(cx, bytes))
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<Result<usize>> {
        poll_unconstrained(cx, |cx| Pin::new(&mut self.0).poll_write_vectored(cx, slices))
    }

    fn is_write_vectored(&self) -> bool {
        self.0.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Result<()>> {
        poll_unconstrained(cx, |cx| Pin::new(&mut self.0).poll_flush(cx))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Result<()>> {
        Pin::new(&mut self.0).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    #[tokio::test]
    async fn a_task_that_has_read_its_share_can_still_write() {
        let (near, mut far) = tokio::io::duplex(10_000);
        far.write_all(&[0; 10_000]).await.unwrap();
        let mut near = PromptWrites(near);

        while near.read_u8().now_or_never().is_some() {}
        assert!(near.0.write_u8(1).now_or_never().is_none(), "the share is used up");
        assert!(near.write_u8(1).now_or_never().is_some());
    }
}
