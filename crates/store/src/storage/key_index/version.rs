//! The metadata of one version of a key, and its encoding as an `mvccpb.KeyValue`. A deletion is a version whose
//! `version` counter is 0.

use crate::kv::encode::{TAG_KEY, put_bytes, put_int, varint_length};
use crate::kv::revision::Revision;
use crate::storage::revlog::{Footer, LoadedEntry, Location};
use bytes::{BufMut, Bytes};

/// The metadata of one version of a key, which is available without reading the disk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Version {
    /// The revision that wrote this version (`mod_revision`).
    pub main: i64,
    /// The position of the change within that revision.
    pub sub: u32,
    /// The revision that created the key; 0 for a deletion.
    pub create_revision: i64,
    /// Number of writes since the key was created, starting at 1. The value 0 marks a deletion.
    pub version: i64,
    /// The lease that the key is attached to, or 0 for none.
    pub lease: i64,
    /// The location of this version's record in the revision log.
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
    /// Returns the version for a deletion at `revision`. Its location is not set yet.
    pub(crate) fn deletion(revision: Revision) -> Self {
        Self { main: revision.main, sub: revision.sub as u32, ..Self::default() }
    }

    /// Returns the main and sub revision of this version.
    pub(crate) fn revision(&self) -> Revision {
        Revision { main: self.main, sub: self.sub.into() }
    }

    /// Returns whether this version is a deletion (a tombstone).
    pub fn is_deletion(&self) -> bool {
        self.version == 0
    }

    /// Returns the length of the key plus the length of its value. It computes the value's length from the length of
    /// the record, so it does not read the disk.
    pub(crate) fn stored_bytes(&self, key: &[u8]) -> u64 {
        let field = |number: i64| if number == 0 { 0 } else { 1 + varint_length(number as u64) };
        let numbers: usize = [self.create_revision, self.main, self.version, self.lease].map(field).iter().sum();
        let value_field = self.location.key_value_bytes().saturating_sub(numbers + field(key.len() as i64) + key.len());

        // `value_field` is the size of the value's whole protobuf field: a tag, the length as a varint, and the value.
        // The tag and the varint take 2 to 6 bytes together, depending on the value's length. Try each of these five
        // sizes, and keep the length whose field has exactly `value_field` bytes.
        let mut lengths = (2..=6).filter_map(|head| value_field.checked_sub(head));
        let value = lengths.find(|&length| field(length as i64) + length == value_field).unwrap_or(0);
        (key.len() + value) as u64
    }

    /// Appends this version to `out` as an encoded `mvccpb.KeyValue`. For a deletion, only the key is encoded.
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

/// Builds a substitute for a segment's lost footer from the keys and versions that the index has in that segment.
pub(crate) fn substitute_footer(mut versions: Vec<(Bytes, Version)>) -> Footer {
    versions.sort_unstable_by_key(|(_, version)| version.location.offset);
    Footer::of_live(versions.iter().map(|(key, found)| {
        let Version { create_revision, version, lease, location, .. } = *found;
        LoadedEntry { key, revision: found.revision(), create_revision, version, lease, location }
    }))
}
