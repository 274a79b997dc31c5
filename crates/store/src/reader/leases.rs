//! Read access to the leases and their keys.

use super::history::address_of;
use crate::mvcc::state::Core;
use bytes::Bytes;
use prost::Message;
use quorate_proto::quoratepb::{Author, LeaseActivity, LeaseCall};

/// Reads the leases and their keys. Each call sees the newest applied state.
#[derive(Clone, Copy)]
pub struct LeaseReader<'a> {
    pub(super) core: &'a Core,
}

impl LeaseReader<'_> {
    /// Returns the id and the granted TTL in seconds of every lease, sorted by id.
    pub fn list(&self) -> Vec<(i64, i64)> {
        self.core.state.read().leases.iter().map(|(id, lease)| (id, lease.ttl_s)).collect()
    }

    /// Returns a lease's granted TTL in seconds, or `None` if the lease does not exist.
    pub fn ttl(&self, id: i64) -> Option<i64> {
        self.core.state.read().leases.get(id).map(|lease| lease.ttl_s)
    }

    /// Returns whether a lease exists, or has ended so recently that [`Self::describe`] knows how.
    pub fn is_known(&self, id: i64) -> bool {
        self.ttl(id).is_some() || self.core.ended_leases.lock().get(id).is_some()
    }

    /// Describes a lease or its end. The store does not know its renewals.
    pub fn describe(&self, id: i64) -> LeaseActivity {
        let unknown = LeaseActivity { id, ..LeaseActivity::default() };
        if let Some(lease) = self.core.state.read().leases.get(id) {
            return LeaseActivity { alive: true, ttl_s: lease.ttl_s, keys: lease.keys.len() as u64, ..unknown };
        }

        let ended = self.core.ended_leases.lock();
        let Some(lease) = ended.get(id) else { return unknown };
        let author = Author::decode(&lease.author[..]).unwrap_or_default();
        let (unix_ms, address) = (author.unix_s.saturating_mul(1_000), address_of(&author));
        let end = Some(LeaseCall { unix_ms, address, user: author.user, ..LeaseCall::default() });
        LeaseActivity { ttl_s: lease.ttl_s, keys: lease.keys as u64, end, expired: author.expired, ..unknown }
    }

    /// Returns the keys attached to a lease, in sorted order.
    pub fn keys(&self, id: i64) -> Vec<Bytes> {
        self.core.state.read().leases.get(id).map_or_else(Vec::new, |lease| lease.keys.iter().cloned().collect())
    }

    /// Returns the number of a lease's keys, or 0 if there is no such lease.
    pub fn key_count(&self, id: i64) -> usize {
        self.core.state.read().leases.get(id).map_or(0, |lease| lease.keys.len())
    }

    /// Returns whether a key exists and is attached to a lease.
    pub fn is_attached(&self, key: &[u8]) -> bool {
        self.core.state.read().index.get(key).last().is_some_and(|newest| newest.lease != 0)
    }

    /// Returns whether a recovery has frozen this lease, so that it must not be renewed.
    pub fn is_frozen(&self, id: i64) -> bool {
        self.core.state.read().is_frozen(id)
    }

    /// Returns whether new locks must wait, because a recovery may have lost locks.
    pub fn are_locks_paused(&self) -> bool {
        self.core.state.read().are_locks_paused()
    }
}
