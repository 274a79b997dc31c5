//! Enforces the operator's limits on the number of keys, or of bytes, under a key prefix.
//!
//! Only a write that increases the usage is refused, so clients can always delete and shrink. Above a quota on bytes,
//! maintenance writes may use a reserve, as in a full store (see [`crate::meta::quota`]). The check runs in the apply loop, so
//! concurrent writes through different members cannot exceed a limit together.

use crate::apply::txn::Step;
use crate::error::Error;
use crate::kv::range::KeyRange;
use crate::meta::feature_level::FeatureLevel;
use crate::meta::limits::Tracked;
use crate::meta::quota::is_maintenance_put;
use crate::mvcc::state::{State, visible};
use bytes::Bytes;
use quorate_proto::etcdserverpb::PutRequest;
use quorate_proto::quoratepb::limit::Kind;
use std::collections::BTreeSet;
use std::ops::ControlFlow;

/// Maximum number of deleted keys that `check` visits. A transaction's deletions can make room for its puts, and
/// `check` visits the deleted keys to measure that room. Any further keys are assumed to free no room.
///
/// The bound protects the apply loop. A refused transaction deletes nothing, so a client could send it again and again,
/// and make `check` visit the same keys each time.
const VISITS_MAX: usize = 10_000;

/// A renewal changes a timestamp, and so makes a value at most this many bytes longer.
const RENEWAL_BYTES_MAX: u64 = 64;

/// Checks the steps of a write against every limit on the keys or bytes under a prefix, and increments the `hits`
/// counter of each limit that the write would exceed.
pub(super) fn check(state: &mut State, steps: &[Step<'_>]) -> Result<(), Error> {
    let (mut outcome, mut visits_left, mut dry_visits_left) = (Ok(()), VISITS_MAX, VISITS_MAX);
    for position in 0..state.limits.0.len() {
        if state.feature_level >= FeatureLevel::V0_8 {
            state.limits.0[position].settle();
        }
        let tracked = &state.limits.0[position];
        if !tracked.bounds_storage() {
            continue;
        }

        // A dry-run limit only counts violations, and must never cause a refusal. So dry-run limits have their own
        // budget of key visits. If they used up a shared budget, the check of an enforced limit would miss the keys
        // that the write deletes, and could refuse a write that fits.
        let is_dry_run = tracked.limit.dry_run;
        if exceeds(state, tracked, steps, if is_dry_run { &mut dry_visits_left } else { &mut visits_left }) {
            state.limits.0[position].hits += 1;
            outcome = if is_dry_run { outcome } else { Err(Error::OverLimit) };
        }
    }
    outcome
}

fn exceeds(state: &State, tracked: &Tracked, steps: &[Step<'_>], visits_left: &mut usize) -> bool {
    let (mut added, mut freed) = (0, 0);
    let mut counted = BTreeSet::new();
    let has_reserve = state.feature_level >= FeatureLevel::V0_8 && tracked.limit.kind() == Kind::Bytes;
    let mut quarters = has_reserve.then_some(4);
    for step in steps {
        let Step::Put(put) = step else { continue };
        if put.key.starts_with(&tracked.limit.name) {
            let before =
                visible(state.index.get(&put.key), state.revision).map(|version| version.stored_bytes(&put.key));
            let after = if put.ignore_value { before } else { Some((put.key.len() + put.value.len()) as u64) };
            quarters = quarters.min(reserve_quarters(put, before));
            added += tracked.weight(&put.key, after);
            if counted.insert(put.key.clone()) {
                freed += tracked.weight(&put.key, before);
            }
        }
    }

    let ceiling = quarters.map_or(tracked.limit.amount, |quarters| tracked.ceiling(quarters));
    let capacity = ceiling.saturating_sub(tracked.used);
    let fits = |freed: u64| added <= freed.saturating_add(capacity);
    for step in steps {
        let Step::DeleteRange(delete) = step else { continue };
        let deleted = KeyRange::new(delete.key.clone(), delete.range_end.clone());
        state.index.walk_live(&deleted.within_prefix(&tracked.limit.name), &mut |key, versions| {
            if fits(freed) || *visits_left == 0 {
                return ControlFlow::Break(());
            }
            *visits_left -= 1;
            if counted.insert(Bytes::copy_from_slice(key)) {
                freed += tracked.weight(key, versions.last().map(|version| version.stored_bytes(key)));
            }
            ControlFlow::Continue(())
        });
    }
    !fits(freed)
}

/// Returns how many quarters of the reserve a put may use, or `None` if it is no maintenance write. A prefix's reserve is not
/// freed by compactions, so new keys such as events must leave some of it to updates, and those must leave some to renewals.
fn reserve_quarters(put: &PutRequest, old_bytes: Option<u64>) -> Option<u64> {
    is_maintenance_put(put, old_bytes).then(|| match old_bytes {
        None => 2,
        Some(old) if (put.key.len() + put.value.len()) as u64 > old + RENEWAL_BYTES_MAX => 3,
        Some(_) => 4,
    })
}
