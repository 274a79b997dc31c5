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
use quorate_net::client::dial::{DialError, dial_for_http1};
use quorate_net::client::http1;
use quorate_net::client::target::Endpoints;
use quorate_net::client::tls::Tls;
use rand::seq::SliceRandom;
use serde_json::Value;
use std::error::Error;
use std::fmt::{self, Display, Formatter};
use std::time::Duration;
use tokio::time::{Instant, timeout_at};

/// Bytes of an answer at the most.
const ANSWER_BYTES_MAX: usize = 1 << 30;
/// Redirections at the most.
const REDIRECTS_MAX: usize = 10;

/// Later releases of Go put this before the reason why a certificate is refused. The v2 client is older.
const VERIFICATION_PREFIX: &str = "tls: failed to verify certificate: ";

/// Why an endpoint did not answer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Miss {
    text: String,
    /// Whether nobody was there at all.
    is_connection: bool,
}

/// Why there is no answer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Fault {
    /// No endpoint answered.
    Cluster(Vec<Miss>),
    /// The time for the whole command is over.
    Deadline,
    /// The cluster publishes no endpoints.
    NoEndpoints,
    /// The server's refusal, or an answer that cannot be understood.
    Refusal(String),
}

impl Display for Fault {
    fn fmt(&self, out: &mut Formatter<'_>) -> fmt::Result {
        match self {
            Self::Cluster(misses) => {
                out.write_str("client: etcd cluster is unavailable or misconfigured")?;
                misses.iter().enumerate().try_for_each(|(at, miss)| writeln!(out, "; error #{at}: {}", miss.text))
            }
            Self::Deadline => out.write_str("context deadline exceeded"),
            Self::NoEndpoints => out.write_str("client: no endpoints available"),
            Self::Refusal(text) => out.write_str(text),
        }
    }
}

impl Fault {
    /// Returns the details that etcdctl prints after the error.
    pub(crate) fn detail(&self) -> Option<String> {
        let Self::Cluster(misses) = self else { return None };
        Some(misses.iter().enumerate().map(|(at, miss)| format!("error #{at}: {}\n", miss.text)).collect())
    }

