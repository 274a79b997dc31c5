//! Generates CAs, certificates and revocation lists for tests.

use rcgen::{
    BasicConstraints, CertificateParams, CertificateRevocationListParams, CertifiedIssuer, DistinguishedName, DnType,
    ExtendedKeyUsagePurpose, IsCa, KeyIdMethod, KeyPair, KeyUsagePurpose, RevokedCertParams, SerialNumber,
};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, SystemTime};

const DAY: Duration = Duration::from_secs(24 * 3600);
static NUMBERS: AtomicU64 = AtomicU64::new(1);

/// A temporary directory that is removed when it is dropped.
pub struct Directory(PathBuf);

impl Directory {
    pub fn new(name: &str) -> Self {
        let number = NUMBERS.fetch_add(1, Ordering::Relaxed);
        let path = std::env::temp_dir().join(format!("quorate-tls-{}-{number}-{name}", std::process::id()));
        std::fs::create_dir_all(&path).expect("directory");
        Self(path)
    }

    pub fn path(&self) -> &Path {
        &self.0
    }

    /// Puts a file in place as a whole, as tools that renew certificates do.
    pub fn write(&self, name: &str, bytes: impl AsRef<[u8]>) -> PathBuf {
        let path = self.0.join(name);
        let aside = self.0.join(format!("{name}.new"));
        std::fs::write(&aside, bytes).expect("write");
        std::fs::rename(&aside, &path).expect("rename");
        path
    }
}

impl Drop for Directory {
    fn drop(&mut self) {
        let _ = std::fs::remove_dir_all(&self.0);
    }
}

/// Signs certificates.
pub struct CertificateAuthority {
    issuer: CertifiedIssuer<'static, KeyPair>,
}

/// A certificate and its key as PEM, and its number.
pub struct Leaf {
    pub certificate: String,
    pub key: String,
    pub serial: SerialNumber,
}

/// The contents of a certificate to generate.
pub struct Wanted<'a> {
    pub common_name: &'a str,
    pub hosts: &'a [&'a str],
    pub usages: Vec<ExtendedKeyUsagePurpose>,
    /// The end of the validity.
    pub not_after: SystemTime,
}

impl<'a> Wanted<'a> {
    /// Describes a certificate for both clients and servers that expires in a day.
    pub fn new(common_name: &'a str, hosts: &'a [&'a str]) -> Self {
        Self {
            common_name,
            hosts,
            usages: vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth],
            not_after: SystemTime::now() + DAY,
        }
    }

    fn parameters(&self) -> CertificateParams {
        let hosts: Vec<String> = self.hosts.iter().map(|&host| host.to_owned()).collect();
        let mut parameters = CertificateParams::new(hosts).expect("names");
        parameters.distinguished_name = DistinguishedName::new();
        parameters.distinguished_name.push(DnType::CommonName, self.common_name);
        parameters.extended_key_usages = self.usages.clone();
        parameters.not_before = (self.not_after - 10 * DAY).into();
        parameters.not_after = self.not_after.into();
        parameters.serial_number = Some(SerialNumber::from(0x1000 + NUMBERS.fetch_add(1, Ordering::Relaxed)));
        parameters
    }

    /// Returns a self-signed certificate with `CA:TRUE`, as `openssl req -x509` makes it.
    pub fn self_signed(&self) -> Leaf {
        let key = KeyPair::generate().expect("key");
        let mut parameters = self.parameters();
        parameters.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let serial = parameters.serial_number.clone().expect("set above");
        let certificate = parameters.self_signed(&key).expect("signed");
        Leaf { certificate: certificate.pem(), key: key.serialize_pem(), serial }
    }
}

impl CertificateAuthority {
    pub fn new(name: &str) -> Self {
        Self { issuer: CertifiedIssuer::self_signed(Self::parameters(name), key()).expect("signed") }
    }

    fn parameters(name: &str) -> CertificateParams {
        let mut parameters = Wanted::new(name, &[]).parameters();
        parameters.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        parameters.extended_key_usages = Vec::new();
        parameters.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        parameters
    }

    /// A CA that this one vouches for.
    pub fn intermediate(&self, name: &str) -> Self {
        Self { issuer: CertifiedIssuer::signed_by(Self::parameters(name), key(), &self.issuer).expect("signed") }
    }

    pub fn pem(&self) -> String {
        self.issuer.pem()
    }

    pub fn sign(&self, wanted: &Wanted<'_>) -> Leaf {
        let key = key();
        let parameters = wanted.parameters();
        let serial = parameters.serial_number.clone().expect("set by parameters()");
        let certificate = parameters.signed_by(&key, &self.issuer).expect("signed");
        Leaf { certificate: certificate.pem(), key: key.serialize_pem(), serial }
    }

    /// A revocation list, DER.
    pub fn revoke(&self, serials: &[&SerialNumber]) -> Vec<u8> {
        let now = SystemTime::now();
        let entry = |serial: &&SerialNumber| RevokedCertParams {
            serial_number: (*serial).clone(),
            revocation_time: now.into(),
            reason_code: None,
            invalidity_date: None,
        };
        let list = CertificateRevocationListParams {
            this_update: now.into(),
            next_update: (now + DAY).into(),
            crl_number: SerialNumber::from(1_u64),
            issuing_distribution_point: None,
            revoked_certs: serials.iter().map(entry).collect(),
            key_identifier_method: KeyIdMethod::Sha256,
        };
        list.signed_by(&self.issuer).expect("signed").der().to_vec()
    }
}

fn key() -> KeyPair {
    KeyPair::generate().expect("key")
}
