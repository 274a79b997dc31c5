//! One version of a key. Owns the numbers and their encoding; a deletion is the version whose count is 0.

use crate::encode::{TAG_KEY, put_bytes, put_int};
use crate::revision::Revision;
use crate::revlog::{LoadedEntry, Location};
use bytes::BufMut;

/// One version of a key, as far as no disk is needed to know it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Version {
    /// The revision that wrote it (`mod_revision`).
    pub main: i64,
    /// Its place within that revision.
    pub sub: u32,
    /// The revision that created the key; 0 for a deletion.
    pub create_revision: i64,
    /// Writes since creation, from 1; 0 marks a deletion.
    pub version: i64,
    /// The lease it is attached to; 0: none.
    pub lease: i64,
    /// Its record.
    pub location: Location,
}

impl From<&LoadedEntry<'_>> for Version {
    fn from(entry: &LoadedEntry<'_>) -> Self {
        Self {
            create_revision: entry.create_revision,
            version: entry.version,
            lease: entry.lease,
            location: entry.location,
            ..Self::deletion(entry.revision)
        }
    }
}

impl Version {
    /// The deletion of a key at a revision, without a record yet.
    pub(crate) fn deletion(revision: Revision) -> Self {
        Self { main: revision.main, sub: revision.sub as u32, ..Self::default() }
    }

    /// Its place in history.
    pub(crate) fn revision(&self) -> Revision {
        Revision { main: self.main, sub: self.sub.into() }
    }

    /// Whether this version says that the key is gone.
    pub fn is_deletion(&self) -> bool {
        self.version == 0
    }

    /// Appends its encoded `mvccpb.KeyValue`. That of a deletion holds the key only.
    pub(crate) fn put_key_value(&self, out: &mut impl BufMut, key: &[u8], value: &[u8]) {
        put_bytes(out, TAG_KEY, key);
        if !self.is_deletion() {
            put_int(out, 0x10, self.create_revision);
            put_int(out, 0x18, self.main);
            put_int(out, 0x20, self.version);
            put_bytes(out, 0x2a, value);
            put_int(out, 0x30, self.lease);
        }
    }
}
