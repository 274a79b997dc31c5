//! Encodes and decodes pieces, the units of which objects consist. A piece has a head and a compressed body, and is
//! either encrypted or protected by a checksum. docs/formats-backup.md has the format.
//!
//! Invariants: each piece describes itself, so objects can be concatenated. No input makes the decoder panic, or
//! allocate much memory for a length that a head merely claims.

use crate::key::{Key, TAG_BYTES, checksum, id_of};
use bytes::{Bytes, BytesMut};
use flate2::Compression;
use flate2::read::{DeflateDecoder, DeflateEncoder};
use prost::Message;
use quorate_proto::quoratepb::BackupPiece;
use quorate_proto::quoratepb::backup_piece::Kind;
use rand::rngs::StdRng;
use std::io::Read;
use thiserror::Error;

const MAGIC: [u8; 4] = *b"QBKP";
const FORMAT_VERSION: u32 = 1;
/// Magic, version, length of the head, length of the body.
const FRAME_BYTES: usize = 16;
const HEAD_BYTES_MAX: usize = 1 << 10;
/// As long as a frame of the log may be.
const BODY_BYTES_MAX: usize = 1 << 30;
/// Memory that a body's own word gets it before its bytes are there.
const CLAIMED_BYTES_MAX: u64 = 16 << 20;

/// Why a piece cannot be decoded.
#[derive(Clone, Debug, Error, PartialEq, Eq)]
pub enum PieceError {
    /// The bytes are corrupt, or are not a piece.
    #[error("it is damaged: {0}")]
    Damaged(&'static str),
    /// The piece has a format version that this release does not know.
    #[error("it has format version {0}, and this release reads version {FORMAT_VERSION}")]
    Version(u32),
    /// The piece is encrypted, and no key was given.
    #[error("it is encrypted: give the key (--key-file)")]
    NoKey,
    /// A key was given, but the piece is not encrypted. It is refused because it could be forged.
    #[error("it is not encrypted: leave out the key (--key-file) if that is how it was made")]
    NotEncrypted,
    /// Decryption failed: the key is wrong, or the bytes were changed.
    #[error("the key does not fit, or it is damaged")]
    WrongKey,
    /// The piece names another key than the given one.
    #[error("the key does not fit: it needs key {needed:016x}, and the file holds key {given:016x}")]
    OtherKey {
        /// Id of the key that encrypted the piece.
        needed: u64,
        /// Id of the key that was given.
        given: u64,
    },
}

/// Makes pieces: compresses them, and encrypts them if there is a key.
pub struct Press {
    /// The encryption key, or `None` for an unencrypted backup.
    pub key: Option<Key>,
    /// The source of salts. It must be seeded securely if there is a key.
    pub random: StdRng,
}

impl Press {
    /// Makes a piece. Length, salt and key id of its head are filled in.
    pub fn make(&mut self, mut head: BackupPiece, raw: &[u8]) -> Bytes {
        let mut body = Vec::new();
        let deflated = DeflateEncoder::new(raw, Compression::fast()).read_to_end(&mut body);
        deflated.expect("memory can be read");
        if body.len() >= raw.len() {
            body = raw.to_vec();
        }
        (head.raw_bytes, head.key_id) = (raw.len() as u64, id_of(self.key.as_ref()));
        let salt = self.key.is_some().then(|| Key::draw_salt(&mut self.random));
        head.salt = salt.map_or_else(Bytes::new, |salt| Bytes::copy_from_slice(&salt));
        assert!(head.encoded_len() <= HEAD_BYTES_MAX, "a reader accepts the head of every piece");

        let mut piece = Vec::with_capacity(FRAME_BYTES + HEAD_BYTES_MAX + body.len() + TAG_BYTES);
        piece.extend_from_slice(&MAGIC);
        piece.extend_from_slice(&FORMAT_VERSION.to_le_bytes());
        piece.extend_from_slice(&(head.encoded_len() as u32).to_le_bytes());
        piece.extend_from_slice(&(body.len() as u32).to_le_bytes());
        head.encode(&mut piece).expect("a vector grows");
        let tag = match &self.key {
            Some(key) => key.seal(&head.salt, &piece, &mut body),
            None => checksum(&piece, &body),
        };
        piece.extend_from_slice(&body);
        piece.extend_from_slice(&tag);
        piece.into()
    }
}

/// A streaming decoder that splits the bytes of an object into pieces.
#[derive(Default)]
pub struct Pieces {
    key: Option<Key>,
    pending: BytesMut,
}

impl Pieces {
    /// Creates a decoder. With a key, it accepts only encrypted pieces.
    pub fn new(key: Option<Key>) -> Self {
        Self { key, pending: BytesMut::new() }
    }

