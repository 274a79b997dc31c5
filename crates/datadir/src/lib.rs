//! A member's data directory: its layout, its lock, the real disk, and the offline restore, import, recovery and check.
//!
//! The file formats belong to `store`, `consensus` and `etcd-files`, and the commands to the `cli-*` crates. Invariants: a
//! member can start on a new directory only after the last step of its build, and only `adopt` changes a source directory.

pub mod adopt;
pub mod build;
pub mod check;
pub mod defragment;
pub mod disk;
mod fingerprint;
pub mod follow;
pub mod from_backup;
pub mod held;
mod history_digest;
pub mod import;
pub mod initial_cluster;
pub mod layout;
pub mod lock;
pub mod member_ids;
mod placeholder;
pub mod reading_disk;
pub mod recover;
pub mod restore;
pub mod switch;
mod tenant;
