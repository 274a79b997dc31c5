//! Computes HashKV, etcd's hash of the history, with which two servers can be checked for equal data.
//!
//! The hash is a CRC-32C over the literal string "key", followed by each record in revision order: its revision in
//! etcd's 17- or 18-byte form, and its encoded key-value. Records above the requested revision are left out.
//!
//! Records at or below the compact revision are filtered as in etcd:
//! - A deletion is not hashed.
//! - A put is normally hashed only if it is still its key's current version at the requested revision.
//! - If the store has no key at the requested revision, a different rule applies: a put is hashed if it survived the
//!   last compaction.
//!
//! A restore with `--bump-revision` writes an empty record to raise the revision. The hash treats that record like a
//! key that exists.
//!
//! As in etcd, a compaction hashes the history up to its revision before it removes any record. The newest ten of
//! these hashes are kept, and HashKV returns one if it is asked for that revision. So members can be compared at that
//! revision even if some of them have already removed its history.

use crate::error::Error;
use crate::kv::range::{KeyRange, RangeEnd};
use crate::kv::revision::Revision;
use crate::mvcc::compaction_hashes::HashKv;
use crate::mvcc::state::{Core, State, visible};
use crate::storage::checksum::joined;
use crate::storage::revlog::{Checksums, Payload, Payloads, RevLog};
use bytes::Bytes;
use std::ops::ControlFlow;

/// Maximum number of records that are looked up in the key index before the state's lock is released.
const RECORDS_PER_TURN: usize = 1_024;
/// Visiting one key in the index uses this many bytes of a step's work budget (`bytes_max` in `HashJob::step`).
const KEY_COST_BYTES: usize = 64;
/// Each record uses this many bytes of a step's work budget, in addition to the bytes that are read from disk.
const RECORD_COST_BYTES: usize = 256;
/// Number of bytes hashed between two checks for a concurrent compaction.
const BYTES_PER_TURN: usize = 1 << 20;
/// Maximum number of attempts for one HashKV request. A concurrent compaction makes the hash start again.
const ATTEMPTS_MAX: usize = 8;

/// The reason for computing a hash.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Purpose {
    /// A client or another member has asked for the hash. It may suspect damage, so every file is read from disk.
    Request,
    /// A compaction saves the hash before it removes history. To be faster, it uses the checksums that compressed files
    /// store for their records.
    Compaction,
}

/// One computation of the hash, which proceeds in steps.
pub(crate) struct HashJob {
    scan: Payloads,
    sum: u32,
    /// The revision up to which the history is hashed.
    revision: i64,
    /// The history is hashed as if the last compaction had been at this revision.
    compact_revision: i64,
    /// A record at or below `compact_revision` is hashed only if it is its key's current version at this revision.
    ///
    /// As in etcd, the value is normally `revision`, but it is `compact_revision` if the store was empty at `revision`.
    reference: i64,
    /// The search that finds out whether the store was empty at `revision`. It is `None` once the answer is known.
    search: Option<Search>,
    old: Vec<Payload>,
    /// The revision of the empty record that a restore with `--bump-revision` wrote to raise the revision. It is `None`
    /// if there is no such record to hash, or once it has been hashed.
    bump_marker: Option<i64>,
}

/// Finds out whether the store was empty at a revision, by searching the key index for any key that existed then. The
/// search runs in steps, because it may have to skip many deleted keys.
struct Search {
    /// The key at which the next step starts.
    next: Bytes,
}

impl Search {
    /// Checks up to `keys_max` more keys. Returns whether any key existed at `revision`, or `None` if more steps are
    /// needed. Writes between steps do not affect the result, because they have higher revisions.
    fn step(&mut self, state: &State, revision: i64, keys_max: usize) -> Option<bool> {
        let (mut left, mut any) = (keys_max.max(1), false);
        let range = KeyRange { start: std::mem::take(&mut self.next), end: RangeEnd::Open };
        state.index.walk(&range, &mut |key, versions| {
            any = visible(versions, revision).is_some();
            left -= 1;
            if any || left > 0 {
                return if any { ControlFlow::Break(()) } else { ControlFlow::Continue(()) };
            }
            self.next = [key, &[0]].concat().into();
            ControlFlow::Break(())
        });
        (any || left > 0).then_some(any)
    }
}

impl HashJob {
    /// Starts a hash up to `revision`, as if the last compaction had been at `compact_revision`.
    pub(crate) fn new(state: &State, revision: i64, compact_revision: i64, purpose: Purpose) -> Self {
        let checksums = if purpose == Purpose::Compaction { Checksums::Listed } else { Checksums::Verified };

        // Which compacted records are hashed depends on whether the store was empty at `revision`. Finding that out
        // takes a search, except in these cases:
        // - The store was never compacted, so the answer does not matter.
        // - `revision` is the newest one, and the store has keys.
        // - A restore with `--bump-revision` wrote a marker record, which counts as a key.
        // - The hash is a compaction's. etcd then counts the change at `revision` as a key, even if it is a deletion.
        let bump_marker = Some(state.bump_marker).filter(|marker| (1..=revision).contains(marker));
        let keeps_any = bump_marker.is_some() || (revision == state.revision && state.index.live() > 0);
        let is_known = compact_revision <= 0 || keeps_any || purpose == Purpose::Compaction;
        Self {
            scan: state.view.payloads(checksums),
            sum: crc32c::crc32c(b"key"),
            revision,
            compact_revision,
            reference: revision,
            search: (!is_known).then(|| Search { next: Bytes::new() }),
            old: Vec::new(),
            bump_marker,
        }
    }

