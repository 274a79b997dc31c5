//! A small file with one body, written as a whole: magic, version, length, checksum, body.
//!
//! This module encodes that frame and replaces such a file atomically. It does not interpret the body. Invariant: readers see the
//! old file or the new one, and any changed byte is noticed. The frame is the same in every version, so that a file of a later
//! version is told from a corrupt one.
//!
//! ```text
//! magic 4 bytes | version u32 | body length u64 | crc32c u32 (of magic, version, length and body) | body
//! ```

use crate::error::DiskError;
use crate::kv::encode::{u32_at, u64_at};
use crate::storage::disk::{Disk, read_exact_at};
use bytes::Bytes;
use std::io;

const HEADER_BYTES: usize = 20;

/// The magic number and version that identify a kind of file.
#[derive(Clone, Copy)]
pub(super) struct Kind {
    pub(super) magic: [u8; 4],
    /// The version that is written, and the newest that is read.
    pub(super) version: u32,
}

fn checksum(head: &[u8], body: &[u8]) -> u32 {
    crc32c::crc32c_append(crc32c::crc32c(head), body)
}

/// The bytes of a whole file.
pub(super) struct Contents(Vec<u8>);

/// Returns a file with the body that `put_body` appends. A body can be as large as all v2 keys, so it is never copied.
pub(super) fn encode(kind: Kind, body_bytes: usize, put_body: impl FnOnce(&mut Vec<u8>)) -> Contents {
    let mut bytes = Vec::with_capacity(HEADER_BYTES + body_bytes);
    bytes.resize(HEADER_BYTES, 0);
    put_body(&mut bytes);

    let (header, body) = bytes.split_at_mut(HEADER_BYTES);
    header[..4].copy_from_slice(&kind.magic);
    header[4..8].copy_from_slice(&kind.version.to_le_bytes());
    header[8..16].copy_from_slice(&(body.len() as u64).to_le_bytes());
    let sum = checksum(&header[..16], body);
    header[16..].copy_from_slice(&sum.to_le_bytes());
    Contents(bytes)
}

/// Verifies the bytes of a file, and returns its body.
fn decode(kind: Kind, path: &str, bytes: Vec<u8>) -> Result<Bytes, DiskError> {
    if bytes.len() < HEADER_BYTES {
        let what = format!("the end of the file, expected at least {HEADER_BYTES} bytes");
        return Err(DiskError::corrupt(path, bytes.len() as u64, what));
    }
    let bytes = Bytes::from(bytes);
    let body = bytes.slice(HEADER_BYTES..);
    let number = |offset: usize| u32_at(&bytes, offset);
    if bytes[..4] != kind.magic {
        return Err(DiskError::corrupt(
            path,
            0,
            format!("a magic number {:02x?}, expected {:02x?}", &bytes[..4], kind.magic),
        ));
    }
    let length = u64_at(&bytes, 8);
    if length != body.len() as u64 {
        return Err(DiskError::corrupt(path, 8, format!("a body of {} bytes, expected {length}", body.len())));
    }
    let found = checksum(&bytes[..16], &body);
    if found != number(16) {
        return Err(DiskError::corrupt(path, 16, format!("checksum {found:08x}, expected {:08x}", number(16))));
    }
    if !(1..=kind.version).contains(&number(4)) {
        return Err(DiskError::Version { path: path.to_string(), found: number(4), supported: kind.version });
    }
    Ok(body)
}

/// Returns the name under which a file is written before it is renamed to `name`.
pub(super) fn temporary_name(name: &str) -> String {
    format!("{name}.new")
}

/// Replaces a file atomically: writes and syncs a temporary file, renames it, and syncs the directory.
pub(super) fn replace(disk: &dyn Disk, directory: &str, name: &str, contents: &Contents) -> Result<(), DiskError> {
    let (path, new) = (format!("{directory}/{name}"), format!("{directory}/{}", temporary_name(name)));
    let write = || {
        let file = disk.create(&new)?;
        file.write_at(&contents.0, 0)?;
        file.sync()
    };
    write().map_err(|error| DiskError::io(&new, error))?;
    disk.rename(&new, &path).map_err(|error| DiskError::io(&path, error))?;
    disk.sync_dir(directory).map_err(|error| DiskError::io(directory, error))
}

/// Returns the body of a file, or `None` if the file does not exist.
pub(super) fn read(disk: &dyn Disk, path: &str, kind: Kind) -> Result<Option<Bytes>, DiskError> {
    let contents = || {
        let file = disk.open(path)?;
        let length = usize::try_from(file.len()?).map_err(io::Error::other)?;
        read_exact_at(&*file, 0, length)
    };
    match contents() {
        Ok(bytes) => decode(kind, path, bytes).map(Some),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(DiskError::io(path, error)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_body_stays_in_one_buffer() {
        let kind = Kind { magic: *b"TEST", version: 1 };
        let mut address = std::ptr::null();
        let Contents(bytes) = encode(kind, 4, |bytes| {
            bytes.extend(b"body");
            address = bytes[HEADER_BYTES..].as_ptr();
        });
        assert_eq!(bytes[..16], *b"TEST\x01\0\0\0\x04\0\0\0\0\0\0\0");
        assert_eq!(bytes.capacity(), HEADER_BYTES + 4);

        let body = decode(kind, "file", bytes).unwrap();
        assert_eq!((&body[..], body.as_ptr()), (&b"body"[..], address));
    }
}
