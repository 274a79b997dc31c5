//! Decides for how long a recovery withholds locks, because a client may still rely on a lock that the recovered data lacks.
//!
//! Such a client notices its loss within the TTL of its lease. That lease may be lost, too, so two things stand in for its TTL:
//!
//! - **The recovered leases.** Locks wait for the longest TTL of a lease that may be a lock's ([`longest_ttls`]).
//! - **The next client's lease.** The clients of one lock most likely run the same code, so a client with a long TTL waits for that
//!   long ([`must_wait`]). This also covers a lock of which the recovered data has no trace.

use crate::kv::lock_queue::is_queue_key;
use crate::meta::timeline::{CLOCK_S, is_pause_lease};
use crate::reader::LeaseReader;
use quorate_proto::quoratepb::V2Record;
use std::collections::BTreeSet;

pub use crate::meta::timeline::{LockTtls, PAUSE_S_MIN};

/// The longest pause, s.
pub const PAUSE_S_MAX: i64 = 24 * 3_600;
/// Up to this TTL, any key may be a lock. Keys that live longer are taken for data that expires, s.
const OTHER_LOCK_S_MAX: i64 = 600;

/// Returns the longest TTLs of the leases that may be those of locks. `is_data` tells the keys that are known to be no locks.
pub fn longest_ttls(leases: LeaseReader<'_>, is_data: fn(&[u8]) -> bool) -> LockTtls {
    let long = leases.list().into_iter().filter(|&(id, ttl_s)| ttl_s > PAUSE_S_MIN && !is_pause_lease(id));
    longest_of(long.map(|(id, ttl_s)| (id, ttl_s, leases.keys(id))), is_data)
}

/// The same for leases that are given as id, TTL and keys.
fn longest_of<Key: AsRef<[u8]>>(
    leases: impl Iterator<Item = (i64, i64, Vec<Key>)>,
    is_data: fn(&[u8]) -> bool,
) -> LockTtls {
    let mut queue_s = 0;
    let (mut longest_s, mut without_keys, mut of_data) = (0, BTreeSet::new(), BTreeSet::new());
    for (id, ttl_s, keys) in leases {
        let is_queued = keys.iter().any(|key| is_queue_key(key.as_ref(), id));
        if ttl_s > OTHER_LOCK_S_MAX {
            if is_queued {
                queue_s = queue_s.max(ttl_s.min(PAUSE_S_MAX));
            }
        } else if keys.is_empty() {
            without_keys.insert(ttl_s);
        } else if !is_queued && keys.iter().all(|key| is_data(key.as_ref())) {
            of_data.insert(ttl_s);
        } else {
            longest_s = longest_s.max(ttl_s);
        }
    }

    // A lease without keys may be a session that has taken its lock since. But data that changes leaves its old lease behind.
    let any_s = without_keys.difference(&of_data).fold(longest_s, |longest_s, &ttl_s| longest_s.max(ttl_s));
    LockTtls { any_s, queue_s }
}

/// Returns the longest TTL of the v2 keys that may be locks, s. Only the recent events have the TTL that a client gave, so the
/// remaining time stands in for that of the other keys.
pub fn longest_v2_ttl_s(tree: &V2Record) -> i64 {
    let given = tree.events.iter().filter_map(|event| Some(event.node.as_ref()?.ttl_s));
    let expiring = tree.nodes.iter().filter(|node| node.expiration_ns != 0);
    let remaining = expiring.map(|node| node.expiration_ns.saturating_sub(tree.time_ns) / 1_000_000_000);
    given.chain(remaining).filter(|&ttl_s| ttl_s <= OTHER_LOCK_S_MAX).fold(0, i64::max)
}

/// Whether a client must wait before it joins a lock's queue with a lease of `ttl_s`, while the
/// [clock lease](crate::meta::timeline::CLOCK_LEASE) has `remaining_ms`.
pub fn must_wait(ttl_s: i64, remaining_ms: u64) -> bool {
    ttl_s > PAUSE_S_MIN && CLOCK_S - remaining_ms.div_ceil(1_000).cast_signed() < ttl_s
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_proto::quoratepb::{V2Event, V2Node};

    fn longest(leases: &[(i64, &[&str])]) -> (i64, i64) {
        let ttls = longest_of(leases.iter().map(|&(ttl_s, keys)| (0xab, ttl_s, keys.to_vec())), |key| {
            key.starts_with(b"events/")
        });
        (ttls.any_s, ttls.queue_s)
    }

    #[test]
    fn the_key_of_a_queue_counts_with_any_ttl_and_other_leases_up_to_ten_minutes() {
        assert_eq!(longest(&[(7_200, &["data", "job/ab"]), (300, &["job/ab"])]), (300, 7_200));
        assert_eq!(longest(&[(i64::MAX, &["job/ab"])]), (0, PAUSE_S_MAX));
        assert_eq!(longest(&[(300, &["/service/db/leader"])]), (300, 0));
        assert_eq!(longest(&[(600, &[])]), (600, 0));
        assert_eq!(longest(&[(601, &[]), (3_600, &["cache/cab", "job/ac"])]), (0, 0));
    }

    #[test]
    fn the_leases_of_known_data_never_count() {
        let event: &[&str] = &["events/a"];
        assert_eq!(longest(&[(3_660, event), (3_660, &[]), (315, event), (315, &[])]), (0, 0));
        assert_eq!(longest(&[(315, event), (120, &[])]), (120, 0));
    }

    #[test]
    fn a_v2_key_counts_with_its_recent_ttl_or_its_remaining_time() {
        let node = |seconds: i64| V2Node { expiration_ns: seconds * 1_000_000_000, ..V2Node::default() };
        let nodes = vec![node(0), node(1_200), node(90_000)];
        let mut tree = V2Record { time_ns: 1_000_000_000_000, nodes, ..V2Record::default() };
        assert_eq!(longest_v2_ttl_s(&tree), 200);

        tree.events.push(V2Event { node: Some(V2Node { ttl_s: 300, ..V2Node::default() }), ..V2Event::default() });
        assert_eq!(longest_v2_ttl_s(&tree), 300);
    }

    #[test]
    fn a_client_waits_until_its_own_ttl_has_passed() {
        let after = |seconds: u64| CLOCK_S.cast_unsigned() * 1_000 - seconds * 1_000;
        assert!(must_wait(300, after(299)) && must_wait(300, after(300) + 1));
        assert!(!must_wait(300, after(300)) && !must_wait(PAUSE_S_MIN, after(0)));
    }
}
