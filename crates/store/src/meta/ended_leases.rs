//! Remembers how the latest leases ended, for operators. This record is in memory only, and no command depends on it.

use std::collections::{BTreeMap, VecDeque};

/// The most expiries, and the most revocations, that are kept.
const ENDS_MAX: usize = 10_000;

/// The end of a lease.
pub(crate) struct EndedLease {
    /// The lease's sequence number, which tells it from a later lease with the same id.
    pub(crate) renewals: u64,
    pub(crate) ttl_s: i64,
    pub(crate) keys: usize,
    /// The encoded `Author` of the end.
    pub(crate) author: Vec<u8>,
}

/// The leases that ended last.
#[derive(Default)]
pub(crate) struct EndedLeases {
    by_id: BTreeMap<i64, EndedLease>,
    /// The ids and sequence numbers of revoked and of expired leases, oldest first. Locks revoke a lease for each use, which must
    /// not push out the expiries.
    order: [VecDeque<(i64, u64)>; 2],
}

impl EndedLeases {
    pub(crate) fn add(&mut self, id: i64, is_expiry: bool, lease: EndedLease) {
        let order = &mut self.order[usize::from(is_expiry)];
        if order.len() == ENDS_MAX
            && let Some((oldest, renewals)) = order.pop_front()
            && self.by_id.get(&oldest).is_some_and(|known| known.renewals == renewals)
        {
            self.by_id.remove(&oldest);
        }
        order.push_back((id, lease.renewals));
        self.by_id.insert(id, lease);
    }

    pub(crate) fn get(&self, id: i64) -> Option<&EndedLease> {
        self.by_id.get(&id)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn revocations_push_out_only_older_revocations() {
        let (mut ended, mut renewals) = (EndedLeases::default(), 0);
        let mut add = |id, is_expiry| {
            renewals += 1;
            ended.add(id, is_expiry, EndedLease { renewals, ttl_s: 5, keys: 0, author: Vec::new() });
        };
        add(-1, false);
        add(-1, true);
        (0..=ENDS_MAX as i64).for_each(|id| add(id, false));

        assert_eq!([-1, 0, 1].map(|id| ended.get(id).is_some()), [true, false, true]);
        assert_eq!(ended.by_id.len(), ENDS_MAX + 1);
    }
}
