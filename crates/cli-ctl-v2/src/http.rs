//! The HTTP/1.1 client of the v2 API. It tries the endpoints in turn, and words errors as etcd's Go client does.
//!
//! Invariant: credentials are sent only to endpoints that the flags or the cluster named.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use http_body_util::Full;
use hyper::header::{AUTHORIZATION, CONTENT_TYPE, HOST, LOCATION};
use hyper::{Request, StatusCode};
use quorate_go_compat::alert_text;
use quorate_go_compat::secrets::HIDDEN;
use quorate_net::client::dial::{DialError, dial_for_http1};
use quorate_net::client::http1;
use quorate_net::client::target::Endpoints;
use quorate_net::client::tls::Tls;
use rand::seq::SliceRandom;
use serde_json::Value;
use std::error::Error;
use std::fmt::{self, Display, Formatter};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;
use tokio::time::{Instant, timeout_at};

/// The largest response body that is accepted.
const RESPONSE_BYTES_MAX: usize = 1 << 30;
const REDIRECTS_MAX: usize = 10;

/// Later releases of Go put this before the reason why a certificate is refused. The v2 client is older.
const VERIFICATION_PREFIX: &str = "tls: failed to verify certificate: ";

/// The failure of a request at one endpoint.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct EndpointError {
    text: String,
    /// Whether the connection failed.
    is_connection: bool,
}

/// The failure of a request as a whole.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ClientError {
    /// No endpoint answered.
    Cluster(Vec<EndpointError>),
    /// The time for the whole command is over.
    Deadline,
    /// The cluster publishes no endpoints.
    NoEndpoints,
    /// The server's refusal, or an answer that cannot be understood.
    Refusal(String),
}

impl Display for ClientError {
    fn fmt(&self, out: &mut Formatter<'_>) -> fmt::Result {
        match self {
            Self::Cluster(failures) => {
                out.write_str("client: etcd cluster is unavailable or misconfigured")?;
                failures
                    .iter()
                    .enumerate()
                    .try_for_each(|(at, failure)| writeln!(out, "; error #{at}: {}", failure.text))
            }
            Self::Deadline => out.write_str("context deadline exceeded"),
            Self::NoEndpoints => out.write_str("client: no endpoints available"),
            Self::Refusal(text) => out.write_str(text),
        }
    }
}

impl ClientError {
    /// Returns the details that etcdctl prints after the error.
    pub(crate) fn detail(&self) -> Option<String> {
        let Self::Cluster(failures) = self else { return None };
        Some(failures.iter().enumerate().map(|(at, failure)| format!("error #{at}: {}\n", failure.text)).collect())
    }

    /// Returns whether no endpoint could be reached.
    pub(crate) fn is_connection(&self) -> bool {
        match self {
            Self::Cluster(failures) => failures.iter().all(|failure| failure.is_connection),
            Self::Deadline => true,
            _ => false,
        }
    }
}

/// A request of the v2 API.
#[derive(Clone, Debug)]
pub(crate) struct HttpRequest {
    pub(crate) method: &'static str,
    /// The path, including the query.
    pub(crate) path: String,
    /// The content type and the body.
    pub(crate) body: Option<(&'static str, String)>,
    /// Whether the request is a long poll, which has no timeout.
    pub(crate) is_long_poll: bool,
    /// Whether the request must not be retried at another endpoint, because a repetition would fail if the first
    /// attempt took effect.
    pub(crate) is_one_shot: bool,
}

impl HttpRequest {
    pub(crate) fn new(method: &'static str, path: impl Into<String>) -> Self {
        Self { method, path: path.into(), body: None, is_long_poll: false, is_one_shot: false }
    }

