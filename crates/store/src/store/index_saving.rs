//! Decides when the key index is saved to its file.
//!
//! Saving costs as much as the index is large, so a running store saves only after a fixed share of the index has
//! changed. A store that is closed saves whenever the file is out of date. Small stores never save, because a start
//! reads their footers in a moment.

use crate::meta::feature_level::FeatureLevel;
use crate::storage::index_file::{IndexWriter, remove_unfinished};
use crate::storage::key_index::KeyIndex;
use crate::storage::revlog::Fingerprint;
use crate::store::Store;
use std::io;

/// Each change pays for saving this many keys with their newest versions.
const KEYS_PER_CHANGE: u64 = 8;
/// Each change pays for saving this many older versions, which are smaller than keys and quicker to copy.
const OLDER_VERSIONS_PER_CHANGE: u64 = 32;
/// A version that a compaction has pruned or moved counts as this many changes. An appended version only adds itself to
/// the work of the next start, but a compaction makes the whole file useless.
const CHANGES_PER_COMPACTED: u64 = 16;
/// A start reads the last segment anyway. An index file is worth its cost from as many versions on as a segment holds
/// of records with this size: 65,536.
const SMALL_RECORD_BYTES: u32 = 256;
/// The size of the steps of a store that is being closed. The free space is checked between steps.
const CLOSING_STEP_BYTES: usize = 1 << 20;

/// The state of the index file.
#[derive(Default)]
pub(super) struct IndexSaving {
    /// The segments that the newest file covers.
    covered: Vec<Fingerprint>,
    /// The value of [`changes`] when the newest file was begun.
    changes: u64,
    writing: Option<IndexWriter>,
    /// A finished file, which the next checkpoint publishes.
    pub(super) written: Option<IndexWriter>,
}

impl IndexSaving {
    /// Creates the state for a store whose `covered` segments were loaded from the file.
    pub(super) fn new(covered: Vec<Fingerprint>) -> Self {
        Self { covered, ..Self::default() }
    }
}

/// Returns a weighted count of all changes since the index was created or imported.
fn changes(index: &KeyIndex) -> u64 {
    index.appended() + CHANGES_PER_COMPACTED * index.compacted()
}

impl Store {
    /// Begins to save the index if enough of it has changed. Returns whether it did.
    pub(super) fn begin_saving_if_due(&mut self) -> bool {
        let is_due = {
            let (index, minimum) = (&self.core.state.read().index, self.versions_worth_saving());
            let cost = index.keys() / KEYS_PER_CHANGE + (index.versions() - index.keys()) / OLDER_VERSIONS_PER_CHANGE;
            index.versions() >= minimum && changes(index) - self.saving.changes >= cost.max(minimum)
        };
        is_due && self.saving.written.is_none() && self.begin_saving()
    }

    /// Does one step of saving the index. Returns false if it is not being saved.
    pub(super) fn continue_saving(&mut self, bytes_max: usize) -> bool {
        let Some(mut writer) = self.saving.writing.take() else { return false };
        let stepped = match self.log.has_room_for_index() {
            true => writer.step(&self.core.state.read().index, bytes_max),
            false => Err(io::ErrorKind::StorageFull.into()),
        };
        match stepped {
            Ok(true) => self.saving.writing = Some(writer),
            Ok(false) => {
                self.saving.covered.clone_from(&writer.coverage.fingerprints);
                self.saving.written = Some(writer);
            }
            Err(_) => remove_unfinished(&*self.disk, &self.home.folder()),
        }
        true
    }

    /// Saves the index at once, unless the store is small or the file is up to date. The latest checkpoint must be
    /// of the present state.
    pub(super) fn save_index(&mut self) {
        let is_large = self.core.state.read().index.versions() >= self.versions_worth_saving();
        if is_large && self.saving.covered != self.log.coverage().fingerprints {
            self.begin_saving();
        }
        while self.continue_saving(CLOSING_STEP_BYTES) {}
        if let Some(written) = self.saving.written.take() {
            written.publish();
        }
    }

    fn versions_worth_saving(&self) -> u64 {
        (self.config.revlog.segment_bytes / SMALL_RECORD_BYTES).max(1).into()
    }

    /// Begins a new file in place of any that is not published yet. Returns whether it did.
    fn begin_saving(&mut self) -> bool {
        // A checkpoint in progress may be about to rename the previous file.
        let is_possible = self.reader().feature_level() >= FeatureLevel::V0_3
            && !self.is_checkpoint_under_way
            && !self.log.has_failed()
            && self.compaction.is_between_stages(&self.log);
        if !is_possible {
            return false;
        }

        // A failed attempt counts, too, so that a full disk is not tried again and again.
        self.saving = IndexSaving { changes: changes(&self.core.state.read().index), ..IndexSaving::default() };
        match IndexWriter::begin(self.disk.clone(), self.home.folder(), &self.log) {
            Ok(writer) => self.saving.writing = Some(writer),
            Err(_) => remove_unfinished(&*self.disk, &self.home.folder()),
        }
        self.saving.writing.is_some()
    }
}
