//! Creates and parses certificates and certificate authorities (CAs), without touching files.
//!
//! Keys are P-256 in PKCS #8, the one form that the gRPC libraries of Go, Python and Java all read. Envoy's defaults refuse P-384.

use anyhow::{Context, anyhow, ensure};
use p256::pkcs8::der::Encode;
use p256::pkcs8::der::asn1::{AnyRef, OctetStringRef};
use p256::pkcs8::{AlgorithmIdentifierRef, ObjectIdentifier, PrivateKeyInfoRef};
use quorate_go_compat::user_file;
use quorate_net::tls::CertificateNames;
use rcgen::ExtendedKeyUsagePurpose::{ClientAuth, ServerAuth};
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose, PKCS_ECDSA_P256_SHA256,
};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use x509_parser::prelude::{FromDer, X509Certificate};

pub(crate) const DAY: Duration = Duration::from_secs(24 * 3600);
const CA_VALIDITY_DAYS: u32 = 3_650;
/// A certificate's validity begins this far in the past, so that a machine whose clock is behind accepts it.
const BACKDATING: Duration = DAY;

const RSA_ENCRYPTION: ObjectIdentifier = ObjectIdentifier::new_unwrap("1.2.840.113549.1.1.1");
const EC_PUBLIC_KEY: ObjectIdentifier = ObjectIdentifier::new_unwrap("1.2.840.10045.2.1");
/// P-256 and P-384.
const CURVES: [ObjectIdentifier; 2] =
    [ObjectIdentifier::new_unwrap("1.2.840.10045.3.1.7"), ObjectIdentifier::new_unwrap("1.3.132.0.34")];

/// The name, hosts and usages in a certificate. A renewal keeps them all.
pub(crate) struct Subject {
    /// At the client port this is the user. It is empty for a client that logs in with a password.
    pub(crate) name: String,
    pub(crate) hosts: Vec<String>,
    pub(crate) usages: Vec<ExtendedKeyUsagePurpose>,
}

/// A certificate and its key, as PEM.
pub(crate) struct CertificateAndKey {
    pub(crate) certificate: String,
    pub(crate) key: String,
}

/// A parsed certificate.
pub(crate) struct Certificate {
    der: CertificateDer<'static>,
    pub(crate) names: CertificateNames,
}

/// A CA with its key.
pub(crate) struct Signer {
    issuer: Issuer<'static, KeyPair>,
    not_after: SystemTime,
    /// The certificate of an intermediate CA. It follows each one that it signs, for those who trust only the root.
    chain: String,
}

impl Certificate {
    /// Reads the certificates of a PEM text. There must be at least one.
    pub(crate) fn read_all(pem: &str) -> anyhow::Result<Vec<Self>> {
        let read = |der: Result<CertificateDer<'static>, _>| {
            let der = der.ok()?;
            Some(Self { names: CertificateNames::read(&der)?, der })
        };
        let all: Option<Vec<Self>> =
            CertificateDer::pem_slice_iter(&user_file::pem(pem.as_bytes())).map(read).collect();
        all.filter(|all| !all.is_empty()).context("it contains no certificate, or a damaged one")
    }

    fn parsed(&self) -> X509Certificate<'_> {
        X509Certificate::from_der(&self.der).expect("its names were read").1
    }

    pub(crate) fn pem(&self) -> String {
        pem::encode_config(
            &pem::Pem::new("CERTIFICATE", self.der.to_vec()),
            pem::EncodeConfig::new().set_line_ending(pem::LineEnding::LF),
        )
    }

    pub(crate) fn is_signed_by(&self, ca: &Self) -> bool {
        self.parsed().verify_signature(Some(ca.parsed().public_key())).is_ok()
    }

    /// Returns whether [`new_ca`] has made this CA.
    pub(crate) fn is_generated_ca(&self) -> bool {
        self.names.common_name.starts_with("Quorate ")
    }

    pub(crate) fn not_after(&self) -> SystemTime {
        UNIX_EPOCH + Duration::from_secs(self.names.not_after.try_into().unwrap_or(0))
    }

    pub(crate) fn subject(&self) -> Subject {
        let addresses = self.names.ip_addresses.iter().map(ToString::to_string);
        let hosts = self.names.dns_names.iter().cloned().chain(addresses).collect();

        let parsed = self.parsed();
        let given = parsed.extended_key_usage().ok().flatten().map(|usages| usages.value).filter(|usages| !usages.any);
        let (serves, connects) = given.map_or((true, true), |usages| (usages.server_auth, usages.client_auth));
        let usages = [serves.then_some(ServerAuth), connects.then_some(ClientAuth)].into_iter().flatten().collect();

        Subject { name: self.names.common_name.clone(), hosts, usages }
    }
}

