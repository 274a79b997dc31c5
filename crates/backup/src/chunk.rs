//! Encodes and decodes chunks, the units of which objects consist. A chunk has a header and a compressed body, and is
//! either encrypted or protected by a checksum. docs/formats-backup.md has the format.
//!
//! Invariants: each chunk describes itself, so objects can be concatenated. No input makes the decoder panic, or
//! allocate much memory for a length that a header merely claims.

use crate::key::{Key, TAG_BYTES, checksum, id_of};
use bytes::{Bytes, BytesMut};
use flate2::Compression;
use flate2::read::{DeflateDecoder, DeflateEncoder};
use prost::Message;
use quorate_proto::quoratepb::BackupChunkHeader;
use quorate_proto::quoratepb::backup_chunk_header::Kind;
use rand::rngs::StdRng;
use std::io::Read;
use thiserror::Error;

const MAGIC: [u8; 4] = *b"QBKP";
const FORMAT_VERSION: u32 = 1;
/// Magic, version, length of the header, length of the body.
const FRAME_BYTES: usize = 16;
const HEADER_BYTES_MAX: usize = 1 << 10;
/// The maximum length of a frame of the write-ahead log.
const BODY_BYTES_MAX: usize = 1 << 30;
/// The most memory that is reserved for a body on the basis of its header alone.
const CLAIMED_BYTES_MAX: u64 = 16 << 20;

/// Why a chunk cannot be decoded.
#[derive(Clone, Debug, Error, PartialEq, Eq)]
pub enum ChunkError {
    /// The bytes are corrupt, or are not a chunk.
    #[error("it is damaged: {0}")]
    Damaged(&'static str),
    /// The chunk has a format version that this release does not know.
    #[error("it has format version {0}, and this release reads version {FORMAT_VERSION}")]
    Version(u32),
    /// The chunk is encrypted, and no key was given.
    #[error("it is encrypted: give the key (--key-file)")]
    NoKey,
    /// A key was given, but the chunk is not encrypted. It is refused because it could be forged.
    #[error("it is not encrypted: leave out the key (--key-file) if that is how it was made")]
    NotEncrypted,
    /// Decryption failed: the key is wrong, or the bytes were changed.
    #[error("the key does not fit, or it is damaged")]
    WrongKey,
    /// The chunk names another key than the given one.
    #[error("the key does not fit: it needs key {needed:016x}, and the file holds key {given:016x}")]
    OtherKey {
        /// Id of the key that encrypted the chunk.
        needed: u64,
        /// Id of the key that was given.
        given: u64,
    },
}

/// Encodes chunks: compresses them, and encrypts them if there is a key.
pub struct ChunkEncoder {
    /// The encryption key, or `None` for an unencrypted backup.
    pub key: Option<Key>,
    /// The source of salts. It must be seeded securely if there is a key.
    pub random: StdRng,
}

impl ChunkEncoder {
    /// Encodes a chunk, and fills in the length, salt and key id of its header.
    pub fn encode(&mut self, mut header: BackupChunkHeader, raw: &[u8]) -> Bytes {
        let mut body = Vec::new();
        let deflated = DeflateEncoder::new(raw, Compression::fast()).read_to_end(&mut body);
        deflated.expect("memory can be read");
        if body.len() >= raw.len() {
            body = raw.to_vec();
        }
        (header.raw_bytes, header.key_id) = (raw.len() as u64, id_of(self.key.as_ref()));
        let salt = self.key.is_some().then(|| Key::generate_salt(&mut self.random));
        header.salt = salt.map_or_else(Bytes::new, |salt| Bytes::copy_from_slice(&salt));
        assert!(header.encoded_len() <= HEADER_BYTES_MAX, "a reader accepts the head of every piece");

        let mut chunk = Vec::with_capacity(FRAME_BYTES + HEADER_BYTES_MAX + body.len() + TAG_BYTES);
        chunk.extend_from_slice(&MAGIC);
        chunk.extend_from_slice(&FORMAT_VERSION.to_le_bytes());
        chunk.extend_from_slice(&(header.encoded_len() as u32).to_le_bytes());
        chunk.extend_from_slice(&(body.len() as u32).to_le_bytes());
        header.encode(&mut chunk).expect("a vector grows");
        let tag = match &self.key {
            Some(key) => key.seal(&header.salt, &chunk, &mut body),
            None => checksum(&chunk, &body),
        };
        chunk.extend_from_slice(&body);
        chunk.extend_from_slice(&tag);
        chunk.into()
    }
}

/// A streaming decoder that splits the bytes of an object into chunks.
#[derive(Default)]
pub struct ChunkDecoder {
    key: Option<Key>,
    pending: BytesMut,
}

impl ChunkDecoder {
    /// Creates a decoder. With a key, it accepts only encrypted chunks.
    pub fn new(key: Option<Key>) -> Self {
        Self { key, pending: BytesMut::new() }
    }

