//! Makes a copy of a certificate that Go accepts but webpki would refuse: a leaf with `CA:TRUE`, a leaf of version 1,
//! or a certificate whose policies are marked critical.
//!
//! The copy differs from the certificate in these marks only. Its signature is that of the original, and [`super::chain`] checks it
//! against the original's bytes.

use rustls::pki_types::CertificateDer;
use x509_parser::der_parser::asn1_rs::{Any, FromDer};
use x509_parser::extensions::ParsedExtension;
use x509_parser::prelude::{X509Certificate, X509Version};

const SEQUENCE: u8 = 0x30;
const TRUE: [u8; 3] = [0x01, 0x01, 0xff];
/// The field that says "version 3".
const VERSION_3: [u8; 5] = [0xa0, 0x03, 0x02, 0x01, 0x02];

/// A certificate's place in its chain.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum ChainPosition {
    Leaf,
    Intermediate,
}

/// A certificate, or its copy.
pub(super) struct Relaxed<'a> {
    pub(super) der: CertificateDer<'a>,
    /// `None`: `der` is the certificate itself.
    pub(super) change: Option<Change<'a>>,
}

/// The signed part of a certificate and of its copy.
#[derive(Debug)]
pub(super) struct Change<'a> {
    pub(super) original: &'a [u8],
    pub(super) copy: Vec<u8>,
}

/// Makes a copy if webpki needs one.
pub(super) fn relax<'a>(certificate: &'a CertificateDer<'_>, position: ChainPosition) -> Relaxed<'a> {
    changed(certificate, position).unwrap_or(Relaxed { der: certificate[..].into(), change: None })
}

fn changed(certificate: &[u8], position: ChainPosition) -> Option<Relaxed<'_>> {
    let ([], parsed) = X509Certificate::from_der(certificate).ok()? else { return None };
    let parts = Any::from_der(certificate).ok()?.1.data;
    let (signature, signed) = Any::from_der(parts).ok()?;
    let original = &parts[..parts.len() - signature.len()];

    let mut fields = signed.data.to_vec();
    for extension in parsed.extensions() {
        let start = extension.value.as_ptr().addr().checked_sub(signed.data.as_ptr().addr())?;
        let is_true = |bytes: &[u8]| bytes == TRUE;
        let mark = match extension.parsed_extension() {
            // The mark is the first field of the value.
            ParsedExtension::BasicConstraints(constraints) if constraints.ca && position == ChainPosition::Leaf => {
                start + extension.value.windows(TRUE.len()).position(is_true)?
            }
            // The mark stands before the value. Go accepts every policy unless the chain has policy constraints.
            ParsedExtension::CertificatePolicies(_) if extension.critical => {
                signed.data.get(..start)?.windows(TRUE.len()).rposition(is_true)?
            }
            _ => continue,
        };
        *fields.get_mut(mark + TRUE.len() - 1)? = 0;
    }
    if parsed.version() == X509Version::V1 && position == ChainPosition::Leaf && parsed.extensions().is_empty() {
        fields.splice(..0, VERSION_3);
    }

    (fields != signed.data).then(|| {
        let copy = sequence(&fields);
        Relaxed { der: sequence(&[&copy, signature].concat()).into(), change: Some(Change { original, copy }) }
    })
}

/// DER's sequence of encoded fields.
fn sequence(fields: &[u8]) -> Vec<u8> {
    let length = fields.len().to_be_bytes();
    let length = &length[fields.len().leading_zeros() as usize / 8..];
    match fields.len() {
        ..0x80 => [&[SEQUENCE, fields.len() as u8], fields].concat(),
        _ => [&[SEQUENCE, 0x80 | length.len() as u8], length, fields].concat(),
    }
}
