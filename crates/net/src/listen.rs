//! Binds listening sockets and accepts their connections. This module does not know which services they carry.
//!
//! Invariant: the number of connections is bounded, and a slow TLS handshake delays no other connection.

mod closed;
mod limit;

pub use closed::ClosedListener;
pub use limit::{ConnectionLimit, ensure_files};

use crate::client_threads::ClientThreads;
use crate::log_throttle::LogThrottle;
use crate::socket::{ListenAddr, ListeningSocket, UnixSocketFile};
use crate::tls::{Accepted, Preference, Security, TlsAcceptor};
use anyhow::Context;
use quorate_go_compat::urls::Address;
use socket2::{SockRef, TcpKeepalive};
use std::borrow::Borrow;
use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, ToSocketAddrs};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::net::TcpSocket;
use tokio::sync::watch;

/// Connections waiting to be accepted. Linux lowers the number to `net.core.somaxconn`, so that setting decides, as for etcd.
const LISTEN_BACKLOG: u32 = i32::MAX as u32;
/// The idle time before the first TCP keepalive probe, and the interval between probes, as in etcd.
const KEEP_ALIVE: Duration = Duration::from_secs(30);
/// How long to retry an address that an exiting process may still hold, and the pause between two attempts.
const IN_USE_WAIT: Duration = Duration::from_secs(1);
const IN_USE_PAUSE: Duration = Duration::from_millis(50);
/// Pause after a failed accept (out of file descriptors).
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

/// `--socket-reuse-port`: whether several processes may listen on one port.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum ReusePort {
    Yes,
    No,
}

/// A listening socket with its TLS settings.
pub struct Listener {
    pub address: ListenAddr,
    pub socket: ListeningSocket,
    pub security: Security,
}

impl Listener {
    /// Returns the listener's URL. If it serves both plaintext and TLS, the URL has the plaintext scheme.
    pub fn url(&self) -> String {
        let (plain, encrypted) = match self.address {
            ListenAddr::Ip(_) => ("http", "https"),
            ListenAddr::Unix(_) => ("unix", "unixs"),
        };
        let scheme = if matches!(self.security, Security::Tls(_)) { encrypted } else { plain };
        format!("{scheme}://{}", self.address)
    }
}

/// An address that is bound but does not listen yet. Clients are refused, so they try another member at once.
pub struct BoundSocket {
    address: Address,
    pending: UnopenedSocket,
    security: Security,
}

enum UnopenedSocket {
    Tcp(TcpSocket),
    /// The socket's file is created only after this process has locked the data directory, because it would replace the file
    /// of a running member.
    Unix(PathBuf),
}

/// Binds every address. An error names the address that failed. If a host and port are given with both http and https,
/// one socket serves both. `acceptor` must be set if any address uses TLS.
pub fn bind_all(
    addresses: &[Address],
    acceptor: Option<&Arc<TlsAcceptor>>,
    reuse_port: ReusePort,
) -> anyhow::Result<Vec<BoundSocket>> {
    let mut wanted: Vec<(&Address, Security)> = Vec::new();
    for address in addresses {
        let security = match address.scheme.as_str() {
            "https" | "unixs" => Security::Tls(acceptor.context("an https URL without a certificate")?.clone()),
            _ => Security::Plain,
        };
        let is_same = |(known, _): &&mut (&Address, Security)| known.is_same_socket(address);
        match wanted.iter_mut().find(is_same) {
            Some((known, both)) if known.scheme != address.scheme => {
                *both = Security::Either(acceptor.context("an https URL without a certificate")?.clone());
            }
            Some(_) => {}
            None => wanted.push((address, security)),
        }
    }
    let bind_one = |(address, security): (&Address, Security)| {
        // If an IPv6 address is listed with the same port, `0.0.0.0` binds only IPv4.
        let has_ipv6_twin = addresses.iter().any(|other| other.port == address.port && other.host.contains(':'));
        let pending = match address.is_unix() {
            true => UnopenedSocket::Unix(PathBuf::from(&address.host)),
            false => UnopenedSocket::Tcp(
                bind_tcp(address, reuse_port, !has_ipv6_twin).with_context(|| cannot_listen(address))?,
            ),
        };
        Ok(BoundSocket { address: address.clone(), pending, security })
    };
    wanted.into_iter().map(bind_one).collect()
}

