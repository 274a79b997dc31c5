//! Restores a store to a restore point: loads a copy, then replays the log that follows it.
//!
//! [`crate::choice`] selects the objects, and `replay` decides where to stop. Invariant: a restore reaches the planned restore
//! point, or fails.

use crate::base::Reading;
use crate::catalog::{self, Run};
use crate::choice::{Plan, Target};
use crate::key::Key;
use crate::names::Name;
use crate::object::{ObjectReader, log_pieces, parts};
use crate::piece::PieceError;
use crate::replay::{Replay, Stop};
use crate::storage::{Listed, ObjectStorage, StorageError};
use bytes::Bytes;
use quorate_proto::quoratepb::{BackupPiece, BackupRecord, Checkpoint, LogEntry};
use quorate_store::error::DiskError;
use quorate_store::kv::revision::Revision;
use quorate_store::storage::disk::Disk;
use quorate_store::storage::revlog::Record;
use quorate_store::store::builder::StoreBuilder;
use quorate_store::store::{Bootstrap, Store, StoreConfig};
use std::sync::Arc;
use thiserror::Error;

pub use crate::replay::Reached;

/// Changes after which the store is tidied and written down, bytes.
const CHECKPOINT_BYTES: u64 = 256 << 20;
/// Bytes that one step of compaction works on.
const MAINTAIN_BYTES: usize = 8 << 20;
/// Attempts without any progress: while a backup goes on, small objects are joined and removed.
const ATTEMPTS_MAX: u32 = 3;

/// A callback that receives the number of bytes read so far.
pub type Progress<'a> = dyn FnMut(u64) + 'a;

/// Why a backup cannot be read.
#[derive(Debug, Error)]
pub enum ReadError {
    /// A call to the object store failed.
    #[error(transparent)]
    ObjectStorage(#[from] StorageError),
    /// The storage lists an object, but fails to return it.
    #[error("{name}: {error}")]
    Unreadable {
        /// Its whole name.
        name: String,
        /// The storage's answer.
        error: StorageError,
    },
    /// An object is not as it was written, or needs another key.
    #[error("{name}: {reason}")]
    Object {
        /// Its whole name.
        name: String,
        /// What is wrong.
        reason: PieceError,
    },
    /// The records do not make a store, or the disk failed.
    #[error(transparent)]
    Disk(#[from] DiskError),
    /// The restored store differs from the uploader's at this revision.
    #[error("what was restored differs from what the member had that uploaded revision {0}")]
    Differs(i64),
    /// The log ends, or has a gap, before the requested restore point.
    #[error("the backup leads only to revision {0}: what follows is not there, or a part of it is missing")]
    TooShort(i64),
}

/// Reads the objects of a plan, and restores a store from them.
pub struct Source<'a> {
    storage: &'a dyn ObjectStorage,
    key: Option<Key>,
    plan: &'a Plan,
    accepts_differences: bool,
}

impl<'a> Source<'a> {
    /// Creates a reader for `plan`.
    pub fn new(storage: &'a dyn ObjectStorage, key: Option<Key>, plan: &'a Plan) -> Self {
        Self { storage, key, plan, accepts_differences: false }
    }

    /// Sets whether a restore continues when its digest differs from the uploader's. The uploader's store may have been
    /// the corrupt one.
    pub fn accepting_differences(self, accepts_differences: bool) -> Self {
        Self { accepts_differences, ..self }
    }

    /// Returns the copy of the store from which the restore starts.
    pub fn base(&self) -> &Listed {
        self.plan.run.object(Name::Base(self.plan.base))
    }

    /// Returns the object that caused `error`, if a plan without that object might succeed.
    pub fn culprit(&self, error: &ReadError) -> Option<String> {
        match error {
            ReadError::Object { name, reason: PieceError::Damaged(_) } => Some(name.clone()),
            // Where the manifest names the reader's key, another error about keys means damage, too.
            ReadError::Object { name, .. } if self.has_right_key() => Some(name.clone()),
            // If the whole destination is down, no other object will do.
            ReadError::Unreadable { name, .. } => self.list_again().ok().map(|_| name.clone()),
            ReadError::Differs(_) => Some(self.base().name.clone()),
            _ => None,
        }
    }

    fn has_right_key(&self) -> bool {
        self.plan.run.manifest.as_ref().is_some_and(|manifest| crate::key::fits(self.key.as_ref(), manifest.key_id))
    }

    /// Returns the index, term and revision at the end of the plan's stretch. The term is 0 if the stretch has no log,
    /// since a copy's name has no term.
    pub fn end(&self) -> Result<(u64, u64, i64), StorageError> {
        let Plan { run, stretch, .. } = self.plan;
        let mut end = (stretch.last, 0, stretch.revision);
        if let Some(&log) = run.behind(stretch.from.index).last() {
            let pieces = log_pieces(self.storage, run.object(Name::Log(log)), self.key.clone())?;
            if let Some((head, entries)) = pieces.last() {
                end = (end.0, entries.last().map_or(0, |entry| entry.term), end.2.max(head.revision));
            }
        }
        Ok(end)
    }

    /// Returns the log entry with this index, if the series has it.
    pub fn entry(&self, index: u64) -> Result<Option<LogEntry>, StorageError> {
        let run = &self.plan.run;
        let Some(&log) = run.logs.iter().find(|log| (log.first..=log.last).contains(&index)) else { return Ok(None) };
        let pieces = log_pieces(self.storage, run.object(Name::Log(log)), self.key.clone())?;
        Ok(pieces.into_iter().flat_map(|(_, entries)| entries).find(|entry| entry.index == index))
    }

