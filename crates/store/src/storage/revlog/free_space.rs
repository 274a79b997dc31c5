//! Keeps background work from filling the disk, because a write that finds it full stops the member.
//!
//! Compression and the index file are optional, and leave a margin free. A rewrite frees space in the end, but first
//! needs more: its output is a plain file, and its sources stay until the next checkpoint.

use super::log::RevLog;
use super::segment::Segment;
use crate::storage::disk::has_free_space;

/// Rewrites follow each other without a pause while the disk has room for this many segments.
const AMPLE_SEGMENTS: u64 = 4;

/// The reason why the next rewrite must wait for disk space.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LowDiskSpace {
    /// The previous rewrite will free space once its sources are deleted and its output is compressed.
    Temporary,
    /// No segment that should be rewritten fits into the free space.
    Persistent,
}

impl RevLog {
    /// Returns the free space that optional work leaves for the writes of clients.
    pub(super) fn margin_bytes(&self) -> u64 {
        u64::from(self.config.segment_bytes) / 2
    }

    pub(super) fn has_space_to_compress(&self) -> bool {
        has_free_space(&*self.disk, 2 * self.margin_bytes())
    }

    /// Returns whether the index file may grow. Unlike compression it frees nothing, so it leaves room for that, too.
    pub(crate) fn has_space_for_index(&self) -> bool {
        has_free_space(&*self.disk, 4 * self.margin_bytes())
    }

    /// Returns the free space, if it is so little that rewrites must be chosen by their size.
    pub(super) fn scarce_free_bytes(&self) -> Option<u64> {
        self.disk.free_bytes().filter(|&free| free < self.ample_bytes())
    }

    fn ample_bytes(&self) -> u64 {
        AMPLE_SEGMENTS * u64::from(self.config.segment_bytes)
    }

    /// Returns whether the replaced files must go even if that takes a large checkpoint: a defragmentation waits for it, a
    /// restart would meet damage that is already repaired, or the disk may soon lack the room for that checkpoint.
    pub(crate) fn is_release_urgent(&self, checkpoint_bytes: u64) -> bool {
        self.is_defragmenting()
            || self.retired.iter().any(|retired| retired.segment.condition().needs_rewrite())
            || !has_free_space(&*self.disk, self.ample_bytes() + 2 * checkpoint_bytes)
    }

    /// Returns whether a checkpoint fits. It replaces one of its two files at a time.
    pub(crate) fn has_space_for_checkpoint(&self, checkpoint_bytes: u64) -> bool {
        has_free_space(&*self.disk, checkpoint_bytes + self.margin_bytes())
    }

    /// Returns whether a segment may be rewritten while only `free` bytes are left. Its output must leave the margin
    /// free. A small output that is certain to save space may leave less, so that a full disk can still be emptied.
    pub(super) fn can_rewrite(&self, segment: &Segment, free: u64) -> bool {
        let output_bytes = self.live_bytes_of(segment);
        let grows = output_bytes > segment.length() - segment.saved_bytes();
        let left_bytes = if grows { self.margin_bytes() } else { self.margin_bytes().min(output_bytes) };
        output_bytes + left_bytes <= free
    }

    /// Returns why the next rewrite must wait for space, if it must. `compresses` says whether the store compresses its
    /// segments.
    pub(crate) fn low_disk_space(&self, compresses: bool) -> Option<LowDiskSpace> {
        if self.is_rewriting() || self.scarce_free_bytes().is_none() {
            return None;
        }
        if self.retired_bytes() > 0 || (compresses && self.will_compress()) {
            return Some(LowDiskSpace::Temporary);
        }

        let can_begin = self.next_sources().is_some() || self.is_active_wasteful();
        (!can_begin && self.has_wasteful_segment()).then_some(LowDiskSpace::Persistent)
    }
}
