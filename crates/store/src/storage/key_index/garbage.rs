//! Deferred freeing of index memory. A compaction puts the leaves that it replaces into a queue, and the owner of the
//! queue decides how fast they are freed.

use super::leaf::Leaf;
use std::collections::VecDeque;

/// Memory that the index has stopped using. It is freed only on request, because freeing gigabytes at once keeps the
/// machine busy and can even stall a virtual machine.
#[derive(Default)]
pub struct Garbage {
    leaves: VecDeque<Leaf>,
    /// Total heap memory of `leaves`.
    bytes: usize,
}

impl Garbage {
    /// Adds a leaf that was removed from the index.
    pub(super) fn push(&mut self, leaf: Leaf) {
        self.bytes += leaf.heap_bytes();
        self.leaves.push_back(leaf);
    }

    /// Returns the number of bytes that wait to be freed.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Frees about `bytes` bytes, starting with the oldest leaves.
    pub fn free(&mut self, bytes: usize) {
        let rest = self.bytes.saturating_sub(bytes);
        while self.bytes > rest
            && let Some(leaf) = self.leaves.pop_front()
        {
            self.bytes -= leaf.heap_bytes();
        }
        if self.leaves.is_empty() {
            debug_assert_eq!(self.bytes, 0, "`bytes` is the sum over the leaves");
            self.leaves = VecDeque::new();
        }
    }
}
