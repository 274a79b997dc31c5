//! Response bodies: a single gRPC message, a stream of messages, or plain HTTP content.

use crate::grpc::bounds::MessageBounds;
use crate::grpc::status::{Code, Status, ok_trailers};
use bytes::Bytes;
use futures::Stream;
use http::header::{CONTENT_TYPE, HeaderValue};
use http::{HeaderMap, Response};
use http_body::{Body, Frame, SizeHint};
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use tokio::io::{AsyncRead, AsyncWrite};

/// A piece of a streamed reply. It holds whole framed messages, or a part of a message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Chunk {
    /// The bytes to send, including gRPC's frame headers.
    pub bytes: Bytes,
    /// Number of messages that end in this chunk, for metrics.
    pub messages: u64,
}

/// The source of a streamed reply. It is polled for a chunk only after the connection has taken the previous chunk, so
/// a slow client puts back-pressure on the source.
pub type ChunkStream = Pin<Box<dyn Stream<Item = Result<Chunk, Status>> + Send>>;

/// A bidirectional byte stream, independent of its transport.
pub trait Duplex: AsyncRead + AsyncWrite + Unpin + Send {}

impl<S: AsyncRead + AsyncWrite + Unpin + Send> Duplex for S {}

/// A handler that takes over an HTTP/1 connection after the response head is sent, such as a WebSocket. It runs until
/// the connection ends.
pub type UpgradeHandler = Box<dyn FnOnce(Box<dyn Duplex>) -> Pin<Box<dyn Future<Output = ()> + Send>> + Send>;

/// The error that ends a body early. It aborts the HTTP/1 connection or the HTTP/2 stream, so that the client cannot
/// mistake the partial content for a complete response.
#[derive(Debug, thiserror::Error)]
#[error("the response cannot be completed")]
pub struct BodyAborted;

/// A response's body.
pub enum ReplyBody {
    /// No body. The response consists of its head alone.
    Empty,
    /// One framed message, followed by trailers with the status OK.
    Message(Bytes),
    /// The state of [`Self::Message`] after the message is sent: only the trailers remain.
    OkTrailers,
    /// A stream of chunks, followed by trailers with the status. If the chunks end inside a message, the HTTP/2 stream
    /// is reset instead.
    Stream(ChunkStream, MessageBounds),
    /// Content of a plain HTTP response.
    Content(Bytes),
    /// Plain HTTP content that is streamed in pieces, without trailers.
    Text(Pin<Box<dyn Stream<Item = Bytes> + Send>>),
    /// Like [`Self::Text`], but the stream may end with an error.
    Events(Pin<Box<dyn Stream<Item = Result<Bytes, BodyAborted>> + Send>>),
    /// No body. The connection switches to another protocol.
    Upgraded(UpgradeHandler),
}

impl ReplyBody {
    /// Creates the body of a streamed gRPC reply.
    pub fn stream(chunks: ChunkStream) -> Self {
        Self::Stream(chunks, MessageBounds::new(usize::MAX))
    }
}

type BodyError = Box<dyn std::error::Error + Send + Sync>;

/// Returns an error that makes hyper reset the HTTP/2 stream. It is used when a reply fails in the middle of a message.
/// Trailers cannot carry the status at that point, because gRPC-Go would report "unexpected EOF" instead.
fn reset(code: Code) -> BodyError {
    // gRPC clients map each HTTP/2 reset reason back to a status code. Do not use REFUSED_STREAM for Unavailable: it
    // makes clients retry the call, which could repeat a write.
    let reason = match code {
        Code::Canceled | Code::DeadlineExceeded => h2::Reason::CANCEL,
        Code::ResourceExhausted => h2::Reason::ENHANCE_YOUR_CALM,
        _ => h2::Reason::INTERNAL_ERROR,
    };
    Box::new(h2::Error::from(reason))
}

impl Body for ReplyBody {
    type Data = Bytes;
    type Error = BodyError;

