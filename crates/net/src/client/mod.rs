//! The client's side of connections. The command-line tools, the gRPC proxy and discovery share this transport.
//!
//! ```text
//! target, tls -> dial -> channel (one server) -> failover (the first that connects) -> balancer (round robin)
//!                    \-> http1
//! ```
//!
//! `call` says which requests may be retried, and `watch_cursor` where a watch resumes. Members reach their peers with
//! `connect`, since they need a peer's socket and certificate.

pub mod balancer;
pub mod call;
pub mod channel;
pub mod channel_error;
pub mod connect;
pub mod dial;
pub mod failover;
mod greeting;
pub mod http1;
pub mod http2;
mod prompt_writes;
pub mod replies;
pub mod target;
pub mod tls;
pub mod watch_cursor;
