//! The network layer: sockets, TLS, HTTP, gRPC framing, the threads that serve connections, and each connection's
//! limits.
//!
//! Members, proxies and tools share this crate. It knows neither the store nor the services that a connection carries.

pub mod access;
pub mod client;
pub mod client_threads;
pub mod connection;
pub mod fair;
#[cfg(test)]
#[path = "../../../fuzz/mutate.rs"]
mod fuzz_mutate;
pub mod grpc;
pub mod json;
pub mod listen;
pub mod log_throttle;
pub mod memory;
pub mod query;
pub mod reply;
pub mod routes;
pub mod scheduler;
pub mod socket;
pub mod thread;
pub mod ticker;
pub mod tls;
pub mod version;
