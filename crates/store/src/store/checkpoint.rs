//! Checkpoints: the store as it was after one entry, durable, so that a start need not apply the log again.
//!
//! A checkpoint has three parts: it is begun (what it holds is fixed, and in the operating system's hands), written (which
//! takes as long as the disk likes and needs nothing of the store), and ended (what only older ones named may be deleted).
//! Commands may be applied all the while. Invariant: one is under way at a time, and a store is neither replaced nor closed
//! before its end was told.

use crate::error::DiskError;
use crate::storage::disk::Disk;
use crate::storage::persist::replace_checkpoint;
use crate::storage::revlog::Syncing;
use crate::store::Store;
use quorate_proto::quoratepb::{Checkpoint, SegmentRef};
use std::sync::Arc;

/// A checkpoint that was begun. May be written on any thread.
pub struct CheckpointWriting {
    disk: Arc<dyn Disk>,
    folder: String,
    segments: Syncing,
    /// Without its segments.
    checkpoint: Checkpoint,
}

impl CheckpointWriting {
    /// Makes it durable; answers the applied index that it covers.
    pub fn write(self) -> Result<u64, DiskError> {
        let checkpoint = Checkpoint { segments: self.segments.finish()?, ..self.checkpoint };
        replace_checkpoint(&*self.disk, &self.folder, &checkpoint)?;
        Ok(checkpoint.applied_index)
    }
}

impl Store {
    /// Makes the store as it is durable; answers the applied index that it covers.
    pub fn checkpoint(&mut self) -> Result<u64, DiskError> {
        let written = self.begin_checkpoint()?.write();
        let index = self.end_checkpoint(written)?;
        while self.delete_file()? {}
        Ok(index)
    }

    /// Begins a checkpoint of the store as it is.
    ///
    /// # Panics
    ///
    /// When one is under way, or an entry is applied in part.
    pub fn begin_checkpoint(&mut self) -> Result<CheckpointWriting, DiskError> {
        assert!(!self.is_checkpoint_under_way, "a checkpoint begins when the one before it has ended");
        assert!(!self.is_unfinished(), "a checkpoint covers whole entries");
        let segments = self.log.begin_sync()?;
        let checkpoint = self.checkpoint_of(Vec::new());
        self.is_checkpoint_under_way = true;
        self.bytes_since_checkpoint = 0;
        Ok(CheckpointWriting { disk: self.disk.clone(), folder: self.home.folder(), segments, checkpoint })
    }

    /// Takes what came of a checkpoint; the next steps of [`Store::maintain`] delete what it made superfluous. After an error
    /// nothing more is written, since nobody knows what the disk holds.
    pub fn end_checkpoint(&mut self, written: Result<u64, DiskError>) -> Result<u64, DiskError> {
        self.is_checkpoint_under_way = false;
        if written.is_err() {
            self.log.fail();
            self.home.fail();
        }
        let index = written?;
        self.log.release_files();
        self.home.remove_leftovers()?;
        Ok(index)
    }

    /// Deletes a file that no start needs any more; whether there was one.
    pub(crate) fn delete_file(&mut self) -> Result<bool, DiskError> {
        let deleted = self.log.delete_file()?;
        if deleted {
            // It takes its space until nobody has it open.
            let view = self.log.view();
            let before = std::mem::replace(&mut self.core.state.write().view, view);
            drop(before);
        }
        Ok(deleted)
    }

    /// Bytes of files that go with the next checkpoint.
    pub fn retired_bytes(&self) -> u64 {
        self.log.retired_bytes()
    }

    /// The store as it is, its records in `segments`.
    pub(crate) fn checkpoint_of(&self, segments: Vec<SegmentRef>) -> Checkpoint {
        let state = self.core.state.read();
        let mut checkpoint = Checkpoint {
            applied_index: state.applied_index,
            applied_term: state.applied_term,
            conf_state: Some(self.conf_state.clone()),
            revision: state.revision,
            compact_revision: state.compact_revision,
            segments,
            leases: state.leases.records(),
            alarms: state.alarm_members(),
            own_alarms: state.own_alarm_members(),
            digest_round: state.digest_round.record(),
            time_marks: state.times.record(),
            backup: state.backup.record(),
            feature_level: state.feature_level.0,
            cluster_version: state.cluster_version.clone(),
            downgrade_target: state.downgrade_target.clone(),
            digest: state.digest,
            seed: state.seed,
            bump_marker: state.bump_marker,
            live_bytes: self.log.live_bytes(),
            lease_count: state.leases.count(),
            auth: state.auth.record(),
            v2: Some(state.v2.record()),
            received_index: self.received_index_at(state.applied_index),
            ..Checkpoint::default()
        };
        state.members.save(&mut checkpoint);
        checkpoint
    }
}
