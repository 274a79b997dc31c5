//! Compaction's background work, in bounded steps: hash what is to be forgotten, forget it, give the space back.
//!
//! The logical part (reads below the revision are refused) happened when the command was applied. Owns the order of the
//! rest; a job that came later waits. Invariant: nothing is called dead while a rewriting is under way, so that places
//! told and deaths can't part.

use crate::compaction_hashes::HashKv;
use crate::error::DiskError;
use crate::hash::HashRun;
use crate::key_index::{Spent, Version};
use crate::revlog::{Location, RevLog};
use crate::state::Core;
use bytes::Bytes;
use std::collections::VecDeque;
use std::mem;
use std::sync::atomic::Ordering::{Relaxed, Release};

/// What forgetting one key's versions counts for in a step's budget, bytes.
const KEY_COST_BYTES: usize = 256;
/// What calling one record dead counts for. It is done in steps of its own: one key may have had millions.
const DEATH_COST_BYTES: usize = 128;
/// Compactions that wait to be hashed; of more the oldest go unhashed.
const HASHES_MAX: usize = 16;

/// One compaction command.
struct Job {
    /// The compact revision before it; -1: none.
    previous: i64,
    revision: i64,
    /// Whether its hash is wanted.
    hash: bool,
}

enum Stage {
    Hashing(Box<HashRun>),
    Pruning(Pruning),
}

/// Forgetting versions.
#[derive(Default)]
struct Pruning {
    /// The key looked at last.
    after: Option<Vec<u8>>,
    is_at_end: bool,
    /// Forgotten, and not called dead yet; of each key the oldest first, and so they are called: a checkpoint may fall in
    /// between, and a deletion that is dead before what it deleted would bring that back. Were all of it lost in a crash, it
    /// would be forgotten again.
    dead: VecDeque<Location>,
}

/// The work at hand.
#[derive(Default)]
pub(crate) struct Compaction {
    jobs: VecDeque<Job>,
    stage: Option<Stage>,
    /// Whether segments may be worth rewriting.
    rewrite: bool,
    /// Whether that is to be done thoroughly, once all that can die is dead.
    is_thorough: bool,
    /// Memory of versions that were forgotten.
    pub(crate) spent: Spent,
}

impl Compaction {
    /// After a start or an installed snapshot: whatever the compact revision makes unreachable is forgotten (again).
    pub(crate) fn resume(compact_revision: i64) -> Self {
        let mut jobs = VecDeque::new();
        if compact_revision > 0 {
            jobs.push_back(Job { previous: compact_revision, revision: compact_revision, hash: false });
        }
        Self { jobs, rewrite: true, ..Self::default() }
    }

    /// A compaction command was applied.
    pub(crate) fn add(&mut self, previous: i64, revision: i64) {
        self.jobs.push_back(Job { previous, revision, hash: true });
        let surplus = self.jobs.len().saturating_sub(HASHES_MAX);
        for job in self.jobs.iter_mut().take(surplus) {
            job.hash = false;
        }
    }

    /// Segments may have to be rewritten.
    pub(crate) fn look_for_files(&mut self) {
        self.rewrite = true;
    }

    /// The space of what is dead is asked for, also where a segment is mostly alive.
    pub(crate) fn defragment(&mut self) {
        self.is_thorough = true;
    }

    /// One bounded step; whether there is more to do.
    pub(crate) fn step(&mut self, core: &Core, log: &mut RevLog, bytes_max: usize) -> Result<bool, DiskError> {
        if !log.is_rewriting()
            && let Some(job) = self.jobs.front()
        {
            let stage = self.stage.take().unwrap_or_else(|| begin(core, job));
            self.stage = match stage {
                Stage::Hashing(mut run) if job.hash => match run.step(core, bytes_max) {
                    Ok(None) => Some(Stage::Hashing(run)),
                    Ok(Some(hash)) => {
                        let (compact_revision, hash_revision) = (job.previous, job.revision);
                        let hash = HashKv { hash, compact_revision, hash_revision, revision: hash_revision };
                        core.compaction_hashes.lock().keep(hash);
                        Some(Stage::Pruning(Pruning::default()))
                    }
                    // Without a hash then; what is broken is known to whoever asks the core.
                    Err(_) => Some(Stage::Pruning(Pruning::default())),
                },
                Stage::Hashing(_) => Some(Stage::Pruning(Pruning::default())),
                Stage::Pruning(pruning) => {
                    prune(core, log, &mut self.spent, job.revision, pruning, bytes_max).map(Stage::Pruning)
                }
            };
            if self.stage.is_none() {
                core.compacted_revision.store(job.revision, Release);
                self.jobs.pop_front();
                self.rewrite = true;
            }
            return Ok(true);
        }
        if self.jobs.is_empty() && mem::take(&mut self.is_thorough) {
            log.defragment();
            self.rewrite = true;
        }
        if self.rewrite {
            self.rewrite = match rewrite(core, log, bytes_max) {
                // The files stay as they are until the record is repaired.
                Err(error @ DiskError::Corrupt { .. }) if !log.has_failed() => {
                    core.broken(&error);
                    false
                }
                more => more?,
            };
        }
        Ok(self.rewrite)
    }
}

fn begin(core: &Core, job: &Job) -> Stage {
    if !job.hash {
        return Stage::Pruning(Pruning::default());
    }
    let state = core.state.read();
    Stage::Hashing(Box::new(HashRun::new(&state, job.revision, job.previous, true)))
}

/// Forgets unreachable versions of some keys, or calls records dead of those that were forgotten; `None` at the end.
fn prune(
    core: &Core,
    log: &mut RevLog,
    spent: &mut Spent,
    revision: i64,
    mut pruning: Pruning,
    bytes_max: usize,
) -> Option<Pruning> {
    let Pruning { after, is_at_end, dead } = &mut pruning;
    let keys_max = (bytes_max / KEY_COST_BYTES).max(1);
    let deaths_max = (bytes_max / DEATH_COST_BYTES).max(1);
    if dead.is_empty() && !*is_at_end {
        let mut state = core.state.write();
        *after =
            state.index.prune(after.as_deref(), keys_max, revision, &mut |location| dead.push_back(location), spent);
        *is_at_end = after.is_none();
        core.counters.versions_compacted.fetch_add(dead.len() as u64, Relaxed);
    }
    for location in dead.drain(..deaths_max.min(dead.len())) {
        log.mark_dead(location);
    }
    (!*is_at_end || !dead.is_empty()).then_some(pruning)
}

fn rewrite(core: &Core, log: &mut RevLog, bytes_max: usize) -> Result<bool, DiskError> {
    let mut moved = Vec::new();
    let more = log.rewrite_step(
        bytes_max,
        &mut |key, revision, location| {
            let state = core.state.read();
            let versions = state.index.get(key);
            let place = versions.binary_search_by_key(&revision, Version::revision);
            place.is_ok_and(|place| versions[place].location == location)
        },
        &mut |key, revision, from, to| moved.push((Bytes::copy_from_slice(key), revision, from, to)),
    )?;
    let view = log.view();
    let mut orphans = Vec::new();
    {
        let mut state = core.state.write();
        for (key, revision, from, to) in &moved {
            if !state.index.relocate(key, revision.main, revision.sub as u32, *from, *to) {
                orphans.push(*to);
            }
        }
        state.view = view;
    }
    for location in orphans {
        log.mark_dead(location);
    }
    Ok(more)
}
