//! Reads certificates, keys, CAs and revocation lists from files. Every error names its file.

use super::relaxed::{ChainPosition, relax};
use quorate_go_compat::{io_text, user_file};
use rustls::RootCertStore;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::{PemObject, SectionKind};
use rustls::sign::CertifiedKey;
use std::collections::HashSet;
use std::fs::File;
use std::io::{self, Read};
use std::path::Path;
use std::sync::Arc;
use x509_parser::prelude::{CertificateRevocationList, FromDer};

/// Maximum size of a TLS file.
const FILE_BYTES_MAX: u64 = 16 << 20;

/// An error in a TLS file or setting.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{paths}{text}")]
pub struct TlsError {
    /// The paths of the affected files followed by a colon, or an empty string.
    paths: String,
    /// The reason alone, which is all that etcd's tools print.
    pub text: String,
}

impl TlsError {
    pub fn new(text: impl Into<String>) -> Self {
        Self { paths: String::new(), text: text.into() }
    }

    fn of_file(path: &Path, reason: impl std::fmt::Display) -> Self {
        Self { paths: format!("{}: ", path.display()), text: reason.to_string() }
    }
}

/// Reads a TLS file, and removes its byte order marks.
///
/// # Errors
/// The file is unreadable or too long. The message is in Go's words.
pub fn read_file(path: &Path) -> Result<Vec<u8>, TlsError> {
    let result = File::open(path).and_then(|file| {
        // The bound applies while reading, because a pipe or a device has no known size.
        let mut bytes = Vec::new();
        if file.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes)? as u64 > FILE_BYTES_MAX {
            return Err(io::Error::other(format!("longer than {FILE_BYTES_MAX} bytes")));
        }
        Ok(user_file::pem(&bytes))
    });
    result.map_err(|error| TlsError::new(format!("open {}: {}", path.display(), io_text::reason(&error))))
}

/// The readable sections of a PEM file.
fn sections(pem: &[u8]) -> Vec<(SectionKind, Vec<u8>)> {
    PemObject::pem_slice_iter(pem).filter_map(Result::ok).collect()
}

fn certificates(path: &Path, pem: &[u8]) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    CertificateDer::pem_slice_iter(pem)
        .collect::<Result<Vec<_>, _>>()
        .map_err(|error| TlsError::of_file(path, format!("is no PEM: a section is cut off or has headers ({error})")))
}

/// Reads a certificate chain and its private key, and checks that they match.
pub(super) fn key_pair(certificate: &Path, key: &Path) -> Result<Arc<CertifiedKey>, TlsError> {
    let (certificate_bytes, key_bytes) = (read_file(certificate)?, read_file(key)?);
    let chain = certificates(certificate, &certificate_bytes)?;
    if chain.is_empty() {
        let reason = match sections(&certificate_bytes)[..] {
            [] => "tls: failed to find any PEM data in certificate input",
            [(SectionKind::PrivateKey | SectionKind::RsaPrivateKey | SectionKind::EcPrivateKey, _)] => {
                "tls: failed to find certificate PEM data in certificate input, but did find a private key; PEM inputs \
                 may have been switched"
            }
            _ => "tls: failed to find \"CERTIFICATE\" PEM block in certificate input",
        };
        return Err(TlsError::of_file(certificate, reason));
    }
    let signing = super::keys::read(&key_bytes).unwrap_or_else(|| {
        Err(match sections(&key_bytes)[..] {
            [] => "tls: failed to find any PEM data in key input",
            [(SectionKind::Certificate, _)] => {
                "tls: found a certificate rather than a key in the PEM for the private key"
            }
            _ => "tls: failed to parse private key",
        })
    });
    let signing = signing.map_err(|reason| TlsError::of_file(key, reason))?;

    let readable = CertifiedKey::new(vec![relax(&chain[0], ChainPosition::Leaf).der.into_owned()], signing.clone());
    let pair = CertifiedKey::new(chain, signing);
    match readable.keys_match() {
        // A key whose public part cannot be derived is accepted unchecked.
        Ok(()) | Err(rustls::Error::InconsistentKeys(rustls::InconsistentKeys::Unknown)) => Ok(Arc::new(pair)),
        Err(rustls::Error::InconsistentKeys(_)) => Err(TlsError {
            paths: format!("{} and {}: ", certificate.display(), key.display()),
            text: "tls: private key does not match public key".to_owned(),
        }),
        Err(error) if format!("{error:?}").contains("UnsupportedCriticalExtension") => {
            Err(TlsError::of_file(certificate, "x509: unhandled critical extension"))
        }
        Err(error) => Err(TlsError::of_file(certificate, error)),
    }
}

