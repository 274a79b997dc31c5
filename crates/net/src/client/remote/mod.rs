//! gRPC asked of other servers: of a cluster that this process is no member of.
//!
//! Owns endpoints, the connections to them and whose turn it is, and what an answer says. Knows no service. The invariant:
//! a request is heard twice only where its caller says that this does no harm.

mod endpoint;
mod pool;

pub use endpoint::{RemoteSettings, RequestBody, STREAM_WINDOW_BYTES, Unreachable, WATCH_WINDOW_BYTES, message_body};
pub use pool::{Conversation, Remote, Repeat};
