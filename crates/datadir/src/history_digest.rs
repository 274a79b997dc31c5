//! A digest of the history that a compaction leaves, kept while the records arrive.
//!
//! Imports that began at different times hold different records below the compact revision, and that revision is known
//! only at the end. So the digest is a sum of the records' hashes, from which those of unreachable records are
//! subtracted. Invariant: the result depends only on the records that clients can reach.

use crate::fingerprint::hash_of;
use prost::Message;
use quorate_proto::mvccpb::KeyValue;
use quorate_store::kv::revision::Revision;
use std::collections::HashMap;

/// Takes records in revision order. It needs about 16 bytes for each key and for each change of a key.
#[derive(Debug, Default)]
pub(crate) struct HistoryDigest {
    sum: u64,
    /// The hash of the newest record of each key that exists, by the hash of the key.
    newest: HashMap<u64, u64>,
    /// The hashes of records, each with the lowest compact revision that makes it unreachable.
    endings: Vec<(i64, u64)>,
}

impl HistoryDigest {
    /// Takes the next record: an encoded `mvccpb.KeyValue` that the store has accepted.
    pub(crate) fn add(&mut self, revision: Revision, deletion: bool, key_value: &[u8]) {
        let key = hash_of(&[&KeyValue::decode(key_value).expect("the store has taken the record").key]);
        let (place, length) = revision.bucket_key(deletion);
        let hash = hash_of(&[&place[..length], key_value]);
        self.sum = self.sum.wrapping_add(hash);

        let replaced = if deletion { self.newest.remove(&key) } else { self.newest.insert(key, hash) };
        self.endings.extend(replaced.map(|replaced| (revision.main, replaced)));
        // A watch that begins at the compact revision still gets its deletions.
        if deletion {
            self.endings.push((revision.main.saturating_add(1), hash));
        }
    }

    /// The number of keys that exist.
    pub(crate) fn keys(&self) -> u64 {
        self.newest.len() as u64
    }

    /// The digest of the records that a compaction at this revision leaves.
    pub(crate) fn after_compaction(&self, compact_revision: i64) -> u64 {
        let ended = self.endings.iter().filter(|(revision, _)| *revision <= compact_revision);
        ended.fold(self.sum, |sum, (_, hash)| sum.wrapping_sub(*hash))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Revision, key and value; an empty value is a deletion.
    type Change = (i64, &'static str, &'static str);

    const HISTORY: [Change; 6] =
        [(2, "a", "1"), (3, "b", "1"), (4, "c", "1"), (5, "a", "2"), (6, "b", ""), (7, "a", "3")];

    fn digest(changes: &[Change]) -> HistoryDigest {
        let mut digest = HistoryDigest::default();
        for &(main, key, value) in changes {
            let key_value = KeyValue { key: key.into(), value: value.into(), ..KeyValue::default() };
            digest.add(Revision { main, sub: 0 }, value.is_empty(), &key_value.encode_to_vec());
        }
        digest
    }

    #[test]
    fn only_reachable_records_count() {
        let whole = digest(&HISTORY);
        assert_eq!(whole.keys(), 2);
        assert_eq!(whole.after_compaction(6), digest(&HISTORY[2..]).after_compaction(6));
        assert_eq!(whole.after_compaction(7), digest(&[HISTORY[2], HISTORY[5]]).after_compaction(7));

        for at in 2..HISTORY.len() {
            let mut other = HISTORY;
            other[at].2 = "other";
            assert_ne!(whole.after_compaction(6), digest(&other).after_compaction(6), "record {at}");
        }
    }
}
