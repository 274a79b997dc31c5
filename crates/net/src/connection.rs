//! Serves one client connection until it closes or the server stops. The first bytes of the connection decide between
//! HTTP/1 and HTTP/2. This module does not know which services it carries.

mod admission;
mod authority;
mod draining_body;
mod flow_control;
mod frames;
#[cfg(test)]
mod fuzz;
mod guard;
mod half_close;
mod hash_escaper;
mod head;
mod http1;
mod huffman;
mod metered;
mod partial_head;
mod ping_pacer;
mod stop;
mod streaming_response;

use crate::grpc::body::ReplyBody;
use crate::memory::{CALL_BYTES, CONGESTED, ConnectionHandle, MemoryPermit, MemoryPool, Registration, Resource};
use crate::socket::forward_writes;
use crate::tls::{Accepted, Stream};
use bytes::{Buf, Bytes, BytesMut};
use futures::FutureExt;
use futures::future::{Either, ready};
use guard::Guard;
use http::header::{CONTENT_LENGTH, HeaderValue};
use http::{Method, Request, Response};
use http_body::Body;
use hyper::body::Incoming;
use hyper::server::conn::http2;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use metered::MeteredStream;
use std::convert::Infallible;
use std::io;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, ReadBuf};
use tokio::sync::watch;

pub use draining_body::DrainingBody;
pub use half_close::HALF_CLOSE_GRACE;

/// The preface with which every HTTP/2 connection starts.
const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";

/// How long a connection may stay silent before its first bytes.
const FIRST_BYTES_SECONDS_MAX: u64 = 60;

/// HTTP/2 flow-control window of a stream that [`flow_control`] has widened.
const STREAM_WINDOW_BYTES: u32 = 1 << 20;

/// HTTP/2 flow-control window of a whole connection, if few clients are connected.
const CONNECTION_WINDOW_BYTES_MAX: u32 = 16 << 20;

/// Flow-control window of a connection if very many clients are connected. This is HTTP/2's initial window, which
/// cannot be reduced.
const CONNECTION_WINDOW_BYTES_MIN: u32 = 65_535;

/// With a small budget, and in a proxy, the kernel holds at most this much of a connection's unsent responses. It would otherwise
/// hold megabytes, which count against the memory limit of a cgroup.
const UNSENT_BYTES_MAX: u32 = 128 << 10;

/// Maximum number of calls that a client may cancel before the server has accepted them. It is high because a client
/// that was cut off for a while sends all of its cancelled calls at once. Exceeding it closes the connection, which
/// also ends the client's watches.
const PENDING_RESETS_MAX: usize = 4_096;

/// Maximum number of bytes of a reply that are buffered until the client reads them.
const SEND_BUFFER_BYTES_MAX: usize = 64 << 10;

/// Maximum size of a request's headers, in bytes.
const HEAD_BYTES_MAX: usize = 64 << 10;

/// Headers up to this size count as a part of their call.
const SMALL_HEAD_BYTES: usize = 2 << 10;

/// The stream limit and keepalive settings of client connections.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ConnectionSettings {
    /// Maximum number of concurrent streams on a connection. Further streams are refused.
    pub concurrent_streams_max: u32,
    /// How long a connection may be idle before the server sends a keepalive ping.
    pub keep_alive_interval: Duration,
    /// How long the client may take to answer a keepalive ping.
    pub keep_alive_timeout: Duration,
    /// Minimum interval that a client must keep between its pings.
    pub ping_interval_min: Duration,
}

impl Default for ConnectionSettings {
    /// Returns the defaults of gRPC-Go.
    fn default() -> Self {
        Self {
            concurrent_streams_max: u32::MAX,
            keep_alive_interval: Duration::from_secs(2 * 3600),
            keep_alive_timeout: Duration::from_secs(20),
            ping_interval_min: Duration::from_secs(5 * 60),
        }
    }
}

