//! A copy of the whole store in one object: what its checkpoint says, and all its records.
//!
//! Owns both ways. Invariants: a copy is made while the store goes on, of one moment; one that was cut off is noticed.

use crate::depot::{DepotError, Upload};
use crate::piece::{PieceError, Press, kind_of, put_message, take_message};
use bytes::Bytes;
use prost::Message;
use quorate_proto::quoratepb::backup_piece::Kind;
use quorate_proto::quoratepb::{BackupPiece, BackupRecord, Checkpoint};
use quorate_store::error::DiskError;
use quorate_store::export::Moment;
use quorate_store::revision::Revision;
use quorate_store::seed::StoreSeed;
use thiserror::Error;

/// About so many bytes go into a piece before it is compressed.
const PIECE_BYTES: usize = 4 << 20;

/// Why no copy was made.
#[derive(Debug, Error)]
pub enum BaseError {
    /// The place did not take it.
    #[error(transparent)]
    Depot(#[from] DepotError),
    /// The store could not be read.
    #[error(transparent)]
    Disk(#[from] DiskError),
}

/// Uploads a moment of the store, for the order `run`; answers the object's length.
pub fn write(
    moment: &Moment,
    run: u64,
    unix_s: i64,
    press: &mut Press,
    mut upload: Box<dyn Upload + '_>,
) -> Result<u64, BaseError> {
    let checkpoint = moment.checkpoint();
    let index = checkpoint.applied_index;
    let (revision, digest) = (checkpoint.revision, checkpoint.digest);
    let head = BackupPiece { run, first: index, last: index, revision, digest, unix_s, ..BackupPiece::default() };
    let (mut number, mut bytes) = (0, 0);
    let mut put = |kind: Kind, raw: &[u8]| -> Result<(), DepotError> {
        let piece = press.make(BackupPiece { kind: kind as i32, number, ..head.clone() }, raw);
        number += 1;
        bytes += piece.len() as u64;
        upload.write(piece)
    };
    let encoded = Checkpoint { segments: Vec::new(), ..checkpoint.clone() }.encode_to_vec();
    encoded.chunks(PIECE_BYTES).try_for_each(|part| put(Kind::Checkpoint, part))?;
    let mut list = Vec::new();
    for record in moment.records()? {
        let record = record?;
        let Revision { main, sub } = record.revision;
        put_message(&mut list, &BackupRecord { main, sub, deletion: record.deletion, key_value: record.key_value });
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

/// Takes a copy apart, piece by piece.
#[derive(Default)]
pub(crate) struct Reading {
    /// Of the piece that is next.
    number: u64,
    index: u64,
    encoded: Vec<u8>,
    is_whole: bool,
}

impl Reading {
    /// Takes the next piece; its records go into `seed`.
    pub(crate) fn take(&mut self, head: &BackupPiece, mut body: Bytes, seed: &mut StoreSeed) -> Result<(), ReadError> {
        let index = if self.number == 0 { head.first } else { self.index };
        if head.number != self.number || head.first != index || self.is_whole {
            return Err(PieceError::Damaged("pieces of a copy are missing, or in another order").into());
        }
        (self.number, self.index) = (self.number + 1, index);
        match kind_of(head)? {
            Kind::Checkpoint => self.encoded.extend_from_slice(&body),
            Kind::Records => {
                while !body.is_empty() {
                    let BackupRecord { main, sub, deletion, key_value } = take_message(&mut body)?;
                    seed.append(Revision { main, sub }, deletion, &key_value)?;
                }
            }
            Kind::End => self.is_whole = true,
            Kind::Log => return Err(PieceError::Damaged("a copy of the store holds a piece of the log").into()),
        }
        Ok(())
    }

    /// The checkpoint of the copied store. Complete behind the last piece only.
    pub(crate) fn finish(self) -> Result<Checkpoint, ReadError> {
        if !self.is_whole {
            return Err(PieceError::Damaged("the end of a copy is missing").into());
        }
        let checkpoint = Checkpoint::decode(&self.encoded[..]);
        checkpoint.map_err(|_| PieceError::Damaged("a copy has no checkpoint").into())
    }
}

/// Why a backup cannot be read.
#[derive(Debug, Error)]
pub enum ReadError {
    /// The place does not give it.
    #[error(transparent)]
    Depot(#[from] DepotError),
    /// A piece is not as it was written.
    #[error(transparent)]
    Piece(#[from] PieceError),
    /// The records do not make a store, or the disk failed.
    #[error(transparent)]
    Disk(#[from] DiskError),
    /// The log did not make the store again that the members had.
    #[error("what was restored differs from what the member had that uploaded revision {0}")]
    Differs(i64),
    /// The log ends, or has a gap, before the wanted revision.
    #[error("the backup leads only to revision {0}: what follows is not there, or a part of it is missing")]
    TooShort(i64),
}
