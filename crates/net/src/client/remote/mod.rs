//! A gRPC client for a cluster of which this process is not a member. It balances calls over the endpoints, and fails
//! over.
//!
//! Invariant: a request that a server may have received is sent again only if its caller declares that harmless.

mod endpoint;
mod pool;

pub use endpoint::{RemoteSettings, RequestBody, STREAM_WINDOW_BYTES, Unreachable, message_body};
pub use pool::{Conversation, Remote, Repeat};
