//! Holds the committed entries that arrive while the store is in quarantine, until a replacement store can apply them.
//!
//! The replacement store gets every entry that it has not applied yet, in log order. The total size of the held entries
//! is bounded.

use crate::api::{CommittedEntry, Payload};
use std::collections::VecDeque;

/// Maximum number of bytes of committed entries that are held while the store is in quarantine.
const HELD_BYTES_MAX: usize = 1 << 30;

/// The committed entries that wait, in log order, until the quarantined store is replaced.
#[derive(Debug, Default)]
pub(super) struct WaitingEntries {
    entries: VecDeque<CommittedEntry>,
    bytes: usize,
}

/// The error when more than [`HELD_BYTES_MAX`] bytes of committed entries wait for a quarantined store to be replaced.
/// The process must then restart. After the restart, it reads the entries again from its write-ahead log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct TooMany;

impl WaitingEntries {
    /// Adds entries to the end of the queue. Returns an error if the queue then exceeds [`HELD_BYTES_MAX`].
    pub(super) fn hold(&mut self, entries: impl IntoIterator<Item = CommittedEntry>) -> Result<(), TooMany> {
        for entry in entries {
            self.bytes += match &entry.payload {
                Payload::Commands(bytes) | Payload::Members { change: bytes, .. } => bytes.len(),
                Payload::Empty => 0,
            };
            self.entries.push_back(entry);
        }
        if self.bytes > HELD_BYTES_MAX { Err(TooMany) } else { Ok(()) }
    }

    /// Returns the entries that the replacement store still has to apply. `index` is that store's last applied index.
    pub(super) fn release(self, index: u64) -> impl Iterator<Item = CommittedEntry> {
        self.entries.into_iter().filter(move |entry| entry.index > index)
    }
}
