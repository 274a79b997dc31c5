//! The deadline of each lease, on this member's monotonic clock.
//!
//! A lease must not expire early, so when in doubt this module chooses the later deadline:
//!
//! - If this member has acknowledged a renewal, the lease's deadline is at least as late as that renewal requires.
//! - If this member learns of a lease but does not know its deadline, the lease gets a full TTL from that moment.
//!
//! The exception is the first start after an import from etcd. Each lease then gets the time that it had left in etcd.

use super::ITEMS_PER_MESSAGE_MAX;
use quorate_proto::quoratepb::{LeaseDeadline, LeaseRecord};
use quorate_store::apply::outcome::LeaseChange;
use std::collections::{BTreeMap, BTreeSet};

/// How many ms the leader waits beyond a lease's deadline before it expires the lease.
///
/// etcd looks for overdue leases every 500 ms, so a heartbeat that sleeps for exactly its TTL keeps its key there. With the wait for
/// the next tick, this margin ends where etcd's does. It also covers the rounding of times to whole milliseconds.
pub const EXPIRY_MARGIN_MS: u64 = 400;

/// The TTL and deadline of a lease whose grant the store has applied.
#[derive(Clone, Copy, Debug)]
struct Clock {
    ttl_ms: u64,
    deadline_ms: u64,
    /// The serial number of the lease's grant, or of its latest renewal that went through the Raft log. Despite the
    /// name, it does not count this lease's renewals: the store numbers the grants and renewals of all leases with one
    /// counter. See [`quorate_store::meta::lease::Lease::renewals`].
    renewals: u64,
    /// The sequence number of the newest change of this deadline. `LeaderIndexes::by_sequence` lists the lease under this
    /// number. Only a leader uses the number, to find the deadlines that a follower lacks.
    sequence: u64,
}

/// A lease deadline that the leader sent before the local store applied the corresponding grant or renewal. It is kept
/// for when the store catches up.
#[derive(Clone, Copy, Debug)]
struct UnappliedDeadline {
    renewals: u64,
    deadline_ms: u64,
}

/// Two sorted tables of the leases, which only a leader needs. The leader uses `by_sequence` to find the changed
/// deadlines that it must send to followers, and `by_deadline` to find the next lease to expire.
#[derive(Debug, Default)]
struct LeaderIndexes {
    /// The newest sequence number that the leader has allocated in this term. Each deadline change and each reply to a
    /// lease request takes the next number.
    sequence: u64,
    /// The id of each lease, keyed by the sequence number that the leader gave to the latest change of its deadline.
    by_sequence: BTreeMap<u64, i64>,
    /// The deadline and id of each lease, except for leases whose expiry has been proposed.
    by_deadline: BTreeSet<(u64, i64)>,
}

/// The deadlines of all leases.
#[derive(Debug, Default)]
pub(crate) struct LeaseClocks {
    by_id: BTreeMap<i64, Clock>,
    unapplied: BTreeMap<i64, UnappliedDeadline>,
    /// The number of the newest grant or renewal that the local store has applied. The store numbers them with one
    /// counter for all leases, so this is the highest `Clock::renewals` seen so far.
    renewals_applied: u64,
    indexes: Option<LeaderIndexes>,
}

impl LeaseClocks {
    /// Loads the leases from the store, at start-up or after a snapshot was installed.
    /// - A lease that is already known keeps its deadline, if its latest grant or renewal in the store (`renewals`) is
    ///   still the same.
    /// - A lease that was just imported from etcd gets at most the time that it had left in etcd (`remaining_s`).
    pub(crate) fn load(&mut self, now_ms: u64, records: &[LeaseRecord]) {
        let known = std::mem::take(&mut self.by_id);
        for &LeaseRecord { id, ttl_s, renewals, remaining_s } in records {
            let mut clock = match known.get(&id) {
                Some(clock) if clock.renewals == renewals => *clock,
                _ => self.applied_clock(now_ms, id, ttl_ms(ttl_s), renewals),
            };
            if remaining_s > 0 {
                clock.deadline_ms = clock.deadline_ms.min(now_ms.saturating_add(ttl_ms(remaining_s)));
            }
            self.by_id.insert(id, clock);
        }
        self.rebuild_indexes();
    }

