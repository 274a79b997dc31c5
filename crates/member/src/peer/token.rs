//! The cluster's token. It never travels: a request to join carries a keyed hash of its sender's id, name and URLs.

use bytes::Bytes;
use prost::Message;
use quorate_proto::etcdserverpb::Member;
use ring::hmac::{self, HMAC_SHA256, Key};

/// The default of `--initial-cluster-token`, which many clusters share.
const DEFAULT: &str = "etcd-cluster";

/// `--initial-cluster-token`.
#[derive(Clone)]
pub struct Token {
    key: Key,
    is_default: bool,
    is_empty: bool,
}

impl Token {
    pub fn new(text: &str) -> Self {
        Self { key: Key::new(HMAC_SHA256, text.as_bytes()), is_default: text == DEFAULT, is_empty: text.is_empty() }
    }

    /// Returns whether the operator has chosen the token. Everybody knows the others.
    pub fn is_secret(&self) -> bool {
        !self.is_default && !self.is_empty
    }

    /// Recognizes a cluster in its backup, also after its members have changed. The default has 0, as have backups of 0.2.0.
    pub fn hash(&self) -> u64 {
        let tag = hmac::sign(&self.key, b"backup");
        if self.is_default { 0 } else { u64::from_le_bytes(*tag.as_ref().first_chunk().expect("it has 32 bytes")) }
    }

    /// Returns the proof that `member` knows this token.
    pub fn prove(&self, member: &Member) -> Bytes {
        Bytes::copy_from_slice(hmac::sign(&self.key, &member.encode_to_vec()).as_ref())
    }

    pub(super) fn is_proven(&self, member: &Member, proof: &[u8]) -> bool {
        hmac::verify(&self.key, &member.encode_to_vec(), proof).is_ok()
    }
}