    /// Takes more bytes.
    pub fn add(&mut self, bytes: &[u8]) {
        self.pending.extend_from_slice(bytes);
    }

    /// Returns the head and body of the next piece, or `None` if more bytes are needed.
    pub fn next_piece(&mut self) -> Result<Option<(BackupPiece, Bytes)>, PieceError> {
        let Some(frame) = self.pending.first_chunk::<FRAME_BYTES>() else { return Ok(None) };
        let number = |offset: usize| u32::from_le_bytes([0, 1, 2, 3].map(|byte| frame[offset + byte]));
        let (version, head_bytes, body_bytes) = (number(4), number(8) as usize, number(12) as usize);
        if frame[..4] != MAGIC {
            return Err(PieceError::Damaged("no piece begins here"));
        }
        if version != FORMAT_VERSION {
            return Err(PieceError::Version(version));
        }
        if head_bytes > HEAD_BYTES_MAX || body_bytes > BODY_BYTES_MAX {
            return Err(PieceError::Damaged("a piece is too long"));
        }
        let head_end = FRAME_BYTES + head_bytes;
        if self.pending.len() < head_end + body_bytes + TAG_BYTES {
            return Ok(None);
        }
        let mut piece = self.pending.split_to(head_end + body_bytes + TAG_BYTES);
        let (head, sealed) = piece.split_at_mut(head_end);
        let Ok(told) = BackupPiece::decode(&head[FRAME_BYTES..]) else {
            return Err(PieceError::Damaged("a piece has no head"));
        };
        let body = if told.salt.is_empty() {
            if self.key.is_some() {
                return Err(PieceError::NotEncrypted);
            }
            let (body, tag) = sealed.split_at(body_bytes);
            if checksum(head, body) != tag {
                return Err(PieceError::Damaged("a checksum is wrong"));
            }
            body
        } else {
            let key = self.key.as_ref().ok_or(PieceError::NoKey)?;
            let key = match told.key_id {
                // A failed attempt spoils the bytes, so a piece that names no key is tried on copies.
                0 => key
                    .each_reading()
                    .find(|key| key.open(&told.salt, head, &mut sealed.to_vec()).is_some())
                    .ok_or(PieceError::WrongKey)?,
                id => key.for_id(id),
            };
            if told.key_id != 0 && told.key_id != key.id() {
                return Err(PieceError::OtherKey { needed: told.key_id, given: key.id() });
            }
            key.open(&told.salt, head, sealed).ok_or(PieceError::WrongKey)?
        };
        let raw = inflated(body, told.raw_bytes)?;
        Ok(Some((told, raw)))
    }

