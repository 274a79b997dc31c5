//! The extension by which the gRPC proxy puts the watchers of many logins on one stream to a member.
//!
//! Such a stream has no user. Each create request has a token, and the member authorizes its watcher by that token alone.

use super::status::{Code, Status};
use bytes::Bytes;
use std::borrow::Cow;

/// The metadata that asks for such a stream. A member that knows the extension repeats it in its response.
pub const LOGINS_KEY: &str = "quorate-watch-logins";

/// Refuses or cancels a watcher for which the member would otherwise delay or end the whole stream.
pub const NEEDS_OWN_STREAM: Status =
    Status { code: Code::Unavailable, message: Cow::Borrowed("quorate: this watch needs a stream of its own") };

/// The fields that follow those of a `WatchRequest`.
#[derive(Clone, PartialEq, prost::Message)]
#[prost(skip_debug)]
pub struct WatchLogin {
    #[prost(bytes = "bytes", tag = "1000")]
    pub token: Bytes,
    /// The watchers with the same token and id count as one stream, which accepts new watchers after its token has expired.
    #[prost(uint64, tag = "1001")]
    pub id: u64,
}
