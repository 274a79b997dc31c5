//! A gRPC client for a cluster of which this process is not a member. It balances calls over the endpoints, and fails
//! over.
//!
//! Invariant: a request that a server may have received is sent again only if its caller declares that harmless.

mod endpoint;
mod pool;

pub use super::http2::{RequestBody, STREAM_WINDOW_BYTES, WATCH_WINDOW_BYTES, message_body};
pub use endpoint::{RemoteSettings, Unreachable};
pub use pool::{Conversation, Remote, Repeat};
