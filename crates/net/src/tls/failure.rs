//! Logs failed handshakes at a limited rate. The texts are Go's, because operators search their logs for those.

use super::certificate::{CertificateNames, name_text};
use crate::socket::RemoteAddr;
use parking_lot::Mutex;
use quorate_go_compat::{alert_text, io_text};
use rustls::{CertificateError, Error, InvalidMessage, PeerIncompatible};
use std::io;
use std::net::IpAddr;
use std::time::{Duration, Instant};

/// Maximum number of log lines per second about failed handshakes, for one kind of listener.
const LINES_PER_SECOND_MAX: u32 = 10;

/// A rejected connection.
#[derive(Debug, Default)]
pub(super) struct Rejected {
    /// The name that the client asked for.
    pub server_name: String,
    /// The certificate that the client presented.
    pub certificate: Option<Box<CertificateNames>>,
    pub reason: String,
    /// Whether the client merely disconnected. That is logged only at the debug level.
    pub is_eof: bool,
}

impl Rejected {
    pub(super) fn new(server_name: &str, error: &io::Error) -> Self {
        Self {
            server_name: server_name.to_owned(),
            certificate: None,
            reason: handshake_text(error),
            is_eof: error.kind() == io::ErrorKind::UnexpectedEof,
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

/// The text of a handshake with a certificate whose name is not among the allowed ones.
pub const NAME_NOT_ALLOWED: &str = "client certificate authentication failed";

fn certificate_text(error: &CertificateError) -> String {
    let reason = match error {
        // For a client's certificate, this error can come only from the list of allowed names.
        CertificateError::NotValidForName => return NAME_NOT_ALLOWED.to_owned(),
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
    /// The message of every log line.
    message: &'static str,
    state: Mutex<RateWindow>,
}

#[derive(Debug)]
struct RateWindow {
    began: Instant,
    lines: u32,
    suppressed: u64,
}

impl FailureLog {
    pub(super) fn new(message: &'static str) -> Self {
        Self { message, state: Mutex::new(RateWindow { began: Instant::now(), lines: 0, suppressed: 0 }) }
    }

    pub(super) fn write(&self, remote: RemoteAddr, rejected: &Rejected) {
        let Rejected { server_name, certificate, reason, is_eof } = rejected;
        let message = self.message;
        let remote = remote.to_string();
        if *is_eof {
            tracing::debug!("remote-addr" = remote, "server-name" = server_name, error = reason, "{message}");
            return;
        }
        let Some(suppressed) = self.try_admit(Instant::now()) else { return };
        if suppressed > 0 {
            tracing::warn!(lines = suppressed, "{message}: lines about further connections were left out");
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

    /// Returns the number of lines that were suppressed since the last one, or `None` if this line must be suppressed too.
    fn try_admit(&self, now: Instant) -> Option<u64> {
        let mut window = self.state.lock();
        if now.saturating_duration_since(window.began) >= Duration::from_secs(1) {
            window.began = now;
            window.lines = 0;
        }
        if window.lines >= LINES_PER_SECOND_MAX {
            window.suppressed += 1;
            return None;
        }
        window.lines += 1;
        Some(std::mem::take(&mut window.suppressed))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_are_bounded_and_counted() {
        let log = FailureLog::new("rejected");
        let now = Instant::now();
        let written = (0..25).filter(|_| log.try_admit(now).is_some()).count();
        assert_eq!(written, LINES_PER_SECOND_MAX as usize);
        assert_eq!(log.try_admit(now + Duration::from_secs(2)), Some(15));
        assert_eq!(log.try_admit(now + Duration::from_secs(2)), Some(0));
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
