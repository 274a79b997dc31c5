//! Finds the index in etcd's log after which no entry changes users or roles. Members that have passed it must agree on them.

use crate::messages::Entry;
use prost::encoding::{DecodeContext, decode_key, skip_field};

/// The fields of etcd's request that turn authentication on or off, or change a user or a role.
const AUTH_CHANGES: [u32; 11] = [1000, 1011, 1100, 1101, 1103, 1104, 1105, 1200, 1201, 1203, 1204];

/// Returns that index for a log that had `auth_index` and ended at `last_index`, and goes on with `entry`.
pub(crate) fn auth_index_after(auth_index: u64, last_index: u64, entry: &Entry) -> u64 {
    let previous = entry.index.saturating_sub(1);
    if changes_auth(&entry.data) {
        entry.index
    } else if previous == last_index {
        auth_index
    } else {
        // The earlier entries were deleted, or a snapshot may have replaced them.
        previous
    }
}

fn changes_auth(mut request: &[u8]) -> bool {
    while !request.is_empty()
        && let Ok((field, wire_type)) = decode_key(&mut request)
    {
        if AUTH_CHANGES.contains(&field) {
            return true;
        }
        if skip_field(wire_type, field, &mut request, DecodeContext::default()).is_err() {
            break;
        }
    }
    false
}
