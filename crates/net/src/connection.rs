//! One client connection: HTTP/1 or HTTP/2, told apart by its first bytes, until it closes or the server stops.
//!
//! Knows nothing of what is served.

mod authority;
mod busy;
mod frames;
#[cfg(test)]
mod fuzz;
mod guard;
mod half_close;
mod head;
mod http1;
mod huffman;
mod lasting;
mod sent;
mod stop;
mod whole;

use crate::grpc::body::ReplyBody;
use crate::load::{Held, Loads, OpenLoad, Opened, What};
use crate::socket::forward_writes;
use crate::tls::{Accepted, Stream};
use bytes::{Buf, Bytes, BytesMut};
use futures::FutureExt;
use futures::future::{Either, ready};
use guard::Guard;
use http::header::CONTENT_LENGTH;
use http::{Method, Request, Response};
use http_body::Body;
use hyper::body::Incoming;
use hyper::server::conn::http2;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use std::convert::Infallible;
use std::io;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, ReadBuf};
use tokio::sync::watch;

pub use sent::Sent;
pub use whole::Answerer;

/// What every HTTP/2 connection begins with.
const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";

/// How long a connection may stay silent before its first bytes.
const FIRST_BYTES_SECONDS_MAX: u64 = 60;

/// Bytes a client may send on one stream ahead of being read.
const STREAM_WINDOW_BYTES: u32 = 1 << 20;

/// Bytes a client may send on all streams ahead of being read, if few are connected.
const CONNECTION_WINDOW_BYTES_MAX: u32 = 16 << 20;

/// The same in a crowd: HTTP/2's own figure, which can't be made smaller.
const CONNECTION_WINDOW_BYTES_MIN: u32 = 65_535;

/// What the clients of a crowd may send ahead together, when each has its share.
const WINDOWS_BYTES: u32 = 256 << 20;

/// Calls that were given up before this side looked at them, at the most: a client that was cut off for a while sends all of its
/// at once. With more the connection ends, and with it the client's watches.
const GIVEN_UP_MAX: usize = 4_096;

/// Bytes of an answer that wait for the client to take them.
const SEND_BUFFER_BYTES_MAX: usize = 1 << 20;

/// Bytes of a request's head.
const HEAD_BYTES_MAX: usize = 64 << 10;

/// A smaller head is not counted: the bound on calls bounds it.
const SMALL_HEAD_BYTES: usize = 2 << 10;

/// How clients' connections are kept.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ConnectionSettings {
    /// Streams of one connection at a time; further ones are refused.
    pub concurrent_streams_max: u32,
    /// How long a connection may be silent before it is asked whether it lives.
    pub keep_alive_interval: Duration,
    /// How long it may take to answer.
    pub keep_alive_timeout: Duration,
    /// The shortest time between a client's pings.
    pub ping_interval_min: Duration,
}

impl Default for ConnectionSettings {
    /// gRPC-Go's.
    fn default() -> Self {
        Self {
            concurrent_streams_max: u32::MAX,
            keep_alive_interval: Duration::from_secs(2 * 3600),
            keep_alive_timeout: Duration::from_secs(20),
            ping_interval_min: Duration::from_secs(5 * 60),
        }
    }
}

/// What a listener for clients serves.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Traffic {
    #[default]
    All,
    /// gRPC alone: HTTP has a listener of its own (`--listen-client-http-urls`).
    Grpc,
    /// Pages and the JSON gateway; without TLS over HTTP/1 alone.
    Http,
}

impl Traffic {
    /// As the log names it.
    pub fn name(self) -> &'static str {
        match self {
            Self::All => "grpc+http",
            Self::Grpc => "grpc",
            Self::Http => "http",
        }
    }

    /// Whether a connection that begins like this is served at all.
    fn takes(self, version: Version, is_encrypted: bool) -> bool {
        match (self, version) {
            (Self::Grpc, Version::Http1) => false,
            (Self::Http, Version::Http2) => is_encrypted,
            _ => true,
        }
    }
}

