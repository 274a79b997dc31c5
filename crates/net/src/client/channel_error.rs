//! The reasons why a call over a channel fails, and the error texts of `ctl` and `bench` for them.
//!
//! Scripts may compare these codes and texts, so their beginnings stay as they were released.

use std::error::Error;

use crate::grpc::response::ResponseError;
use crate::grpc::status::{Code, Status};

use super::dial::DialError;

/// The text for a call that got no response at all.
const NO_RESPONSE: &str = "transport error";
/// The text for a response that ended without a status.
const NO_STATUS: &str = "the stream ended without a status";

/// Why a call failed.
#[derive(Debug)]
pub enum ChannelError {
    /// The server sent this status, or a response that cannot be read. The connection is still good.
    Status(Status),
    /// The connection was closed, and could not be opened again.
    Dial(DialError),
    /// The request was not sent, or the server has said that it has not processed it.
    Unprocessed(hyper::Error),
    /// The connection or the stream broke before the response began.
    Request(hyper::Error),
    /// The connection or the stream broke during the response.
    Response(hyper::Error),
    /// The response ended without a status. That happens when etcd stops, or a load balancer loses its member.
    NoStatus,
}

impl ChannelError {
    /// Returns whether the error is the transport's, and not the server's.
    pub fn is_transport_error(&self) -> bool {
        !matches!(self, Self::Status(_))
    }

    /// Returns whether the request has certainly had no effect, so that even a write may be sent again.
    pub fn is_unprocessed(&self) -> bool {
        matches!(self, Self::Dial(_) | Self::Unprocessed(_))
    }

    /// Returns the status as `ctl` reports it. Every error of the transport is `Unavailable`, so that `ctl` tries the next member.
    pub fn into_retryable_status(self) -> Status {
        let reason = match self {
            Self::Status(status) => return status,
            Self::Dial(error) => format!("{NO_RESPONSE}: {}", error.reason()),
            Self::Unprocessed(error) | Self::Request(error) => format!("{NO_RESPONSE}: {}", first_cause(&error)),
            Self::Response(error) => error.to_string(),
            Self::NoStatus => NO_STATUS.to_owned(),
        };
        Status::new(Code::Unavailable, format!("error reading from server: {reason}"))
    }
}

impl From<ResponseError> for ChannelError {
    fn from(error: ResponseError) -> Self {
        match error {
            ResponseError::Status(status) => Self::Status(status),
            ResponseError::NoStatus => Self::NoStatus,
            ResponseError::Broken(error) => Self::Response(error),
        }
    }
}

/// `bench` counts failures by their texts, so these name the first cause. It pauses only after `Unavailable`.
impl From<ChannelError> for Status {
    fn from(error: ChannelError) -> Self {
        let (code, text, error) = match error {
            ChannelError::Status(status) => return status,
            ChannelError::Dial(error) => return Self::new(Code::Unavailable, error.to_string()),
            ChannelError::NoStatus => return Self::new(Code::Unavailable, NO_STATUS),
            ChannelError::Unprocessed(error) | ChannelError::Request(error) if error.is_canceled() => {
                (Code::Canceled, error.to_string(), error)
            }
            ChannelError::Unprocessed(error) | ChannelError::Request(error) => {
                (Code::Unknown, NO_RESPONSE.to_owned(), error)
            }
            ChannelError::Response(error) => (Code::Unknown, error.to_string(), error),
        };
        let cause = first_cause(&error);
        Self::new(code, if text.contains(&cause) { text } else { format!("{text}: {cause}") })
    }
}

/// Returns whether the server has refused a stream before it processed any of it (RFC 9113, section 8.7). h2 reports a GOAWAY
/// only to the streams above its last stream id. REFUSED_STREAM proves nothing, because HAProxy also sends it for the requests that
/// a member had received when it crashed.
pub(super) fn is_refused_stream(error: &hyper::Error) -> bool {
    let cause = error.source().and_then(|cause| cause.downcast_ref::<h2::Error>());
    cause.is_some_and(|cause| cause.is_remote() && cause.is_go_away())
}

/// Returns the text of the error at the end of a chain of causes.
pub(super) fn first_cause(mut error: &dyn Error) -> String {
    while let Some(cause) = error.source() {
        error = cause;
    }
    error.to_string()
}
