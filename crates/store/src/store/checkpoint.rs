//! A checkpoint is the durable state of the store after one log entry. A restart need not replay the log up to it.
//!
//! A checkpoint has three phases. *Begin* fixes its contents and hands the records to the operating system. *Write*
//! waits for the disk and needs no access to the store. *End* releases the files that only older checkpoints named.
//! Commands may be applied in between.
//!
//! Only one checkpoint runs at a time, and the store must not be replaced or closed until that checkpoint has ended.

use crate::error::DiskError;
use crate::storage::disk::Disk;
use crate::storage::index_file::{self, IndexWriter};
use crate::storage::persist::replace_checkpoint;
use crate::storage::revlog::Syncing;
use crate::store::Store;
use prost::Message;
use quorate_proto::quoratepb::{Checkpoint, SegmentRef, Timeline};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

/// A checkpoint of up to this size is cheap enough to be written after any number of changes.
const SMALL_CHECKPOINT_BYTES: u64 = 4 << 20;

/// A checkpoint that has begun. Any thread may write it.
pub struct CheckpointWriting {
    disk: Arc<dyn Disk>,
    directory: String,
    segments: Syncing,
    /// The checkpoint without its list of segments, which `write` fills in.
    checkpoint: Checkpoint,
    /// A finished index file that waits for this checkpoint.
    index: Option<IndexWriter>,
}

impl CheckpointWriting {
    /// Makes the checkpoint durable. Returns the applied index that it covers.
    pub fn write(self) -> Result<u64, DiskError> {
        let checkpoint = Checkpoint { segments: self.segments.finish()?, ..self.checkpoint };
        replace_checkpoint(&*self.disk, &self.directory, &checkpoint)?;
        if let Some(index) = self.index {
            index.publish();
        }
        Ok(checkpoint.applied_index)
    }
}

impl Store {
    /// Runs all phases of a checkpoint of the current state. Returns the applied index that it covers.
    pub fn checkpoint(&mut self) -> Result<u64, DiskError> {
        let written = self.begin_checkpoint()?.write();
        let index = self.end_checkpoint(written)?;
        while self.delete_file()? {}
        Ok(index)
    }

    /// Begins a checkpoint of the current state.
    ///
    /// # Panics
    ///
    /// Panics if another checkpoint is in progress, or if an entry is only partly applied.
    pub fn begin_checkpoint(&mut self) -> Result<CheckpointWriting, DiskError> {
        assert!(!self.is_checkpoint_under_way, "a checkpoint begins when the one before it has ended");
        assert!(!self.is_unfinished(), "a checkpoint covers whole entries");

        let segments = self.log.begin_sync()?;
        let checkpoint = self.checkpoint_of(Vec::new());
        self.is_checkpoint_under_way = true;
        (self.bytes_since_checkpoint, self.checkpoint_bytes) = (0, checkpoint.encoded_len() as u64);
        let index = self.saving.written.take();
        Ok(CheckpointWriting {
            disk: self.disk.clone(),
            directory: self.store_dir.directory(),
            segments,
            checkpoint,
            index,
        })
    }

    /// Ends a checkpoint, given the result of writing it. The next steps of [`Store::maintain`] delete the obsolete
    /// files. After an error the store writes nothing more, because the state of the disk is unknown.
    pub fn end_checkpoint(&mut self, written: Result<u64, DiskError>) -> Result<u64, DiskError> {
        self.is_checkpoint_under_way = false;
        if written.is_err() {
            self.log.fail();
            self.store_dir.fail();
        }

        let index = written?;
        self.log.release_files();
        self.store_dir.remove_leftovers()?;
        self.index_file_bytes = index_file::file_bytes(&*self.disk, &self.store_dir.directory());
        Ok(index)
    }

    /// Returns the bytes of the entries applied since the latest checkpoint began. A restart would have to apply these
    /// entries again.
    pub fn bytes_since_checkpoint(&self) -> u64 {
        self.bytes_since_checkpoint
    }

    /// Returns whether enough has changed to pay for another checkpoint.
    ///
    /// A checkpoint holds all v2 keys, leases, users and roles. If it waits until the changes are about as large as the last one,
    /// the bytes written stay proportional to the changes, and a restart applies no more bytes than it loads. The files that
    /// a checkpoint frees pay for it as well, so they never take more space than it does.
    pub fn is_checkpoint_worthwhile(&self) -> bool {
        let paid_bytes = self.bytes_since_checkpoint.max(self.log.retired_bytes()) + SMALL_CHECKPOINT_BYTES;
        if paid_bytes >= self.checkpoint_bytes {
            return true;
        }

        // After deletions the next checkpoint is smaller than the last one, and frees its space.
        let state = self.core.state.read();
        paid_bytes >= state.bytes_beside_log() + state.v2.history_bytes() + self.core.counters.auth_bytes.load(Relaxed)
    }

    /// Closes the store with a final checkpoint, so that the next start has no entries to apply again. The checkpoint
    /// is skipped if an entry is only partly applied.
    pub fn close(mut self) -> Result<(), DiskError> {
        self.log.flush()?;

        // Write the checkpoint before the key index file. Saving a large index is slow, and the process may be killed
        // in the meantime. The index file only speeds up the next start, so losing it is harmless.
        if !self.is_unfinished() {
            self.checkpoint()?;
            self.save_index();
        }
        Ok(())
    }

    /// Deletes one file that a restart does not need. Returns whether there was such a file.
    pub(crate) fn delete_file(&mut self) -> Result<bool, DiskError> {
        let deleted = self.log.delete_file()?;
        if deleted {
            // Replace the view, because a deleted file occupies disk space as long as it is open.
            let view = self.log.view();
            let before = std::mem::replace(&mut self.core.state.write().view, view);
            drop(before);
            self.count_sizes();
        }
        Ok(deleted)
    }

    /// Returns the size of the files that the next checkpoint makes obsolete.
    pub fn retired_bytes(&self) -> u64 {
        self.log.retired_bytes()
    }

    /// Builds a checkpoint of the current state, whose records are in `segments`.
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
            automatic_alarms: state.automatic_alarm_members(),
            digest_round: state.digest_round.record(),
            time_marks: state.times.record(),
            backup: state.backup.record(),
            limits: state.limits.record(),
            limit_bases: state.limits.record_bases(),
            feature_level: state.feature_level.0,
            cluster_version: state.cluster_version.clone(),
            downgrade_target: state.downgrade_target.clone(),
            digest: state.digest,
            fingerprint: state.fingerprint,
            timeline: Some(state.timeline).filter(|timeline| *timeline != Timeline::default()),
            succession: state.succession.clone(),
            admissions: state.admissions.record(),
            bump_marker: state.bump_marker,
            live_bytes: self.log.live_bytes(),
            lease_count: state.leases.count(),
            auth: state.auth.record(),
            v2: Some(state.v2.record(state.feature_level)),
            received_index: self.received_index_at(state.applied_index),
            ..Checkpoint::default()
        };
        state.members.save(&mut checkpoint);
        checkpoint
    }
}
