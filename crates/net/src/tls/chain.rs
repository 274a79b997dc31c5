//! Verifies that a certificate chain leads to a trusted certificate authority (CA), by Go's rules. webpki does most of the work,
//! on the copies that [`super::relaxed`] makes. It ignores key usages and most fields of a root, so this module checks those.

use super::files::CertificateAuthorities;
use super::relaxed::{ChainPosition, Change, relax};
use rustls::pki_types::{
    AlgorithmIdentifier, CertificateDer, InvalidSignature, SignatureVerificationAlgorithm, UnixTime,
};
use rustls::{CertificateError, OtherError};
use std::sync::Arc;
use webpki::{EndEntityCert, ExtendedKeyUsageValidator, KeyPurposeId, KeyPurposeIdIter, VerifiedPath};
use x509_parser::extensions::ParsedExtension;
use x509_parser::prelude::{FromDer, X509Certificate, X509Version};
use x509_parser::public_key::PublicKey;

/// Object identifiers of extended key usages, encoded.
const ANY_USAGE: &[u8] = &[0x55, 0x1d, 0x25, 0x00];
const SERVER_USAGE: &[u8] = &[0x2b, 0x06, 0x01, 0x05, 0x05, 0x07, 0x03, 0x01];
const CLIENT_USAGE: &[u8] = &[0x2b, 0x06, 0x01, 0x05, 0x05, 0x07, 0x03, 0x02];

/// The side that presents a certificate.
#[derive(Clone, Copy)]
pub(super) enum Presenter {
    Server,
    Client,
}

/// A verification error for which Go has no message.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
struct ChainError(String);

/// Checks signatures, validity, usages and constraints. The names of the leaf are left to the caller.
pub(super) fn verify(
    leaf: &CertificateDer<'_>,
    intermediates: &[CertificateDer<'_>],
    authorities: &CertificateAuthorities,
    algorithms: &[&'static dyn SignatureVerificationAlgorithm],
    now: UnixTime,
    presenter: Presenter,
) -> Result<(), CertificateError> {
    let leaf = relax(leaf, ChainPosition::Leaf);
    let relaxed = intermediates.iter().map(|certificate| relax(certificate, ChainPosition::Intermediate));
    let (intermediates, changes): (Vec<_>, Vec<_>) = relaxed.map(|relaxed| (relaxed.der, relaxed.change)).unzip();
    let changes: Vec<Change<'_>> = leaf.change.into_iter().chain(changes.into_iter().flatten()).collect();

    let algorithms: Vec<_> =
        algorithms.iter().map(|&inner| OriginalBytesVerifier { inner, changes: &changes }).collect();
    let algorithms: Vec<&dyn SignatureVerificationAlgorithm> = algorithms.iter().map(|each| each as _).collect();

    let roots = &authorities.roots.roots;
    let check_signers = |path: &VerifiedPath<'_>| {
        path.intermediate_certificates().try_for_each(|certificate| check_signer(&parse(&certificate.der())?))?;

        let position = roots.iter().position(|root| std::ptr::eq(root, path.anchor()));
        let root = parse(&authorities.signers[position.ok_or(webpki::Error::UnknownIssuer)?])?;
        check_signer(&root)?;
        check_trusted(&root, now, presenter)?;

        let depth_max = root.basic_constraints().ok().flatten().and_then(|found| found.value.path_len_constraint);
        match depth_max {
            Some(max) if path.intermediate_certificates().count() > max as usize => {
                Err(webpki::Error::PathLenConstraintViolated)
            }
            _ => Ok(()),
        }
    };

    let end = EndEntityCert::try_from(&leaf.der).map_err(reason)?;
    let path = end.verify_for_usage(&algorithms, roots, &intermediates, now, presenter, None, Some(&check_signers));
    path.map(drop).map_err(|error| match reason(error) {
        CertificateError::UnknownIssuer if has_weak_signer(&leaf.der, &intermediates, &authorities.signers) => {
            refusal("the key of a CA is too small: use RSA of 2048 bits or more, P-256 or a larger curve")
        }
        other => other,
    })
}

/// Checks the validity and usage of a certificate that is trusted directly, and so needs no chain.
pub(super) fn verify_trusted(
    certificate: &CertificateDer<'_>,
    now: UnixTime,
    presenter: Presenter,
) -> Result<(), CertificateError> {
    parse(certificate).and_then(|parsed| check_trusted(&parsed, now, presenter)).map_err(reason)
}

fn parse(der: &[u8]) -> Result<X509Certificate<'_>, webpki::Error> {
    X509Certificate::from_der(der).map(|(_, parsed)| parsed).map_err(|_| webpki::Error::BadDer)
}

/// Whether a certificate may sign others. One of version 1 has no way to say so.
fn check_signer(certificate: &X509Certificate<'_>) -> Result<(), webpki::Error> {
    let is_authority = certificate.version() == X509Version::V1 || certificate.is_ca();
    let usage = certificate.key_usage().map_err(|_| webpki::Error::BadDer)?;
    let may_sign = usage.is_none_or(|usage| usage.value.flags == 0 || usage.value.key_cert_sign());
    if is_authority && may_sign { Ok(()) } else { Err(webpki::Error::EndEntityUsedAsCa) }
}

