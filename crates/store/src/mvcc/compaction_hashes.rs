//! Keeps the hashes that recent compactions computed, so that members can be compared at those revisions.

/// Number of compaction hashes that are kept, as in etcd.
const KEPT_MAX: usize = 10;

/// The result of HashKV.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HashKv {
    /// CRC-32C over the history, as etcd computes it.
    pub hash: u32,
    /// The compact revision at the time of hashing, or -1 if the store had never been compacted.
    pub compact_revision: i64,
    /// The revision up to which the history was hashed.
    pub hash_revision: i64,
    /// The store's newest revision, for the response header.
    pub revision: i64,
}

/// The hashes of the newest compactions, ordered by revision.
#[derive(Debug, Default)]
pub(crate) struct CompactionHashes(Vec<HashKv>);

impl CompactionHashes {
    pub(crate) fn keep(&mut self, hash: HashKv) {
        self.0.push(hash);
        self.0.sort_by_key(|kept| kept.hash_revision);
        let surplus = self.0.len().saturating_sub(KEPT_MAX);
        self.0.drain(..surplus);
    }

    pub(crate) fn at(&self, revision: i64) -> Option<HashKv> {
        self.0.iter().find(|kept| kept.hash_revision == revision).copied()
    }
}