fn cannot_listen(address: &Address) -> String {
    format!("cannot listen on {address}")
}

/// Starts to listen on the claimed addresses. Connections then queue until they are accepted.
pub fn listen_all(sockets: Vec<BoundSocket>) -> anyhow::Result<Vec<Listener>> {
    sockets.into_iter().map(BoundSocket::listen).collect()
}

impl BoundSocket {
    /// Lets connections queue before the socket is served. It fails if another socket listens on the address.
    pub fn listen_early(&self) -> anyhow::Result<()> {
        let UnopenedSocket::Tcp(socket) = &self.pending else { return Ok(()) };
        SockRef::from(socket).listen(LISTEN_BACKLOG.cast_signed()).with_context(|| cannot_listen(&self.address))
    }

    fn listen(self) -> anyhow::Result<Listener> {
        let Self { address, pending, security } = self;
        let listen = || {
            io::Result::Ok(match pending {
                UnopenedSocket::Unix(path) => {
                    (ListenAddr::Unix(path.clone()), ListeningSocket::Unix(UnixSocketFile::bind(&path)?))
                }
                UnopenedSocket::Tcp(socket) => {
                    let listener = socket.listen(LISTEN_BACKLOG)?;
                    (ListenAddr::Ip(listener.local_addr()?), ListeningSocket::Tcp(listener))
                }
            })
        };
        let (address, socket) = listen().with_context(|| cannot_listen(&address))?;
        Ok(Listener { address, socket, security })
    }
}

/// Listens on one TCP address with the socket options of a member.
pub fn listen_tcp(host: &str, port: u16) -> anyhow::Result<tokio::net::TcpListener> {
    let address = Address { scheme: "http".to_owned(), host: host.to_owned(), port };
    Ok(bind_tcp(&address, ReusePort::No, true)?.listen(LISTEN_BACKLOG)?)
}

fn bind_tcp(address: &Address, reuse_port: ReusePort, may_take_ipv6: bool) -> anyhow::Result<TcpSocket> {
    let host = if address.host.is_empty() { "::" } else { address.host.as_str() };
    let mut candidates: Vec<SocketAddr> = (host, address.port).to_socket_addrs()?.collect();
    // Like Go: a name is bound at its IPv4 address if it has one.
    candidates.sort_by_key(SocketAddr::is_ipv6);

    // Like Go: either wildcard takes both families, or IPv4 alone on a machine without IPv6.
    let named = candidates.first().copied().filter(|first| first.ip().is_unspecified());
    if named.is_some_and(|wildcard| may_take_ipv6 || wildcard.is_ipv6()) {
        candidates = vec![(Ipv6Addr::UNSPECIFIED, address.port).into(), (Ipv4Addr::UNSPECIFIED, address.port).into()];
    }

    let mut result = Err(anyhow::anyhow!("no address"));
    for candidate in candidates {
        let bind = || {
            let socket = if candidate.is_ipv4() { TcpSocket::new_v4()? } else { TcpSocket::new_v6()? };
            if candidate.ip() == Ipv6Addr::UNSPECIFIED {
                SockRef::from(&socket).set_only_v6(false)?;
            }
            socket.set_reuseaddr(true)?;
            socket.set_reuseport(reuse_port == ReusePort::Yes)?;
            // Accepted connections inherit this. Without it, the watches of a client whose machine is gone would never end.
            SockRef::from(&socket)
                .set_tcp_keepalive(&TcpKeepalive::new().with_time(KEEP_ALIVE).with_interval(KEEP_ALIVE))?;
            socket.bind(candidate)?;
            Ok(socket)
        };
        let began = Instant::now();
        let bound = loop {
            match bind() {
                Err(error) if is_address_in_use(&error) && began.elapsed() < IN_USE_WAIT => {
                    std::thread::sleep(IN_USE_PAUSE)
                }
                bound => break bound,
            }
        };
        match bound {
            Ok(socket) => return Ok(socket),
            Err(error) => {
                let tries_next = !is_address_in_use(&error);
                // The text is Go's, because scripts search for it.
                result = Err(error).with_context(|| format!("listen tcp {}: bind", named.unwrap_or(candidate)));
                // If the address is in use, do not fall back to the name's other address, which its clients do not use.
                if !tries_next {
                    break;
                }
            }
        }
    }
    result
}

fn is_address_in_use(error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::AddrInUse
}

