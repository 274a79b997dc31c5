//! Finds what a member's write-ahead log adds to its store when either may be damaged, and applies it to a copy of that store.
//!
//! Entries count even if the member did not know them to be committed, since they may have been acknowledged. Changes of
//! members do not count, because the copy begins a new cluster.

#[cfg(test)]
mod tests;

use crate::wal::{Identity, Recovered, Wal, batch_of, read_fragments};
use bytes::Bytes;
use quorate_proto::quoratepb::{Checkpoint, LogEntry};
use quorate_store::error::DiskError;
use quorate_store::storage::disk::Disk;
use quorate_store::store::Store;
use quorate_store::store::salvage::{Losses, Replay};

/// How much is known about the end of a log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LogEnd {
    /// The member marked the end when it stopped.
    Marked,
    /// The member crashed or still runs. Damage to its last writes would look like writes that it never finished.
    Unmarked,
    /// Entries may be missing because of the described damage.
    Lost(String),
}

/// The readable part of a log.
pub struct SalvagedLog {
    /// The log's member. The ids are 0 if they are lost.
    pub identity: Identity,
    /// The entries that follow the store's checkpoint.
    pub entries: Vec<LogEntry>,
    /// The commands of all readable entries, in which the values of corrupt records may be found.
    pub batches: Vec<(u64, Bytes)>,
    /// The highest term in the log.
    pub term: u64,
    /// The highest index that the log calls committed.
    pub commit: u64,
    /// Whether `entries` reaches the end.
    pub end: LogEnd,
}

impl SalvagedLog {
    /// Reads the log of a member that is not running. Damage is reported in `end`, and only other errors fail the call.
    pub fn read(disk: &dyn Disk, directory: &str, checkpoint: &Checkpoint) -> Result<Self, DiskError> {
        let applied = checkpoint.applied_index;
        let damage = match Wal::read(disk, directory) {
            Ok(Some((identity, log))) => {
                return Ok(
                    match log.check_contains_applied(
                        directory,
                        (applied, checkpoint.applied_term),
                        checkpoint.received_index,
                    ) {
                        Ok(()) => Self::from_intact(identity, &log, applied),
                        Err(gap) => Self {
                            entries: Vec::new(),
                            end: LogEnd::Lost(gap.to_string()),
                            ..Self::from_intact(identity, &log, applied)
                        },
                    },
                );
            }
            Ok(None) => "there is no log; if it lies elsewhere, name its directory (--old-wal-dir)".to_owned(),
            Err(damage @ DiskError::Corrupt { .. }) => damage.to_string(),
            Err(error) => return Err(error),
        };

        // The damage loses nothing if the store has applied all entries in the damaged part.
        let identity = Wal::identity_of(disk, directory).ok().flatten().unwrap_or_default();
        let fragments = read_fragments(disk, directory, identity)?;
        let continues = |log: &Recovered| match log.entries.first() {
            Some(first) if first.index == applied + 1 => first.term >= checkpoint.applied_term,
            _ => applied > 0 && log.term_at(applied) == Some(checkpoint.applied_term),
        };
        let usable = fragments.iter().rposition(continues);
        let mut salvaged =
            Self::from_intact(identity, usable.map_or(&Recovered::default(), |found| &fragments[found]), applied);
        if usable != Some(fragments.len() - 1) {
            salvaged.end = LogEnd::Lost(damage);
        }

        salvaged.batches = fragments.iter().flat_map(Recovered::batches).collect();
        for Recovered { hard_state, entries, .. } in &fragments {
            salvaged.term = entries.iter().map(|entry| entry.term).fold(salvaged.term.max(hard_state.term), u64::max);
            salvaged.commit = salvaged.commit.max(hard_state.commit);
        }
        Ok(salvaged)
    }

    /// Builds the result from a log that lacks no entry after the index `applied`.
    pub fn from_intact(identity: Identity, log: &Recovered, applied: u64) -> Self {
        Self {
            identity,
            entries: log.entries.iter().filter(|entry| entry.index > applied).cloned().collect(),
            batches: log.batches(),
            term: log.hard_state.term,
            commit: log.hard_state.commit,
            end: if log.clean { LogEnd::Marked } else { LogEnd::Unmarked },
        }
    }

    /// Applies the entries to the copy that `replay` came from. Returns the revision that they reach, and the losses.
    pub fn apply(&self, store: &mut Store, mut replay: Replay) -> Result<(i64, Losses), DiskError> {
        for entry in &self.entries {
            match batch_of(entry) {
                Some(batch) => replay.apply(store, entry.index, entry.term, batch)?,
                None => store.apply_empty(entry.index, entry.term),
            }
        }

        let reached = store.reader().applied_index();
        for (_, batch) in self.batches.iter().filter(|(index, _)| *index > reached) {
            replay.skip(store, batch.clone());
        }
        Ok((store.reader().revision(), replay.finish(store)?))
    }
}
