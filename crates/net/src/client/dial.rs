//! Opens a socket to one target, with or without TLS.

use std::io;

use quorate_go_compat::{io_text, urls::host_and_port};
use tokio::net::UnixStream;

use super::connect::is_tls_error;
use super::target::{Location, Target};
use super::tls::Tls;
use crate::socket::Socket;
use crate::tls::{Stream, handshake_text};

/// Why a server could not be reached. It displays as the error of etcd's client, because scripts compare that text.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DialError {
    /// The socket could not be opened. `address` has Go's form, such as `tcp 10.0.0.1:2379`.
    #[error("transport: Error while dialing: dial {address}: {reason}")]
    Socket { address: String, reason: String, kind: io::ErrorKind },
    /// The TLS handshake failed. If one side refused the other, a retry will not help.
    #[error("transport: authentication handshake failed: {reason}")]
    Handshake { reason: String, is_refusal: bool },
    /// The server's first bytes are not the greeting of HTTP/2.
    #[error("error reading server preface: {0}")]
    Preface(String),
    /// The connection broke while HTTP/2 started, or during a call.
    #[error("{0}")]
    Http2(String),
}

impl DialError {
    pub(super) fn timeout(target: &Target) -> Self {
        Self::Socket { address: go_address(target), reason: "i/o timeout".to_owned(), kind: io::ErrorKind::TimedOut }
    }

    /// Returns whether no process listens at the address.
    pub fn is_connection_refused(&self) -> bool {
        matches!(self, Self::Socket { kind: io::ErrorKind::ConnectionRefused, .. })
    }

    /// Returns whether one side refused the other in the TLS handshake.
    pub fn is_tls_refusal(&self) -> bool {
        matches!(self, Self::Handshake { is_refusal: true, .. })
    }

    /// Returns the reason alone, without the address and without the prefixes of Go's libraries.
    pub fn reason(&self) -> &str {
        let (Self::Socket { reason, .. }
        | Self::Handshake { reason, .. }
        | Self::Preface(reason)
        | Self::Http2(reason)) = self;
        reason.strip_prefix("connect: ").unwrap_or(reason)
    }
}

/// Whether a connection goes through the HTTP proxy that the environment names.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Proxy {
    FromEnvironment,
    Never,
}

/// Connects to a target for HTTP/1 requests, which use the environment's proxy only with TLS.
pub async fn dial_for_http1(target: &Target, tls: Option<&Tls>) -> Result<Stream, DialError> {
    let socket = open_socket(target, if tls.is_some() { Proxy::FromEnvironment } else { Proxy::Never }).await?;
    start_tls(socket, target, tls.map(Tls::for_http1).as_ref()).await
}

pub(super) async fn open_socket(target: &Target, proxy: Proxy) -> Result<Socket, DialError> {
    match &target.location {
        Location::Tcp(typed) => {
            // Go takes an address without a host for this machine.
            let address = if typed.starts_with(':') { format!("localhost{typed}") } else { typed.clone() };
            let stream = match host_and_port(&address) {
                Some((host, port)) if proxy == Proxy::FromEnvironment => {
                    quorate_dns::connect_by_environment(host, port).await
                }
                _ => quorate_dns::connect(&address).await,
            };
            let stream = stream.map_err(|error| socket_error(target, &error))?;

            // Nagle's algorithm delays every second call by 40 ms. A socket that keeps it is only slower.
            let _ = stream.set_nodelay(true);
            Ok(Socket::Tcp(stream))
        }
        Location::Unix(path) => {
            UnixStream::connect(path).await.map(Socket::Unix).map_err(|error| socket_error(target, &error))
        }
    }
}

pub(super) async fn start_tls(socket: Socket, target: &Target, tls: Option<&Tls>) -> Result<Stream, DialError> {
    let Some(tls) = tls else { return Ok(Stream::Plain(socket)) };
    let stream = tls.handshake(socket, &target.host_name).await;
    stream.map_err(|error| DialError::Handshake { reason: handshake_text(&error), is_refusal: is_tls_error(&error) })
}

pub(super) fn socket_error(target: &Target, error: &io::Error) -> DialError {
    let address = match &target.location {
        Location::Tcp(typed) if error.kind() == io::ErrorKind::InvalidInput => format!("tcp: address {typed}"),
        _ => go_address(target),
    };
    let reason = match error.kind() {
        io::ErrorKind::ConnectionRefused => "connect: connection refused".to_owned(),
        io::ErrorKind::InvalidInput => "missing port in address".to_owned(),
        _ if error.raw_os_error().is_some() => format!("connect: {}", io_text::reason(error)),
        _ => error.to_string(),
    };
    DialError::Socket { address, reason, kind: error.kind() }
}

fn go_address(target: &Target) -> String {
    match &target.location {
        Location::Tcp(address) => format!("tcp {address}"),
        Location::Unix(path) => format!("unix {}", path.display()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn target(endpoint: &str) -> Target {
        Target::read(endpoint).expect("readable")
    }

    #[tokio::test]
    async fn failures_say_what_was_tried() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").expect("a free port");
        let address = listener.local_addr().expect("bound").to_string();
        drop(listener);
        let failed =
            async |endpoint: &str| dial_for_http1(&target(endpoint), None).await.err().map(|error| error.to_string());
        let start = "transport: Error while dialing: dial";
        let refused = format!("{start} tcp {address}: connect: connection refused");
        assert_eq!(failed(&address).await, Some(refused));
        let missing = format!("{start} unix /nosuch/s: connect: no such file or directory");
        assert_eq!(failed("unix:///nosuch/s").await, Some(missing));
        assert_eq!(failed("127.0.0.1").await, Some(format!("{start} tcp: address 127.0.0.1: missing port in address")));
    }
}
