//! The cluster token. It is never sent: a request carries a keyed hash that identifies its sender.

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use prost::Message;
use quorate_proto::etcdserverpb::Member;
use ring::hmac::{self, HMAC_SHA256, Key};

/// The default of `--initial-cluster-token`, which many clusters share.
const DEFAULT: &str = "etcd-cluster";

/// The tokens in etcd's manuals and ours, without the small number that may follow.
const EXAMPLES: [&str; 8] =
    [DEFAULT, "etcd-cluster-", "etcd-cluster-token", "token-", "A-SECRET", "back-", "migrated-", "restored-"];

/// `--initial-cluster-token`.
#[derive(Clone)]
pub struct Token {
    key: Key,
    is_default: bool,
    is_empty: bool,
    is_example: bool,
}

impl Token {
    pub fn new(text: &str) -> Self {
        let stem = text.trim_end_matches(|letter: char| letter.is_ascii_digit());
        let is_example = EXAMPLES.contains(&stem) && text.len() - stem.len() <= 4;
        Self {
            key: Key::new(HMAC_SHA256, text.as_bytes()),
            is_default: text == DEFAULT,
            is_empty: text.is_empty(),
            is_example,
        }
    }

    /// Returns whether the operator has chosen the token. The default token and the empty one are no secrets.
    pub fn is_secret(&self) -> bool {
        !self.is_default && !self.is_empty
    }

    /// Returns whether the token alone may admit a new member. One from a manual, such as `etcd-cluster-1`, may not.
    pub fn admits(&self) -> bool {
        self.is_secret() && !self.is_example
    }

    /// Returns a hash that identifies the cluster in its backup, even after its members have changed. The hash is 0 for the
    /// default token, and in backups of release 0.2.0.
    pub fn hash(&self) -> u64 {
        let tag = hmac::sign(&self.key, b"backup");
        if self.is_default { 0 } else { u64::from_le_bytes(*tag.as_ref().first_chunk().expect("it has 32 bytes")) }
    }

    /// Returns the proof that `member` knows this token.
    pub fn prove(&self, member: &Member) -> Bytes {
        Bytes::copy_from_slice(hmac::sign(&self.key, &member.encode_to_vec()).as_ref())
    }

    /// Returns the proof for the connections of a running member. It has no name in it, so it is no proof for a request to join.
    pub(super) fn prove_id(&self, id: u64) -> String {
        BASE64_STANDARD.encode(self.prove(&Member { id, ..Member::default() }))
    }

    pub(super) fn is_id_proven(&self, id: u64, proof: &str) -> bool {
        BASE64_STANDARD.decode(proof).is_ok_and(|proof| self.is_proven(&Member { id, ..Member::default() }, &proof))
    }

    /// Returns whether `proof` was made for `member` with this token.
    pub fn is_proven(&self, member: &Member, proof: &[u8]) -> bool {
        hmac::verify(&self.key, &member.encode_to_vec(), proof).is_ok()
    }
}
