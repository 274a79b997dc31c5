//! Reads the file of a compressed segment as it is stored, so that a snapshot can send it without decompressing it.

use super::Segment;
use crate::error::DiskError;
use crate::storage::revlog::compressed::CompressedFile;
use std::sync::Arc;

/// The compressed file of a segment.
pub(crate) struct StoredFile {
    segment: Arc<Segment>,
    file: Arc<CompressedFile>,
}

impl StoredFile {
    /// Returns the length of the file.
    pub(crate) fn bytes(&self) -> u64 {
        self.file.file_bytes()
    }

    /// Reads `length` bytes of the file at `offset`.
    pub(crate) fn read(&self, offset: u64, length: usize) -> Result<Vec<u8>, DiskError> {
        self.file.read_stored(offset, length).map_err(|error| self.segment.io(error))
    }
}

impl Segment {
    pub(crate) fn is_compressed(&self) -> bool {
        self.compressed().is_some()
    }

    /// Returns the compressed file, unless it has damage that reading the segment hides: a record that is repaired only in
    /// memory, or a corrupt header, directory or list of checksums. The caller must have verified the records and the footer.
    pub(crate) fn intact_compressed_file(self: &Arc<Self>) -> Option<StoredFile> {
        let file = self.compressed()?;
        let is_intact = !self.condition.is_patched()
            && file.wrong_ends(self.id).is_ok_and(|ends| ends.is_empty())
            && file.read_checksums().is_some();
        is_intact.then(|| StoredFile { segment: self.clone(), file })
    }
}
