//! gRPC asked of other servers: of a cluster that this process is no member of.
//!
//! Owns endpoints, the connections to them and whose turn it is, and what an answer says. Knows no service. The invariant:
//! a request is heard twice only where its caller says that this does no harm.

mod endpoint;
mod pool;

pub(crate) use endpoint::{RemoteSettings, STREAM_WINDOW_BYTES, message_body};
pub(crate) use pool::{Conversation, Remote, Repeat};