/// What is known of who is at the other end of a connection.
#[derive(Clone, Debug)]
pub struct ConnectionInfo {
    /// Its number, its address, and the memory that it holds.
    pub connection: Opened,
    /// The common name (which may be empty) of the certificate that the client showed, verified. Only with
    /// `--client-cert-auth`: then it may stand for a user's name.
    pub common_name: Option<Arc<str>>,
    /// Whether nobody on the way can read or change what is said.
    pub is_encrypted: bool,
    /// What is served here.
    pub traffic: Traffic,
}

impl ConnectionInfo {
    /// Enters a connection among the others. It stays there until the second part is dropped.
    pub fn open(accepted: &Accepted, traffic: Traffic, loads: &Arc<Loads>) -> (Self, OpenLoad) {
        let is_encrypted = matches!(accepted.stream, Stream::Tls(_));
        let load = loads.open(Some(Arc::new(accepted.remote.to_string())));
        let connection = load.connection().clone();
        (Self { connection, common_name: accepted.common_name.clone(), is_encrypted, traffic }, load)
    }
}

/// Serves a client. `answer_whole` is given requests over HTTP/1 that came whole.
pub async fn serve_client<A, F>(
    settings: ConnectionSettings,
    load: OpenLoad,
    info: &ConnectionInfo,
    stream: Stream,
    (answer, answer_whole): (A, Option<Answerer>),
    shutdown: watch::Receiver<bool>,
) -> Result<(), ServeError>
where
    A: Fn(Request<Incoming>, watch::Receiver<bool>) -> F + Send + 'static,
    F: Future<Output = Response<ReplyBody>> + Send + 'static,
{
    let terms = Terms {
        settings,
        window_bytes: window_bytes(load.others()),
        load,
        traffic: info.traffic,
        is_encrypted: info.is_encrypted,
        answer_whole,
    };
    serve_with(terms, stream, answer, shutdown).await
}

/// The window of a connection that comes when so many others are open.
fn window_bytes(others: usize) -> u32 {
    let connections = u32::try_from(others).unwrap_or(u32::MAX).saturating_add(1);
    (WINDOWS_BYTES / connections).clamp(CONNECTION_WINDOW_BYTES_MIN, CONNECTION_WINDOW_BYTES_MAX)
}

/// Serves a connection, which shares the bounds of `loads` with others. `answer` is given each request, and what turns true when
/// the server stops: answers without an end must end then.
pub async fn serve<A, F>(
    settings: ConnectionSettings,
    loads: Arc<Loads>,
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    answer: A,
    shutdown: watch::Receiver<bool>,
) -> Result<(), ServeError>
where
    A: Fn(Request<Incoming>, watch::Receiver<bool>) -> F + Send + 'static,
    F: Future<Output = Response<ReplyBody>> + Send + 'static,
{
    let terms = Terms {
        settings,
        window_bytes: CONNECTION_WINDOW_BYTES_MAX,
        load: loads.open(None),
        traffic: Traffic::All,
        is_encrypted: false,
        answer_whole: None,
    };
    serve_with(terms, stream, answer, shutdown).await
}

/// How one connection is served.
struct Terms {
    settings: ConnectionSettings,
    window_bytes: u32,
    load: OpenLoad,
    traffic: Traffic,
    is_encrypted: bool,
    /// Who answers requests over HTTP/1 that came whole; else they go the way of the others.
    answer_whole: Option<Answerer>,
}

async fn serve_with<A, F>(
    terms: Terms,
    mut stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    answer: A,
    mut shutdown: watch::Receiver<bool>,
) -> Result<(), ServeError>
where
    A: Fn(Request<Incoming>, watch::Receiver<bool>) -> F + Send + 'static,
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
    if !terms.traffic.takes(version, terms.is_encrypted) {
        return Ok(());
    }
    let stream = Rewound { first, stream };
    // Each in a box, so that a connection that waits for long holds no more than its own part.
    match version {
        Version::Http2 => Box::pin(serve_http2(terms, stream, answer, shutdown)).await,
        Version::Http1 => {
            let connection = terms.load.connection();
            let mut serving = Box::pin(http1::serve(stream, answer, terms.answer_whole, connection, shutdown));
            connection.unless_cut(serving.as_mut()).await.unwrap_or(Ok(()))
        }
    }
}

