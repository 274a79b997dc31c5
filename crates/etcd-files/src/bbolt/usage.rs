//! How much of a file its buckets take.

use super::items::{FileError, Item, Page, PageKind};
use super::page::{ELEMENT_BYTES, HEAD_BYTES};

/// Sums over the pages of one kind.
#[derive(Clone, Copy, Debug, Default)]
pub struct PageUsage {
    /// Pages, without their overflow.
    pub pages: u64,
    /// Number of their overflow pages.
    pub overflow: u64,
    /// Their size.
    pub bytes: u64,
    /// The bytes of heads, keys and values.
    pub used_bytes: u64,
}

/// Sums over buckets.
#[derive(Clone, Copy, Debug, Default)]
pub struct Usage {
    /// Branch pages.
    pub branches: PageUsage,
    /// Leaves that have their own page.
    pub leaves: PageUsage,
    /// Leaves that lie in the list of buckets: one for each small bucket.
    pub inline: PageUsage,
    /// Keys with their values.
    pub pairs: usize,
    /// Levels of the highest tree.
    pub depth: usize,
}

impl Usage {
    pub(super) fn count(&mut self, page: &Page, depth: usize) -> Result<(), FileError> {
        self.depth = self.depth.max(depth);
        let sums = match (page.kind(), page.head.id) {
            (PageKind::Branch, _) => &mut self.branches,
            (_, 0) => &mut self.inline,
            _ => &mut self.leaves,
        };
        sums.pages += 1;
        sums.overflow += page.overflow();
        sums.bytes += page.bytes.len() as u64;
        sums.used_bytes += HEAD_BYTES as u64;
        for index in 0..page.count() {
            let (key, item) = page.item(index)?;
            sums.used_bytes += (ELEMENT_BYTES + key.len()) as u64;
            if let Item::Value(value) | Item::Bucket { value, .. } = item {
                sums.used_bytes += value.len() as u64;
                self.pairs += 1;
            }
        }
        Ok(())
    }
}
