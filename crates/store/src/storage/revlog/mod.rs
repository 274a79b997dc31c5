//! The revision log stores every change, in revision order, in the segment files of one directory. `docs/formats.md`
//! describes the file format.
//!
//! New records are appended to the *active* segment. A full segment is *sealed* with a footer that indexes its records.
//! Compaction marks records as *dead*, and a *rewrite* copies the live records of mostly dead segments into new
//! segments. The key index decides which records are live, and the checkpoint writer decides when the log is synced.
//! The file of a sealed segment may later be replaced by a *compressed* one that reads as the same bytes.
//!
//! Revisions increase strictly along the ordered segments, and a sealed segment never changes. A record is returned
//! only after its checksum has been verified.

mod blocks;
mod compressed;
mod compression;
mod compressor;
mod condition;
mod contents;
mod coverage;
mod dead;
mod directory;
mod footer;
mod free_space;
mod header;
mod load;
mod log;
mod payloads;
mod record;
mod records;
mod rewrite;
mod rewriting;
mod salvage;
mod scan;
mod segment;
mod span;
mod syncing;
mod unreadable;
mod view;

#[cfg(test)]
mod tests;

pub use compressor::{Compressed, Compression};
pub use free_space::LowDiskSpace;
pub use log::{RevLog, RevLogConfig};
pub use record::{AUTHOR_BYTES_MAX, LoadedEntry, Location, RECORD_HEAD_BYTES_MAX, RECORD_OVERHEAD, Record};
pub use records::{RecordLength, Records};
pub use syncing::Syncing;
pub use view::SegmentSet;

pub(crate) use contents::{CHECKSUM_BYTES, CONTENTS_BYTES};
pub(crate) use coverage::{Coverage, Description, Fingerprint};
pub(crate) use footer::Footer;
pub(crate) use header::{COMPRESSED_VERSION, FORMAT_VERSION, HEADER_BYTES, encode_header_of};
pub(crate) use load::{Opening, listing};
pub(crate) use payloads::{Checksums, Payload, Payloads};
pub(crate) use record::{Reader, decode, key_fields, value_range};
pub(crate) use records::{Found, Scanned};
pub(crate) use salvage::{CorruptRecord, Salvaged, salvage};
pub(crate) use scan::{
    RecordCheck, check_segment, has_corrupt_ends, has_only_corrupt_footer, is_complete, repair_derived_parts,
    verify_segment,
};
pub(crate) use segment::{Segment, StoredFile, segment_path};
