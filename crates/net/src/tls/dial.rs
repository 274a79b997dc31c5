//! The client's side of TLS: presents this side's certificate, if it has one, and verifies the server's.

use super::credential::Credential;
use super::files::{self, CertificateAuthorities, TlsError};
use super::reload::Reloading;
use super::revocable::Revocable;
use super::settings::TlsSettings;
use super::sources::{OwnKeyPair, Sources};
use super::stream::Stream;
use super::verify::ServerVerifier;
use super::{generated, suites};
use crate::socket::Socket;
use rustls::ClientConfig;
use rustls::client::Resumption;
use rustls::pki_types::ServerName;
use rustls::sign::SingleCertAndKey;
use std::io;
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};
use std::time::{Instant, SystemTime};
use tokio_rustls::{TlsConnector, TlsStream};

/// The application protocol that the handshake negotiates (ALPN).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Protocol {
    /// HTTP/1.1, including upgrades. No protocol is announced.
    Http1,
    /// HTTP/2, which gRPC servers require.
    Http2,
}

/// Performs the TLS handshakes of outgoing connections, with certificates that follow their files.
pub struct TlsDialer {
    settings: TlsSettings,
    protocol: Protocol,
    sources: OnceLock<Result<Sources<ClientConfig>, TlsError>>,
}

impl TlsDialer {
    /// Reads the configured files. If there are none, the system's CAs are read at the first TLS connection.
    pub fn new(settings: &TlsSettings, protocol: Protocol) -> Result<Self, TlsError> {
        let dialer = Self { settings: settings.clone(), protocol, sources: OnceLock::new() };
        if !settings.is_empty() || settings.trusted_ca_file.is_some() {
            dialer.sources().map_err(Clone::clone)?;
        }
        Ok(dialer)
    }

    fn sources(&self) -> Result<&Sources<ClientConfig>, &TlsError> {
        self.sources.get_or_init(|| load(&self.settings, self.protocol)).as_ref()
    }

    /// Performs the handshake with the server `host`. [`super::handshake_text`] formats the error.
    pub async fn connect(&self, socket: Socket, host: &str) -> io::Result<Stream> {
        let host = self.settings.server_name.as_deref().unwrap_or(host);
        let sources = self.sources().map_err(|error| io::Error::other(error.clone()))?;
        let stream = Revocable::new(handshake(sources.config(), socket, host).await?, sources.revocations.clone());
        stream.check()?;
        Ok(Stream::Tls(Box::new(stream)))
    }

    /// Returns the certificate with which this side connects, unless that is the certificate of its listener.
    pub fn separate_certificate(&self) -> Option<Credential> {
        self.settings.client_cert_file.as_ref().and_then(|_| self.certificate())
    }

    /// Returns the certificate with which this side connects, if it has one.
    pub fn certificate(&self) -> Option<Credential> {
        Credential::of_chain(&Option::as_ref(&self.sources().ok()?.own())?.cert)
    }
}

/// Performs the client's handshake, and verifies that the server's certificate is valid for `host`.
pub(crate) async fn client_handshake(config: Arc<ClientConfig>, socket: Socket, host: &str) -> io::Result<Stream> {
    Ok(Stream::Tls(Box::new(Revocable::new(handshake(config, socket, host).await?, None))))
}

async fn handshake(config: Arc<ClientConfig>, socket: Socket, host: &str) -> io::Result<TlsStream<Socket>> {
    let name = ServerName::try_from(host.to_owned())
        .map_err(|_| io::Error::other(format!("tls: {host:?} is not a valid server name")))?;
    Ok(TlsStream::Client(TlsConnector::from(config).connect(name, socket).await?))
}

fn load(settings: &TlsSettings, protocol: Protocol) -> Result<Sources<ClientConfig>, TlsError> {
    if let Some(own) = &settings.generated {
        generated::ensure(own, SystemTime::now())?;
    }
    let mut files: Vec<PathBuf> = Vec::new();
    if let Some((certificate, key)) = settings.client_files()? {
        files.extend([certificate, key]);
    }
    let owned = settings.clone();
    let own = Reloading::new(files, move || read_key_pair(&owned))?;

    let owned = settings.clone();
    Sources::new(settings, own, verifies(settings), move |own, authorities| {
        build_config(&owned, protocol, own, authorities)
    })
}

fn read_key_pair(settings: &TlsSettings) -> Result<OwnKeyPair, TlsError> {
    settings.client_files()?.map(|(chain, key)| files::key_pair(&chain, &key)).transpose()
}

fn verifies(settings: &TlsSettings) -> bool {
    !settings.insecure_skip_verify && settings.generated.is_none()
}

/// The configuration of a tool's connections. It follows the files, so that a command that runs for long uses a renewed certificate.
pub(crate) struct ToolConfig(Reloading<ClientConfig>);

impl ToolConfig {
    /// Reads the files.
    pub(crate) fn read(settings: TlsSettings, protocol: Protocol) -> Result<Self, TlsError> {
        let files = [&settings.cert_file, &settings.key_file, &settings.trusted_ca_file];
        let mut files: Vec<PathBuf> = files.into_iter().flatten().cloned().collect();
        // A pipe, such as `<(command)`, can be read only once.
        if !files.iter().all(|file| file.is_file()) {
            files.clear();
        }

        let load = move || {
            let own = read_key_pair(&settings)?;
            let authorities =
                verifies(&settings).then(|| CertificateAuthorities::of_tool(settings.trusted_ca_file.as_deref()));
            build_config(&settings, protocol, own, authorities.transpose()?)
        };
        Reloading::new(files, load).map(Self)
    }

    /// Returns the configuration of the newest good files.
    pub(crate) fn current(&self) -> Arc<ClientConfig> {
        self.0.current(Instant::now())
    }
}

fn build_config(
    settings: &TlsSettings,
    protocol: Protocol,
    own: OwnKeyPair,
    authorities: Option<CertificateAuthorities>,
) -> Result<ClientConfig, TlsError> {
    let provider = Arc::new(suites::provider(settings));
    let verifier = ServerVerifier::new(settings, authorities, provider.clone())?;
    let builder = ClientConfig::builder_with_provider(provider)
        .with_protocol_versions(&suites::versions(settings)?)
        .map_err(|error| TlsError::new(error.to_string()))?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(verifier));
    let mut config = match own {
        Some(own) => builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(own))),
        None => builder.with_no_client_auth(),
    };
    // A resumed session skips the checks of the certificate.
    config.resumption = Resumption::disabled();
    if protocol == Protocol::Http2 {
        config.alpn_protocols = vec![b"h2".to_vec()];
    }
    Ok(config)
}
