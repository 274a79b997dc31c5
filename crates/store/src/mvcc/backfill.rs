//! Loads the older versions of the keys in the background, so that a long history does not slow down the store's
//! startup.
//!
//! The key index is saved in two files. `INDEX` holds all versions of each key, and `KEYS` holds only the newest one. A
//! store with a long history starts from `KEYS`. The newest revision in that file is called the *floor*. The store can
//! then apply all writes, and serve reads at or above the floor.
//!
//! The *backfill* loads the rest. It builds a second, complete key index from `INDEX` and from the segments' footers,
//! which list the records of each segment. Then it moves the older versions from that index into the store's own index.
//!
//! The apply thread runs the backfill in small steps, and starts no compaction work until the backfill has ended. Code
//! that needs a revision below the floor first calls [`Core::load_history`], which runs all remaining steps at once.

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

/// Pass this revision to [`Core::load_history`] to load all versions. That includes versions below the compact revision
/// that compaction has not yet removed from the key index.
pub(crate) const WHOLE_HISTORY: i64 = 0;
/// The amount of work, counted in bytes, that [`Core::load_history`] does in one step. It releases its locks between
/// steps, so that other threads can take them.
const STEP_BYTES: usize = 256 << 10;
/// The cost of loading one entry of a segment's footer, or of moving one key's older versions into the key index.
/// `Core::continue_backfill` charges this many bytes against its `bytes_max` for each.
const ENTRY_COST_BYTES: usize = 256;

/// The progress of the backfill, which loads the older versions of the keys after startup. Any thread may run its next
/// step. The default value means that nothing is left to load.
#[derive(Default)]
pub(crate) struct Backfill {
    /// The oldest revision that can be read from the key index so far, or 0 once all versions are loaded.
    floor: AtomicI64,
    /// The current stage, or `None` once the backfill has ended. A thread that needs both this lock and the lock of
    /// `Core::state` must take this one first.
    stage: Mutex<Option<Stage>>,
}

/// The stages of a backfill, in the order in which they run. The first two build a temporary key index that holds all
/// versions.
enum Stage {
    /// Reads the saved key index, the file `INDEX`, into a temporary index.
    Importing(Box<IndexReader>, VecDeque<Unread>),
    /// Adds the segments that the saved key index (the file `INDEX`) does not cover to the temporary index. It reads
    /// only their footers, which list their records.
    Walking(Box<Walking>),
    /// Moves the older versions of the keys from the temporary index into the store's own key index.
    Moving(OlderVersions),
    /// The older versions cannot be loaded, because a file is damaged. Every later step returns this same error.
    Failed { path: String, offset: u64, what: String },
}

/// A segment for which the store's key index lacks the older versions of the keys.
struct Unread {
    segment: Arc<Segment>,
    /// The description of this segment in the checkpoint from which the store started.
    reference: SegmentRef,
}

/// Builds a temporary key index with all versions, by reading the footer of one segment after another. A footer lists
/// the records of its segment.
#[derive(Default)]
struct Walking {
    index: KeyIndex,
    /// The revision of the newest record that has been added to `index`.
    last: Revision,
    current: Option<FooterWalk>,
    unread: VecDeque<Unread>,
}

impl Backfill {
    /// Creates a backfill that loads the older versions from the segments in `covered`. At startup, the store loaded
    /// only each key's newest version from these segments. `floor` is the newest revision in them. `saved` reads the
    /// saved key index with all versions (the file `INDEX`), and is `None` if that file is missing or invalid.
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

    /// Returns whether a read at `revision` may need older versions that are not yet loaded into the key index. Takes
    /// no lock.
    pub(crate) fn lacks(&self, revision: i64) -> bool {
        revision < self.floor.load(Acquire)
    }

    /// Abandons the backfill because the whole key index is being replaced. `replace` must install an index that holds
    /// all versions. It runs under the backfill's lock, so no backfill step can touch the new index.
    pub(crate) fn cancel(&self, replace: impl FnOnce()) {
        let mut stage = self.stage.lock();
        replace();
        *stage = None;
        self.floor.store(0, Release);
    }
}

impl Core {
    /// Blocks until the key index holds the versions needed to read at `revision` or later. If any may be missing, this
    /// thread runs the rest of the backfill. The caller must not hold any of the store's locks.
    pub(crate) fn load_history(&self, revision: i64) -> Result<(), DiskError> {
        while self.backfill.lacks(revision.max(WHOLE_HISTORY)) {
            self.continue_backfill(STEP_BYTES)?;
        }
        Ok(())
    }

    /// Runs one step of the backfill, with about `bytes_max` bytes of work. Returns false if the backfill had already
    /// ended before the call.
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
                // Delete `KEYS`, the saved index of only the newest versions. Without that file, the next startup must
                // load all versions, so it finds the damage before the store serves any request.
                index_file::remove(&*self.disk, self.state.read().view.folder(), Depth::Newest);
                *stage = Stage::Failed { path: path.clone(), offset, what: what.clone() };
                return Err(DiskError::Corrupt { path, offset, what });
            }
            // An I/O error leaves the backfill unchanged, so the next step retries the same read.
            Err(error) => return Err(error),
        }
        Ok(true)
    }

    /// Runs one step of the current stage, and switches to the next stage if the current one is finished. Returns
    /// whether there is more to do.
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
    /// Prepares to read the footers of the segments that the saved key index (the file `INDEX`) does not cover.
    /// `reader` must have read that file to its end. If `reader` is `None` or the file is damaged, the footers of all
    /// segments in `unread` will be read.
    fn after(reader: Option<IndexReader>, mut unread: VecDeque<Unread>) -> Self {
        let imported = reader.and_then(|reader| {
            let (covered, main) = (reader.description.fingerprints().len(), reader.description.last_main());
            Some((reader.finish()?, covered, main))
        });
        let (index, covered, main) = imported.unwrap_or_default();

        // Skip the segments that the saved index `INDEX` covers. `covered` can exceed the length of `unread`, because
        // `unread` lists only the segments of the file `KEYS`, and `INDEX` may have been saved later than `KEYS`.
        unread.drain(..covered.min(unread.len()));
        Self { index, last: Revision { main, sub: 0 }, current: None, unread }
    }

    /// Adds up to `entries_max` entries of the current segment's footer to the index. If no footer is open, opens the
    /// next segment's footer instead. Returns false once all footers have been read.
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
