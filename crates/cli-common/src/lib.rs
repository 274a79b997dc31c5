//! The shared code of the command-line tools: commands and flags, output, failures, signals and child processes.
//! It also holds `quorate demo`, which needs little else.
//!
//! Invariant: a tool that is called by etcd's name prints what etcd's tool prints, byte for byte, and has the same exit codes.

#[macro_use]
pub mod output;

pub mod child;
pub mod command_line;
pub mod demo;
pub mod discovery;
pub mod failure;
pub mod interrupt;
pub mod loopback;
pub mod member_name;
pub mod new_member;
pub mod notice;
pub mod password;
pub mod point;
pub mod print;
pub mod progress;
pub mod release;
pub mod restored;
pub mod retention;
pub mod survey;
pub mod watch_reply;

pub use child::guard;
pub use command_line::Called;
pub use command_line::complete::{COMPLETE_COMMAND, COMPLETE_NO_DESCRIPTIONS_COMMAND, Completions};
pub use command_line::manual::{Page, write as write_manual};
pub use quorate_go_compat::word::argument;

/// The version of the API that etcdctl and etcdutl 3.7 name.
pub const API_VERSION: &str = "3.7";
