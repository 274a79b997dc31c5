//! The commands of the v2 API: `etcdctl` with `ETCDCTL_API=2`, and `quorate ctl --v2`. Arguments and output are those
//! of etcd 3.4.
//!
//! Results go to standard output, and errors to standard error. The exit codes are etcdctl's: 1 for wrong usage, 2 for
//! no connection, 4 for a refusal, 5 for an unhealthy cluster.

// Its `print!` and `println!` replace those of the standard library, which panic on a closed pipe.
#[macro_use]
extern crate quorate_cli_common;

mod accounts;
mod backup;
mod context;
mod copy;
mod endpoint;
mod flags;
mod health;
mod help;
pub(crate) mod http;
mod keys;
mod listing;
mod members;
mod run;
mod show;
mod tree;
mod watch;

pub use run::main;

/// The exit code and message of a failed command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct CommandError {
    pub(crate) code: i32,
    /// The text for standard error, including its line feed. It may be empty.
    pub(crate) text: String,
}

/// Wrong use, or a refusal of users, roles and members.
pub(crate) const USAGE: i32 = 1;
/// No server can be reached.
pub(crate) const CONNECTION: i32 = 2;
/// The server refuses.
pub(crate) const SERVER: i32 = 4;
/// A member is not healthy.
pub(crate) const UNHEALTHY: i32 = 5;

impl CommandError {
    /// Returns a failure with this message and exit code 1.
    pub(crate) fn usage(text: impl std::fmt::Display) -> Self {
        Self { code: USAGE, text: format!("{text}\n") }
    }

    /// Formats a failed request as etcdctl's key commands do.
    pub(crate) fn error(code: i32, error: &http::ClientError) -> Self {
        let detail = error.detail().map(|detail| detail + "\n").unwrap_or_default();
        Self { code, text: format!("Error:  {error}\n{detail}") }
    }

    /// Formats an error text as etcdctl's key commands do.
    pub(crate) fn plain(code: i32, text: &str) -> Self {
        Self { code, text: format!("Error:  {text}\n") }
    }
}

/// Converts the failure of a key request.
impl From<http::ClientError> for CommandError {
    fn from(error: http::ClientError) -> Self {
        Self::error(SERVER, &error)
    }
}
