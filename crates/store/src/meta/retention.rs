//! How much history automatic compaction keeps. `member/compactor.rs` applies it, because that needs a clock.

use std::time::Duration;

/// The value of `--auto-compaction-mode` and `--auto-compaction-retention`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AutoCompaction {
    /// Keeps the revisions that are younger than this.
    Periodic(Duration),
    /// Keeps this many of the newest revisions.
    Revision(i64),
}
