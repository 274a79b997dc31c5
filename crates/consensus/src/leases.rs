//! Lease deadlines. The store records which leases exist. Their deadlines are kept in memory, so a renewal needs no
//! disk write.
//!
//! This is primary-backup replication with a recovery step, as in Viewstamped Replication. The leader renews a lease,
//! sends the new deadline to the followers, and replies when a quorum has it. Before a new leader renews or expires any
//! lease, it collects the deadlines of a quorum and takes the latest one for each lease. Any two quorums share a
//! member, so no acknowledged renewal is lost. Deadlines are sent as durations, so a network delay can make them later,
//! but never earlier.

mod clocks;
mod follower;
mod leader;
mod recovery;
mod requests;
mod stream;

pub use clocks::EXPIRY_MARGIN_MS;
pub(crate) use clocks::LeaseClocks;
pub(crate) use follower::LeaseFollower;
pub(crate) use leader::{LeaseLeader, Requester};
pub(crate) use requests::PendingLeaseRequests;

/// Maximum number of deadlines, requests or replies in one message. That is about 250 KB, so the message does not delay
/// heartbeats for long.
pub(crate) const ITEMS_PER_MESSAGE_MAX: usize = if cfg!(test) { 4 } else { 12_000 };