/// Creates a CA. Its name ends in a random number, because clients choose a certificate by the name of its CA.
pub(crate) fn new_ca(purpose: &str) -> anyhow::Result<CertificateAndKey> {
    let name = format!("Quorate {purpose} {:08x}", rand::random::<u32>());
    let mut parameters = parameters(&name, Vec::new(), SystemTime::now() + DAY * CA_VALIDITY_DAYS)?;
    parameters.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    parameters.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];

    let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?;
    Ok(CertificateAndKey { certificate: parameters.self_signed(&key)?.pem(), key: key.serialize_pem() })
}

/// Takes the CA from `certificates` whose key is in `keys`. The CAs above it are left out, so that no port trusts their other
/// certificates.
pub(crate) fn adopt_ca(certificates: &str, keys: &str) -> anyhow::Result<CertificateAndKey> {
    let all = Certificate::read_all(certificates)?;
    let ca = all.iter().find(|ca| Signer::new(ca, keys).is_ok()).unwrap_or(&all[0]);
    ensure!(ca.parsed().is_ca(), "the certificate {:?} is not that of a CA", ca.names.common_name);
    Ok(CertificateAndKey { certificate: ca.pem(), key: Signer::new(ca, keys)?.key() })
}

impl Signer {
    /// Finds the key of `ca` among those of a PEM text.
    pub(crate) fn new(ca: &Certificate, keys: &str) -> anyhow::Result<Self> {
        let public = ca.parsed().public_key().subject_public_key.data.to_vec();
        let keys = user_file::pem(keys.as_bytes());
        let mut keys = PrivateKeyDer::pem_slice_iter(&keys).filter_map(|der| key_pair(&der.ok()?));
        let key = keys
            .find(|key| key.public_key_raw() == public)
            .ok_or_else(|| anyhow!("it contains no key of the CA {:?} without a passphrase", ca.names.common_name))?;
        let chain = if ca.parsed().issuer() == ca.parsed().subject() { String::new() } else { ca.pem() };
        Ok(Self { issuer: Issuer::from_ca_cert_der(&ca.der, key)?, not_after: ca.not_after(), chain })
    }

    pub(crate) fn key(&self) -> String {
        self.issuer.key().serialize_pem()
    }

    /// Signs a certificate with a new key. It expires with the CA at the latest, since nobody would accept it afterwards.
    pub(crate) fn issue(&self, subject: &Subject, not_after: SystemTime) -> anyhow::Result<CertificateAndKey> {
        let now = SystemTime::now();
        ensure!(now < self.not_after, "the CA has expired: rotate it with `quorate cert authority add`");

        let mut parameters = parameters(&subject.name, subject.hosts.clone(), self.not_after.min(not_after))?;
        parameters.is_ca = IsCa::ExplicitNoCa;
        parameters.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        parameters.extended_key_usages.clone_from(&subject.usages);
        parameters.use_authority_key_identifier_extension = true;

        let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?;
        let certificate = parameters.signed_by(&key, &self.issuer)?.pem() + &self.chain;
        Ok(CertificateAndKey { certificate, key: key.serialize_pem() })
    }
}

fn parameters(name: &str, hosts: Vec<String>, not_after: SystemTime) -> anyhow::Result<CertificateParams> {
    let mut parameters = CertificateParams::new(hosts)?;
    parameters.not_before = (SystemTime::now() - BACKDATING).into();
    parameters.not_after = not_after.into();

    parameters.distinguished_name = DistinguishedName::new();
    match name {
        // Java refuses a certificate with an empty subject.
        "" => parameters.distinguished_name.push(DnType::OrganizationName, "Quorate client"),
        name => parameters.distinguished_name.push(DnType::CommonName, name),
    }
    Ok(parameters)
}

/// rcgen reads only PKCS #8. `make.sh` writes its keys in SEC 1, and cfssl and kubeadm write RSA keys in PKCS #1.
fn key_pair(der: &PrivateKeyDer<'_>) -> Option<KeyPair> {
    let wrapped = |oid, parameters: AnyRef<'_>| {
        let algorithm = AlgorithmIdentifierRef { oid, parameters: Some(parameters) };
        let pkcs8 = PrivateKeyInfoRef::new(algorithm, OctetStringRef::new(der.secret_der()).ok()?).to_der().ok()?;
        KeyPair::try_from(pkcs8).ok()
    };
    match der {
        PrivateKeyDer::Sec1(_) => CURVES.iter().find_map(|curve| wrapped(EC_PUBLIC_KEY, curve.into())),
        PrivateKeyDer::Pkcs1(_) => wrapped(RSA_ENCRYPTION, AnyRef::NULL),
        _ => KeyPair::try_from(der).ok(),
    }
}
