//! The *inventory*: the list of the sealed segments that the receiver of a snapshot already has. The sender leaves them out.
//!
//! Members that applied the same changes mostly have the same sealed segments. So the sender first offers the digests of its
//! own. The receiver hard-links each one that it has into the new generation, and neither end hashes, sends or copies it.
//!
//! ```text
//! offer:  format version u32, then digests of what sealed segments hold, 16 bytes each
//! chunks: format version u32 | length of a run u32, then digests of 16 bytes each, as many as there are
//! ```

use crate::error::DiskError;
use crate::kv::encode::u32_at;
use crate::storage::disk::Disk;
use crate::storage::revlog::{CONTENTS_BYTES, Segment, SegmentSet, is_complete, segment_path, verify_segment};
use quorate_proto::quoratepb::{Checkpoint, SegmentRef};
use std::collections::{BTreeMap, BTreeSet};

const FORMAT_VERSION: u32 = 1;
const HEAD_BYTES: usize = 8;
/// Release 0.7.0 expects the length of the runs of records in which it compares segments. It finds none of them in our list.
const RUN_BYTES: u32 = 1 << 20;
/// The most digests that a sender takes from a list.
const DIGESTS_MAX: usize = 1 << 20;
/// The name that errors show in place of a path.
const STREAM: &str = "list of what the receiver has";
const OFFER_VERSION: u32 = 1;
/// Segments with a larger id are not hard-linked, because received segments are numbered after the linked ones.
const SHARED_ID_MAX: u32 = u32::MAX / 2;

/// Encodes the digests of a checkpoint's sealed segments. The sender sends them before the receiver sends its inventory.
pub fn offer(checkpoint: &Checkpoint) -> Vec<u8> {
    let mut offer = OFFER_VERSION.to_le_bytes().to_vec();
    checkpoint.segments.iter().for_each(|segment| offer.extend_from_slice(&segment.contents));
    offer
}

/// Decodes the digests of an offer. An offer of another format version counts as empty.
fn offered(offer: &[u8]) -> BTreeSet<[u8; CONTENTS_BYTES]> {
    let digests = offer.strip_prefix(&OFFER_VERSION.to_le_bytes()).unwrap_or_default();
    digests.as_chunks().0.iter().copied().collect()
}

/// A sealed segment of the current store that is hard-linked into the new generation.
#[derive(Clone, Copy)]
pub(super) struct Shared {
    pub(super) id: u32,
    pub(super) length: u64,
}

/// The receiver's side of the inventory: the segments that it has hard-linked.
#[derive(Default)]
pub(super) struct LocalInventory {
    shared: BTreeMap<[u8; CONTENTS_BYTES], Shared>,
}

/// The directory of the new generation.
pub(super) struct Destination<'a> {
    pub(super) disk: &'a dyn Disk,
    pub(super) directory: &'a str,
    /// Whether the current store has no known damage.
    pub(super) is_sound: bool,
}

impl Destination<'_> {
    /// Hard-links a segment into the new generation, if its file is complete and durable, and the file system supports links.
    ///
    /// The records of a sound store are not verified here, because that would take a fifth of the time of catching up. A later
    /// read or the scrub finds any corrupt record, as it would in the old generation, and another member then repairs it.
    fn share(&self, own: &SegmentSet, segment: &Segment) -> Option<Shared> {
        let reference = segment.reference();
        // A file that needs a rewrite may hold corrupt records that were repaired only in memory.
        let is_whole = || match self.is_sound && !segment.condition().needs_rewrite() {
            true => is_complete(self.disk, own.directory(), &reference),
            false => verify_segment(self.disk, own.directory(), &reference).is_ok(),
        };
        if reference.id > SHARED_ID_MAX || !is_whole() {
            return None;
        }
        if !segment.is_durable() {
            // Sync through a separate handle, so that the current store's next sync also reports a failure.
            self.disk.open(segment.path()).and_then(|file| file.sync()).ok()?;
        }
        self.disk.link(segment.path(), &segment_path(self.directory, reference.id)).ok()?;
        Some(Shared { id: reference.id, length: reference.length })
    }
}

impl LocalInventory {
    /// Hard-links the segments of a store that are in the sender's `offer`, and passes the inventory to `send` in chunks. Stops
    /// early if `send` returns false.
    pub(super) fn link(
        own: &SegmentSet,
        offer: &[u8],
        destination: &Destination<'_>,
        send: &mut dyn FnMut(Vec<u8>) -> bool,
    ) -> Self {
        let offered = offered(offer);
        let mut inventory = Self::default();
        let mut chunk = [FORMAT_VERSION.to_le_bytes(), RUN_BYTES.to_le_bytes()].concat();
        for segment in own.ordered() {
            if let Ok(contents) = (*segment.reference().contents).try_into()
                && offered.contains(&contents)
                && let Some(shared) = destination.share(own, segment)
            {
                inventory.shared.insert(contents, shared);
                chunk.extend_from_slice(&contents);
                if !send(std::mem::take(&mut chunk)) {
                    break;
                }
            }
        }
        inventory
    }

    /// Removes and returns the hard-linked segment with this digest. Each linked segment replaces one segment of the sender.
    pub(super) fn take_shared(&mut self, contents: &[u8]) -> Option<Shared> {
        self.shared.remove(<&[u8; CONTENTS_BYTES]>::try_from(contents).ok()?)
    }

    /// Returns the largest id of a hard-linked segment, or 0 if there is none.
    pub(super) fn shared_id_max(&self) -> u32 {
        self.shared.values().map(|shared| shared.id).max().unwrap_or(0)
    }
}

/// The sender's side of the inventory: the digests of the segments that the receiver has.
#[derive(Default)]
pub struct ReceiverInventory {
    has_head: bool,
    digests: BTreeSet<[u8; CONTENTS_BYTES]>,
}

impl ReceiverInventory {
    /// Adds the next chunk of the list that the receiver sends.
    pub fn add_chunk(&mut self, chunk: &[u8]) -> Result<(), DiskError> {
        let mut rest = chunk;
        if !self.has_head {
            let corrupt = |what: String| DiskError::corrupt(STREAM, 0, what);
            let Some((head, digests)) = chunk.split_at_checked(HEAD_BYTES) else {
                return Err(corrupt(format!("{} bytes, expected at least {HEAD_BYTES}", chunk.len())));
            };
            if u32_at(head, 0) != FORMAT_VERSION {
                let (path, found) = (STREAM.to_owned(), u32_at(head, 0));
                return Err(DiskError::Version { path, found, supported: FORMAT_VERSION });
            }
            self.has_head = true;
            rest = digests;
        }
        let capacity = DIGESTS_MAX.saturating_sub(self.digests.len());
        let (digests, _) = rest.as_chunks::<CONTENTS_BYTES>();
        self.digests.extend(digests.iter().take(capacity));
        Ok(())
    }

    /// Returns whether the receiver has a segment.
    pub(super) fn has(&self, reference: &SegmentRef) -> bool {
        <&[u8; CONTENTS_BYTES]>::try_from(&*reference.contents).is_ok_and(|contents| self.digests.contains(contents))
    }
}
