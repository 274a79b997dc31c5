//! Applies the operator's limits to an authorized call. A rate limit delays the call, and a block (a ban of a user or
//! an address) refuses it.
//!
//! Administrative calls are exempt, so an operator can always remove a limit. Users with the role root are exempt from
//! blocks.

use super::rate_limit::Limiter;
use super::{ApiState, Authorized, ClientProtocol, keys};
use crate::activity::Client;
use futures::FutureExt;
use futures::future::{BoxFuture, ready};
use quorate_net::connection::HALF_CLOSE_GRACE;
use quorate_net::grpc::failure::TOO_MANY_REQUESTS;
use quorate_net::grpc::status::{Code, Status};
use quorate_net::ticker;
use quorate_proto::quoratepb::command::Operation;
use quorate_proto::quoratepb::limit::{Kind, Scope};
use quorate_proto::quoratepb::{LimitChange, LimitStatus};
use quorate_store::auth::{AuthAction, cluster_caller};
use quorate_store::meta::limits::{has_ended, is_same_limit, lifted_unix_s};
use std::borrow::Cow;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

/// The error for a blocked (banned) user or address. Clients retry a call that fails with the code `Unavailable`, so
/// they recover by themselves when the block ends.
const BLOCKED: Status =
    Status { code: Code::Unavailable, message: Cow::Borrowed("quorate: an operator has blocked this user or address") };

/// The key that `etcdctl endpoint health` reads. Reads of this key are exempt from the operator's limits, so that a
/// limit cannot make the member look unhealthy.
const HEALTH_KEY: &str = "health";

/// A future that delays or refuses a call. It resolves to `Ok` once the rate limits let the call pass, or to the error
/// that refuses the call.
pub type Admission = BoxFuture<'static, Result<(), Status>>;

/// The class of a call, which decides which of the operator's limits apply to it.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum CallClass {
    /// The call renews or revokes a lease, releases a lock, or resigns from an election. Rate limits do not delay such
    /// a call, but it is refused if the operator has blocked its user or address.
    RenewOrRelease,
    Read,
    Write,
}

impl Authorized {
    /// Applies the operator's rate limits and blocks to a call. Returns `None` if the call may proceed at once, and
    /// otherwise a future that delays or refuses it. A write may also be refused because the audit log cannot be
    /// written.
    pub fn admit(&self, action: AuthAction<'_>) -> Option<Admission> {
        let class = match action {
            AuthAction::Range(range) if range.key == HEALTH_KEY && range.range_end.is_empty() => return None,
            _ if self.releases_lock(action) => CallClass::RenewOrRelease,
            AuthAction::Txn(_) if self.request.is_read_only.load(Relaxed) => CallClass::Read,
            AuthAction::Range(_) | AuthAction::Watch { .. } | AuthAction::Inspect { .. } | AuthAction::Observe(_) => {
                CallClass::Read
            }
            AuthAction::LeaseTimeToLive { .. } | AuthAction::LeaseLeases => CallClass::Read,
            AuthAction::Put(_) | AuthAction::DeleteRange(_) | AuthAction::Txn(_) | AuthAction::LeaseGrant => {
                CallClass::Write
            }
            AuthAction::LockOrCampaign { .. } | AuthAction::Proclaim { .. } => CallClass::Write,
            AuthAction::Unlock(_) | AuthAction::Resign(_) => CallClass::Write,
            AuthAction::LeaseRenew(_) | AuthAction::LeaseRevoke(_) => CallClass::RenewOrRelease,
            AuthAction::Compact
            | AuthAction::Alarm(_)
            | AuthAction::AuthChange
            | AuthAction::UserGet(_)
            | AuthAction::RoleGet(_) => return None,
            AuthAction::Call(_) | AuthAction::Internal | AuthAction::Unknown => return None,
        };
        self.admit_as(class, action)
    }

    /// Returns whether the request seems to release a lock or to resign from an election: it deletes a single key that
    /// has a lease. Returns false for a transaction that would delete nothing because its comparison currently fails.
    fn releases_lock(&self, action: AuthAction<'_>) -> bool {
        let deletes_nothing = || matches!(action, AuthAction::Txn(txn) if self.reader().txn_only_reads(txn));
        keys::released(action).is_some_and(|key| self.reader().leases().is_attached(key)) && !deletes_nothing()
    }

