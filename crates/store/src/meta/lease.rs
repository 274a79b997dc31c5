//! The replicated part of leases: their ids, TTLs, sequence numbers and attached keys.
//!
//! This module has no clock. The leader decides when a lease expires, and proposes the expiry as a command.

use crate::error::Error;
use bytes::Bytes;
use quorate_proto::quoratepb::LeaseRecord;
use std::collections::{BTreeMap, BTreeSet};

/// The longest TTL in seconds, as in etcd.
pub const LEASE_TTL_S_MAX: i64 = 9_000_000_000;

/// A lease with its TTL and the keys that are attached to it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Lease {
    /// The granted TTL, in seconds.
    pub ttl_s: i64,
    /// A sequence number that identifies the lease's grant or its latest renewal in the Raft log.
    ///
    /// It guards against outdated `LeaseExpire` commands: the leader puts the number into the command, and the store
    /// ignores the command if the number has changed since. All leases draw from one counter, so an old command cannot
    /// end a new lease that reuses the id.
    pub renewals: u64,
    /// The keys whose newest version names the lease.
    pub keys: BTreeSet<Bytes>,
}

/// The result of renewing a lease.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Renewal {
    /// The granted TTL, in seconds.
    pub(crate) ttl_s: i64,
    /// The lease's new sequence number; see [`Lease::renewals`].
    pub(crate) renewals: u64,
}

/// All leases.
#[derive(Debug, Default)]
pub struct Leases {
    by_id: BTreeMap<i64, Lease>,
    /// Keys that refer to a nonexistent lease, grouped by lease id. Data imported from etcd may contain such keys.
    ///
    /// If a lease with that id is granted later, `grant` attaches the keys to it. Otherwise members would disagree
    /// after one of them restarts, because a restart attaches every key to the lease that its record names.
    ///
    /// No set in the map is empty. The map is not persisted; loading the store rebuilds it.
    unclaimed: BTreeMap<i64, BTreeSet<Bytes>>,
    /// The latest sequence number. Each grant or renewal of any lease increments this counter, and the lease takes the
    /// new value as its `Lease::renewals`.
    count: u64,
}

impl Leases {
    /// Restores the leases of a checkpoint without their keys. The caller attaches the keys while it loads the
    /// segments.
    pub(crate) fn load(records: &[LeaseRecord], count: u64) -> Self {
        let by_id = records
            .iter()
            .map(|record| (record.id, Lease { ttl_s: record.ttl_s, renewals: record.renewals, keys: BTreeSet::new() }))
            .collect();
        Self { by_id, unclaimed: BTreeMap::new(), count }
    }

    /// Returns one record for each lease, to be stored in a checkpoint. The remaining TTL (`remaining_s`) is left at 0,
    /// because the store does not track deadlines.
    pub(crate) fn records(&self) -> Vec<LeaseRecord> {
        let record = |(&id, &Lease { ttl_s, renewals, .. })| LeaseRecord { id, ttl_s, renewals, remaining_s: 0 };
        self.by_id.iter().map(record).collect()
    }

    /// Returns the number of grants and renewals so far, counted over all leases.
    pub(crate) fn count(&self) -> u64 {
        self.count
    }

    /// Returns the lease with this id.
    pub fn get(&self, id: i64) -> Option<&Lease> {
        self.by_id.get(&id)
    }

    /// Returns the number of leases.
    pub fn len(&self) -> usize {
        self.by_id.len()
    }

    /// Returns whether there are no leases.
    pub fn is_empty(&self) -> bool {
        self.by_id.is_empty()
    }

    /// Iterates over all leases in ascending order of their ids.
    pub fn iter(&self) -> impl Iterator<Item = (i64, &Lease)> {
        self.by_id.iter().map(|(&id, lease)| (id, lease))
    }

    /// Creates a lease, and returns its sequence number. Id 0 means "no lease" and is refused, as in etcd.
    pub(crate) fn grant(&mut self, id: i64, ttl_s: i64) -> Result<u64, Error> {
        if id == 0 {
            return Err(Error::LeaseNotFound);
        }
        if ttl_s > LEASE_TTL_S_MAX {
            return Err(Error::LeaseTtlTooLarge);
        }
        if self.by_id.contains_key(&id) {
            return Err(Error::LeaseExists);
        }

        self.count += 1;
        let keys = self.unclaimed.remove(&id).unwrap_or_default();
        self.by_id.insert(id, Lease { ttl_s, renewals: self.count, keys });
        Ok(self.count)
    }

    /// Records a renewal by giving the lease the next sequence number. An expiry command that carries the old number
    /// then has no effect.
    pub(crate) fn renew(&mut self, id: i64) -> Result<Renewal, Error> {
        let lease = self.by_id.get_mut(&id).ok_or(Error::LeaseNotFound)?;
        self.count += 1;
        lease.renewals = self.count;
        Ok(Renewal { ttl_s: lease.ttl_s, renewals: lease.renewals })
    }

