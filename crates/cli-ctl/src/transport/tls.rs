//! Loads the TLS files that the flags name, and performs the client's handshake.
//!
//! Invariant: no byte of a request is sent before the server's certificate is verified, unless a flag turns
//! verification off.

use std::sync::Arc;

use rustls::pki_types::ServerName;
use tokio_rustls::TlsConnector;

use super::stream::{Stream, Transport};
use quorate_go_compat::word;
use quorate_net::tls::{Protocol, TlsSettings, ToolConfig, handshake_text};

/// What flags say about TLS.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TlsFiles {
    pub cert: String,
    pub key: String,
    pub cacert: String,
    /// The name that the server's certificate must have. If it is empty, the endpoint's name is used.
    pub server_name: String,
    pub verification: Verification,
}

/// Whether a server must prove its name.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Verification {
    #[default]
    Required,
    Skipped,
}

impl TlsFiles {
    /// Returns whether any TLS flag is set.
    pub fn are_given(&self) -> bool {
        *self != Self::default()
    }
}

/// The client's TLS configuration.
#[derive(Clone, Debug)]
pub struct Tls {
    config: Arc<ToolConfig>,
    speaks_http1: bool,
    server_name: String,
}

impl Tls {
    /// Reads the files. Without a CA file, the system's CAs are trusted.
    ///
    /// # Errors
    /// A file that cannot be read or does not hold what it should, half a key pair; in the words of Go's libraries.
    pub fn read(files: &TlsFiles) -> Result<Self, String> {
        let path = |name: &str| (!name.is_empty()).then(|| word::os_string(name).into());
        let settings = TlsSettings {
            cert_file: path(&files.cert),
            key_file: path(&files.key),
            trusted_ca_file: path(&files.cacert),
            trusts_everybody: files.verification == Verification::Skipped,
            ..TlsSettings::default()
        };
        let config = ToolConfig::read(settings, Protocol::Http2).map_err(|error| error.text)?;
        Ok(Self { config: Arc::new(config), speaks_http1: false, server_name: files.server_name.clone() })
    }

    /// Returns the configuration for an HTTP/1.1 connection.
    pub fn for_http1(&self) -> Self {
        Self { speaks_http1: true, ..self.clone() }
    }

    /// Performs the TLS handshake with the server `host_name`.
    ///
    /// # Errors
    /// Why the handshake failed.
    pub(crate) async fn protect(&self, stream: impl Transport + 'static, host_name: &str) -> Result<Stream, String> {
        let name = if self.server_name.is_empty() { host_name } else { &self.server_name };
        let name =
            ServerName::try_from(name.to_owned()).map_err(|_| format!("tls: {name:?} is not a valid server name"))?;
        let mut config = self.config.current();
        if self.speaks_http1 {
            Arc::make_mut(&mut config).alpn_protocols = vec![b"http/1.1".to_vec()];
        }

        let stream = TlsConnector::from(config).connect(name, stream).await;
        let stream = stream.map_err(|error| format!("authentication handshake failed: {}", handshake_text(&error)))?;
        Ok(Box::new(stream))
    }
}
