//! Verifies the other side's certificate during a handshake.
//!
//! [`super::chain`] verifies the chain, and host names match by Go's rules. As in etcd, a certificate that is itself in the file
//! of CAs is trusted, and the operator may restrict common names or host names.

use super::certificate::CertificateNames;
use super::chain::{self, Presenter};
use super::files::{CertificateAuthorities, TlsError};
use super::relaxed::{ChainPosition, relax};
use super::settings::TlsSettings;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{CryptoProvider, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{CertificateError, DigitallySignedStruct, DistinguishedName, Error, SignatureScheme};
use std::sync::Arc;

/// The allow list of names. A certificate must match one entry, unless the list is empty.
#[derive(Clone, Debug, Default)]
struct AllowedNames {
    common_names: Vec<String>,
    hostnames: Vec<String>,
}

impl AllowedNames {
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
    presenter: Presenter,
) -> Result<CertificateNames, CertificateError> {
    let names = CertificateNames::read(certificate).ok_or(CertificateError::BadEncoding)?;
    if !authorities.certificates.contains(certificate) {
        let algorithms = provider.signature_verification_algorithms.all;
        chain::verify(certificate, intermediates, authorities, algorithms, now, presenter)?;
        return Ok(names);
    }

    // A certificate that is itself in the file of CAs needs no signature check, but its validity and key usage must fit.
    chain::verify_trusted(certificate, now, presenter).map(|()| names)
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
                &relax(certificate, ChainPosition::Leaf).der,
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
                &relax(certificate, ChainPosition::Leaf).der,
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
    allowed: AllowedNames,
    provider: Arc<CryptoProvider>,
}

impl ClientVerifier {
    pub(super) fn new(
        settings: &TlsSettings,
        authorities: CertificateAuthorities,
        provider: Arc<CryptoProvider>,
    ) -> Result<Self, TlsError> {
        Ok(Self {
            subjects: authorities.roots.subjects(),
            authorities,
            allowed: AllowedNames::new(settings)?,
            provider,
        })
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
        verify(&self.authorities, &self.provider, certificate, intermediates, now, Presenter::Client)?;
        self.allowed.check(certificate)?;
        Ok(ClientCertVerified::assertion())
    }

    signatures_by_provider!();
}

/// Verifies the server's certificate on outgoing connections.
#[derive(Debug)]
pub(super) struct ServerVerifier {
    /// It is `None` if verification is off, as for members with generated certificates. As in etcd, traffic is then only
    /// encrypted.
    authorities: Option<CertificateAuthorities>,
    allowed: AllowedNames,
    provider: Arc<CryptoProvider>,
}

impl ServerVerifier {
    /// Creates a verifier. Without `authorities`, it checks only the allowed names.
    pub(super) fn new(
        settings: &TlsSettings,
        authorities: Option<CertificateAuthorities>,
        provider: Arc<CryptoProvider>,
    ) -> Result<Self, TlsError> {
        Ok(Self { authorities, allowed: AllowedNames::new(settings)?, provider })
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
            let names = verify(authorities, &self.provider, certificate, intermediates, now, Presenter::Server)?;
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
