//! Opens a connection to a member's URL: TCP or a Unix socket, the socket's options, and the TLS handshake.

use crate::socket::Socket;
use crate::tls::{Stream, TlsDialer, handshake_text};
use quorate_go_compat::urls::Address;
use socket2::{SockRef, TcpKeepalive};
use std::io;
use std::time::Duration;
use thiserror::Error;
use tokio::net::{TcpStream, UnixStream};
use tokio::time::timeout;

/// Longest wait for a connection.
pub(super) const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// Longest wait for the TLS handshake.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);
/// The connection is closed if sent bytes stay unacknowledged for this long.
const TCP_USER_TIMEOUT: Duration = Duration::from_secs(5);
/// The idle time before the first TCP keepalive probe, and the interval between probes.
const KEEPALIVE: Duration = Duration::from_secs(15);

/// Why a connection could not be opened.
#[derive(Debug, Error)]
pub enum ConnectError {
    /// No process listens at the address.
    #[error("connection refused")]
    Refused,
    /// The network failed in another way, or the attempt timed out.
    #[error("{0}")]
    Io(#[from] io::Error),
    /// The TLS handshake failed, for example because one side refused the other's certificate.
    #[error("{0}")]
    Handshake(String),
    /// The list of addresses is empty.
    #[error("no usable peer URL")]
    NoAddress,
}

/// Turns off Nagle's algorithm, and makes TCP detect a dead peer. Does nothing for a Unix socket.
pub fn set_socket_options(socket: &Socket) -> io::Result<()> {
    let Socket::Tcp(stream) = socket else { return Ok(()) };
    set_nodelay_and_keepalive(stream)?;
    SockRef::from(stream).set_tcp_user_timeout(Some(TCP_USER_TIMEOUT))
}

/// Turns off Nagle's algorithm, and makes TCP detect a dead peer of an idle connection. The peer may still stop reading.
pub fn set_nodelay_and_keepalive(stream: &TcpStream) -> io::Result<()> {
    stream.set_nodelay(true)?;
    SockRef::from(stream).set_tcp_keepalive(&TcpKeepalive::new().with_time(KEEPALIVE).with_interval(KEEPALIVE))
}

/// Lets the peer of a connection stop reading, which Linux would treat like its death. The caller needs a timeout of its own.
pub fn allow_pauses(stream: &Stream) -> io::Result<()> {
    let Socket::Tcp(stream) = stream.socket() else { return Ok(()) };
    SockRef::from(stream).set_tcp_user_timeout(None)
}

/// Tries the addresses in order. Returns the first connection that opens, and its address.
pub async fn connect(addresses: &[Address]) -> Result<(Socket, &Address), ConnectError> {
    let mut result = Err(ConnectError::NoAddress);
    for address in addresses {
        match await_connection(address, connect_to(address)).await {
            Ok(socket) => {
                set_socket_options(&socket)?;
                return Ok((socket, address));
            }
            Err(error) => result = Err(error),
        }
    }
    result
}

/// Works like [`connect`], and adds TLS if the address's scheme asks for it.
pub async fn open<'a>(addresses: &'a [Address], dialer: &TlsDialer) -> Result<(Stream, &'a Address), ConnectError> {
    let (socket, address) = connect(addresses).await?;
    Ok((upgrade_to_tls(socket, address, dialer).await?, address))
}

/// Adds TLS to a connection if the address's scheme asks for it.
pub async fn upgrade_to_tls(socket: Socket, address: &Address, dialer: &TlsDialer) -> Result<Stream, ConnectError> {
    if !address.is_encrypted() {
        return Ok(Stream::Plain(socket));
    }
    let connecting = timeout(HANDSHAKE_TIMEOUT, dialer.connect(socket, host_name(address)));
    connecting.await.map_err(|_| timed_out())?.map_err(classify)
}

async fn connect_to(address: &Address) -> io::Result<Socket> {
    if address.is_unix() {
        return UnixStream::connect(&address.host).await.map(Socket::Unix);
    }
    quorate_dns::connect((address.host.as_str(), address.port)).await.map(Socket::Tcp)
}

/// Waits for a connection until the timeout. A missing Unix socket counts as refused, since a server removes its file.
async fn await_connection<S>(
    address: &Address,
    connecting: impl Future<Output = io::Result<S>>,
) -> Result<S, ConnectError> {
    timeout(CONNECT_TIMEOUT, connecting).await.map_err(|_| timed_out())?.map_err(|error| match error.kind() {
        io::ErrorKind::ConnectionRefused => ConnectError::Refused,
        io::ErrorKind::NotFound if address.is_unix() => ConnectError::Refused,
        _ => error.into(),
    })
}

/// Returns the host name for the check of the server's certificate and for the `Host` header.
pub fn host_name(address: &Address) -> &str {
    if !address.is_unix() {
        return &address.host;
    }
    let file = address.host.rsplit('/').next().unwrap_or_default();
    file.split(':').next().filter(|name| !name.is_empty()).unwrap_or("localhost")
}

fn timed_out() -> ConnectError {
    io::Error::from(io::ErrorKind::TimedOut).into()
}

/// Separates TLS errors from other I/O errors.
pub fn classify(error: io::Error) -> ConnectError {
    if is_tls_error(&error) { ConnectError::Handshake(handshake_text(&error)) } else { error.into() }
}

/// Returns whether a handshake failed because one side refused the other, and not because the connection broke.
pub(super) fn is_tls_error(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::InvalidData | io::ErrorKind::Other)
}
