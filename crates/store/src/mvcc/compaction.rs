//! The background work of compaction, done in bounded steps.
//!
//! Applying a compaction command only makes the store refuse reads below its revision. A *sweep* does the rest:
//! 1. It *prunes* the key index: it removes the versions that can no longer be read, and marks their records as dead.
//! 2. It hashes the history up to that revision, if the store was small. The files still hold the dead records.
//! 3. It rewrites segments to free the space of dead records.
//!
//! All compactions that come during a sweep merge into the next one, which prunes only after the disk space and the memory
//! of this one are free. Versions count toward the quota until they are pruned, so the quota bounds the backlog.
//!
//! Pruning never runs during a rewrite, so a record is never pruned while it moves from one segment to another.

use crate::error::DiskError;
use crate::kv::revision::Revision;
use crate::mvcc::compaction_hashes::HashKv;
use crate::mvcc::hash::{HashJob, Purpose};
use crate::mvcc::state::Core;
use crate::storage::key_index::Garbage;
use crate::storage::revlog::{Location, LowDiskSpace, RevLog};
use bytes::Bytes;
use std::collections::VecDeque;
use std::sync::atomic::Ordering::Relaxed;

/// Pruning one key uses this many bytes of a compaction step's work budget (`bytes_max`).
const KEY_COST_BYTES: usize = 256;
/// Marking one record as dead (no longer needed on disk) uses this many bytes of a step's work budget. Counting only
/// keys would not bound a step's work, because one key may have millions of records.
const MARK_DEAD_COST_BYTES: usize = 128;
/// A hash reads the whole store with the history that the compaction removes, so a larger one is hashed only on request. The rule
/// must depend neither on what a process was asked earlier nor on which files it has rewritten, or healthy members would return
/// different hashes for one revision.
const HASHED_BYTES_MAX: u64 = 16 << 20;

/// The pending work of one sweep.
struct Job {
    /// The compact revision before this compaction; -1 if there was none.
    previous: i64,
    revision: i64,
    /// Whether to compute a hash after pruning.
    hash: bool,
    /// Whether a defragmentation waits for this sweep to find its dead records.
    is_thorough: bool,
}

enum Stage {
    Pruning(Pruning),
    Hashing(Box<HashJob>),
}

/// Progress of pruning, which removes from the key index the old versions that a compaction has made unreadable.
#[derive(Default)]
struct Pruning {
    /// The last key that was visited; the next step continues after it.
    after: Option<Vec<u8>>,
    is_at_end: bool,
    /// Records that were pruned from the index but are not yet marked dead (no longer needed on disk).
    ///
    /// The records of each key must be marked oldest first. A checkpoint may save the marks at any point, and a restart
    /// skips the marked records. Suppose that a key's deletion is marked, but its older put is not. A restart would
    /// then load only the put, and the deleted key would come back.
    ///
    /// A crash may lose this queue. The records are then pruned again after the restart.
    dead: VecDeque<Location>,
}

/// The queue of compactions and the progress of the current one.
#[derive(Default)]
pub(crate) struct Compaction {
    /// The current sweep until it has pruned and hashed, and at most one that waits.
    jobs: VecDeque<Job>,
    stage: Option<Stage>,
    /// Whether the next steps should look for segment files to rewrite, for example because pruning left dead records.
    rewrite: bool,
    /// Set if the latest step could not begin a rewrite because the disk was too full. The value says whether the
    /// shortage of space is temporary.
    pub(crate) low_disk_space: Option<LowDiskSpace>,
    /// The revision of a sweep that has just ended, until the store publishes it.
    pub(crate) pruned: Option<i64>,
    /// The leaf nodes that pruning has removed from the key index's tree. Their memory is freed later, a little at a
    /// time, because freeing gigabytes at once can stall the machine.
    pub(crate) garbage: Garbage,
}

