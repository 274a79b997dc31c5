//! The scrub's checks and repairs of a segment's file that concern no record: its length and its header.

use super::{File, Segment};
use crate::error::DiskError;
use crate::storage::disk::DiskFile;
use crate::storage::revlog::header::{HEADER_BYTES, encode_header};
use crate::storage::revlog::unreadable::read_unless_lost;

impl Segment {
    /// Writes the header again if it is corrupt, and likewise the two directories of a compressed file.
    pub(crate) fn repair_ends(&self) -> Result<(), DiskError> {
        if let Some(file) = self.compressed() {
            return file.write_ends(self.id).map_err(|error| self.io(error));
        }

        if self.written() < HEADER_BYTES.into() {
            return Ok(());
        }
        let file = self.file().map_err(|error| self.io(error))?;
        let header = encode_header(self.id);
        if self.header_of(&*file)? == header {
            return Ok(());
        }
        file.write_at(&header, 0).map_err(|error| self.io(error))?;

        // While the log's writer still has to sync the file, a second sync could take an error away from it.
        if self.is_durable() { self.sync() } else { Ok(()) }
    }

    /// Returns whether [`Self::repair_ends`] has something to repair.
    pub(crate) fn has_corrupt_ends(&self) -> bool {
        match self.compressed() {
            Some(file) => file.wrong_ends(self.id).is_ok_and(|ends| !ends.is_empty()),
            None => self
                .file()
                .is_ok_and(|file| self.header_of(&*file).is_ok_and(|header| header != encode_header(self.id))),
        }
    }

    /// Gives a sealed plain file that was cut off its length back. The lost bytes then read as zeros, and are repaired
    /// like any other damage.
    pub(crate) fn restore_length(&self) -> Result<(), DiskError> {
        let file = match &*self.file.read() {
            File::Plain(file) => file.clone(),
            File::Postponed(_) | File::Compressed(_) => return Ok(()),
        };
        if self.is_durable() && file.len().map_err(|error| self.io(error))? < self.written() {
            file.set_len(self.written()).map_err(|error| self.io(error))?;
        }
        Ok(())
    }

    /// Reads the header of `file`. The result is empty if the disk has lost it.
    fn header_of(&self, file: &dyn DiskFile) -> Result<Vec<u8>, DiskError> {
        let header = read_unless_lost(file, 0, HEADER_BYTES as usize).map_err(|error| self.io(error))?;
        Ok(header.unwrap_or_default())
    }
}
