//! Reads one object, and checks that its series, kind, entries and end match its name.
//!
//! Restores and read-backs share this code, so they find the same damage.

use crate::chunk::{ChunkDecoder, ChunkError, kind_of, take_message};
use crate::key::Key;
use crate::names::{ObjectName, series_id_of};
use crate::storage::{ObjectInfo, ObjectRange, ObjectStorage, StorageError};
use bytes::Bytes;
use quorate_proto::quoratepb::backup_chunk_header::Kind;
use quorate_proto::quoratepb::{BackupChunkHeader, LogEntry};

/// Number of bytes of an object that one request reads.
pub(crate) const PART_BYTES: u64 = 8 << 20;

/// The parts in which an object is read.
pub(crate) fn parts(object: &ObjectInfo) -> impl Iterator<Item = ObjectRange> + '_ {
    let starts = (0..object.bytes).step_by(PART_BYTES as usize);
    starts.map(|start| ObjectRange { name: object.name.clone(), range: start..object.bytes.min(start + PART_BYTES) })
}

/// An object that is being read.
pub(crate) struct ObjectReader {
    series_id: u64,
    name: ObjectName,
    decoder: ChunkDecoder,
    /// The header of the previous chunk.
    previous: Option<BackupChunkHeader>,
    /// Release 0.2.0 could merge chunks across a gap. The entries on either side can still be used.
    has_gap: bool,
}

impl ObjectReader {
    /// Creates a reader. Panics unless `path` names a base or a log object.
    pub(crate) fn new(path: &str, key: Option<Key>) -> Self {
        let (directory, name) = ObjectName::parse(path).expect("only objects of a backup are read");
        let series_id = series_id_of(directory).expect("the name was read");
        Self { series_id, name, decoder: ChunkDecoder::new(key), previous: None, has_gap: false }
    }

    /// Appends the next bytes of the object.
    pub(crate) fn add(&mut self, bytes: &[u8]) {
        self.decoder.add(bytes);
    }

    /// Returns the header and body of the next chunk, or `None` if more bytes are needed.
    pub(crate) fn next_chunk(&mut self) -> Result<Option<(BackupChunkHeader, Bytes)>, ChunkError> {
        let Some((header, body)) = self.decoder.next_chunk()? else { return Ok(None) };
        if header.series_id != self.series_id {
            return Err(ChunkError::Damaged("it lies in the directory of another order"));
        }

        let (kind, previous) = (kind_of(&header)?, self.previous.as_ref());
        let fits = match self.name {
            ObjectName::Base(base) => {
                let number = previous.map_or(0, |previous| previous.number + 1);
                matches!(kind, Kind::Checkpoint | Kind::Records | Kind::End)
                    && (header.first, header.revision, header.number) == (base.index, base.revision, number)
            }
            ObjectName::Log(log) => {
                self.has_gap |= previous.is_some_and(|previous| header.first > previous.last + 1);
                kind == Kind::Log && header.last <= log.last && (previous.is_some() || header.first == log.first)
            }
        };
        if !fits {
            return Err(ChunkError::Damaged("it does not hold what its name says"));
        }
        self.previous = Some(header.clone());
        Ok(Some((header, body)))
    }

    /// Checks that the object ends where it must.
    pub(crate) fn finish(&self) -> Result<(), ChunkError> {
        let is_last = |header: &BackupChunkHeader| match self.name {
            ObjectName::Base(_) => header.kind == Kind::End as i32,
            ObjectName::Log(log) => header.last == log.last,
        };
        let is_whole = self.decoder.is_at_end() && self.previous.as_ref().is_some_and(is_last);
        if is_whole { Ok(()) } else { Err(ChunkError::Damaged("its end is missing")) }
    }
}

/// Returns the chunks of a log object with their entries, up to the first damage.
pub(crate) fn log_chunks(
    storage: &dyn ObjectStorage,
    object: &ObjectInfo,
    key: Option<Key>,
) -> Result<Vec<(BackupChunkHeader, Vec<LogEntry>)>, StorageError> {
    let mut reader = ObjectReader::new(&object.name, key);
    for part in storage.read(parts(object).collect()) {
        reader.add(&part?);
    }

    let mut chunks = Vec::new();
    while let Ok(Some((header, mut body))) = reader.next_chunk() {
        let entries = std::iter::from_fn(|| (!body.is_empty()).then(|| take_message(&mut body).ok())?);
        chunks.push((header, entries.collect()));
    }
    Ok(chunks)
}

/// Verifies an uploaded object by reading it back, one part at a time.
pub struct ReadBack {
    object: ObjectInfo,
    offset: u64,
    reader: ObjectReader,
}

impl ReadBack {
    /// Starts a read-back. Panics unless `object` is a base or a log object.
    pub fn new(object: ObjectInfo, key: Option<Key>) -> Self {
        Self { reader: ObjectReader::new(&object.name, key), object, offset: 0 }
    }

    /// The object.
    pub fn object(&self) -> &ObjectInfo {
        &self.object
    }

    /// The bytes that are still to be read.
    pub(crate) fn bytes_left(&self) -> u64 {
        self.object.bytes - self.offset
    }

    /// Reads the rest of the object. The inner result says whether it is intact.
    pub fn finish(mut self, storage: &dyn ObjectStorage) -> Result<Result<(), ChunkError>, StorageError> {
        loop {
            if let Some(result) = self.step(storage, PART_BYTES)? {
                return Ok(result);
            }
        }
    }

    /// Reads the next part. Returns whether the object is intact as soon as that is known.
    pub(crate) fn step(
        &mut self,
        storage: &dyn ObjectStorage,
        bytes_max: u64,
    ) -> Result<Option<Result<(), ChunkError>>, StorageError> {
        let range = self.offset..self.offset + self.bytes_left().min(bytes_max);
        if !range.is_empty() {
            for bytes in storage.read(vec![ObjectRange { name: self.object.name.clone(), range: range.clone() }]) {
                self.reader.add(&bytes?);
            }
        }
        self.offset = range.end;

        loop {
            match self.reader.next_chunk() {
                Ok(Some(_)) if self.reader.has_gap => return Ok(Some(Err(ChunkError::Damaged("it has a gap")))),
                Ok(Some(_)) => {}
                Ok(None) => return Ok((self.offset == self.object.bytes).then(|| self.reader.finish())),
                Err(error) => return Ok(Some(Err(error))),
            }
        }
    }
}