    /// Updates a lease's deadline after the store has applied the lease's grant or renewal. Removes the deadline if the
    /// lease has ended.
    pub(crate) fn change(&mut self, now_ms: u64, change: LeaseChange) {
        let (id, ttl_ms, renewals) = match change {
            LeaseChange::Granted { id, ttl_s, renewals } => (id, ttl_ms(ttl_s), renewals),
            LeaseChange::Renewed { id, renewals } => {
                let Some(clock) = self.by_id.get(&id) else { return };
                (id, clock.ttl_ms, renewals)
            }
            LeaseChange::Ended { id } => return self.remove(id),
        };

        self.remove(id);
        let clock = self.applied_clock(now_ms, id, ttl_ms, renewals);
        self.by_id.insert(id, clock);
        self.set_deadline(id, clock.deadline_ms);
    }

    /// Returns the TTL and deadline of a lease after the store has applied its grant or renewal.
    ///
    /// The lease normally gets a full TTL from now. On a follower that lags behind, that deadline would be much later
    /// than the leader's. So if the leader has already sent its deadline for this grant or renewal, that one is used
    /// instead.
    fn applied_clock(&mut self, now_ms: u64, id: i64, ttl_ms: u64, renewals: u64) -> Clock {
        self.renewals_applied = self.renewals_applied.max(renewals);
        let deadline_ms = match self.unapplied.get(&id) {
            Some(unapplied) if unapplied.renewals == renewals => unapplied.deadline_ms,
            _ => now_ms.saturating_add(ttl_ms),
        };
        if self.unapplied.get(&id).is_some_and(|unapplied| unapplied.renewals <= renewals) {
            self.unapplied.remove(&id);
        }
        Clock { ttl_ms, deadline_ms, renewals, sequence: 0 }
    }

    fn remove(&mut self, id: i64) {
        if let (Some(clock), Some(indexes)) = (self.by_id.remove(&id), &mut self.indexes) {
            indexes.by_sequence.remove(&clock.sequence);
            indexes.by_deadline.remove(&(clock.deadline_ms, id));
        }
    }

    fn set_deadline(&mut self, id: i64, deadline_ms: u64) {
        let Some(clock) = self.by_id.get_mut(&id) else { return };
        if let Some(indexes) = &mut self.indexes {
            indexes.by_sequence.remove(&clock.sequence);
            indexes.by_deadline.remove(&(clock.deadline_ms, id));
            indexes.sequence += 1;
            clock.sequence = indexes.sequence;
            indexes.by_sequence.insert(indexes.sequence, id);
            indexes.by_deadline.insert((deadline_ms, id));
        }
        clock.deadline_ms = deadline_ms;
    }

    /// Returns whether there are no leases.
    pub(crate) fn is_empty(&self) -> bool {
        self.by_id.is_empty()
    }

    /// Returns the remaining time of a lease in ms, or `None` if the lease does not exist.
    pub(crate) fn remaining_ms(&self, now_ms: u64, id: i64) -> Option<u64> {
        self.by_id.get(&id).map(|clock| clock.deadline_ms.saturating_sub(now_ms))
    }

    /// Restarts a lease's full TTL and returns the TTL in ms, or `None` if the lease does not exist.
    pub(crate) fn renew(&mut self, now_ms: u64, id: i64) -> Option<u64> {
        let ttl_ms = self.by_id.get(&id)?.ttl_ms;
        self.set_deadline(id, now_ms.saturating_add(ttl_ms));
        Some(ttl_ms)
    }

    /// Extends a lease so that it has at least `remaining_ms` left, capped at its TTL. Never shortens the lease.
    pub(crate) fn extend(&mut self, now_ms: u64, id: i64, remaining_ms: u64) {
        let Some(clock) = self.by_id.get(&id) else { return };
        self.set_deadline(id, clock.deadline_ms.max(now_ms.saturating_add(remaining_ms.min(clock.ttl_ms))));
    }

