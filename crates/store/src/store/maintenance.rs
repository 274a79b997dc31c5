//! Orders the store's background work, and counts the space that the store takes. The caller sets the pace.

use super::Store;
use crate::error::DiskError;
use crate::meta::feature_level::FeatureLevel;
use crate::meta::quota::QUOTA_ALARM;
use crate::storage::revlog::{Compressed, Compression, LowDiskSpace};
use std::ops::Range;
use std::sync::atomic::Ordering::{Relaxed, Release};

/// The most bytes of replaced files that wait for the end of their sweep.
const RETIRED_BYTES_MAX: u64 = 64 << 20;

impl Store {
    /// Does one bounded step of background work: deletes an obsolete file, advances compaction, or saves a part of the
    /// key index. Returns whether there is more to do.
    pub fn maintain(&mut self, bytes_max: usize) -> Result<bool, DiskError> {
        let compresses = self.may_compress();

        // Each of these tasks runs only if the tasks before it have nothing to do. So compaction pauses while the key
        // index is being saved. It must pause, because it would remove or move records that the saved index refers to.
        let more = self.delete_file()?
            || self.continue_saving(bytes_max)
            || self.compaction.step(&self.core, &mut self.log, bytes_max, compresses)?
            || self.begin_saving_if_due();
        self.count_sizes();

        // A task that sees the end of a sweep must see its free space too, or it would compact again.
        if let Some(revision) = self.compaction.pruned.take() {
            self.core.pruned_revision.store(revision, Release);
        }
        Ok(more)
    }

    /// Returns `Some` if [`Self::maintain`] has postponed the rewriting of segment files because the disk is too full.
    /// The value says whether the lack of space is temporary.
    pub fn low_disk_space(&self) -> Option<LowDiskSpace> {
        self.compaction.low_disk_space
    }

    /// Returns a task that compresses the next sealed segment (one that is no longer appended to). Returns `None` if no
    /// segment is ready, or if another such task is running. The caller may run the task on any thread, and must pass
    /// its result to [`Self::end_compression`].
    ///
    /// A segment waits while a compaction has yet to sweep it, and while it ends in `doomed`: the revisions that the
    /// caller expects the next compactions to remove.
    pub fn begin_compression(&mut self, doomed: Option<Range<i64>>) -> Option<Compression> {
        let unswept = self.core.pruned_revision.load(Relaxed) + 1..self.core.state.read().compact_revision + 1;
        let spared =
            doomed.map_or(unswept.clone(), |doomed| doomed.start.min(unswept.start)..doomed.end.max(unswept.end));

        let task = if self.may_compress() { self.log.begin_compression(spared) } else { None };
        self.count_sizes();
        task
    }

    /// Replaces a segment's file with its compressed copy. After an error, the store keeps using the uncompressed file,
    /// so the caller only needs to log the error.
    pub fn end_compression(&mut self, compressed: Compressed) -> Result<(), DiskError> {
        let outcome = self.log.end_compression(compressed);
        self.count_sizes();
        outcome
    }

    fn may_compress(&self) -> bool {
        FeatureLevel(self.core.feature_level.load(Relaxed)) >= FeatureLevel::V0_3
    }

    /// Returns whether any background work must wait for the next checkpoint. Such work is deleting obsolete files,
    /// putting a newly saved key index file into use, or compressing new segments. It does not count while the checkpoint
    /// would cost more than the changes have paid for, unless the files must go.
    pub fn awaits_checkpoint(&self) -> bool {
        let has_other_work = self.saving.written.is_some() || (self.may_compress() && self.log.has_unsynced_segments());
        self.should_release_above(0) || (has_other_work && self.is_checkpoint_worthwhile())
    }

    /// Returns whether more than `bytes` of replaced files wait for a checkpoint, and justify one.
    fn should_release_above(&self, bytes: u64) -> bool {
        let is_urgent = || self.log.is_release_urgent(self.checkpoint_bytes) && self.has_space_for_checkpoint();
        self.log.retired_bytes() > bytes && (self.is_checkpoint_worthwhile() || is_urgent())
    }

