//! Limits the time and the memory of an HTTP/1 request whose headers are incomplete.
//!
//! hyper's own timeout for headers would also close idle connections, which etcd keeps. So the deadline begins with the first byte
//! that arrives while no request is being served.

use super::HEAD_BYTES_MAX;
use crate::grpc::body::ReplyBody;
use crate::grpc::partial_request::PartialRequest;
use crate::memory::{ConnectionHandle, CountedBody};
use bytes::Bytes;
use http_body::{Body, Frame, SizeHint};
use parking_lot::Mutex;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

/// The headers that a connection is receiving.
pub(super) struct PartialHead {
    connection: ConnectionHandle,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// The requests whose responses have not ended.
    serving: usize,
    bytes: usize,
    arriving: Option<PartialRequest>,
}

/// Marks a request as being served, so that its body is not taken for the next headers.
pub(super) struct Serving(Arc<PartialHead>);

impl Drop for Serving {
    fn drop(&mut self) {
        self.0.state.lock().serving -= 1;
    }
}

impl Serving {
    pub(super) fn attach(self, body: CountedBody<ReplyBody>) -> ServedBody {
        ServedBody { body, _serving: self }
    }
}

/// The body of a response. Its request is being served until it is dropped.
pub(super) struct ServedBody {
    body: CountedBody<ReplyBody>,
    _serving: Serving,
}

impl Body for ServedBody {
    type Data = Bytes;
    type Error = <ReplyBody as Body>::Error;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Self::Error>>> {
        Pin::new(&mut self.body).poll_frame(cx)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

impl PartialHead {
    pub(super) fn new(connection: ConnectionHandle) -> Arc<Self> {
        Arc::new(Self { connection, state: Mutex::default() })
    }

    /// Notes that the headers are complete.
    pub(super) fn complete(self: &Arc<Self>) -> Serving {
        let mut state = self.state.lock();
        *state = State { serving: state.serving + 1, ..State::default() };
        Serving(self.clone())
    }

    /// Notes bytes from the client. Some clients send an extra line break after a body, which begins no request.
    pub(super) fn receive(&self, bytes: &[u8]) {
        let mut state = self.state.lock();
        if state.serving == 0 && (state.bytes > 0 || bytes != b"\r\n") {
            state.bytes = HEAD_BYTES_MAX.min(state.bytes + bytes.len());
        }
    }

    /// Returns the error with which the connection ends, if it may not wait for more bytes.
    pub(super) fn poll_refusal(&self, cx: &mut Context<'_>) -> Poll<io::Error> {
        let State { bytes, arriving, .. } = &mut *self.state.lock();
        if *bytes == 0 {
            return Poll::Pending;
        }
        if !PartialRequest::reserve_text(arriving, &self.connection, *bytes) {
            return Poll::Ready(io::Error::other("the memory budget has no room for incomplete headers"));
        }
        ready!(PartialRequest::poll_late(arriving, cx));
        Poll::Ready(io::Error::new(io::ErrorKind::TimedOut, "the rest of the headers took too long"))
    }
}
