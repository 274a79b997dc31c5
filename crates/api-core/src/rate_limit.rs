//! Enforces the operator's rate limits and blocks (bans of a user or an address) at this member. The store replicates
//! their definitions.
//!
//! Calls above a rate limit are delayed instead of refused, because etcd's clients would not retry a refused call.
//! Waiting calls are served fairly across connections, so a client with few calls waits little even if another client
//! sends many calls under the same limit. A call that is cancelled while it waits does not count against the rate.

use super::time_to_finish;
use parking_lot::{Mutex, RwLock};
use quorate_net::fair::{CALL_WORK, Window};
use quorate_proto::quoratepb::Limit;
use quorate_proto::quoratepb::limit::{Kind, Scope};
use quorate_store::meta::limits::{has_ended, is_same_limit, lifted_unix_s};
use quorate_store::reader::StoreReader;
use scopeguard::ScopeGuard;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;
use tokio::time::Instant;

/// The size of the burst that a rate limit allows after an idle period, expressed as a time. For example, with a limit of
/// 1,000 calls per second, 100 ms allow a burst of 100 calls.
const BURST: Duration = Duration::from_millis(100);
/// Maximum time that the first waiting call sleeps before it checks whether its rate limit was changed or removed.
const SLEEP_MAX: Duration = Duration::from_millis(100);
/// The key in the fair queue that all [overtaking](TokenBucket::lets_overtake) calls share. No connection has this number.
const OVERTAKING_QUEUE_KEY: u64 = u64::MAX;
/// Maximum number of calls that may overtake after each call that has waited in the normal order.
const OVERTAKERS_MAX: u32 = 4;

/// This member's `Limiter` for each rate limit and each block that the operator has set.
#[derive(Default)]
pub(super) struct Limiters(RwLock<LimiterList>);

#[derive(Default)]
struct LimiterList {
    /// The value of `AccessReader::limits_generation` when `limiters` was built. A different value later means that the
    /// operator's limits have changed.
    generation: u64,
    /// When `limiters` was last rebuilt because the limits had changed.
    changed_at: Option<Instant>,
    limiters: Arc<[Arc<Limiter>]>,
}

/// This member's state for one rate limit, or for one block (a ban of a user or an address).
pub(super) struct Limiter {
    /// The limit as it was when this limiter was created. Its rate (`amount`) and its expiry (`until_unix_s`) may be out of date;
    /// `bucket` holds their current values.
    pub(super) limit: Limit,
    ip: Option<IpAddr>,
    bucket: Mutex<TokenBucket>,
    /// The fair queue of waiting calls. It admits one call at a time, which then sleeps until the rate allows it.
    queue: Window,
    pub(super) hits: AtomicU64,
}

/// The rate of one limit, as a token bucket in the form of the generic cell rate algorithm (GCRA).
struct TokenBucket {
    /// Calls per second.
    rate: u64,
    until_unix_s: i64,
    is_removed: bool,
    /// The earliest time at which the rate lets the next call pass.
    next: Instant,
    /// An estimate of the timeout of clients that send no deadline: how long the last cancelled call had waited.
    client_timeout: Duration,
    /// A decaying maximum of the time that recent calls have waited.
    usual_wait: Duration,
    /// The number of calls that may still overtake.
    overtakers: u32,
}

impl Limiters {
    /// Returns the limiters for the store's current limits.
    pub(super) fn current(&self, reader: &StoreReader) -> Arc<[Arc<Limiter>]> {
        let generation = reader.access().limits_generation();
        if let Some(current) = Some(self.0.read()).filter(|current| current.generation == generation) {
            return current.limiters.clone();
        }

        // Rebuild the list. If only the rate or the expiry of a limit has changed, reuse its limiter, so that waiting calls keep
        // their place in its queue.
        let mut current = self.0.write();
        let limits = reader.access().limits().into_iter().filter_map(|status| status.limit);
        let limiters = limits.filter(|limit| matches!(limit.kind(), Kind::Requests | Kind::Block)).map(|limit| {
            let known = current.limiters.iter().find(|known| is_same_limit(&known.limit, &limit));
            let limiter = known.cloned().unwrap_or_else(|| Arc::new(Limiter::new(limit.clone())));
            let mut bucket = limiter.bucket.lock();
            (bucket.rate, bucket.until_unix_s) = (limit.amount, lifted_unix_s(&limit));
            drop(bucket);
            limiter
        });
        let limiters: Arc<[_]> = limiters.collect();

        for old in current.limiters.iter().filter(|old| !limiters.iter().any(|new| Arc::ptr_eq(old, new))) {
            old.bucket.lock().is_removed = true;
        }
        *current = LimiterList { generation, changed_at: Some(Instant::now()), limiters: limiters.clone() };
        limiters
    }

