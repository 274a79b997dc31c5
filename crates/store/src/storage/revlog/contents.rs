//! A 16-byte digest of a segment's records, by which two members detect that they have the same segment without reading
//! it.
//!
//! The digest is computed from the checksums of the records while the segment grows, and is stored in the checkpoint.
//! Members that applied the same log have equal digests exactly for the segments that hold the same records. A record
//! that differs by accident changes the digest, except with a probability of 2^-32.

use bytes::Bytes;

/// The error text for records that are intact but differ from those that the checkpoint describes.
pub(super) const OTHER_RECORDS: &str = "other records than this member wrote: the file comes from another store";
/// Length of a digest in bytes.
pub(crate) const CONTENTS_BYTES: usize = 16;
/// Length of the checksum with which each record begins.
pub(crate) const CHECKSUM_BYTES: usize = 4;

/// The first half of the BLAKE3 of the checksums of a segment's records, in their order.
#[derive(Debug)]
pub(crate) enum Contents {
    /// The checksums of a segment that can still get more records.
    Growing(Vec<u8>),
    /// The final digest of a sealed segment. It is `None` if an older release wrote the segment.
    Sealed(Option<[u8; CONTENTS_BYTES]>),
}

impl Default for Contents {
    fn default() -> Self {
        Self::Growing(Vec::new())
    }
}

impl Contents {
    /// Restores the digest of a sealed segment from the bytes in its checkpoint.
    pub(crate) fn named(bytes: &[u8]) -> Self {
        Self::Sealed(bytes.try_into().ok())
    }

    /// Adds the next record to the digest.
    pub(crate) fn push(&mut self, record: &[u8]) {
        if let Self::Growing(checksums) = self {
            checksums.extend_from_slice(&record[..CHECKSUM_BYTES]);
        }
    }

    /// Returns the checksums of the records so far. A sealed segment keeps none.
    pub(crate) fn checksums(&self) -> &[u8] {
        match self {
            Self::Growing(checksums) => checksums,
            Self::Sealed(_) => &[],
        }
    }

    /// Finalizes the digest after the last record.
    pub(crate) fn seal(&mut self) {
        if let Self::Growing(checksums) = self {
            *self = Self::Sealed(blake3::hash(checksums).as_bytes().first_chunk().copied());
        }
    }

    /// Returns the digest for a checkpoint. The result is empty if the digest is unknown or the segment is not sealed.
    pub(crate) fn encode(&self) -> Bytes {
        match self {
            Self::Sealed(Some(digest)) => Bytes::copy_from_slice(digest),
            Self::Growing(_) | Self::Sealed(None) => Bytes::new(),
        }
    }

    /// Returns whether the records added so far match the digest `named` from a checkpoint. An empty `named` matches
    /// any records.
    pub(crate) fn are(mut self, named: &[u8]) -> bool {
        self.seal();
        named.is_empty() || self.encode() == named
    }
}
