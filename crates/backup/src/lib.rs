//! Continuous backups: upload, choice of the uploading member, retention and restore.
//!
//! A backup consists of full copies of the store, and the log that follows them. The store is a function of its log, so every
//! state after a copy can be restored (point-in-time recovery). The crate uses no clock, thread or socket: the caller passes in
//! the time and a [`storage::ObjectStorage`].
//!
//! The modules share these words:
//!
//! - A **backup series** is what a cluster uploads to a destination after one start of the backup. Its objects lie in one
//!   directory, and its **run** is its id.
//! - A **lineage** is all series of one timeline of a cluster.
//! - A **base** is a full copy of the store.
//! - A **mark** is the uploader's progress, which the cluster's log replicates.

pub mod base;
pub mod catalog;
pub mod choice;
pub mod health;
pub mod horizon;
pub mod key;
pub mod manifest;
pub mod memory_storage;
pub mod names;
pub mod object;
pub mod piece;
mod replay;
pub mod restore;
pub mod retention;
pub mod ship;
pub mod storage;
pub mod target;
pub mod trial;
