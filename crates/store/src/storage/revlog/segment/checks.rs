//! The scrub's checks and repairs of a segment's file that concern no record: its name, its length and its header.

use super::{File, Segment};
use crate::error::DiskError;
use crate::storage::disk::{Disk, DiskFile, put_back};
use crate::storage::revlog::header::{COMPRESSED_VERSION, HEADER_BYTES, encode_header, encode_header_of};
use crate::storage::revlog::unreadable::read_unless_lost;
use std::io;

impl Segment {
    /// Writes the header again if it is broken, and likewise the two directories of a compressed file.
    pub(crate) fn repair_ends(&self) -> Result<(), DiskError> {
        if let Some(file) = self.compressed() {
            return file.write_ends(self.id).map_err(|error| self.io(error));
        }

        let file = self.file();
        let header = encode_header(self.id);
        let is_written = self.written() >= HEADER_BYTES.into();
        if !is_written || self.header_of(&*file)? == header {
            return Ok(());
        }
        file.write_at(&header, 0).map_err(|error| self.io(error))?;

        // While the log's writer still has to sync the file, a second sync could take an error away from it.
        if self.is_durable() { self.sync() } else { Ok(()) }
    }

    /// Returns an error if the file was deleted or moved away, or if another file has taken its name. The open file can
    /// still be read.
    pub(crate) fn check_presence(&self, disk: &dyn Disk) -> Result<(), DiskError> {
        let is_plain = self.compressed().is_none();
        let own = self.file().identity();
        let named = match disk.open(&self.path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Err(self.corrupt(0, "the file is gone")),
            opened => opened.map_err(|error| self.io(error))?,
        };
        if named.identity() == own {
            return Ok(());
        }

        // The compressed copy of a plain file takes the name a moment before it is in use.
        if is_plain && self.header_of(&*named)? == encode_header_of(self.id, COMPRESSED_VERSION) {
            return Ok(());
        }
        Err(self.corrupt(0, "another file than the one in use"))
    }

    /// Writes the file again if it has lost its name. Returns whether it had. Nothing may be appended afterwards.
    pub(crate) fn put_back(&self, disk: &dyn Disk) -> Result<bool, DiskError> {
        put_back(disk, &self.path, &*self.compressed().map_or_else(|| self.file(), |file| file.stored()))
    }

    /// Returns whether [`Self::repair_ends`] has something to repair.
    pub(crate) fn has_broken_ends(&self) -> bool {
        match self.compressed() {
            Some(file) => file.wrong_ends(self.id).is_ok_and(|ends| !ends.is_empty()),
            None => self.header_of(&*self.file()).is_ok_and(|header| header != encode_header(self.id)),
        }
    }

    /// Gives a sealed plain file that was cut off its length back. The lost bytes then read as zeros, and are repaired
    /// like any other damage.
    pub(crate) fn restore_length(&self) -> Result<(), DiskError> {
        let file = match &*self.file.read() {
            File::Plain(file) => file.clone(),
            File::Compressed(_) => return Ok(()),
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
