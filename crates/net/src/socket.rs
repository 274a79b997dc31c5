//! Common types for TCP and Unix sockets and their addresses, below TLS.
//!
//! Invariant: the file of a Unix socket is removed when its listener is dropped.

use rustix::net::RecvFlags;
use std::fmt;
use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::pin::Pin;
use std::task::{Context, Poll};
use tokio::io::{AsyncRead, AsyncWrite, Interest, ReadBuf};
use tokio::net::{TcpListener, TcpStream, UnixListener, UnixStream};
use tokio::runtime::Handle;

/// A connected socket.
#[derive(Debug)]
pub enum Socket {
    Tcp(TcpStream),
    Unix(UnixStream),
}

/// The address of a connection's other end.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RemoteAddr {
    Ip(SocketAddr),
    /// A local process. The client of a Unix socket has no address.
    Unix,
}

impl fmt::Display for RemoteAddr {
    /// Formats the address as Go does.
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Ip(address) => address.fmt(formatter),
            Self::Unix => formatter.write_str("@"),
        }
    }
}

/// Where a listener is bound.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ListenAddr {
    Ip(SocketAddr),
    Unix(PathBuf),
}

impl fmt::Display for ListenAddr {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Ip(address) => address.fmt(formatter),
            Self::Unix(path) => path.display().fmt(formatter),
        }
    }
}

/// A socket that accepts connections.
#[derive(Debug)]
pub enum ListeningSocket {
    Tcp(TcpListener),
    Unix(UnixSocketFile),
}

/// A unix socket's listener with its file.
#[derive(Debug)]
pub struct UnixSocketFile {
    listener: UnixListener,
    path: PathBuf,
}

impl UnixSocketFile {
    /// Listens at `path`. Replaces an existing file, which a killed process may have left.
    pub fn bind(path: &Path) -> io::Result<Self> {
        match std::fs::remove_file(path) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => {}
        }
        Ok(Self { listener: UnixListener::bind(path)?, path: path.to_owned() })
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }
}

impl Drop for UnixSocketFile {
    fn drop(&mut self) {
        // A file that cannot be removed does no harm, because the next start replaces it.
        let _ = std::fs::remove_file(&self.path);
    }
}

impl ListeningSocket {
    /// Waits for the next connection.
    pub async fn accept(&self) -> io::Result<(Socket, RemoteAddr)> {
        match self {
            Self::Tcp(listener) => {
                let (stream, remote) = listener.accept().await?;
                // A socket for both families gives an IPv4 client an IPv6 address.
                let plain = SocketAddr::new(remote.ip().to_canonical(), remote.port());
                Ok((Socket::Tcp(stream), RemoteAddr::Ip(if plain.is_ipv4() { plain } else { remote })))
            }
            Self::Unix(file) => {
                let (stream, _) = file.listener.accept().await?;
                Ok((Socket::Unix(stream), RemoteAddr::Unix))
            }
        }
    }
}

impl Socket {
    /// Moves the socket to another tokio runtime.
    pub fn moved_to(self, runtime: &Handle) -> io::Result<Self> {
        let _inside = runtime.enter();
        match self {
            Self::Tcp(stream) => TcpStream::from_std(stream.into_std()?).map(Self::Tcp),
            Self::Unix(stream) => UnixStream::from_std(stream.into_std()?).map(Self::Unix),
        }
    }

    /// Turns off Nagle's algorithm, so that small writes are sent at once.
    pub fn set_nodelay(&self) -> io::Result<()> {
        match self {
            Self::Tcp(stream) => stream.set_nodelay(true),
            Self::Unix(_) => Ok(()),
        }
    }

    /// Makes writes wait while the kernel holds `bytes` that it has not sent yet. Bytes in flight do not count.
    pub(crate) fn limit_unsent(&self, bytes: u32) -> io::Result<()> {
        match self {
            Self::Tcp(stream) => socket2::SockRef::from(stream).set_tcp_notsent_lowat(bytes),
            Self::Unix(_) => Ok(()),
        }
    }

    /// Waits for the next byte without consuming it. Returns `None` if the other side has closed the connection.
    pub async fn peek(&self) -> io::Result<Option<u8>> {
        let mut first = [0; 1];
        let count = match self {
            Self::Tcp(stream) => stream.peek(&mut first).await?,
            Self::Unix(stream) => {
                let peek = || Ok(rustix::net::recv(stream, &mut first[..], RecvFlags::PEEK)?.0);
                stream.async_io(Interest::READABLE, peek).await?
            }
        };
        Ok((count > 0).then_some(first[0]))
    }
}

/// Implements `AsyncWrite` for a type by forwarding to its inner stream. The arms select that stream, as in a `match`.
macro_rules! forward_writes {
    ($name:ident $(<$inner:ident>)?: $($form:pat => $stream:ident),*) => {
        impl$(<$inner: AsyncWrite + Unpin>)? AsyncWrite for $name$(<$inner>)? {
            #[inline]
            fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
                match self.get_mut() { $($form => Pin::new($stream).poll_write(cx, bytes),)* }
            }

            #[inline]
            fn poll_write_vectored(
                self: Pin<&mut Self>,
                cx: &mut Context<'_>,
                slices: &[io::IoSlice<'_>],
            ) -> Poll<io::Result<usize>> {
                match self.get_mut() { $($form => Pin::new($stream).poll_write_vectored(cx, slices),)* }
            }

            fn is_write_vectored(&self) -> bool {
                match self { $($form => $stream.is_write_vectored(),)* }
            }

            #[inline]
            fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
                match self.get_mut() { $($form => Pin::new($stream).poll_flush(cx),)* }
            }

            fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
                match self.get_mut() { $($form => Pin::new($stream).poll_shutdown(cx),)* }
            }
        }
    };
}
pub(crate) use forward_writes;

/// Implements `AsyncRead` and `AsyncWrite` for an enum whose variants are streams.
macro_rules! stream_of_variants {
    ($name:ident: $($variant:ident),*) => {
        impl AsyncRead for $name {
            #[inline]
            fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, out: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
                match self.get_mut() { $(Self::$variant(stream) => Pin::new(stream).poll_read(cx, out),)* }
            }
        }

        $crate::socket::forward_writes!($name: $(Self::$variant(stream) => stream),*);
    };
}
pub(crate) use stream_of_variants;

stream_of_variants!(Socket: Tcp, Unix);
