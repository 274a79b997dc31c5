//! The connection to one gRPC server, which is opened on first use.
//!
//! Only one caller connects at a time. The callers that waited meanwhile share its result.

use crate::client::connect::{ConnectError, open_outside};
use crate::client::http2::{self, Pings, RequestBody, Sender, message_body};
use crate::grpc::request::framed;
use crate::tls::TlsDialer;
use http::uri::{Authority, Scheme, Uri};
use http::{HeaderMap, Request};
use parking_lot::Mutex;
use quorate_go_compat::urls::Address;
use quorate_proto::method::Method;
use std::time::{Duration, Instant};

/// How long a server that failed is asked last.
const REST: Duration = Duration::from_secs(1);

/// Why an endpoint could not be reached.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Unreachable {
    pub reason: String,
    /// Whether the TLS handshake failed, so that a retry will not help.
    pub is_refusal: bool,
}

/// How connections to endpoints are made and kept.
pub struct RemoteSettings {
    pub dialer: TlsDialer,
    /// Longest wait for a connection.
    pub dial_timeout: Duration,
    /// The interval and the timeout of keepalive pings, or `None` for no pings.
    pub keep_alive: Option<(Duration, Duration)>,
    /// Whether a connection without calls is pinged, too.
    pub pings_idle: bool,
}

/// A server's address, its connection and its latest failure.
pub(super) struct Endpoint {
    pub(super) address: Address,
    stream_window_bytes: u32,
    state: Mutex<State>,
    connecting: tokio::sync::Mutex<()>,
}

#[derive(Default)]
struct State {
    sender: Option<Sender>,
    /// Its last failure, and why.
    failed: Option<(Instant, Unreachable)>,
}

impl Endpoint {
    pub(super) fn new(address: Address, stream_window_bytes: u32) -> Self {
        Self { address, stream_window_bytes, state: Mutex::default(), connecting: tokio::sync::Mutex::default() }
    }

    /// Builds a request for this server. Adds the headers that gRPC requires to `metadata`.
    pub(super) fn request(&self, method: Method, metadata: HeaderMap, body: RequestBody) -> Request<RequestBody> {
        http2::call_request(self.uri(method.path()), metadata, body)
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
    pub(super) fn connected(&self) -> Option<Sender> {
        self.state.lock().sender.as_ref().filter(|sender| !sender.is_closed()).cloned()
    }

    /// Returns whether the server failed within the last [`REST`].
    pub(super) fn rests(&self) -> bool {
        self.state.lock().failed.as_ref().is_some_and(|(at, _)| at.elapsed() < REST)
    }

    /// Records a failure, so that other servers are preferred for a while.
    pub(super) fn failed(&self, reason: &str) {
        let unreachable = Unreachable { reason: reason.to_owned(), is_refusal: false };
        self.state.lock().failed = Some((Instant::now(), unreachable));
    }

    /// Returns the open connection, or opens one.
    pub(super) async fn connect(&self, settings: &RemoteSettings) -> Result<Sender, Unreachable> {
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

    async fn dial(&self, settings: &RemoteSettings) -> Result<Sender, Unreachable> {
        let stream = open_outside(&self.address, &settings.dialer)
            .await
            .map_err(|error| self.unreachable(&error.to_string(), matches!(error, ConnectError::Handshake(_))))?;
        let pings =
            settings.keep_alive.map(|(interval, timeout)| Pings { interval, timeout, while_idle: settings.pings_idle });
        let started = http2::start(stream, self.address.to_string(), self.stream_window_bytes, pings).await;
        let mut sender = started.map_err(|error| self.unreachable(&error.to_string(), false))?;

        // A paused process, or a proxy without a backend, also accepts connections. Only a response proves a server.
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