    /// Extends every lease as if it had been renewed `ago_ms` ago.
    pub(crate) fn assume_renewed(&mut self, now_ms: u64, ago_ms: u64) {
        for clock in self.by_id.values_mut() {
            clock.deadline_ms = clock.deadline_ms.max(now_ms.saturating_add(clock.ttl_ms).saturating_sub(ago_ms));
        }
        self.rebuild_indexes();
    }

    /// Extends every lease by `missed_ms`, the length of a period in which clients could not renew, such as an
    /// election. A lease is extended to at most its full TTL from `now_ms`.
    pub(crate) fn postpone(&mut self, now_ms: u64, missed_ms: u64) {
        for clock in self.by_id.values_mut() {
            let renewed_ms = now_ms.saturating_add(clock.ttl_ms).max(clock.deadline_ms);
            clock.deadline_ms = clock.deadline_ms.saturating_add(missed_ms).min(renewed_ms);
        }
        self.rebuild_indexes();
    }

    /// Stores a lease deadline that the leader sent.
    ///
    /// The leader's deadline replaces the local one if both are based on the same grant or renewal in the Raft log
    /// (`renewals` is equal). This may shorten the lease. That is safe, because the leader knows of every renewal that
    /// was acknowledged to a client.
    pub(super) fn set_from_leader(&mut self, now_ms: u64, from_leader: LeaseDeadline) {
        let LeaseDeadline { id, renewals, remaining_ms } = from_leader;
        let deadline_ms = now_ms.saturating_add(remaining_ms);
        if renewals > self.renewals_applied {
            self.unapplied.insert(id, UnappliedDeadline { renewals, deadline_ms });
        } else if self.by_id.get(&id).is_some_and(|clock| clock.renewals == renewals) {
            self.set_deadline(id, deadline_ms);
        } else {
            // The leader sent this deadline for an older grant or renewal: the local store has since renewed the lease,
            // granted it again or ended it. The deadline may therefore be outdated, so it must not shorten the lease.
            self.extend(now_ms, id, remaining_ms);
        }
    }

    /// Prunes `unapplied`, which would otherwise grow without bound while the store hangs.
    ///
    /// `unapplied` holds the deadlines that the leader sent before the local store applied the lease's grant or renewal.
    /// Such a deadline is dropped once it has passed, or once the store has applied that grant or renewal.
    pub(crate) fn forget_outdated(&mut self, now_ms: u64) {
        self.unapplied
            .retain(|_, unapplied| unapplied.renewals > self.renewals_applied && unapplied.deadline_ms > now_ms);
    }

    /// Returns as many deadlines as fit into one message, in ascending order of id from `first_id`. Also returns the id
    /// at which the next page begins, if there is one.
    pub(super) fn page(&self, now_ms: u64, first_id: i64) -> (Vec<LeaseDeadline>, Option<i64>) {
        // Merge the deadlines from two maps: `by_id` for the leases that the store has, and `unapplied` for grants and
        // renewals that it has not applied yet. From each map, take one item more than fits into the message. The first
        // item that does not fit tells where the next message must begin.
        let take = ITEMS_PER_MESSAGE_MAX + 1;
        let applied = self.by_id.range(first_id..).take(take);
        let applied = applied.map(|(&id, clock)| (id, deadline(now_ms, id, clock.renewals, clock.deadline_ms)));
        let unapplied = self.unapplied.range(first_id..).take(take);
        let unapplied =
            unapplied.map(|(&id, unapplied)| (id, deadline(now_ms, id, unapplied.renewals, unapplied.deadline_ms)));

        let mut merged: BTreeMap<i64, LeaseDeadline> = applied.collect();
        merged.extend(unapplied);
        let next_id = merged.keys().nth(ITEMS_PER_MESSAGE_MAX).copied();
        (merged.into_values().take(ITEMS_PER_MESSAGE_MAX).collect(), next_id)
    }

