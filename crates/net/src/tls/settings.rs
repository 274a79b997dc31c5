//! What is asked of one side's TLS: files, checks, versions.

use super::files::TlsError;
use std::fmt;
use std::path::PathBuf;

/// Settings of the listeners for clients, or of the listeners for members and the connections to them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TlsSettings {
    /// Certificate shown by the listener, and to members unless there is an own one for that.
    pub cert_file: Option<PathBuf>,
    /// Its key.
    pub key_file: Option<PathBuf>,
    /// Certificate shown when this side connects.
    pub client_cert_file: Option<PathBuf>,
    /// Its key.
    pub client_key_file: Option<PathBuf>,
    /// Whoever connects must show a certificate, and its common name may be a user's.
    pub client_cert_auth: bool,
    /// Authorities of the others' certificates; naming one demands a certificate as well. None: the system's.
    pub trusted_ca_file: Option<PathBuf>,
    /// Serial numbers that are not let in.
    pub crl_file: Option<PathBuf>,
    /// One of these is the common name of who may connect; empty: anybody.
    pub allowed_common_names: Vec<String>,
    /// The certificate of who may connect is valid for one of these; empty: anybody.
    pub allowed_hostnames: Vec<String>,
    /// Names in a certificate need not lead to the address that it comes from.
    pub skip_client_san_verification: bool,
    /// The certificate of who is connected to must be valid for this name; none: for the one in the address.
    pub server_name: Option<String>,
    /// Whoever is connected to is trusted, whatever its certificate says.
    pub trusts_everybody: bool,
    /// A certificate that the server makes for itself instead of one in files.
    pub generated: Option<GeneratedCertificate>,
    /// Go's names of the cipher suites to offer for TLS 1.2; empty: all that there are.
    pub cipher_suites: Vec<String>,
    /// Oldest version.
    pub version_min: TlsVersion,
    /// Newest version. `None` sets no limit.
    pub version_max: Option<TlsVersion>,
}

/// Where a self-made certificate is kept and what it says.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GeneratedCertificate {
    /// Holds `cert.pem` and `key.pem`.
    pub folder: PathBuf,
    /// Names and addresses it is valid for.
    pub hosts: Vec<String>,
    /// How long it is valid, years of 365 days.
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
    /// Reads a flag; `None` if it is empty.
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
    /// The certificate and its key.
    pub fn files(&self) -> (PathBuf, PathBuf) {
        (self.folder.join("cert.pem"), self.folder.join("key.pem"))
    }
}

fn text(path: &Option<PathBuf>) -> String {
    path.as_deref().map(|path| path.display().to_string()).unwrap_or_default()
}

impl TlsSettings {
    /// Versions and cipher suites from the texts of their flags, with etcd's words for wrong ones. An empty text sets no limit.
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

    /// Neither certificate nor key is given, in etcd's sense: one alone is an error.
    pub fn is_empty(&self) -> bool {
        self.cert_file.is_none() && self.key_file.is_none() && self.generated.is_none()
    }

    /// The certificate of the listener and its key.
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

    /// The certificate that is shown when this side connects, and its key: an own one, or the listener's; none when there
    /// is no certificate at all.
    pub fn client_files(&self) -> Result<Option<(PathBuf, PathBuf)>, TlsError> {
        if self.is_empty() {
            return Ok(None);
        }
        let server = self.server_files()?;
        match (&self.client_cert_file, &self.client_key_file) {
            (Some(certificate), Some(key)) => Ok(Some((certificate.clone(), key.clone()))),
            (None, None) => Ok(Some(server)),
            // etcd's words, its missing bracket included.
            (certificate, key) => Err(TlsError::new(format!(
                "ClientKeyFile and ClientCertFile must both be present or both absent: key: {}, cert: {}]",
                text(key),
                text(certificate)
            ))),
        }
    }

    /// Whether somebody set who is trusted when this side connects.
    pub fn verifies_others(&self) -> bool {
        let has_rules = !self.is_empty() || self.trusted_ca_file.is_some();
        has_rules && self.generated.is_none() && !self.trusts_everybody
    }

    /// Whether the listener asks for a certificate.
    pub fn asks_for_certificate(&self) -> bool {
        self.client_cert_auth || self.trusted_ca_file.is_some()
    }
}

impl fmt::Display for TlsSettings {
    /// As etcd writes it into its log.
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
