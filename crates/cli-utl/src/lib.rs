//! `utl`: the commands that work on files, namely `quorate utl` and `quorate backup`. `quorate utl` has the arguments
//! and output of etcdutl 3.7.5, and further commands.
//!
//! `quorate_datadir` and `quorate_etcd_files` do the work on files. Every command that changes something reports what
//! it changed.

// Its `print!` and `println!` replace those of the standard library, which panic on a closed pipe.
#[macro_use]
extern crate quorate_cli_common;

mod backup;
mod bbolt;
mod check;
mod directories;
mod entry;
mod hash;
mod import;
mod in_place;
mod log;
mod output;
mod recover;
mod return_to_etcd;
mod snapshot;
mod tree;

pub use entry::{backup_main, backup_manual_pages, has_command, main, manual_pages};
// etcdctl 3.4 and 3.5 have these commands, too.
pub use in_place::defrag as defragment_directory;
pub use snapshot::{restore as restore_snapshot, status as snapshot_status};
// `snapshot save` compares a snapshot with the file that it would replace.
pub use snapshot::{Revisions, revisions as snapshot_revisions, unverified_revisions};
pub use tree::RESTORE_FLAGS;

/// The command path under this program's own name.
const OWN_PROGRAM: &str = "quorate utl";
