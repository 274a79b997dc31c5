//! The server's side of TLS: performs the handshake, and checks the client's certificate.

use super::certificate::CertificateNames;
use super::chain::Presenter;
use super::credential::{Credential, are_related};
use super::failure::{FailureLog, Rejected};
use super::files::{self, CertificateAuthorities, TlsError};
use super::handshakes::{HandshakeCancelled, Handshakes};
use super::reload::Reloading;
use super::remote_address::{self, SystemResolver};
use super::revocable::Revocable;
use super::settings::{GeneratedCertificate, TlsSettings};
use super::sources::{OwnKeyPair, Sources};
use super::stream::Stream;
use super::verify::{ClientVerifier, verify};
use super::{generated, suites};
use crate::socket::{RemoteAddr, Socket};
use parking_lot::Mutex;
use rustls::ServerConfig;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::NoServerSessionStorage;
use rustls::sign::SingleCertAndKey;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};
use tokio::io::AsyncWriteExt;
use tokio_rustls::{LazyConfigAcceptor, TlsStream};

/// The first byte of every TLS connection: a record that holds a handshake.
const HANDSHAKE_RECORD: u8 = 0x16;
/// How long the TLS shutdown of a rejected connection may take.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(1);
/// How often the expiry of a generated certificate is checked.
const RENEWAL_INTERVAL: Duration = Duration::from_secs(3600);

/// The kind of port that a listener serves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ListenerKind {
    Client,
    Peer,
    Metrics,
}

impl ListenerKind {
    /// Returns the log message for a rejected connection. As in etcd, the client port and the metrics port share one.
    fn rejection(self) -> &'static str {
        match self {
            Self::Client | Self::Metrics => "rejected connection on client endpoint",
            Self::Peer => "rejected connection on peer endpoint",
        }
    }

    /// Returns the ALPN protocols that the listener offers.
    fn protocols(self) -> Vec<Vec<u8>> {
        match self {
            Self::Client | Self::Metrics => vec![b"h2".to_vec(), b"http/1.1".to_vec()],
            Self::Peer => vec![b"http/1.1".to_vec()],
        }
    }

    /// Returns whether a certificate must name the address from which it connects. In etcd, only the client port skips this
    /// check.
    fn checks_addresses(self) -> bool {
        self != Self::Client
    }
}

/// The protocol that a client gets if it offers both.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Preference {
    Http2,
    Http1,
}

/// Whether a listener requires TLS.
#[derive(Clone)]
pub enum Security {
    /// Plaintext only.
    Plain,
    /// TLS only.
    Tls(Arc<TlsAcceptor>),
    /// Both, because the address was given with http and with https. A connection's first byte decides.
    Either(Arc<TlsAcceptor>),
}

/// A connection that has passed all checks of its listener.
pub struct Accepted {
    pub stream: Stream,
    /// The common name of the client's verified certificate. It is set only with `--client-cert-auth`.
    pub common_name: Option<Arc<str>>,
    /// The client's address.
    pub remote: RemoteAddr,
}

impl Accepted {
    pub fn plain(socket: Socket, remote: RemoteAddr) -> Self {
        Self { stream: Stream::Plain(socket), common_name: None, remote }
    }
}

/// Performs the TLS handshakes for one kind of listener, with certificates that follow their files.
pub struct TlsAcceptor {
    sources: Sources<ListenerConfig>,
    uses_common_name: bool,
    has_allowed_names: bool,
    checks_addresses: bool,
    handshakes: Handshakes,
    failures: FailureLog,
    renewal: Option<Renewal>,
}

/// Renews the generated certificate of a server that runs for longer than the certificate is valid.
struct Renewal {
    generated: GeneratedCertificate,
    next_check: Mutex<Instant>,
}

impl Renewal {
    fn new(generated: GeneratedCertificate) -> Self {
        Self { generated, next_check: Mutex::new(Instant::now() + RENEWAL_INTERVAL) }
    }

    fn renew_when_due(&self) {
        let now = Instant::now();
        let mut next_check = self.next_check.lock();
        if now < *next_check {
            return;
        }
        *next_check = now + RENEWAL_INTERVAL;
        if let Err(error) = generated::ensure(&self.generated, SystemTime::now()) {
            tracing::error!(error = error.to_string(), "cannot renew a certificate that expires");
        }
    }
}

/// The server configuration that is built from the TLS files.
struct ListenerConfig {
    config: Arc<ServerConfig>,
    /// When the server's certificate expires, in seconds since 1970.
    not_after: i64,
    /// The server's certificate, with its chain.
    own: Vec<CertificateDer<'static>>,
    /// `None` if the listener asks for no certificate.
    authorities: Option<CertificateAuthorities>,
}

