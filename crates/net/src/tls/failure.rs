//! Logs failed handshakes at a limited rate. The texts are Go's, because operators search their logs for those.

use super::certificate::{CertificateNames, name_text};
use crate::socket::Remote;
use parking_lot::Mutex;
use quorate_go_compat::{alert_text, io_text};
use rustls::{CertificateError, Error, InvalidMessage, PeerIncompatible};
use std::io;
use std::net::IpAddr;
use std::time::{Duration, Instant};

/// Lines about failed handshakes in a second at the most, for one kind of listener.
const LINES_PER_SECOND_MAX: u32 = 10;

/// A rejected connection.
#[derive(Debug, Default)]
pub(super) struct Rejected {
    /// The name that the client asked for.
    pub server_name: String,
    /// The certificate that the client presented.
    pub certificate: Option<CertificateNames>,
    pub reason: String,
    /// Whether the client merely disconnected. That is logged only at the debug level.
    pub is_end: bool,
}

impl Rejected {
    pub(super) fn new(server_name: &str, error: &io::Error) -> Self {
        Self {
            server_name: server_name.to_owned(),
            certificate: None,
            reason: handshake_text(error),
            is_end: error.kind() == io::ErrorKind::UnexpectedEof,
        }
    }
}

/// Returns Go's text for the error of a handshake.
pub fn handshake_text(error: &io::Error) -> String {
    match error.get_ref().and_then(|inner| inner.downcast_ref::<Error>()) {
        Some(error) => tls_text(error),
        None => match error.kind() {
            io::ErrorKind::UnexpectedEof => "EOF".to_owned(),
            io::ErrorKind::ConnectionReset => "read: connection reset by peer".to_owned(),
            io::ErrorKind::BrokenPipe => "write: broken pipe".to_owned(),
            io::ErrorKind::TimedOut => "i/o timeout".to_owned(),
            _ => io_text::reason(error),
        },
    }
}

fn tls_text(error: &Error) -> String {
    match error {
        Error::AlertReceived(alert) => alert_text((*alert).into()),
        Error::NoCertificatesPresented => "tls: client didn't provide a certificate".to_owned(),
        Error::InvalidCertificate(error) => certificate_text(error),
        Error::InvalidMessage(InvalidMessage::InvalidContentType | InvalidMessage::UnknownProtocolVersion) => {
            "tls: first record does not look like a TLS handshake".to_owned()
        }
        Error::PeerIncompatible(
            PeerIncompatible::Tls12NotOffered
            | PeerIncompatible::Tls12NotOfferedOrEnabled
            | PeerIncompatible::SupportedVersionsExtensionRequired
            | PeerIncompatible::ServerDoesNotSupportTls12Or13
            | PeerIncompatible::ServerTlsVersionIsDisabledByOurConfig,
        ) => "tls: client offered only unsupported versions".to_owned(),
        Error::PeerIncompatible(PeerIncompatible::NoCipherSuitesInCommon) => {
            "tls: no cipher suite supported by both client and server".to_owned()
        }
        Error::NoApplicationProtocol => "tls: client requested unsupported application protocols".to_owned(),
        other => format!("tls: {other}"),
    }
}

fn certificate_text(error: &CertificateError) -> String {
    let reason = match error {
        // The only check of names while a client's certificate is judged is that of the allowed ones.
        CertificateError::NotValidForName => return "client certificate authentication failed".to_owned(),
        CertificateError::NotValidForNameContext { expected, presented } => name_text(&expected.to_str(), presented),
        CertificateError::UnknownIssuer => "x509: certificate signed by unknown authority".to_owned(),
        CertificateError::Expired
        | CertificateError::ExpiredContext { .. }
        | CertificateError::NotValidYet
        | CertificateError::NotValidYetContext { .. } => "x509: certificate has expired or is not yet valid".to_owned(),
        CertificateError::InvalidPurpose | CertificateError::InvalidPurposeContext { .. } => {
            "x509: certificate specifies an incompatible key usage".to_owned()
        }
        CertificateError::Other(reason) => format!("x509: {reason}"),
        other => format!("x509: {other}"),
    };
    format!("tls: failed to verify certificate: {reason}")
}

/// Logs at most [`LINES_PER_SECOND_MAX`] failures per second.
#[derive(Debug)]
pub(super) struct FailureLog {
    /// Begins every line.
    message: &'static str,
    state: Mutex<Second>,
}

#[derive(Debug)]
struct Second {
    began: Instant,
    lines: u32,
    left_out: u64,
}

impl FailureLog {
    pub(super) fn new(message: &'static str) -> Self {
        Self { message, state: Mutex::new(Second { began: Instant::now(), lines: 0, left_out: 0 }) }
    }

    pub(super) fn write(&self, remote: Remote, rejected: &Rejected) {
        let Rejected { server_name, certificate, reason, is_end } = rejected;
        let message = self.message;
        let remote = remote.to_string();
        if *is_end {
            tracing::debug!("remote-addr" = remote, "server-name" = server_name, error = reason, "{message}");
            return;
        }
        let Some(left_out) = self.room(Instant::now()) else { return };
        if left_out > 0 {
            tracing::warn!(lines = left_out, "{message}: lines about further connections were left out");
        }
        let addresses = |names: &CertificateNames| names.ip_addresses.iter().map(IpAddr::to_string).collect::<Vec<_>>();
        tracing::warn!(
            "remote-addr" = remote,
            "server-name" = server_name,
            "ip-addresses" = certificate.as_ref().map(|names| addresses(names).join(",")),
            "dns-names" = certificate.as_ref().map(|names| names.dns_names.join(",")),
            error = reason,
            "{message}"
        );
    }

    /// Whether one more line may be written, and how many were left out before it.
    fn room(&self, now: Instant) -> Option<u64> {
        let mut second = self.state.lock();
        if now.saturating_duration_since(second.began) >= Duration::from_secs(1) {
            second.began = now;
            second.lines = 0;
        }
        if second.lines >= LINES_PER_SECOND_MAX {
            second.left_out += 1;
            return None;
        }
        second.lines += 1;
        Some(std::mem::take(&mut second.left_out))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_are_bounded_and_counted() {
        let log = FailureLog::new("rejected");
        let now = Instant::now();
        let written = (0..25).filter(|_| log.room(now).is_some()).count();
        assert_eq!(written, LINES_PER_SECOND_MAX as usize);
        assert_eq!(log.room(now + Duration::from_secs(2)), Some(15));
        assert_eq!(log.room(now + Duration::from_secs(2)), Some(0));
    }

    #[test]
    fn failures_have_gos_words() {
        let text = |error| handshake_text(&io::Error::new(io::ErrorKind::InvalidData, error));
        assert_eq!(
            text(Error::AlertReceived(rustls::AlertDescription::BadCertificate)),
            "remote error: tls: bad certificate"
        );
        assert_eq!(
            text(Error::InvalidCertificate(CertificateError::NotValidForName)),
            "client certificate authentication failed"
        );
        assert_eq!(
            text(Error::InvalidCertificate(CertificateError::UnknownIssuer)),
            "tls: failed to verify certificate: x509: certificate signed by unknown authority"
        );
        assert_eq!(handshake_text(&io::ErrorKind::UnexpectedEof.into()), "EOF");
    }
}
