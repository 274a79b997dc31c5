//! HashKV of a file, as a server that ran on it would answer.
//!
//! The rules are those of the store's own HashKV. A first pass finds the newest version of each key in the compacted
//! part, which takes memory for each such key. A second pass computes the hash.

use crate::bbolt::Reader;
use crate::content::{Content, ContentError, refused};
use crate::import::each_record;
use crate::schema;
use prost::Message;
use quorate_proto::mvccpb::KeyValue;
use quorate_store::kv::revision::Revision;
use std::collections::HashMap;

/// HashKV's answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FileHash {
    /// CRC-32C.
    pub hash: u32,
    /// The revision hashed.
    pub hash_revision: i64,
    /// The revision of the last compaction, or -1 if there was none.
    pub compact_revision: i64,
}

/// Why there is no hash.
#[derive(Debug, thiserror::Error)]
pub enum HashError {
    /// The requested revision is compacted.
    #[error("mvcc: required revision has been compacted")]
    Compacted,
    /// The requested revision is newer than the file.
    #[error("mvcc: required revision is a future revision")]
    Future,
    /// The file is corrupt.
    #[error(transparent)]
    Content(#[from] ContentError),
}

/// The newest version of each key at or below `revision` that is no deletion.
fn visible_at(reader: &Reader, revision: i64) -> Result<HashMap<Vec<u8>, Revision>, ContentError> {
    let mut newest = HashMap::new();
    each_record(reader, |_, at, deletion, value| {
        if at.main > revision {
            return Ok(());
        }
        match KeyValue::decode(value) {
            Ok(key_value) if deletion => drop(newest.remove(&key_value.key[..])),
            Ok(key_value) => drop(newest.insert(key_value.key.into(), at)),
            Err(_) => return refused(schema::KEY, "a value that is no key-value"),
        }
        Ok(())
    })?;
    Ok(newest)
}

/// Hashes up to `asked` (0: all).
pub fn hash_kv(reader: &Reader, asked: i64) -> Result<FileHash, HashError> {
    let compact_revision = Content::read(reader)?.checkpoint.compact_revision;
    let mut current = 1.max(compact_revision);
    let mut has_old = false;
    each_record(reader, |_, revision, _, _| {
        current = current.max(revision.main);
        has_old |= revision.main <= compact_revision;
        Ok(())
    })?;
    if asked > 0 && asked < compact_revision {
        return Err(HashError::Compacted);
    }
    if asked > current {
        return Err(HashError::Future);
    }
    let hash_revision = if asked == 0 { current } else { asked };
    let mut kept = HashMap::new();
    if has_old {
        kept = visible_at(reader, hash_revision)?;
        if kept.is_empty() {
            kept = visible_at(reader, compact_revision)?;
        }
    }
    let kept: std::collections::HashSet<Revision> = kept.into_values().collect();
    let mut hash = crc32c::crc32c(schema::KEY.as_bytes());
    each_record(reader, |key, revision, deletion, value| {
        let is_old = revision.main <= compact_revision;
        let counts = revision.main <= hash_revision && !(is_old && (deletion || !kept.contains(&revision)));
        if counts {
            hash = crc32c::crc32c_append(crc32c::crc32c_append(hash, key), value);
        }
        Ok(())
    })?;
    Ok(FileHash { hash, hash_revision, compact_revision })
}