impl TlsAcceptor {
    /// Reads the TLS files. Generates the certificate first if the settings ask for that.
    pub fn new(endpoint: ListenerKind, settings: &TlsSettings) -> Result<Self, TlsError> {
        if let Some(own) = &settings.generated {
            generated::ensure(own, SystemTime::now())?;
        }
        let (certificate, key) = settings.server_files()?;
        let owned = settings.clone();
        let own = Reloading::new(vec![certificate, key], move || read_key_pair(&owned))?;
        // A listener never presents the client certificate, but etcd refuses an invalid one all the same.
        if let Some((certificate, key)) = settings.client_files()? {
            files::key_pair(&certificate, &key)?;
        }

        let owned = settings.clone();
        let build = move |own, authorities| build_config(endpoint, &owned, own, authorities);
        Ok(Self {
            sources: Sources::new(settings, own, settings.asks_for_certificate(), build)?,
            uses_common_name: settings.client_cert_auth,
            has_allowed_names: !settings.allowed_common_names.is_empty() || !settings.allowed_hostnames.is_empty(),
            checks_addresses: endpoint.checks_addresses() && !settings.skip_client_san_verification,
            handshakes: Handshakes::of_process(),
            failures: FailureLog::new(endpoint.rejection()),
            renewal: settings.generated.clone().map(Renewal::new),
        })
    }

    /// Returns when the server's certificate expires, in seconds since 1970.
    pub fn not_after(&self) -> i64 {
        self.sources.config().not_after
    }

    pub fn asks_for_certificate(&self) -> bool {
        self.sources.config().authorities.is_some()
    }

    /// Returns whether a certificate must have one of the names that the operator has listed.
    pub fn has_allowed_names(&self) -> bool {
        self.has_allowed_names
    }

    /// Returns whether a CA of this listener vouches for a certificate, whatever its names are and even if it is revoked.
    pub fn trusts(&self, credential: &Credential) -> bool {
        let (loaded, Credential { leaf, intermediates }) = (self.sources.config(), credential);
        loaded.authorities.as_ref().is_some_and(|authorities| {
            verify(
                authorities,
                loaded.config.crypto_provider(),
                leaf,
                intermediates,
                UnixTime::now(),
                Presenter::Client,
            )
            .is_ok()
        })
    }

    /// Returns whether a CA that this listener trusts is related to those of `other`. If `other` asks for no certificate, its CA
    /// is the one that has signed its own.
    pub fn shares_ca(&self, other: &Self) -> bool {
        let (loaded, other) = (self.sources.config(), other.sources.config());
        let others = other.authorities.as_ref().map_or(&other.own[..], |authorities| &authorities.signers);
        loaded.authorities.as_ref().is_some_and(|authorities| are_related(&authorities.signers, others))
    }

    /// Performs the handshake and checks the client. On failure it logs the reason, closes the connection and returns
    /// `None`.
    pub async fn accept(&self, socket: Socket, remote: RemoteAddr) -> Option<Accepted> {
        self.accept_preferring(Preference::Http2, socket, remote).await
    }

    async fn accept_preferring(&self, preference: Preference, socket: Socket, remote: RemoteAddr) -> Option<Accepted> {
        let rejection = |reason: &str| Rejected { reason: reason.to_owned(), ..Rejected::default() };
        let rejected = match self.handshakes.run(self.handshake(preference, socket, remote)).await {
            Ok(Ok(accepted)) => return Some(accepted),
            Ok(Err(rejected)) => rejected,
            Err(HandshakeCancelled::TimedOut) => rejection("i/o timeout"),
            Err(HandshakeCancelled::Evicted) => rejection("too many handshakes began after this one"),
        };
        self.failures.write(remote, &rejected);
        None
    }

    /// Works like [`Self::accept`], but accepts a connection as plaintext if it does not start with a TLS record.
    async fn accept_either(&self, preference: Preference, socket: Socket, remote: RemoteAddr) -> Option<Accepted> {
        match self.handshakes.run(socket.peek()).await {
            Ok(Ok(Some(HANDSHAKE_RECORD))) => self.accept_preferring(preference, socket, remote).await,
            Ok(Ok(Some(_))) => Some(Accepted::plain(socket, remote)),
            Ok(Ok(None) | Err(_)) | Err(_) => None,
        }
    }

