//! The HTTP/1 client. Each request has a connection of its own.

use super::connect::{ConnectError, open};
use crate::tls::{Stream, TlsDialer};
use bytes::Bytes;
use http::{HeaderMap, HeaderValue, Request, StatusCode};
use http_body_util::{BodyExt, Full, Limited};
use hyper_util::rt::TokioIo;
use quorate_go_compat::urls::Address;
use std::time::Duration;
use thiserror::Error;

/// Maximum size of a response body that [`exchange`] reads.
const ANSWER_BYTES_MAX: usize = 1 << 20;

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
    ask(address, request, dialer, timeout).await
}

/// Connects to a server, sends a request whose URI is a path, and reads the whole response.
pub async fn ask(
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
    let (mut sender, connection) = hyper::client::conn::http1::handshake(TokioIo::new(stream)).await?;
    // It ends with the answer, or with this future, which drops the sender.
    let running = tokio::spawn(connection);
    let response = sender.send_request(request).await?;
    let (status, headers) = (response.status(), response.headers().clone());
    let body = Limited::new(response.into_body(), ANSWER_BYTES_MAX).collect().await.map_err(FetchError::Body)?;
    drop(sender);
    running.abort();
    Ok(Fetched { status, headers, body: body.to_bytes() })
}
