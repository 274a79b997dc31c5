//! Decides when the key index is saved to its file.
//!
//! Saving costs as much as the index is large, so a running store saves only after a fixed share of the versions has
//! changed. A store that is closed brings the file up to date. Small stores never save, because a start reads their
//! footers in a moment.

use crate::meta::feature_level::FeatureLevel;
use crate::storage::index_file::{IndexWriter, remove_unused};
use crate::storage::revlog::Fingerprint;
use crate::store::Store;
use std::io;

/// The file is saved again after one change for this many versions in it.
const VERSIONS_PER_CHANGE: u64 = 8;
/// A version that a compaction has pruned or moved counts as this many changes. An appended version only adds itself to
/// the work of the next start, but a compaction makes the whole file useless.
const CHANGES_PER_COMPACTED: u64 = 16;
/// A start reads the last segment anyway. An index file is worth its cost from as many versions on as a segment holds
/// of records with this size: 65,536.
const SMALL_RECORD_BYTES: u32 = 256;
/// The size of the steps of a store that is being closed. The free space is checked between steps.
const CLOSING_STEP_BYTES: usize = 1 << 20;

/// The latest attempt to save the file. A file that the start has found counts as an attempt before the first change.
#[derive(Default)]
pub(super) struct IndexSaving {
    /// The segments that the file covers. The list is empty unless the file was finished.
    covered: Vec<Fingerprint>,
    /// The index's count of appended versions when the attempt began.
    appended: u64,
    /// The index's count of compacted versions when the attempt began.
    compacted: u64,
    writing: Option<IndexWriter>,
    /// A finished file, which the next checkpoint publishes.
    pub(super) written: Option<IndexWriter>,
}

impl IndexSaving {
    pub(super) fn found(covered: Vec<Fingerprint>) -> Self {
        Self { covered, ..Self::default() }
    }
}

impl Store {
    /// Begins to save the file if enough of the index has changed. Returns whether it did.
    pub(super) fn begin_saving_if_due(&mut self) -> bool {
        self.saving.written.is_none() && self.is_saving_due() && self.begin_saving()
    }

    fn is_saving_due(&self) -> bool {
        let (index, minimum) = (&self.core.state.read().index, self.versions_worth_saving());
        let compacted = index.compacted() - self.saving.compacted;
        let changes = index.appended() - self.saving.appended + CHANGES_PER_COMPACTED * compacted;

        // The file covers only sealed segments, so changes that are all in the active segment would leave it the same.
        let sealed = self.log.view().ordered().len().saturating_sub(1);
        let is_same = self.saving.covered.len() == sealed && compacted == 0;
        !is_same && index.versions() >= minimum && changes >= (index.versions() / VERSIONS_PER_CHANGE).max(minimum)
    }

    /// Does one step of saving a file. Returns false if none is being saved.
    pub(super) fn continue_saving(&mut self, bytes_max: usize) -> bool {
        let Some(mut writer) = self.saving.writing.take() else { return false };
        let stepped = match self.log.has_space_for_index() {
            true => writer.step(&self.core.state.read().index, bytes_max),
            false => Err(io::ErrorKind::StorageFull.into()),
        };
        match stepped {
            Ok(true) => self.saving.writing = Some(writer),
            Ok(false) => {
                self.saving.covered.clone_from(&writer.coverage.fingerprints);
                self.saving.written = Some(writer);
            }
            Err(_) => remove_unused(&*self.disk, &self.store_dir.directory()),
        }
        true
    }

    /// Saves at once what the next start needs. The latest checkpoint must be of the present state.
    pub(super) fn save_index(&mut self) {
        let is_large = self.core.state.read().index.versions() >= self.versions_worth_saving();
        if is_large && self.saving.covered != self.log.coverage().fingerprints && self.begin_saving() {
            while self.continue_saving(CLOSING_STEP_BYTES) {}
            if let Some(written) = self.saving.written.take() {
                written.publish();
            }
        }

        if self.saving.writing.take().is_some() {
            remove_unused(&*self.disk, &self.store_dir.directory());
        }
    }

    fn versions_worth_saving(&self) -> u64 {
        (self.config.revlog.segment_bytes / SMALL_RECORD_BYTES).max(1).into()
    }

    /// Begins a new file in place of any that is not published yet. Returns whether it did.
    fn begin_saving(&mut self) -> bool {
        // A checkpoint in progress may be about to rename the previous file.
        let is_possible = self.reader().cluster().feature_level() >= FeatureLevel::V0_3
            && !self.is_checkpoint_under_way
            && !self.log.has_failed()
            && self.compaction.is_between_stages(&self.log);
        if !is_possible {
            return false;
        }

        // A failed attempt counts, too, so that a full disk is not tried again and again.
        self.saving = {
            let index = &self.core.state.read().index;
            IndexSaving { appended: index.appended(), compacted: index.compacted(), ..IndexSaving::default() }
        };
        match IndexWriter::begin(self.disk.clone(), self.store_dir.directory(), &self.log) {
            Ok(writer) => self.saving.writing = Some(writer),
            Err(_) => remove_unused(&*self.disk, &self.store_dir.directory()),
        }
        self.saving.writing.is_some()
    }
}
