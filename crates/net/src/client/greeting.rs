//! Detects the greeting of an HTTP/2 server, which RFC 9113 calls its connection preface, and counts the bytes
//! that follow it.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::task::{Context, Poll};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::oneshot;

use super::dial::DialError;
use crate::tls::handshake_text;

/// Reports whether the server has sent its greeting.
type Greeting = oneshot::Sender<Result<(), DialError>>;

/// The bytes of the first frame that are examined: its length and its kind.
const HEAD_BYTES_MAX: usize = 4;
/// The kind of frame that an HTTP/2 server begins with.
const SETTINGS: u8 = 4;

/// A stream that reports whether the server's HTTP/2 greeting came first, or else the end of the stream, a TLS alert or
/// an HTTP/1 response.
pub(super) struct Greeted<S> {
    stream: S,
    greeting: Option<Greeting>,
    /// The bytes of the first frame that have arrived so far.
    head: Vec<u8>,
    received_bytes: Arc<AtomicU64>,
}

impl<S> Greeted<S> {
    /// Wraps a stream. The receiver fires when the server has sent data. Only that proves that the server speaks
    /// HTTP/2, and has accepted this client's certificate.
    pub(super) fn new(stream: S, received_bytes: Arc<AtomicU64>) -> (Self, oneshot::Receiver<Result<(), DialError>>) {
        let (greeting, greeted) = oneshot::channel();
        (Self { stream, greeting: Some(greeting), head: Vec::new(), received_bytes }, greeted)
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Greeted<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        let polled = Pin::new(&mut self.stream).poll_read(context, buffer);
        self.received_bytes.fetch_add((buffer.filled().len() - before) as u64, Relaxed);

        if let Poll::Ready(result) = &polled
            && self.greeting.is_some()
        {
            let failed = |reason: &str| Some(Err(DialError::Preface(reason.to_owned())));
            let received = &buffer.filled()[before..];
            let missing = HEAD_BYTES_MAX - self.head.len();
            self.head.extend(received.iter().take(missing));
            let verdict = match result {
                Err(error) => failed(&handshake_text(error)),
                Ok(()) if received.is_empty() => failed("EOF"),
                Ok(()) => verdict(&self.head),
            };
            if let Some((verdict, greeting)) = verdict.and_then(|verdict| Some((verdict, self.greeting.take()?))) {
                // The caller that waited for the result may have timed out.
                let _ = greeting.send(verdict);
            }
        }
        polled
    }
}

/// Judges the first bytes of a server. Returns `None` if more are needed.
fn verdict(head: &[u8]) -> Option<Result<(), DialError>> {
    let [.., kind] = *head.first_chunk::<HEAD_BYTES_MAX>()?;
    Some(if kind == SETTINGS { Ok(()) } else { Err(DialError::Preface("http2: frame too large".to_owned())) })
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Greeted<S> {
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(context, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    /// A TLS port answers a client without TLS with an alert. If any first bytes counted as a greeting, the client
    /// would reconnect without a pause and name the wrong error.
    #[tokio::test]
    async fn only_an_http2_server_has_greeted() {
        let preface = |reason: &str| Err(DialError::Preface(reason.to_owned()));
        for (pieces, expected) in [
            (vec![], preface("EOF")),
            (vec![&b"\0\0"[..], b"\x12\x04\0"], Ok(())),
            (vec![b"\x15\x03\x01\0\x02\x02\x46"], preface("http2: frame too large")),
            (vec![b"HTTP/1.1 400 Bad Request"], preface("http2: frame too large")),
        ] {
            let (near, mut far) = tokio::io::duplex(64);
            let (mut stream, greeted) = Greeted::new(near, Arc::default());
            for piece in &pieces {
                far.write_all(piece).await.expect("room");
                assert!(stream.read(&mut [0; 64]).await.expect("bytes") > 0);
            }
            if pieces.is_empty() {
                drop(far);
                assert_eq!(stream.read(&mut [0; 64]).await.expect("an end"), 0);
            }
            assert_eq!(greeted.await, Ok(expected));
        }
    }
}
