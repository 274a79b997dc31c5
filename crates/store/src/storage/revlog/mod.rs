//! The revision log stores every change, in revision order, in the segment files of one folder. `docs/formats.md`
//! describes the file format.
//!
//! New records are appended to the *active* segment. A full segment is *sealed* with a footer that indexes its records.
//! Compaction marks records as *dead*, and a *rewrite* copies the live records of mostly dead segments into new
//! segments. The key index decides which records are live, and the checkpoint writer decides when the log is synced.
//!
//! Revisions increase strictly along the ordered segments, and a sealed segment never changes. A record is returned
//! only after its checksum has been verified.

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
pub use record::{AUTHOR_BYTES_MAX, LoadedEntry, Location, RECORD_OVERHEAD, Record};
pub use records::{RecordLength, Records};
pub use syncing::Syncing;
pub use view::SegmentSet;

pub(crate) use contents::CONTENTS_BYTES;
pub(crate) use load::Opening;
pub(crate) use record::{decode, key_fields};
pub(crate) use runs::{RUN_BYTES_MAX, RunDigest, Runs, run_digest};
pub(crate) use salvage::{Salvaged, salvage};
pub(crate) use scan::{Blocks, check_segment, complete_segment, copy_records, is_complete, verify_segment};
pub(crate) use segment::{FORMAT_VERSION, HEADER_BYTES, Segment, encode_header, segment_path};