/// Accepts connections until the server stops, and serves each in its own task on one of `threads`. Each connection
/// counts toward `limit`.
pub async fn accept_all<F>(
    listener: impl Borrow<Listener>,
    limit: ConnectionLimit,
    threads: &ClientThreads,
    stopped: watch::Receiver<bool>,
    serve: impl Fn(Accepted) -> F + Clone + Send + 'static,
) where
    F: Future<Output = ()> + Send + 'static,
{
    accept_preferring(Preference::Http2, listener, limit, threads, stopped, serve).await;
}

/// Works like [`accept_all`], but lets the caller choose the protocol of a TLS client that offers both.
pub async fn accept_preferring<F>(
    preference: Preference,
    listener: impl Borrow<Listener>,
    limit: ConnectionLimit,
    threads: &ClientThreads,
    mut stopped: watch::Receiver<bool>,
    serve: impl Fn(Accepted) -> F + Clone + Send + 'static,
) where
    F: Future<Output = ()> + Send + 'static,
{
    let Listener { address, socket, security } = listener.borrow();
    let warnings = LogThrottle::new();
    loop {
        // Handshakes have their own limit. A TLS connection takes its permit after the handshake, so that a slow handshake
        // does not use up the connection limit.
        let held = match security.is_plain() {
            true => Some(limit.acquire().await),
            false => None,
        };
        let accepted = tokio::select! {
            accepted = socket.accept() => accepted,
            _ = stopped.wait_for(|stopped| *stopped) => return,
        };
        let (connection, remote) = match accepted {
            Ok(accepted) => accepted,
            Err(error) => {
                if warnings.is_due() {
                    tracing::warn!(
                        address = address.to_string(),
                        error = error.to_string(),
                        "cannot accept a connection of a client"
                    );
                }
                tokio::time::sleep(ACCEPT_PAUSE).await;
                continue;
            }
        };
        if !limit.has_files_for(&connection) {
            continue;
        }

        // With Nagle's algorithm, a call takes 44 ms. A socket that refuses the option is broken, and soon fails anyway.
        let _ = connection.set_nodelay();
        let (serve, security, limit) = (serve.clone(), security.clone(), limit.clone());
        let mut stopped = stopped.clone();
        let serve_socket = |connection| async move {
            // Box the future, so that the connection does not keep the memory of its handshake.
            let accepting = Box::pin(security.accept_preferring(preference, connection, remote));
            let accepted = tokio::select! {
                accepted = accepting => accepted,
                _ = stopped.wait_for(|stopped| *stopped) => None,
            };
            let Some(accepted) = accepted else { return };
            let Some(permit) = held.or_else(|| limit.try_acquire()) else { return };
            serve(accepted).await;
            drop(permit);
        };
        if let Err(error) = threads.serve(connection, serve_socket) {
            tracing::warn!("remote-addr" = remote.to_string(), error = error.to_string(), "cannot serve a connection");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::socket::Socket;

    #[tokio::test]
    async fn listeners_enable_tcp_keepalive() {
        let address = Address { scheme: "http".to_owned(), host: "127.0.0.1".to_owned(), port: 0 };
        let claimed = bind_all(&[address], None, ReusePort::No).expect("a free port");
        let Ok([Listener { address: ListenAddr::Ip(bound), socket, .. }]) =
            listen_all(claimed).map(<[_; 1]>::try_from).expect("free")
        else {
            panic!("one TCP socket")
        };
        let _client = tokio::net::TcpStream::connect(bound).await.expect("listening");
        let (Socket::Tcp(accepted), _) = socket.accept().await.expect("a client") else { panic!("a TCP connection") };
        let socket = SockRef::from(&accepted);
        assert!(socket.keepalive().expect("an option"));
        assert_eq!(socket.tcp_keepalive_time().expect("an option"), KEEP_ALIVE);
    }

    #[tokio::test]
    async fn a_name_in_use_is_not_bound_at_its_other_address() {
        let other = std::net::TcpListener::bind("127.0.0.1:0").expect("a free port");
        let port = other.local_addr().expect("an address").port();
        let address = Address { scheme: "http".to_owned(), host: "localhost".to_owned(), port };
        let reason = bind_all(&[address], None, ReusePort::No).map(drop).expect_err("it is taken").to_string();
        assert!(reason.starts_with("cannot listen on http://localhost:"), "{reason}");
    }
}
