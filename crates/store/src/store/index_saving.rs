//! Decides when the key index is saved to its two files: `INDEX` with all versions, and `KEYS` with the newest ones.
//!
//! Saving costs as much as a file is large, so a running store saves only after a fixed share of the file's versions has
//! changed. A store that is closed brings the file that the next start reads up to date. Small stores never save, because
//! a start reads their footers in a moment. `KEYS` is saved only while the history is long.

use crate::meta::feature_level::FeatureLevel;
use crate::mvcc::backfill::Backfill;
use crate::storage::disk::Disk;
use crate::storage::index_file::{self, IndexReader, IndexWriter, remove_unfinished};
use crate::storage::key_index::{Depth, KeyIndex};
use crate::storage::loading::Source;
use crate::storage::revlog::{Fingerprint, SegmentSet};
use crate::store::Store;
use quorate_proto::quoratepb::SegmentRef;
use std::io;

/// A file is saved again after one change for this many versions in it.
const VERSIONS_PER_CHANGE: u64 = 8;
/// `KEYS` leaves out the deleted keys, but saving it must still skip them. This many count as one version in the file.
const DELETED_KEYS_PER_VERSION: u64 = 8;
/// A version that a compaction has pruned or moved counts as this many changes. An appended version only adds itself to
/// the work of the next start, but a compaction makes the whole file useless.
const CHANGES_PER_COMPACTED: u64 = 16;
/// A start reads the last segment anyway. An index file is worth its cost from as many versions on as a segment holds
/// of records with this size: 65,536.
const SMALL_RECORD_BYTES: u32 = 256;
/// The size of the steps of a store that is being closed. The free space is checked between steps.
const CLOSING_STEP_BYTES: usize = 1 << 20;

/// The state of the index files.
#[derive(Default)]
pub(super) struct IndexSaving {
    /// The latest attempt to save `INDEX`.
    all: Attempt,
    /// The latest attempt to save `KEYS`, if there was one.
    newest: Option<Attempt>,
    writing: Option<IndexWriter>,
    /// A finished file, which the next checkpoint publishes.
    pub(super) written: Option<IndexWriter>,
}

/// An attempt to save a file. A file that the start has found counts as an attempt before the first change.
#[derive(Default)]
struct Attempt {
    /// The segments that the file covers. The list is empty unless the file was finished.
    covered: Vec<Fingerprint>,
    /// The value of [`KeyIndex::appended`] when the attempt began.
    appended: u64,
    /// The value of [`KeyIndex::compacted`] when the attempt began.
    compacted: u64,
    /// The number of rewrites of segments before the attempt began.
    rewrites: u64,
    /// The number of versions that the file already lacked when the store was opened, as far as `appended` omits them.
    lacking: u64,
}

impl Attempt {
    fn found(covered: Vec<Fingerprint>) -> Self {
        Self { covered, ..Self::default() }
    }

    /// Returns a weighted count of the changes since the attempt began.
    fn changes(&self, index: &KeyIndex) -> u64 {
        let compacted = index.compacted() - self.compacted;
        self.lacking + (index.appended() - self.appended) + CHANGES_PER_COMPACTED * compacted
    }
}

impl IndexSaving {
    fn attempt_mut(&mut self, depth: Depth) -> &mut Attempt {
        match depth {
            Depth::All => &mut self.all,
            Depth::Newest => self.newest.get_or_insert_default(),
        }
    }
}

/// Creates the saving state for a store that was just opened, and the backfill that loads the versions that the store
/// still lacks. `source` is the index file that the store was loaded from, if any. `view` has the open segments, and
/// `references` has the checkpoint's description of the same segments.
pub(super) fn resume(
    disk: &dyn Disk,
    view: &SegmentSet,
    references: &[SegmentRef],
    source: Option<Source>,
) -> (IndexSaving, Backfill) {
    let Some(Source { depth, covered, last_main }) = source else { return Default::default() };
    if depth == Depth::All {
        return (IndexSaving { all: Attempt::found(covered), ..IndexSaving::default() }, Backfill::default());
    }

    let saved = IndexReader::open(disk, view.folder(), Depth::All, references);
    let all = Attempt::found(saved.iter().flat_map(|reader| reader.description.fingerprints()).collect());
    let segments = view.ordered().iter().cloned().zip(references.iter().cloned()).take(covered.len());
    let backfill = Backfill::new(last_main, segments, saved);
    (IndexSaving { all, newest: Some(Attempt::found(covered)), ..IndexSaving::default() }, backfill)
}

impl Store {
    /// Begins to save a file if enough of the index has changed. Returns whether it did. The backfill must have ended.
    pub(super) fn begin_saving_if_due(&mut self) -> bool {
        self.saving.all.lacking += self.core.backfill.take_unsaved();
        self.saving.written.is_none() && self.due_file().is_some_and(|depth| self.begin_saving(depth))
    }

