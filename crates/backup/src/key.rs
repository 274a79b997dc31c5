//! Encryption with a key that the objects' keeper never sees.
//!
//! Owns how keys are derived and used. Invariant: no two pieces are encrypted with the same key, so a nonce is never needed.

use rand::Rng;
use rand::rngs::StdRng;
use ring::aead::{AES_256_GCM, Aad, LessSafeKey, Nonce, UnboundKey};

/// Separates this use of a secret from all others.
const CONTEXT: &str = "quorate backup, key of all pieces, version 1";
const ID_CONTEXT: &str = "quorate backup, id of a key, version 1";
/// A shorter secret could be guessed.
const SECRET_BYTES_MIN: usize = 32;
/// Length of what draws a piece's key.
pub(crate) const SALT_BYTES: usize = 32;
/// Length of the proof behind each piece.
pub(crate) const TAG_BYTES: usize = 16;

/// The key of a backup.
#[derive(Clone)]
pub struct Key([u8; 32]);

impl Key {
    /// Of a file's contents; white space around them does not count.
    pub fn of(contents: &[u8]) -> Result<Self, String> {
        let secret = contents.trim_ascii();
        if secret.len() < SECRET_BYTES_MIN {
            return Err(format!("the key has {} characters; it needs {SECRET_BYTES_MIN}, at random", secret.len()));
        }
        Ok(Self(blake3::derive_key(CONTEXT, secret)))
    }

    /// Names the key without revealing it; never 0.
    pub fn id(&self) -> u64 {
        let derived = blake3::derive_key(ID_CONTEXT, &self.0);
        u64::from_le_bytes(*derived.first_chunk().expect("it has thirty-two bytes")).max(1)
    }

    pub(crate) fn draw_salt(random: &mut StdRng) -> [u8; SALT_BYTES] {
        let mut salt = [0; SALT_BYTES];
        random.fill_bytes(&mut salt);
        salt
    }

    fn of_piece(&self, salt: &[u8]) -> LessSafeKey {
        let key = blake3::keyed_hash(&self.0, salt);
        LessSafeKey::new(UnboundKey::new(&AES_256_GCM, key.as_bytes()).expect("the length is right"))
    }

    /// Encrypts in place; the answer proves `head` and body.
    pub(crate) fn seal(&self, salt: &[u8], head: &[u8], body: &mut [u8]) -> [u8; TAG_BYTES] {
        let nonce = Nonce::assume_unique_for_key([0; 12]);
        let tag = self.of_piece(salt).seal_in_place_separate_tag(nonce, Aad::from(head), body);
        tag.expect("a piece is not too long").as_ref().try_into().expect("a tag has sixteen bytes")
    }

    /// Decrypts body and proof in place; `None`: another key, or other bytes.
    pub(crate) fn open<'a>(&self, salt: &[u8], head: &[u8], sealed: &'a mut [u8]) -> Option<&'a [u8]> {
        let nonce = Nonce::assume_unique_for_key([0; 12]);
        self.of_piece(salt).open_in_place(nonce, Aad::from(head), sealed).ok().map(|body| &*body)
    }
}

/// The id of a key; 0: there is none.
pub fn id_of(key: Option<&Key>) -> u64 {
    key.map_or(0, Key::id)
}

/// An id as people read it.
pub fn describe(key_id: u64) -> String {
    if key_id == 0 { "no key".to_owned() } else { format!("key {key_id:016x}") }
}

/// The proof of a piece that is not encrypted.
pub(crate) fn checksum(head: &[u8], body: &[u8]) -> [u8; TAG_BYTES] {
    let mut hasher = blake3::Hasher::new();
    hasher.update(head).update(body);
    *hasher.finalize().as_bytes().first_chunk().expect("it has thirty-two bytes")
}
