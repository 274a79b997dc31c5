//! One server: its address, and the connection to it, made when it is needed.
//!
//! The invariant: one caller connects at a time, and those who waited for it share what came of it.

use crate::client::connect::{ConnectError, open_outside};
use crate::grpc::request::framed;
use crate::tls::TlsDialer;
use bytes::Bytes;
use http::header::{CONTENT_TYPE, HeaderMap, HeaderValue, TE};
use http::uri::{Authority, Scheme, Uri};
use http::{Request, Version};
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt, Full};
use hyper::client::conn::http2::{self, SendRequest};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use parking_lot::Mutex;
use quorate_go_compat::urls::Address;
use quorate_proto::method::Method;
use std::convert::Infallible;
use std::error::Error;
use std::time::{Duration, Instant};

/// Bytes that a server may send on one stream ahead of being read.
pub const STREAM_WINDOW_BYTES: u32 = 1 << 20;
/// The same for watches, of which thousands can wait for their clients at once.
pub const WATCH_WINDOW_BYTES: u32 = 256 << 10;
/// Bytes that it may send on all streams: as many as HTTP/2 knows, so that one slow reader never holds up another.
const CONNECTION_WINDOW_BYTES: u32 = (1 << 31) - 1;
/// Bytes of a request that wait for the server to take them.
const SEND_BUFFER_BYTES_MAX: usize = 1 << 20;
/// Streams ended early whose last frames may still arrive.
const RESET_STREAMS_MAX: usize = 4_096;
/// How long a server that failed is asked last.
const REST: Duration = Duration::from_secs(1);

/// The body of a request.
pub type RequestBody = UnsyncBoxBody<Bytes, Box<dyn Error + Send + Sync>>;

/// The body of a call with one framed message.
pub fn message_body(framed: Bytes) -> RequestBody {
    Full::new(framed).map_err(|never: Infallible| match never {}).boxed_unsync()
}

/// Why there is no connection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Unreachable {
    pub reason: String,
    /// One side does not take the other's certificate, or speaks no TLS: time does not heal that.
    pub is_refusal: bool,
}

/// How connections to endpoints are made and kept.
pub struct RemoteSettings {
    pub dialer: TlsDialer,
    /// Longest wait for a connection.
    pub dial_timeout: Duration,
    /// Interval of pings, and the longest wait for an answer; `None`: no pings.
    pub keep_alive: Option<(Duration, Duration)>,
    /// Whether connections without a call are asked, too.
    pub pings_idle: bool,
}

/// A server.
pub(super) struct Endpoint {
    pub(super) address: Address,
    stream_window_bytes: u32,
    state: Mutex<State>,
    connecting: tokio::sync::Mutex<()>,
}

#[derive(Default)]
struct State {
    sender: Option<SendRequest<RequestBody>>,
    /// Its last failure, and why.
    failed: Option<(Instant, Unreachable)>,
}

impl Endpoint {
    pub(super) fn new(address: Address, stream_window_bytes: u32) -> Self {
        Self { address, stream_window_bytes, state: Mutex::default(), connecting: tokio::sync::Mutex::default() }
    }

    /// A request to it. `metadata`: everything but what HTTP/2 and gRPC demand.
    pub(super) fn request(&self, method: Method, metadata: HeaderMap, body: RequestBody) -> Request<RequestBody> {
        let mut request = Request::new(body);
        *request.method_mut() = http::Method::POST;
        *request.uri_mut() = self.uri(method.path());
        *request.version_mut() = Version::HTTP_2;
        *request.headers_mut() = metadata;
        request.headers_mut().insert(TE, HeaderValue::from_static("trailers"));
        request.headers_mut().entry(CONTENT_TYPE).or_insert(HeaderValue::from_static("application/grpc"));
        request
    }

    /// Where a request of this path goes.
    fn uri(&self, path: &str) -> Uri {
        let Address { host, port, .. } = &self.address;
        let name = if self.address.is_unix() { "localhost".to_owned() } else { quorate_dns::authority(host, *port) };
        let authority = Authority::try_from(name).unwrap_or_else(|_| Authority::from_static("localhost"));
        let is_encrypted = self.address.is_encrypted();
        let scheme = if is_encrypted { Scheme::HTTPS } else { Scheme::HTTP };
        let uri = Uri::builder().scheme(scheme).authority(authority).path_and_query(path).build();
        uri.expect("paths are those of methods")
    }