    fn due_file(&self) -> Option<Depth> {
        let (index, minimum) = (&self.core.state.read().index, self.versions_worth_saving());
        // A file covers only sealed segments, so changes that are all in the active segment would leave it the same.
        let sealed = self.log.view().ordered().len().saturating_sub(1);
        let has_changed = |attempt: &Attempt, versions: u64| {
            let is_same = attempt.covered.len() == sealed && attempt.compacted == index.compacted();
            !is_same && attempt.changes(index) >= (versions / VERSIONS_PER_CHANGE).max(minimum)
        };
        let is_all_due = index.versions() >= minimum && has_changed(&self.saving.all, index.versions());
        if !self.is_history_long(index) {
            return is_all_due.then_some(Depth::All);
        }

        // Even the smallest compaction makes `KEYS` invalid, and a start would then have to read the whole history. So
        // an invalid `KEYS` is replaced first. A valid `KEYS` is saved after `INDEX`, which is due less often.
        let is_valid =
            |newest: &&Attempt| (newest.compacted, newest.rewrites) == (index.compacted(), self.log.rewrites);
        let weight = index.live() + (index.keys() - index.live()) / DELETED_KEYS_PER_VERSION;
        match self.saving.newest.as_ref().filter(is_valid) {
            None => Some(Depth::Newest),
            Some(_) if is_all_due => Some(Depth::All),
            Some(newest) => has_changed(newest, weight).then_some(Depth::Newest),
        }
    }

    /// Returns whether the older versions and the deletions are so many that a start should not wait for them.
    fn is_history_long(&self, index: &KeyIndex) -> bool {
        self.lacks_history() || index.versions() - index.live() >= index.live().max(self.versions_worth_saving())
    }

    /// Does one step of saving a file. Returns false if none is being saved.
    pub(super) fn continue_saving(&mut self, bytes_max: usize) -> bool {
        let Some(mut writer) = self.saving.writing.take() else { return false };
        let stepped = match self.log.has_room_for_index() {
            true => writer.step(&self.core.state.read().index, bytes_max),
            false => Err(io::ErrorKind::StorageFull.into()),
        };
        match stepped {
            Ok(true) => self.saving.writing = Some(writer),
            Ok(false) => {
                self.saving.attempt_mut(writer.depth).covered.clone_from(&writer.coverage.fingerprints);
                self.saving.written = Some(writer);
            }
            Err(_) => remove_unfinished(&*self.disk, &self.home.folder()),
        }
        true
    }

    /// Saves at once what the next start needs. The latest checkpoint must be of the present state.
    pub(super) fn save_index(&mut self) {
        let sealed = self.log.coverage().fingerprints;
        let (is_large, is_long) = {
            let index = &self.core.state.read().index;
            (index.versions() >= self.versions_worth_saving(), self.is_history_long(index))
        };

        if is_long && self.saving.newest.as_ref().is_none_or(|newest| newest.covered != sealed) {
            self.save_at_once(Depth::Newest);
        }

        // Beside `KEYS`, it is enough that `INDEX` is valid, because the backfill adds the later segments.
        let covered = &self.saving.all.covered;
        let is_enough = if is_long { !covered.is_empty() && sealed.starts_with(covered) } else { *covered == sealed };
        if is_large && !is_enough && !self.lacks_history() {
            self.save_at_once(Depth::All);
        }

        if self.saving.writing.take().is_some() {
            remove_unfinished(&*self.disk, &self.home.folder());
        }
    }

    fn save_at_once(&mut self, depth: Depth) {
        self.begin_saving(depth);
        while self.continue_saving(CLOSING_STEP_BYTES) {}
        if let Some(written) = self.saving.written.take() {
            written.publish();
        }
    }

    fn versions_worth_saving(&self) -> u64 {
        (self.config.revlog.segment_bytes / SMALL_RECORD_BYTES).max(1).into()
    }

    /// Begins a new file in place of any that is not published yet. Returns whether it did.
    fn begin_saving(&mut self, depth: Depth) -> bool {
        // A checkpoint in progress may be about to rename the previous file.
        let is_possible = self.reader().feature_level() >= FeatureLevel::V0_3
            && !self.is_checkpoint_under_way
            && !self.log.has_failed()
            && self.compaction.is_between_stages(&self.log);
        if !is_possible {
            return false;
        }

        let (attempt, is_long) = {
            let index = &self.core.state.read().index;
            let (appended, compacted, rewrites) = (index.appended(), index.compacted(), self.log.rewrites);
            (Attempt { appended, compacted, rewrites, ..Attempt::default() }, self.is_history_long(index))
        };
        if !is_long {
            // A start prefers `KEYS`, which would fall ever further behind.
            index_file::remove(&*self.disk, &self.home.folder(), Depth::Newest);
            self.saving.newest = None;
        }

        // A failed attempt counts, too, so that a full disk is not tried again and again.
        *self.saving.attempt_mut(depth) = attempt;
        self.saving.writing = None;
        match IndexWriter::begin(self.disk.clone(), self.home.folder(), depth, &self.log) {
            Ok(writer) => self.saving.writing = Some(writer),
            Err(_) => remove_unfinished(&*self.disk, &self.home.folder()),
        }
        self.saving.writing.is_some()
    }
}
