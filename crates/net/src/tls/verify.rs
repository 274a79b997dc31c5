//! Verifies the other side's certificate during a handshake.
//!
//! [`super::chain`] verifies the chain, and host names match by Go's rules. As in etcd, a certificate that is itself in the file
//! of CAs is trusted, and the operator may restrict common names or host names.

use super::certificate::CertificateNames;
use super::chain::{self, Shown};
use super::files::{CertificateAuthorities, TlsError};
use super::relaxed::{Place, relax};
use super::settings::TlsSettings;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{CryptoProvider, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{CertificateError, DigitallySignedStruct, DistinguishedName, Error, SignatureScheme};
use std::sync::Arc;

/// Names of which one must be the certificate's.
#[derive(Clone, Debug, Default)]
struct Allowed {
    common_names: Vec<String>,
    hostnames: Vec<String>,
}

impl Allowed {
    fn new(settings: &TlsSettings) -> Result<Self, TlsError> {
        let (common_names, hostnames) = (&settings.allowed_common_names, &settings.allowed_hostnames);
        if !common_names.is_empty() && !hostnames.is_empty() {
            let quoted = |names: &[String]| names.iter().map(|name| format!("{name:?}")).collect::<Vec<_>>().join(" ");
            return Err(TlsError::new(format!(
                "AllowedCNs and AllowedHostnames are mutually exclusive (cns=[{}], hostnames=[{}])",
                quoted(common_names),
                quoted(hostnames)
            )));
        }
        Ok(Self { common_names: common_names.clone(), hostnames: hostnames.clone() })
    }

    /// [`CertificateError::NotValidForName`] is sent as the alert that etcd sends, `bad_certificate`.
    fn check(&self, certificate: &CertificateDer<'_>) -> Result<(), Error> {
        if self.common_names.is_empty() && self.hostnames.is_empty() {
            return Ok(());
        }
        let names = CertificateNames::read(certificate).ok_or(CertificateError::BadEncoding)?;
        if self.common_names.contains(&names.common_name)
            || self.hostnames.iter().any(|host| names.verify_hostname(host).is_ok())
        {
            return Ok(());
        }
        Err(CertificateError::NotValidForName.into())
    }
}

/// Checks that a certificate is trusted for the side that shows it, and returns its names.
pub(super) fn verify(
    authorities: &CertificateAuthorities,
    provider: &CryptoProvider,
    certificate: &CertificateDer<'_>,
    intermediates: &[CertificateDer<'_>],
    now: UnixTime,
    shown: Shown,
) -> Result<CertificateNames, CertificateError> {
    let names = CertificateNames::read(certificate).ok_or(CertificateError::BadEncoding)?;
    if !authorities.certificates.contains(certificate) {
        let algorithms = provider.signature_verification_algorithms.all;
        chain::verify(certificate, intermediates, authorities, algorithms, now, shown)?;
        return Ok(names);
    }

    // One of the CAs needs no signature, but must be valid and meant for this.
    chain::verify_trusted(certificate, now, shown).map(|()| names)
}

/// The methods that the verifiers of both sides have in common: the provider checks the signatures of a handshake.
macro_rules! signatures_by_provider {
    () => {
        fn verify_tls12_signature(
            &self,
            message: &[u8],
            certificate: &CertificateDer<'_>,
            signed: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            verify_tls12_signature(
                message,
                &relax(certificate, Place::Leaf).der,
                signed,
                &self.provider.signature_verification_algorithms,
            )
        }

        fn verify_tls13_signature(
            &self,
            message: &[u8],
            certificate: &CertificateDer<'_>,
            signed: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            verify_tls13_signature(
                message,
                &relax(certificate, Place::Leaf).der,
                signed,
                &self.provider.signature_verification_algorithms,
            )
        }

        fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
            self.provider.signature_verification_algorithms.supported_schemes()
        }
    };
}

/// Verifies the certificates of incoming connections.
#[derive(Debug)]
pub(super) struct ClientVerifier {
    /// The names of the CAs, by which a client chooses its certificate.
    subjects: Vec<DistinguishedName>,
    authorities: CertificateAuthorities,
    allowed: Allowed,
    provider: Arc<CryptoProvider>,
}

impl ClientVerifier {
    pub(super) fn new(
        settings: &TlsSettings,
        authorities: CertificateAuthorities,
        provider: Arc<CryptoProvider>,
    ) -> Result<Self, TlsError> {
        Ok(Self { subjects: authorities.roots.subjects(), authorities, allowed: Allowed::new(settings)?, provider })
    }
}

impl ClientCertVerifier for ClientVerifier {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &self.subjects
    }

    fn verify_client_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        verify(&self.authorities, &self.provider, certificate, intermediates, now, Shown::ByClient)?;
        self.allowed.check(certificate)?;
        Ok(ClientCertVerified::assertion())
    }

    signatures_by_provider!();
}

/// Verifies the server's certificate on outgoing connections.
#[derive(Debug)]
pub(super) struct ServerVerifier {
    /// `None`: members that make their own certificates cannot know each other's. As in etcd, traffic is only encrypted.
    authorities: Option<CertificateAuthorities>,
    allowed: Allowed,
    provider: Arc<CryptoProvider>,
}

impl ServerVerifier {
    /// Creates a verifier. Without `authorities`, it checks only the allowed names.
    pub(super) fn new(
        settings: &TlsSettings,
        authorities: Option<CertificateAuthorities>,
        provider: Arc<CryptoProvider>,
    ) -> Result<Self, TlsError> {
        Ok(Self { authorities, allowed: Allowed::new(settings)?, provider })
    }
}

impl ServerCertVerifier for ServerVerifier {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        if let Some(authorities) = &self.authorities {
            let names = verify(authorities, &self.provider, certificate, intermediates, now, Shown::ByServer)?;
            names.check_host(&server_name.to_str()).map_err(|presented| CertificateError::NotValidForNameContext {
                expected: server_name.to_owned(),
                presented,
            })?;
        }
        self.allowed.check(certificate)?;
        Ok(ServerCertVerified::assertion())
    }

    signatures_by_provider!();
}