    /// Restores the store into the empty directory `home`.
    pub fn restore(
        &self,
        disk: Arc<dyn Disk>,
        home: &str,
        config: StoreConfig,
        progress: &mut Progress<'_>,
    ) -> Result<(Store, Reached), ReadError> {
        let mut builder = StoreBuilder::begin(disk.clone(), home, config.revlog)?;
        let checkpoint = self.load_into(&mut builder, progress)?;
        builder.finish(checkpoint)?;
        let mut store = Store::open(disk, home, config, Bootstrap::default())?;
        let reached = self.replay(&mut store, progress)?;
        Ok((store, reached))
    }

    /// Appends the copy's records to `builder`, and returns the copy's checkpoint.
    pub fn load_into(&self, builder: &mut StoreBuilder, progress: &mut Progress<'_>) -> Result<Checkpoint, ReadError> {
        let mut reading = Reading::default();
        self.read(&[self.base()], &mut 0, progress, |head, body| {
            for BackupRecord { main, sub, deletion, key_value, author } in reading.take(head, body)? {
                builder.append_record(&Record { revision: Revision { main, sub }, deletion, key_value, author })?;
            }
            Ok(())
        })?;
        reading.finish().map_err(|reason| ReadError::Object { name: self.base().name.clone(), reason })
    }

    /// Applies the log that follows the copy, up to the requested restore point. `progress` receives the bytes of log read so
    /// far.
    pub fn replay(&self, store: &mut Store, progress: &mut Progress<'_>) -> Result<Reached, ReadError> {
        let mut replay = Replay::new(self.plan, self.accepts_differences);
        let (mut run, mut done, mut attempts) = (self.plan.run.clone(), 0, 0);
        let is_reached = loop {
            let before = replay.position(store);
            match self.replay_listed(&run, store, &mut replay, &mut done, progress) {
                Err(error @ ReadError::Unreadable { .. }) => {
                    attempts = if replay.position(store) == before { attempts + 1 } else { 0 };
                    if attempts >= ATTEMPTS_MAX {
                        return Err(error);
                    }
                    run = self.list_again()?;
                }
                outcome => break outcome?,
            }
        };

        let revision = store.reader().revision();
        let is_short = matches!(self.plan.target, Target::Revision(wanted) if revision < wanted);
        if is_short || !is_reached && replay.position(store) < self.plan.stretch.last {
            return Err(ReadError::TooShort(revision));
        }
        tidy(store)?;
        Ok(replay.finish(store))
    }

    /// The series as it is now, without the objects that the plan leaves out.
    fn list_again(&self) -> Result<Run, StorageError> {
        let planned = &self.plan.run;
        let usable: std::collections::BTreeSet<String> =
            planned.names().map(|name| name.path(&planned.directory)).collect();
        let listed = catalog::list(self.storage, &planned.directory)?;
        Ok(listed.only(|path| usable.contains(path) || !planned.objects.contains_key(path)))
    }

    /// Returns whether it stopped at the requested restore point, and not for want of entries.
    fn replay_listed(
        &self,
        run: &Run,
        store: &mut Store,
        replay: &mut Replay,
        done: &mut u64,
        progress: &mut Progress<'_>,
    ) -> Result<bool, ReadError> {
        let logs = run.behind(replay.position(store));
        replay.look_ahead(&logs, &run.logs);

        let objects: Vec<&Listed> = logs.into_iter().map(|log| run.object(Name::Log(log))).collect();
        self.read(&objects, done, progress, |head, body| {
            replay.take(head, body, store)?;
            if store.bytes_since_checkpoint() > CHECKPOINT_BYTES {
                tidy(store)?;
            }
            Ok(())
        })
    }

    /// Gives the pieces of objects to `take`. Returns whether that has reached its restore point.
    fn read(
        &self,
        objects: &[&Listed],
        done: &mut u64,
        progress: &mut Progress<'_>,
        mut take: impl FnMut(&BackupPiece, Bytes) -> Result<(), Stop>,
    ) -> Result<bool, ReadError> {
        let mut fetched = self.storage.read(objects.iter().flat_map(|object| parts(object)).collect());
        for object in objects {
            let damaged = |reason| ReadError::Object { name: object.name.clone(), reason };
            let mut reader = ObjectReader::new(&object.name, self.key.clone());
            for part in fetched.by_ref().take(parts(object).count()) {
                let part = part.map_err(|error| ReadError::Unreadable { name: object.name.clone(), error })?;
                reader.add(&part);
                while let Some((head, body)) = reader.next_piece().map_err(damaged)? {
                    match take(&head, body) {
                        Ok(()) => {}
                        Err(Stop::Reached) => return Ok(true),
                        Err(Stop::Piece(reason)) => return Err(damaged(reason)),
                        Err(Stop::Disk(error)) => return Err(error.into()),
                        Err(Stop::Differs(revision)) => return Err(ReadError::Differs(revision)),
                    }
                }
                *done += part.len() as u64;
                progress(*done);
            }
            reader.finish().map_err(damaged)?;
        }
        Ok(false)
    }
}

/// Gives back what compactions in the log freed, and makes the rest durable.
fn tidy(store: &mut Store) -> Result<(), DiskError> {
    while store.maintain(MAINTAIN_BYTES)? {}
    store.give_back(usize::MAX);
    store.checkpoint().map(drop)
}
