//! The TLS settings of one port or client: files, checks and protocol versions.

use super::files::TlsError;
use std::fmt;
use std::path::PathBuf;

/// Settings of the listeners for clients, or of the listeners for members and the connections to them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TlsSettings {
    /// The listener's certificate. Outgoing connections present it too, unless `client_cert_file` is set.
    pub cert_file: Option<PathBuf>,
    /// The private key for `cert_file`.
    pub key_file: Option<PathBuf>,
    /// The certificate that outgoing connections present.
    pub client_cert_file: Option<PathBuf>,
    /// The private key for `client_cert_file`.
    pub client_key_file: Option<PathBuf>,
    /// Whether clients must present a certificate. Its common name may then serve as a user name.
    pub client_cert_auth: bool,
    /// The trusted CAs, or `None` for the system's. If it is set, clients must present a certificate.
    pub trusted_ca_file: Option<PathBuf>,
    /// The certificate revocation list.
    pub crl_file: Option<PathBuf>,
    /// The other side's certificate must have one of these common names. An empty list allows all.
    pub allowed_common_names: Vec<String>,
    /// The other side's certificate must be valid for one of these hosts. An empty list allows all.
    pub allowed_hostnames: Vec<String>,
    /// Whether to skip the check that a peer's certificate names the address from which it connects.
    pub skip_client_san_verification: bool,
    /// The name that a server's certificate must have, or `None` for the host in the address.
    pub server_name: Option<String>,
    /// Whether outgoing connections skip the verification of the server's certificate.
    pub insecure_skip_verify: bool,
    /// A certificate that the server makes for itself instead of one in files.
    pub generated: Option<GeneratedCertificate>,
    /// Go's names of the cipher suites to offer for TLS 1.2. An empty list offers all supported suites.
    pub cipher_suites: Vec<String>,
    /// Oldest version.
    pub version_min: TlsVersion,
    /// Newest version. `None` sets no limit.
    pub version_max: Option<TlsVersion>,
}

/// The location and contents of a self-signed certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GeneratedCertificate {
    /// Holds `cert.pem` and `key.pem`.
    pub directory: PathBuf,
    /// The host names and IP addresses for which the certificate is valid.
    pub hosts: Vec<String>,
    /// The validity, in years of 365 days.
    pub validity_years: u64,
}

/// A version of TLS.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum TlsVersion {
    /// 1.2.
    #[default]
    Tls12,
    /// 1.3.
    Tls13,
}

impl TlsVersion {
    /// Parses a flag's value. Returns `None` if it is empty.
    pub fn parse(text: &str) -> Result<Option<Self>, String> {
        match text {
            "" => Ok(None),
            "TLS1.2" => Ok(Some(Self::Tls12)),
            "TLS1.3" => Ok(Some(Self::Tls13)),
            _ => Err(format!("unexpected TLS version {text:?} (must be one of: TLS1.2, TLS1.3)")),
        }
    }
}

impl GeneratedCertificate {
    /// Returns the paths of the certificate and its key.
    pub fn files(&self) -> (PathBuf, PathBuf) {
        (self.directory.join("cert.pem"), self.directory.join("key.pem"))
    }
}

fn text(path: &Option<PathBuf>) -> String {
    path.as_deref().map(|path| path.display().to_string()).unwrap_or_default()
}

impl TlsSettings {
    /// Parses the flags for versions and cipher suites. An empty text sets no limit. The error texts are etcd's.
    pub fn of_protocol(min: &str, max: &str, suites: &str) -> Result<Self, String> {
        let (version_min, version_max) = (TlsVersion::parse(min)?.unwrap_or_default(), TlsVersion::parse(max)?);
        if version_max.is_some_and(|version_max| version_min > version_max) {
            return Err(format!("min version ({min}) is greater than max version ({max})"));
        }
        let cipher_suites: Vec<String> = suites.split(',').filter(|name| !name.is_empty()).map(str::to_owned).collect();
        if version_min == TlsVersion::Tls13 && !cipher_suites.is_empty() {
            return Err("cipher suites cannot be configured when only TLS1.3 is enabled".to_owned());
        }
        Ok(Self { cipher_suites, version_min, version_max, ..Self::default() })
    }

    /// Returns whether the settings have neither a certificate nor a key.
    pub fn is_empty(&self) -> bool {
        self.cert_file.is_none() && self.key_file.is_none() && self.generated.is_none()
    }

    /// Returns the paths of the listener's certificate and key. Fails unless both are set.
    pub fn server_files(&self) -> Result<(PathBuf, PathBuf), TlsError> {
        if let Some(generated) = &self.generated {
            return Ok(generated.files());
        }
        match (&self.cert_file, &self.key_file) {
            (Some(certificate), Some(key)) => Ok((certificate.clone(), key.clone())),
            (certificate, key) => Err(TlsError::new(format!(
                "KeyFile and CertFile must both be present[key: {}, cert: {}]",
                text(key),
                text(certificate)
            ))),
        }
    }

    /// Returns the paths of the certificate and key for outgoing connections, which default to the listener's. Returns
    /// `None` if the listener has no certificate.
    pub fn client_files(&self) -> Result<Option<(PathBuf, PathBuf)>, TlsError> {
        if self.is_empty() {
            return Ok(None);
        }
        let server = self.server_files()?;
        match (&self.client_cert_file, &self.client_key_file) {
            (Some(certificate), Some(key)) => Ok(Some((certificate.clone(), key.clone()))),
            (None, None) => Ok(Some(server)),
            // The text is etcd's, including its unmatched bracket.
            (certificate, key) => Err(TlsError::new(format!(
                "ClientKeyFile and ClientCertFile must both be present or both absent: key: {}, cert: {}]",
                text(key),
                text(certificate)
            ))),
        }
    }

    /// Returns whether TLS is configured, and outgoing connections verify the server's certificate.
    pub fn verifies_peer(&self) -> bool {
        let has_rules = !self.is_empty() || self.trusted_ca_file.is_some();
        has_rules && self.generated.is_none() && !self.insecure_skip_verify
    }

    /// Whether the listener asks for a certificate.
    pub fn asks_for_certificate(&self) -> bool {
        self.client_cert_auth || self.trusted_ca_file.is_some()
    }
}

impl fmt::Display for TlsSettings {
    /// Formats the settings as etcd logs them.
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (made_certificate, made_key) = self.generated.as_ref().map(GeneratedCertificate::files).unzip();
        write!(
            formatter,
            "cert = {}, key = {}, client-cert={}, client-key={}, trusted-ca = {}, client-cert-auth = {}, crl-file = {}",
            text(&self.cert_file.clone().or(made_certificate)),
            text(&self.key_file.clone().or(made_key)),
            text(&self.client_cert_file),
            text(&self.client_key_file),
            text(&self.trusted_ca_file),
            self.client_cert_auth,
            text(&self.crl_file),
        )
    }
}
