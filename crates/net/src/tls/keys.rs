//! Private keys, read as Go reads them: the first PEM section with a key, in any of the three encodings, whatever its label says.
//!
//! `ring` signs if it can. RustCrypto signs with the others: P-521, and RSA keys whose size or exponent `ring` refuses.

use super::curves::P521Key;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use p256::pkcs8::{DecodePrivateKey, EncodePrivateKey, EncodePublicKey};
use rsa::pkcs1::DecodeRsaPrivateKey;
use rsa::sha2::Sha256;
use rsa::traits::PublicKeyParts;
use rustls::crypto::ring::sign::any_supported_type;
use rustls::pki_types::{PrivateKeyDer, SubjectPublicKeyInfoDer};
use rustls::sign::{Signer, SigningKey};
use rustls::{Error, SignatureAlgorithm, SignatureScheme};
use std::ops::RangeInclusive;
use std::sync::Arc;

/// Go's clients refuse larger keys, and `ring` smaller ones.
const RSA_BYTES: RangeInclusive<usize> = 256..=1_024;

/// The key in a PEM file, or why it cannot be used; `None` if the file has no key.
pub(super) fn read(pem: &[u8]) -> Option<Result<Arc<dyn SigningKey>, &'static str>> {
    let text = String::from_utf8_lossy(pem);
    let is_begin = |line: &&str| line.starts_with("-----BEGIN ") && line.ends_with("PRIVATE KEY-----");
    let mut lines = text.lines().map(str::trim);
    let begin = lines.find(is_begin)?;
    let (headers, content): (String, String) =
        lines.take_while(|line| !line.starts_with("-----END ")).partition(|line| line.contains(':'));

    if begin.contains("ENCRYPTED") || headers.contains("ENCRYPTED") {
        return Some(Err(
            "tls: failed to parse private key: it is encrypted; remove the passphrase with `openssl pkey`",
        ));
    }
    let Ok(der) = STANDARD.decode(content.replace([' ', '\t'], "")) else {
        return Some(Err("tls: failed to parse private key"));
    };
    Some(signing_key(&der).ok_or(
        "this key is of no supported kind: RSA of 2048 to 8192 bits and two primes, P-256, P-384, P-521, Ed25519",
    ))
}

fn signing_key(der: &[u8]) -> Option<Arc<dyn SigningKey>> {
    let encodings =
        [PrivateKeyDer::Pkcs8(der.into()), PrivateKeyDer::Pkcs1(der.into()), PrivateKeyDer::Sec1(der.into())];
    if let Some(key) = encodings.iter().find_map(|key| any_supported_type(key).ok()) {
        return Some(key);
    }

    macro_rules! secret_on {
        ($curve:ident) => {
            $curve::SecretKey::from_pkcs8_der(der).ok().or_else(|| $curve::SecretKey::from_sec1_der(der).ok())
        };
    }
    // `ring` wants the public half in the file, which Java leaves out. Encoding the key again adds it.
    let completed =
        secret_on!(p256).map(|key| key.to_pkcs8_der()).or_else(|| secret_on!(p384).map(|key| key.to_pkcs8_der()));
    if let Some(completed) = completed {
        return any_supported_type(&PrivateKeyDer::Pkcs8(completed.ok()?.as_bytes().into())).ok();
    }
    if let Some(key) = secret_on!(p521) {
        return Some(Arc::new(P521Key(key.into())));
    }

    let key = rsa::PrivateKey::from_pkcs8_der(der).ok().or_else(|| rsa::PrivateKey::from_pkcs1_der(der).ok())?;
    RSA_BYTES.contains(&key.size()).then(|| Arc::new(RsaKey(Arc::new(key))) as _)
}

/// It signs with PSS only, which TLS 1.3 requires and every client of TLS 1.2 since 2018 offers.
#[derive(Clone, Debug)]
struct RsaKey(Arc<rsa::PrivateKey>);

impl SigningKey for RsaKey {
    fn choose_scheme(&self, offered: &[SignatureScheme]) -> Option<Box<dyn Signer>> {
        offered.contains(&self.scheme()).then(|| Box::new(self.clone()) as _)
    }

    fn public_key(&self) -> Option<SubjectPublicKeyInfoDer<'_>> {
        Some(self.0.to_public_key().to_public_key_der().ok()?.into_vec().into())
    }

    fn algorithm(&self) -> SignatureAlgorithm {
        SignatureAlgorithm::RSA
    }
}

impl Signer for RsaKey {
    fn sign(&self, message: &[u8]) -> Result<Vec<u8>, Error> {
        self.0.pss_sign::<Sha256>(message).map_err(|error| Error::General(error.to_string()))
    }

    fn scheme(&self) -> SignatureScheme {
        SignatureScheme::RSA_PSS_SHA256
    }
}
