//! A small LRU cache of recently read pieces of the log.
//!
//! After a restart, many watchers want the same history, but their clients consume it at different speeds. With the
//! cache, their events are still read and encoded only once.
//!
//! The cache is bounded. It is cleared when a snapshot replaces the store, and when no watcher waits for a read.

use super::event::EventRecord;
use super::history::{self, Missing, Piece};
use crate::mvcc::state::Core;
use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering::Acquire;

/// Limit on the bytes of records that one read of the revision log (a [`Piece`]) returns. A read exceeds it only to
/// complete its last revision.
const PIECE_BYTES: usize = 1 << 20;
/// Maximum number of [`Piece`]s of history in the cache.
const PIECES_MAX: usize = 4;

/// The result of [`Recent::read`]: a slice of a [`Piece`] of history. A cached piece may hold more revisions than the
/// caller asked for, so `events` selects the requested ones.
pub(super) struct Part {
    piece: Arc<Piece>,
    events: Range<usize>,
    /// The revision at which the next read must start. `events` covers all requested changes up to `next - 1`.
    pub(super) next: i64,
}

impl Part {
    /// Returns the changes in order. They form whole revisions.
    pub(super) fn events(&self) -> &[Arc<EventRecord>] {
        &self.piece.events[self.events.clone()]
    }
}

/// A piece in the cache.
struct Cached {
    /// First revision that the piece covers.
    first: i64,
    piece: Arc<Piece>,
}

/// An LRU cache of the results of recent reads from the revision log.
#[derive(Default)]
pub(super) struct Recent {
    /// The number of snapshots that the store had installed ([`Core::installs`]) when the cached history was read. If
    /// that number changes, a snapshot has replaced the store, and `read` clears the cache.
    installs: u64,
    /// The pieces, least recently used first.
    pieces: VecDeque<Cached>,
}

impl Recent {
    /// Empties the cache and frees its memory.
    pub(super) fn clear(&mut self) {
        self.pieces = VecDeque::new();
    }

    /// Returns the changes from revision `from` to `to`, inclusive. The result may end earlier, because one read of the
    /// log is limited in size. `Part::next` tells where to continue.
    pub(super) fn read(&mut self, core: &Core, from: i64, to: i64) -> Result<Part, Missing> {
        let installs = core.installs.load(Acquire);
        if std::mem::replace(&mut self.installs, installs) != installs {
            self.clear();
        }

        let position = self.pieces.iter().position(|cached| cached.first <= from && from < cached.piece.next);
        let piece = match position.and_then(|position| self.pieces.remove(position)) {
            Some(Cached { first, piece }) => {
                self.pieces.push_back(Cached { first, piece: piece.clone() });
                history::check(core, from)?;
                piece
            }
            None => {
                let piece = Arc::new(history::of_all(core, from, to, PIECE_BYTES)?);
                // Cache the piece only if a limit on bytes or records stopped the read before `to`. A piece that
                // reaches `to` usually ends at the newest revision. It would be of little use to later reads, because
                // they also need the revisions that are written after it.
                if piece.next <= to {
                    self.pieces.push_back(Cached { first: from, piece: piece.clone() });
                }
                if self.pieces.len() > PIECES_MAX {
                    self.pieces.pop_front();
                }
                piece
            }
        };

        let first = piece.events.partition_point(|event| event.main < from);
        let end = piece.events.partition_point(|event| event.main <= to);
        let next = piece.next.min(to + 1);
        Ok(Part { piece, events: first..end, next })
    }
}
