//! Closes a listener for a while, so that connections to it are refused as if its process had exited.

use super::{LISTEN_BACKLOG, Listener};
use crate::socket::{ListenAddr, ListeningSocket, UnixSocketFile};
use crate::tls::Security;
use socket2::{Domain, SockAddr, SockRef, Socket, Type};
use std::io;
use std::net::{Shutdown, SocketAddr, TcpListener};
use std::path::{Path, PathBuf};

/// A listener that refuses connections until it is opened again.
pub struct ClosedListener {
    place: Place,
    security: Security,
}

enum Place {
    /// The socket stays bound, so that no other process takes the port, and with it the clients.
    Tcp(TcpListener, SocketAddr),
    /// The socket's file is removed.
    Unix(PathBuf),
}

impl Listener {
    /// Stops listening. Connections in the backlog are reset, and accepted ones are not affected.
    pub fn close(self) -> io::Result<ClosedListener> {
        let place = match self.socket {
            ListeningSocket::Tcp(listener) => {
                let address = listener.local_addr()?;
                let listener = listener.into_std()?;
                let socket = SockRef::from(&listener);

                // Linux lets a socket listen again after this. It releases the port only if it has chosen that port itself.
                // In all other cases the socket is still bound, and the second bind fails.
                socket.shutdown(Shutdown::Read)?;
                let _ = socket.bind(&address.into());
                socket.set_reuse_address(false)?;
                Place::Tcp(listener, address)
            }
            ListeningSocket::Unix(file) => Place::Unix(file.path().to_owned()),
        };
        Ok(ClosedListener { place, security: self.security })
    }
}

impl ClosedListener {
    /// Listens again. It fails while another process listens at the address, and may then be repeated.
    pub fn reopen(&self) -> io::Result<Listener> {
        let (address, socket) = match &self.place {
            Place::Tcp(listener, address) => {
                // Without this option, the connections that were accepted earlier would count as other users of the port.
                SockRef::from(listener).set_reuse_address(true)?;
                SockRef::from(listener).listen(LISTEN_BACKLOG as i32)?;
                let listener = tokio::net::TcpListener::from_std(listener.try_clone()?)?;
                (ListenAddr::Ip(*address), ListeningSocket::Tcp(listener))
            }
            Place::Unix(path) if is_listened_at(path)? => return Err(io::ErrorKind::AddrInUse.into()),
            Place::Unix(path) => (ListenAddr::Unix(path.clone()), ListeningSocket::Unix(UnixSocketFile::bind(path)?)),
        };
        Ok(Listener { address, socket, security: self.security.clone() })
    }
}

/// Returns whether a process listens at a Unix socket. It does not wait if that process has a full backlog.
fn is_listened_at(path: &Path) -> io::Result<bool> {
    let socket = Socket::new(Domain::UNIX, Type::STREAM, None)?;
    socket.set_nonblocking(true)?;
    match socket.connect(&SockAddr::unix(path)?) {
        Err(error) => Ok(!matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::ConnectionRefused)),
        Ok(()) => Ok(true),
    }
}
