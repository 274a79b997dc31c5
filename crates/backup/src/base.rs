//! Writes and reads a base: one object with a full copy of the store, that is its checkpoint and all its records.
//!
//! Invariant: a base shows the store at a single log index, although the store keeps changing during the upload.

use crate::chunk::{ChunkEncoder, ChunkError, kind_of, put_message, take_message};
use crate::names::{BaseName, ObjectName, directory};
use crate::storage::{ObjectStorage, StorageError};
use bytes::Bytes;
use prost::Message;
use quorate_proto::quoratepb::backup_chunk_header::Kind;
use quorate_proto::quoratepb::{BackupChunkHeader, BackupRecord, BackupSeries, Checkpoint};
use quorate_store::error::DiskError;
use quorate_store::kv::revision::Revision;
use quorate_store::storage::export::PointInTime;
use thiserror::Error;

/// The approximate size of a chunk before compression.
const CHUNK_BYTES: usize = 4 << 20;

/// Why the upload of a base failed.
#[derive(Debug, Error)]
pub enum BaseError {
    /// The object store failed to store the base.
    #[error(transparent)]
    ObjectStorage(#[from] StorageError),
    /// The store could not be read.
    #[error(transparent)]
    Disk(#[from] DiskError),
}

/// Uploads a base, and returns the object's length. `point_in_time` must have been taken no later than the second `unix_s`.
pub fn write(
    storage: &dyn ObjectStorage,
    series: &BackupSeries,
    cluster_id: u64,
    point_in_time: &PointInTime,
    unix_s: i64,
    encoder: &mut ChunkEncoder,
) -> Result<u64, BaseError> {
    let checkpoint = point_in_time.checkpoint();
    let (index, revision, digest) = (checkpoint.applied_index, checkpoint.revision, checkpoint.digest);
    let mut upload = storage.begin(&ObjectName::Base(BaseName { index, revision, unix_s }).path(&directory(series)))?;
    let (series_id, first, last) = (series.series_id, index, index);
    let header = BackupChunkHeader {
        series_id,
        first,
        last,
        revision,
        digest,
        unix_s,
        cluster_id,
        ..BackupChunkHeader::default()
    };

    let (mut number, mut bytes) = (0, 0);
    let mut put = |kind: Kind, raw: &[u8]| -> Result<(), StorageError> {
        let chunk = encoder.encode(BackupChunkHeader { kind: kind as i32, number, ..header.clone() }, raw);
        number += 1;
        bytes += chunk.len() as u64;
        upload.write(chunk)
    };
    let encoded = Checkpoint { segments: Vec::new(), ..checkpoint.clone() }.encode_to_vec();
    encoded.chunks(CHUNK_BYTES).try_for_each(|part| put(Kind::Checkpoint, part))?;
    let mut list = Vec::new();
    for record in point_in_time.records()? {
        let record = record?;
        let Revision { main, sub } = record.revision;
        put_message(
            &mut list,
            &BackupRecord { main, sub, deletion: record.deletion, key_value: record.key_value, author: record.author },
        );
        if list.len() >= CHUNK_BYTES {
            put(Kind::Records, &list)?;
            list.clear();
        }
    }
    put(Kind::Records, &list)?;
    put(Kind::End, &[])?;
    upload.finish()?;
    Ok(bytes)
}

/// Decodes a base, chunk by chunk. [`crate::object`] checks that the chunks are complete and in order.
#[derive(Default)]
pub(crate) struct BaseDecoder {
    encoded: Vec<u8>,
}

impl BaseDecoder {
    /// Decodes the next chunk, and returns its records.
    pub(crate) fn decode(
        &mut self,
        header: &BackupChunkHeader,
        mut body: Bytes,
    ) -> Result<Vec<BackupRecord>, ChunkError> {
        let mut records = Vec::new();
        match kind_of(header)? {
            Kind::Checkpoint => self.encoded.extend_from_slice(&body),
            Kind::Records => {
                while !body.is_empty() {
                    records.push(take_message(&mut body)?);
                }
            }
            Kind::End | Kind::Log | Kind::Manifest => {}
        }
        Ok(records)
    }

    /// The checkpoint of the copied store.
    pub(crate) fn finish(self) -> Result<Checkpoint, ChunkError> {
        Checkpoint::decode(&self.encoded[..]).map_err(|_| ChunkError::Damaged("a copy has no checkpoint"))
    }
}