    /// Returns whether [`Self::current`] has noticed a change of the operator's limits at or after `time`.
    pub(super) fn have_changed_since(&self, time: std::time::Instant) -> bool {
        self.0.read().changed_at.is_some_and(|changed_at| changed_at.into_std() >= time)
    }
}

impl Limiter {
    fn new(limit: Limit) -> Self {
        let ip = str::from_utf8(&limit.name).ok().and_then(|name| name.parse().ok());
        let bucket = TokenBucket::new(limit.amount, lifted_unix_s(&limit), Instant::now());
        Self { limit, ip, bucket: Mutex::new(bucket), queue: Window::new(1), hits: AtomicU64::new(0) }
    }

    /// Returns whether the limit applies to this user or this address.
    pub(super) fn targets(&self, user: Option<&str>, ip: Option<IpAddr>) -> bool {
        match self.limit.scope() {
            Scope::User => user.is_some_and(|user| user.as_bytes() == self.limit.name),
            Scope::Address => ip.is_some() && ip == self.ip,
            Scope::Prefix => false,
        }
    }

    pub(super) fn is_active(&self, now_unix_s: i64) -> bool {
        let bucket = self.bucket.lock();
        !bucket.is_removed && !has_ended(bucket.until_unix_s, now_unix_s)
    }

    /// Returns true and counts a call against the rate, if the rate allows one more call now and no other call waits.
    pub(super) fn try_acquire(&self) -> bool {
        // Take the lock first. Otherwise a concurrent `try_acquire` could hold the queue's permit, and look like a waiting call.
        let mut bucket = self.bucket.lock();
        self.queue.try_enter(CALL_WORK).is_some() && bucket.take(Instant::now()).is_ok()
    }

    /// Waits until the rate allows this call, or until the limit expires or is removed. `queue_key` identifies the connection in
    /// the fair queue. `refresh` must update the limiters from the store, and return the current Unix time in seconds.
    ///
    /// Many clients have a timeout but send no deadline. A call that has waited about as long as the last cancelled one is
    /// probably about to be cancelled too, and would waste its share of the rate. So it is requeued, but only once.
    /// `disconnect_lag` is the time that the server needs to notice that a client has disconnected.
    pub(super) async fn acquire(
        &self,
        queue_key: u64,
        time_left: Option<Duration>,
        disconnect_lag: Duration,
        refresh: impl Fn() -> i64,
    ) {
        let (started, has_deadline) = (Instant::now(), time_left.is_some());
        let on_cancel = (!has_deadline).then(|| {
            scopeguard::guard((), |()| {
                self.bucket.lock().client_timeout = started.elapsed().saturating_sub(disconnect_lag)
            })
        });

        let mut may_requeue = !has_deadline;
        let overtakes = time_left.is_some_and(|left| self.bucket.lock().lets_overtake(left));
        let (queue_key, work) = if overtakes { (OVERTAKING_QUEUE_KEY, 1) } else { (queue_key, CALL_WORK) };
        let mut permit = self.queue.enter(queue_key, work).await;
        while self.is_active(refresh()) {
            let client_timeout = self.bucket.lock().client_timeout;
            let margin = time_to_finish(client_timeout);
            if may_requeue
                && (client_timeout - margin..client_timeout + margin + disconnect_lag).contains(&started.elapsed())
            {
                may_requeue = false;
                drop(permit);
                permit = self.queue.enter(queue_key, CALL_WORK).await;
                continue;
            }
            let Err(wait) = self.bucket.lock().take(Instant::now()) else { break };
            tokio::time::sleep(wait.min(SLEEP_MAX)).await;
        }

        on_cancel.map(ScopeGuard::into_inner);
        if !overtakes {
            let mut bucket = self.bucket.lock();
            (bucket.usual_wait, bucket.overtakers) = (started.elapsed().max(bucket.usual_wait * 7 / 8), OVERTAKERS_MAX);
        }
    }
}