    /// Sets a JSON body.
    pub(crate) fn json(self, value: &Value) -> Self {
        Self { body: Some(("application/json", value.to_string())), ..self }
    }
}

#[derive(Clone, Debug)]
pub(crate) struct HttpResponse {
    pub(crate) status: u16,
    /// `X-Etcd-Index`.
    pub(crate) index: u64,
    pub(crate) body: Bytes,
}

impl HttpResponse {
    /// Parses the body as JSON.
    ///
    /// # Errors
    /// The body is not JSON, for example because another program listens on the port. The message is Go's.
    pub(crate) fn document(&self) -> Result<Value, String> {
        serde_json::from_slice(&self.body).map_err(|error| match self.body.trim_ascii_start().first() {
            None => "unexpected end of JSON input".to_owned(),
            Some(&byte) if !b"{[\"-0123456789tfn".contains(&byte) => {
                format!("invalid character '{}' looking for beginning of value", char::from(byte))
            }
            Some(_) => error.to_string(),
        })
    }
}

/// A client of the v2 API. It opens a connection for each request.
#[derive(Clone)]
pub(crate) struct Client {
    pub(super) endpoints: Vec<String>,
    pub(super) tls: Option<Tls>,
    /// A name and a password.
    pub(super) credentials: Option<(String, String)>,
    /// The timeout for the headers of each response.
    pub(super) timeout: Duration,
    pub(super) debug: bool,
}

/// Returns the body of a request as `--debug` may show it.
fn without_password(body: &str) -> String {
    match serde_json::from_str::<Value>(body) {
        Ok(mut user) if user.get("password").is_some() => {
            user["password"] = HIDDEN.into();
            user.to_string()
        }
        _ => body.to_owned(),
    }
}

/// Returns the path of an endpoint's URL. Behind a reverse proxy, it precedes the path of each request.
fn path_prefix(endpoint: &str) -> &str {
    match endpoint.split_once("://") {
        Some(("http" | "https", rest)) => rest.find('/').map_or("", |at| rest[at..].trim_end_matches('/')),
        _ => "",
    }
}

/// An endpoint with the port that belongs to its scheme, if it names none.
fn with_port(endpoint: &str) -> String {
    let port = if endpoint.starts_with("https://") { 443 } else { 80 };
    let Some((scheme @ ("http" | "https"), rest)) = endpoint.split_once("://") else { return endpoint.to_owned() };
    let (host, path) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
    // Colons within brackets belong to an IPv6 address.
    match host.rsplit_once(':') {
        Some((_, last)) if !last.contains(']') => endpoint.to_owned(),
        _ => format!("{scheme}://{host}:{port}{path}"),
    }
}

impl Client {
    /// Shuffles the endpoints, as etcd's client does to spread its load.
    pub(super) fn shuffle(&mut self) {
        self.endpoints.shuffle(&mut rand::rng());
    }

