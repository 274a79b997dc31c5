//! Reads the response to a call that this process makes: the messages, and then the call's status.

use crate::grpc::body::{Chunk, ChunkStream};
use crate::grpc::bounds::MessageBounds;
use crate::grpc::request::MessageReader;
use crate::grpc::status::{Code, Status};
use crate::memory::{ConnectionHandle, MemoryPermit};
use bytes::Bytes;
use futures::stream;
use http::{HeaderMap, Response, StatusCode};
use http_body::{Body, Frame};
use http_body_util::BodyExt;
use hyper::body::Incoming;
use parking_lot::Mutex;
use std::convert::Infallible;
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, ready};

/// A response whose headers have arrived.
#[derive(Debug)]
pub struct CallResponse {
    headers: HeaderMap,
    body: HeldBody,
    /// Whether the headers already carried an OK status, so that no messages follow.
    is_trailers_only: bool,
    /// While this is upgraded, further calls avoid the connection if a response that is not read could hold them up.
    pub pacing: Weak<()>,
}

/// A body, and what its call holds until it ends.
#[derive(Debug)]
struct HeldBody {
    frames: Incoming,
    held: [Option<Arc<()>>; 2],
}

/// Why a response did not end in success.
#[derive(Debug)]
pub enum ResponseError {
    /// The server sent this status, or a message that cannot be read.
    Status(Status),
    /// The response ended without a status.
    NoStatus,
    /// The connection broke, or the stream was reset.
    Broken(hyper::Error),
}

impl From<ResponseError> for Status {
    fn from(error: ResponseError) -> Self {
        match error {
            ResponseError::Status(status) => status,
            ResponseError::NoStatus => Self::new(Code::Unavailable, "the server ended the call without a status"),
            ResponseError::Broken(reason) => {
                Self::new(Code::Unavailable, format!("the connection to the server was lost: {reason}"))
            }
        }
    }
}

/// Returns the result of a call from the trailers at the end of its body. A missing status is an error.
fn outcome(trailers: Option<&HeaderMap>) -> Result<(), ResponseError> {
    trailers.and_then(Status::read).ok_or(ResponseError::NoStatus)?.map_err(ResponseError::Status)
}

impl CallResponse {
    /// Checks the headers of a response. Returns the call's error if they show that the call failed.
    pub fn new(response: Response<Incoming>) -> Result<Self, Status> {
        let (parts, body) = response.into_parts();
        let is_trailers_only = match Status::read(&parts.headers) {
            Some(Err(status)) => return Err(status),
            Some(Ok(())) => true,
            None => false,
        };

        if parts.status != StatusCode::OK {
            let code = match parts.status {
                StatusCode::UNAUTHORIZED => Code::Unauthenticated,
                StatusCode::FORBIDDEN => Code::PermissionDenied,
                StatusCode::NOT_FOUND => Code::Unimplemented,
                status if status.is_server_error() || status == StatusCode::TOO_MANY_REQUESTS => Code::Unavailable,
                _ => Code::Unknown,
            };
            return Err(Status::new(
                code,
                format!("unexpected HTTP status code received from server: {}", parts.status),
            ));
        }
        Ok(Self {
            headers: parts.headers,
            body: HeldBody { frames: body, held: [None, None] },
            is_trailers_only,
            pacing: Weak::new(),
        })
    }

    /// Keeps `held` until the response is dropped.
    pub(crate) fn holding(mut self, held: [Option<Arc<()>>; 2], pacing: Weak<()>) -> Self {
        (self.body.held, self.pacing) = (held, pacing);
        self
    }

    pub fn has_header(&self, name: &str) -> bool {
        self.headers.contains_key(name)
    }

    /// Returns the single message of a unary call.
    pub async fn only(self, bytes_max: usize) -> Result<Bytes, Status> {
        self.messages(bytes_max).only().await
    }

    /// Returns the messages of a stream. Each may be at most `bytes_max` long.
    pub fn messages(self, bytes_max: usize) -> Messages {
        let encoding = self.headers.get("grpc-encoding").and_then(|value| value.to_str().ok());
        let encoding = encoding.filter(|name| *name != "identity").map(str::to_owned);
        let outcome = Arc::new(Mutex::new(self.is_trailers_only.then_some(Ok(()))));
        let recorder = StatusRecorder { body: self.body, outcome: outcome.clone() };
        Messages { reader: MessageReader::new(recorder, bytes_max, encoding), outcome, connection: None, partial: None }
    }