    /// Hashes about `bytes_max` more bytes. Returns the hash once it is complete.
    ///
    /// `pruned` is the log, if it has been pruned at the hash's revision. Its marks then tell which old records are current. That
    /// spares a search of the key index for each of them, which would be most of the cost of a compaction.
    pub(crate) fn step(
        &mut self,
        core: &Core,
        pruned: Option<&RevLog>,
        bytes_max: usize,
    ) -> Result<Option<u32>, Error> {
        if let Some(search) = &mut self.search {
            if let Some(keeps_any) = search.step(&core.state.read(), self.revision, bytes_max / KEY_COST_BYTES) {
                self.reference = if keeps_any { self.revision } else { self.compact_revision };
                self.search = None;
            }
            return Ok(None);
        }

        let mut budget = bytes_max.max(1);
        while budget > 0 {
            let Some(record) = self.scan.next() else {
                return self.finish(core);
            };
            let record = record.map_err(|error| core.report_corruption(&error))?;
            if record.revision.main > self.revision {
                return self.finish(core);
            }

            budget = budget.saturating_sub(record.read_bytes + RECORD_COST_BYTES);
            if record.revision.main > self.compact_revision {
                self.add_kept(core);
                self.add(&record);
            } else if record.deletion {
                // etcd's compaction removes the deletions below its revision, and its hash skips those at that revision.
            } else if let Some(log) = pruned {
                if !log.is_dead(record.segment, record.offset) {
                    self.add(&record);
                }
            } else {
                self.old.push(record);
                if self.old.len() == RECORDS_PER_TURN {
                    self.add_kept(core);
                }
            }
        }
        Ok(None)
    }

    fn finish(&mut self, core: &Core) -> Result<Option<u32>, Error> {
        self.add_kept(core);
        self.add_marker_before(i64::MAX);
        Ok(Some(self.sum))
    }

    fn add_marker_before(&mut self, revision: i64) {
        if let Some(main) = self.bump_marker.take_if(|marker| *marker < revision) {
            let (key, length) = Revision { main, sub: 0 }.bucket_key(false);
            self.sum = crc32c::crc32c_append(self.sum, &key[..length]);
        }
    }

    fn add(&mut self, record: &Payload) {
        self.add_marker_before(record.revision.main);
        let (key, length) = record.revision.bucket_key(record.deletion);
        self.sum = joined(crc32c::crc32c_append(self.sum, &key[..length]), record.checksum, record.length);
    }

    /// Empties `old`, the buffer of puts at or below the compact revision. Adds each record to the hash if it is its
    /// key's current version at the revision `self.reference`, and drops the others.
    fn add_kept(&mut self, core: &Core) {
        if self.old.is_empty() {
            return;
        }
        let old = std::mem::take(&mut self.old);
        let state = core.state.read();
        for record in &old {
            let current = visible(state.index.get(&record.key), self.reference);
            if current.is_some_and(|version| version.revision() == record.revision) {
                self.add(record);
            }
        }

        drop(state);
        self.old = old;
        self.old.clear();
    }
}

/// Serves HashKV for the history up to revision `asked`, where 0 means the newest revision. If `asked` is negative, no
/// record is hashed, as in etcd. A concurrent compaction restarts the computation.
pub(crate) fn hash_kv(core: &Core, asked: i64) -> Result<HashKv, Error> {
    for _ in 0..ATTEMPTS_MAX {
        if let Some(answer) = hash_once(core, asked)? {
            return Ok(answer);
        }
    }
    Err(Error::Compacted)
}

/// Makes one attempt at HashKV. Returns `None` if a compaction happened in the meantime.
fn hash_once(core: &Core, asked: i64) -> Result<Option<HashKv>, Error> {
    let kept = core.compaction_hashes.lock().at(asked);
    let (mut run, revision, compact_revision, current) = {
        let state = core.state.read();
        if let Some(kept) = kept {
            return Ok(Some(HashKv { revision: state.revision, ..kept }));
        }
        if asked > 0 && asked < state.compact_revision {
            return Err(Error::Compacted);
        }
        if asked > state.revision {
            return Err(Error::FutureRevision);
        }
        let revision = if asked == 0 { state.revision } else { asked };
        let run = HashJob::new(&state, revision, state.compact_revision, Purpose::Request);
        (run, revision, state.compact_revision, state.revision)
    };

    loop {
        let sum = run.step(core, None, BYTES_PER_TURN)?;
        if compact_revision < core.state.read().compact_revision {
            return Ok(None);
        }
        if let Some(hash) = sum {
            return Ok(Some(HashKv { hash, compact_revision, hash_revision: revision, revision: current }));
        }
    }
}
