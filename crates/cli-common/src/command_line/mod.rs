//! Parses commands and arguments as etcd's tools do, and prints their help. Flags and values are read by
//! `quorate_go_compat`.
//!
//! The [tree](tree::Command) is the only description of a tool's commands. Parsing, help and errors all derive from it,
//! so they cannot disagree.
//!
//! This is not a general parser: which word is the command, where a flag's value ends, and what an error looks like are
//! fixed by what etcd's tools accept and print, down to the suggestions for a misspelt command.

pub mod complete;
pub mod execute;
pub mod manual;
pub mod recovery_guide;
pub mod select;
pub mod shell;
pub mod tree;
pub mod usage;

/// By which name a tool was started.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Called {
    /// As `etcdctl` or `etcdutl`.
    AsEtcd,
    /// As `quorate ctl` or `quorate utl`: the same output, with this command path in help and hints.
    AsQuorate,
}
