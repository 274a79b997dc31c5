//! The JSON gateway: the client API as POST requests under `/v3`.
//!
//! The gateway is a codec around [`crate::call()`]. It converts JSON into a protobuf message, makes the same call as gRPC, and
//! converts the reply into JSON. It validates only the JSON syntax and the field types. Its output and its error texts match
//! etcd's gateway (grpc-gateway with Go's `encoding/json` and `protojson`).

mod base64;
mod decode;
#[cfg(test)]
mod fuzz;
mod handler;
mod integer;
mod metadata;
mod requests;
pub mod scan;
pub mod socket;

pub use handler::handle;