impl TokenBucket {
    fn new(rate: u64, until_unix_s: i64, next: Instant) -> Self {
        let (client_timeout, usual_wait) = Default::default();
        Self { rate, until_unix_s, is_removed: false, next, client_timeout, usual_wait, overtakers: 0 }
    }

    /// Returns whether a call may overtake the queue because the usual wait would exceed its deadline. Clients often read and
    /// then write under one deadline. Without overtaking, their reads would use up both the time and the rate, and none of their
    /// writes would pass.
    fn lets_overtake(&mut self, time_left: Duration) -> bool {
        let overtakes = self.overtakers > 0 && time_left < self.usual_wait * 3 / 4;
        self.overtakers -= u32::from(overtakes);
        overtakes
    }

    /// Counts one call against the rate if it may pass at `now`. Otherwise returns how long the call must wait.
    fn take(&mut self, now: Instant) -> Result<(), Duration> {
        if self.next > now {
            return Err(self.next - now);
        }
        let interval = Duration::from_nanos(1_000_000_000 / self.rate.max(1));
        self.next = self.next.max(now.checked_sub(BURST).unwrap_or(now)) + interval;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn clients_without_deadlines_get_the_full_rate() {
        for (offered, connections, lag_ms) in [(1_000, 1, 0), (1_000, u64::MAX, 0), (125, 1, 0), (1_000, u64::MAX, 500)]
        {
            let (timeout, disconnect_lag) = (Duration::from_secs(1), Duration::from_millis(lag_ms));
            let limiter = Arc::new(Limiter::new(Limit { amount: 100, ..Limit::default() }));
            let mut calls = tokio::task::JoinSet::new();
            for number in 0..20 * offered {
                let limiter = limiter.clone();
                calls.spawn(tokio::time::timeout(timeout + disconnect_lag, async move {
                    let started = Instant::now();
                    limiter.acquire(number % connections, None, disconnect_lag, || 0).await;
                    tokio::time::sleep(Duration::from_millis(30)).await;
                    started.elapsed()
                }));
                tokio::time::advance(Duration::from_millis(1_000 / offered)).await;
            }
            let done = calls.join_all().await.into_iter().flatten().filter(|&took| took <= timeout).count();
            assert!((1_900..2_200).contains(&done), "{done} of {offered} a second");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn calls_that_share_a_deadline_get_the_full_rate() {
        for (steps, connections) in [(1, 1), (2, 1), (3, 1), (2, u64::MAX)] {
            let limiter = Arc::new(Limiter::new(Limit { amount: 100, ..Limit::default() }));
            let mut jobs = tokio::task::JoinSet::new();
            for number in 0..10_000 {
                let (limiter, deadline) = (limiter.clone(), Instant::now() + Duration::from_secs(1));
                jobs.spawn(async move {
                    for _ in 0..steps {
                        let left = deadline - Instant::now();
                        let left = left - time_to_finish(left);
                        let permit = limiter.acquire(number % connections, Some(left), Duration::ZERO, || 0);
                        tokio::time::timeout(left, permit).await.ok()?;
                    }
                    Some(())
                });
                tokio::time::advance(Duration::from_millis(2)).await;
            }
            let useful = steps * jobs.join_all().await.into_iter().flatten().count();
            assert!((1_800..2_200).contains(&useful), "{useful} calls in jobs of {steps}");
        }
    }

    #[test]
    fn the_rate_holds_with_coarse_timers_and_bursts_are_small() {
        let started = Instant::now();
        let mut bucket = TokenBucket::new(5_000, 0, started);
        let mut passed_at = |ms| std::iter::from_fn(|| bucket.take(started + Duration::from_millis(ms)).ok()).count();

        assert_eq!((0..=1_000).step_by(10).map(&mut passed_at).sum::<usize>(), 5_001);
        assert_eq!(passed_at(60_000), 501);
    }
}
