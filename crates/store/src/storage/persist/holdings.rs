//! The list of the data that the receiver of a snapshot already has. The sender leaves that data out.
//!
//! This module writes and reads the list, and `revlog` decides where runs are cut. The list is only a hint: a run is verified
//! by its digest when it is copied from the old store, and again when its segment is complete. The receiver's segments need
//! not end where the sender's do.
//!
//! Members that applied the same changes mostly have the same sealed segments. So the sender first offers the digests of its
//! own. The receiver hard-links each one that it has into the new generation, and neither end hashes, sends or copies it.
//!
//! ```text
//! offer:  format version u32, then digests of what sealed segments hold, 16 bytes each
//! pieces: format version u32 | usual length of a run u32, then digests of 16 bytes each, as many as there are
//! ```

use crate::error::DiskError;
use crate::kv::encode::u32_at;
use crate::storage::disk::Disk;
use crate::storage::revlog::{
    CONTENTS_BYTES, RUN_BYTES_MAX, RunDigest, Runs, Segment, SegmentSet, is_complete, run_digest, segment_path,
    verify_segment,
};
use quorate_proto::quoratepb::{Checkpoint, SegmentRef};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

const FORMAT_VERSION: u32 = 1;
const HEAD_BYTES: usize = 8;
const DIGEST_BYTES: usize = size_of::<RunDigest>();
/// The number of runs to aim for in a store. Each run costs its digest on the network, and its length if any record in it differs.
const RUNS_AIM: u64 = 16_384;
const RUN_BYTES_MIN: u32 = 512;
/// The most runs in the list.
const RUNS_MAX: usize = 1 << 20;
/// Bytes read of the store between two pieces: the sender waits for each.
const BYTES_PER_PIECE: u64 = 16 << 20;
/// What errors name instead of a file.
const STREAM: &str = "list of what the receiver has";
const OFFER_VERSION: u32 = 1;
/// Segments with a larger id get no second name: those that arrive are numbered behind them.
const SHARED_ID_MAX: u32 = u32::MAX / 2;

/// The sealed segments that a checkpoint names, to be told to the receiver before it says what it has.
pub fn offer(checkpoint: &Checkpoint) -> Vec<u8> {
    let mut offer = OFFER_VERSION.to_le_bytes().to_vec();
    checkpoint.segments.iter().for_each(|segment| offer.extend_from_slice(&segment.contents));
    offer
}

/// What an offer names; of another version nothing.
fn offered(offer: &[u8]) -> BTreeSet<[u8; CONTENTS_BYTES]> {
    let digests = offer.strip_prefix(&OFFER_VERSION.to_le_bytes()).unwrap_or_default();
    digests.as_chunks().0.iter().copied().collect()
}

/// A sealed segment of the store in use that has a second name in the new generation.
#[derive(Clone, Copy)]
pub(super) struct Shared {
    pub(super) id: u32,
    pub(super) length: u64,
}

/// The receiver's end: where each run lies, and which segments are there as a whole.
#[derive(Default)]
pub(super) struct Holdings {
    runs: BTreeMap<RunDigest, (Arc<Segment>, u64, u32)>,
    shared: BTreeMap<[u8; CONTENTS_BYTES], Shared>,
}

/// Where the new generation is made.
pub(super) struct Destination<'a> {
    pub(super) disk: &'a dyn Disk,
    pub(super) directory: &'a str,
    /// Whether nothing was found broken in the store in use.
    pub(super) is_sound: bool,
}

impl Destination<'_> {
    /// Gives a segment a second name here, if its file is complete and durable, and the file system can do it.
    ///
    /// Of a sound store the records are not read for that: what rots in them is found as it would be in the old generation, by whoever
    /// reads it or by the scrub, and comes from another member. To read them all first was a fifth of the time of catching up.
    fn share(&self, own: &SegmentSet, segment: &Segment) -> Option<Shared> {
        let reference = segment.reference();
        // A worn file may still hold what was repaired in memory only.
        let is_whole = || match self.is_sound && !segment.condition().needs_rewrite() {
            true => is_complete(self.disk, own.directory(), &reference),
            false => verify_segment(self.disk, own.directory(), &reference).is_ok(),
        };
        if reference.id > SHARED_ID_MAX || !is_whole() {
            return None;
        }
        if !segment.is_durable() {
            // By a handle of its own: should it fail, the store in use is to hear of it, too, with its next sync.
            self.disk.open(segment.path()).and_then(|file| file.sync()).ok()?;
        }
        self.disk.link(segment.path(), &segment_path(self.directory, reference.id)).ok()?;
        Some(Shared { id: reference.id, length: reference.length })
    }
}

