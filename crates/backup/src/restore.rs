//! Restores a store to a restore point: loads a base, then replays the log that follows it.
//!
//! [`crate::restore_plan`] selects the objects, and `replay` decides where to stop. Invariant: a restore reaches the planned
//! restore point, or fails.

use crate::base::BaseDecoder;
use crate::catalog::{self, StoredSeries};
use crate::chunk::ChunkError;
use crate::key::Key;
use crate::names::ObjectName;
use crate::object::{ObjectReader, log_chunks, parts};
use crate::replay::{Replay, ReplayStop};
use crate::restore_plan::RestorePlan;
use crate::storage::{ObjectInfo, ObjectStorage, StorageError};
use crate::target::Target;
use bytes::Bytes;
use quorate_proto::quoratepb::{BackupChunkHeader, BackupRecord, Checkpoint, LogEntry};
use quorate_store::error::DiskError;
use quorate_store::kv::revision::Revision;
use quorate_store::storage::disk::Disk;
use quorate_store::storage::revlog::Record;
use quorate_store::store::builder::StoreBuilder;
use quorate_store::store::{Bootstrap, Store, StoreConfig};
use std::sync::Arc;
use thiserror::Error;

pub use crate::replay::ReachedPoint;

/// The store is compacted and checkpointed after this many bytes of changes.
const CHECKPOINT_BYTES: u64 = 256 << 20;
/// Bytes that one step of compaction works on.
const MAINTAIN_BYTES: usize = 8 << 20;
/// The maximum number of attempts without progress. A read can fail because a running backup merges and removes small objects.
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
        reason: ChunkError,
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
pub struct BackupReader<'a> {
    storage: &'a dyn ObjectStorage,
    key: Option<Key>,
    plan: &'a RestorePlan,
    accepts_differences: bool,
    before_compaction: &'a dyn Fn(&Store),
}

impl<'a> BackupReader<'a> {
    /// Creates a reader for `plan`.
    pub fn new(storage: &'a dyn ObjectStorage, key: Option<Key>, plan: &'a RestorePlan) -> Self {
        Self { storage, key, plan, accepts_differences: false, before_compaction: &|_| {} }
    }

    /// Sets whether a restore continues when its digest differs from the uploader's. The uploader's store may have been
    /// the corrupt one.
    pub fn accepting_differences(self, accepts_differences: bool) -> Self {
        Self { accepts_differences, ..self }
    }

    /// Shows the store to `before_compaction` at the base, each time before old versions are removed, and at the restore point.
    pub fn observed_by(self, before_compaction: &'a dyn Fn(&Store)) -> Self {
        Self { before_compaction, ..self }
    }

    /// Returns the base from which the restore starts.
    pub fn base(&self) -> &ObjectInfo {
        self.plan.series.object(ObjectName::Base(self.plan.base))
    }

    /// Returns the object that caused `error`, if a plan without that object might succeed.
    pub fn faulty_object(&self, error: &ReadError) -> Option<String> {
        match error {
            ReadError::Object { name, reason: ChunkError::Damaged(_) } => Some(name.clone()),
            // Where the manifest names the reader's key, another error about keys means damage, too.
            ReadError::Object { name, .. } if self.has_right_key() => Some(name.clone()),
            // If the whole destination is down, no other object will do.
            ReadError::Unreadable { name, .. } => self.list_again().ok().map(|_| name.clone()),
            ReadError::Differs(_) => Some(self.base().name.clone()),
            _ => None,
        }
    }

    fn has_right_key(&self) -> bool {
        self.plan
            .series
            .manifest
            .as_ref()
            .is_some_and(|manifest| crate::key::has_id(self.key.as_ref(), manifest.key_id))
    }

    /// Returns the index, term and revision at the end of the plan's range. The term is 0 if the range has no log, since a
    /// base's name has no term.
    pub fn end(&self) -> Result<(u64, u64, i64), StorageError> {
        let RestorePlan { series, range, .. } = self.plan;
        let mut end = (range.last, 0, range.revision);
        if let Some(&log) = series.logs_after(range.from.index).last() {
            let chunks = log_chunks(self.storage, series.object(ObjectName::Log(log)), self.key.clone())?;
            if let Some((header, entries)) = chunks.last() {
                end = (end.0, entries.last().map_or(0, |entry| entry.term), end.2.max(header.revision));
            }
        }
        Ok(end)
    }

    /// Returns the log entry with this index, if the series has it.
    pub fn entry(&self, index: u64) -> Result<Option<LogEntry>, StorageError> {
        let series = &self.plan.series;
        let Some(&log) = series.logs.iter().find(|log| (log.first..=log.last).contains(&index)) else {
            return Ok(None);
        };
        let chunks = log_chunks(self.storage, series.object(ObjectName::Log(log)), self.key.clone())?;
        Ok(chunks.into_iter().flat_map(|(_, entries)| entries).find(|entry| entry.index == index))
    }

    /// Restores the store into `directory`, which must be empty.
    pub fn restore(
        &self,
        disk: Arc<dyn Disk>,
        directory: &str,
        config: StoreConfig,
        progress: &mut Progress<'_>,
    ) -> Result<(Store, ReachedPoint), ReadError> {
        let mut builder = StoreBuilder::begin(disk.clone(), directory, config.revlog)?;
        let checkpoint = self.load_into(&mut builder, progress)?;
        builder.finish(checkpoint)?;
        let mut store = Store::open(disk, directory, config, Bootstrap::default())?;
        (self.before_compaction)(&store);
        let reached = self.replay(&mut store, progress)?;
        Ok((store, reached))
    }