/// The protocols that a client listener serves.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Traffic {
    #[default]
    All,
    /// Only gRPC, because HTTP has a separate listener (`--listen-client-http-urls`).
    Grpc,
    /// HTTP pages and the JSON gateway. Without TLS, only HTTP/1 is accepted.
    Http,
}

impl Traffic {
    /// Returns the name that is used in log messages.
    pub fn name(self) -> &'static str {
        match self {
            Self::All => "grpc+http",
            Self::Grpc => "grpc",
            Self::Http => "http",
        }
    }

    /// Returns whether the listener accepts a connection with this HTTP version and encryption.
    fn accepts(self, version: Version, is_encrypted: bool) -> bool {
        match (self, version) {
            (Self::Grpc, Version::Http1) => false,
            (Self::Http, Version::Http2) => is_encrypted,
            _ => true,
        }
    }
}

/// Facts about a connection and its client.
#[derive(Clone, Debug)]
pub struct ConnectionInfo {
    /// The connection's number, remote address and memory usage.
    pub connection: ConnectionHandle,
    /// The common name of the client's verified certificate, which may be empty. It is set only with
    /// `--client-cert-auth`, and may then serve as a user name.
    pub common_name: Option<Arc<str>>,
    /// Whether the connection uses TLS.
    pub is_encrypted: bool,
    /// The protocols that the connection's listener serves.
    pub traffic: Traffic,
}

/// Keeps the kernel from buffering megabytes for a slow client, behind which its progress would show only at long intervals.
pub fn limit_unsent(accepted: &Accepted) {
    // A socket that refuses the option is served without it.
    let _ = accepted.stream.socket().limit_unsent(UNSENT_BYTES_MAX);
}

impl ConnectionInfo {
    /// Registers a connection in `memory_pool`. It stays registered until the returned [`Registration`] is dropped.
    pub fn open(accepted: &Accepted, traffic: Traffic, memory_pool: &Arc<MemoryPool>) -> (Self, Registration) {
        let is_encrypted = matches!(accepted.stream, Stream::Tls(_));
        if memory_pool.is_small() {
            limit_unsent(accepted);
        }

        let registration = memory_pool.open(Some(Arc::new(accepted.remote.to_string())));
        let connection = registration.connection().clone();
        (Self { connection, common_name: accepted.common_name.clone(), is_encrypted, traffic }, registration)
    }
}

/// Serves a client connection. `handler` is called with each request.
pub async fn serve_client<A, F>(
    settings: ConnectionSettings,
    registration: Registration,
    info: &ConnectionInfo,
    stream: Stream,
    handler: A,
    shutdown: watch::Receiver<bool>,
) -> Result<(), ServeError>
where
    A: Fn(Request<Incoming>) -> F + Send + 'static,
    F: Future<Output = Response<ReplyBody>> + Send + 'static,
{
    let parameters = ServeParameters {
        settings,
        window_bytes: window_bytes(registration.budget(), registration.others()),
        registration,
        traffic: info.traffic,
        is_encrypted: info.is_encrypted,
    };
    serve_with(parameters, stream, handler, shutdown).await
}

/// Returns the flow-control window for a new connection, given the number of other open connections. The connections
/// share a quarter as much as the memory budget, as if there were at least 16 of them.
fn window_bytes(budget: usize, others: usize) -> u32 {
    let share = u32::try_from(budget / 4 / (others + 1).max(16)).unwrap_or(u32::MAX);
    share.clamp(CONNECTION_WINDOW_BYTES_MIN, CONNECTION_WINDOW_BYTES_MAX)
}