async fn serve_http2<A, F>(
    terms: Terms,
    stream: Rewound<impl AsyncRead + AsyncWrite + Unpin + Send + 'static>,
    answer: A,
    mut shutdown: watch::Receiver<bool>,
) -> Result<(), ServeError>
where
    A: Fn(Request<Incoming>, watch::Receiver<bool>) -> F + Send + 'static,
    F: Future<Output = Response<ReplyBody>> + Send + 'static,
{
    let Terms { settings, window_bytes, load, .. } = terms;
    let mut builder = http2::Builder::new(TokioExecutor::new());
    builder
        .timer(TokioTimer::new())
        .initial_stream_window_size(STREAM_WINDOW_BYTES)
        .initial_connection_window_size(window_bytes)
        .max_concurrent_streams(settings.concurrent_streams_max)
        .max_send_buf_size(SEND_BUFFER_BYTES_MAX)
        .max_pending_accept_reset_streams(GIVEN_UP_MAX)
        .max_header_list_size(HEAD_BYTES_MAX as u32)
        .keep_alive_interval(settings.keep_alive_interval)
        .keep_alive_timeout(settings.keep_alive_timeout)
        .auto_date_header(false);
    let io = TokioIo::new(Guard::new(stream, settings.ping_interval_min));
    let stopping = shutdown.clone();
    let answering = load.connection().clone();
    let service = service_fn(move |request: Request<Incoming>| {
        let wants_head = request.method() == Method::HEAD;
        let ((call, head), answered) = match admit(&answering, &request) {
            Some(permits) => (permits, Either::Left(answer(request, stopping.clone()))),
            None => ((answering.uncounted(), None), Either::Right(ready(busy::too_many(&request)))),
        };
        answered.map(move |response| {
            let response = if wants_head { head_of(response) } else { response };
            Ok::<_, Infallible>(response.map(|body| call.answer(body, head)))
        })
    });
    let mut connection = pin!(builder.serve_connection(io, service));
    tokio::select! {
        result = connection.as_mut() => return Ok(result?),
        () = load.connection().cut() => return Ok(()),
        _ = shutdown.wait_for(|stop| *stop) => connection.as_mut().graceful_shutdown(),
    }
    Ok(connection.await?)
}

/// The permits for a call and for its head; `None` if there is no room.
fn admit(connection: &Opened, request: &Request<Incoming>) -> Option<(Held, Option<Box<Held>>)> {
    let call = connection.take(What::Calls, 1, || busy::need(request))?;
    match busy::head_bytes(request) {
        ..=SMALL_HEAD_BYTES => Some((call, None)),
        bytes => Some((call, Some(Box::new(connection.take(What::Requests, bytes, || busy::need(request))?)))),
    }
}

/// An answer without its content, but for the length. For HTTP/1 hyper does it.
fn head_of(response: Response<ReplyBody>) -> Response<ReplyBody> {
    let (mut parts, body) = response.into_parts();
    if let Some(length) = body.size_hint().exact() {
        parts.headers.entry(CONTENT_LENGTH).or_insert(length.into());
    }
    Response::from_parts(parts, ReplyBody::Empty)
}

/// Why a connection ended early. Nobody but the log wants to know.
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

/// Reads until it is clear what the client speaks.
async fn first_bytes(stream: &mut (impl AsyncRead + Unpin)) -> io::Result<(Bytes, Version)> {
    let mut first = BytesMut::with_capacity(PREFACE.len());
    loop {
        if first.len() >= PREFACE.len() || !PREFACE.starts_with(&first) {
            let version = if first.starts_with(PREFACE) { Version::Http2 } else { Version::Http1 };
            return Ok((first.freeze(), version));
        }
        let room = PREFACE.len() - first.len();
        if (&mut *stream).take(room as u64).read_buf(&mut first).await? == 0 {
            return Ok((first.freeze(), Version::Http1));
        }
    }
}

/// A stream whose first bytes were read already and are given again.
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
            // What it was a part of may be large, and the connection may now wait for long.
            self.first = Bytes::new();
        }
        Poll::Ready(Ok(()))
    }
}

forward_writes!(Rewound<S>: Self { stream, .. } => stream);

#[cfg(test)]
mod tests;