    /// Appends more bytes of the object.
    pub fn add(&mut self, bytes: &[u8]) {
        self.pending.extend_from_slice(bytes);
    }

    /// Returns the header and body of the next chunk, or `None` if more bytes are needed.
    pub fn next_chunk(&mut self) -> Result<Option<(BackupChunkHeader, Bytes)>, ChunkError> {
        let Some(frame) = self.pending.first_chunk::<FRAME_BYTES>() else { return Ok(None) };
        let number = |offset: usize| u32::from_le_bytes([0, 1, 2, 3].map(|byte| frame[offset + byte]));
        let (version, header_bytes, body_bytes) = (number(4), number(8) as usize, number(12) as usize);
        if frame[..4] != MAGIC {
            return Err(ChunkError::Damaged("no piece begins here"));
        }
        if version != FORMAT_VERSION {
            return Err(ChunkError::Version(version));
        }
        if header_bytes > HEADER_BYTES_MAX || body_bytes > BODY_BYTES_MAX {
            return Err(ChunkError::Damaged("a piece is too long"));
        }
        let header_end = FRAME_BYTES + header_bytes;
        if self.pending.len() < header_end + body_bytes + TAG_BYTES {
            return Ok(None);
        }
        let mut chunk = self.pending.split_to(header_end + body_bytes + TAG_BYTES);
        let (header, ciphertext) = chunk.split_at_mut(header_end);
        let Ok(decoded) = BackupChunkHeader::decode(&header[FRAME_BYTES..]) else {
            return Err(ChunkError::Damaged("a piece has no head"));
        };
        let body = if decoded.salt.is_empty() {
            if self.key.is_some() {
                return Err(ChunkError::NotEncrypted);
            }
            let (body, tag) = ciphertext.split_at(body_bytes);
            if checksum(header, body) != tag {
                return Err(ChunkError::Damaged("a checksum is wrong"));
            }
            body
        } else {
            let key = self.key.as_ref().ok_or(ChunkError::NoKey)?;
            let key = match decoded.key_id {
                // A failed decryption overwrites the bytes, so a chunk that names no key is tried on copies.
                0 => key
                    .each_variant()
                    .find(|key| key.open(&decoded.salt, header, &mut ciphertext.to_vec()).is_some())
                    .ok_or(ChunkError::WrongKey)?,
                id => key.for_id(id),
            };
            if decoded.key_id != 0 && decoded.key_id != key.id() {
                return Err(ChunkError::OtherKey { needed: decoded.key_id, given: key.id() });
            }
            key.open(&decoded.salt, header, ciphertext).ok_or(ChunkError::WrongKey)?
        };
        let raw = inflate(body, decoded.raw_bytes)?;
        Ok(Some((decoded, raw)))
    }

