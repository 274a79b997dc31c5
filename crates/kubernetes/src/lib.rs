//! What Quorate knows about the objects that Kubernetes stores. The crate has no I/O.
//!
//! This knowledge may change with any release, so the apply loop must never use it. A member decides before the log, and the
//! command carries the verdict.

pub mod keys;
pub mod objects;
mod protobuf;
mod rank;

pub use rank::rank;
