//! Asking the peer port of a member over plain HTTP: its members, its version.

use super::dial::{DialError, open};
use super::link::Link;
use bytes::Bytes;
use http::{HeaderMap, HeaderValue, Request, StatusCode};
use http_body_util::{BodyExt, Full, Limited};
use hyper_util::rt::TokioIo;
use prost::Message;
use quorate_go_compat::urls::{Address, parse as parse_url};
use quorate_net::tls::{Stream, TlsDialer};
use std::time::Duration;
use thiserror::Error;

/// Bytes of an answer at the most.
const ANSWER_BYTES_MAX: usize = 1 << 20;

/// Why there is no answer.
#[derive(Debug, Error)]
pub enum FetchError {
    #[error("{0}")]
    Dial(#[from] DialError),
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
    cause.map_or_else(|| error.to_string(), quorate_net::tls::handshake_text)
}

/// An answer.
pub struct Fetched {
    pub status: StatusCode,
    pub headers: HeaderMap,
    pub body: Bytes,
}

/// POSTs a message to a member. Returns the reply at the first URL that gives one, or what went wrong at the last.
pub async fn post<Reply: Message + Default>(
    urls: &[String],
    path: &str,
    message: Vec<u8>,
    dialer: &TlsDialer,
    timeout: Duration,
) -> Result<Reply, String> {
    let mut failure = "it has no usable peer URL".to_owned();
    for address in urls.iter().filter_map(|url| parse_url(url).ok()) {
        let request = Request::post(path).body(Full::from(message.clone())).expect("a path of this program");
        failure = match ask(&address, request, dialer, timeout).await {
            Ok(answer) if answer.status == StatusCode::OK => match Reply::decode(answer.body) {
                Ok(reply) => return Ok(reply),
                Err(_) => "what answers there is no peer port of Quorate".to_owned(),
            },
            Ok(answer) if answer.status == StatusCode::FORBIDDEN => {
                String::from_utf8_lossy(&answer.body).trim().to_owned()
            }
            Ok(answer) => {
                format!("it answers {}, and is no running member of Quorate, or of an older release", answer.status)
            }
            Err(error) => format!("no answer ({error})"),
        };
    }
    Err(failure)
}

/// GETs a path of a member.
pub async fn fetch(
    address: &Address,
    path: &str,
    dialer: &TlsDialer,
    timeout: Duration,
) -> Result<Fetched, FetchError> {
    let request = Request::get(path).body(Full::default()).expect("a path of this program");
    ask(address, request, dialer, timeout).await
}

/// Sends a request whose URI is a path to a server.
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

/// GETs a path of a member over a connection that it opened for this one, as soon as there is one.
pub(super) async fn fetch_reversed(link: &Link, path: &str, timeout: Duration) -> Result<Fetched, FetchError> {
    let request = Request::get(path).header(http::header::HOST, "localhost").body(Full::default());
    let request = request.expect("a path of this program");
    tokio::time::timeout(timeout, async { exchange(link.offers().take().await, request).await }).await?
}

async fn exchange(stream: Stream, request: Request<Full<Bytes>>) -> Result<Fetched, FetchError> {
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
