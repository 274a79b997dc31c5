//! `utl`: the commands that work on files, namely `quorate utl`, `backup`, `init` and `cert`. `quorate utl` has the arguments
//! and output of etcdutl 3.7.5, and further commands.
//!
//! `quorate_datadir` and `quorate_etcd_files` do the work on files. Every command that changes something reports what
//! it changed.

// Its `print!` and `println!` replace those of the standard library, which panic on a closed pipe.
#[macro_use]
extern crate quorate_cli_common;

mod action;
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
mod setup;
mod snapshot;
mod tree;

pub use entry::{
    backup_main, backup_manual_pages, cert_main, init_main, knows, main, manual_pages, setup_manual_pages,
};
