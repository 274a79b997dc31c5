//! Streams a point-in-time view of our store as a backend file, and computes its SHA-256.
//!
//! The export makes two passes over the records: one for their lengths, and one for their bytes. It keeps only a few
//! pages, the leases and one block of a segment in memory.

use crate::bbolt::{BucketPairs, Layout, Measure, Writer};
use crate::content::{lease_pair, small_bucket};
use crate::schema::{self, BUCKETS};
use crate::v2::bucket::is_used;
use bytes::Bytes;
use quorate_store::error::DiskError;
use quorate_store::kv::revision::Revision;
use quorate_store::meta::timeline::came_from_etcd;
use quorate_store::storage::export::PointInTime;
use quorate_store::storage::revlog::{Record, Records};
use quorate_store::store::FIRST_REVISION;
use ring::digest::{Context, SHA256};

/// The length of the checksum that follows the file.
pub const SUM_BYTES: usize = 32;

/// A bucket's pairs.
enum Source {
    Listed(std::collections::btree_map::IntoIter<Vec<u8>, Vec<u8>>),
    /// Ids and TTLs.
    Leases(std::vec::IntoIter<(i64, i64)>),
    Records(Box<RecordsWithMarker>),
}

/// The records, with the empty marker record of etcd's `--bump-revision` inserted at its revision.
struct RecordsWithMarker {
    records: Records,
    marker: Option<i64>,
    /// The revision of a marker after the last record.
    last_marker: Option<i64>,
    /// The record that follows the marker.
    held: Option<Record>,
}

impl RecordsWithMarker {
    fn next(&mut self) -> Result<Option<Record>, DiskError> {
        let record = self.held.take().map(Ok).or_else(|| self.records.next()).transpose()?;
        let following = record.as_ref().map_or(i64::MAX, |record| record.revision.main);
        let marker = marker_before(&mut self.marker, following);
        let Some(revision) = marker.or_else(|| marker_before(&mut self.last_marker, following)) else {
            return Ok(record);
        };
        self.held = record;
        Ok(Some(Record { revision, deletion: false, key_value: Bytes::new(), author: Bytes::new() }))
    }
}

/// Takes the marker if its place is before this revision.
fn marker_before(marker: &mut Option<i64>, revision: i64) -> Option<Revision> {
    marker.take_if(|main| *main < revision).map(|main| Revision { main, sub: 0 })
}

/// Measures the pairs that [`RecordsWithMarker`] gives, and returns its `last_marker`.
///
/// etcd's tools take a file's revision from its last record. So a revision that was raised, and has no write yet, needs a marker.
fn measure_records(
    records: Records,
    mut marker: Option<i64>,
    store_revision: i64,
    measure: &mut Measure,
) -> Result<Option<i64>, DiskError> {
    let mut newest = marker.unwrap_or(FIRST_REVISION);
    let mut pair = |revision: Revision, deletion, value_bytes| {
        let (key, length) = revision.bucket_key(deletion);
        measure.pair(&key[..length], value_bytes);
    };
    records.lengths(&mut |record| {
        if let Some(revision) = marker_before(&mut marker, record.revision.main) {
            pair(revision, false, 0);
        }
        pair(record.revision, record.deletion, record.key_value_bytes);
        newest = newest.max(record.revision.main);
    })?;
    let last_marker = (store_revision > newest).then_some(store_revision);
    for main in marker.into_iter().chain(last_marker) {
        pair(Revision { main, sub: 0 }, false, 0);
    }
    Ok(last_marker)
}

impl BucketPairs for Source {
    type Error = DiskError;

    fn next(&mut self) -> Result<Option<(Bytes, Bytes)>, DiskError> {
        match self {
            Self::Listed(pairs) => Ok(pairs.next().map(|(key, value)| (key.into(), value.into()))),
            Self::Leases(leases) => Ok(leases.next().map(|(id, ttl)| lease_pair(id, ttl))),
            Self::Records(records) => Ok(records.next()?.map(|record| {
                let (key, length) = record.revision.bucket_key(record.deletion);
                (Bytes::copy_from_slice(&key[..length]), record.key_value)
            })),
        }
    }
}

/// An export in progress.
pub struct Export {
    layout: Layout,
    writer: Writer<Source>,
    sum: Context,
    produced_bytes: u64,
}

impl Export {
    /// Starts an export. It reads the lengths of all records, so call it on a thread that may block.
    pub fn new(point_in_time: &PointInTime) -> Result<Self, DiskError> {
        let checkpoint = point_in_time.checkpoint();
        let has_v2 = checkpoint.v2.as_ref().is_some_and(is_used);
        let mut leases: Vec<(i64, i64)> = checkpoint.leases.iter().map(|lease| (lease.id, lease.ttl_s)).collect();
        leases.sort_unstable_by_key(|(id, _)| *id as u64);
        let mut measure = Measure::default();
        let mut sources = Vec::with_capacity(BUCKETS.len());
        // Our own buckets are omitted if they are unused, so that such a file has only etcd's buckets.
        let is_written = |name: &&str| match *name {
            schema::V2 => has_v2,
            schema::OWN_V2 => has_v2 && !checkpoint.timeline.as_ref().is_some_and(came_from_etcd),
            schema::LIMITS => !checkpoint.limits.is_empty(),
            schema::REMOVED_NAMES => checkpoint.admissions.iter().any(|admission| !admission.is_allowed),
            _ => true,
        };
        for name in BUCKETS.into_iter().filter(is_written) {
            let source = match name {
                schema::KEY => {
                    let marker = Some(checkpoint.bump_marker).filter(|&main| main > 0);
                    let last_marker =
                        measure_records(point_in_time.records()?, marker, checkpoint.revision, &mut measure)?;
                    Source::Records(Box::new(RecordsWithMarker {
                        records: point_in_time.records()?,
                        marker,
                        last_marker,
                        held: None,
                    }))
                }
                schema::LEASE => {
                    for &(id, ttl) in &leases {
                        let (key, value) = lease_pair(id, ttl);
                        measure.pair(&key, value.len());
                    }
                    Source::Leases(std::mem::take(&mut leases).into_iter())
                }
                name => {
                    let pairs = small_bucket(name, checkpoint, point_in_time.pruned_revision());
                    pairs.iter().for_each(|(key, value)| measure.pair(key, value.len()));
                    Source::Listed(pairs.into_iter())
                }
            };
            measure.end_bucket(name);
            sources.push((name, source));
        }
        let layout = measure.finish();
        Ok(Self { layout, writer: Writer::new(layout, sources), sum: Context::new(&SHA256), produced_bytes: 0 })
    }

    /// Length of the file, without the checksum, bytes.
    pub fn total_bytes(&self) -> u64 {
        self.layout.bytes()
    }

    /// Bytes that are still to come.
    pub fn remaining_bytes(&self) -> u64 {
        self.layout.bytes() - self.produced_bytes
    }

    /// The next chunk of about `bytes`; `None` at the end.
    pub fn next(&mut self, bytes: usize) -> Result<Option<Vec<u8>>, DiskError> {
        let chunk = self.writer.next(bytes)?;
        if let Some(chunk) = &chunk {
            self.sum.update(chunk);
            self.produced_bytes += chunk.len() as u64;
        }
        Ok(chunk)
    }

    /// Returns the SHA-256 of all chunks, which the caller appends to the file.
    pub fn sum(self) -> [u8; SUM_BYTES] {
        *self.sum.finish().as_ref().first_chunk().expect("a SHA-256 has 32 bytes")
    }
}
