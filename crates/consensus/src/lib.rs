//! One member's part in consensus, as a state machine that takes inputs and returns effects.
//!
//! This crate uses no sockets, tokio, threads or clocks. Only the `raft_adapter` module uses the `raft` crate, so that the
//! library can be replaced.

pub mod addresses;
pub mod api;
pub mod apply;
mod force_new_cluster;
mod raft_adapter;

mod leases;
pub mod node;
mod proposals;
mod reads;
pub mod replay;
pub mod salvage;
#[cfg(test)]
mod tests;
pub mod wal;
pub mod wire;

pub use force_new_cluster::{force_new_cluster, members_at_end};
pub use leases::EXPIRY_MARGIN_MS;
pub use node::Node;
