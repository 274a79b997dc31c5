//! Read access to the wall-clock times of revisions.

use crate::meta::times::UnknownTime;
use crate::mvcc::state::Core;

/// Reads the wall-clock times of revisions. Each call sees the newest applied state.
#[derive(Clone, Copy)]
pub struct TimeReader<'a> {
    pub(super) core: &'a Core,
}

impl TimeReader<'_> {
    /// Returns the newest revision for which the store has recorded a wall-clock time, or 0 if there is none.
    pub fn marked_revision(&self) -> i64 {
        self.core.state.read().times.newest()
    }

    /// Returns the revision that was current at a time, given in seconds since 1970.
    pub fn revision_at(&self, unix_s: i64) -> Result<i64, UnknownTime> {
        self.core.state.read().times.revision_at(unix_s)
    }

    /// Returns the earliest time at which the store is known to have reached `revision`, in seconds since 1970.
    pub fn time_of(&self, revision: i64) -> Option<i64> {
        self.core.state.read().times.time_of(revision)
    }
}
