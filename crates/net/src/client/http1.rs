//! The HTTP/1 client. Each request has a connection of its own.

use super::connect::{ConnectError, open};
use crate::grpc::body::Duplex;
use crate::tls::{Stream, TlsDialer};
use bytes::Bytes;
use http::response::Parts;
use http::{HeaderMap, HeaderValue, Request, StatusCode};
use http_body_util::{BodyExt, Full, Limited};
use hyper::body::Incoming;
use hyper::client::conn::http1::{SendRequest, handshake};
use hyper_util::rt::TokioIo;
use quorate_go_compat::urls::Address;
use std::time::Duration;
use thiserror::Error;
use tokio::task::JoinSet;

/// Maximum size of a response body that [`exchange`] reads.
const RESPONSE_BYTES_MAX: usize = 1 << 20;

/// Why a request got no complete response.
#[derive(Debug, Error)]
pub enum FetchError {
    #[error("{0}")]
    Connect(#[from] ConnectError),
    #[error("{}", http_text(.0))]
    Http(#[from] hyper::Error),
    #[error("{0}")]
    Body(Box<dyn std::error::Error + Send + Sync>),
    #[error("no answer in time")]
    Timeout(#[from] tokio::time::error::Elapsed),
}

/// With TLS 1.3, a client learns that its certificate was refused only when it reads.
fn http_text(error: &hyper::Error) -> String {
    let cause = std::error::Error::source(error).and_then(|cause| cause.downcast_ref());
    cause.map_or_else(|| error.to_string(), crate::tls::handshake_text)
}

/// A response with its whole body.
pub struct Fetched {
    pub status: StatusCode,
    pub headers: HeaderMap,
    pub body: Bytes,
}

/// Connects to a server and GETs `path`, which must be a valid URI path.
pub async fn fetch(
    address: &Address,
    path: &str,
    dialer: &TlsDialer,
    timeout: Duration,
) -> Result<Fetched, FetchError> {
    let request = Request::get(path).body(Full::default()).expect("a path of this program");
    connect_and_send(address, request, dialer, timeout).await
}

/// Connects to a server, sends a request whose URI is a path, and reads the whole response.
pub async fn connect_and_send(
    address: &Address,
    mut request: Request<Full<Bytes>>,
    dialer: &TlsDialer,
    timeout: Duration,
) -> Result<Fetched, FetchError> {
    tokio::time::timeout(timeout, async {
        let (stream, _) = open(std::slice::from_ref(address), dialer).await?;
        if let Ok(host) = HeaderValue::try_from(format!("{}:{}", address.host, address.port)) {
            request.headers_mut().insert(http::header::HOST, host);
        }
        exchange(stream, request).await
    })
    .await?
}

/// Sends a request over an open connection, and reads the whole response.
pub async fn exchange(stream: Stream, request: Request<Full<Bytes>>) -> Result<Fetched, FetchError> {
    let Response { head, body } = send(stream, request).await?;
    Ok(Fetched { status: head.status, headers: head.headers, body: body.read(RESPONSE_BYTES_MAX).await? })
}

/// A response whose body has not been read.
pub struct Response {
    pub head: Parts,
    pub body: UnreadBody,
}

/// The body of a response. Dropping it closes the connection.
pub struct UnreadBody {
    incoming: Incoming,
    _sender: SendRequest<Full<Bytes>>,
    /// The task that drives the connection. A `JoinSet` aborts it when it is dropped.
    _connection: JoinSet<hyper::Result<()>>,
}

impl UnreadBody {
    /// Reads the whole body. Fails if it is longer than `bytes_max`.
    pub async fn read(mut self, bytes_max: usize) -> Result<Bytes, FetchError> {
        let collected = Limited::new(&mut self.incoming, bytes_max).collect().await;
        Ok(collected.map_err(FetchError::Body)?.to_bytes())
    }

    /// Discards the body until it ends, or until `bytes_max` of it have arrived.
    pub async fn skip(mut self, bytes_max: usize) -> hyper::Result<()> {
        let mut bytes = 0;
        while bytes < bytes_max
            && let Some(frame) = self.incoming.frame().await
        {
            bytes += frame?.data_ref().map_or(0, Bytes::len);
        }
        Ok(())
    }
}

/// Sends a request over an open connection, and waits for the head of the response. Dropping the future closes the
/// connection.
pub async fn send(stream: impl Duplex + 'static, request: Request<Full<Bytes>>) -> hyper::Result<Response> {
    let (mut sender, connection) = handshake(TokioIo::new(stream)).await?;
    let mut task = JoinSet::new();
    task.spawn(connection);

    let (head, incoming) = sender.send_request(request).await?.into_parts();
    Ok(Response { head, body: UnreadBody { incoming, _sender: sender, _connection: task } })
}
