//! Connections: sockets, TLS, HTTP and gRPC's frames, the threads that serve them, and how much each may hold.
//!
//! Whose they are, clients' or members', and what is served over them is the server's matter.

pub mod access;
pub mod beat;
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
pub mod load;
pub mod query;
pub mod reply;
pub mod routes;
pub mod socket;
pub mod thread;
pub mod tls;
pub mod turns;
pub mod version;
