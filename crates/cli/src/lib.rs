//! The tools of the command line: `ctl` talks to a running cluster, `utl` works on files, `bench` measures, `demo`
//! shows.
//!
//! The binary crate chooses which tool runs. Invariant: a tool that is called by etcd's name prints what etcd's tool
//! prints, byte for byte, and has the same exit codes.

#[macro_use]
mod output;

pub mod bench;
mod child;
mod command_line;
pub mod ctl;
pub mod demo;
mod loopback;
mod new_member;
mod notice;
mod point;
mod progress;
mod restored;
mod retention;
pub mod utl;
pub mod v2;

pub use child::guard;
pub use command_line::Called;
pub use command_line::complete::{BRIEF_QUESTION, Offer, QUESTION};
pub use command_line::manual::{Page, write as write_manual};
pub use quorate_go_compat::word::argument;

/// The manual's pages of `quorate ctl` and `quorate utl`, one for each command; and those of `backup`, `init` and
/// `cert`.
pub fn manual_pages() -> Vec<Page> {
    [ctl::manual_pages(), utl::manual_pages(), utl::backup_manual_pages(), utl::setup_manual_pages()].concat()
}
