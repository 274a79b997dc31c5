//! gRPC on top of hyper's HTTP/2: message framing, statuses, deadlines, and the bodies of requests and replies. This
//! module knows no particular service.
//!
//! It is written here instead of taken from a library for two reasons. Error texts, the handling of bad input and
//! streamed replies must be exactly as etcd's clients expect them, and a call must cost as little as possible.

pub mod body;
pub mod bounds;
pub mod decoding;
pub mod failure;
#[cfg(test)]
mod fuzz;
mod gzip;
pub mod head;
pub mod partial_request;
pub mod reply;
pub mod request;
pub mod response;
pub mod status;
pub mod watch_login;
