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
use quorate_store::meta::limits::{has_ended, is_same_limit};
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
/// The line of the calls that [overtake](Pace::lets_overtake). No connection has this number.
const OVERTAKING: u64 = u64::MAX;
/// So many calls may overtake for each one that has waited for its turn.
const OVERTAKERS_MAX: u32 = 4;

/// This member's `Throttle` for each rate limit and each block that the operator has set.
#[derive(Default)]
pub(super) struct Throttles(RwLock<Current>);

#[derive(Default)]
struct Current {
    /// The value of `AccessReader::limits_mark` when `throttles` was built. A different value later means that the
    /// operator's limits have changed.
    mark: u64,
    /// When `throttles` was last rebuilt because the limits had changed.
    since: Option<Instant>,
    throttles: Arc<[Arc<Throttle>]>,
}

/// This member's state for one rate limit, or for one block (a ban of a user or an address).
pub(super) struct Throttle {
    /// The limit as it was when this throttle was created. Its rate (`amount`) and its expiry (`until_unix_s`) may be
    /// out of date; `pace` holds their current values.
    pub(super) limit: Limit,
    ip: Option<IpAddr>,
    pace: Mutex<Pace>,
    /// It admits one call at a time, which then sleeps until the rate lets it pass.
    queue: Window,
    pub(super) hits: AtomicU64,
}

struct Pace {
    /// Calls per second.
    rate: u64,
    until_unix_s: i64,
    is_removed: bool,
    /// The earliest time at which the rate lets the next call pass.
    next: Instant,
    /// How long the call had waited that gave up last.
    patience: Duration,
    /// About the longest wait of the calls that passed last, and how many may still overtake.
    usual_wait: Duration,
    overtakers: u32,
}

impl Throttles {
    /// Returns the throttles for the limits that the store has now.
    pub(super) fn current(&self, reader: &StoreReader) -> Arc<[Arc<Throttle>]> {
        let mark = reader.access().limits_mark();
        if let Some(current) = Some(self.0.read()).filter(|current| current.mark == mark) {
            return current.throttles.clone();
        }

        // Rebuild the list. If only the rate or the expiry of a limit has changed, reuse its throttle, so that waiting
        // calls keep their place in its queue.
        let mut current = self.0.write();
        let limits = reader.access().limits().into_iter().filter_map(|status| status.limit);
        let throttles = limits.filter(|limit| matches!(limit.kind(), Kind::Requests | Kind::Block)).map(|limit| {
            let known = current.throttles.iter().find(|known| is_same_limit(&known.limit, &limit));
            let throttle = known.cloned().unwrap_or_else(|| Arc::new(Throttle::new(limit.clone())));
            let mut pace = throttle.pace.lock();
            (pace.rate, pace.until_unix_s) = (limit.amount, limit.until_unix_s);
            drop(pace);
            throttle
        });
        let throttles: Arc<[_]> = throttles.collect();

        for old in current.throttles.iter().filter(|old| !throttles.iter().any(|new| Arc::ptr_eq(old, new))) {
            old.pace.lock().is_removed = true;
        }
        *current = Current { mark, since: Some(Instant::now()), throttles: throttles.clone() };
        throttles
    }

    /// Returns whether [`Self::current`] has noticed a change of the operator's limits at or after `time`.
    pub(super) fn have_changed_since(&self, time: std::time::Instant) -> bool {
        self.0.read().since.is_some_and(|since| since.into_std() >= time)
    }
}

impl Throttle {
    fn new(limit: Limit) -> Self {
        let ip = str::from_utf8(&limit.name).ok().and_then(|name| name.parse().ok());
        let pace = Pace::new(limit.amount, limit.until_unix_s, Instant::now());
        Self { limit, ip, pace: Mutex::new(pace), queue: Window::new(1), hits: AtomicU64::new(0) }
    }

    /// Returns whether the limit names this user or this address.
    pub(super) fn names(&self, user: Option<&str>, ip: Option<IpAddr>) -> bool {
        match self.limit.scope() {
            Scope::User => user.is_some_and(|user| user.as_bytes() == self.limit.name),
            Scope::Address => ip.is_some() && ip == self.ip,
            Scope::Prefix => false,
        }
    }

    pub(super) fn is_in_force(&self, now_unix_s: i64) -> bool {
        let pace = self.pace.lock();
        !pace.is_removed && !has_ended(pace.until_unix_s, now_unix_s)
    }

    /// Returns true and counts a call against the rate, if the rate allows one more call now and no other call waits.
    pub(super) fn try_pass(&self) -> bool {
        // The lock comes first, so that two calls that only try do not take each other for waiting ones.
        let mut pace = self.pace.lock();
        self.queue.try_enter(CALL_WORK).is_some() && pace.take(Instant::now()).is_ok()
    }