    /// A checkpoint that finds the disk full stops the member, so one that could wait must fit.
    fn has_space_for_checkpoint(&self) -> bool {
        self.log.has_space_for_checkpoint(self.checkpoint_bytes + self.bytes_since_checkpoint)
    }

    /// Returns whether a new checkpoint fits, and may erase v2 values that the last one still holds.
    pub fn may_erase_v2_values(&self) -> bool {
        let has_v2 = self.core.state.read().v2.history_bytes() > 0;
        has_v2 && self.bytes_since_checkpoint > 0 && self.has_space_for_checkpoint()
    }

    /// Returns the bytes of memory that compacted versions still occupy. [`Self::free_garbage`] or the next sweep frees it.
    pub fn garbage_bytes(&self) -> usize {
        self.compaction.garbage.bytes()
    }

    /// Frees about `bytes` of the memory that [`Self::garbage_bytes`] reports.
    pub fn free_garbage(&mut self, bytes: usize) {
        self.compaction.garbage.free(bytes);
    }

    /// Makes the next steps of [`Self::maintain`] move the live records of damaged segments into new files. Call it
    /// once the damaged records are repaired, or have turned out to be no longer needed.
    ///
    /// The old files are deleted after the next checkpoint. If the member crashes before that checkpoint, it restarts
    /// with the old, damaged files.
    pub fn rewrite_damaged_segments(&mut self) {
        self.compaction.request_rewrite();
    }

    /// Makes the next steps of [`Self::maintain`] remove every compacted value from the files. Normally a segment is
    /// rewritten only when half of it is dead.
    pub fn defragment(&mut self) {
        self.compaction.defragment(&mut self.log);
    }

    /// Returns whether a file may still hold a value that was compacted before [`Self::defragment`]. That lasts as long as the
    /// disk is too full, or such a file has a corrupt record.
    pub fn is_defragmenting(&self) -> bool {
        self.compaction.holds_defragmentation() || self.log.is_defragmenting()
    }

    /// Returns whether compactions come faster than [`Self::maintain`] gets through them.
    pub fn is_behind(&self) -> bool {
        self.compaction.is_behind()
    }

    /// Returns whether a checkpoint should not wait for the end of all background work, which may never come. Replaced
    /// files can be deleted only after a checkpoint, and one checkpoint serves all files of a sweep.
    pub fn has_files_to_release(&self) -> bool {
        self.should_release_above(if self.compaction.is_freeing() { RETIRED_BYTES_MAX } else { 0 })
    }

    /// Updates the counters that readers load without the state's lock: the store's sizes, the number of pending
    /// compressions, and whether any member has reached its quota.
    pub(super) fn count_sizes(&mut self) {
        let counters = &self.core.counters;
        // The v2 tree, leases, users and roles are stored in the checkpoint, which holds no dead data. So they count
        // both as disk bytes and as live bytes.
        let (beside_log, current_bytes, has_quota_alarm) = {
            let state = self.core.state.read();
            let has_quota_alarm = state.alarms.iter().any(|alarm| alarm.kind == QUOTA_ALARM);
            (state.bytes_beside_log(), state.index.current_bytes(), has_quota_alarm)
        };
        let beside_log = beside_log + counters.auth_bytes.load(Relaxed);

        counters.disk_bytes.store(self.log.disk_bytes() + beside_log, Relaxed);
        counters
            .file_bytes
            .store(self.log.disk_bytes() - self.log.saved_bytes() + self.index_file_bytes + beside_log, Relaxed);
        let pending = if self.may_compress() { self.log.pending_compressions() } else { 0 };
        counters.pending_compressions.store(pending as u64, Relaxed);
        counters.has_quota_alarm.store(has_quota_alarm, Relaxed);
        counters.current_bytes.store(current_bytes + beside_log, Relaxed);
        counters.live_bytes.store(self.log.live_bytes() + beside_log, Relaxed);
    }
}