    /// Sends a request to one endpoint after the other until one responds. `deadline` covers all attempts.
    ///
    /// # Errors
    /// No endpoint answered in time.
    pub(crate) async fn send(
        &self,
        request: &HttpRequest,
        deadline: Option<Instant>,
    ) -> Result<HttpResponse, ClientError> {
        let mut failures = Vec::new();
        for endpoint in &self.endpoints {
            if self.debug {
                let data = request
                    .body
                    .as_ref()
                    .map(|(_, text)| format!(" -d {:?}", without_password(text)))
                    .unwrap_or_default();
                eprintln!("cURL Command: curl -X {} {endpoint}{}{data}", request.method, request.path);
            }
            let head = (!request.is_long_poll && !self.timeout.is_zero()).then(|| Instant::now() + self.timeout);
            let far_future = Instant::now() + Duration::from_secs(86_400 * 365);
            let until = [head, deadline].into_iter().flatten().min().unwrap_or(far_future);
            let is_sent = AtomicBool::new(false);
            let outcome = timeout_at(until, self.send_following_redirects(endpoint, request, &is_sent)).await;
            let is_unanswered = is_sent.load(Relaxed) && !matches!(outcome, Ok(Ok(_)));
            match outcome {
                Ok(Ok(response)) if response.status / 100 == 5 => {
                    let text = match response.status {
                        500 | 503 => format!("client: etcd member {endpoint} has no leader"),
                        status => {
                            let reason = StatusCode::from_u16(status).ok().and_then(|status| status.canonical_reason());
                            let reason = reason.unwrap_or_default();
                            format!("client: etcd member {endpoint} returns server error [{reason}]")
                        }
                    };
                    failures.push(EndpointError { text, is_connection: false });
                }
                Ok(Ok(response)) => return Ok(response),
                Ok(Err(failure)) => failures.push(failure),
                Err(_) if deadline.is_some_and(|deadline| deadline <= Instant::now()) => {
                    return Err(ClientError::Deadline);
                }
                Err(_) => {
                    let text = format!("client: endpoint {endpoint} exceeded header timeout");
                    failures.push(EndpointError { text, is_connection: false });
                }
            }
            let can_move_on = !is_sent.load(Relaxed) && failures.len() < self.endpoints.len();
            if let Some(failure) = failures.pop_if(|_| request.is_one_shot && !can_move_on) {
                return Err(ClientError::Refusal(failure.text));
            }

            // The member may have applied the write, or may apply it when it wakes up.
            if is_unanswered && request.method != "GET" {
                break;
            }
        }
        Err(ClientError::Cluster(failures))
    }

    /// Sends a request to the first endpoint only, and returns its response whatever the status.
    ///
    /// # Errors
    /// The request failed or timed out.
    pub(crate) async fn send_to_first(
        &self,
        request: &HttpRequest,
        deadline: Option<Instant>,
    ) -> Result<HttpResponse, String> {
        let Some(endpoint) = self.endpoints.first() else { return Err(ClientError::NoEndpoints.to_string()) };
        let is_sent = AtomicBool::new(false);
        let sending = self.send_following_redirects(endpoint, request, &is_sent);
        let result = match deadline {
            Some(deadline) => timeout_at(deadline, sending).await.map_err(|_| ClientError::Deadline.to_string())?,
            None => sending.await,
        };
        result.map_err(|failure| failure.text)
    }

    async fn send_following_redirects(
        &self,
        endpoint: &str,
        request: &HttpRequest,
        is_sent: &AtomicBool,
    ) -> Result<HttpResponse, EndpointError> {
        let mut path = format!("{}{}", path_prefix(endpoint), request.path);
        for _ in 0..=REDIRECTS_MAX {
            match self.send_once(endpoint, request, &path, is_sent).await? {
                Hop::Response(response) => return Ok(response),
                Hop::Redirect(location) => path = location,
            }
        }
        Err(EndpointError { text: "client: too many redirects".to_owned(), is_connection: false })
    }