impl Compaction {
    /// Creates the compaction state for a store that was just opened or installed from a snapshot. The store may have
    /// been saved in the middle of its last compaction, so this queues a job that prunes old versions up to
    /// `compact_revision` again.
    pub(crate) fn resume(compact_revision: i64) -> Self {
        let mut jobs = VecDeque::new();
        if compact_revision > 0 {
            jobs.push_back(Job {
                previous: compact_revision,
                revision: compact_revision,
                hash: false,
                is_thorough: false,
            });
        }
        Self { rewrite: jobs.is_empty(), jobs, ..Self::default() }
    }

    /// Queues the background work of an applied compaction command.
    pub(crate) fn add(&mut self, previous: i64, revision: i64) {
        let is_thorough = self.jobs.remove(1).is_some_and(|merged| merged.is_thorough);
        self.jobs.push_back(Job { previous, revision, hash: true, is_thorough });
    }

    /// Returns whether compactions come faster than they are swept.
    pub(crate) fn is_behind(&self) -> bool {
        self.jobs.len() > 1
    }

    /// Returns whether more segments may be rewritten before the next sweep.
    pub(crate) fn is_freeing(&self) -> bool {
        self.rewrite && self.low_disk_space.is_none()
    }

    /// Makes the next steps check for segments that need rewriting.
    pub(crate) fn request_rewrite(&mut self) {
        self.rewrite = true;
    }

    /// Requests that no file keep a record that the compactions so far have made unreachable.
    pub(crate) fn defragment(&mut self, log: &mut RevLog) {
        if let Some(job) = self.jobs.back_mut() {
            job.is_thorough = true;
        } else {
            log.defragment();
            self.rewrite = true;
        }
    }

    /// Returns whether a defragmentation waits for a sweep.
    pub(crate) fn holds_defragmentation(&self) -> bool {
        self.jobs.iter().any(|job| job.is_thorough)
    }

    /// Returns whether compaction is at a point where saving the key index may begin. That requires two things: every
    /// record that was pruned from the index is also marked dead in the revision log, and no rewrite is moving records
    /// between segments.
    pub(crate) fn is_between_stages(&self, log: &RevLog) -> bool {
        let has_unmarked = matches!(&self.stage, Some(Stage::Pruning(pruning)) if !pruning.dead.is_empty());
        !has_unmarked && !log.is_rewriting()
    }

    /// Does one step of about `bytes_max` bytes of work. Returns whether there is more to do.
    ///
    /// `compresses` says whether segment compression is on. This matters when the disk is too full to rewrite a
    /// segment: compression may soon free some space, so the rewrite can wait for it.
    pub(crate) fn step(
        &mut self,
        core: &Core,
        log: &mut RevLog,
        bytes_max: usize,
        compresses: bool,
    ) -> Result<bool, DiskError> {
        // Without room for a rewrite the sweeps go on, since a segment with more dead records needs less room. The caller
        // runs `step` again after the next checkpoint or compression, which both free space.
        let may_rewrite = self.rewrite && self.stage.is_none();
        self.low_disk_space = if may_rewrite { log.low_disk_space(compresses) } else { None };
        if !may_rewrite || self.low_disk_space.is_some() {
            return Ok(self.sweep(core, log, bytes_max));
        }

        match rewrite(core, log, bytes_max) {
            // The segment is suspect now, so the next steps pass over it.
            Err(error @ DiskError::Corrupt { .. }) if !log.has_failed() => drop(core.report_corruption(&error)),
            more => self.rewrite = more?,
        }
        Ok(self.rewrite || !self.jobs.is_empty())
    }

    /// Does one step of hashing or pruning. Returns false if no compaction waits.
    fn sweep(&mut self, core: &Core, log: &mut RevLog, bytes_max: usize) -> bool {
        let Some(job) = self.jobs.front_mut() else { return false };
        if self.stage.is_none() && self.garbage.bytes() > 0 {
            self.garbage.free(bytes_max.max(1));
            return true;
        }
        if self.stage.is_none() {
            job.hash &= log.live_bytes() <= HASHED_BYTES_MAX;
        }

        self.stage = match self.stage.take().unwrap_or_else(|| Stage::Pruning(Pruning::default())) {
            Stage::Pruning(pruning) => prune(core, log, &mut self.garbage, job.revision, pruning, bytes_max)
                .map(Stage::Pruning)
                .or_else(|| begin_hashing(core, job).map(Stage::Hashing)),
            Stage::Hashing(run) => hash(core, log, job, run, bytes_max).map(Stage::Hashing),
        };

        if self.stage.is_none() {
            self.pruned = Some(job.revision);
            if job.is_thorough {
                log.defragment();
            }
            self.jobs.pop_front();
            self.rewrite = true;
        }
        true
    }
}

