//! The key exchanges that etcd offers, in Go's order of preference.
//!
//! `ring` has X25519, P-256 and P-384. ML-KEM and P-521 come from the RustCrypto crates, and this file only fits them to rustls.

use ml_kem::kem::{Decapsulate, Encapsulate, Kem, KeyExport, TryKeyInit};
use ml_kem::{MlKem768, MlKem1024};
use p521::ecdh::EphemeralSecret;
use p521::elliptic_curve::Generate;
use p521::elliptic_curve::sec1::ToSec1Point;
use rustls::crypto::ring::kx_group::{SECP256R1, SECP384R1, X25519};
use rustls::crypto::{ActiveKeyExchange, CompletedKeyExchange, SharedSecret, SupportedKxGroup};
use rustls::{Error, NamedGroup, PeerMisbehaved, ProtocolVersion};
use std::marker::PhantomData;

/// A client sends a key share for the first hybrid, and for the first curve. A server without ML-KEM therefore costs no round trip.
/// A listener ignores this order, because rustls ranks the groups by itself (docs/security.md).
pub(super) static GROUPS: [&dyn SupportedKxGroup; 7] =
    [&X25519_MLKEM768, &SECP256R1_MLKEM768, &SECP384R1_MLKEM1024, SECP384R1, &Secp521r1, X25519, SECP256R1];

static X25519_MLKEM768: Hybrid<MlKem768> =
    Hybrid::new(NamedGroup::X25519MLKEM768, X25519, Layout::CurveLast { curve_bytes: 32 });
static SECP256R1_MLKEM768: Hybrid<MlKem768> =
    Hybrid::new(NamedGroup::secp256r1MLKEM768, SECP256R1, Layout::CurveFirst { curve_bytes: 65 });
static SECP384R1_MLKEM1024: Hybrid<MlKem1024> =
    Hybrid::new(NamedGroup::secp384r1MLKEM1024, SECP384R1, Layout::CurveFirst { curve_bytes: 97 });

const INVALID_KEY_SHARE: Error = Error::PeerMisbehaved(PeerMisbehaved::InvalidKeyShare);

/// The first byte of a point with both coordinates. TLS allows no other form.
const UNCOMPRESSED_POINT: u8 = 4;

/// Where the curve's part stands in a hybrid key share and in its secret (draft-ietf-tls-ecdhe-mlkem).
#[derive(Clone, Copy, Debug)]
enum Layout {
    CurveFirst { curve_bytes: usize },
    CurveLast { curve_bytes: usize },
}

impl Layout {
    fn join(self, curve: &[u8], kem: &[u8]) -> Vec<u8> {
        match self {
            Self::CurveFirst { .. } => [curve, kem].concat(),
            Self::CurveLast { .. } => [kem, curve].concat(),
        }
    }

    /// Returns the curve's part of a key share, and then that of ML-KEM.
    fn split(self, share: &[u8]) -> Result<(&[u8], &[u8]), Error> {
        let parts = match self {
            Self::CurveFirst { curve_bytes } => share.split_at_checked(curve_bytes),
            Self::CurveLast { curve_bytes } => {
                share.len().checked_sub(curve_bytes).map(|kem_bytes| (&share[kem_bytes..], &share[..kem_bytes]))
            }
        };
        parts.ok_or(INVALID_KEY_SHARE)
    }
}

/// A curve together with ML-KEM. The secret is safe as long as one of the two is.
#[derive(Debug)]
struct Hybrid<K> {
    name: NamedGroup,
    curve: &'static dyn SupportedKxGroup,
    layout: Layout,
    kem: PhantomData<K>,
}

impl<K> Hybrid<K> {
    const fn new(name: NamedGroup, curve: &'static dyn SupportedKxGroup, layout: Layout) -> Self {
        Self { name, curve, layout, kem: PhantomData }
    }
}

impl<K: Kem<DecapsulationKey: Decapsulate + Send + Sync>> SupportedKxGroup for Hybrid<K> {
    /// Begins the client's side.
    fn start(&self) -> Result<Box<dyn ActiveKeyExchange>, Error> {
        let curve = self.curve.start()?;
        let (private_key, public_key) = K::generate_keypair();

        let share = self.layout.join(curve.pub_key(), &public_key.to_bytes());
        Ok(Box::new(HybridOffer::<K> { name: self.name, layout: self.layout, curve, private_key, share }))
    }

    /// Answers a client's key share.
    fn start_and_complete(&self, client_share: &[u8]) -> Result<CompletedKeyExchange, Error> {
        let (point, public_key) = self.layout.split(client_share)?;
        let public_key = K::EncapsulationKey::new_from_slice(public_key).map_err(|_| INVALID_KEY_SHARE)?;

        let curve = self.curve.start_and_complete(point)?;
        let (ciphertext, secret) = public_key.encapsulate();
        Ok(CompletedKeyExchange {
            group: self.name,
            pub_key: self.layout.join(&curve.pub_key, &ciphertext),
            secret: self.layout.join(curve.secret.secret_bytes(), &secret).into(),
        })
    }

