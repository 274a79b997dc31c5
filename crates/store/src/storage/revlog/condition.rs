//! Tracks damage to a segment's file, and holds the patches that are read in place of corrupt records.
//!
//! A *patch* is an intact copy of a corrupt record from another member or the log which `crate::store::record_repair` has
//! verified. It is byte for byte what the log's writer once wrote at that offset, so readers cannot distinguish it from the file.
//! Patches stay in memory until the segment is rewritten.

use super::footer::Footer;
use crate::error::DiskError;
use bytes::Bytes;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::{Acquire, Release};

/// A callback that fills a buffer with the raw bytes of the file at an offset.
type FillFromFile<'a> = dyn Fn(&mut [u8], u64) -> Result<(), DiskError> + 'a;

/// The known damage of a segment, and its patches.
#[derive(Default)]
pub(crate) struct Condition {
    /// Whether a read has found damage since the segment was last examined.
    is_suspect: AtomicBool,
    /// Whether the damaged file was examined, so that its live records can and should be moved to a new file.
    needs_rewrite: AtomicBool,
    /// Whether the file holds intact records that are not the ones this store wrote. No single one can be told wrong.
    is_foreign: AtomicBool,
    /// The live records according to the key index, if the file's own footer is corrupt.
    substitute_footer: Mutex<Option<Footer>>,
    /// Whether a rewrite has replaced the segment, or has made it and the key index does not point to all of its records yet.
    is_moving: AtomicBool,
    is_patched: AtomicBool,
    /// The patches, keyed by their offset in the segment.
    patches: Mutex<BTreeMap<u64, Bytes>>,
}

impl Condition {
    pub(super) fn suspect(&self) {
        self.is_suspect.store(true, Release);
    }

    pub(crate) fn is_suspect(&self) -> bool {
        self.is_suspect.load(Acquire)
    }

    pub(super) fn mark_foreign(&self) {
        self.is_foreign.store(true, Release);
    }

    pub(crate) fn is_foreign(&self) -> bool {
        self.is_foreign.load(Acquire)
    }

    pub(crate) fn needs_rewrite(&self) -> bool {
        self.needs_rewrite.load(Acquire)
    }

    /// Records that the segment was examined and that none of its live records still needs repair. The segment can then
    /// be rewritten.
    pub(crate) fn mark_examined(&self) {
        self.needs_rewrite.store(true, Release);
        self.is_suspect.store(false, Release);
    }

    /// Records that a rewrite failed at a corrupt record, so the segment must be examined again.
    pub(super) fn note_failed_rewrite(&self) {
        self.needs_rewrite.store(false, Release);
    }

    pub(crate) fn set_moving(&self, is_moving: bool) {
        self.is_moving.store(is_moving, Release);
    }

    pub(crate) fn is_moving(&self) -> bool {
        self.is_moving.load(Acquire)
    }

    pub(crate) fn set_substitute_footer(&self, footer: Footer) {
        *self.substitute_footer.lock() = Some(footer);
    }

    pub(super) fn substitute_footer(&self) -> Option<Footer> {
        self.substitute_footer.lock().clone()
    }

    /// Adds a patch. Later reads at `offset` return `record` instead of the file's bytes.
    pub(crate) fn patch(&self, offset: u32, record: Bytes) {
        self.patches.lock().insert(offset.into(), record);
        self.is_patched.store(true, Release);
    }

    pub(super) fn is_patched(&self) -> bool {
        self.is_patched.load(Acquire)
    }

    /// Fills `target` with the segment's bytes from `offset` on. Patched ranges are never read from the file.
    pub(super) fn fill(&self, target: &mut [u8], offset: u64, from_file: &FillFromFile<'_>) -> Result<(), DiskError> {
        let end = offset + target.len() as u64;
        let patches: Vec<(u64, Bytes)> = {
            // A patch that begins before `offset` may reach into the range.
            let all = self.patches.lock();
            let first = all.range(..=offset).next_back().map_or(0, |(&start, _)| start);
            all.range(first..end).map(|(&start, patch)| (start, patch.clone())).collect()
        };

        let mut position = offset;
        for (start, patch) in patches {
            let (low, high) = (position.max(start), end.min(start + patch.len() as u64));
            if low < high {
                from_file(&mut target[(position - offset) as usize..(low - offset) as usize], position)?;
                target[(low - offset) as usize..(high - offset) as usize]
                    .copy_from_slice(&patch[(low - start) as usize..(high - start) as usize]);
                position = high;
            }
        }
        from_file(&mut target[(position - offset) as usize..], position)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn patches_come_in_place_of_the_file_in_every_cut() {
        let condition = Condition::default();
        let mut whole: Vec<u8> = vec![b'.'; 40];
        for (offset, patch) in [(3, "abc"), (6, "de"), (20, "fghij"), (39, "k")] {
            condition.patch(offset, Bytes::from_static(patch.as_bytes()));
            whole[offset as usize..offset as usize + patch.len()].copy_from_slice(patch.as_bytes());
        }
        for start in 0..40 {
            for end in start..=40 {
                let mut target = vec![0; end - start];
                let from_file = |target: &mut [u8], offset: u64| {
                    let range = offset as usize..offset as usize + target.len();
                    assert!(whole[range].iter().all(|byte| *byte == b'.'), "a patched byte is asked of the file");
                    target.fill(b'.');
                    Ok(())
                };
                condition.fill(&mut target, start as u64, &from_file).unwrap();
                assert_eq!(target, whole[start..end], "{start}..{end}");
            }
        }
    }
}
