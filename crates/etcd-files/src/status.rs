//! Computes the figures that `snapshot status` prints for a file.
//!
//! Invariant: the figures equal etcdutl's. They are a CRC-32C over every bucket's name and pairs, the newest revision, and the
//! number of keys at that revision.

use crate::bbolt::Reader;
use crate::content::{ContentError, refused};
use crate::schema;
use prost::Message;
use quorate_proto::mvccpb::KeyValue;
use std::collections::HashSet;

/// A file's figures.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Status {
    /// The CRC-32C of all buckets.
    pub hash: u32,
    /// The newest revision.
    pub revision: i64,
    /// Keys that exist.
    pub total_keys: usize,
    /// The entries of all buckets.
    pub total_pairs: usize,
    /// Length of the database, bytes.
    pub total_bytes: u64,
    /// The file's storage version, which is empty before etcd 3.6.
    pub version: String,
}

/// Reads all of a file, which was checked. `progress` is told how many pairs were read, now and then.
pub fn status(reader: &Reader, progress: &mut dyn FnMut(u64)) -> Result<Status, ContentError> {
    let mut status = Status { total_bytes: reader.bytes(), ..Status::default() };
    let mut keys: HashSet<Vec<u8>> = HashSet::new();
    let mut count = 0;
    for bucket in reader.buckets()? {
        status.hash = crc32c::crc32c_append(status.hash, &bucket.name);
        let is_key = bucket.name == schema::KEY.as_bytes();
        let is_meta = bucket.name == schema::META.as_bytes();
        let mut pairs = reader.pairs(&bucket)?;
        while let Some((key, value)) = pairs.next()? {
            status.hash = crc32c::crc32c_append(crc32c::crc32c_append(status.hash, key), value);
            status.total_pairs += 1;
            if is_meta && key == schema::STORAGE_VERSION.as_bytes() {
                status.version = String::from_utf8_lossy(value).into_owned();
            }
            if !is_key {
                continue;
            }
            let Some((revision, deletion)) = schema::parse_revision(key) else {
                return refused(schema::KEY, format!("cannot parse revision key: {:?}", String::from_utf8_lossy(key)));
            };
            let Ok(key_value) = KeyValue::decode(value) else {
                return refused(schema::KEY, format!("cannot unmarshal value, revision {}", revision.main));
            };
            status.revision = revision.main;
            if deletion {
                keys.remove(&key_value.key[..]);
            } else {
                keys.insert(key_value.key.into());
            }
            count += 1;
            progress(count);
        }
    }
    status.total_keys = keys.len();
    Ok(status)
}
