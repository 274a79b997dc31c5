//! The state in memory, and the work that reads its history: scans of ranges, hashes, compaction and scrubbing.

pub(crate) mod compaction;
pub mod compaction_hashes;
pub(crate) mod hash;
pub(crate) mod known_counts;
pub(crate) mod queue_order;
pub mod scan;
pub mod scrub;
pub(crate) mod state;
