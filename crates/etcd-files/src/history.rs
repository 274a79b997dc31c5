//! Keeps the checksums of a member's records, to compute HashKV at any revision and as if after any later compaction.
//!
//! Members that stopped at different times can be compared only in that way. A history takes 24 bytes for each record.

use crate::schema;
use prost::Message;
use quorate_proto::mvccpb::KeyValue;
use quorate_store::kv::revision::Revision;
use quorate_store::storage::checksum::joined;
use std::collections::HashMap;

struct Checksum {
    revision: i64,
    /// The first revision at which the record is not its key's value.
    end: i64,
    crc: u32,
    bytes: u32,
}

impl Checksum {
    fn is_visible_at(&self, revision: i64) -> bool {
        (self.revision..self.end).contains(&revision)
    }
}

/// The checksums of all records, in revision order.
#[derive(Default)]
pub struct History(Vec<Checksum>);

impl History {
    /// Returns etcd's HashKV at `revision` for a store whose last compaction was at `compact_revision`.
    pub fn hash(&self, revision: i64, compact_revision: i64) -> u32 {
        // If no key exists at the revision, etcd hashes the records that the compaction has left.
        let has_keys = self.0.iter().any(|record| record.is_visible_at(revision));
        let reference = if has_keys { revision } else { compact_revision };

        let records = self.0.iter().take_while(|record| record.revision <= revision);
        let kept = records.filter(|record| record.revision > compact_revision || record.is_visible_at(reference));
        kept.fold(crc32c::crc32c(schema::KEY.as_bytes()), |hash, record| {
            joined(hash, record.crc, record.bytes as usize)
        })
    }
}

/// Takes records in revision order.
#[derive(Default)]
pub struct HistoryBuilder {
    records: Vec<Checksum>,
    /// The position of the newest record of each key that exists.
    newest: HashMap<Vec<u8>, usize>,
}

impl HistoryBuilder {
    /// Takes the next record, which is an encoded `mvccpb.KeyValue`.
    pub fn add(&mut self, revision: Revision, deletion: bool, key_value: &[u8]) {
        let key: Vec<u8> = KeyValue::decode(key_value).unwrap_or_default().key.into();
        let replaced = if deletion { self.newest.remove(&key) } else { self.newest.insert(key, self.records.len()) };
        if let Some(replaced) = replaced {
            self.records[replaced].end = revision.main;
        }
        self.records.push(checksum(revision, deletion, key_value));
    }

    /// `bump_marker` is the revision of the empty record that `--bump-revision` left, or 0.
    pub fn finish(mut self, bump_marker: i64) -> History {
        if bump_marker > 0 {
            let position = self.records.partition_point(|record| record.revision < bump_marker);
            self.records.insert(position, checksum(Revision { main: bump_marker, sub: 0 }, false, &[]));
        }
        History(self.records)
    }
}

fn checksum(revision: Revision, deletion: bool, key_value: &[u8]) -> Checksum {
    let (key, length) = revision.bucket_key(deletion);
    Checksum {
        revision: revision.main,
        end: if deletion { revision.main } else { i64::MAX },
        crc: crc32c::crc32c_append(crc32c::crc32c(&key[..length]), key_value),
        bytes: (length + key_value.len()) as u32,
    }
}