    /// Builds the two lookup tables that only a leader needs: the leases sorted by deadline, and the leases sorted by
    /// when their deadline last changed. The tables are kept up to date until [`Self::drop_indexes`].
    pub(super) fn build_indexes(&mut self) {
        self.indexes = Some(LeaderIndexes::default());
        self.rebuild_indexes();
    }

    /// Drops the sorted tables of leases that [`Self::build_indexes`] built. Only a leader needs them.
    pub(crate) fn drop_indexes(&mut self) {
        self.indexes = None;
    }

    /// On a leader, rebuilds `self.indexes`, which sorts the leases by deadline and by latest change. Every deadline gets a
    /// new sequence number, which marks it as changed. So the leader sends all deadlines to the followers again.
    fn rebuild_indexes(&mut self) {
        let Some(indexes) = &mut self.indexes else { return };
        for clock in self.by_id.values_mut() {
            indexes.sequence += 1;
            clock.sequence = indexes.sequence;
        }
        indexes.by_sequence = self.by_id.iter().map(|(&id, clock)| (clock.sequence, id)).collect();
        indexes.by_deadline = self.by_id.iter().map(|(&id, clock)| (clock.deadline_ms, id)).collect();
    }

    /// Returns the newest sequence number that this leader has allocated, or 0 if this member does not serve leases as
    /// the leader. Each change of a deadline and each reply to a lease request takes the next number.
    pub(super) fn sequence(&self) -> u64 {
        self.indexes.as_ref().map_or(0, |indexes| indexes.sequence)
    }

    /// Allocates a sequence number for the reply to a lease request, without changing a deadline. The leader sends the
    /// reply once a quorum has acknowledged this number. The acknowledgements prove two things: the quorum has all
    /// earlier deadline changes, and this member was still the leader when the request arrived.
    pub(super) fn next_sequence(&mut self) -> u64 {
        let indexes = self.indexes.as_mut().expect("only a leader that has recovered serves requests");
        indexes.sequence += 1;
        indexes.sequence
    }

    /// Returns the deadlines that changed after the sequence number `after`, oldest change first, as many as fit into
    /// one message. Also returns the sequence number to pass as `after` to get the next deadlines.
    pub(super) fn changed_after(&self, now_ms: u64, after: u64) -> (Vec<LeaseDeadline>, u64) {
        let indexes = self.indexes.as_ref().expect("only a leader that has recovered sends deadlines");
        let mut changed = indexes.by_sequence.range(after + 1..);
        let deadlines = changed.by_ref().take(ITEMS_PER_MESSAGE_MAX).map(|(_, &id)| {
            let clock = &self.by_id[&id];
            deadline(now_ms, id, clock.renewals, clock.deadline_ms)
        });
        let deadlines = deadlines.collect();
        (deadlines, changed.next().map_or(indexes.sequence, |(left_out, _)| left_out - 1))
    }

    /// Removes one overdue lease from the leader's expiry queue. Returns its `id` and `renewals`, which the
    /// `LeaseExpire` command needs. The lease re-enters the queue if it gets a new deadline.
    pub(super) fn take_due(&mut self, now_ms: u64) -> Option<(i64, u64)> {
        let by_deadline = &mut self.indexes.as_mut()?.by_deadline;
        let &(_, id) =
            by_deadline.first().filter(|(deadline_ms, _)| deadline_ms.saturating_add(EXPIRY_MARGIN_MS) <= now_ms)?;
        by_deadline.pop_first();
        Some((id, self.by_id[&id].renewals))
    }
}

fn deadline(now_ms: u64, id: i64, renewals: u64, deadline_ms: u64) -> LeaseDeadline {
    LeaseDeadline { id, renewals, remaining_ms: deadline_ms.saturating_sub(now_ms) }
}

fn ttl_ms(ttl_s: i64) -> u64 {
    u64::try_from(ttl_s).unwrap_or(0).saturating_mul(1000)
}
