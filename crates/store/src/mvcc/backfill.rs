//! Loads the older versions of the keys after a start, so that the time of a start does not depend on the history.
//!
//! A store with a long history starts from the file `KEYS`, which has the newest version of each key as of some revision,
//! the *floor*. That is enough for all writes, and for reads at or above the floor. The *backfill* then builds a complete
//! index from the file `INDEX` and from the footers of the segments, and moves its older versions into the index in use.
//!
//! The writer advances the backfill in its background steps, and compacts nothing until the backfill has ended. Code
//! that needs a revision below the floor first calls [`Core::load_history`], which does the remaining steps at once.

use crate::error::DiskError;
use crate::kv::revision::Revision;
use crate::mvcc::state::Core;
use crate::storage::index_file::{self, IndexReader};
use crate::storage::key_index::{Depth, KeyIndex, OlderVersions, Version};
use crate::storage::revlog::{FooterWalk, Segment};
use parking_lot::Mutex;
use quorate_proto::quoratepb::SegmentRef;
use std::collections::VecDeque;
use std::mem;
use std::sync::Arc;
use std::sync::atomic::AtomicI64;
use std::sync::atomic::Ordering::{Acquire, Release};

/// The argument of [`Core::load_history`] that asks for all versions, including compacted ones that are not yet pruned.
pub(crate) const WHOLE_HISTORY: i64 = 0;
/// The size of the steps of [`Core::load_history`]. Other threads can take the locks between two steps.
const STEP_BYTES: usize = 256 << 10;
/// A step charges this many bytes against its `bytes_max` for each entry of a footer, and for each key that it moves.
const ENTRY_COST_BYTES: usize = 256;

/// The backfill of a store, which any thread may advance. The default is a backfill that has ended.
#[derive(Default)]
pub(crate) struct Backfill {
    /// The oldest revision that the key index can answer for, or 0 if it has all versions.
    floor: AtomicI64,
    /// The work that is left. A thread that also needs the lock of the state must take this lock first.
    stage: Mutex<Option<Stage>>,
}

/// The stages of a backfill, in their order.
enum Stage {
    /// The file `INDEX` is being read.
    Importing(Box<IndexReader>, VecDeque<Unread>),
    /// The footers of the segments that `INDEX` does not cover are being read.
    Walking(Box<Walking>),
    /// The older versions are being moved into the index in use.
    Moving(OlderVersions),
    /// A file is so damaged that the history cannot be loaded. Every later step fails with the same text.
    Failed { path: String, offset: u64, what: String },
}

/// A segment whose older versions the index in use lacks.
struct Unread {
    segment: Arc<Segment>,
    /// The segment's entry in the checkpoint from which the store started.
    reference: SegmentRef,
}

/// A complete index that is being extended by the footers of further segments.
#[derive(Default)]
struct Walking {
    index: KeyIndex,
    /// The revision of the newest record so far.
    last: Revision,
    current: Option<FooterWalk>,
    unread: VecDeque<Unread>,
}

impl Backfill {
    /// Creates the backfill of a store that has only the newest versions of the segments in `covered`. `floor` is the
    /// newest main revision in them, and `saved` is the file `INDEX`, if it is valid.
    pub(crate) fn new(
        floor: i64,
        covered: impl Iterator<Item = (Arc<Segment>, SegmentRef)>,
        saved: Option<IndexReader>,
    ) -> Self {
        let unread = covered.map(|(segment, reference)| Unread { segment, reference }).collect();
        let stage = match saved {
            Some(reader) => Stage::Importing(Box::new(reader), unread),
            None => Stage::Walking(Box::new(Walking { unread, ..Walking::default() })),
        };
        Self { floor: AtomicI64::new(floor), stage: Mutex::new(Some(stage)) }
    }

    /// Returns whether the key index cannot yet answer for `revision`. Takes no lock.
    pub(crate) fn lacks(&self, revision: i64) -> bool {
        revision < self.floor.load(Acquire)
    }

    /// Ends the backfill, and runs `replace`, which must put a complete index into use. No step runs in between.
    pub(crate) fn cancel(&self, replace: impl FnOnce()) {
        let mut stage = self.stage.lock();
        replace();
        *stage = None;
        self.floor.store(0, Release);
    }
}

