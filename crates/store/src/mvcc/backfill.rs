//! Loads the older versions of the keys in the background, so that a long history does not slow down the store's
//! startup.
//!
//! The key index is saved in two files. `INDEX` holds all versions of each key. `KEYS` holds only the keys that exist
//! at one revision, called the *floor*, with one version each. A store with a long history starts from `KEYS`. It can
//! then apply writes at once, and serve reads at or above the floor.
//!
//! The *backfill* loads the rest. It builds a second, complete key index from `INDEX` and from the segments' footers,
//! which list the records of each segment. Then it moves the older versions from that index into the store's own index.
//!
//! The apply thread runs the backfill in small steps, and starts no compaction work until the backfill has ended. Code
//! that needs a revision below the floor first calls [`Core::load_history`], which runs all remaining steps at once.

use crate::error::DiskError;
use crate::kv::revision::Revision;
use crate::mvcc::state::Core;
use crate::storage::index_file::IndexReader;
use crate::storage::key_index::{KeyIndex, OlderVersions, Version};
use crate::storage::revlog::{FooterWalk, Segment};
use parking_lot::Mutex;
use quorate_proto::quoratepb::SegmentRef;
use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering::{Acquire, Relaxed, Release};
use std::sync::atomic::{AtomicI64, AtomicU64};

/// Pass this revision to [`Core::load_history`] to load all versions. That includes versions below the compact revision
/// that compaction has not yet removed from the key index.
pub(crate) const WHOLE_HISTORY: i64 = 0;
/// The work budget, in bytes, for each step of [`Core::load_history`]. The locks are released between steps, so that
/// other threads can take them.
const STEP_BYTES: usize = 256 << 10;
/// Converts a step's budget from bytes to items: a step handles up to `bytes_max / ENTRY_COST_BYTES` items. An item is
/// one entry of a segment's footer, or one key whose older versions move into the key index.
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
    /// The number of versions that were missing from the saved key index (the file `INDEX`), and had to be read from
    /// the segments' footers.
    unsaved: AtomicU64,
}

/// The stages of a backfill, in the order in which they run. The first two build a temporary key index that holds all
/// versions.
enum Stage {
    /// Reads the saved key index, the file `INDEX`, into a temporary index.
    Importing(Box<IndexReader>, VecDeque<Unread>),
    /// Completes the temporary index from the segments that the file `INDEX` does not cover. Reads only each segment's
    /// footer, which lists its records.
    Walking(Box<Walking>),
    /// Moves the older versions of the keys from the temporary index into the store's own key index.
    Moving(OlderVersions),
    /// The older versions cannot be loaded, because the files contradict each other. Every later step fails.
    Failed,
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
    /// Creates a backfill for a store that has loaded only the newest version of each key.
    ///
    /// - `covered` lists the segments whose older versions must still be loaded.
    /// - `floor` is the newest revision in those segments.
    /// - `saved` reads the file `INDEX`, a saved key index with all versions. It is `None` if that file is missing or
    ///   invalid.
    pub(crate) fn new(
        floor: i64,
        covered: impl Iterator<Item = (Arc<Segment>, SegmentRef)>,
        saved: Option<IndexReader>,
    ) -> Self {
        if floor == 0 {
            return Self::default();
        }

        let unread = covered.map(|(segment, reference)| Unread { segment, reference }).collect();
        let stage = match saved {
            Some(reader) => Stage::Importing(Box::new(reader), unread),
            None => Stage::Walking(Box::new(Walking { unread, ..Walking::default() })),
        };
        Self { floor: AtomicI64::new(floor), stage: Mutex::new(Some(stage)), unsaved: AtomicU64::new(0) }
    }

    /// Returns whether a read at `revision` may need older versions that are not yet loaded into the key index. Takes
    /// no lock.
    pub(crate) fn lacks(&self, revision: i64) -> bool {
        revision < self.floor.load(Acquire)
    }

