//! The failure of a command, which consists of an error message and an exit code.
//!
//! The exit codes are those of etcd's tools, because scripts use them to decide whether to retry.

use std::fmt;

use quorate_datadir::from_backup::RestoreError;
use quorate_etcd_files::bbolt::FileError;
use quorate_go_compat::io_text::with_causes;
use quorate_net::client::channel_error::ChannelError;
use quorate_net::grpc::status::{Code, Status};

/// The server refused the request or did not respond in time, or an operation on files failed.
pub const SERVER: i32 = 1;
/// No client could be made: no endpoint, or the login failed.
pub const CONNECTION: i32 = 2;
/// The input (of a transaction, of an interactive watch) cannot be read.
pub const INPUT: i32 = 3;
/// The requested feature is not supported, such as an unknown output format.
pub const FEATURE: i32 = 4;
/// The operation was ended from outside, for example a watch by the server.
pub const INTERRUPTED: i32 = 5;
/// Another client holds a lock for longer than the command may wait. It is `EX_TEMPFAIL` of sysexits.h.
pub const HELD: i32 = 75;
/// The words of the command line are wrong.
pub const ARGUMENTS: i32 = 128;

/// The beginning of the error for a cluster that cannot be reached.
pub const NO_ANSWER: &str = "no member answers at";

/// Why a command ended without success.
#[derive(Debug, PartialEq, Eq)]
pub struct Failure {
    pub code: i32,
    /// Shown behind `Error: `; empty where the command has already said what is wrong.
    pub message: String,
}

impl Failure {
    pub fn new(code: i32, message: impl Into<String>) -> Self {
        Self { code, message: message.into() }
    }

    /// The words of the command line are wrong.
    pub fn arguments(message: impl Into<String>) -> Self {
        Self::new(ARGUMENTS, message)
    }

    /// The command could not be done.
    pub fn failed(message: impl Into<String>) -> Self {
        Self::new(SERVER, message)
    }

    /// The input cannot be read.
    pub fn input(message: impl Into<String>) -> Self {
        Self::new(INPUT, message)
    }
}

impl From<anyhow::Error> for Failure {
    fn from(error: anyhow::Error) -> Self {
        Self::new(SERVER, format!("{error:#}"))
    }
}

impl From<RestoreError> for Failure {
    fn from(error: RestoreError) -> Self {
        Self::failed(with_causes(&error))
    }
}

impl From<FileError> for Failure {
    fn from(error: FileError) -> Self {
        Self::failed(error.to_string())
    }
}

/// Why a call to the cluster failed, in the words of etcd's client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CallError {
    /// What the server or the transport answered; `DeadlineExceeded` also where the time ran out here.
    pub code: Code,
    pub message: String,
}

impl CallError {
    /// Formats the error with its code, as Go's gRPC does.
    pub fn as_grpc(&self) -> String {
        format!("rpc error: code = {} desc = {}", code_name(self.code), self.message)
    }

    /// Reads the reason of a cancelled watch, which is a status in the form of [`Self::as_grpc`], or only its message.
    pub fn from_cancel_reason(reason: &str) -> Self {
        let status = reason.strip_prefix("rpc error: code = ").and_then(|rest| rest.split_once(" desc = "));
        let (name, message) = status.unwrap_or(("", reason));
        let code = Code::ALL.into_iter().find(|&code| code_name(code) == name);
        Self { code: code.unwrap_or(Code::Unknown), message: message.to_owned() }
    }

    /// Returns whether the request asked for a compacted revision.
    pub fn is_compacted(&self) -> bool {
        self.message.contains("required revision has been compacted")
    }

    /// Returns the error for an expired deadline.
    pub fn deadline() -> Self {
        Self { code: Code::DeadlineExceeded, message: "context deadline exceeded".to_owned() }
    }
}

/// Returns the name that `ctl` and `bench` print for a code. Go spells one of them differently.
pub fn code_name(code: Code) -> &'static str {
    if code == Code::Canceled { "Cancelled" } else { code.name() }
}

impl From<Status> for CallError {
    fn from(status: Status) -> Self {
        Self { code: status.code, message: status.message.into_owned() }
    }
}

impl From<ChannelError> for CallError {
    fn from(error: ChannelError) -> Self {
        error.into_retryable_status().into()
    }
}

impl fmt::Display for CallError {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.code {
            _ if self.message.starts_with("etcdserver: ") || self.message.starts_with(NO_ANSWER) => {
                formatter.write_str(&self.message)
            }
            Code::DeadlineExceeded => formatter.write_str("context deadline exceeded"),
            _ => formatter.write_str(&self.as_grpc()),
        }
    }
}

impl From<CallError> for Failure {
    fn from(error: CallError) -> Self {
        Self::new(SERVER, error.to_string())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_reason_of_a_cancelled_watch_is_read_as_a_status() {
        let error = CallError { code: Code::Unavailable, message: "a desc = b".to_owned() };
        assert_eq!(CallError::from_cancel_reason(&error.as_grpc()), error);
        assert_eq!(
            CallError::from_cancel_reason("plain"),
            CallError { code: Code::Unknown, message: "plain".to_owned() }
        );
    }

    #[test]
    fn errors_read_like_the_go_clients() {
        let text = |code, message: &str| CallError { code, message: message.to_owned() }.to_string();
        let known = "etcdserver: mvcc: required revision has been compacted";
        assert_eq!(text(Code::OutOfRange, known), known);
        assert_eq!(text(Code::DeadlineExceeded, "Timeout expired"), "context deadline exceeded");
        assert_eq!(text(Code::Unknown, "auth: failed"), "rpc error: code = Unknown desc = auth: failed");
    }
}
