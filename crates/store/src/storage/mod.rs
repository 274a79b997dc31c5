//! The store's files, and the index that says where each version of a key lies in them.
//!
//! `revlog` holds every change, `key_index` finds it, and `persist` has checkpoints and snapshots.

pub mod checksum;
pub mod disk;
pub mod export;
pub(crate) mod health;
pub(crate) mod index_file;
pub mod key_index;
pub(crate) mod loading;
pub mod persist;
pub mod revlog;