    /// Returns the body in chunks as they arrive, for forwarding.
    pub fn chunks(self, bytes_max: usize) -> ChunkStream {
        if self.is_trailers_only {
            return Box::pin(stream::empty());
        }
        Box::pin(stream::try_unfold((self.body, MessageBounds::new(bytes_max)), |(mut body, mut bounds)| async move {
            while let Some(frame) = body.frames.frame().await {
                match frame.map_err(ResponseError::Broken)?.into_data() {
                    Ok(bytes) if bytes.is_empty() => {}
                    Ok(bytes) => return Ok(Some((Chunk { messages: bounds.check(&bytes)?, bytes }, (body, bounds)))),
                    Err(frame) => return outcome(frame.trailers_ref()).map(|()| None).map_err(Status::from),
                }
            }
            Err(Status::from(ResponseError::NoStatus))
        }))
    }
}

/// The messages of a response.
pub struct Messages {
    reader: MessageReader<StatusRecorder>,
    outcome: Arc<Mutex<Option<Result<(), ResponseError>>>>,
    connection: Option<ConnectionHandle>,
    /// Accounts for the memory of the message that is partly received.
    partial: Option<MemoryPermit>,
}

impl Messages {
    /// Charges the memory of each message to `connection`, from the message's first byte until it is dropped.
    pub fn count_for(&mut self, connection: ConnectionHandle) {
        self.connection = Some(connection);
    }

    /// Returns the single message of a unary call.
    pub async fn only(mut self) -> Result<Bytes, Status> {
        let message = self.next().await?;
        self.next().await?;
        message.ok_or_else(|| Status::new(Code::Internal, "the server answered nothing"))
    }

    fn poll_message(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<Bytes, Status>>> {
        let polled = self.reader.poll_message(cx);
        let Some(connection) = &self.connection else { return polled };

        self.partial = None;
        self.partial = connection.charge_response(self.reader.partial_bytes());
        polled.map_ok(|message| connection.track_response(message))
    }

    /// Returns the next message, or `None` if the call ended successfully.
    pub async fn next(&mut self) -> Result<Option<Bytes>, Status> {
        self.read().await.map_err(Status::from)
    }

    /// Works like [`Self::next`], for a caller that must tell the server's errors from those of the connection.
    pub async fn read(&mut self) -> Result<Option<Bytes>, ResponseError> {
        match poll_fn(|cx| self.poll_message(cx)).await {
            Some(Ok(message)) => Ok(Some(message)),
            // Prefer the call's own error, such as a lost connection, because it names the cause. The error of
            // `self.reader` would only say that a message is truncated.
            Some(Err(status)) => match self.outcome.lock().take() {
                Some(Err(reason)) => Err(reason),
                _ => Err(ResponseError::Status(status)),
            },
            None => self.outcome.lock().take().unwrap_or_else(|| outcome(None)).map(|()| None),
        }
    }
}

/// A body that records the call's result when the trailers arrive, the body ends or the connection fails.
struct StatusRecorder {
    body: HeldBody,
    outcome: Arc<Mutex<Option<Result<(), ResponseError>>>>,
}

impl Body for StatusRecorder {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        match ready!(Pin::new(&mut self.body.frames).poll_frame(cx)) {
            Some(Ok(frame)) => {
                if let Some(trailers) = frame.trailers_ref() {
                    *self.outcome.lock() = Some(outcome(Some(trailers)));
                }
                Poll::Ready(Some(Ok(frame)))
            }
            Some(Err(error)) => {
                *self.outcome.lock() = Some(Err(ResponseError::Broken(error)));
                Poll::Ready(None)
            }
            None => {
                // A proxy that loses its server may end the body in the middle of a message, without a reset.
                self.outcome.lock().get_or_insert(Err(ResponseError::NoStatus));
                Poll::Ready(None)
            }
        }
    }
}