    /// Waits in `line` until the rate allows this call, or until the limit expires or is removed. `refresh` must update
    /// the throttles from the store, and return the current Unix time in seconds.
    ///
    /// Many clients hang up after a time that they do not name. So a call that has waited almost as long as the last one
    /// that gave up goes to the end of its line, once. If it is still there then, it was worth its turn.
    /// `unnoticed` is how long a call lasts after its client has hung up.
    pub(super) async fn pass(
        &self,
        line: u64,
        time_left: Option<Duration>,
        unnoticed: Duration,
        refresh: impl Fn() -> i64,
    ) {
        let (began, names_deadline) = (Instant::now(), time_left.is_some());
        let giving_up = (!names_deadline)
            .then(|| scopeguard::guard((), |()| self.pace.lock().patience = began.elapsed().saturating_sub(unnoticed)));

        let mut may_be_passed_over = !names_deadline;
        let overtakes = time_left.is_some_and(|left| self.pace.lock().lets_overtake(left));
        let (line, work) = if overtakes { (OVERTAKING, 1) } else { (line, CALL_WORK) };
        let mut turn = self.queue.enter(line, work).await;
        while self.is_in_force(refresh()) {
            let patience = self.pace.lock().patience;
            let margin = time_to_finish(patience);
            if may_be_passed_over && (patience - margin..patience + margin + unnoticed).contains(&began.elapsed()) {
                may_be_passed_over = false;
                drop(turn);
                turn = self.queue.enter(line, CALL_WORK).await;
                continue;
            }
            let Err(wait) = self.pace.lock().take(Instant::now()) else { break };
            tokio::time::sleep(wait.min(SLEEP_MAX)).await;
        }

        giving_up.map(ScopeGuard::into_inner);
        if !overtakes {
            let mut pace = self.pace.lock();
            (pace.usual_wait, pace.overtakers) = (began.elapsed().max(pace.usual_wait * 7 / 8), OVERTAKERS_MAX);
        }
    }
}

impl Pace {
    fn new(rate: u64, until_unix_s: i64, next: Instant) -> Self {
        let (patience, usual_wait) = Default::default();
        Self { rate, until_unix_s, is_removed: false, next, patience, usual_wait, overtakers: 0 }
    }

    /// Returns whether a call goes first because it cannot last until its turn. Clients read and then write under one
    /// deadline. Otherwise their reads would use up that time and the rate, and none of the writes would pass.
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
    async fn clients_that_hang_up_unannounced_still_get_the_rate() {
        for (offered, lines, unnoticed_ms) in [(1_000, 1, 0), (1_000, u64::MAX, 0), (125, 1, 0), (1_000, u64::MAX, 500)]
        {
            let (timeout, unnoticed) = (Duration::from_secs(1), Duration::from_millis(unnoticed_ms));
            let throttle = Arc::new(Throttle::new(Limit { amount: 100, ..Limit::default() }));
            let mut calls = tokio::task::JoinSet::new();
            for number in 0..20 * offered {
                let throttle = throttle.clone();
                calls.spawn(tokio::time::timeout(timeout + unnoticed, async move {
                    let began = Instant::now();
                    throttle.pass(number % lines, None, unnoticed, || 0).await;
                    tokio::time::sleep(Duration::from_millis(30)).await;
                    began.elapsed()
                }));
                tokio::time::advance(Duration::from_millis(1_000 / offered)).await;
            }
            let done = calls.join_all().await.into_iter().flatten().filter(|&took| took <= timeout).count();
            assert!((1_900..2_200).contains(&done), "{done} of {offered} a second");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn calls_under_one_deadline_are_all_made() {
        for (steps, lines) in [(1, 1), (2, 1), (3, 1), (2, u64::MAX)] {
            let throttle = Arc::new(Throttle::new(Limit { amount: 100, ..Limit::default() }));
            let mut jobs = tokio::task::JoinSet::new();
            for number in 0..10_000 {
                let (throttle, deadline) = (throttle.clone(), Instant::now() + Duration::from_secs(1));
                jobs.spawn(async move {
                    for _ in 0..steps {
                        let left = deadline - Instant::now();
                        let left = left - time_to_finish(left);
                        let turn = throttle.pass(number % lines, Some(left), Duration::ZERO, || 0);
                        tokio::time::timeout(left, turn).await.ok()?;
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
    fn a_rate_holds_with_coarse_timers_and_saves_up_little() {
        let began = Instant::now();
        let mut pace = Pace::new(5_000, 0, began);
        let mut passed_at = |ms| std::iter::from_fn(|| pace.take(began + Duration::from_millis(ms)).ok()).count();

        assert_eq!((0..=1_000).step_by(10).map(&mut passed_at).sum::<usize>(), 5_001);
        assert_eq!(passed_at(60_000), 501);
    }
}