impl Core {
    /// Returns when the key index can answer for `revision` and all later ones. The caller must hold no lock of the store.
    pub(crate) fn load_history(&self, revision: i64) -> Result<(), DiskError> {
        while self.backfill.lacks(revision.max(WHOLE_HISTORY)) {
            self.continue_backfill(STEP_BYTES)?;
        }
        Ok(())
    }

    /// Does about `bytes_max` bytes of the backfill. Returns false if the backfill had already ended.
    pub(crate) fn continue_backfill(&self, bytes_max: usize) -> Result<bool, DiskError> {
        let mut guard = self.backfill.stage.lock();
        let Some(stage) = &mut *guard else { return Ok(false) };

        match self.step_backfill(stage, (bytes_max / ENTRY_COST_BYTES).max(1)) {
            Ok(true) => {}
            Ok(false) => {
                *guard = None;
                self.backfill.floor.store(0, Release);
            }
            Err(DiskError::Corrupt { path, offset, what }) => {
                // Without `KEYS`, the next start meets the damage itself, before it serves anything.
                index_file::remove(&*self.disk, self.state.read().view.folder(), Depth::Newest);
                *stage = Stage::Failed { path: path.clone(), offset, what: what.clone() };
                return Err(DiskError::Corrupt { path, offset, what });
            }
            // A read that merely failed has changed nothing, so the next step repeats it.
            Err(error) => return Err(error),
        }
        Ok(true)
    }

    /// Does one step, and goes on to the next stage where the step ends one. Returns whether there is more to do.
    fn step_backfill(&self, stage: &mut Stage, entries_max: usize) -> Result<bool, DiskError> {
        match stage {
            Stage::Importing(reader, _) => {
                let stepped = reader.step(&mut |_, _| {});
                if stepped != Some(true)
                    && let Stage::Importing(reader, unread) = mem::replace(stage, Stage::Walking(Box::default()))
                {
                    *stage = Stage::Walking(Box::new(Walking::after(stepped.map(|_| *reader), unread)));
                }
                Ok(true)
            }
            Stage::Walking(walking) => {
                if !walking.step(entries_max)? {
                    *stage = Stage::Moving(OlderVersions::of(mem::take(&mut walking.index)));
                }
                Ok(true)
            }
            Stage::Moving(older) => {
                let mut state = self.state.write();
                let what = "the saved newest versions of the keys are not those of the segments";
                older
                    .move_into(&mut state.index, entries_max)
                    .ok_or_else(|| DiskError::corrupt(state.view.folder(), 0, what))
            }
            Stage::Failed { path, offset, what } => Err(DiskError::corrupt(path.as_str(), *offset, what.as_str())),
        }
    }
}

impl Walking {
    /// Continues where a completely read `INDEX` ends. Without such a file, the walk begins at the first segment.
    fn after(reader: Option<IndexReader>, mut unread: VecDeque<Unread>) -> Self {
        let imported = reader.and_then(|reader| {
            let (covered, main) = (reader.description.fingerprints().len(), reader.description.last_main());
            Some((reader.finish()?, covered, main))
        });
        let (index, covered, main) = imported.unwrap_or_default();

        // `INDEX` covers more segments than `KEYS` if it was saved later.
        unread.drain(..covered.min(unread.len()));
        Self { index, last: Revision { main, sub: 0 }, current: None, unread }
    }

    /// Opens the next footer, or adds up to `entries_max` of its entries to the index. Returns false after the last one.
    fn step(&mut self, entries_max: usize) -> Result<bool, DiskError> {
        let Self { index, last, current, unread } = self;
        if let Some(walk) = current {
            if !walk.step(entries_max, last, &mut |entry| _ = index.append(entry.key, Version::from(&entry)))? {
                *current = None;
            }
            return Ok(true);
        }

        let Some(Unread { segment, reference }) = unread.front() else { return Ok(false) };
        *current = Some(FooterWalk::begin(segment.clone(), reference)?);
        unread.pop_front();
        Ok(true)
    }
}