/// Checks the validity, critical extensions and usage of a trusted certificate, which needs no signature.
fn check_trusted(certificate: &X509Certificate<'_>, now: UnixTime, presenter: Presenter) -> Result<(), webpki::Error> {
    let (validity, now_s) = (certificate.validity(), i64::try_from(now.as_secs()).unwrap_or(i64::MAX));
    if !(validity.not_before.timestamp()..=validity.not_after.timestamp()).contains(&now_s) {
        return Err(webpki::Error::InvalidCertValidity);
    }

    let mut critical = certificate.extensions().iter().filter(|extension| extension.critical);
    if critical.any(|extension| matches!(extension.parsed_extension(), ParsedExtension::UnsupportedExtension { .. })) {
        return Err(webpki::Error::UnsupportedCriticalExtension);
    }

    let usages = certificate.extended_key_usage().map_err(|_| webpki::Error::BadDer)?;
    let is_for_this = usages.is_none_or(|usages| match presenter {
        Presenter::Server => usages.value.any || usages.value.server_auth,
        Presenter::Client => usages.value.any || usages.value.client_auth,
    });
    if is_for_this { Ok(()) } else { Err(wrong_usage()) }
}

/// Whether the chain names an issuer whose key no algorithm takes. The library then only reports a bad signature.
fn has_weak_signer(leaf: &[u8], intermediates: &[CertificateDer<'_>], roots: &[CertificateDer<'_>]) -> bool {
    let chain = intermediates.iter().map(|der| &der[..]).chain([leaf]).filter_map(|der| parse(der).ok());
    let issuers: Vec<Vec<u8>> = chain.map(|certificate| certificate.issuer().as_raw().to_vec()).collect();

    let candidates = intermediates.iter().chain(roots).filter_map(|der| parse(der).ok());
    candidates.filter(|signer| issuers.iter().any(|issuer| issuer == signer.subject().as_raw())).any(|signer| {
        match signer.public_key().parsed() {
            Ok(PublicKey::RSA(key)) => key.key_size() < 2_048,
            Ok(PublicKey::EC(point)) => point.key_size() < 256,
            _ => false,
        }
    })
}

/// The error that replaces this one has a context that only the library can make.
#[expect(deprecated)]
fn wrong_usage() -> webpki::Error {
    webpki::Error::RequiredEkuNotFound
}

impl ExtendedKeyUsageValidator for Presenter {
    fn validate(&self, usages: KeyPurposeIdIter<'_, '_>) -> Result<(), webpki::Error> {
        let own = match self {
            Self::Server => SERVER_USAGE,
            Self::Client => CLIENT_USAGE,
        };
        let usages = usages.collect::<Result<Vec<_>, _>>()?;
        if usages.is_empty() || [own, ANY_USAGE].iter().any(|usage| usages.contains(&KeyPurposeId::new(usage))) {
            return Ok(());
        }
        Err(wrong_usage())
    }
}

/// Checks the signature of a copy against the bytes of its original.
#[derive(Debug)]
struct OriginalBytesVerifier<'a> {
    inner: &'static dyn SignatureVerificationAlgorithm,
    changes: &'a [Change<'a>],
}

impl SignatureVerificationAlgorithm for OriginalBytesVerifier<'_> {
    fn verify_signature(&self, key: &[u8], message: &[u8], signature: &[u8]) -> Result<(), InvalidSignature> {
        let change = self.changes.iter().find(|change| change.copy == message);
        self.inner.verify_signature(key, change.map_or(message, |change| change.original), signature)
    }

    fn public_key_alg_id(&self) -> AlgorithmIdentifier {
        self.inner.public_key_alg_id()
    }

    fn signature_alg_id(&self) -> AlgorithmIdentifier {
        self.inner.signature_alg_id()
    }
}

fn reason(error: webpki::Error) -> CertificateError {
    use webpki::Error;
    let text = match error {
        Error::BadDer | Error::BadDerTime | Error::TrailingData(_) => return CertificateError::BadEncoding,
        Error::CertExpired { .. } | Error::CertNotValidYet { .. } | Error::InvalidCertValidity => {
            return CertificateError::Expired;
        }
        Error::UnknownIssuer => return CertificateError::UnknownIssuer,
        // A foreign CA may have the name of a trusted one.
        Error::InvalidSignatureForPublicKey | Error::UnsupportedSignatureAlgorithmForPublicKeyContext(_) => {
            return CertificateError::UnknownIssuer;
        }
        #[expect(deprecated)]
        Error::RequiredEkuNotFound => return CertificateError::InvalidPurpose,

        Error::UnsupportedCriticalExtension => "unhandled critical extension".to_owned(),
        Error::EndEntityUsedAsCa => "certificate is not authorized to sign other certificates".to_owned(),
        Error::PathLenConstraintViolated => "too many intermediates for path length constraint".to_owned(),
        Error::NameConstraintViolation => {
            "a name constraint of a CA is violated, or is not about DNS names or IP addresses: only those are supported"
                .to_owned()
        }
        Error::UnsupportedSignatureAlgorithmContext(_) => {
            "the algorithm of a signature is not supported: use RSA or ECDSA with SHA-2, or Ed25519".to_owned()
        }
        Error::MalformedDnsIdentifier => {
            "a name such as *.etcd cannot be checked against the name constraints of a CA".to_owned()
        }
        Error::MaximumPathDepthExceeded => "the chain has more than six intermediates".to_owned(),
        other => format!("the chain cannot be verified: {other}"),
    };
    refusal(text)
}

fn refusal(text: impl Into<String>) -> CertificateError {
    CertificateError::Other(OtherError(Arc::new(ChainError(text.into()))))
}
