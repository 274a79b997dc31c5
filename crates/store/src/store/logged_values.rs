//! Rebuilds corrupt records from the commands in the write-ahead log.
//!
//! The log does not say which commands succeeded, or at which revision. So each value that it names for a key is only a
//! candidate, and the record's checksum decides.

use crate::storage::key_index::Version;
use crate::storage::revlog::{CorruptRecord, RECORD_OVERHEAD, Record, Salvaged, value_range};
use bytes::Bytes;
use prost::Message;
use quorate_proto::etcdserverpb::TxnRequest;
use quorate_proto::etcdserverpb::compare::TargetUnion;
use quorate_proto::etcdserverpb::request_op::Request;
use quorate_proto::quoratepb::CommandBatch;
use quorate_proto::quoratepb::command::Operation;
use std::cell::OnceCell;
use std::collections::BTreeMap;

/// The search for a key's records in one segment ends after this many were not found. Older ones are hardly in the log either,
/// and each failure costs a pass over all candidates.
const MISSES_MAX: u32 = 4;

/// A value that a command names for a key.
struct Candidate {
    value: Bytes,
    author: Bytes,
}

/// The values in a log. It is decoded only if a record is corrupt.
pub(super) struct LoggedValues<'a> {
    batches: &'a [(u64, Bytes)],
    /// The candidates of each key, in the order of the log.
    by_key: OnceCell<BTreeMap<Bytes, Vec<Candidate>>>,
}

impl<'a> LoggedValues<'a> {
    pub(super) fn new(batches: &'a [(u64, Bytes)]) -> Self {
        Self { batches, by_key: OnceCell::new() }
    }

    /// Returns those corrupt records of a segment that can be rebuilt byte for byte, by their offsets.
    pub(super) fn rebuild(&self, items: &[Salvaged]) -> BTreeMap<u32, Record> {
        let (mut rebuilt, mut searches) = (BTreeMap::new(), BTreeMap::new());
        for item in items.iter().rev() {
            let Salvaged::CorruptRecord(corrupt) = item else { continue };
            let (left, misses) = searches.entry(&corrupt.key).or_insert_with(|| (self.candidates(&corrupt.key), 0));

            // The damage may have spared the value or the author.
            let remains = remains_of(corrupt);
            let proven = |Candidate { value, author }: &Candidate| {
                let authors = [author, &remains.author].into_iter().filter(|_| value.len() == remains.value.len());
                let records = authors.filter(|author| author.len() == remains.author.len());
                records
                    .map(|author| record_with(corrupt, value, author.clone()))
                    .find(|record| record.encode().starts_with(&corrupt.checksum))
            };

            let mut found = proven(&remains);
            if found.is_none() && *misses < MISSES_MAX {
                match left.iter().enumerate().rev().find_map(|(position, next)| Some((position, proven(next)?))) {
                    // The key's older versions were written before this one.
                    Some((position, record)) => (*left, found) = (&left[..=position], Some(record)),
                    None => *misses += 1,
                }
            }
            rebuilt.extend(found.map(|record| (corrupt.entry.location.offset, record)));
        }
        rebuilt
    }

    fn candidates(&self, key: &[u8]) -> &[Candidate] {
        let by_key = self.by_key.get_or_init(|| {
            let mut by_key: BTreeMap<_, Vec<_>> = BTreeMap::new();
            for command in self
                .batches
                .iter()
                .flat_map(|(_, batch)| CommandBatch::decode(batch.clone()).unwrap_or_default().commands)
            {
                let mut note = |key, value| {
                    by_key.entry(key).or_default().push(Candidate { value, author: command.author.clone() })
                };
                match command.operation {
                    Some(Operation::Put(put)) => note(put.key, put.value),
                    Some(Operation::DeleteRange(delete)) => note(delete.key, Bytes::new()),
                    Some(Operation::Txn(txn)) => note_txn(txn, &mut note),
                    _ => {}
                }
            }
            by_key
        });
        by_key.get(key).map_or(&[], Vec::as_slice)
    }
}

/// Passes each key and value of a transaction to `note`. A comparison may name a value whose put has left the log.
fn note_txn(txn: TxnRequest, note: &mut dyn FnMut(Bytes, Bytes)) {
    for compare in txn.compare {
        if let Some(TargetUnion::Value(value)) = compare.target_union {
            note(compare.key, value);
        }
    }
    for operation in txn.success.into_iter().chain(txn.failure) {
        match operation.request {
            Some(Request::RequestPut(put)) => note(put.key, put.value),
            Some(Request::RequestDeleteRange(delete)) => note(delete.key, Bytes::new()),
            Some(Request::RequestTxn(nested)) => note_txn(nested, note),
            Some(Request::RequestRange(_)) | None => {}
        }
    }
}

/// Returns a record with zeros for its value and its author. It has the corrupt one's length, so commands cost the same with it.
pub(super) fn placeholder(corrupt: &CorruptRecord) -> Record {
    let version = Version::from(&corrupt.entry);
    let value_bytes =
        if version.is_deletion() { 0 } else { version.stored_bytes(&corrupt.key) as usize - corrupt.key.len() };
    record_with(corrupt, &vec![0; value_bytes], vec![0; version.location.author_bytes.saturating_sub(1).into()].into())
}

fn record_with(corrupt: &CorruptRecord, value: &[u8], author: Bytes) -> Record {
    let (version, mut key_value) = (Version::from(&corrupt.entry), Vec::new());
    version.put_key_value(&mut key_value, &corrupt.key, value);
    Record { revision: version.revision(), deletion: version.is_deletion(), key_value: key_value.into(), author }
}

/// Returns the bytes that lie where a corrupt record had its value and its author.
fn remains_of(corrupt: &CorruptRecord) -> Candidate {
    let payload = RECORD_OVERHEAD + usize::from(corrupt.entry.location.author_bytes);
    let value = value_range(&placeholder(corrupt).key_value);
    let part = |range: std::ops::Range<usize>| corrupt.bytes.slice_ref(corrupt.bytes.get(range).unwrap_or_default());
    Candidate { value: part(payload + value.start..payload + value.end), author: part(RECORD_OVERHEAD + 1..payload) }
}
