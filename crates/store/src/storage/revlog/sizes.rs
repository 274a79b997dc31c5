//! The cached size of the log. The store asks for the size after every log entry, so the sums are kept up to date
//! instead of being computed on each call.
//!
//! The length of the active segment changes with every record. It is left out here and added when a size is requested.

use super::log::{Named, RevLog};

/// Sums that change only when the list of segments changes or a record is marked dead.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Sizes {
    /// Bytes of the records in sealed segments.
    pub(super) record_bytes: u64,
    /// Bytes of the files of sealed and retired segments.
    pub(super) file_bytes: u64,
    /// Bytes of the files of retired segments that cannot be deleted before another checkpoint is durable.
    pub(super) retired_bytes: u64,
    /// Bytes of the dead records in the sealed segments and the active segment.
    pub(super) dead_bytes: u64,
    /// The part of `file_bytes` that compression saves.
    pub(super) saved_bytes: u64,
}

impl RevLog {
    /// Recomputes the sums. It must be called whenever the list of segments changes.
    pub(super) fn measure(&mut self) {
        let (mut retired_bytes, mut free_bytes) = (0, 0);
        for retired in &self.retired {
            *(if retired.named == Named::No { &mut free_bytes } else { &mut retired_bytes }) +=
                retired.segment.length();
        }

        let files = self.sealed.iter().chain(self.retired.iter().map(|retired| &retired.segment));
        self.sizes = Sizes {
            saved_bytes: files.map(|segment| segment.saved_bytes()).sum(),
            record_bytes: self.sealed.iter().map(|segment| segment.record_bytes()).sum(),
            file_bytes: self.sealed.iter().map(|segment| segment.length()).sum::<u64>() + retired_bytes + free_bytes,
            retired_bytes,
            dead_bytes: self.ordered().map(|segment| self.dead_bytes_of(segment)).sum(),
        };
    }
}
