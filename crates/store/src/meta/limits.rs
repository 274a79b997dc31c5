//! The limits that operators have set, and the keys and bytes that each limited prefix holds.
//!
//! The store enforces only the limits on keys and bytes (see `apply/limits.rs`). Each member enforces rate limits and blocks
//! itself. The store has no clock, so a limit that has ended stays until a command removes it.

use crate::error::Error;
use crate::meta::feature_level::FeatureLevel;
use crate::meta::quota::Quota;
use crate::meta::rank::{prefix_bytes, prefix_keys};
use quorate_proto::quoratepb::limit::Kind;
use quorate_proto::quoratepb::{Limit, LimitChange, LimitStatus, Rank};

/// The most limits in a cluster. While there are any, each call is compared with all of them.
pub const LIMITS_MAX: usize = 256;

/// The `base` of a limit that has seen no write.
const NO_BASE: u64 = u64::MAX;

/// Returns whether two limits differ at most in their amount and their end.
pub fn is_same_limit(one: &Limit, other: &Limit) -> bool {
    has_same_target(one, other) && one.kind == other.kind && one.dry_run == other.dry_run
}

/// Returns whether a limit has ended by this time of day.
pub fn has_ended(until_unix_s: i64, now_unix_s: i64) -> bool {
    until_unix_s != 0 && until_unix_s <= now_unix_s
}

/// Returns when a limit stops restricting its target, or 0 for never. One that stands in for a permanent limit applies until a
/// command has put that back, so that the target is never without a limit.
pub fn lifted_unix_s(limit: &Limit) -> i64 {
    if limit.permanent_amount.is_some() { 0 } else { limit.until_unix_s }
}

/// Returns the amount that must apply again when the limit `new` has ended, if `old` is in force before it.
pub fn permanent_amount(old: &Limit, new: &Limit) -> Option<u64> {
    let amount = if old.until_unix_s == 0 { Some(old.amount) } else { old.permanent_amount };
    amount.filter(|_| new.until_unix_s != 0 && is_same_limit(old, new))
}

/// Returns a limit with its kind's name if it is an enforced quota of a prefix.
pub fn prefix_quota(status: &LimitStatus) -> Option<(&Limit, &'static str)> {
    let limit = status.limit.as_ref().filter(|limit| !limit.dry_run)?;
    match limit.kind() {
        Kind::Bytes => Some((limit, "bytes")),
        Kind::Keys => Some((limit, "keys")),
        Kind::Requests | Kind::Block => None,
    }
}

/// Returns whether operators should be warned of a prefix's use of its quota. Unlike the store's, a quota of 0 is a limit.
pub fn should_warn(status: &LimitStatus) -> bool {
    prefix_quota(status).is_some_and(|(limit, _)| Quota { bytes: limit.amount.max(1) }.should_warn(status.used))
}

fn has_same_target(one: &Limit, other: &Limit) -> bool {
    one.scope == other.scope && one.name == other.name
}

/// A limit with its figures.
pub(crate) struct Tracked {
    pub(crate) limit: Limit,
    /// The keys or bytes that the prefix holds; 0 for other kinds of limits.
    pub(crate) used: u64,
    /// The prefix's usage without its use of the reserve. That is more than the quota if an operator has set the quota
    /// below the use. The reserve then begins here, and follows the use down, but never up.
    base: u64,
    /// The number of writes that exceeded the limit since this store was opened. It is not part of the replicated state.
    pub(crate) hits: u64,
}

impl Tracked {
    fn new(limit: &Limit) -> Self {
        // The name may be a slice of a whole log entry, which must not stay in memory.
        Self { limit: Limit { name: limit.name.to_vec().into(), ..*limit }, used: 0, base: NO_BASE, hits: 0 }
    }

    /// Brings `base` up to date. It must run between commands, because a transaction may free space that it then fills again.
    pub(crate) fn settle(&mut self) {
        self.base = self.used.min(self.base.max(self.limit.amount));
    }

    /// Returns how many keys or bytes the prefix may hold after a write of this rank.
    pub(crate) fn ceiling(&self, rank: Rank) -> u64 {
        let base = self.base.max(self.limit.amount);
        let room = if self.limit.kind() == Kind::Bytes { prefix_bytes(rank, base) } else { prefix_keys(rank, base) };
        if room == 0 { self.limit.amount } else { base.saturating_add(room) }
    }

    /// Returns whether the limit bounds what its prefix stores.
    pub(crate) fn bounds_storage(&self) -> bool {
        matches!(self.limit.kind(), Kind::Bytes | Kind::Keys)
    }