    /// Removes a lease, and returns its keys. The caller must delete these keys from the store, in sorted order.
    pub(crate) fn end(&mut self, id: i64) -> Result<BTreeSet<Bytes>, Error> {
        self.by_id.remove(&id).map(|lease| lease.keys).ok_or(Error::LeaseNotFound)
    }

    /// Moves a key from lease `old` to lease `new`, where 0 means no lease. Either id may also name a lease that
    /// does not exist.
    pub(crate) fn move_key(&mut self, key: &[u8], old: i64, new: i64) {
        if old == new {
            return;
        }

        self.move_attached(key, old, new);
        if let Some(keys) = self.unclaimed.get_mut(&old) {
            keys.remove(key);
            if keys.is_empty() {
                self.unclaimed.remove(&old);
            }
        }
        if self.is_missing(new) {
            self.add_unclaimed(key, new);
        }
    }

    /// Moves a key from lease `old` to lease `new` like [`Self::move_key`], but does not update `unclaimed`, the map of
    /// keys whose lease does not exist.
    ///
    /// The store uses this while it loads the segments. Old records name many leases that ended long ago, and later
    /// records delete most of those keys, so adding them to `unclaimed` would be wasted work. At the end, the loader
    /// calls [`Self::add_unclaimed`] for each key that still names a missing lease.
    pub(crate) fn move_attached(&mut self, key: &[u8], old: i64, new: i64) {
        if let Some(lease) = self.by_id.get_mut(&old) {
            lease.keys.remove(key);
        }
        if let Some(lease) = self.by_id.get_mut(&new) {
            lease.keys.insert(Bytes::copy_from_slice(key));
        }
    }

    /// Returns whether `id` names a lease that does not exist. The id 0 means "no lease", so it is never missing.
    pub(crate) fn is_missing(&self, id: i64) -> bool {
        id != 0 && !self.by_id.contains_key(&id)
    }

    /// Records that the newest version of a key names the missing lease `id`.
    pub(crate) fn add_unclaimed(&mut self, key: &[u8], id: i64) {
        self.unclaimed.entry(id).or_default().insert(Bytes::copy_from_slice(key));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lives_and_ends() {
        let mut leases = Leases::default();
        assert_eq!(leases.grant(0, 10), Err(Error::LeaseNotFound));
        assert_eq!(leases.grant(7, LEASE_TTL_S_MAX + 1), Err(Error::LeaseTtlTooLarge));
        assert_eq!(leases.grant(7, 10), Ok(1));
        assert_eq!(leases.grant(7, 10), Err(Error::LeaseExists));
        assert_eq!(leases.renew(7), Ok(Renewal { ttl_s: 10, renewals: 2 }));
        assert_eq!(leases.renew(8), Err(Error::LeaseNotFound));

        leases.move_key(b"b", 0, 7);
        leases.move_key(b"a", 0, 7);
        leases.move_key(b"c", 0, 7);
        leases.move_key(b"c", 7, 0);
        let again = Leases::load(&leases.records(), leases.count());
        assert_eq!(again.get(7).map(|lease| (lease.ttl_s, lease.renewals)), Some((10, 2)));

        let keys: Vec<_> = leases.end(7).unwrap().into_iter().collect();
        assert_eq!(keys, [Bytes::from_static(b"a"), Bytes::from_static(b"b")]);
        assert_eq!(leases.end(7), Err(Error::LeaseNotFound));
        assert!(leases.is_empty());
        assert_eq!(leases.grant(7, 10), Ok(3), "another lease, whatever its id");
    }

    #[test]
    fn a_grant_takes_the_keys_that_name_its_id() {
        let mut leases = Leases::default();
        for (key, old, new) in [("a", 0, 7), ("b", 0, 7), ("c", 0, 8), ("b", 7, 9), ("c", 8, 0)] {
            leases.move_key(key.as_bytes(), old, new);
        }
        assert_eq!(leases.unclaimed.keys().collect::<Vec<_>>(), [&7, &9], "what no key names any more is forgotten");

        leases.grant(7, 10).unwrap();
        leases.move_key(b"b", 9, 7);
        assert!(leases.unclaimed.is_empty());
        let keys = leases.end(7).unwrap();
        assert_eq!(keys, [Bytes::from_static(b"a"), Bytes::from_static(b"b")].into());

        // A revocation deletes the keys after the lease is removed, so `move_key` sees a missing lease.
        keys.iter().for_each(|key| leases.move_key(key, 7, 0));
        assert!(leases.unclaimed.is_empty(), "the end of a lease leaves nothing");
    }
}