impl Holdings {
    /// Reads everything that can be read of a store, and gives `tell` one piece after the other; when that answers `false` the rest
    /// is not told. What is in the sender's `offer` is shared as a whole.
    pub(super) fn read(
        own: &SegmentSet,
        offer: &[u8],
        destination: &Destination<'_>,
        tell: &mut dyn FnMut(Vec<u8>) -> bool,
    ) -> Self {
        let offered = offered(offer);
        let total: u64 = own.ordered().iter().map(|segment| segment.record_bytes()).sum();
        let run_bytes = u32::try_from(total / RUNS_AIM).unwrap_or(u32::MAX).clamp(RUN_BYTES_MIN, RUN_BYTES_MAX);
        let mut holdings = Self::default();
        let mut piece = [FORMAT_VERSION.to_le_bytes(), run_bytes.to_le_bytes()].concat();
        let mut unread = 0;
        for segment in own.ordered() {
            if let Ok(contents) = (*segment.reference().contents).try_into()
                && offered.contains(&contents)
                && let Some(shared) = destination.share(own, segment)
            {
                holdings.shared.insert(contents, shared);
                piece.extend_from_slice(&contents);
                if !tell(std::mem::take(&mut piece)) {
                    return holdings;
                }
                continue;
            }
            let mut runs = Runs::new(segment.clone(), segment.records_end().into(), run_bytes);
            loop {
                match runs.next() {
                    Ok(Some(run)) => {
                        let digest = run_digest(&run.bytes);
                        unread += run.bytes.len() as u64;
                        piece.extend_from_slice(&digest);
                        holdings.runs.insert(digest, (segment.clone(), run.offset, run.bytes.len() as u32));
                    }
                    Err(_) if runs.pass_over() => {}
                    Ok(None) | Err(_) => break,
                }
                if unread >= BYTES_PER_PIECE {
                    unread = 0;
                    if !tell(std::mem::take(&mut piece)) || holdings.runs.len() >= RUNS_MAX {
                        return holdings;
                    }
                }
            }
        }
        if !piece.is_empty() {
            tell(piece);
        }
        holdings
    }

    /// The segment that holds what a digest tells; each stands for one of the sender's.
    pub(super) fn take_shared(&mut self, contents: &[u8]) -> Option<Shared> {
        self.shared.remove(<&[u8; CONTENTS_BYTES]>::try_from(contents).ok()?)
    }

    /// The largest id that a second name was given; 0: there is none.
    pub(super) fn shared_id_max(&self) -> u32 {
        self.shared.values().map(|shared| shared.id).max().unwrap_or(0)
    }

    /// A run's bytes; `None` when it is not there, or not what it was.
    pub(super) fn take(&self, digest: &RunDigest) -> Option<Vec<u8>> {
        let (segment, offset, length) = self.runs.get(digest)?;
        segment.read(*offset, *length as usize).ok().filter(|bytes| run_digest(bytes) == *digest)
    }
}

/// The sender's end: what the receiver has.
#[derive(Default)]
pub struct Known {
    run_bytes: u32,
    /// In order, once all pieces are here.
    digests: Vec<RunDigest>,
}

impl Known {
    /// Adds the next piece of the list that the receiver sends.
    pub fn take(&mut self, piece: &[u8]) -> Result<(), DiskError> {
        let mut rest = piece;
        if self.run_bytes == 0 {
            let corrupt = |what: String| DiskError::corrupt(STREAM, 0, what);
            let Some((head, digests)) = piece.split_at_checked(HEAD_BYTES) else {
                return Err(corrupt(format!("{} bytes, expected at least {HEAD_BYTES}", piece.len())));
            };
            if u32_at(head, 0) != FORMAT_VERSION {
                let (path, found) = (STREAM.to_owned(), u32_at(head, 0));
                return Err(DiskError::Version { path, found, supported: FORMAT_VERSION });
            }
            self.run_bytes = u32_at(head, 4).clamp(RUN_BYTES_MIN, RUN_BYTES_MAX);
            rest = digests;
        }
        let room = RUNS_MAX.saturating_sub(self.digests.len());
        let (digests, _) = rest.as_chunks::<DIGEST_BYTES>();
        self.digests.extend(digests.iter().take(room));
        Ok(())
    }

    /// Completes the list after its last piece. Returns `None` if the receiver has nothing.
    pub fn finish(mut self) -> Option<Self> {
        self.digests.sort_unstable();
        (!self.digests.is_empty()).then_some(self)
    }

    pub(super) fn run_bytes(&self) -> u32 {
        self.run_bytes
    }

    /// Whether the receiver has a whole segment.
    pub(super) fn has_all_of(&self, reference: &SegmentRef) -> bool {
        (*reference.contents).try_into().is_ok_and(|contents| self.contains(&contents))
    }

    pub(super) fn contains(&self, digest: &RunDigest) -> bool {
        self.digests.binary_search(digest).is_ok()
    }
}
