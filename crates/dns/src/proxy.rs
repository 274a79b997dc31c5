//! Connects to servers through the proxy that the environment names, by the rules of Go's programs.
//!
//! Clients use the proxy, and the members of a cluster never use it between themselves. TLS passes through it unchanged.
//! Invariant: a server on this machine is reached without a proxy.

use crate::connect::{authority, connect};
use http::Uri;
use hyper_util::client::legacy::connect::proxy::Tunnel;
use hyper_util::client::proxy::matcher::{Intercept, Matcher};
use hyper_util::rt::TokioIo;
use ipnet::IpNet;
use std::env;
use std::error::Error;
use std::io;
use std::net::IpAddr;
use tokio::net::TcpStream;
use tower::{Service, service_fn};

/// The port of a proxy that names none.
const PROXY_PORT: u16 = 443;

/// Connects to a server: over the proxy in `HTTPS_PROXY`, unless `NO_PROXY` or a loopback address says otherwise.
///
/// # Errors
/// The server or the proxy cannot be reached, or the proxy refuses the tunnel.
pub async fn connect_by_environment(host: &str, port: u16) -> io::Result<TcpStream> {
    let variable = |name| in_either_case(name, |name| env::var(name).ok());
    if !needs_proxy(&variable("NO_PROXY"), host, port) {
        return connect((host, port)).await;
    }
    match proxy(variable("HTTPS_PROXY")) {
        Some(proxy) => tunnel(&proxy, host, port).await,
        None => connect((host, port)).await,
    }
}

/// Returns the value of an environment variable. As in Go, the lower-case name counts only if the upper-case one has no value.
fn in_either_case(upper_case: &str, look_up: impl Fn(&str) -> Option<String>) -> String {
    look_up(upper_case)
        .filter(|value| !value.is_empty())
        .or_else(|| look_up(&upper_case.to_lowercase()))
        .unwrap_or_default()
}

/// The proxy that a variable names.
fn proxy(value: String) -> Option<Intercept> {
    Matcher::builder().https(value).build_lossy().intercept(&Uri::from_static("https://server"))
}

async fn tunnel(proxy: &Intercept, host: &str, port: u16) -> io::Result<TcpStream> {
    let target = proxy.uri().authority().map(ToString::to_string).unwrap_or_default();
    let failed = |reason: String| io::Error::other(format!("proxy {target}: {reason}"));
    let server = format!("https://{}", authority(host, port));
    let server = Uri::try_from(server).map_err(|error| failed(error.to_string()))?;
    let reach = |proxy: Uri| async move {
        let host = proxy.host().unwrap_or_default().trim_matches(['[', ']']);
        connect((host, proxy.port_u16().unwrap_or(PROXY_PORT))).await.map(TokioIo::new)
    };
    let mut tunnel = Tunnel::new(proxy.uri().clone(), service_fn(reach));
    if let Some(credentials) = proxy.basic_auth() {
        tunnel = tunnel.with_auth(credentials.clone());
    }
    let stream = tunnel.call(server).await;
    Ok(stream
        .map_err(|error| failed(error.source().map_or_else(|| error.to_string(), ToString::to_string)))?
        .into_inner())
}

/// Whether a server is reached over a proxy, if there is one. `exceptions`: `NO_PROXY`.
fn needs_proxy(exceptions: &str, host: &str, port: u16) -> bool {
    let host = host.to_lowercase();
    let address: Option<IpAddr> = host.parse().ok();
    let is_local = host == "localhost" || address.is_some_and(|address| address.is_loopback());
    !is_local && !exceptions.split(',').any(|entry| is_named(&entry.trim().to_lowercase(), &host, address, port))
}

