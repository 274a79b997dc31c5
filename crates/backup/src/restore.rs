//! From objects back to a store, as it was at one moment: the copy, then the log behind it.
//!
//! [`crate::choice`] says which objects, and `replay` where to stop. Invariant: a restore reaches the planned moment, or fails.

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
use quorate_proto::quoratepb::{BackupPiece, BackupRecord, Checkpoint};
use quorate_store::error::DiskError;
use quorate_store::kv::revision::Revision;
use quorate_store::storage::disk::Disk;
use quorate_store::storage::revlog::Record;
use quorate_store::store::seed::StoreSeed;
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

/// Is told how many bytes of objects are read so far.
pub type Progress<'a> = dyn FnMut(u64) + 'a;

/// Why a backup cannot be read.
#[derive(Debug, Error)]
pub enum ReadError {
    /// The place does not give it.
    #[error(transparent)]
    ObjectStorage(#[from] StorageError),
    /// The place does not give an object that it lists.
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
    /// The log did not make the store again that the members had.
    #[error("what was restored differs from what the member had that uploaded revision {0}")]
    Differs(i64),
    /// The log ends, or has a gap, before the wanted moment.
    #[error("the backup leads only to revision {0}: what follows is not there, or a part of it is missing")]
    TooShort(i64),
}

/// A backup that is read.
pub struct Source<'a> {
    storage: &'a dyn ObjectStorage,
    key: Option<Key>,
    plan: &'a Plan,
    accepts_differences: bool,
}

impl<'a> Source<'a> {
    /// What a plan names.
    pub fn new(storage: &'a dyn ObjectStorage, key: Option<Key>, plan: &'a Plan) -> Self {
        Self { storage, key, plan, accepts_differences: false }
    }

    /// Goes on where the restored store is another one than the uploader had. That member may have been the wrong one.
    pub fn accepting_differences(self, accepts_differences: bool) -> Self {
        Self { accepts_differences, ..self }
    }

    /// The copy that it begins with.
    pub fn base(&self) -> &Listed {
        self.plan.run.object(Name::Base(self.plan.base))
    }

    /// The object without which another plan might succeed.
    pub fn culprit(&self, error: &ReadError) -> Option<String> {
        match error {
            ReadError::Object { name, reason: PieceError::Damaged(_) } => Some(name.clone()),
            // Where the manifest names the reader's key, another error about keys means damage, too.
            ReadError::Object { name, .. } if self.has_right_key() => Some(name.clone()),
            // If the whole place is down, no other object will do.
            ReadError::Unreadable { name, .. } => self.list_again().ok().map(|_| name.clone()),
            ReadError::Differs(_) => Some(self.base().name.clone()),
            _ => None,
        }
    }

    fn has_right_key(&self) -> bool {
        self.plan.run.manifest.as_ref().is_some_and(|manifest| crate::key::fits(self.key.as_ref(), manifest.key_id))
    }

    /// The index and the term of the last entry that it leads to, and the revision there. A copy's name has no term, which is then 0.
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

    /// Makes a store of it, in the empty folder `home`.
    pub fn restore(
        &self,
        disk: Arc<dyn Disk>,
        home: &str,
        config: StoreConfig,
        progress: &mut Progress<'_>,
    ) -> Result<(Store, Reached), ReadError> {
        let mut seed = StoreSeed::begin(disk.clone(), home, config.revlog)?;
        let checkpoint = self.seed(&mut seed, progress)?;
        seed.finish(checkpoint)?;
        let mut store = Store::open(disk, home, config, Bootstrap::default())?;
        let reached = self.replay(&mut store, progress)?;
        Ok((store, reached))
    }

    /// Puts the copy's records into `seed`; answers what else the store had.
    pub fn seed(&self, seed: &mut StoreSeed, progress: &mut Progress<'_>) -> Result<Checkpoint, ReadError> {
        let mut reading = Reading::default();
        self.read(&[self.base()], &mut 0, progress, |head, body| {
            for BackupRecord { main, sub, deletion, key_value, author } in reading.take(head, body)? {
                seed.append_record(&Record { revision: Revision { main, sub }, deletion, key_value, author })?;
            }
            Ok(())
        })?;
        reading.finish().map_err(|reason| ReadError::Object { name: self.base().name.clone(), reason })
    }

    /// Applies the log behind the copy, up to the wanted moment. `progress` is told the bytes since the copy.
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

    /// The order as it is now, without the objects that the plan leaves out.
    fn list_again(&self) -> Result<Run, StorageError> {
        let planned = &self.plan.run;
        let usable: std::collections::BTreeSet<String> =
            planned.names().map(|name| name.path(&planned.folder)).collect();
        let listed = catalog::list(self.storage, &planned.folder)?;
        Ok(listed.only(|path| usable.contains(path) || !planned.objects.contains_key(path)))
    }

    /// Returns whether it stopped at the wanted moment, and not for want of entries.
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

    /// Gives the pieces of objects to `take`. Returns whether that has reached its moment.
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
