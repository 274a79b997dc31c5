//! Reads and writes etcd's files. Our snapshots are etcd's backend file (bbolt), so etcd's tools understand them.
//! Imports also read etcd's log and v2 snapshots.
//!
//! The caller opens the files. Invariant: no file's content makes this crate panic, loop forever, or take memory beyond
//! a named bound.

pub mod bbolt;
pub mod content;
pub mod export;
pub mod hash;
pub mod history;
pub mod import;
pub mod members;
mod membership_change;
mod messages;
mod passwords;
pub mod recent_changes;
pub mod replay;
pub mod schema;
pub mod status;
pub mod v2;
pub mod wal;
