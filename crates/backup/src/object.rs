//! Reads one object, and checks that its series, kind, entries and end match its name.
//!
//! Restores and read-backs share this code, so they find the same damage.

use crate::key::Key;
use crate::names::{Name, run_of};
use crate::piece::{PieceError, Pieces, kind_of, take_message};
use crate::storage::{Listed, ObjectStorage, Part, StorageError};
use bytes::Bytes;
use quorate_proto::quoratepb::backup_piece::Kind;
use quorate_proto::quoratepb::{BackupPiece, LogEntry};

/// Number of bytes of an object that one request reads.
pub(crate) const PART_BYTES: u64 = 8 << 20;

/// The parts in which an object is read.
pub(crate) fn parts(object: &Listed) -> impl Iterator<Item = Part> + '_ {
    let starts = (0..object.bytes).step_by(PART_BYTES as usize);
    starts.map(|start| Part { name: object.name.clone(), range: start..object.bytes.min(start + PART_BYTES) })
}

/// An object that is being read.
pub(crate) struct ObjectReader {
    run: u64,
    name: Name,
    pieces: Pieces,
    /// The head of the last piece.
    previous: Option<BackupPiece>,
    /// Release 0.2.0 could join pieces across a gap. What lies on either side can still be used.
    has_gap: bool,
}

impl ObjectReader {
    /// Creates a reader. Panics unless `path` names a base or a log object.
    pub(crate) fn new(path: &str, key: Option<Key>) -> Self {
        let (directory, name) = Name::read(path).expect("only objects of a backup are read");
        let run = run_of(directory).expect("the name was read");
        Self { run, name, pieces: Pieces::new(key), previous: None, has_gap: false }
    }

    /// Takes the next bytes.
    pub(crate) fn add(&mut self, bytes: &[u8]) {
        self.pieces.add(bytes);
    }

    /// Returns the head and body of the next piece, or `None` if more bytes are needed.
    pub(crate) fn next_piece(&mut self) -> Result<Option<(BackupPiece, Bytes)>, PieceError> {
        let Some((head, body)) = self.pieces.next_piece()? else { return Ok(None) };
        if head.run != self.run {
            return Err(PieceError::Damaged("it lies in the directory of another order"));
        }

        let (kind, previous) = (kind_of(&head)?, self.previous.as_ref());
        let fits = match self.name {
            Name::Base(base) => {
                let number = previous.map_or(0, |previous| previous.number + 1);
                matches!(kind, Kind::Checkpoint | Kind::Records | Kind::End)
                    && (head.first, head.revision, head.number) == (base.index, base.revision, number)
            }
            Name::Log(log) => {
                self.has_gap |= previous.is_some_and(|previous| head.first > previous.last + 1);
                kind == Kind::Log && head.last <= log.last && (previous.is_some() || head.first == log.first)
            }
        };
        if !fits {
            return Err(PieceError::Damaged("it does not hold what its name says"));
        }
        self.previous = Some(head.clone());
        Ok(Some((head, body)))
    }

    /// Checks that the object ends where it must.
    pub(crate) fn finish(&self) -> Result<(), PieceError> {
        let is_last = |head: &BackupPiece| match self.name {
            Name::Base(_) => head.kind == Kind::End as i32,
            Name::Log(log) => head.last == log.last,
        };
        let is_whole = self.pieces.is_at_end() && self.previous.as_ref().is_some_and(is_last);
        if is_whole { Ok(()) } else { Err(PieceError::Damaged("its end is missing")) }
    }
}

/// Returns the pieces of a log object with their entries, up to the first damage.
pub(crate) fn log_pieces(
    storage: &dyn ObjectStorage,
    object: &Listed,
    key: Option<Key>,
) -> Result<Vec<(BackupPiece, Vec<LogEntry>)>, StorageError> {
    let mut reader = ObjectReader::new(&object.name, key);
    for part in storage.read(parts(object).collect()) {
        reader.add(&part?);
    }

    let mut pieces = Vec::new();
    while let Ok(Some((head, mut body))) = reader.next_piece() {
        let entries = std::iter::from_fn(|| (!body.is_empty()).then(|| take_message(&mut body).ok())?);
        pieces.push((head, entries.collect()));
    }
    Ok(pieces)
}

/// Verifies an uploaded object by reading it back, one part at a time.
pub struct ReadBack {
    object: Listed,
    offset: u64,
    reader: ObjectReader,
}

impl ReadBack {
    /// Starts a read-back. Panics unless `object` is a base or a log object.
    pub fn new(object: Listed, key: Option<Key>) -> Self {
        Self { reader: ObjectReader::new(&object.name, key), object, offset: 0 }
    }

    /// The object.
    pub fn object(&self) -> &Listed {
        &self.object
    }

    /// The bytes that are still to be read.
    pub(crate) fn bytes_left(&self) -> u64 {
        self.object.bytes - self.offset
    }

    /// Reads the rest of the object. The inner result says whether it is intact.
    pub fn finish(mut self, storage: &dyn ObjectStorage) -> Result<Result<(), PieceError>, StorageError> {
        loop {
            if let Some(verdict) = self.step(storage, PART_BYTES)? {
                return Ok(verdict);
            }
        }
    }

    /// Reads the next part. Returns the verdict as soon as there is one.
    pub(crate) fn step(
        &mut self,
        storage: &dyn ObjectStorage,
        bytes_max: u64,
    ) -> Result<Option<Result<(), PieceError>>, StorageError> {
        let range = self.offset..self.offset + self.bytes_left().min(bytes_max);
        if !range.is_empty() {
            for bytes in storage.read(vec![Part { name: self.object.name.clone(), range: range.clone() }]) {
                self.reader.add(&bytes?);
            }
        }
        self.offset = range.end;

        loop {
            match self.reader.next_piece() {
                Ok(Some(_)) if self.reader.has_gap => return Ok(Some(Err(PieceError::Damaged("it has a gap")))),
                Ok(Some(_)) => {}
                Ok(None) => return Ok((self.offset == self.object.bytes).then(|| self.reader.finish())),
                Err(error) => return Ok(Some(Err(error))),
            }
        }
    }
}
