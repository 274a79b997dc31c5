//! Checks whether a certificate could serve a host, and whether two lists of CAs are related.

use super::certificate::CertificateNames;
use super::chain::{self, Presenter};
use ring::digest::{SHA256, digest};
use rustls::pki_types::{CertificateDer, UnixTime};
use x509_parser::error::X509Error;
use x509_parser::prelude::{FromDer, X509Certificate};

/// A certificate that one side of a connection shows, with its chain.
pub struct Credential {
    pub(super) leaf: CertificateDer<'static>,
    pub(super) intermediates: Vec<CertificateDer<'static>>,
}

impl Credential {
    pub(super) fn of_chain(chain: &[CertificateDer<'static>]) -> Option<Self> {
        let (leaf, intermediates) = chain.split_first()?;
        Some(Self { leaf: leaf.clone(), intermediates: intermediates.to_vec() })
    }

    /// Returns whether the certificate's names, validity and usage fit a server at `host`.
    pub fn serves(&self, host: &str) -> bool {
        CertificateNames::read(&self.leaf).is_some_and(|names| names.check_host(host).is_ok())
            && chain::verify_trusted(&self.leaf, UnixTime::now(), Presenter::Server).is_ok()
    }

    /// Returns a text that identifies the certificate.
    pub fn digest(&self) -> String {
        quorate_go_compat::hex(digest(&SHA256, &self.leaf).as_ref())
    }
}

/// Returns whether a certificate of one list has the key of a certificate of the other, signs it, or is signed by it.
pub(super) fn are_related(some: &[CertificateDer<'_>], others: &[CertificateDer<'_>]) -> bool {
    let (some, others) = (parse_all(some), parse_all(others));
    some.iter().any(|one| {
        others
            .iter()
            .any(|other| one.public_key().raw == other.public_key().raw || signs(one, other) || signs(other, one))
    })
}

fn parse_all<'a>(certificates: &'a [CertificateDer<'_>]) -> Vec<X509Certificate<'a>> {
    certificates.iter().filter_map(|der| X509Certificate::from_der(der).ok()).map(|(_, parsed)| parsed).collect()
}

/// The names decide alone if the library lacks the signature's algorithm.
fn signs(signer: &X509Certificate<'_>, signed: &X509Certificate<'_>) -> bool {
    signed.issuer().as_raw() == signer.subject().as_raw()
        && signed.verify_signature(Some(signer.public_key())) != Err(X509Error::SignatureVerificationError)
}
