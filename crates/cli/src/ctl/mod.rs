//! `ctl`: the command line of a running cluster, the same as etcdctl 3.7.5 to everyone who calls or reads it.
//!
//! Not here: anything that works on files of a stopped member (`utl`). The invariant: standard output carries results
//! and nothing else, every failure is one line `Error: …` on standard error (and what to do about it, unless called as etcdctl),
//! and the exit code says whose fault it was (`failure`).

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
