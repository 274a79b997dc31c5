//! Writes and reads a base: one object with a full copy of the store, that is its checkpoint and all its records.
//!
//! Invariant: a copy shows the store at a single log index, although the store keeps changing during the upload.

use crate::names::{BaseName, Name, directory};
use crate::piece::{PieceError, Press, kind_of, put_message, take_message};
use crate::storage::{ObjectStorage, StorageError};
use bytes::Bytes;
use prost::Message;
use quorate_proto::quoratepb::backup_piece::Kind;
use quorate_proto::quoratepb::{BackupPiece, BackupRecord, BackupSeries, Checkpoint};
use quorate_store::error::DiskError;
use quorate_store::kv::revision::Revision;
use quorate_store::storage::export::PointInTime;
use thiserror::Error;

/// About so many bytes go into a piece before it is compressed.
const PIECE_BYTES: usize = 4 << 20;

/// Why no copy was made.
#[derive(Debug, Error)]
pub enum BaseError {
    /// The object store failed to store the copy.
    #[error(transparent)]
    ObjectStorage(#[from] StorageError),
    /// The store could not be read.
    #[error(transparent)]
    Disk(#[from] DiskError),
}

/// Uploads a copy of the store, and returns the object's length. `point_in_time` must have been taken no later than the second
/// `unix_s`.
pub fn write(
    storage: &dyn ObjectStorage,
    series: &BackupSeries,
    cluster_id: u64,
    point_in_time: &PointInTime,
    unix_s: i64,
    press: &mut Press,
) -> Result<u64, BaseError> {
    let checkpoint = point_in_time.checkpoint();
    let (index, revision, digest) = (checkpoint.applied_index, checkpoint.revision, checkpoint.digest);
    let mut upload = storage.begin(&Name::Base(BaseName { index, revision, unix_s }).path(&directory(series)))?;
    let (run, first, last) = (series.run, index, index);
    let head = BackupPiece { run, first, last, revision, digest, unix_s, cluster_id, ..BackupPiece::default() };

    let (mut number, mut bytes) = (0, 0);
    let mut put = |kind: Kind, raw: &[u8]| -> Result<(), StorageError> {
        let piece = press.make(BackupPiece { kind: kind as i32, number, ..head.clone() }, raw);
        number += 1;
        bytes += piece.len() as u64;
        upload.write(piece)
    };
    let encoded = Checkpoint { segments: Vec::new(), ..checkpoint.clone() }.encode_to_vec();
    encoded.chunks(PIECE_BYTES).try_for_each(|part| put(Kind::Checkpoint, part))?;
    let mut list = Vec::new();
    for record in point_in_time.records()? {
        let record = record?;
        let Revision { main, sub } = record.revision;
        put_message(
            &mut list,
            &BackupRecord { main, sub, deletion: record.deletion, key_value: record.key_value, author: record.author },
        );
        if list.len() >= PIECE_BYTES {
            put(Kind::Records, &list)?;
            list.clear();
        }
    }
    put(Kind::Records, &list)?;
    put(Kind::End, &[])?;
    upload.finish()?;
    Ok(bytes)
}

/// Takes a copy apart, piece by piece. [`crate::object`] checks that the pieces are complete and in order.
#[derive(Default)]
pub(crate) struct Reading {
    encoded: Vec<u8>,
}

impl Reading {
    /// Takes the next piece. Returns its records.
    pub(crate) fn take(&mut self, head: &BackupPiece, mut body: Bytes) -> Result<Vec<BackupRecord>, PieceError> {
        let mut records = Vec::new();
        match kind_of(head)? {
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
    pub(crate) fn finish(self) -> Result<Checkpoint, PieceError> {
        Checkpoint::decode(&self.encoded[..]).map_err(|_| PieceError::Damaged("a copy has no checkpoint"))
    }
}