    /// Returns how many versions were missing from the saved key index (the file `INDEX`), and resets that number to 0.
    pub(crate) fn take_unsaved(&self) -> u64 {
        self.unsaved.swap(0, Relaxed)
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
            self.step_backfill(STEP_BYTES)?;
        }
        Ok(())
    }

    /// Returns whether a read at `revision` must first call [`Self::load_history`]. A compacted revision needs no
    /// history, because the read is refused, and 0 stands for the newest one. The caller must not hold the state's lock.
    pub(crate) fn lacks_history(&self, revision: i64) -> bool {
        revision > 0 && self.backfill.lacks(revision) && revision >= self.state.read().compact_revision
    }

    /// Runs one step of the backfill as background work. Returns whether the store may have more background work to do.
    ///
    /// If a file is damaged, this method marks the store as corrupt and pauses the backfill. It returns no error,
    /// because the store can still serve its current keys. The record repair (`store/record_repair.rs`) later tries to
    /// finish the backfill.
    pub(crate) fn advance_backfill(&self, bytes_max: usize) -> Result<bool, DiskError> {
        if self.corrupt.load(Acquire) {
            return Ok(false);
        }
        match self.step_backfill(bytes_max) {
            Err(error @ DiskError::Corrupt { .. }) => {
                self.broken(&error);
                Ok(false)
            }
            stepped => stepped.map(|()| true),
        }
    }

    /// Runs one step of the current stage, and switches to the next stage if the current one is finished. If a file
    /// cannot be read, the step changes nothing, and the next step repeats the read.
    fn step_backfill(&self, bytes_max: usize) -> Result<(), DiskError> {
        let entries_max = (bytes_max / ENTRY_COST_BYTES).max(1);
        let mut stage = self.backfill.stage.lock();
        if let Some(Stage::Walking(walking)) = &mut *stage {
            walking.open_footer()?;
        }

        *stage = match stage.take() {
            None => None,
            Some(Stage::Importing(mut reader, unread)) => Some(match reader.step(&mut |_, _| {}) {
                Some(true) => Stage::Importing(reader, unread),
                Some(false) => Stage::Walking(Box::new(Walking::after(Some(*reader), unread))),
                None => Stage::Walking(Box::new(Walking::after(None, unread))),
            }),
            Some(Stage::Walking(mut walking)) => Some(match walking.step(entries_max) {
                Some(true) => Stage::Walking(walking),
                Some(false) => {
                    self.backfill.unsaved.store(walking.index.appended(), Relaxed);
                    Stage::Moving(OlderVersions::of(walking.index))
                }
                None => Stage::Failed,
            }),
            Some(Stage::Moving(mut older)) => match older.move_into(&mut self.state.write().index, entries_max) {
                Some(true) => Some(Stage::Moving(older)),
                Some(false) => None,
                None => Some(Stage::Failed),
            },
            Some(Stage::Failed) => {
                *stage = Some(Stage::Failed);
                let what = "segments whose records do not match the saved key index or each other";
                return Err(DiskError::corrupt(self.state.read().view.folder(), 0, what));
            }
        };

        if stage.is_none() {
            self.backfill.floor.store(0, Release);
        }
        Ok(())
    }
}

impl Walking {
    /// Prepares to read the footers of the segments in `unread`. Skips the segments that the saved key index (the file
    /// `INDEX`) covers, and takes their versions from `reader`, which must have read that file to its end.
    ///
    /// If `reader` is `None` or the file is damaged, no segment is skipped.
    fn after(reader: Option<IndexReader>, mut unread: VecDeque<Unread>) -> Self {
        let imported = reader.and_then(|reader| {
            let (covered, main) = (reader.description.fingerprints().len(), reader.description.last_main());
            Some((reader.finish()?, covered, main))
        });
        let (index, covered, main) = imported.unwrap_or_default();

        // Skip the segments that the file `INDEX` covers. It may cover more segments than `unread` lists: `unread`
        // comes from the file `KEYS`, which may be older than `INDEX`.
        unread.drain(..covered.min(unread.len()));
        Self { index, last: Revision { main, sub: 0 }, current: None, unread }
    }

    /// Reads the next segment's footer, unless a footer is still open or no segment is left.
    fn open_footer(&mut self) -> Result<(), DiskError> {
        if self.current.is_none()
            && let Some(Unread { segment, reference }) = self.unread.front()
        {
            self.current = Some(FooterWalk::begin(segment.clone(), reference)?);
            self.unread.pop_front();
        }
        Ok(())
    }

    /// Adds up to `entries_max` entries of the open segment footer to the index. Returns:
    /// - `Some(true)` if a footer was open, so the caller must step again.
    /// - `Some(false)` if no footer is open.
    /// - `None` if the entries are not in revision order, or do not fit their segment.
    fn step(&mut self, entries_max: usize) -> Option<bool> {
        let Self { index, last, current, .. } = self;
        let Some(walk) = current else { return Some(false) };
        if !walk.step(entries_max, last, &mut |entry| _ = index.append(entry.key, Version::from(&entry))).ok()? {
            *current = None;
        }
        Some(true)
    }
}