    fn poll_frame(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, BodyError>>> {
        let body = self.get_mut();
        let trailers: HeaderMap = match body {
            Self::Empty | Self::Upgraded(_) => return Poll::Ready(None),
            Self::Message(bytes) => {
                let bytes = std::mem::take(bytes);
                *body = Self::OkTrailers;
                return Poll::Ready(Some(Ok(Frame::data(bytes))));
            }
            Self::Content(bytes) => {
                let bytes = std::mem::take(bytes);
                *body = Self::Empty;
                return Poll::Ready(Some(Ok(Frame::data(bytes))));
            }
            Self::Text(stream) => match ready!(stream.as_mut().poll_next(cx)) {
                Some(bytes) => return Poll::Ready(Some(Ok(Frame::data(bytes)))),
                None => {
                    *body = Self::Empty;
                    return Poll::Ready(None);
                }
            },
            Self::Events(stream) => {
                let next = ready!(stream.as_mut().poll_next(cx));
                if !matches!(next, Some(Ok(_))) {
                    *body = Self::Empty;
                }
                return Poll::Ready(next.map(|piece| piece.map(Frame::data).map_err(BodyError::from)));
            }
            Self::OkTrailers => ok_trailers(),
            Self::Stream(stream, bounds) => match ready!(stream.as_mut().poll_next(cx)) {
                Some(Ok(chunk)) => {
                    bounds.check(&chunk.bytes).expect("no length is above the bound");
                    return Poll::Ready(Some(Ok(Frame::data(chunk.bytes))));
                }
                end if bounds.is_inside() => {
                    *body = Self::Empty;
                    let code = end.and_then(Result::err).map_or(Code::Internal, |status| status.code);
                    return Poll::Ready(Some(Err(reset(code))));
                }
                Some(Err(status)) => status.trailers(),
                None => ok_trailers(),
            },
        };

        *body = Self::Empty;
        Poll::Ready(Some(Ok(Frame::trailers(trailers))))
    }

    fn is_end_stream(&self) -> bool {
        match self {
            Self::Empty | Self::Upgraded(_) => true,
            Self::Content(bytes) => bytes.is_empty(),
            Self::Message(_) | Self::OkTrailers | Self::Stream(..) | Self::Text(_) | Self::Events(_) => false,
        }
    }

    fn size_hint(&self) -> SizeHint {
        match self {
            Self::Empty | Self::Upgraded(_) => SizeHint::with_exact(0),
            Self::Content(bytes) => SizeHint::with_exact(bytes.len() as u64),
            // Give only a lower bound. An exact size would make hyper send a content-length, which gRPC clients do not
            // use.
            Self::Message(bytes) => {
                let mut hint = SizeHint::new();
                hint.set_lower(bytes.len() as u64);
                hint
            }
            Self::OkTrailers | Self::Stream(..) | Self::Text(_) | Self::Events(_) => SizeHint::new(),
        }
    }
}

/// A future that produces a response. It is boxed so that each request allocates only the size of its own future.
/// Without the box, every request would need as much memory as the large future of the JSON gateway.
pub type ResponseFuture = Pin<Box<dyn Future<Output = Response<ReplyBody>> + Send>>;

pub const GRPC_CONTENT: HeaderValue = HeaderValue::from_static("application/grpc");

/// Returns a response that has only a status and no message ("Trailers-Only" in gRPC's terms).
pub fn refused(status: &Status) -> Response<ReplyBody> {
    let mut response = Response::new(ReplyBody::Empty);
    response.headers_mut().insert(CONTENT_TYPE, GRPC_CONTENT);
    status.write_to(response.headers_mut());
    response
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::grpc::request::framed_bytes;
    use crate::grpc::status::{Code, GRPC_STATUS};
    use futures::StreamExt;
    use http_body_util::BodyExt;

    async fn frames(mut body: ReplyBody) -> (Vec<Bytes>, Option<HeaderMap>) {
        let (mut data, mut trailers) = (Vec::new(), None);
        while let Some(Ok(frame)) = body.frame().await {
            match frame.into_data() {
                Ok(bytes) => data.push(bytes),
                Err(frame) => trailers = frame.into_trailers().ok(),
            }
        }
        assert!(body.is_end_stream());
        (data, trailers)
    }

    #[tokio::test]
    async fn a_message_is_one_data_frame_and_trailers() {
        let body = ReplyBody::Message(Bytes::from_static(b"abc"));
        assert!(!body.is_end_stream());
        assert_eq!(body.size_hint().exact(), None);
        let (data, trailers) = frames(body).await;
        assert_eq!(data, [&b"abc"[..]]);
        assert_eq!(trailers.unwrap()[GRPC_STATUS], "0");
    }

    #[tokio::test]
    async fn a_stream_that_fails_says_so_in_its_trailers() {
        let chunks = futures::stream::iter([
            Ok(Chunk { bytes: framed_bytes(b"1"), messages: 1 }),
            Err(Status::new(Code::DataLoss, "etcdserver: corrupt cluster")),
            Ok(Chunk { bytes: Bytes::from_static(b"never sent"), messages: 1 }),
        ]);
        let (data, trailers) = frames(ReplyBody::stream(chunks.boxed())).await;
        assert_eq!(data, [framed_bytes(b"1")]);
        assert_eq!(trailers.unwrap()[GRPC_STATUS], "15");
    }

    #[tokio::test]
    async fn a_stream_that_ends_inside_a_message_is_reset() {
        let late = Status::new(Code::DeadlineExceeded, "late");
        for (end, reason) in [(Some(Err(late)), h2::Reason::CANCEL), (None, h2::Reason::INTERNAL_ERROR)] {
            let half = Ok(Chunk { bytes: framed_bytes(b"12").slice(..6), messages: 1 });
            let mut body = ReplyBody::stream(futures::stream::iter([half].into_iter().chain(end)).boxed());
            assert!(body.frame().await.unwrap().unwrap().is_data());

            let error = body.frame().await.unwrap().unwrap_err();
            assert_eq!(error.downcast_ref::<h2::Error>().unwrap().reason(), Some(reason));
        }
    }

    #[tokio::test]
    async fn content_has_its_length_and_no_trailers() {
        let body = ReplyBody::Content(Bytes::from_static(b"ok\n"));
        assert_eq!(body.size_hint().exact(), Some(3));
        let (data, trailers) = frames(body).await;
        assert_eq!(data, [&b"ok\n"[..]]);
        assert!(trailers.is_none());
    }
}