    /// Appends the base's records to `builder`, and returns the base's checkpoint.
    pub fn load_into(&self, builder: &mut StoreBuilder, progress: &mut Progress<'_>) -> Result<Checkpoint, ReadError> {
        let mut decoder = BaseDecoder::default();
        self.read(&[self.base()], &mut 0, progress, |header, body| {
            for BackupRecord { main, sub, deletion, key_value, author } in decoder.decode(header, body)? {
                builder.append_record(&Record { revision: Revision { main, sub }, deletion, key_value, author })?;
            }
            Ok(())
        })?;
        decoder.finish().map_err(|reason| ReadError::Object { name: self.base().name.clone(), reason })
    }

    /// Applies the log that follows the base, up to the requested restore point. `progress` receives the bytes of log read so
    /// far.
    pub fn replay(&self, store: &mut Store, progress: &mut Progress<'_>) -> Result<ReachedPoint, ReadError> {
        let mut replay = Replay::new(self.plan, self.accepts_differences);
        let (mut series, mut bytes_read, mut attempts) = (self.plan.series.clone(), 0, 0);
        let is_reached = loop {
            let before = replay.position(store);
            match self.replay_listed(&series, store, &mut replay, &mut bytes_read, progress) {
                Err(error @ ReadError::Unreadable { .. }) => {
                    attempts = if replay.position(store) == before { attempts + 1 } else { 0 };
                    if attempts >= ATTEMPTS_MAX {
                        return Err(error);
                    }
                    series = self.list_again()?;
                }
                outcome => break outcome?,
            }
        };

        let revision = store.reader().revision();
        let is_short = matches!(self.plan.target, Target::Revision(wanted) if revision < wanted);
        if is_short || !is_reached && replay.position(store) < self.plan.range.last {
            return Err(ReadError::TooShort(revision));
        }
        self.compact_and_checkpoint(store)?;
        Ok(replay.finish(store))
    }

    /// The series as it is now, without the objects that the plan leaves out.
    fn list_again(&self) -> Result<StoredSeries, StorageError> {
        let planned = &self.plan.series;
        let usable: std::collections::BTreeSet<String> =
            planned.names().map(|name| name.path(&planned.directory)).collect();
        let listed = catalog::list_series(self.storage, &planned.directory)?;
        Ok(listed.filtered(|path| usable.contains(path) || !planned.objects.contains_key(path)))
    }

    /// Replays the listed log. Returns true if it stopped at the requested restore point, and false if it ran out of entries.
    fn replay_listed(
        &self,
        series: &StoredSeries,
        store: &mut Store,
        replay: &mut Replay,
        bytes_read: &mut u64,
        progress: &mut Progress<'_>,
    ) -> Result<bool, ReadError> {
        let logs = series.logs_after(replay.position(store));
        replay.look_ahead(&logs, &series.logs);

        let objects: Vec<&ObjectInfo> = logs.into_iter().map(|log| series.object(ObjectName::Log(log))).collect();
        self.read(&objects, bytes_read, progress, |header, body| {
            replay.apply_chunk(header, body, store)?;
            if store.bytes_since_checkpoint() > CHECKPOINT_BYTES && store.is_checkpoint_worthwhile() {
                self.compact_and_checkpoint(store)?;
            }
            Ok(())
        })
    }

    /// Passes the chunks of `objects` to `consume`. Returns whether that has reached the restore point.
    fn read(
        &self,
        objects: &[&ObjectInfo],
        bytes_read: &mut u64,
        progress: &mut Progress<'_>,
        mut consume: impl FnMut(&BackupChunkHeader, Bytes) -> Result<(), ReplayStop>,
    ) -> Result<bool, ReadError> {
        let mut fetched = self.storage.read(objects.iter().flat_map(|object| parts(object)).collect());
        for object in objects {
            let damaged = |reason| ReadError::Object { name: object.name.clone(), reason };
            let mut reader = ObjectReader::new(&object.name, self.key.clone());
            for part in fetched.by_ref().take(parts(object).count()) {
                let part = part.map_err(|error| ReadError::Unreadable { name: object.name.clone(), error })?;
                reader.add(&part);
                while let Some((header, body)) = reader.next_chunk().map_err(damaged)? {
                    match consume(&header, body) {
                        Ok(()) => {}
                        Err(ReplayStop::Reached) => return Ok(true),
                        Err(ReplayStop::Chunk(reason)) => return Err(damaged(reason)),
                        Err(ReplayStop::Disk(error)) => return Err(error.into()),
                        Err(ReplayStop::Differs(revision)) => return Err(ReadError::Differs(revision)),
                    }
                }
                *bytes_read += part.len() as u64;
                progress(*bytes_read);
            }
            reader.finish().map_err(damaged)?;
        }
        Ok(false)
    }

    /// Frees the space of compacted revisions, and makes the store durable.
    fn compact_and_checkpoint(&self, store: &mut Store) -> Result<(), DiskError> {
        (self.before_compaction)(store);
        while store.maintain(MAINTAIN_BYTES)? {}
        store.free_garbage(usize::MAX);
        store.checkpoint().map(drop)
    }
}
