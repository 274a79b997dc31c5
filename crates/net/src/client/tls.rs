//! Loads the TLS files that the flags name, and performs the client's handshake.
//!
//! Invariant: no byte of a request is sent before the server's certificate is verified, unless a flag turns
//! verification off.

use std::io;
use std::sync::Arc;

use quorate_go_compat::word;

use crate::socket::Socket;
use crate::tls::{Protocol, Stream, TlsDialer, TlsSettings, ToolConfig, client_handshake};

/// The values of a tool's TLS flags.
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
#[derive(Clone)]
pub struct Tls(Config);

#[derive(Clone)]
enum Config {
    Tool { files: Arc<ToolConfig>, speaks_http1: bool, server_name: String },
    Service(Arc<TlsDialer>),
}

impl From<TlsDialer> for Tls {
    fn from(dialer: TlsDialer) -> Self {
        Self(Config::Service(Arc::new(dialer)))
    }
}

impl std::fmt::Debug for Tls {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.debug_struct("Tls").finish_non_exhaustive()
    }
}

impl Tls {
    /// Reads the files. Without a CA file, the system's CAs are trusted.
    ///
    /// # Errors
    /// A file is unreadable or invalid, or half of a key pair is missing. The message is that of Go's libraries.
    pub fn read(files: &TlsFiles) -> Result<Self, String> {
        let path = |name: &str| (!name.is_empty()).then(|| word::os_string(name).into());
        let settings = TlsSettings {
            cert_file: path(&files.cert),
            key_file: path(&files.key),
            trusted_ca_file: path(&files.cacert),
            insecure_skip_verify: files.verification == Verification::Skipped,
            ..TlsSettings::default()
        };
        let config = ToolConfig::read(settings, Protocol::Http2).map_err(|error| error.text)?;
        Ok(Self(Config::Tool { files: Arc::new(config), speaks_http1: false, server_name: files.server_name.clone() }))
    }

    /// Returns a tool's configuration for an HTTP/1.1 connection.
    pub fn for_http1(&self) -> Self {
        let mut tls = self.clone();
        if let Config::Tool { speaks_http1, .. } = &mut tls.0 {
            *speaks_http1 = true;
        }
        tls
    }

    /// Performs the TLS handshake with the server `host_name`. [`crate::tls::handshake_text`] formats the error.
    pub async fn handshake(&self, socket: Socket, host_name: &str) -> io::Result<Stream> {
        match &self.0 {
            Config::Service(dialer) => dialer.connect(socket, host_name).await,
            Config::Tool { files, speaks_http1, server_name } => {
                let mut config = files.current();
                if *speaks_http1 {
                    Arc::make_mut(&mut config).alpn_protocols = vec![b"http/1.1".to_vec()];
                }
                client_handshake(config, socket, if server_name.is_empty() { host_name } else { server_name }).await
            }
        }
    }
}
