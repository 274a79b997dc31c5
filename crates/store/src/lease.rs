//! Leases as replicated facts: which exist, how often they were renewed, which keys hang on them.
//!
//! No time here: when a lease is over is the leader's decision, which arrives as a command.

use crate::error::Error;
use bytes::Bytes;
use quorate_proto::quoratepb::LeaseRecord;
use std::collections::{BTreeMap, BTreeSet};

/// The longest time to live, seconds (etcd's bound).
pub const LEASE_TTL_S_MAX: i64 = 9_000_000_000;

/// One lease.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Lease {
    /// The granted time to live, seconds.
    pub ttl_s: i64,
    /// The count of the grant, or of the newest renewal since: tells an expiry that was decided before it from one after.
    /// No grant or renewal of any lease ever has the same, so that a lease granted anew under an old id is another.
    pub renewals: u64,
    /// The keys whose newest version names the lease.
    pub keys: BTreeSet<Bytes>,
}

/// All leases.
#[derive(Debug, Default)]
pub struct Leases {
    by_id: BTreeMap<i64, Lease>,
    /// The keys whose newest version names a lease that does not exist, by the lease's id; no set is empty. An imported etcd may hold
    /// such keys. A later grant of the id takes them, on a member that runs as on one that starts. In memory only: the records of the
    /// keys say it all.
    unclaimed: BTreeMap<i64, BTreeSet<Bytes>>,
    /// The newest count.
    count: u64,
}

impl Leases {
    /// As a checkpoint recorded them; keys are attached by the caller as it finds them.
    pub(crate) fn load(records: &[LeaseRecord], count: u64) -> Self {
        let by_id = records
            .iter()
            .map(|record| (record.id, Lease { ttl_s: record.ttl_s, renewals: record.renewals, keys: BTreeSet::new() }))
            .collect();
        Self { by_id, unclaimed: BTreeMap::new(), count }
    }

    /// For a checkpoint. The records have no remaining time, since the store does not see renewals.
    pub(crate) fn records(&self) -> Vec<LeaseRecord> {
        let record = |(&id, &Lease { ttl_s, renewals, .. })| LeaseRecord { id, ttl_s, renewals, remaining_s: 0 };
        self.by_id.iter().map(record).collect()
    }

    /// The newest count, for a checkpoint.
    pub(crate) fn count(&self) -> u64 {
        self.count
    }

    /// A lease.
    pub fn get(&self, id: i64) -> Option<&Lease> {
        self.by_id.get(&id)
    }

    /// How many there are.
    pub fn len(&self) -> usize {
        self.by_id.len()
    }

    /// Whether there are none.
    pub fn is_empty(&self) -> bool {
        self.by_id.is_empty()
    }

    /// All of them, ascending ids.
    pub fn iter(&self) -> impl Iterator<Item = (i64, &Lease)> {
        self.by_id.iter().map(|(&id, lease)| (id, lease))
    }

    /// Makes a lease; answers its count. Id 0 names none, as in etcd.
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

    /// Counts a renewal; answers the TTL and the count.
    pub(crate) fn renew(&mut self, id: i64) -> Result<(i64, u64), Error> {
        let lease = self.by_id.get_mut(&id).ok_or(Error::LeaseNotFound)?;
        self.count += 1;
        lease.renewals = self.count;
        Ok((lease.ttl_s, lease.renewals))
    }

    /// Ends a lease; the caller deletes the keys that it answers, in this order.
    pub(crate) fn end(&mut self, id: i64) -> Result<BTreeSet<Bytes>, Error> {
        self.by_id.remove(&id).map(|lease| lease.keys).ok_or(Error::LeaseNotFound)
    }

    /// A key's newest version names `new` where the one before named `old` (0: none).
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

    /// The same, but keys of leases that do not exist are left out. Segments name many leases that ended long ago: their keys come and
    /// go while segments are read, and those that stay are told once, with [`Self::add_unclaimed`].
    pub(crate) fn move_attached(&mut self, key: &[u8], old: i64, new: i64) {
        if let Some(lease) = self.by_id.get_mut(&old) {
            lease.keys.remove(key);
        }
        if let Some(lease) = self.by_id.get_mut(&new) {
            lease.keys.insert(Bytes::copy_from_slice(key));
        }
    }

    /// Whether a version that names this lease names one that does not exist.
    pub(crate) fn is_missing(&self, id: i64) -> bool {
        id != 0 && !self.by_id.contains_key(&id)
    }

    /// The newest version of a key names a lease that does not exist.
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
        assert_eq!(leases.renew(7), Ok((10, 2)));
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
        // As the deletion of a lease's keys tells it, when the lease is gone already.
        keys.iter().for_each(|key| leases.move_key(key, 7, 0));
        assert!(leases.unclaimed.is_empty(), "the end of a lease leaves nothing");
    }
}