    /// Returns how much a key counts toward this limit. `bytes` is the size of key and value, or `None` if the key does not exist.
    pub(crate) fn weight(&self, key: &[u8], bytes: Option<u64>) -> u64 {
        match (self.limit.kind(), bytes) {
            (Kind::Bytes, Some(bytes)) if key.starts_with(&self.limit.name) => bytes,
            (Kind::Keys, Some(_)) if key.starts_with(&self.limit.name) => 1,
            _ => 0,
        }
    }
}

/// All limits, oldest first.
#[derive(Default)]
pub(crate) struct Limits(pub(crate) Vec<Tracked>);

impl Limits {
    /// Loads the limits of a checkpoint. The caller must count their prefixes.
    pub(crate) fn load(records: &[Limit], bases: &[u64]) -> Self {
        let bases = bases.iter().copied().chain(std::iter::repeat(NO_BASE));
        Self(records.iter().zip(bases).map(|(limit, base)| Tracked { base, ..Tracked::new(limit) }).collect())
    }

    /// Returns the bases for a checkpoint, without the unset ones at the end.
    pub(crate) fn record_bases(&self) -> Vec<u64> {
        let count = self.0.iter().rposition(|tracked| tracked.base != NO_BASE).map_or(0, |last| last + 1);
        self.0[..count].iter().map(|tracked| tracked.base).collect()
    }

    pub(crate) fn record(&self) -> Vec<Limit> {
        self.0.iter().map(|tracked| tracked.limit.clone()).collect()
    }

    pub(crate) fn statuses(&self) -> Vec<LimitStatus> {
        let status = |Tracked { limit, used, hits, .. }: &Tracked| LimitStatus {
            limit: Some(limit.clone()),
            used: *used,
            hits: *hits,
        };
        self.0.iter().map(status).collect()
    }

    /// Applies a change, and returns the limits that it removed or replaced. The new limits come last, and the caller must count their
    /// prefixes. A real limit replaces a dry run, but a dry run never lifts a real limit. A limit with an end only suspends a
    /// permanent one.
    pub(crate) fn change(&mut self, change: &LimitChange, level: FeatureLevel) -> Result<Vec<Limit>, Error> {
        let is_over = |old: &Limit| has_ended(lifted_unix_s(old), change.now_unix_s);
        let is_removed = |old: &Limit| change.remove.iter().any(|target| has_same_target(target, old));
        let replaces = |new: &Limit, old: &Limit| {
            has_same_target(new, old) && new.kind == old.kind && (old.dry_run || !new.dry_run)
        };
        let goes = |old: &Limit| is_over(old) || is_removed(old) || change.set.iter().any(|new| replaces(new, old));

        if self.0.iter().filter(|tracked| !goes(&tracked.limit)).count() + change.set.len() > LIMITS_MAX {
            return Err(Error::TooManyLimits);
        }

        if level >= FeatureLevel::V0_8 {
            self.0.iter_mut().for_each(Tracked::settle);
        }
        for Tracked { limit, .. } in &mut self.0 {
            if has_ended(limit.until_unix_s, change.now_unix_s)
                && let Some(amount) = limit.permanent_amount.take()
            {
                (limit.amount, limit.until_unix_s) = (amount, 0);
            }
        }

        let gone = self.0.extract_if(.., |tracked| goes(&tracked.limit));
        let (removed, bases): (Vec<Limit>, Vec<u64>) =
            gone.filter(|old| !is_over(&old.limit)).map(|old| (old.limit, old.base)).unzip();
        for new in &change.set {
            // Earlier releases drop the permanent limit, and all members must do the same.
            let mut suspended = removed.iter().filter(|old| level >= FeatureLevel::V0_8 && !is_removed(old));
            let permanent_amount = suspended.find_map(|old| permanent_amount(old, new));

            // A tool that sets the same quota again and again must not renew the reserve each time.
            let base = removed.iter().position(|old| is_same_limit(old, new)).map_or(NO_BASE, |old| bases[old]);
            self.0.push(Tracked { base, ..Tracked::new(&Limit { permanent_amount, ..new.clone() }) });
        }
        Ok(removed)
    }

    /// Records that the size of a key has changed. Each size is `None` if the key does not exist.
    pub(crate) fn note(&mut self, key: &[u8], before: Option<u64>, after: Option<u64>) {
        for tracked in &mut self.0 {
            tracked.used = tracked.used + tracked.weight(key, after) - tracked.weight(key, before);
        }
    }
}
