//! The time of leases. The store knows which leases exist; when they end is kept in memory, and needs no disk.
//!
//! This is primary-backup replication with a recovery step, as in Viewstamped Replication. The leader renews a lease, sends the new
//! deadline to the followers, and replies when a quorum has it. A new leader collects the deadlines of a quorum and takes the latest
//! of each, before it renews or ends a lease. Two quorums share a member, so no acknowledged renewal is forgotten. Deadlines travel
//! as durations: time on the way makes them later, never earlier.

mod clocks;
mod copy;
mod leader;
mod recovery;
mod requests;
mod stream;

pub(crate) use clocks::LeaseClocks;
pub(crate) use copy::LeaseCopy;
pub(crate) use leader::{Asker, LeaseLeader};
pub(crate) use requests::LeaseCallers;

/// Deadlines, requests or replies in one message at the most: about 250 KB, so that heartbeats do not wait long behind it.
pub(crate) const ITEMS_PER_MESSAGE_MAX: usize = if cfg!(test) { 4 } else { 12_000 };
