//! `ctl`: the commands for a running cluster, with the arguments and output of etcdctl 3.7.5.
//!
//! Standard output carries only results. A failure is one line `Error: …` on standard error, followed by a hint unless
//! the program runs as etcdctl. The exit code gives the kind of failure (see `failure`). The commands for a stopped
//! member's files are in `utl`.

// Its `print!` and `println!` replace those of the standard library, which panic on a closed pipe.
#[macro_use]
extern crate quorate_cli_common;

mod action;
mod advice;
mod client;
mod entry;
mod invocation;
mod lookup;
mod settings;
mod tree;

pub use action::admin::AdminClient;
pub use action::render::template::worker::{NAME as TEMPLATE_WORKER, main as template_worker};
pub use entry::{has_command, main, manual_pages};
