//! The header with which every segment file begins.
//!
//! ```text
//! "QSEG" | format version u32 | id u32 | crc32c u32 (of these)
//! ```

use crate::kv::encode::u32_at;

/// The header's length, and the offset of the first record.
pub(crate) const HEADER_BYTES: u32 = 16;
pub(super) const MAGIC: [u8; 4] = *b"QSEG";
/// The version of plain files and of their records.
pub(crate) const FORMAT_VERSION: u32 = 1;
/// The version of compressed files.
pub(crate) const COMPRESSED_VERSION: u32 = 2;

/// Returns the header of a plain file.
pub(crate) fn encode_header(id: u32) -> [u8; HEADER_BYTES as usize] {
    encode_header_of(id, FORMAT_VERSION)
}

/// Returns the header of a file with the given format version.
pub(crate) fn encode_header_of(id: u32, version: u32) -> [u8; HEADER_BYTES as usize] {
    let mut header = [0; HEADER_BYTES as usize];
    header[..4].copy_from_slice(&MAGIC);
    header[4..8].copy_from_slice(&version.to_le_bytes());
    header[8..12].copy_from_slice(&id.to_le_bytes());
    let checksum = crc32c::crc32c(&header[..12]);
    header[12..].copy_from_slice(&checksum.to_le_bytes());
    header
}

/// Returns whether the bytes are a header with a correct checksum, of any version and segment.
pub(super) fn is_intact_header(header: &[u8]) -> bool {
    header.len() == HEADER_BYTES as usize && header[..4] == MAGIC && crc32c::crc32c(&header[..12]) == u32_at(header, 12)
}
