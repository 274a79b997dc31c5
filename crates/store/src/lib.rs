//! The replicated state machine: commands in, replies and events out, the same on every member, byte for byte.
//!
//! Knows nothing of clocks, randomness, sockets, threads, tokio or raft. Disks come in as [`disk::Disk`].

pub mod answer;
mod apply;
pub mod auth;
mod auth_error;
pub mod backup;
mod change;
pub mod checkpoint;
pub mod checksum;
mod codes;
mod compaction;
pub mod compaction_hashes;
pub mod cost;
mod damage;
pub mod disk;
pub mod downgrade;
mod encode;
pub mod error;
pub mod export;
pub mod feature_level;
mod hash;
pub mod home;
mod integrity;
pub mod key_index;
pub mod key_union;
#[cfg(test)]
mod key_union_tests;
pub mod lease;
mod loading;
pub mod members;
pub mod operation_counts;
pub mod outcome;
pub mod queue;
pub mod quota;
pub mod range;
pub mod ranges;
pub mod reader;
pub mod record_repair;
pub mod revision;
pub mod revlog;
pub mod salvage;
pub mod scrub;
pub mod seed;
mod state;
pub mod store;
mod tie_order;
pub mod times;
mod txn;
pub mod v2;
pub mod watch;
