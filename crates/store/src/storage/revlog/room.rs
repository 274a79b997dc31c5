//! Keeps background work from filling the disk, because a write that finds it full stops the member.
//!
//! Compression and the index file are optional, and leave a margin free. A rewrite frees space in the end, but first
//! needs more: its output is a plain file, and its sources stay until the next checkpoint.

use super::log::RevLog;
use crate::storage::disk::Disk;

/// Rewrites follow each other without a pause while the disk has room for this many segments.
const AMPLE_SEGMENTS: u64 = 4;

/// Returns whether at least `bytes` are free. A disk that does not say has enough.
pub(super) fn has_room(disk: &dyn Disk, bytes: u64) -> bool {
    disk.free_bytes().is_none_or(|free| free >= bytes)
}

impl RevLog {
    /// Returns the free space that optional work leaves for the writes of clients.
    pub(super) fn margin_bytes(&self) -> u64 {
        u64::from(self.config.segment_bytes) / 2
    }

    pub(super) fn has_room_to_compress(&self) -> bool {
        has_room(&*self.disk, 2 * self.margin_bytes())
    }

    /// Returns whether the index file may grow. Unlike compression it frees nothing, so it leaves room for that, too.
    pub(crate) fn has_room_for_index(&self) -> bool {
        has_room(&*self.disk, 4 * self.margin_bytes())
    }

    /// Returns whether the next rewrite must wait for space. `compresses` says whether the store compresses its segments.
    pub(crate) fn rewrite_awaits_room(&self, compresses: bool) -> bool {
        if self.is_rewriting() || has_room(&*self.disk, AMPLE_SEGMENTS * u64::from(self.config.segment_bytes)) {
            return false;
        }

        // The previous rewrite has not given its space back until its sources are deleted and its output is compressed.
        if self.retired_bytes() > 0 || (compresses && self.will_compress()) {
            return true;
        }

        // Compressed sources may be smaller than their output, which then must fit with the margin.
        let sources = &self.sealed[self.next_sources().unwrap_or_default()];
        let output_bytes: u64 = sources.iter().map(|source| self.live_bytes_of(source)).sum();
        let source_bytes: u64 = sources.iter().map(|source| source.length() - source.saved_bytes()).sum();
        let is_compressed = sources.iter().any(|source| source.compressed().is_some());
        let margin = if output_bytes > source_bytes { self.margin_bytes() } else { 0 };
        is_compressed && !has_room(&*self.disk, output_bytes + margin)
    }
}
