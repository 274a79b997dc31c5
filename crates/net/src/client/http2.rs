//! The HTTP/2 client, for gRPC calls. All calls to a server share one connection.

use super::prompt_writes::PromptWrites;
use crate::grpc::body::Duplex;
use crate::grpc::request::framed;
use bytes::Bytes;
use futures::channel::mpsc;
use futures::future::BoxFuture;
use futures::{FutureExt, Stream, StreamExt};
use http::header::{CONTENT_TYPE, HeaderMap, HeaderValue, TE};
use http::{Method, Request, Uri, Version};
use http_body::Frame;
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt, Full, StreamBody};
use hyper::client::conn::http2::{Builder, SendRequest};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use parking_lot::Mutex;
use quorate_proto::Message;
use std::convert::Infallible;
use std::error::Error;
use std::fmt;
use std::future::poll_fn;
use std::sync::Arc;
use std::time::Duration;

/// The flow-control window of a stream: the bytes that a server may send before they are read.
pub const STREAM_WINDOW_BYTES: u32 = 1 << 20;
/// The flow-control window of a watch. It is smaller, because thousands of watches can wait for their clients at once.
pub const WATCH_WINDOW_BYTES: u32 = 256 << 10;
/// The flow-control window of a connection. It is HTTP/2's maximum, so that one slow reader never holds up another.
const CONNECTION_WINDOW_BYTES: u32 = (1 << 31) - 1;
/// Maximum number of bytes of a request that are buffered until the server reads them.
const SEND_BUFFER_BYTES_MAX: usize = 1 << 20;
/// Maximum number of reset streams that are remembered, because their last frames may still arrive.
const RESET_STREAMS_MAX: usize = 4_096;
/// How many waiting requests of a stream are sent together.
const BATCH_REQUESTS_MAX: usize = 256;

/// The body of a request.
pub type RequestBody = UnsyncBoxBody<Bytes, Box<dyn Error + Send + Sync>>;

/// A handle that sends requests over a connection.
pub type Sender = SendRequest<RequestBody>;

/// Returns the request body for a call with one framed message.
pub fn message_body(framed: Bytes) -> RequestBody {
    Full::new(framed).map_err(|never: Infallible| match never {}).boxed_unsync()
}

/// Returns the request body for a call with a stream of framed messages. The body ends when the stream does.
pub fn framed_stream_body(framed: impl Stream<Item = Bytes> + Send + 'static) -> RequestBody {
    StreamBody::new(framed.map(|bytes| Ok(Frame::data(bytes)))).boxed_unsync()
}

/// Works like [`framed_stream_body`] for messages that are not encoded yet. Messages that wait are sent together.
pub fn stream_body(requests: mpsc::Receiver<impl Message + 'static>) -> RequestBody {
    let batches = requests.map(|request| framed(&request)).ready_chunks(BATCH_REQUESTS_MAX);
    framed_stream_body(batches.map(|batch| Bytes::from(batch.concat())))
}

/// Builds the request of a call. Adds the headers that gRPC requires to `metadata`.
pub fn call_request(uri: Uri, metadata: HeaderMap, body: RequestBody) -> Request<RequestBody> {
    let mut request = Request::new(body);
    *request.method_mut() = Method::POST;
    *request.uri_mut() = uri;
    *request.version_mut() = Version::HTTP_2;
    *request.headers_mut() = metadata;
    request.headers_mut().insert(TE, HeaderValue::from_static("trailers"));
    request.headers_mut().entry(CONTENT_TYPE).or_insert(HeaderValue::from_static("application/grpc"));
    request
}

/// The flow-control windows of a connection.
#[derive(Clone, Copy, Debug)]
pub struct Windows {
    /// The bytes that a server may send on one stream before they are read.
    pub stream_bytes: u32,
    /// The same for all streams together.
    pub connection_bytes: u32,
}

impl Windows {
    /// Returns windows with which a stream that is not read never holds up another stream.
    pub fn per_stream(stream_bytes: u32) -> Self {
        Self { stream_bytes, connection_bytes: CONNECTION_WINDOW_BYTES }
    }
}

/// The settings of keepalive pings.
#[derive(Clone, Copy, Debug)]
pub struct Pings {
    pub interval: Duration,
    /// How long the server may take to answer.
    pub timeout: Duration,
    /// Whether a connection without calls is pinged, too.
    pub while_idle: bool,
}

/// Starts HTTP/2 on an open connection, which lasts until it breaks or has no sender and no call left. `endpoint` names
/// the server in the log.
pub async fn start(
    stream: impl Duplex + 'static,
    endpoint: String,
    stream_window_bytes: u32,
    pings: Option<Pings>,
) -> hyper::Result<Sender> {
    Ok(start_with(Box::new(stream), endpoint, Windows::per_stream(stream_window_bytes), pings).await?.0)
}

/// Tells how many calls the server allows on a connection at once. Further calls would wait until one ends.
pub struct StreamLimit(Box<dyn Fn() -> usize + Send + Sync>);

impl StreamLimit {
    pub fn get(&self) -> usize {
        self.0()
    }
}

impl fmt::Debug for StreamLimit {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("StreamLimit").finish_non_exhaustive()
    }
}

/// Works like [`start`], with both windows given. The stream and the future are boxed, so that hyper's client is
/// compiled once, in this crate.
pub fn start_with(
    stream: Box<dyn Duplex>,
    endpoint: String,
    windows: Windows,
    pings: Option<Pings>,
) -> BoxFuture<'static, hyper::Result<(Sender, StreamLimit)>> {
    let mut builder = Builder::new(TokioExecutor::new());
    builder
        .timer(TokioTimer::new())
        .initial_stream_window_size(windows.stream_bytes)
        .initial_connection_window_size(windows.connection_bytes)
        .max_concurrent_reset_streams(RESET_STREAMS_MAX)
        // A frame that arrives a second after its stream's reset counts as an error. It must not end the calls of others.
        .max_local_error_reset_streams(None)
        .max_send_buf_size(SEND_BUFFER_BYTES_MAX);
    if let Some(Pings { interval, timeout, while_idle }) = pings {
        builder.keep_alive_interval(interval).keep_alive_timeout(timeout).keep_alive_while_idle(while_idle);
    }

    Box::pin(async move {
        let (sender, connection) = builder.handshake(TokioIo::new(PromptWrites(stream))).await?;
        let connection = Arc::new(Mutex::new(connection));
        let weak = Arc::downgrade(&connection);
        let limit =
            move || weak.upgrade().map_or(usize::MAX, |connection| connection.lock().current_max_send_streams());

        tokio::spawn(async move {
            if let Err(error) = poll_fn(|cx| connection.lock().poll_unpin(cx)).await {
                tracing::debug!(endpoint, error = error.to_string(), "the connection to an endpoint ended");
            }
        });
        Ok((sender, StreamLimit(Box::new(limit))))
    })
}
