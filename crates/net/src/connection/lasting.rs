//! Writes a long-lived HTTP/1 response, such as a watch, in chunked encoding.
//!
//! Invariant: no write buffer is held while the response waits for its next chunk.

use super::Rewound;
use super::head::{begin_head, put_date};
use crate::grpc::body::ReplyBody;
use crate::load::{MemoryPermit, Opened};
use bytes::{Bytes, BytesMut};
use http::Response;
use http_body::Body;
use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt, ReadBuf};

/// Bytes that wait for the client before more are made, beside one piece.
const WAITING_BYTES_MAX: usize = 64 << 10;
/// Bytes of the next requests that are read ahead: beyond it nobody looks whether the client is still there.
const AHEAD_BYTES_MAX: usize = 8 << 10;
/// Read at once, bytes.
const LOOK_BYTES: usize = 512;

/// A long-lived response and its connection.
pub(super) struct Lasting<S> {
    stream: Rewound<S>,
    /// What the client said beyond its request.
    ahead: BytesMut,
    body: ReplyBody,
    closes: bool,
    /// To be written.
    waiting: BytesMut,
    connection: Opened,
    /// Counts what waits.
    held: Option<MemoryPermit>,
    /// Whether the end is among what was written or waits.
    is_whole: bool,
    /// Whether nothing more comes, and no end either.
    is_broken_off: bool,
}

/// The state of the connection after the response.
pub(super) enum Ended<S> {
    /// The next request may come.
    KeepsAlive(Rewound<S>),
    /// The connection is closed or must be dropped.
    Closed,
}

impl<S: AsyncRead + AsyncWrite + Unpin> Lasting<S> {
    /// Prepares the response. `ahead` holds the bytes that were read after the request. `closes` says whether the
    /// client asked to close the connection afterwards.
    pub(super) fn new(
        stream: Rewound<S>,
        ahead: Bytes,
        response: Response<ReplyBody>,
        connection: &Opened,
        closes: bool,
    ) -> Self {
        let (parts, body) = response.into_parts();
        let mut head = begin_head(&parts);
        if closes {
            head.extend_from_slice(b"Connection: close\r\n");
        }
        head.extend_from_slice(b"Transfer-Encoding: chunked\r\n");
        put_date(&mut head);
        head.extend_from_slice(b"\r\n");
        // Copies: what hyper read into, and 512 bytes for a head, would stay.
        let (ahead, waiting) = (BytesMut::from(&ahead[..]), BytesMut::from(&head[..]));
        let connection = connection.clone();
        Self { stream, ahead, body, closes, waiting, connection, held: None, is_whole: false, is_broken_off: false }
    }

    /// Sends the response until it ends or fails, or until the client disconnects.
    pub(super) async fn send(mut self) -> io::Result<Ended<S>> {
        if poll_fn(|cx| self.poll_send(cx)).await? == Client::Gone {
            return Ok(Ended::Closed);
        }
        assert!(self.is_whole && self.waiting.is_empty(), "the next response begins after the last chunk");

        if self.closes {
            self.stream.shutdown().await?;
            return Ok(Ended::Closed);
        }
        let first = [&self.ahead[..], &self.stream.first].concat().into();
        Ok(Ended::KeepsAlive(Rewound { first, ..self.stream }))
    }

    fn poll_send(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<Client>> {
        self.take_pieces(cx);
        while !self.waiting.is_empty() {
            let written = ready!(Pin::new(&mut self.stream).poll_write(cx, &self.waiting))?;
            if written == 0 {
                return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
            }
            let _ = self.waiting.split_to(written);
            if self.waiting.is_empty() {
                (self.waiting, self.held) = (BytesMut::new(), None);
                self.take_pieces(cx);
            }
        }
        ready!(Pin::new(&mut self.stream).poll_flush(cx))?;
        if self.is_whole {
            return Poll::Ready(Ok(Client::Present));
        }
        if self.is_broken_off {
            return Poll::Ready(Ok(Client::Gone));
        }
        while self.ahead.len() < AHEAD_BYTES_MAX {
            let mut bytes = [0; LOOK_BYTES];
            let mut read = ReadBuf::new(&mut bytes);
            ready!(Pin::new(&mut self.stream).poll_read(cx, &mut read))?;
            if read.filled().is_empty() {
                return Poll::Ready(Ok(Client::Gone));
            }
            self.ahead.extend_from_slice(read.filled());
        }
        Poll::Pending
    }

    /// Takes the pieces that are there.
    fn take_pieces(&mut self, cx: &mut Context<'_>) {
        while !self.is_whole && !self.is_broken_off && self.waiting.len() < WAITING_BYTES_MAX {
            match Pin::new(&mut self.body).poll_frame(cx) {
                Poll::Pending => return,
                Poll::Ready(Some(Ok(frame))) => {
                    if let Ok(piece) = frame.into_data()
                        && !piece.is_empty()
                    {
                        self.waiting.extend_from_slice(format!("{:x}\r\n", piece.len()).as_bytes());
                        self.waiting.extend_from_slice(&piece);
                        self.waiting.extend_from_slice(b"\r\n");
                        self.held = None;
                        self.held = self.connection.waits(self.waiting.capacity());
                    }
                }
                Poll::Ready(Some(Err(_))) => self.is_broken_off = true,
                Poll::Ready(None) => {
                    self.waiting.extend_from_slice(b"0\r\n\r\n");
                    self.is_whole = true;
                }
            }
        }
    }
}

/// Whether there is still somebody at the other end to whom more can be said.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Client {
    Present,
    Gone,
}
