//! Access control for plain HTTP: the allowed host names (`--host-whitelist`) and browser origins (`--cors`).
//!
//! gRPC calls are not checked, because a browser cannot send one without a CORS preflight request.

use crate::grpc::body::ReplyBody;
use crate::reply::refusal;
use http::header::{
    ACCESS_CONTROL_ALLOW_HEADERS, ACCESS_CONTROL_ALLOW_METHODS, ACCESS_CONTROL_ALLOW_ORIGIN, HOST, HeaderMap,
    HeaderValue, ORIGIN,
};
use http::{Request, Response, StatusCode};
use std::collections::BTreeSet;

/// A list of allowed host names or origins.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Allowed {
    /// Every name is allowed.
    Any,
    /// Only these names are allowed.
    Only(BTreeSet<String>),
}

impl Allowed {
    /// Parses a comma-separated list. A `*` in the list allows every name.
    pub fn parse(list: &str) -> Self {
        let names: BTreeSet<String> = list.split(',').map(str::to_owned).collect();
        if names.contains("*") { Self::Any } else { Self::Only(names) }
    }

    fn contains(&self, name: &str) -> bool {
        match self {
            Self::Any => true,
            Self::Only(names) => names.contains(name),
        }
    }
}

/// The optional debug pages. `/debug/vars` is always served.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DebugPages {
    /// `/debug/pprof`.
    pub profiling: bool,
    /// `/debug/requests` and `/debug/events`.
    pub requests: bool,
}

/// The HTTP APIs that the client port serves, and the hosts and origins that may use them.
#[derive(Clone, Debug)]
pub struct HttpSettings {
    /// The origins whose pages may read responses.
    pub origins: Allowed,
    /// The host names that a request may use for this server.
    pub hosts: Allowed,
    /// Whether the JSON gateway is served.
    pub gateway: bool,
    /// Whether etcd's v2 API is served.
    pub v2: bool,
}

impl HttpSettings {
    /// Returns the refusal for a request whose host name is not allowed. This prevents DNS rebinding.
    pub fn refuse_host<B>(&self, request: &Request<B>) -> Option<Response<ReplyBody>> {
        let host = host_name(request);
        if self.hosts.contains(host) {
            return None;
        }
        tracing::warn!(host, "rejecting HTTP request to prevent DNS rebinding attacks");
        Some(refusal(StatusCode::MISDIRECTED_REQUEST, refusal_text(host)))
    }

    /// Returns the value of `Access-Control-Allow-Origin` for a request, or `None` if its origin is not allowed.
    pub fn allowed_origin(&self, headers: &HeaderMap) -> Option<HeaderValue> {
        let any = HeaderValue::from_static("*");
        if self.origins == Allowed::Any {
            return Some(any);
        }
        let origin = headers.get(ORIGIN).cloned().unwrap_or_else(|| HeaderValue::from_static(""));
        origin.to_str().is_ok_and(|name| self.origins.contains(name)).then_some(origin)
    }
}

/// Adds the CORS headers that let pages of `origin` read the response.
pub fn add_cors_headers(headers: &mut HeaderMap, origin: HeaderValue) {
    headers.insert(ACCESS_CONTROL_ALLOW_ORIGIN, origin);
    headers.insert(ACCESS_CONTROL_ALLOW_HEADERS, HeaderValue::from_static("accept, content-type, authorization"));
    headers.insert(ACCESS_CONTROL_ALLOW_METHODS, HeaderValue::from_static("POST, GET, OPTIONS, PUT, DELETE"));
}

/// Returns the request's host without its port. As in Go's `net.SplitHostPort`, an IPv6 address loses its brackets only if it
/// has a port.
fn host_name<B>(request: &Request<B>) -> &str {
    let named = request.uri().authority().map(|authority| authority.as_str());
    let named = named.or_else(|| request.headers().get(HOST).and_then(|host| host.to_str().ok())).unwrap_or("");
    match named.rsplit_once(':') {
        Some((host, _)) => match host.strip_prefix('[').and_then(|host| host.strip_suffix(']')) {
            Some(address) => address,
            None if host.contains(':') => named,
            None => host,
        },
        None => named,
    }
}

fn refusal_text(host: &str) -> String {
    format!(
        "\netcd received your request, but the Host header was unrecognized.\n\nTo fix this, choose one of the following \
         options:\n- Enable TLS, then any HTTPS request will be allowed.\n- Add the hostname you want to use to the \
         whitelist in settings.\n  - e.g. etcd --host-whitelist {host:?}\n\nThis requirement has been added to help \
         prevent \"DNS Rebinding\" attacks (CVE-2018-5702).\n\n"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn settings(origins: &str, hosts: &str) -> HttpSettings {
        HttpSettings { origins: Allowed::parse(origins), hosts: Allowed::parse(hosts), gateway: true, v2: true }
    }

    #[test]
    fn hosts_lose_their_ports() {
        for (given, name) in [
            ("localhost:2379", "localhost"),
            ("localhost", "localhost"),
            ("localhost.:1", "localhost."),
            ("[::1]:2379", "::1"),
            ("localhost:::::", "localhost:::::"),
            ("", ""),
        ] {
            let request = Request::builder().header(HOST, given).body(()).unwrap();
            assert_eq!(host_name(&request), name, "{given}");
        }
    }

    #[test]
    fn only_listed_hosts_are_served() {
        let request = Request::builder().header(HOST, "evil.example:80").body(()).unwrap();
        assert!(settings("*", "*").refuse_host(&request).is_none());
        assert!(settings("*", "good,evil.example").refuse_host(&request).is_none());
        let refused = settings("*", "good").refuse_host(&request).unwrap();
        assert_eq!(refused.status(), StatusCode::MISDIRECTED_REQUEST);
        assert!(refusal_text("evil.example").contains("  - e.g. etcd --host-whitelist \"evil.example\"\n"));
    }

    #[test]
    fn cors_allows_listed_origins() {
        let mut headers = HeaderMap::new();
        assert_eq!(settings("*", "*").allowed_origin(&headers).unwrap(), "*");
        assert_eq!(settings("http://a:1", "*").allowed_origin(&headers), None);
        headers.insert(ORIGIN, HeaderValue::from_static("http://a:1"));
        assert_eq!(settings("http://a:1,http://b:1", "*").allowed_origin(&headers).unwrap(), "http://a:1");
        assert_eq!(settings("http://b:1", "*").allowed_origin(&headers), None);
    }
}