fn begin_hashing(core: &Core, job: &Job) -> Option<Box<HashJob>> {
    job.hash.then(|| Box::new(HashJob::new(&core.state.read(), job.revision, job.previous, Purpose::Compaction)))
}

/// Does one step of hashing. Returns `None` when the hash is kept, or cannot be computed.
fn hash(core: &Core, log: &RevLog, job: &Job, mut run: Box<HashJob>, bytes_max: usize) -> Option<Box<HashJob>> {
    // A step that fails has reported a corrupt record to `core`. The compaction continues without a hash.
    let Some(hash) = run.step(core, Some(log), bytes_max).ok()? else { return Some(run) };

    let Job { previous: compact_revision, revision, .. } = *job;
    core.compaction_hashes.lock().keep(HashKv { hash, compact_revision, hash_revision: revision, revision });
    None
}

/// Does one step of pruning: removes the unreachable versions of some keys from the index, and marks some of their
/// records dead. Returns `None` when pruning is complete.
fn prune(
    core: &Core,
    log: &mut RevLog,
    garbage: &mut Garbage,
    revision: i64,
    mut pruning: Pruning,
    bytes_max: usize,
) -> Option<Pruning> {
    debug_assert!(!log.is_rewriting(), "pruning must not run during a rewrite");

    let Pruning { after, is_at_end, dead } = &mut pruning;
    let keys_max = (bytes_max / KEY_COST_BYTES).max(1);
    let dead_records_max = (bytes_max / MARK_DEAD_COST_BYTES).max(1);

    if dead.is_empty() && !*is_at_end {
        let mut state = core.state.write();
        *after =
            state.index.prune(after.as_deref(), keys_max, revision, &mut |location| dead.push_back(location), garbage);
        *is_at_end = after.is_none();
        core.counters.versions_compacted.fetch_add(dead.len() as u64, Relaxed);
    }

    for location in dead.drain(..dead_records_max.min(dead.len())) {
        log.mark_dead(location);
    }
    (!*is_at_end || !dead.is_empty()).then_some(pruning)
}

/// A record that a rewrite has copied to a new segment.
struct MovedRecord {
    key: Bytes,
    revision: Revision,
    from: Location,
    to: Location,
}

/// Does one step of rewriting segments, and points the index at the moved records. Returns whether there is more to do.
fn rewrite(core: &Core, log: &mut RevLog, bytes_max: usize) -> Result<bool, DiskError> {
    let mut moved = Vec::new();
    let more = log.rewrite_step(
        bytes_max,
        &mut |key, revision, location| {
            core.state.read().index.get(key).find(revision).is_some_and(|(_, version)| version.location == location)
        },
        &mut |key, revision, from, to| moved.push(MovedRecord { key: Bytes::copy_from_slice(key), revision, from, to }),
    )?;

    // Update the record locations in the index and the set of segment files (`view`) under one lock. Otherwise a reader
    // could get a location in a new file that is not in the set yet.
    let view = log.view();
    let mut orphans = Vec::new();
    {
        let mut state = core.state.write();
        for MovedRecord { key, revision, from, to } in &moved {
            if !state.index.relocate(key, revision.main, revision.sub as u32, *from, *to) {
                orphans.push(*to);
            }
        }
        state.view = view.clone();
    }
    if !log.is_rewriting() {
        view.ordered().iter().for_each(|segment| segment.condition().set_moving(false));
    }

    // `orphans` are records that the rewrite has copied, but whose versions are no longer in the index. Nothing can
    // read them, so mark them dead to let their space be reclaimed.
    for location in orphans {
        log.mark_dead(location);
    }
    Ok(more)
}