    fn name(&self) -> NamedGroup {
        self.name
    }

    fn usable_for_version(&self, version: ProtocolVersion) -> bool {
        version == ProtocolVersion::TLSv1_3
    }
}

/// A client's hybrid key share that waits for the server's.
struct HybridOffer<K: Kem> {
    name: NamedGroup,
    layout: Layout,
    curve: Box<dyn ActiveKeyExchange>,
    private_key: K::DecapsulationKey,
    share: Vec<u8>,
}

impl<K: Kem<DecapsulationKey: Decapsulate + Send + Sync>> ActiveKeyExchange for HybridOffer<K> {
    fn complete(self: Box<Self>, server_share: &[u8]) -> Result<SharedSecret, Error> {
        let (point, ciphertext) = self.layout.split(server_share)?;

        let secret = self.private_key.decapsulate_slice(ciphertext).map_err(|_| INVALID_KEY_SHARE)?;
        Ok(self.layout.join(self.curve.complete(point)?.secret_bytes(), &secret).into())
    }

    fn pub_key(&self) -> &[u8] {
        &self.share
    }

    fn group(&self) -> NamedGroup {
        self.name
    }
}

#[derive(Debug)]
struct Secp521r1;

impl SupportedKxGroup for Secp521r1 {
    fn start(&self) -> Result<Box<dyn ActiveKeyExchange>, Error> {
        let private_key = EphemeralSecret::try_generate().map_err(|_| Error::FailedToGetRandomBytes)?;
        let share = private_key.public_key().to_sec1_point(false).as_bytes().to_vec();
        Ok(Box::new(Secp521r1Offer { private_key, share }))
    }

    fn name(&self) -> NamedGroup {
        NamedGroup::secp521r1
    }
}

/// A key share on P-521 that waits for the other side's.
struct Secp521r1Offer {
    private_key: EphemeralSecret,
    share: Vec<u8>,
}

impl ActiveKeyExchange for Secp521r1Offer {
    fn complete(self: Box<Self>, other_share: &[u8]) -> Result<SharedSecret, Error> {
        if other_share.first() != Some(&UNCOMPRESSED_POINT) {
            return Err(INVALID_KEY_SHARE);
        }

        let public_key = p521::PublicKey::from_sec1_bytes(other_share).map_err(|_| INVALID_KEY_SHARE)?;
        Ok(self.private_key.diffie_hellman(&public_key).raw_secret_bytes()[..].into())
    }

    fn pub_key(&self) -> &[u8] {
        &self.share
    }

    fn group(&self) -> NamedGroup {
        NamedGroup::secp521r1
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_sides_reach_the_same_secret_and_each_exchange_a_new_one() {
        for group in GROUPS {
            let exchange = || {
                let client = group.start().unwrap();
                let server = group.start_and_complete(client.pub_key()).unwrap();
                assert_eq!(client.complete(&server.pub_key).unwrap().secret_bytes(), server.secret.secret_bytes());
                server.secret.secret_bytes().to_vec()
            };
            assert_ne!(exchange(), exchange(), "{:?}", group.name());
        }
    }

    #[test]
    fn a_key_share_of_a_wrong_length_is_refused_on_both_sides() {
        let wrong = |share: &[u8]| [vec![], share[..31].to_vec(), share[1..].to_vec(), [share, &[0]].concat()];
        for group in GROUPS {
            let client_share = group.start().unwrap().pub_key().to_vec();
            for share in wrong(&client_share) {
                assert_eq!(group.start_and_complete(&share).err(), Some(INVALID_KEY_SHARE), "{:?}", group.name());
            }
            for share in wrong(&group.start_and_complete(&client_share).unwrap().pub_key) {
                assert_eq!(
                    group.start().unwrap().complete(&share).err(),
                    Some(INVALID_KEY_SHARE),
                    "{:?}",
                    group.name()
                );
            }
        }
    }

    #[test]
    fn an_ml_kem_key_with_a_coefficient_out_of_range_is_refused() {
        let mut share = X25519_MLKEM768.start().unwrap().pub_key().to_vec();
        share[..2].fill(0xff);
        assert_eq!(X25519_MLKEM768.start_and_complete(&share).err(), Some(INVALID_KEY_SHARE));
    }

    #[test]
    fn a_point_that_is_compressed_or_not_on_p521_is_refused() {
        let share = Secp521r1.start().unwrap().pub_key().to_vec();
        let compressed = [&[2], &share[1..67]].concat();
        let mut moved = share;
        moved[132] ^= 1;

        for point in [compressed, moved, vec![0]] {
            assert_eq!(Secp521r1.start_and_complete(&point).err(), Some(INVALID_KEY_SHARE));
        }
    }
}