/// The trusted certificate authorities.
#[derive(Clone, Debug)]
pub struct CertificateAuthorities {
    pub roots: Arc<RootCertStore>,
    /// The certificates in the file of CAs. If a peer presents one of these itself, it needs no chain.
    pub certificates: HashSet<CertificateDer<'static>>,
    /// The certificate of each root, in their order. A root itself has only a name, a key and name constraints.
    pub(super) signers: Arc<[CertificateDer<'static>]>,
}

/// Reads the CAs from a file, or takes the system's if `path` is `None`.
pub(super) fn authorities(path: Option<&Path>) -> Result<CertificateAuthorities, TlsError> {
    let Some(path) = path else {
        let mut roots = RootCertStore::empty();
        let system = rustls_native_certs::load_native_certs();
        for error in &system.errors {
            tracing::warn!(error = error.to_string(), "cannot read a certificate authority of the system");
        }
        let signers = system.certs.into_iter().filter(|certificate| roots.add(certificate.clone()).is_ok()).collect();
        return Ok(CertificateAuthorities { roots: Arc::new(roots), certificates: HashSet::new(), signers });
    };
    let list = certificates(path, &read_file(path)?)?;
    if list.is_empty() {
        return Err(TlsError::of_file(path, "holds no PEM certificate"));
    }
    CertificateAuthorities::of(list).map_err(|error| TlsError::of_file(path, error))
}

impl CertificateAuthorities {
    fn of(list: Vec<CertificateDer<'static>>) -> Result<Self, rustls::Error> {
        let mut roots = RootCertStore::empty();
        list.iter().try_for_each(|certificate| roots.add(certificate.clone()))?;
        Ok(Self { roots: Arc::new(roots), certificates: list.iter().cloned().collect(), signers: list.into() })
    }

    /// Reads the CAs as etcdctl does: every PEM section counts as a certificate, and an empty file trusts no server.
    pub fn of_tool(path: Option<&Path>) -> Result<Self, TlsError> {
        let Some(path) = path else { return authorities(None) };
        let list = sections(&read_file(path)?).into_iter().map(|(_, content)| content.into()).collect();
        Self::of(list).map_err(|_| TlsError::of_file(path, "x509: malformed tbs certificate"))
    }
}

/// Serial numbers of a revocation list, as big-endian bytes without leading zeros.
pub(super) type RevokedSerials = HashSet<Vec<u8>>;

/// Strips the leading zeros from a serial number.
pub(super) fn serial_bytes(serial: &[u8]) -> &[u8] {
    &serial[serial.iter().take_while(|&&byte| byte == 0).count()..]
}

/// Reads a revocation list: DER, as etcd takes it, or PEM. As in etcd, neither its signature nor its age counts.
pub(super) fn revoked_serials(path: &Path) -> Result<RevokedSerials, TlsError> {
    let bytes = read_file(path)?;
    let no_list = |_| TlsError::of_file(path, "is no certificate revocation list");
    let lists = if bytes.starts_with(b"-----BEGIN") {
        rustls::pki_types::CertificateRevocationListDer::pem_slice_iter(&bytes)
            .map(|list| list.map(|list| list.to_vec()))
            .collect::<Result<Vec<_>, _>>()
            .map_err(|error| TlsError::of_file(path, format!("is no PEM: {error}")))?
    } else {
        vec![bytes]
    };
    if lists.is_empty() {
        return Err(no_list(()));
    }
    let mut serials = RevokedSerials::new();
    for bytes in &lists {
        let (_, list) = CertificateRevocationList::from_der(bytes).map_err(|_| no_list(()))?;
        serials.extend(list.iter_revoked_certificates().map(|entry| serial_bytes(entry.raw_serial()).to_vec()));
    }
    Ok(serials)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tls::test_certificates::{CertificateAuthority, Directory, Wanted};

    #[test]
    fn byte_order_marks_hide_no_block() {
        let directory = Directory::new("marks");
        let [first, second] = ["first", "second"].map(CertificateAuthority::new);
        let bundle = format!("\u{feff}{}\u{feff}{}", first.pem(), second.pem());
        let utf_16: Vec<u8> = bundle.encode_utf16().flat_map(u16::to_le_bytes).collect();
        for bytes in [bundle.into_bytes(), utf_16] {
            let path = directory.write("ca.crt", bytes);
            assert_eq!(authorities(Some(&path)).unwrap().certificates.len(), 2);
            assert_eq!(CertificateAuthorities::of_tool(Some(&path)).unwrap().certificates.len(), 2);
        }

        let leaf = first.sign(&Wanted::new("m1", &["localhost"]));
        let marked = |name, pem: &str| directory.write(name, format!("\u{feff}{pem}"));
        assert!(key_pair(&marked("m1.crt", &leaf.certificate), &marked("m1.key", &leaf.key)).is_ok());
    }

    #[test]
    fn a_file_without_an_end_is_refused() {
        assert_eq!(read_file(Path::new("/dev/zero")).unwrap_err().text, "open /dev/zero: longer than 16777216 bytes");
    }
}
