//! Derives keys and encrypts chunks with AES-256-GCM. The storage provider never sees a key.
//!
//! Invariant: each chunk has a key of its own, derived from a random salt. That makes a constant nonce safe.

use quorate_go_compat::user_file;
use rand::Rng;
use rand::rngs::StdRng;
use ring::aead::{AES_256_GCM, Aad, LessSafeKey, Nonce, UnboundKey};
use thiserror::Error;

/// Separates this use of a secret from all others.
const CONTEXT: &str = "quorate backup, key of all pieces, version 1";
const ID_CONTEXT: &str = "quorate backup, id of a key, version 1";
/// A shorter secret could be guessed.
const SECRET_BYTES_MIN: usize = 32;
/// Length of the salt from which a chunk's key is derived.
pub(crate) const SALT_BYTES: usize = 32;
/// Length of the authentication tag or checksum that ends each chunk.
pub(crate) const TAG_BYTES: usize = 16;

/// Why the contents of a key file are no key.
#[derive(Clone, Copy, Debug, Error, PartialEq, Eq)]
pub enum KeyError {
    /// The secret could be guessed.
    #[error("the key has {length} characters; it needs {SECRET_BYTES_MIN}, at random")]
    TooShort { length: usize },
}

/// The key of a backup.
#[derive(Clone)]
pub struct Key {
    /// The keys that a file can stand for. The first one encrypts. Releases up to 0.3.0 took a byte order mark for a
    /// part of the secret, and their backups need one of the others.
    variants: [[u8; 32]; 3],
}

impl Key {
    /// Derives the key from the contents of a key file. Surrounding white space, a byte order mark and UTF-16 make no
    /// difference.
    pub fn of(contents: &[u8]) -> Result<Self, KeyError> {
        let raw = contents.trim_ascii();
        if raw.len() < SECRET_BYTES_MIN {
            return Err(KeyError::TooShort { length: raw.len() });
        }

        let text = user_file::text(contents);
        let secret = text.as_ref().map_or(raw, |text| text.as_bytes().trim_ascii());
        let marked = ["\u{feff}".as_bytes(), secret].concat();
        Ok(Self { variants: [secret, raw, &marked].map(|secret| blake3::derive_key(CONTEXT, secret)) })
    }

    /// Identifies the key without revealing it. The id is never 0.
    pub fn id(&self) -> u64 {
        let derived = blake3::derive_key(ID_CONTEXT, &self.variants[0]);
        u64::from_le_bytes(*derived.first_chunk().expect("it has thirty-two bytes")).max(1)
    }

    /// Returns the variant of the key that has this id. If none has it, returns the key unchanged.
    pub fn for_id(&self, id: u64) -> Self {
        self.each_variant().find(|key| key.id() == id).unwrap_or_else(|| self.clone())
    }

    pub(crate) fn each_variant(&self) -> impl Iterator<Item = Self> {
        (0..self.variants.len()).map(|index| {
            let mut key = self.clone();
            key.variants.swap(0, index);
            key
        })
    }

    pub(crate) fn generate_salt(random: &mut StdRng) -> [u8; SALT_BYTES] {
        let mut salt = [0; SALT_BYTES];
        random.fill_bytes(&mut salt);
        salt
    }

    fn for_chunk(&self, salt: &[u8]) -> LessSafeKey {
        let key = blake3::keyed_hash(&self.variants[0], salt);
        LessSafeKey::new(UnboundKey::new(&AES_256_GCM, key.as_bytes()).expect("the length is right"))
    }

    /// Encrypts `body` in place, and returns the tag that authenticates `header` and `body`.
    pub(crate) fn seal(&self, salt: &[u8], header: &[u8], body: &mut [u8]) -> [u8; TAG_BYTES] {
        assert_eq!(salt.len(), SALT_BYTES, "the constant nonce is safe only with a salt for each piece");
        let nonce = Nonce::assume_unique_for_key([0; 12]);
        let tag = self.for_chunk(salt).seal_in_place_separate_tag(nonce, Aad::from(header), body);
        tag.expect("a piece is not too long").as_ref().try_into().expect("a tag has sixteen bytes")
    }

    /// Decrypts a body with its tag in place. Returns `None` if the key is wrong or the bytes were changed.
    pub(crate) fn open<'a>(&self, salt: &[u8], header: &[u8], sealed: &'a mut [u8]) -> Option<&'a [u8]> {
        let nonce = Nonce::assume_unique_for_key([0; 12]);
        self.for_chunk(salt).open_in_place(nonce, Aad::from(header), sealed).ok().map(|body| &*body)
    }
}

/// The id of a key; 0: there is none.
pub fn id_of(key: Option<&Key>) -> u64 {
    key.map_or(0, Key::id)
}

/// Returns whether `key` has this id. The id 0 matches only the absence of a key.
pub fn has_id(key: Option<&Key>, id: u64) -> bool {
    key.map_or(0, |key| key.for_id(id).id()) == id
}

/// Formats a key id for messages.
pub fn describe(key_id: u64) -> String {
    if key_id == 0 { "no key".to_owned() } else { format!("key {key_id:016x}") }
}

/// Returns the checksum that an unencrypted chunk has in place of a tag.
pub(crate) fn checksum(header: &[u8], body: &[u8]) -> [u8; TAG_BYTES] {
    let mut hasher = blake3::Hasher::new();
    hasher.update(header).update(body);
    *hasher.finalize().as_bytes().first_chunk().expect("it has thirty-two bytes")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::chunk::{ChunkDecoder, ChunkEncoder};
    use rand::SeedableRng;

    const SECRET: &str = "0123456789abcdef0123456789abcdef";

    #[test]
    fn a_key_is_the_same_however_it_was_saved_and_opens_what_its_bytes_have_sealed() {
        let marked = format!("\u{feff}{SECRET}\r\n");
        for file in [marked.encode_utf16().flat_map(u16::to_le_bytes).collect(), marked.into_bytes()] {
            let key = Key::of(&file).unwrap();
            assert_eq!(key.id(), Key::of(SECRET.as_bytes()).unwrap().id());

            let of_bytes = Key { variants: [blake3::derive_key(CONTEXT, file.trim_ascii()); 3] };
            assert!(has_id(Some(&key), of_bytes.id()) && !has_id(Some(&key), 0));

            let mut encoder = ChunkEncoder { key: Some(of_bytes), random: StdRng::seed_from_u64(1) };
            let mut decoder = ChunkDecoder::new(Some(key));
            decoder.add(&encoder.encode(Default::default(), b"body"));
            assert_eq!(decoder.next_chunk().unwrap().unwrap().1, "body");
        }
    }
}
