//! Keeps the keys of locks and elections in the order of their creation, so that a waiter finds its predecessor without a scan.
//!
//! Invariant: every entry is a key that exists, with its create revision. Keys may be missing, such as those from before a restart.
//! So the entries of a queue answer a request only if they are as many as the keys below its prefix. They are not replicated.

use crate::kv::lock_queue::is_queue_key;
use crate::storage::key_index::Version;
use bytes::Bytes;
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

/// The keys that are named after their leases.
#[derive(Default)]
pub(crate) struct QueueOrder {
    /// The keys by their prefixes and create revisions. Of several that one transaction has created, only one is here.
    keys: BTreeMap<(Bytes, i64), Bytes>,
    /// The number of entries with each prefix, which is never 0.
    lengths: BTreeMap<Bytes, u64>,
}

fn prefix_of(key: &Bytes) -> Bytes {
    key.slice(..memchr::memrchr(b'/', key).map_or(0, |slash| slash + 1))
}

impl QueueOrder {
    /// Follows a write, which has replaced the version `before` of a key by `after`.
    pub(crate) fn note(&mut self, key: &Bytes, before: Option<Version>, after: Version) {
        let position = |version: Version| {
            let is_queued = !version.is_deletion() && version.lease != 0 && is_queue_key(key, version.lease);
            is_queued.then_some(version.create_revision)
        };

        if let Some(revision) = before.and_then(position)
            && let Entry::Occupied(entry) = self.keys.entry((prefix_of(key), revision))
            && entry.get() == key
        {
            let ((prefix, _), _) = entry.remove_entry();
            let length = self.lengths.get_mut(&prefix).expect("an entry is counted");
            *length -= 1;
            if *length == 0 {
                self.lengths.remove(&prefix);
            }
        }

        if let Some(revision) = position(after) {
            let key = Bytes::copy_from_slice(key);
            if let Entry::Vacant(entry) = self.keys.entry((prefix_of(&key), revision)) {
                *self.lengths.entry(prefix_of(&key)).or_default() += 1;
                entry.insert(key);
            }
        }
    }

    /// Returns the number of entries with this prefix, or `None` if there are none.
    pub(crate) fn length(&self, prefix: &[u8]) -> Option<u64> {
        self.lengths.get(prefix).copied()
    }

    /// Returns the keys with this prefix that were created up to a revision, oldest first.
    pub(crate) fn up_to(&self, prefix: &Bytes, revision: i64) -> impl DoubleEndedIterator<Item = &Bytes> {
        self.keys.range((prefix.clone(), i64::MIN)..=(prefix.clone(), revision)).map(|(_, key)| key)
    }
}