    /// Makes one HTTP request, and sets `is_sent` once it is connected.
    async fn send_once(
        &self,
        endpoint: &str,
        request: &HttpRequest,
        path: &str,
        is_sent: &AtomicBool,
    ) -> Result<Hop, EndpointError> {
        let other = |text: String| EndpointError { text, is_connection: false };
        if !endpoint.contains("://") {
            let scheme = endpoint.split(':').next().unwrap_or_default();
            return Err(other(format!("unsupported protocol scheme {scheme:?}")));
        }
        // In this API only the scheme decides on TLS, whatever the flags are.
        let tls = self.tls.as_ref().filter(|_| !endpoint.starts_with("unix:"));
        let route = Endpoints::read(&[with_port(endpoint)], tls).map_err(other)?;
        let target = route.targets.first().expect("one endpoint was read");
        let stream = dial_for_http1(target, route.tls.as_ref()).await.map_err(|error| match &error {
            DialError::Socket { address, reason, .. } => {
                EndpointError { text: format!("dial {address}: {reason}"), is_connection: true }
            }
            _ => other(error.reason().trim_start_matches(VERIFICATION_PREFIX).to_owned()),
        })?;
        let read = |error: hyper::Error| {
            if let Some(text) = tls_alert_text(&error) {
                return other(text);
            }
            EndpointError {
                text: if error.is_incomplete_message() { "EOF".to_owned() } else { error.to_string() },
                is_connection: !error.is_incomplete_message(),
            }
        };
        let mut builder = Request::builder().method(request.method).uri(path).header(HOST, &target.name);
        if let Some((name, password)) = &self.credentials {
            builder = builder.header(AUTHORIZATION, format!("Basic {}", STANDARD.encode(format!("{name}:{password}"))));
        }
        let mut body = Bytes::new();
        if let Some((kind, text)) = &request.body {
            builder = builder.header(CONTENT_TYPE, *kind);
            body = text.clone().into();
        }
        let outgoing = builder.body(Full::new(body)).map_err(|error| other(error.to_string()))?;
        is_sent.store(true, Relaxed);
        let reply = http1::send(stream, outgoing).await.map_err(read)?;
        if reply.head.status.is_redirection() {
            let location = reply.head.headers.get(LOCATION).and_then(|value| value.to_str().ok()).unwrap_or_default();
            if !location.starts_with('/') {
                return Err(other("location header not set".to_owned()));
            }
            return Ok(Hop::Redirect(location.to_owned()));
        }
        let status = reply.head.status.as_u16();
        let index = reply.head.headers.get("x-etcd-index").and_then(|value| value.to_str().ok()?.parse().ok());
        let body = reply.body.read(RESPONSE_BYTES_MAX).await;
        let body = body.map_err(|error| other(error.to_string()))?;
        Ok(Hop::Response(HttpResponse { status, index: index.unwrap_or(0), body }))
    }
}

/// The result of one HTTP request.
enum Hop {
    Response(HttpResponse),
    /// Another path on the same server.
    Redirect(String),
}

/// Returns the text of the TLS alert that caused an error, if any. In TLS 1.3 such an alert can arrive after the handshake.
fn tls_alert_text(error: &hyper::Error) -> Option<String> {
    let mut causes = std::iter::successors(error.source(), |&cause| cause.source());
    causes.find_map(|cause| match cause.downcast_ref::<std::io::Error>()?.get_ref()?.downcast_ref()? {
        rustls::Error::AlertReceived(alert) => Some(alert_text((*alert).into())),
        _ => None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_go_compat::percent::escaped;

    #[test]
    fn errors_match_the_go_client() {
        let failure = |text: &str| EndpointError { text: text.to_owned(), is_connection: true };
        let error = ClientError::Cluster(vec![failure("a"), failure("b")]);
        let text = "client: etcd cluster is unavailable or misconfigured; error #0: a\n; error #1: b\n";
        assert_eq!(error.to_string(), text);
        assert_eq!(error.detail().as_deref(), Some("error #0: a\nerror #1: b\n"));
        assert!(error.is_connection() && !ClientError::NoEndpoints.is_connection());
        assert_eq!(escaped(b"a b/\xff~"), "a+b%2F%FF~");
    }

    #[test]
    fn an_endpoint_without_a_port_has_that_of_its_scheme() {
        for (endpoint, expected) in [
            ("http://a", "http://a:80"),
            ("https://a/b", "https://a:443/b"),
            ("https://a:1/b:2", "https://a:1/b:2"),
            ("http://[::1]", "http://[::1]:80"),
            ("http://[::1]:2/", "http://[::1]:2/"),
            ("unix:///a", "unix:///a"),
        ] {
            assert_eq!(with_port(endpoint), expected);
        }
    }

    #[test]
    fn the_path_of_an_endpoint_is_a_prefix() {
        for (endpoint, path) in [("http://a:1", ""), ("http://a:1/", ""), ("https://a/b/c/", "/b/c"), ("unix:///a", "")]
        {
            assert_eq!(path_prefix(endpoint), path);
        }
    }
}