/// Serves a connection that shares the bounds of `memory_pool` with other connections. `handler` is called with each request.
/// When `shutdown` turns true, the connection waits for its replies, so endless ones, such as watches, must end then.
pub async fn serve<A, F>(
    settings: ConnectionSettings,
    memory_pool: Arc<MemoryPool>,
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    handler: A,
    shutdown: watch::Receiver<bool>,
) -> Result<(), ServeError>
where
    A: Fn(Request<Incoming>) -> F + Send + 'static,
    F: Future<Output = Response<ReplyBody>> + Send + 'static,
{
    let parameters = ServeParameters {
        settings,
        window_bytes: CONNECTION_WINDOW_BYTES_MAX,
        registration: memory_pool.open(None),
        traffic: Traffic::All,
        is_encrypted: false,
    };
    serve_with(parameters, stream, handler, shutdown).await
}

/// The parameters with which one connection is served.
struct ServeParameters {
    settings: ConnectionSettings,
    window_bytes: u32,
    registration: Registration,
    traffic: Traffic,
    is_encrypted: bool,
}

async fn serve_with<A, F>(
    parameters: ServeParameters,
    mut stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    handler: A,
    mut shutdown: watch::Receiver<bool>,
) -> Result<(), ServeError>
where
    A: Fn(Request<Incoming>) -> F + Send + 'static,
    F: Future<Output = Response<ReplyBody>> + Send + 'static,
{
    let begin = tokio::time::timeout(Duration::from_secs(FIRST_BYTES_SECONDS_MAX), first_bytes(&mut stream));
    let (first, version) = tokio::select! {
        begun = begin => match begun {
            Ok(Ok(begun)) => begun,
            Ok(Err(error)) => return Err(error.into()),
            Err(_) => return Ok(()),
        },
        _ = shutdown.wait_for(|stop| *stop) => return Ok(()),
    };

    if !parameters.traffic.accepts(version, parameters.is_encrypted) {
        return Ok(());
    }

    let stream = Rewound { first, stream: MeteredStream::new(stream, parameters.registration.connection().clone()) };
    // Box each protocol's future, so that a long-lived connection holds only the memory of the protocol that it uses.
    match version {
        Version::Http2 => Box::pin(serve_http2(parameters, stream, handler, shutdown)).await,
        Version::Http1 => {
            let connection = parameters.registration.connection();
            let stream = Rewound { first: Bytes::new(), stream: hash_escaper::HashEscaper::new(stream) };
            let mut serving = Box::pin(http1::serve(stream, handler, connection, shutdown));
            connection.until_closed(serving.as_mut()).await.unwrap_or(Ok(()))
        }
    }
}

async fn serve_http2<A, F>(
    parameters: ServeParameters,
    stream: Rewound<impl AsyncRead + AsyncWrite + Unpin + Send + 'static>,
    handler: A,
    mut shutdown: watch::Receiver<bool>,
) -> Result<(), ServeError>
where
    A: Fn(Request<Incoming>) -> F + Send + 'static,
    F: Future<Output = Response<ReplyBody>> + Send + 'static,
{
    let ServeParameters { settings, window_bytes, registration, .. } = parameters;
    let mut builder = http2::Builder::new(TokioExecutor::new());
    builder
        .timer(TokioTimer::new())
        .initial_stream_window_size(STREAM_WINDOW_BYTES)
        .initial_connection_window_size(window_bytes)
        .max_concurrent_streams(settings.concurrent_streams_max)
        .max_send_buf_size(SEND_BUFFER_BYTES_MAX)
        .max_pending_accept_reset_streams(PENDING_RESETS_MAX)
        .max_header_list_size(HEAD_BYTES_MAX as u32)
        .keep_alive_interval(settings.keep_alive_interval)
        .keep_alive_timeout(settings.keep_alive_timeout)
        .auto_date_header(false);

    let flow_control = flow_control::FlowControl::new(registration.connection().clone());
    let io = TokioIo::new(Guard::new(stream, settings.ping_interval_min).with_flow_control(flow_control));
    let owner = registration.connection().clone();
    let service = service_fn(move |request: Request<Incoming>| {
        let wants_head = request.method() == Method::HEAD;
        let ((call, head), response_future) = match reserve_call(&owner, &request) {
            // hyper and tokio move a call's future about ten times before they poll it.
            Some(permits) => (permits, Either::Left(Box::pin(handler(request)))),
            None => ((owner.uncounted(), None), Either::Right(ready(admission::too_many(&request)))),
        };
        response_future.map(move |response| {
            let mut response = if wants_head { head_of(response) } else { response };
            if call.connection().is_congested() {
                response.headers_mut().insert(CONGESTED, HeaderValue::from_static("true"));
            }
            Ok::<_, Infallible>(response.map(|body| call.attach_to_body(body, head)))
        })
    });

    let mut connection = pin!(builder.serve_connection(io, service));
    tokio::select! {
        result = connection.as_mut() => return Ok(result?),
        () = registration.connection().closed() => return Ok(()),
        _ = shutdown.wait_for(|stop| *stop) => connection.as_mut().graceful_shutdown(),
    }
    Ok(connection.await?)
}

