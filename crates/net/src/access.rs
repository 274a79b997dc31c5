//! The settings of plain HTTP, and the check of host names (`--host-whitelist`). [`browser`] checks web pages.

pub mod browser;

use crate::grpc::body::ReplyBody;
use crate::reply::refusal;
use browser::Origins;
use http::header::HOST;
use http::{Request, Response, StatusCode};
use std::collections::BTreeSet;

/// A list of allowed host names.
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
    /// The origins whose pages may send requests, beside the members' own.
    pub origins: Origins,
    /// The host names that a request may use for this server.
    pub hosts: Allowed,
    /// Whether the JSON gateway is served.
    pub gateway: bool,
    /// `--enable-v2`, if it is given.
    pub v2: Option<bool>,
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
}

/// Returns the request's host without its port. As in Go's `net.SplitHostPort`, an IPv6 address loses its brackets only if it
/// has a port.
fn host_name<B>(request: &Request<B>) -> &str {
    let named = authority(request);
    match named.rsplit_once(':') {
        Some((host, _)) => match host.strip_prefix('[').and_then(|host| host.strip_suffix(']')) {
            Some(address) => address,
            None if host.contains(':') => named,
            None => host,
        },
        None => named,
    }
}

/// Returns the host and the port by which the client has called this server.
fn authority<B>(request: &Request<B>) -> &str {
    let named = request.uri().authority().map(|authority| authority.as_str());
    named.or_else(|| request.headers().get(HOST).and_then(|host| host.to_str().ok())).unwrap_or("")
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

    fn settings(hosts: &str) -> HttpSettings {
        HttpSettings { origins: Origins::Any, hosts: Allowed::parse(hosts), gateway: true, v2: None }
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
        assert!(settings("*").refuse_host(&request).is_none());
        assert!(settings("good,evil.example").refuse_host(&request).is_none());
        let refused = settings("good").refuse_host(&request).unwrap();
        assert_eq!(refused.status(), StatusCode::MISDIRECTED_REQUEST);
        assert!(refusal_text("evil.example").contains("  - e.g. etcd --host-whitelist \"evil.example\"\n"));
    }
}
