//! Reads the file of a compressed segment as it is stored, so that it can be sent or verified without decompressing it.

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

/// The checksum that the file of a compressed segment has now. If the file has not changed since all of its records were
/// verified, they are still intact. Reading it for that costs a small part of decompressing it.
pub(crate) struct StoredChecksum {
    stored: StoredFile,
    checksum: u32,
}

impl StoredChecksum {
    pub(crate) fn proves_intact(&self) -> bool {
        let StoredFile { segment, file } = &self.stored;
        file.was_intact_with(self.checksum) && !segment.condition.is_foreign()
    }

    /// Notes that the caller has verified all records since the checksum was read. A patch may have hidden damage from it.
    pub(crate) fn confirm(&self) {
        let StoredFile { segment, file } = &self.stored;
        if !segment.condition.is_patched() {
            file.set_intact_checksum(self.checksum);
        }
    }
}

impl Segment {
    /// Reads all records without decompressing them. Returns `None` if the file is not compressed, or cannot be read.
    pub(crate) fn read_stored_checksum(self: &Arc<Self>) -> Option<StoredChecksum> {
        let file = self.compressed()?;
        let checksum = file.read_stored_checksum().ok()?;
        Some(StoredChecksum { stored: StoredFile { segment: self.clone(), file }, checksum })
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
