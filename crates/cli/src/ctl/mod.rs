//! `ctl`: the commands for a running cluster, with the arguments and output of etcdctl 3.7.5.
//!
//! Standard output carries only results. A failure is one line `Error: …` on standard error, followed by a hint unless
//! the program runs as etcdctl. The exit code gives the kind of failure (see `failure`). The commands for a stopped
//! member's files are in `utl`.

mod action;
mod advice;
pub(crate) mod client;
mod entry;
pub(crate) mod failure;
mod invocation;
pub(crate) mod password;
pub(crate) mod print;
mod settings;
pub(crate) mod transport;
mod tree;
pub(crate) mod watch_reply;

pub(crate) use action::interrupt;
pub use entry::main;
pub(crate) use entry::manual_pages;

pub(crate) use action::interrupt::interrupted;