    async fn handshake(
        &self,
        preference: Preference,
        socket: Socket,
        remote: RemoteAddr,
    ) -> Result<Accepted, Rejected> {
        let begun = LazyConfigAcceptor::new(rustls::server::Acceptor::default(), socket)
            .await
            .map_err(|error| Rejected::new("", &error))?;
        let server_name = begun.client_hello().server_name().unwrap_or_default().to_owned();
        if let Some(renewal) = &self.renewal {
            renewal.renew_when_due();
        }
        let mut config = self.sources.config().config.clone();
        if preference == Preference::Http1 {
            Arc::make_mut(&mut config).alpn_protocols.reverse();
        }

        let mut stream = begun.into_stream(config).await.map_err(|error| Rejected::new(&server_name, &error))?;
        let presented = stream.get_ref().1.peer_certificates().unwrap_or_default();
        let names: Vec<CertificateNames> = presented.iter().filter_map(CertificateNames::read).collect();
        let verdict = if names.len() == presented.len() {
            self.check(&names, remote).await
        } else {
            Err("x509: malformed certificate".to_owned())
        };
        if let Err(reason) = verdict {
            let _ = tokio::time::timeout(SHUTDOWN_TIMEOUT, stream.shutdown()).await;
            let certificate = names.into_iter().next().map(Box::new);
            return Err(Rejected { server_name, certificate, reason, is_eof: false });
        }
        let common_name =
            names.into_iter().next().filter(|_| self.uses_common_name).map(|names| names.common_name.into());
        let stream = Revocable::new(TlsStream::Server(stream), self.sources.revocations.clone());
        Ok(Accepted { stream: Stream::Tls(Box::new(stream)), common_name, remote })
    }

    /// Performs etcd's checks after the handshake: the remote address, and the revocation list.
    async fn check(&self, presented: &[CertificateNames], remote: RemoteAddr) -> Result<(), String> {
        let Some(own) = presented.first() else { return Ok(()) };
        if self.checks_addresses {
            remote_address::check(own, remote, &SystemResolver).await?;
        }
        let serials = presented.iter().map(|names| &names.serial);
        self.sources.revocations.as_ref().map_or(Ok(()), |revocations| revocations.check(serials))
    }
}

fn read_key_pair(settings: &TlsSettings) -> Result<OwnKeyPair, TlsError> {
    let (certificate, key) = settings.server_files()?;
    let own = files::key_pair(&certificate, &key)?;
    let names = own.cert.first().and_then(CertificateNames::read).unwrap_or_default();
    if !names.is_valid_at(SystemTime::now()) {
        tracing::warn!(
            "cert-file" = certificate.display().to_string(),
            "the server's own certificate is not valid now, by its dates and this machine's clock: others will refuse it"
        );
    }
    Ok(Some(own))
}

fn build_config(
    endpoint: ListenerKind,
    settings: &TlsSettings,
    own: OwnKeyPair,
    authorities: Option<CertificateAuthorities>,
) -> Result<ListenerConfig, TlsError> {
    let own = own.expect("a listener has a certificate");
    let names = own.cert.first().and_then(CertificateNames::read).unwrap_or_default();
    let provider = Arc::new(suites::provider(settings));
    let broken = |error: rustls::Error| TlsError::new(error.to_string());
    let builder = ServerConfig::builder_with_provider(provider.clone())
        .with_protocol_versions(&suites::versions(settings)?)
        .map_err(broken)?;
    let builder = if let Some(authorities) = authorities.clone() {
        builder.with_client_cert_verifier(Arc::new(ClientVerifier::new(settings, authorities, provider)?))
    } else {
        builder.with_no_client_auth()
    };
    let chain = own.cert.clone();
    let mut config = builder.with_cert_resolver(Arc::new(SingleCertAndKey::from(own)));
    config.alpn_protocols = endpoint.protocols();
    // Disable session resumption. It skips the checks of the certificate, so a revoked client could still connect.
    config.session_storage = Arc::new(NoServerSessionStorage {});
    config.send_tls13_tickets = 0;
    Ok(ListenerConfig { config: Arc::new(config), not_after: names.not_after, own: chain, authorities })
}

impl Security {
    /// Performs the TLS handshake if the listener needs one. Returns `None` if the connection was rejected.
    pub async fn accept(&self, socket: Socket, remote: RemoteAddr) -> Option<Accepted> {
        self.accept_preferring(Preference::Http2, socket, remote).await
    }

    /// Works like [`Self::accept`], but lets the caller choose the protocol of a client that offers both.
    pub(crate) async fn accept_preferring(
        &self,
        preference: Preference,
        socket: Socket,
        remote: RemoteAddr,
    ) -> Option<Accepted> {
        match self {
            Self::Plain => Some(Accepted::plain(socket, remote)),
            Self::Tls(acceptor) => acceptor.accept_preferring(preference, socket, remote).await,
            Self::Either(acceptor) => acceptor.accept_either(preference, socket, remote).await,
        }
    }

    /// Returns whether the listener has no TLS, so that [`Self::accept`] never waits for the client.
    pub fn is_plain(&self) -> bool {
        matches!(self, Self::Plain)
    }
}
