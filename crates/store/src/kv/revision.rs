//! Revisions, which are the logical clock of the store, as in etcd.

/// The position of one write in the store's history.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct Revision {
    /// The revision of the transaction. The first is 2, because an empty store is at revision 1.
    pub main: i64,
    /// The number of the write within its transaction, starting at 0.
    pub sub: i64,
}

impl Revision {
    /// Encodes the revision as a key of etcd's data file, which is also the form that HashKV hashes. Returns a buffer
    /// and the length of the key in it: 17 bytes, or 18 with the tombstone mark of a deletion.
    pub fn bucket_key(self, deletion: bool) -> ([u8; 18], usize) {
        let mut key = [0; 18];
        key[..8].copy_from_slice(&self.main.to_be_bytes());
        key[8] = b'_';
        key[9..17].copy_from_slice(&self.sub.to_be_bytes());
        key[17] = b't';
        (key, if deletion { 18 } else { 17 })
    }
}