/// Returns the permits for a call and, if they are large, for its headers. Returns `None` if the budget refuses them.
fn reserve_call(
    connection: &ConnectionHandle,
    request: &Request<Incoming>,
) -> Option<(MemoryPermit, Option<Box<MemoryPermit>>)> {
    let call = connection.take(Resource::Calls, CALL_BYTES, || admission::priority(request))?;
    match admission::head_bytes(request) {
        ..=SMALL_HEAD_BYTES => Some((call, None)),
        bytes => {
            Some((call, Some(Box::new(connection.take(Resource::Requests, bytes, || admission::priority(request))?))))
        }
    }
}

/// Turns a response into the response to a HEAD request: it drops the body and keeps the content length. For HTTP/1,
/// hyper does this itself.
fn head_of(response: Response<ReplyBody>) -> Response<ReplyBody> {
    let (mut parts, body) = response.into_parts();
    if let Some(length) = body.size_hint().exact() {
        parts.headers.entry(CONTENT_LENGTH).or_insert(length.into());
    }
    Response::from_parts(parts, ReplyBody::Empty)
}

/// The reason why a connection ended early. It is only logged.
#[derive(Debug, thiserror::Error)]
pub enum ServeError {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error(transparent)]
    Http(#[from] hyper::Error),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Version {
    Http1,
    Http2,
}

/// Reads until the bytes either match the HTTP/2 preface or differ from it. Returns those bytes and the HTTP version.
async fn first_bytes(stream: &mut (impl AsyncRead + Unpin)) -> io::Result<(Bytes, Version)> {
    let mut first = BytesMut::with_capacity(PREFACE.len());
    loop {
        if first.len() >= PREFACE.len() || !PREFACE.starts_with(&first) {
            let version = if first.starts_with(PREFACE) { Version::Http2 } else { Version::Http1 };
            return Ok((first.freeze(), version));
        }
        let missing = PREFACE.len() - first.len();
        if (&mut *stream).take(missing as u64).read_buf(&mut first).await? == 0 {
            return Ok((first.freeze(), Version::Http1));
        }
    }
}

/// A stream that replays the bytes that were already read from it, and then continues.
struct Rewound<S> {
    first: Bytes,
    stream: S,
}

impl<S: AsyncRead + Unpin> AsyncRead for Rewound<S> {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, out: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        if self.first.is_empty() {
            return Pin::new(&mut self.stream).poll_read(cx, out);
        }
        let bytes = self.first.len().min(out.remaining());
        out.put_slice(&self.first[..bytes]);
        self.first.advance(bytes);
        if self.first.is_empty() {
            // Release the underlying buffer. It may be large, and the connection may stay idle for a long time.
            self.first = Bytes::new();
        }
        Poll::Ready(Ok(()))
    }
}

forward_writes!(Rewound<S>: Self { stream, .. } => stream);

#[cfg(test)]
mod tests;