    /// Returns whether all bytes so far were decoded.
    pub fn is_at_end(&self) -> bool {
        self.pending.is_empty()
    }
}

/// A body that is as long as it was is not compressed.
fn inflated(body: &[u8], raw_bytes: u64) -> Result<Bytes, PieceError> {
    if body.len() as u64 == raw_bytes {
        return Ok(Bytes::copy_from_slice(body));
    }
    if raw_bytes > BODY_BYTES_MAX as u64 {
        return Err(PieceError::Damaged("a piece is too long"));
    }
    let mut raw = Vec::with_capacity(raw_bytes.min(CLAIMED_BYTES_MAX) as usize);
    let inflated = DeflateDecoder::new(body).take(raw_bytes + 1).read_to_end(&mut raw);
    if inflated.is_err() || raw.len() as u64 != raw_bytes {
        return Err(PieceError::Damaged("a body cannot be unpacked"));
    }
    Ok(raw.into())
}

/// Appends a length-prefixed message.
pub(crate) fn put_message(list: &mut Vec<u8>, message: &impl Message) {
    message.encode_length_delimited(list).expect("a vector grows");
}

/// Removes and decodes the first length-prefixed message of `list`.
pub(crate) fn take_message<M: Message + Default>(list: &mut Bytes) -> Result<M, PieceError> {
    M::decode_length_delimited(list).map_err(|_| PieceError::Damaged("a body is no list of messages"))
}

/// Returns a piece's kind. An unknown kind counts as damage.
pub(crate) fn kind_of(head: &BackupPiece) -> Result<Kind, PieceError> {
    Kind::try_from(head.kind).map_err(|_| PieceError::Damaged("a piece is of no known kind"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use rand::{RngExt, SeedableRng};

    fn press(key: Option<&[u8]>) -> Press {
        let key = key.map(|secret| Key::of(secret).expect("long enough"));
        Press { key, random: StdRng::seed_from_u64(1) }
    }

    const SECRET: &[u8] = b" 0123456789abcdef0123456789abcdef\n";

    fn read(key: Option<&[u8]>, bytes: &[u8]) -> Result<Vec<(BackupPiece, Bytes)>, PieceError> {
        let mut pieces = Pieces::new(press(key).key);
        let mut read = Vec::new();
        for part in bytes.chunks(7) {
            pieces.add(part);
            while let Some(piece) = pieces.next_piece()? {
                read.push(piece);
            }
        }
        if pieces.is_at_end() { Ok(read) } else { Err(PieceError::Damaged("cut")) }
    }

    #[test]
    fn joined_objects_are_read_as_they_were_written() {
        let head = |first| BackupPiece { first, run: 7, ..BackupPiece::default() };
        let random: Vec<u8> = (0..999).map(|_| StdRng::seed_from_u64(3).random()).collect();
        for key in [None, Some(SECRET)] {
            let mut press = press(key);
            let bodies = [&b""[..], b"a", &[b'x'; 5000], &random];
            let joined: Vec<u8> =
                (0..).zip(bodies).flat_map(|(first, body)| press.make(head(first), body).to_vec()).collect();
            assert!(joined.len() < 2_500, "it is compressed: {}", joined.len());
            let read = read(key, &joined).expect("whole");
            let found: Vec<(u64, &[u8])> = read.iter().map(|(head, body)| (head.first, &body[..])).collect();
            assert_eq!(found, (0..).zip(bodies).collect::<Vec<_>>());
        }
    }

    #[test]
    fn a_changed_byte_or_another_key_is_noticed() {
        for key in [None, Some(SECRET)] {
            let piece = press(key).make(BackupPiece { first: 5, ..BackupPiece::default() }, &[b'y'; 300]);
            for position in 0..piece.len() {
                let mut changed = piece.to_vec();
                changed[position] ^= 1;
                assert!(read(key, &changed).is_err(), "byte {position}");
            }
            assert!(read(key, &piece[..piece.len() - 1]).is_err());
        }
        let sealed = press(Some(SECRET)).make(BackupPiece::default(), b"secret text, secret text");
        assert!(!sealed.windows(6).any(|window| window == b"secret"));
        assert_eq!(read(None, &sealed), Err(PieceError::NoKey));
        let open = press(None).make(BackupPiece::default(), b"forged");
        assert_eq!(read(Some(SECRET), &open), Err(PieceError::NotEncrypted));
        let other = read(Some(b"another key with thirty-two letters"), &sealed);
        assert!(matches!(other, Err(PieceError::OtherKey { needed, .. }) if needed == Key::of(SECRET).unwrap().id()));
        assert!(Key::of(b"short").is_err());
    }

    #[test]
    fn what_a_head_claims_takes_no_memory() {
        let head = BackupPiece { raw_bytes: 1 << 29, ..BackupPiece::default() };
        let mut forged = Vec::from(MAGIC);
        for number in [FORMAT_VERSION, head.encoded_len() as u32, 2] {
            forged.extend_from_slice(&number.to_le_bytes());
        }
        head.encode(&mut forged).expect("a vector grows");
        let tag = checksum(&forged, &[3, 0]);
        forged.extend_from_slice(&[3, 0]);
        forged.extend_from_slice(&tag);
        assert_eq!(read(None, &forged), Err(PieceError::Damaged("a body cannot be unpacked")));
        let random = &mut StdRng::seed_from_u64(5);
        for _ in 0..2_000 {
            let mut garbage: Vec<u8> = (0..random.random_range(0..200)).map(|_| random.random()).collect();
            if let Some(start) = garbage.first_chunk_mut::<8>() {
                start[..4].copy_from_slice(&MAGIC);
                start[4..].copy_from_slice(&1_u32.to_le_bytes());
            }
            drop(read(Some(SECRET), &garbage));
        }
    }
}
