//! ECDSA that `ring` lacks, from the RustCrypto crates: keys on P-521, which etcd's `--auto-tls` makes, and SHA-512.

use super::suites::ring_provider;
use p521::ecdsa::signature::{Signer as _, hazmat::PrehashVerifier};
use ring::digest::{Algorithm, SHA256, SHA384, SHA512, SHA512_OUTPUT_LEN, digest};
use rustls::crypto::WebPkiSupportedAlgorithms;
use rustls::pki_types::alg_id::{ECDSA_P256, ECDSA_P384, ECDSA_P521, ECDSA_SHA256, ECDSA_SHA384, ECDSA_SHA512};
use rustls::pki_types::{
    AlgorithmIdentifier, InvalidSignature, SignatureVerificationAlgorithm, SubjectPublicKeyInfoDer,
};
use rustls::sign::{Signer, SigningKey, public_key_to_spki};
use rustls::{Error, SignatureAlgorithm, SignatureScheme};
use std::sync::LazyLock;

/// TLS 1.3 takes the first algorithm of a scheme. In TLS 1.2 a scheme names only the hash, so a peer may use any curve with it.
static ADDED: [(SignatureScheme, Ecdsa); 5] = [
    (SignatureScheme::ECDSA_NISTP521_SHA512, Ecdsa { curve: ECDSA_P521, id: ECDSA_SHA512, hash: &SHA512 }),
    (SignatureScheme::ECDSA_NISTP521_SHA512, Ecdsa { curve: ECDSA_P384, id: ECDSA_SHA512, hash: &SHA512 }),
    (SignatureScheme::ECDSA_NISTP521_SHA512, Ecdsa { curve: ECDSA_P256, id: ECDSA_SHA512, hash: &SHA512 }),
    (SignatureScheme::ECDSA_NISTP384_SHA384, Ecdsa { curve: ECDSA_P521, id: ECDSA_SHA384, hash: &SHA384 }),
    (SignatureScheme::ECDSA_NISTP256_SHA256, Ecdsa { curve: ECDSA_P521, id: ECDSA_SHA256, hash: &SHA256 }),
];

/// The algorithms of `ring` and those of this file.
pub(super) static ALGORITHMS: LazyLock<WebPkiSupportedAlgorithms> = LazyLock::new(|| {
    let known = ring_provider().signature_verification_algorithms;
    let (mut all, mut mapping) = (known.all.to_vec(), known.mapping.to_vec());
    mapping.push((SignatureScheme::ECDSA_NISTP521_SHA512, &[]));
    for (scheme, algorithm) in &ADDED {
        all.push(algorithm);
        let (_, list) = mapping.iter_mut().find(|(known, _)| known == scheme).expect("the three schemes are listed");
        *list = [*list, &[algorithm]].concat().leak();
    }
    WebPkiSupportedAlgorithms { all: all.leak(), mapping: mapping.leak() }
});

#[derive(Debug)]
struct Ecdsa {
    curve: AlgorithmIdentifier,
    id: AlgorithmIdentifier,
    hash: &'static Algorithm,
}

impl SignatureVerificationAlgorithm for Ecdsa {
    fn verify_signature(&self, key: &[u8], message: &[u8], signature: &[u8]) -> Result<(), InvalidSignature> {
        // The crate refuses short hashes on P-521. Leading zeros do not change the number.
        let mut hash = [0; SHA512_OUTPUT_LEN];
        hash[SHA512_OUTPUT_LEN - self.hash.output_len()..].copy_from_slice(digest(self.hash, message).as_ref());
        macro_rules! on {
            ($curve:ident) => {
                $curve::ecdsa::VerifyingKey::from_sec1_bytes(key)
                    .and_then(|key| key.verify_prehash(&hash, &$curve::ecdsa::Signature::from_der(signature)?))
            };
        }
        let verified = match self.curve {
            ECDSA_P256 => on!(p256),
            ECDSA_P384 => on!(p384),
            _ => on!(p521),
        };
        verified.map_err(|_| InvalidSignature)
    }

    fn public_key_alg_id(&self) -> AlgorithmIdentifier {
        self.curve
    }

    fn signature_alg_id(&self) -> AlgorithmIdentifier {
        self.id
    }
}

#[derive(Clone, Debug)]
pub(super) struct P521Key(pub(super) p521::ecdsa::SigningKey);

impl SigningKey for P521Key {
    fn choose_scheme(&self, offered: &[SignatureScheme]) -> Option<Box<dyn Signer>> {
        offered.contains(&self.scheme()).then(|| Box::new(self.clone()) as _)
    }

    fn public_key(&self) -> Option<SubjectPublicKeyInfoDer<'_>> {
        Some(public_key_to_spki(&ECDSA_P521, self.0.verifying_key().to_sec1_point(false)))
    }

    fn algorithm(&self) -> SignatureAlgorithm {
        SignatureAlgorithm::ECDSA
    }
}

impl Signer for P521Key {
    fn sign(&self, message: &[u8]) -> Result<Vec<u8>, Error> {
        let signed: p521::ecdsa::Signature =
            self.0.try_sign(message).map_err(|error| Error::General(error.to_string()))?;
        Ok(signed.to_der().as_bytes().to_vec())
    }

    fn scheme(&self) -> SignatureScheme {
        SignatureScheme::ECDSA_NISTP521_SHA512
    }
}