    /// Returns whether all bytes so far were decoded.
    pub fn is_at_end(&self) -> bool {
        self.pending.is_empty()
    }
}

/// Decompresses a body. A body that already has the length `raw_bytes` is not compressed.
fn inflate(body: &[u8], raw_bytes: u64) -> Result<Bytes, ChunkError> {
    if body.len() as u64 == raw_bytes {
        return Ok(Bytes::copy_from_slice(body));
    }
    if raw_bytes > BODY_BYTES_MAX as u64 {
        return Err(ChunkError::Damaged("a piece is too long"));
    }
    let mut raw = Vec::with_capacity(raw_bytes.min(CLAIMED_BYTES_MAX) as usize);
    let inflated = DeflateDecoder::new(body).take(raw_bytes + 1).read_to_end(&mut raw);
    if inflated.is_err() || raw.len() as u64 != raw_bytes {
        return Err(ChunkError::Damaged("a body cannot be unpacked"));
    }
    Ok(raw.into())
}

/// Appends a length-prefixed message.
pub(crate) fn put_message(list: &mut Vec<u8>, message: &impl Message) {
    message.encode_length_delimited(list).expect("a vector grows");
}

/// Removes and decodes the first length-prefixed message of `list`.
pub(crate) fn take_message<M: Message + Default>(list: &mut Bytes) -> Result<M, ChunkError> {
    M::decode_length_delimited(list).map_err(|_| ChunkError::Damaged("a body is no list of messages"))
}

/// Returns a chunk's kind. An unknown kind counts as damage.
pub(crate) fn kind_of(header: &BackupChunkHeader) -> Result<Kind, ChunkError> {
    Kind::try_from(header.kind).map_err(|_| ChunkError::Damaged("a piece is of no known kind"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use rand::{RngExt, SeedableRng};

    fn encoder(key: Option<&[u8]>) -> ChunkEncoder {
        let key = key.map(|secret| Key::of(secret).expect("long enough"));
        ChunkEncoder { key, random: StdRng::seed_from_u64(1) }
    }

    const SECRET: &[u8] = b" 0123456789abcdef0123456789abcdef\n";

    fn read(key: Option<&[u8]>, bytes: &[u8]) -> Result<Vec<(BackupChunkHeader, Bytes)>, ChunkError> {
        let mut decoder = ChunkDecoder::new(encoder(key).key);
        let mut read = Vec::new();
        for part in bytes.chunks(7) {
            decoder.add(part);
            while let Some(chunk) = decoder.next_chunk()? {
                read.push(chunk);
            }
        }
        if decoder.is_at_end() { Ok(read) } else { Err(ChunkError::Damaged("cut")) }
    }

    #[test]
    fn concatenated_chunks_are_read_as_they_were_written() {
        let header = |first| BackupChunkHeader { first, series_id: 7, ..BackupChunkHeader::default() };
        let random: Vec<u8> = (0..999).map(|_| StdRng::seed_from_u64(3).random()).collect();
        for key in [None, Some(SECRET)] {
            let mut encoder = encoder(key);
            let bodies = [&b""[..], b"a", &[b'x'; 5000], &random];
            let joined: Vec<u8> =
                (0..).zip(bodies).flat_map(|(first, body)| encoder.encode(header(first), body).to_vec()).collect();
            assert!(joined.len() < 2_500, "it is compressed: {}", joined.len());
            let read = read(key, &joined).expect("whole");
            let found: Vec<(u64, &[u8])> = read.iter().map(|(header, body)| (header.first, &body[..])).collect();
            assert_eq!(found, (0..).zip(bodies).collect::<Vec<_>>());
        }
    }

    #[test]
    fn a_changed_byte_or_another_key_is_noticed() {
        for key in [None, Some(SECRET)] {
            let chunk =
                encoder(key).encode(BackupChunkHeader { first: 5, ..BackupChunkHeader::default() }, &[b'y'; 300]);
            for position in 0..chunk.len() {
                let mut changed = chunk.to_vec();
                changed[position] ^= 1;
                assert!(read(key, &changed).is_err(), "byte {position}");
            }
            assert!(read(key, &chunk[..chunk.len() - 1]).is_err());
        }
        let ciphertext = encoder(Some(SECRET)).encode(BackupChunkHeader::default(), b"secret text, secret text");
        assert!(!ciphertext.windows(6).any(|window| window == b"secret"));
        assert_eq!(read(None, &ciphertext), Err(ChunkError::NoKey));
        let open = encoder(None).encode(BackupChunkHeader::default(), b"forged");
        assert_eq!(read(Some(SECRET), &open), Err(ChunkError::NotEncrypted));
        let other = read(Some(b"another key with thirty-two letters"), &ciphertext);
        assert!(matches!(other, Err(ChunkError::OtherKey { needed, .. }) if needed == Key::of(SECRET).unwrap().id()));
        assert!(Key::of(b"short").is_err());
    }

    #[test]
    fn the_length_that_a_header_claims_takes_no_memory() {
        let header = BackupChunkHeader { raw_bytes: 1 << 29, ..BackupChunkHeader::default() };
        let mut forged = Vec::from(MAGIC);
        for number in [FORMAT_VERSION, header.encoded_len() as u32, 2] {
            forged.extend_from_slice(&number.to_le_bytes());
        }
        header.encode(&mut forged).expect("a vector grows");
        let tag = checksum(&forged, &[3, 0]);
        forged.extend_from_slice(&[3, 0]);
        forged.extend_from_slice(&tag);
        assert_eq!(read(None, &forged), Err(ChunkError::Damaged("a body cannot be unpacked")));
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
