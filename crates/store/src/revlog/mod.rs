//! The revision log: every change, in revision order, in segment files. `docs/formats.md` has the bytes.
//!
//! Owns the segment files of one folder: appending, reading, sealing, and rewriting those with too little alive. Does
//! not own which records are alive (the key index does) nor when anything becomes durable (the checkpoint's writer
//! calls `sync`). Invariant: segments in their order hold strictly rising revisions; a sealed segment never changes;
//! no byte is handed out whose checksum was not verified.

mod condition;
mod contents;
mod dead;
mod footer;
mod load;
mod log;
mod record;
mod records;
mod rewrite;
mod runs;
mod salvage;
mod scan;
mod segment;
mod sizes;
mod syncing;
mod view;

#[cfg(test)]
mod tests;

pub use log::{RevLog, RevLogConfig};
pub use record::{LoadedEntry, Location, RECORD_OVERHEAD, Record};
pub use records::{RecordLength, Records};
pub use syncing::Syncing;
pub use view::SegmentSet;

pub(crate) use contents::CONTENTS_BYTES;
pub(crate) use load::Opening;
pub(crate) use record::{decode, key_fields};
pub(crate) use runs::{RUN_BYTES_MAX, RunDigest, Runs, run_digest};
pub(crate) use salvage::{Found, salvage};
pub(crate) use scan::{Blocks, check_segment, complete_segment, copy_records, is_complete, verify_segment};
pub(crate) use segment::{FORMAT_VERSION, HEADER_BYTES, Segment, encode_header, segment_path};
