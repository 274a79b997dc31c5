//! The set of a segment's records that compaction made unreachable, and its encoding in the checkpoint.
//!
//! The set must be durable. A rewrite may remove the deletion of a key from the log while older records of the key
//! remain in other segments, and without this set a restart would resurrect the key. So a checkpoint that lists a
//! segment also lists all of its dead records.

use super::record::Reader;
use crate::kv::encode::put_varint;
use bytes::Bytes;
use std::collections::BTreeSet;
use std::sync::OnceLock;

/// The dead records of one segment.
#[derive(Clone, Debug, Default)]
pub(super) struct DeadRecords {
    offsets: BTreeSet<u32>,
    bytes: u64,
    /// Cached result of `encode`. The dead records of most segments stay the same over many checkpoints.
    encoded: OnceLock<Bytes>,
}

impl DeadRecords {
    /// Restores a set from its form in a checkpoint and the total length of its records.
    pub(super) fn decode(encoded: &Bytes, bytes: u64) -> Option<Self> {
        let offsets = Self::decode_offsets(encoded)?.into_iter().collect();
        Some(Self { offsets, bytes, encoded: OnceLock::from(Bytes::copy_from_slice(encoded)) })
    }

    /// Marks a record as dead. Returns its length, or 0 if it was already marked.
    pub(super) fn insert(&mut self, offset: u32, length: u32) -> u64 {
        if !self.offsets.insert(offset) {
            return 0;
        }
        self.encoded.take();
        self.bytes += u64::from(length);
        length.into()
    }

    pub(super) fn contains(&self, offset: u32) -> bool {
        self.offsets.contains(&offset)
    }

    /// Returns the total bytes of the dead records.
    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Encodes the set for the checkpoint, as the varint differences between consecutive offsets.
    pub(super) fn encode(&self) -> Bytes {
        let encoded = self.encoded.get_or_init(|| {
            let mut out = Vec::with_capacity(self.offsets.len() * 2);
            let mut last = 0;
            for &offset in &self.offsets {
                put_varint(&mut out, u64::from(offset - last));
                last = offset;
            }
            out.into()
        });
        encoded.clone()
    }

    /// Decodes a set into its offsets in ascending order, or returns `None` if the bytes are invalid. The encoding has
    /// no lengths; the caller learns them when it reads the records.
    pub(super) fn decode_offsets(bytes: &[u8]) -> Option<Vec<u32>> {
        let mut reader = Reader { bytes, position: 0 };
        let mut offsets = Vec::new();
        let mut last = 0_u32;
        while reader.position < bytes.len() {
            let difference = u32::try_from(reader.varint()?).ok().filter(|&difference| difference > 0)?;
            last = last.checked_add(difference)?;
            offsets.push(last);
        }
        Some(offsets)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn comes_back_from_its_form_in_the_checkpoint() {
        let mut dead = DeadRecords::default();
        for (offset, length) in [(300, 10), (16, 20), (70_000, 5), (300, 10)] {
            dead.insert(offset, length);
        }
        assert_eq!(dead.bytes(), 35);
        assert_eq!(DeadRecords::decode_offsets(&dead.encode()), Some(vec![16, 300, 70_000]));
        assert_eq!((dead.insert(40, 5), dead.insert(40, 5)), (5, 0));
        assert_eq!(DeadRecords::decode_offsets(&dead.encode()), Some(vec![16, 40, 300, 70_000]));
        assert_eq!(DeadRecords::decode_offsets(&[0x80]), None);
        assert_eq!(DeadRecords::decode_offsets(&[5, 0]), None);
        assert_eq!(DeadRecords::decode_offsets(&[0xff, 0xff, 0xff, 0xff, 0xff, 1]), None);
    }
}