    /// Like [`Self::admit`], but takes `self` by value. Returns:
    /// - `Ok(self)` if the call may proceed at once.
    /// - `Err(future)` otherwise. The future yields `self` after a delay, or the error that refuses the call.
    ///
    /// During the delay, the boxed future holds `self`. This keeps the caller's own future small.
    pub fn admit_owned(self, action: AuthAction<'_>) -> Result<Self, BoxFuture<'static, Result<Self, Status>>> {
        match self.admit(action) {
            None => Ok(self),
            Some(admission) => Err(admission.map(|waited| waited.map(|()| self)).boxed()),
        }
    }

    /// Like [`Self::admit`], but the caller classifies the call with `class`. `action` only supplies the keys that are
    /// matched against rate limits on prefixes.
    pub fn admit_as(&self, class: CallClass, action: AuthAction<'_>) -> Option<Admission> {
        let (api, client) = (self.api(), self.request.client());
        if let Some(client) = client {
            client.note_use(self.request.user(), self.is_v2());
        }

        if api.handle.reader().access().limits_generation() == 0 {
            self.refuse_write(class)
        } else {
            self.admit_limited(class, action)
        }
    }

    /// Returns a failed admission if the call is a write and this member refuses writes.
    fn refuse_write(&self, class: CallClass) -> Option<Admission> {
        self.request.stats.is_plain_write.store(class == CallClass::Write, Relaxed);
        let refusal = if class == CallClass::Write { self.api().write_refusal() } else { None };
        refusal.map(|status| ready(Err(status)).boxed())
    }

    /// The slow path of admission, which runs only while the operator has set some limit.
    fn admit_limited(&self, class: CallClass, action: AuthAction<'_>) -> Option<Admission> {
        let api = self.api();
        if self.is_blocked() {
            return Some(ready(Err(BLOCKED)).boxed());
        }
        if class == CallClass::RenewOrRelease {
            return None;
        }

        let (limiters, now_unix_s) = (api.limiters.current(self.reader()), api.activity.unix_s());
        let (user, ip) = (self.request.user().map(|user| &**user), self.request.client().and_then(Client::ip));
        let applies = |limiter: &&Arc<Limiter>| {
            let is_target = match limiter.limit.scope() {
                Scope::Prefix => keys::any(action, &mut |key, end| keys::overlaps(key, end, &limiter.limit.name)),
                Scope::User | Scope::Address => limiter.targets(user, ip),
            };
            is_target && limiter.limit.kind() == Kind::Requests && limiter.is_active(now_unix_s)
        };

        // Collect in `delaying` the first rate limit that delays the call, and all limits after it. Do not call `try_acquire`
        // on those later limits yet: it would count the call against their rates now, although the call runs only after
        // the delay. `wait_for_limiters` checks them then.
        let mut delaying = Vec::new();
        for limiter in limiters.iter().filter(applies) {
            if limiter.limit.dry_run {
                limiter.hits.fetch_add(u64::from(!limiter.try_acquire()), Relaxed);
            } else if !delaying.is_empty() || !limiter.try_acquire() {
                delaying.push(limiter.clone());
            }
        }
        if delaying.is_empty() {
            self.refuse_write(class)
        } else {
            Some(self.clone().wait_for_limiters(delaying, class).boxed())
        }
    }

    /// Waits for each of the rate limits in order. Then repeats the checks that may refuse the call.
    async fn wait_for_limiters(self, limiters: Vec<Arc<Limiter>>, class: CallClass) -> Result<(), Status> {
        let (api, started) = (self.api(), Instant::now());
        api.metrics.counts.calls_limited.increment();
        let _delay_guard = scopeguard::guard((), |()| self.request.note_delay(started.elapsed()));
        let _aside = self.connection().exempt_from_flow_control(self.request.stats.received.load(Relaxed) as usize);
        let disconnect_lag =
            if self.request.origin.protocol == ClientProtocol::Grpc { Duration::ZERO } else { HALF_CLOSE_GRACE };

        let refresh = || {
            api.limiters.current(self.reader());
            api.activity.unix_s()
        };
        let acquiring = async {
            for limiter in limiters.iter().filter(|limiter| !limiter.try_acquire()) {
                limiter.hits.fetch_add(1, Relaxed);
                let time_left = self.request.latest_start.get().map(|&latest| latest - Instant::now());
                let acquired = limiter.acquire(self.connection().number().into(), time_left, disconnect_lag, refresh);
                self.request.before_deadline(acquired).await.ok_or(TOO_MANY_REQUESTS)?;
            }
            Ok(())
        };
        self.request.unless_stopped(acquiring).await?;

        match self.refuse_write(class) {
            _ if self.is_blocked() => Err(BLOCKED),
            Some(refusal) => refusal.await,
            None => Ok(()),
        }
    }

    fn is_v2(&self) -> bool {
        self.request.origin.protocol == ClientProtocol::V2
    }

    /// Fails if the operator has blocked the call's user or address since it was admitted.
    pub fn check_unblocked(&self) -> Result<(), Status> {
        if self.reader().access().limits_generation() != 0 && self.is_blocked() { Err(BLOCKED) } else { Ok(()) }
    }

    /// Returns whether the operator has blocked the call's user or address. If so, increments that block's `hits`, its
    /// count of refused calls.
    fn is_blocked(&self) -> bool {
        let api = self.api();
        let block = self
            .request
            .client()
            .and_then(|client| api.find_block(self.request.user().map(|user| &**user), self.is_v2(), client));
        block.is_some_and(|block| {
            block.hits.fetch_add(1, Relaxed);
            api.metrics.counts.calls_limited.increment();
            true
        })
    }
}

impl ApiState {
    /// Returns whether `user` is the v2 API's root, or a v3 user with the role root. A v3 user can have any name, so the
    /// name alone does not tell the API.
    pub fn is_root(&self, user: &str, is_v2: bool) -> bool {
        if is_v2 {
            user == "v2/root"
        } else {
            self.handle.reader().access().auth().user(user).is_some_and(|user| user.is_root())
        }
    }

