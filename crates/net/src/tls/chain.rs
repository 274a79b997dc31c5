//! Whether a chain of certificates leads to a trusted authority. webpki decides, with Go's rule for key usages, on the copies that
//! [`super::relaxed`] makes.

use super::relaxed::{Change, Place, relax};
use rustls::pki_types::{
    AlgorithmIdentifier, CertificateDer, InvalidSignature, SignatureVerificationAlgorithm, TrustAnchor, UnixTime,
};
use rustls::{CertificateError, OtherError};
use std::sync::Arc;
use webpki::{EndEntityCert, ExtendedKeyUsageValidator, KeyPurposeId, KeyPurposeIdIter};

/// Object identifiers of extended key usages, encoded.
const ANY_USAGE: &[u8] = &[0x55, 0x1d, 0x25, 0x00];
const SERVER_USAGE: &[u8] = &[0x2b, 0x06, 0x01, 0x05, 0x05, 0x07, 0x03, 0x01];
const CLIENT_USAGE: &[u8] = &[0x2b, 0x06, 0x01, 0x05, 0x05, 0x07, 0x03, 0x02];

/// The side that shows a certificate.
#[derive(Clone, Copy)]
pub(super) enum Shown {
    ByServer,
    ByClient,
}

/// A chain that the library refuses for a reason that Go has no words for.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
struct Refusal(String);

/// Checks signatures, validity, usages and constraints. The names of the leaf are left to the caller.
pub(super) fn verify(
    leaf: &CertificateDer<'_>,
    intermediates: &[CertificateDer<'_>],
    roots: &[TrustAnchor<'_>],
    algorithms: &[&'static dyn SignatureVerificationAlgorithm],
    now: UnixTime,
    shown: Shown,
) -> Result<(), CertificateError> {
    let leaf = relax(leaf, Place::Leaf);
    let relaxed = intermediates.iter().map(|certificate| relax(certificate, Place::Intermediate));
    let (intermediates, changes): (Vec<_>, Vec<_>) = relaxed.map(|relaxed| (relaxed.der, relaxed.change)).unzip();
    let changes: Vec<Change<'_>> = leaf.change.into_iter().chain(changes.into_iter().flatten()).collect();

    let algorithms: Vec<_> = algorithms.iter().map(|&inner| OverOriginal { inner, changes: &changes }).collect();
    let algorithms: Vec<&dyn SignatureVerificationAlgorithm> = algorithms.iter().map(|each| each as _).collect();

    let leaf = EndEntityCert::try_from(&leaf.der).map_err(reason)?;
    leaf.verify_for_usage(&algorithms, roots, &intermediates, now, shown, None, None).map(drop).map_err(reason)
}

impl ExtendedKeyUsageValidator for Shown {
    fn validate(&self, usages: KeyPurposeIdIter<'_, '_>) -> Result<(), webpki::Error> {
        let own = match self {
            Self::ByServer => SERVER_USAGE,
            Self::ByClient => CLIENT_USAGE,
        };
        let usages = usages.collect::<Result<Vec<_>, _>>()?;
        if usages.is_empty() || [own, ANY_USAGE].iter().any(|usage| usages.contains(&KeyPurposeId::new(usage))) {
            return Ok(());
        }

        // The error that replaces this one has a context that only the library can make.
        #[expect(deprecated)]
        Err(webpki::Error::RequiredEkuNotFound)
    }
}

/// Checks the signature of a copy against the bytes of its original.
#[derive(Debug)]
struct OverOriginal<'a> {
    inner: &'static dyn SignatureVerificationAlgorithm,
    changes: &'a [Change<'a>],
}

impl SignatureVerificationAlgorithm for OverOriginal<'_> {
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
        // A stranger's authority may have the name of a trusted one.
        Error::InvalidSignatureForPublicKey | Error::UnsupportedSignatureAlgorithmForPublicKeyContext(_) => {
            return CertificateError::UnknownIssuer;
        }
        #[expect(deprecated)]
        Error::RequiredEkuNotFound => return CertificateError::InvalidPurpose,

        Error::UnsupportedCriticalExtension => "unhandled critical extension".to_owned(),
        Error::EndEntityUsedAsCa => "certificate is not authorized to sign other certificates".to_owned(),
        Error::PathLenConstraintViolated => "too many intermediates for path length constraint".to_owned(),
        Error::NameConstraintViolation => {
            "a name constraint of an authority is violated, or is not about DNS names or IP addresses: only those are supported"
                .to_owned()
        }
        Error::UnsupportedSignatureAlgorithmContext(_) => {
            "the algorithm of a signature is not supported: use RSA or ECDSA with SHA-2, or Ed25519".to_owned()
        }
        other => format!("the chain cannot be verified: {other}"),
    };
    CertificateError::Other(OtherError(Arc::new(Refusal(text))))
}
