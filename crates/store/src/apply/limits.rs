//! Enforces the operator's limits on the number of keys, or of bytes, under a key prefix.
//!
//! Only a write that increases the usage is refused, so clients can always delete and shrink. Above a quota, a write may use the
//! room of its [rank](crate::meta::rank). The check runs in the apply loop, so concurrent writes through different members cannot
//! exceed a limit together.

use crate::apply::frozen_verdict;
use crate::apply::txn::Step;
use crate::error::Error;
use crate::kv::range::KeyRange;
use crate::meta::feature_level::FeatureLevel;
use crate::meta::limits::Tracked;
use crate::mvcc::state::{State, visible};
use bytes::Bytes;
use quorate_proto::quoratepb::{Rank, Verdict};
use std::collections::BTreeSet;
use std::ops::ControlFlow;

/// Maximum number of deleted keys that `check` visits. A transaction's deletions can make room for its puts, and
/// `check` visits the deleted keys to measure that room. Any further keys are assumed to free no room.
///
/// The bound protects the apply loop. A refused transaction deletes nothing, so a client could send it again and again,
/// and make `check` visit the same keys each time.
const VISITS_MAX: usize = 10_000;

/// Checks the steps of a write against every limit on the keys or bytes under a prefix, and increments the `hits`
/// counter of each limit that the write would exceed.
pub(super) fn check(state: &mut State, steps: &[Step<'_>], verdict: Option<Verdict>) -> Result<(), Error> {
    let (mut outcome, mut visits_left, mut dry_visits_left) = (Ok(()), VISITS_MAX, VISITS_MAX);
    for position in 0..state.limits.0.len() {
        if state.feature_level >= FeatureLevel::V0_8 {
            state.limits.0[position].settle();
        }
        let tracked = &state.limits.0[position];
        let is_below = |step: &Step<'_>| matches!(step, Step::Put(put) if put.key.starts_with(&tracked.limit.name));
        if !tracked.bounds_storage() || !steps.iter().any(is_below) {
            continue;
        }

        // A dry-run limit only counts violations, and must never cause a refusal. So dry-run limits have their own
        // budget of key visits. If they used up a shared budget, the check of an enforced limit would miss the keys
        // that the write deletes, and could refuse a write that fits.
        let is_dry_run = tracked.limit.dry_run;
        let visits_left = if is_dry_run { &mut dry_visits_left } else { &mut visits_left };
        if exceeds(state, tracked, steps, verdict, visits_left) {
            state.limits.0[position].hits += 1;
            outcome = if is_dry_run { outcome } else { Err(Error::OverLimit) };
        }
    }
    outcome
}

fn exceeds(
    state: &State,
    tracked: &Tracked,
    steps: &[Step<'_>],
    verdict: Option<Verdict>,
    visits_left: &mut usize,
) -> bool {
    let (mut added, mut freed) = (0, 0);
    let mut counted = BTreeSet::new();
    let puts = steps.iter().filter_map(|step| match step {
        Step::Put(put) if put.key.starts_with(&tracked.limit.name) => {
            let version = visible(state.index.get(&put.key), state.revision);
            Some((put, version.map(|version| version.stored_bytes(&put.key))))
        }
        _ => None,
    });
    for (put, before) in puts.clone() {
        let after = if put.ignore_value { before } else { Some((put.key.len() + put.value.len()) as u64) };
        added += tracked.weight(&put.key, after);
        if counted.insert(put.key.clone()) {
            freed += tracked.weight(&put.key, before);
        }
    }

    if added <= freed.saturating_add(tracked.limit.amount.saturating_sub(tracked.used)) {
        return false;
    }
    let rank = match verdict {
        Some(verdict) => verdict.rank(),
        None if state.feature_level < FeatureLevel::V0_8 => Rank::Growth,
        None => puts.map(|(put, before)| frozen_verdict::rank(put, before)).min().unwrap_or(Rank::Growth),
    };
    let capacity = tracked.ceiling(rank).saturating_sub(tracked.used);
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