    /// Whether nobody could be reached.
    pub(crate) fn is_connection(&self) -> bool {
        match self {
            Self::Cluster(misses) => misses.iter().all(|miss| miss.is_connection),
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
    pub(crate) is_wait: bool,
    /// Whether the request must not be retried at another endpoint, because a repetition would fail if the first
    /// attempt took effect.
    pub(crate) is_one_shot: bool,
}

impl HttpRequest {
    pub(crate) fn new(method: &'static str, path: impl Into<String>) -> Self {
        Self { method, path: path.into(), body: None, is_wait: false, is_one_shot: false }
    }

    /// Sets a JSON body.
    pub(crate) fn json(self, value: &Value) -> Self {
        Self { body: Some(("application/json", value.to_string())), ..self }
    }
}

/// An answer.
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

/// The client.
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

/// What an endpoint behind another server has in front of each path.
fn own_path(endpoint: &str) -> &str {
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
    // Colons within brackets are an address's own.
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

    /// Asks one endpoint after the other; `deadline` is for all of it.
    ///
    /// # Errors
    /// No endpoint answered in time.
    pub(crate) async fn ask(&self, asked: &HttpRequest, deadline: Option<Instant>) -> Result<HttpResponse, Fault> {
        let mut misses = Vec::new();
        for endpoint in &self.endpoints {
            if self.debug {
                let data = asked.body.as_ref().map(|(_, text)| format!(" -d {text:?}")).unwrap_or_default();
                eprintln!("cURL Command: curl -X {} {endpoint}{}{data}", asked.method, asked.path);
            }
            let head = (!asked.is_wait && !self.timeout.is_zero()).then(|| Instant::now() + self.timeout);
            let far = Instant::now() + Duration::from_secs(86_400 * 365);
            let until = [head, deadline].into_iter().flatten().min().unwrap_or(far);
            match timeout_at(until, self.follow(endpoint, asked)).await {
                Ok(Ok(answer)) if answer.status / 100 == 5 => {
                    let text = match answer.status {
                        500 | 503 => format!("client: etcd member {endpoint} has no leader"),
                        status => {
                            let reason = StatusCode::from_u16(status).ok().and_then(|status| status.canonical_reason());
                            let reason = reason.unwrap_or_default();
                            format!("client: etcd member {endpoint} returns server error [{reason}]")
                        }
                    };
                    misses.push(Miss { text, is_connection: false });
                }
                Ok(Ok(answer)) => return Ok(answer),
                Ok(Err(miss)) => misses.push(miss),
                Err(_) if deadline.is_some_and(|deadline| deadline <= Instant::now()) => return Err(Fault::Deadline),
                Err(_) => {
                    let text = format!("client: endpoint {endpoint} exceeded header timeout");
                    misses.push(Miss { text, is_connection: false });
                }
            }
            if let Some(miss) = misses.pop_if(|_| asked.is_one_shot) {
                return Err(Fault::Refusal(miss.text));
            }
        }
        Err(Fault::Cluster(misses))
    }

    /// Asks the first endpoint and takes whatever it answers.
    ///
    /// # Errors
    /// Why it did not answer in time.
    pub(crate) async fn ask_raw(&self, asked: &HttpRequest, deadline: Option<Instant>) -> Result<HttpResponse, String> {
        let Some(endpoint) = self.endpoints.first() else { return Err(Fault::NoEndpoints.to_string()) };
        let asking = self.follow(endpoint, asked);
        let answered = match deadline {
            Some(deadline) => timeout_at(deadline, asking).await.map_err(|_| Fault::Deadline.to_string())?,
            None => asking.await,
        };
        answered.map_err(|miss| miss.text)
    }

    async fn follow(&self, endpoint: &str, asked: &HttpRequest) -> Result<HttpResponse, Miss> {
        let mut path = format!("{}{}", own_path(endpoint), asked.path);
        for _ in 0..=REDIRECTS_MAX {
            match self.once(endpoint, asked, &path).await? {
                Ok(answer) => return Ok(answer),
                Err(location) => path = location,
            }
        }
        Err(Miss { text: "client: too many redirects".to_owned(), is_connection: false })
    }

    /// The answer, or where on the same server it is.
    async fn once(
        &self,
        endpoint: &str,
        asked: &HttpRequest,
        path: &str,
    ) -> Result<Result<HttpResponse, String>, Miss> {
        let other = |text: String| Miss { text, is_connection: false };
        if !endpoint.contains("://") {
            let scheme = endpoint.split(':').next().unwrap_or_default();
            return Err(other(format!("unsupported protocol scheme {scheme:?}")));
        }
        let route = Endpoints::read(&[with_port(endpoint)], self.tls.as_ref()).map_err(other)?;
        let target = route.targets.first().expect("one endpoint was read");
        let stream = dial_for_http1(target, route.tls.as_ref()).await.map_err(|error| match &error {
            DialError::Socket { address, reason, .. } => {
                Miss { text: format!("dial {address}: {reason}"), is_connection: true }
            }
            _ => other(error.reason().trim_start_matches(VERIFICATION_PREFIX).to_owned()),
        })?;
        let read = |error: hyper::Error| {
            if let Some(text) = broken_off(&error) {
                return other(text);
            }
            Miss {
                text: if error.is_incomplete_message() { "EOF".to_owned() } else { error.to_string() },
                is_connection: !error.is_incomplete_message(),
            }
        };
        let mut request = Request::builder().method(asked.method).uri(path).header(HOST, &target.name);
        if let Some((name, password)) = &self.credentials {
            request = request.header(AUTHORIZATION, format!("Basic {}", STANDARD.encode(format!("{name}:{password}"))));
        }
        let mut body = Bytes::new();
        if let Some((kind, text)) = &asked.body {
            request = request.header(CONTENT_TYPE, *kind);
            body = text.clone().into();
        }
        let request = request.body(Full::new(body)).map_err(|error| other(error.to_string()))?;
        let reply = http1::send(stream, request).await.map_err(read)?;
        if reply.head.status.is_redirection() {
            let location = reply.head.headers.get(LOCATION).and_then(|value| value.to_str().ok()).unwrap_or_default();
            if !location.starts_with('/') {
                return Err(other("location header not set".to_owned()));
            }
            return Ok(Err(location.to_owned()));
        }
        let status = reply.head.status.as_u16();
        let index = reply.head.headers.get("x-etcd-index").and_then(|value| value.to_str().ok()?.parse().ok());
        let body = reply.body.read(ANSWER_BYTES_MAX).await;
        let body = body.map_err(|error| other(error.to_string()))?;
        Ok(Ok(HttpResponse { status, index: index.unwrap_or(0), body }))
    }
}

/// Why a server broke off an encrypted connection, if it said so: since TLS 1.3 only behind the handshake.
fn broken_off(error: &hyper::Error) -> Option<String> {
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
    fn faults_are_told_in_the_clients_words() {
        let miss = |text: &str| Miss { text: text.to_owned(), is_connection: true };
        let fault = Fault::Cluster(vec![miss("a"), miss("b")]);
        let text = "client: etcd cluster is unavailable or misconfigured; error #0: a\n; error #1: b\n";
        assert_eq!(fault.to_string(), text);
        assert_eq!(fault.detail().as_deref(), Some("error #0: a\nerror #1: b\n"));
        assert!(fault.is_connection() && !Fault::NoEndpoints.is_connection());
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
    fn an_endpoints_own_path_comes_first() {
        for (endpoint, path) in [("http://a:1", ""), ("http://a:1/", ""), ("https://a/b/c/", "/b/c"), ("unix:///a", "")]
        {
            assert_eq!(own_path(endpoint), path);
        }
    }
}
