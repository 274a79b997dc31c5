//! Chooses the connections that are evicted (closed) when the memory budget is exhausted.
//!
//! A connection may be evicted for another if it holds far more. Stalled connections may also be evicted if they hold more
//! together. Among the candidates, those whose clients keep them waiting go first, and then the heaviest. The responses of a
//! client that reads weigh little, because they are freed soon anyway.

use super::{Account, Connections, Direction, Priority, Resource, may_hold};
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Weak};

/// A connection holds far more than another if it holds this many times as much.
const EVICTION_FACTOR: usize = 4;
/// A client that makes no progress for so long has stalled.
const STALLED_MS: u64 = 1_000;
/// A shorter wait says nothing about a client. Longer ones count before [`STALLED_MS`] too, because a small budget fills
/// sooner than that.
const NEGLIGIBLE_WAIT_MS: u64 = 100;
/// A client that has taken this much has shown that it reads. With a small budget, the sockets' buffers hold less.
const READER_BYTES: usize = 1 << 20;
/// The pause between two scans for stalled connections, so that a stream of refusals does not scan for each.
const SCAN_PAUSE_MS: u64 = 10;

/// A connection at the time of a scan.
struct Candidate<'a> {
    account: &'a Arc<Account>,
    bytes: usize,
    wait_ms: u64,
    /// The part of `bytes` for which the connection may be closed.
    evictable: usize,
    /// Orders the connections that have waited equally long.
    weight: usize,
}

impl<'a> Candidate<'a> {
    fn new(account: &'a Arc<Account>, spares_readers: bool, now_ms: u64) -> Self {
        let (bytes, unread, wait_ms) = (account.own.total(), account.own.unread(), account.wait_ms(now_ms));
        if spares_readers && account.is_reader(now_ms) {
            // Overload can fill a small budget within one pause of a reader, which would then have waited longest.
            let evictable = bytes.saturating_sub(unread);
            return Self { account, bytes, wait_ms: 0, evictable, weight: evictable };
        }

        let all = &account.memory_pool.taken;
        let (evictable, discount) = if wait_ms < STALLED_MS && all.unread() < all.total() / 2 {
            // Responses are not what fills the budget, so a short pause in reading them is no reason to close.
            (bytes.saturating_sub(unread), 0)
        } else if wait_ms > 0 {
            (bytes, 0)
        } else {
            // A client that has only just stalled looks prompt, but has usually read less than it holds.
            (bytes, unread.min(account.moved(Direction::Responses)) / 16 * 15)
        };
        Self { account, bytes, wait_ms, evictable, weight: evictable.saturating_sub(discount) }
    }
}

/// Returns whether most unread responses belong to clients that are not [readers](Account::is_reader). Otherwise, sparing the readers
/// would close clients that leave nothing unread in their place.
fn others_leave_more_unread<'a>(accounts: impl Iterator<Item = &'a Arc<Account>>, now_ms: u64) -> bool {
    let (mut readers, mut others) = (0, 0);
    for account in accounts {
        *(if account.is_reader(now_ms) { &mut readers } else { &mut others }) += account.own.unread();
    }
    others > readers
}

impl Account {
    /// Evicts connections until this one may hold `own` and `spare`. Returns whether that is allowed once they are gone.
    pub(super) fn evict(&self, own: usize, spare: usize) -> bool {
        self.evict_others(own, spare, EVICTION_FACTOR.saturating_mul(own))
    }

    /// Works like [`Self::evict`], but closes only stalled connections.
    pub(super) fn evict_stalled(&self, own: usize, spare: usize) {
        self.evict_others(own, spare, usize::MAX);
    }

    /// A connection that has not stalled is closed only if it holds more than `spared_max`.
    fn evict_others(&self, own: usize, spare: usize, spared_max: usize) -> bool {
        let (memory_pool, now_ms) = (&self.memory_pool, self.memory_pool.now_ms());
        let has_stalled = self.wait_ms(now_ms) == STALLED_MS;
        if memory_pool.heaviest_bytes.load(Relaxed) <= spared_max
            && (has_stalled || now_ms < memory_pool.next_scan_ms.load(Relaxed))
        {
            return false;
        }

        let Connections { open, evicted, .. } = &mut *memory_pool.connections.lock();
        evicted.retain(|account| account.strong_count() > 0);
        let freed: usize = evicted.iter().filter_map(Weak::upgrade).map(|account| account.own.total()).sum();
        let mut staying = memory_pool.taken.total().saturating_sub(freed);
        let fits = |staying| may_hold(own + spare, staying, memory_pool.budget, Priority::Ordinary);
        if fits(staying) {
            return true;
        }

        let remaining = open.values().filter(|account| account.close_reason.get().is_none());
        let spares_readers = others_leave_more_unread(remaining.clone(), now_ms);
        let mut candidates: Vec<_> = remaining.map(|account| Candidate::new(account, spares_readers, now_ms)).collect();
        memory_pool
            .heaviest_bytes
            .store(candidates.iter().map(|candidate| candidate.evictable).max().unwrap_or(0), Relaxed);
        let is_stalled = |candidate: &Candidate<'_>| candidate.wait_ms == STALLED_MS && candidate.bytes > 0;
        let stalled_bytes: usize =
            candidates.iter().filter(|candidate| is_stalled(candidate)).map(|candidate| candidate.bytes).sum();
        let closes_stalled = !has_stalled && stalled_bytes > own;
        candidates.retain(|candidate| candidate.evictable > spared_max || closes_stalled && is_stalled(candidate));

        candidates.sort_unstable_by_key(|candidate| (candidate.wait_ms, candidate.weight));
        for Candidate { account, bytes, .. } in candidates.into_iter().rev() {
            account.close(account.reason_to_close(now_ms));
            evicted.push(Arc::downgrade(account));
            staying = staying.saturating_sub(bytes);
            if fits(staying) {
                return true;
            }
        }
        memory_pool.next_scan_ms.store(now_ms + SCAN_PAUSE_MS, Relaxed);
        false
    }

    /// Returns whether the client has shown that it reads its responses, and has not stalled since.
    fn is_reader(&self, now_ms: u64) -> bool {
        self.moved(Direction::Responses) >= READER_BYTES && self.wait_ms(now_ms) < STALLED_MS
    }

    /// Returns for how long the client has kept this connection waiting. All stalled clients count the same.
    fn wait_ms(&self, now_ms: u64) -> u64 {
        match self.stalled_ms(Direction::Responses, now_ms).max(self.stalled_ms(Direction::Requests, now_ms)) {
            ..NEGLIGIBLE_WAIT_MS => 0,
            wait_ms => wait_ms.min(STALLED_MS),
        }
    }

    fn reason_to_close(&self, now_ms: u64) -> &'static str {
        if self.stalled_ms(Direction::Responses, now_ms) >= NEGLIGIBLE_WAIT_MS {
            return Resource::Responses.eviction_reason();
        }
        Resource::ALL
            .into_iter()
            .max_by_key(|&resource| self.own.of(resource))
            .expect("there are kinds")
            .eviction_reason()
    }
}
