//! Notes where etcd's log changes users, roles and leases. Those have no history, so members that stopped at different entries can
//! compare only the ones that the entries in between leave alone.

use crate::messages::{Entry, InternalRequest};
use prost::Message;
use prost::encoding::{DecodeContext, decode_key, skip_field};
use std::collections::VecDeque;
use std::iter::from_fn;

/// The fields of etcd's request that turn authentication on or off, or change a user or a role.
const AUTH_FIELDS: [u32; 11] = [1000, 1011, 1100, 1101, 1103, 1104, 1105, 1200, 1201, 1203, 1204];
/// The fields that grant and revoke a lease.
const LEASE_FIELDS: [u32; 2] = [8, 9];
const LEASE_CHANGES_MAX: usize = 8_192;

/// The changes near the end of a log, including those that etcd has refused.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RecentChanges {
    /// No entry after this index changes users or roles.
    pub auth_index: u64,
    /// `leases` has all grants and revocations after this index.
    pub lease_index: u64,
    /// The id of a lease and the index of its change, oldest first.
    pub leases: VecDeque<(i64, u64)>,
    last_index: u64,
}

impl RecentChanges {
    /// Returns the state of a log whose entries up to `index` are unknown.
    pub(crate) fn after(index: u64) -> Self {
        Self { auth_index: index, lease_index: index, leases: VecDeque::new(), last_index: index }
    }

    pub(crate) fn take(&mut self, entry: &Entry) {
        let previous = entry.index.saturating_sub(1);
        if previous != self.last_index {
            // The earlier entries were deleted, or a snapshot may have replaced them.
            *self = Self::after(previous);
        }
        self.last_index = entry.index;

        if fields(&entry.data).any(|field| AUTH_FIELDS.contains(&field)) {
            self.auth_index = entry.index;
        }
        self.leases.extend(changed_lease(&entry.data).map(|id| (id, entry.index)));
        if self.leases.len() > LEASE_CHANGES_MAX
            && let Some((_, index)) = self.leases.pop_front()
        {
            self.lease_index = index;
        }
    }
}

fn changed_lease(request: &[u8]) -> Option<i64> {
    // Decoding each request of the log would slow down the start.
    fields(request).find(|field| LEASE_FIELDS.contains(field))?;
    let request = InternalRequest::decode(request).ok()?;
    request.lease_grant.map(|grant| grant.id).or(request.lease_revoke.map(|revoke| revoke.id))
}

fn fields(mut request: &[u8]) -> impl Iterator<Item = u32> {
    from_fn(move || {
        request.first()?;
        let (field, wire_type) = decode_key(&mut request).ok()?;
        skip_field(wire_type, field, &mut request, DecodeContext::default()).ok().map(|()| field)
    })
}