    fn find_block(&self, user: Option<&str>, is_v2: bool, client: &Client) -> Option<Arc<Limiter>> {
        let limiters = self.limiters.current(self.handle.reader());
        let mut blocks = limiters.iter().filter(|limiter| limiter.limit.kind() == Kind::Block);
        let block = blocks.find(|block| block.targets(user, client.ip()) && block.is_active(self.activity.unix_s()))?;
        (!user.is_some_and(|user| self.is_root(user, is_v2))).then(|| block.clone())
    }

    /// Returns the operator's limits that are in force. The `hits` of a limit count the calls that it has delayed or
    /// refused at this member. For a dry-run limit, they count the calls that it would have delayed or refused.
    pub(super) fn limit_statuses(&self) -> Vec<LimitStatus> {
        let (limiters, now_unix_s) = (self.limiters.current(self.handle.reader()), self.activity.unix_s());
        let mut statuses = self.handle.reader().access().limits();
        statuses
            .retain(|status| status.limit.as_ref().is_some_and(|limit| !has_ended(lifted_unix_s(limit), now_unix_s)));

        for LimitStatus { limit, hits, .. } in &mut statuses {
            let is_for_limit =
                |limiter: &&Arc<Limiter>| limit.as_ref().is_some_and(|limit| is_same_limit(limit, &limiter.limit));
            *hits += limiters.iter().find(is_for_limit).map_or(0, |limiter| limiter.hits.load(Relaxed));
        }
        statuses
    }

    /// Runs forever, and periodically closes the connections of clients that the operator has blocked. On the leader,
    /// it also proposes to remove the limits that have expired.
    pub async fn run_limit_maintenance(self: Arc<Self>) {
        loop {
            ticker::tick(Duration::from_millis(500)).await;
            // Call `current` for its side effect: it frees the state (`Limiter`) of each limit that the operator has
            // removed. Requests call it only while some limit exists, so they would never free the last limit's state.
            self.limiters.current(self.handle.reader());
            if self.handle.reader().access().limits_generation() == 0 {
                continue;
            }
            let limits: Vec<_> =
                self.handle.reader().access().limits().into_iter().filter_map(|status| status.limit).collect();
            if limits.iter().any(|limit| limit.kind() == Kind::Block) {
                self.close_blocked();
            }

            let now_unix_s = self.activity.unix_s();
            if self.handle.is_leader() && limits.iter().any(|limit| has_ended(limit.until_unix_s, now_unix_s)) {
                // Applying any `LimitChange` removes the limits that have expired by its `now_unix_s`, so an empty
                // change is enough. If the proposal fails, the next iteration tries again.
                let change = Box::new(LimitChange { now_unix_s, ..LimitChange::default() });
                let _ = self.handle.propose(Some(cluster_caller()), Operation::LimitChange(change)).await;
            }
        }
    }

    /// Closes the connections of clients that the operator has blocked. This ends the watches and waiting calls that
    /// began before the block.
    ///
    /// A connection stays open if it is newer than the last change of the limits. It was blocked from the start, so it
    /// has no calls to end. And its client needs the connection to receive the error that explains the block.
    /// A connection that several users share is not closed for one of them.
    fn close_blocked(&self) {
        for connection in self.activity.connections() {
            let Some(client) = Client::of(&connection).filter(|client| client.uses_data.load(Relaxed)) else {
                continue;
            };
            let block = self.find_block(client.user().as_deref(), client.is_v2(), client);
            if block.is_some_and(|block| block.limit.scope() == Scope::Address || !client.is_shared())
                && self.limiters.have_changed_since(client.opened)
            {
                connection.close("an operator has blocked its user or address");
            }
        }
    }
}
