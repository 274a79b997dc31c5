//! The reasons why a call over a channel fails, and the error texts of `ctl` and `bench` for them.
//!
//! Scripts may compare these codes and texts, so they stay as they were released.

use std::error::Error;

use quorate_net::grpc::response::ResponseError;
use quorate_net::grpc::status::{Code, Status};

use crate::transport::DialError;
use quorate_cli_common::failure::CallError;

/// The text for a call that got no response at all.
const NO_RESPONSE: &str = "transport error";
/// The text for a response that ended without a status.
const NO_STATUS: &str = "the stream ended without a status";

/// Why a call failed.
#[derive(Debug)]
pub enum Fault {
    /// The server sent this status, or a response that cannot be read. The connection is still good.
    Status(Status),
    /// The connection was closed, and could not be opened again.
    Dial(DialError),
    /// The connection or the stream broke before the response began.
    Request(hyper::Error),
    /// The connection or the stream broke during the response.
    Response(hyper::Error),
    /// The response ended without a status. That happens when etcd stops, or a load balancer loses its member.
    NoStatus,
}

impl Fault {
    /// Returns whether the error is the transport's, and not the server's.
    pub(super) fn is_of_transport(&self) -> bool {
        !matches!(self, Self::Status(_))
    }
}

impl From<ResponseError> for Fault {
    fn from(error: ResponseError) -> Self {
        match error {
            ResponseError::Status(status) => Self::Status(status),
            ResponseError::NoStatus => Self::NoStatus,
            ResponseError::Broken(error) => Self::Response(error),
        }
    }
}

/// For `ctl`, every fault of the transport is `Unavailable`, so that it asks the next member.
impl From<Fault> for CallError {
    fn from(fault: Fault) -> Self {
        let reason = match fault {
            Fault::Status(status) => return status.into(),
            Fault::Dial(_) | Fault::Request(_) => NO_RESPONSE.to_owned(),
            Fault::Response(error) => error.to_string(),
            Fault::NoStatus => NO_STATUS.to_owned(),
        };
        Self { code: Code::Unavailable, message: format!("error reading from server: {reason}") }
    }
}

/// `bench` counts failures by their texts, so these name the first cause. It pauses only after `Unavailable`.
impl From<Fault> for Status {
    fn from(fault: Fault) -> Self {
        let (code, text, error) = match fault {
            Fault::Status(status) => return status,
            Fault::Dial(DialError(reason)) => return Self::new(Code::Unavailable, reason),
            Fault::NoStatus => return Self::new(Code::Unavailable, NO_STATUS),
            Fault::Request(error) if error.is_canceled() => (Code::Canceled, error.to_string(), error),
            Fault::Request(error) => (Code::Unknown, NO_RESPONSE.to_owned(), error),
            Fault::Response(error) => (Code::Unknown, error.to_string(), error),
        };
        let cause = first_cause(&error);
        Self::new(code, if text.contains(&cause) { text } else { format!("{text}: {cause}") })
    }
}

/// Returns the text of the error at the end of a chain of causes.
pub(super) fn first_cause(mut error: &dyn Error) -> String {
    while let Some(cause) = error.source() {
        error = cause;
    }
    error.to_string()
}