    /// The connection, if there is one.
    pub(super) fn connected(&self) -> Option<SendRequest<RequestBody>> {
        self.state.lock().sender.as_ref().filter(|sender| !sender.is_closed()).cloned()
    }

    /// Whether it failed a moment ago.
    pub(super) fn rests(&self) -> bool {
        self.state.lock().failed.as_ref().is_some_and(|(at, _)| at.elapsed() < REST)
    }

    /// Notes that it cannot do its work now.
    pub(super) fn failed(&self, reason: &str) {
        let unreachable = Unreachable { reason: reason.to_owned(), is_refusal: false };
        self.state.lock().failed = Some((Instant::now(), unreachable));
    }

    /// The connection, made if there is none; the error says why not.
    pub(super) async fn connect(&self, settings: &RemoteSettings) -> Result<SendRequest<RequestBody>, Unreachable> {
        let asked = Instant::now();
        let _one = self.connecting.lock().await;
        if let Some(sender) = self.connected() {
            return Ok(sender);
        }
        if let Some((at, reason)) = &self.state.lock().failed
            && *at >= asked
        {
            return Err(reason.clone());
        }
        let connecting = tokio::time::timeout(settings.dial_timeout, self.dial(settings));
        let result = connecting.await.unwrap_or_else(|_| Err(self.unreachable("i/o timeout", false)));
        let mut state = self.state.lock();
        match result {
            Ok(sender) => {
                if state.failed.take().is_some() {
                    tracing::info!(endpoint = self.address.to_string(), "connected to an endpoint again");
                }
                state.sender = Some(sender.clone());
                Ok(sender)
            }
            Err(unreachable) => {
                if state.failed.as_ref().is_none_or(|(_, known)| *known != unreachable) {
                    let (endpoint, error) = (self.address.to_string(), unreachable.reason.as_str());
                    tracing::warn!(endpoint, error, "cannot connect to an endpoint");
                }
                state.failed = Some((Instant::now(), unreachable.clone()));
                Err(unreachable)
            }
        }
    }

    fn unreachable(&self, reason: &str, is_refusal: bool) -> Unreachable {
        Unreachable { reason: format!("dial {}: {reason}", self.address), is_refusal }
    }

    async fn dial(&self, settings: &RemoteSettings) -> Result<SendRequest<RequestBody>, Unreachable> {
        let stream = open_outside(&self.address, &settings.dialer)
            .await
            .map_err(|error| self.unreachable(&error.to_string(), matches!(error, ConnectError::Handshake(_))))?;
        let mut builder = http2::Builder::new(TokioExecutor::new());
        builder
            .timer(TokioTimer::new())
            .initial_stream_window_size(self.stream_window_bytes)
            .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
            .max_concurrent_reset_streams(RESET_STREAMS_MAX)
            .max_send_buf_size(SEND_BUFFER_BYTES_MAX);
        if let Some((interval, timeout)) = settings.keep_alive {
            builder
                .keep_alive_interval(interval)
                .keep_alive_timeout(timeout)
                .keep_alive_while_idle(settings.pings_idle);
        }
        let (mut sender, connection) = builder
            .handshake(TokioIo::new(stream))
            .await
            .map_err(|error| self.unreachable(&error.to_string(), false))?;
        let address = self.address.to_string();
        tokio::spawn(async move {
            if let Err(error) = connection.await {
                tracing::debug!(endpoint = address, error = error.to_string(), "the connection to an endpoint ended");
            }
        });
        // Whoever takes a connection may be paused, or pass it on to nobody: only an answer, whatever it is, shows a server.
        let probe = self.request(Method::HealthCheck, HeaderMap::new(), message_body(framed(&())));
        match sender.send_request(probe).await {
            Ok(_) => Ok(sender),
            Err(error) => Err(self.unreachable(&format!("no answer: {error}"), false)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_name_their_endpoint() {
        let endpoint =
            Endpoint::new(quorate_go_compat::urls::parse_endpoint("https://[::1]:2", false).expect("good"), 1);
        assert_eq!(endpoint.uri("/a.B/C").to_string(), "https://[::1]:2/a.B/C");
    }
}