/// Whether an entry of `NO_PROXY` names a server: an address, a network, or a domain, with a port or without.
fn is_named(entry: &str, host: &str, address: Option<IpAddr>, port: u16) -> bool {
    if let Ok(network) = entry.parse::<IpNet>() {
        return address.is_some_and(|address| network.contains(&address));
    }
    let is_name = |name: &str| !name.contains(':') || name.ends_with(']');
    let (name, only_port) = match entry.rsplit_once(':') {
        Some((name, port)) if is_name(name) => (name, Some(port)),
        _ => (entry, None),
    };
    if only_port.is_some_and(|only| only != port.to_string()) {
        return false;
    }
    match (address, name) {
        (_, "*") => only_port.is_none(),
        (_, "") => false,
        (Some(address), _) => name.trim_matches(['[', ']']).parse() == Ok(address),
        (None, _) => {
            let domain = name.strip_prefix("*.").or_else(|| name.strip_prefix('.'));
            let is_below = |domain: &str| host.strip_suffix(domain).is_some_and(|rest| rest.ends_with('.'));
            domain.map_or_else(|| host == name || is_below(name), is_below)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;

    #[test]
    fn exceptions_are_reached_without_a_proxy() {
        for (exceptions, host, expected) in [
            ("", "m1.example.com", true),
            ("", "localhost", false),
            ("", "127.0.0.2", false),
            ("", "::1", false),
            ("", "10.0.0.1", true),
            ("*", "10.0.0.1", false),
            ("a, example.com", "m1.EXAMPLE.com", false),
            ("example.com", "example.com", false),
            ("example.com", "notexample.com", true),
            (".example.com", "example.com", true),
            ("*.example.com", "m1.example.com", false),
            ("example.com:2379", "m1.example.com", false),
            ("example.com:2380", "m1.example.com", true),
            ("10.0.0.0/8", "10.1.2.3", false),
            ("10.0.0.0/8", "11.1.2.3", true),
            ("10.0.0.1", "10.0.0.1", false),
            ("10.0.0.1:1,10.0.0.1:2379", "10.0.0.1", false),
            ("fd00::/16", "fd00::7", false),
            ("fd00::7", "fd00::7", false),
            ("[fd00::7]:2379", "fd00::7", false),
            (",:2379,:", "m1", true),
        ] {
            assert_eq!(needs_proxy(exceptions, host, 2379), expected, "{exceptions:?} {host}");
        }
    }

    /// Answers one request of a proxy's client with `answer`, and returns what it asked.
    async fn asked(answer: &'static str, credentials: &str) -> (io::Result<TcpStream>, String) {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("listen");
        let target = listener.local_addr().expect("an address");
        let serving = tokio::spawn(async move {
            let (mut client, _) = listener.accept().await.expect("accept");
            let mut request = Vec::new();
            while !request.ends_with(b"\r\n\r\n") {
                request.push(client.read_u8().await.expect("read"));
            }
            client.write_all(answer.as_bytes()).await.expect("write");
            String::from_utf8(request).expect("text")
        });
        let proxy = proxy(format!("http://{credentials}{target}")).expect("a proxy");
        let result = tunnel(&proxy, "m1.example.com", 2379).await;
        (result, serving.await.expect("asked"))
    }

    #[tokio::test]
    async fn a_proxy_is_asked_for_the_server() {
        let (result, request) = asked("HTTP/1.1 200 OK\r\n\r\n", "me:a%40b@").await;
        assert!(result.is_ok());
        assert!(request.starts_with("CONNECT m1.example.com:2379 HTTP/1.1\r\n"), "{request}");
        assert!(request.contains("Proxy-Authorization: Basic bWU6YUBi\r\n"), "{request}");
        let (result, _) = asked("HTTP/1.1 403 Forbidden\r\n\r\n", "").await;
        let reason = result.expect_err("refused").to_string();
        assert!(reason.starts_with("proxy 127.0.0.1:") && reason.ends_with("unsuccessful"), "{reason}");
    }

    #[test]
    fn proxies_are_named_with_a_scheme_or_without() {
        let target = |value: &str| proxy(value.to_owned()).map(|proxy| proxy.uri().to_string());
        assert_eq!(target("http://proxy:3128/"), Some("http://proxy:3128/".to_owned()));
        assert_eq!(target("proxy:3128"), Some("http://proxy:3128/".to_owned()));
        assert_eq!(target(""), None);
    }

    #[test]
    fn the_upper_case_variable_wins_unless_it_is_empty() {
        for (upper, expected) in [(Some("upper"), "upper"), (Some(""), "lower"), (None, "lower")] {
            let look_up = |name: &str| if name == "no_proxy" { Some("lower") } else { upper }.map(str::to_owned);
            assert_eq!(in_either_case("NO_PROXY", look_up), expected);
        }
    }
}
