//! `utl`: the command line for the files of a stopped member, the same as etcdutl 3.7.5 to everyone who calls or reads
//! it, and what etcdutl has no command for.
//!
//! Not here: anything that speaks to a running member (`ctl`), and the work on files (`quorate_datadir`,
//! `quorate_etcd_files`). The invariant: a command that is listed works, and one that changes something says what.

mod action;
mod backup;
mod bbolt;
mod check;
mod entry;
mod folders;
mod hash;
mod import;
mod in_place;
mod log;
mod output;
mod recover;
mod setup;
mod snapshot;
mod tree;

pub use entry::{backup_main, cert_main, init_main, main};
pub(crate) use entry::{backup_manual_pages, manual_pages, setup_manual_pages};
