//! Writes a long-lived HTTP/1 response, such as a watch, in chunked encoding.
//!
//! Invariant: no write buffer is held while the response waits for its next chunk.

use super::Rewound;
use super::head::{begin_head, put_date};
use crate::grpc::body::ReplyBody;
use crate::memory::{ConnectionHandle, MemoryPermit};
use bytes::{Bytes, BytesMut};
use http::Response;
use http_body::Body;
use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt, ReadBuf};

/// No further chunk is taken from the body while this many bytes are unsent.
const UNSENT_BYTES_MAX: usize = 64 << 10;
/// Maximum number of bytes of later requests that are read ahead. Beyond this limit, a disconnect is noticed only by a write.
const READ_AHEAD_BYTES_MAX: usize = 8 << 10;
/// The size of the buffer for one read.
const READ_BYTES: usize = 512;

/// A long-lived response and its connection.
pub(super) struct StreamingResponse<S> {
    stream: Rewound<S>,
    /// The bytes that were read after the end of the request.
    read_ahead: BytesMut,
    body: ReplyBody,
    closes: bool,
    unsent: BytesMut,
    connection: ConnectionHandle,
    /// Counts `unsent` against the memory budget.
    permit: Option<MemoryPermit>,
    /// Whether the final chunk has been queued.
    is_complete: bool,
    /// Whether the body has failed, so that no final chunk is sent.
    is_aborted: bool,
}

/// The state of the connection after the response.
pub(super) enum Ended<S> {
    /// The next request may come.
    KeepsAlive(Rewound<S>),
    /// The connection is closed or must be dropped.
    Closed,
}

impl<S: AsyncRead + AsyncWrite + Unpin> StreamingResponse<S> {
    /// Prepares the response. `read_ahead` holds the bytes that were read after the request. `closes` says whether the
    /// client asked to close the connection afterwards.
    pub(super) fn new(
        stream: Rewound<S>,
        read_ahead: Bytes,
        response: Response<ReplyBody>,
        connection: &ConnectionHandle,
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
        // Copy both, because they would otherwise keep hyper's buffer and the head's spare capacity alive.
        let (read_ahead, unsent) = (BytesMut::from(&read_ahead[..]), BytesMut::from(&head[..]));
        let connection = connection.clone();
        Self {
            stream,
            read_ahead,
            body,
            closes,
            unsent,
            connection,
            permit: None,
            is_complete: false,
            is_aborted: false,
        }
    }

    /// Sends the response until it ends or fails, or until the client disconnects.
    pub(super) async fn send(mut self) -> io::Result<Ended<S>> {
        if poll_fn(|cx| self.poll_send(cx)).await? == Client::Gone {
            return Ok(Ended::Closed);
        }
        assert!(self.is_complete && self.unsent.is_empty(), "the next response begins after the last chunk");

        if self.closes {
            self.stream.shutdown().await?;
            return Ok(Ended::Closed);
        }
        let first = [&self.read_ahead[..], &self.stream.first].concat().into();
        Ok(Ended::KeepsAlive(Rewound { first, ..self.stream }))
    }

    fn poll_send(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<Client>> {
        self.buffer_chunks(cx);
        while !self.unsent.is_empty() {
            let written = ready!(Pin::new(&mut self.stream).poll_write(cx, &self.unsent))?;
            if written == 0 {
                return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
            }
            let _ = self.unsent.split_to(written);
            if self.unsent.is_empty() {
                (self.unsent, self.permit) = (BytesMut::new(), None);
                self.buffer_chunks(cx);
            }
        }
        ready!(Pin::new(&mut self.stream).poll_flush(cx))?;
        if self.is_complete {
            return Poll::Ready(Ok(Client::Present));
        }
        if self.is_aborted {
            return Poll::Ready(Ok(Client::Gone));
        }
        while self.read_ahead.len() < READ_AHEAD_BYTES_MAX {
            let mut bytes = [0; READ_BYTES];
            let mut read = ReadBuf::new(&mut bytes);
            ready!(Pin::new(&mut self.stream).poll_read(cx, &mut read))?;
            if read.filled().is_empty() {
                return Poll::Ready(Ok(Client::Gone));
            }
            self.read_ahead.extend_from_slice(read.filled());
        }
        Poll::Pending
    }

    /// Moves the chunks that are ready from the body to `unsent`.
    fn buffer_chunks(&mut self, cx: &mut Context<'_>) {
        while !self.is_complete && !self.is_aborted && self.unsent.len() < UNSENT_BYTES_MAX {
            match Pin::new(&mut self.body).poll_frame(cx) {
                Poll::Pending => return,
                Poll::Ready(Some(Ok(frame))) => {
                    if let Ok(chunk) = frame.into_data()
                        && !chunk.is_empty()
                    {
                        self.unsent.extend_from_slice(format!("{:x}\r\n", chunk.len()).as_bytes());
                        self.unsent.extend_from_slice(&chunk);
                        self.unsent.extend_from_slice(b"\r\n");
                        self.permit = None;
                        self.permit = self.connection.charge_response(self.unsent.capacity());
                    }
                }
                Poll::Ready(Some(Err(_))) => self.is_aborted = true,
                Poll::Ready(None) => {
                    self.unsent.extend_from_slice(b"0\r\n\r\n");
                    self.is_complete = true;
                }
            }
        }
    }
}

/// Whether the connection can carry another response.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Client {
    Present,
    Gone,
}
