//! Ends an open connection when the other side's certificate is revoked.
//!
//! Reads and writes check the list, so an idle connection costs nothing, and fails before it carries another byte.

use super::certificate::CertificateNames;
use super::files::{self, RevokedSerials, TlsError};
use super::reload::Reloading;
use crate::socket::Socket;
use std::path::Path;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};
use std::{fmt, io};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio_rustls::TlsStream;

/// A connection looks at the list at most this often, because all threads share its lock.
const CHECK_INTERVAL: Duration = Duration::from_millis(20);

/// A certificate revocation list that follows its file.
pub(super) struct Revocations(Reloading<RevokedSerials>);

impl Revocations {
    pub(super) fn read(path: &Path) -> Result<Self, TlsError> {
        let path = path.to_owned();
        Reloading::new(vec![path.clone()], move || files::revoked_serials(&path)).map(Self)
    }

    /// Fails with etcd's text if one of these serial numbers is revoked.
    pub(super) fn check<'a>(&self, mut serials: impl Iterator<Item = &'a Vec<u8>>) -> Result<(), String> {
        let revoked = self.0.current(Instant::now());
        match serials.find(|serial| revoked.contains(*serial)) {
            Some(serial) => Err(format!("transport: certificate serial {} revoked", quorate_go_compat::hex(serial))),
            None => Ok(()),
        }
    }
}

/// A TLS connection, and the list that may end it.
pub struct Revocable {
    pub(super) inner: TlsStream<Socket>,
    revocations: Option<Arc<Revocations>>,
    /// The serial numbers of the other side's certificates. They are read only if there is a list.
    serials: Vec<Vec<u8>>,
    checked: Instant,
}

impl Revocable {
    pub(super) fn new(inner: TlsStream<Socket>, revocations: Option<Arc<Revocations>>) -> Self {
        let presented = revocations.as_ref().and(inner.get_ref().1.peer_certificates()).unwrap_or_default();
        let serials = presented.iter().filter_map(CertificateNames::read).map(|names| names.serial).collect();
        Self { inner, revocations, serials, checked: Instant::now() }
    }

    pub(super) fn check(&self) -> io::Result<()> {
        self.revocations.as_ref().map_or(Ok(()), |list| list.check(self.serials.iter()).map_err(io::Error::other))
    }

    /// Returns the stream, unless a check is due and fails.
    fn unless_revoked(&mut self) -> io::Result<Pin<&mut TlsStream<Socket>>> {
        if !self.serials.is_empty() && self.checked.elapsed() >= CHECK_INTERVAL {
            self.check()?;
            self.checked = Instant::now();
        }
        Ok(Pin::new(&mut self.inner))
    }
}

impl fmt::Debug for Revocable {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.inner.fmt(formatter)
    }
}

impl AsyncRead for Revocable {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, out: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        self.get_mut().unless_revoked()?.poll_read(cx, out)
    }
}

impl AsyncWrite for Revocable {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.get_mut().unless_revoked()?.poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.get_mut().unless_revoked()?.poll_write_vectored(cx, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.inner.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner).poll_shutdown(cx)
    }
}
