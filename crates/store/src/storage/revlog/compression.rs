//! Decides which segment is compressed next, and puts the compressed copy in the place of its file.
//!
//! The copy takes the file's name by a rename. Both files are durable and read alike, so a crash may leave either one,
//! and no checkpoint has to know. A segment is compressed only after a durable checkpoint lists it as sealed, because a
//! start cuts a segment back to its listed length, and a compressed file cannot be cut.
//!
//! Compression is optional. It pauses while the disk is nearly full. After any failure the plain file stays in use, and
//! the next start tries again.

use super::compressor::{Compressed, Compression, copy_path};
use super::log::{RevLog, Uncompressed};
use super::segment::Segment;
use crate::error::DiskError;
use std::ops::Range;
use std::sync::Arc;

impl RevLog {
    /// Returns the task to compress the next segment. Returns `None` if no segment is ready, or if the caller has not
    /// yet passed the result of the previous task to [`Self::end_compression`].
    ///
    /// A segment whose last revision lies in `spared` waits for a call with other revisions, unless the disk is nearly full.
    pub fn begin_compression(&mut self, spared: Range<i64>) -> Option<Compression> {
        let queues = &mut self.uncompressed;
        if spared != queues.spared_revisions {
            queues.ready.extend(queues.spared.drain(..));
            queues.spared_revisions = spared.clone();
        }
        if queues.ready.is_empty() || queues.is_under_way || self.has_failed() || !self.has_space_to_compress() {
            return None;
        }

        let has_ample_space = self.scarce_free_bytes().is_none();
        while let Some(id) = self.uncompressed.ready.pop_front() {
            let Some(segment) = self.compressible(id).cloned() else { continue };
            if has_ample_space && spared.contains(&segment.last_revision()) {
                self.uncompressed.spared.push(id);
                continue;
            }
            self.uncompressed.is_under_way = true;
            return Some(Compression { disk: self.disk.clone(), segment, margin_bytes: self.margin_bytes() });
        }
        None
    }

    /// Returns the sealed segment with this id, unless it is damaged or mostly dead. Such a segment will be rewritten, and
    /// its successor gets a turn then.
    fn compressible(&self, id: u32) -> Option<&Arc<Segment>> {
        let found = self.sealed.iter().find(|segment| segment.id() == id);
        found.filter(|segment| !segment.condition().is_suspect() && !self.is_wasteful(segment))
    }

    /// Returns whether a compression is running, or will begin after at most one checkpoint.
    pub(super) fn will_compress(&self) -> bool {
        let Uncompressed { syncing, ready, is_under_way, .. } = &self.uncompressed;
        let is_waiting = self.has_unsynced_segments()
            || !syncing.is_empty()
            || ready.iter().any(|&id| self.compressible(id).is_some());
        *is_under_way || (is_waiting && self.has_space_to_compress())
    }

    /// Replaces a segment's file with its compressed copy. An error is only to be logged: the log remains usable.
    pub fn end_compression(&mut self, compressed: Compressed) -> Result<(), DiskError> {
        let Compressed { segment, copy } = compressed;
        self.uncompressed.is_under_way = false;
        let path = copy_path(&segment);

        // A rewrite or a snapshot may have replaced the segment in the meantime.
        let is_in_use = self.sealed.iter().any(|sealed| Arc::ptr_eq(sealed, &segment)) && !self.has_failed();
        let outcome = match copy {
            Ok(Some(copy)) if is_in_use => match self.disk.rename(&path, segment.path()) {
                Ok(()) => {
                    segment.use_compressed(copy);
                    self.measure();
                    return Ok(());
                }
                Err(error) => Err(DiskError::io(&path, error)),
            },
            Err(error) if is_in_use => Err(error),
            _ => Ok(()),
        };

        // If the copy cannot be removed now, the next start removes it.
        let _ = self.disk.remove(&path);
        outcome
    }

    /// Returns whether sealed segments need a checkpoint before they can be compressed.
    pub fn has_unsynced_segments(&self) -> bool {
        !self.unsynced.is_empty()
    }

    /// Returns the number of sealed segments that wait for their turn, or are being compressed. Spared ones do not count.
    pub fn pending_compressions(&self) -> usize {
        let Uncompressed { syncing, ready, is_under_way, .. } = &self.uncompressed;
        self.unsynced.len() + syncing.len() + ready.len() + usize::from(*is_under_way)
    }

    /// Returns by how much the files are smaller than [`Self::disk_bytes`] because they are compressed.
    pub fn saved_bytes(&self) -> u64 {
        self.sizes.saved_bytes
    }
}
