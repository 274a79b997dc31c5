//! A session: a lease that a task keeps alive, and the deadline until which that lease certainly lives.
//!
//! Claims, guards and ephemeral keys attach their keys to this lease.
//!
//! Invariant: a session is lost before the store can give its keys to another client. The store counts the TTL from
//! when it *executed* the last renewal. The session counts from when it *sent* that renewal, and subtracts a margin.
//! Every check reads the clock instead of waiting for a task, so a paused process notices the loss at its first check.

use std::fmt;
use std::future::Future;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use etcd_client::{LeaseKeepAliveStream, LeaseKeeper};
use tokio::runtime::Handle;
use tokio::sync::{oneshot, watch};
use tokio::time::{Instant, sleep_until, timeout};

use crate::claims::Claims;
use crate::error::{Error, LEASE_NOT_FOUND, Loss, Result};
use crate::namespace::Namespace;
use crate::store::{Backoff, Store};

/// The time to live of a session's lease, if no other is asked for.
pub const TTL_DEFAULT: Duration = Duration::from_secs(10);

/// How a session is opened.
#[derive(Clone, Debug)]
pub struct SessionOptions {
    /// How long the lease lives after its last renewal, rounded up to whole seconds. etcd grants at least 1.5 election
    /// timeouts (2 s by default). A long TTL survives longer outages; a short one gives faster failover.
    pub ttl: Duration,
    /// How long before the lease can end the session counts as lost: the time that the holder has to stop. A fifth of
    /// the lease's time if none is given. It also covers clocks of different speed.
    pub margin: Option<Duration>,
}

impl Default for SessionOptions {
    fn default() -> Self {
        Self { ttl: TTL_DEFAULT, margin: None }
    }
}

impl SessionOptions {
    /// A session with this time to live.
    #[must_use]
    pub fn ttl(ttl: Duration) -> Self {
        Self { ttl, ..Self::default() }
    }
}

/// A lease that is kept alive until the session is closed, dropped or lost. Cheap to clone; the last clone's drop
/// revokes the lease in the background. A session that is lost stays lost: open another.
#[derive(Clone)]
pub struct Session {
    inner: Arc<Inner>,
}

struct Inner {
    /// Repeats until the session is over.
    store: Store,
    lease: Arc<Lease>,
    /// Dropped or used, it tells the task to revoke the lease; the answer goes back through what is sent.
    stop: Mutex<Option<oneshot::Sender<oneshot::Sender<Result<()>>>>>,
    claims: Claims,
    runtime: Handle,
}

/// The state that a session shares with its task: the lease, and until when it is certain.
struct Lease {
    id: i64,
    ttl: Duration,
    state: watch::Sender<Option<Loss>>,
    origin: Instant,
    /// Nanoseconds after the origin.
    deadline: AtomicU64,
}

impl Lease {
    /// A lease that is certain until `origin`.
    fn new(id: i64, ttl: Duration, origin: Instant) -> Arc<Self> {
        Arc::new(Self { id, ttl, state: watch::Sender::new(None), origin, deadline: AtomicU64::new(0) })
    }

    fn deadline(&self) -> Instant {
        self.origin + Duration::from_nanos(self.deadline.load(Ordering::Acquire))
    }

    fn set_deadline(&self, deadline: Instant) {
        let nanos = deadline.saturating_duration_since(self.origin).as_nanos();
        self.deadline.store(u64::try_from(nanos).unwrap_or(u64::MAX), Ordering::Release);
    }

    /// Records how the session ended; the first reason stays.
    fn end(&self, loss: Loss) {
        self.state.send_if_modified(|ended| {
            let is_first = ended.is_none();
            ended.get_or_insert(loss);
            is_first
        });
    }
}

impl Session {
    /// Grants a lease and begins to renew it, three times within its time to live.
    ///
    /// # Errors
    /// No member answers, the store refuses, or the options contradict each other.
    pub async fn open(namespace: &Namespace, options: SessionOptions) -> Result<Self> {
        let seconds = i64::try_from(options.ttl.as_millis().div_ceil(1000)).unwrap_or(i64::MAX);
        if seconds == 0 {
            return Err(Error::InvalidSetting("a session's time to live is zero"));
        }
        let store = namespace.store();
        // Each try counts from its own sending. A grant that was executed unheard leaves a lease without keys, which
        // ends by itself.
        let (sent, granted) = store
            .retried(|client| {
                let mut lease = client.lease_client();
                async move { Ok((Instant::now(), lease.grant(seconds, None).await?)) }
            })
            .await?;
        let ttl = Duration::from_secs(granted.ttl().max(0).unsigned_abs());
        let margin = options.margin.unwrap_or(ttl / 5);
        if margin >= ttl {
            return Err(Error::InvalidSetting("a session's margin is not less than its time to live"));
        }
        let lease = Lease::new(granted.id(), ttl, sent);
        lease.set_deadline(sent + ttl - margin);
        let (stop, stopped) = oneshot::channel();
        let keeper = Keeper { store: store.clone(), lease: Arc::clone(&lease), margin, stream: None };
        let runtime = Handle::current();
        runtime.spawn(keeper.run(sent, stopped));
        let inner =
            Inner { store: store.patient(), lease, stop: Mutex::new(Some(stop)), claims: Claims::default(), runtime };
        Ok(Self { inner: Arc::new(inner) })
    }

    /// Creates a session whose deadline has passed unnoticed, as after a pause of the process.
    #[cfg(test)]
    pub(crate) fn overslept(store: Store) -> Self {
        let (lease, runtime) = (Lease::new(1, TTL_DEFAULT, Instant::now()), Handle::current());
        Self { inner: Arc::new(Inner { store, lease, stop: Mutex::new(None), claims: Claims::default(), runtime }) }
    }

    /// The lease's id.
    #[must_use]
    pub fn lease(&self) -> i64 {
        self.inner.lease.id
    }

    /// The time to live that the store gave.
    #[must_use]
    pub fn ttl(&self) -> Duration {
        self.inner.lease.ttl
    }

    /// Returns whether the session is certainly alive, so that no other client can have its claims. It reads only local
    /// state and the clock.
    #[must_use]
    pub fn is_alive(&self) -> bool {
        self.loss().is_none()
    }

    /// How the session ended; `None` while it lives.
    #[must_use]
    pub fn loss(&self) -> Option<Loss> {
        let recorded = *self.inner.lease.state.borrow();
        recorded.or_else(|| (Instant::now() >= self.inner.lease.deadline()).then_some(Loss::NotRenewed))
    }

    /// Fails once the session is over.
    ///
    /// # Errors
    /// [`Error::SessionLost`].
    pub fn check(&self) -> Result<()> {
        self.loss().map_or(Ok(()), |loss| Err(self.lost_error(loss)))
    }

    /// For how much longer the session is certain, without another renewal.
    #[must_use]
    pub fn remaining(&self) -> Duration {
        match self.loss() {
            Some(_) => Duration::ZERO,
            None => self.inner.lease.deadline().saturating_duration_since(Instant::now()),
        }
    }

    /// Waits until the session is over, and returns why. After a missed renewal, the caller has the margin to stop the
    /// guarded work.
    pub async fn lost(&self) -> Loss {
        let mut state = self.inner.lease.state.subscribe();
        let ended = state.wait_for(Option::is_some).await.ok().and_then(|loss| *loss);
        ended.unwrap_or(Loss::Closed)
    }

    /// Revokes the lease, which releases everything that the session holds.
    ///
    /// # Errors
    /// The lease could not be revoked: it ends by itself within its time to live.
    pub async fn close(self) -> Result<()> {
        let stop = self.inner.stop.lock().unwrap_or_else(PoisonError::into_inner).take();
        let Some(stop) = stop else { return Ok(()) };
        let (answer, answered) = oneshot::channel();
        if stop.send(answer).is_err() {
            return Ok(());
        }
        answered.await.unwrap_or(Ok(()))
    }

    /// Runs `work`, but fails if the session ends first.
    pub(crate) fn unless_lost<T>(&self, work: impl Future<Output = Result<T>>) -> impl Future<Output = Result<T>> {
        // Boxed at once: recipes hand such futures on by value through many layers, and each would hold it twice.
        let mut work = Box::pin(work);
        async move {
            tokio::select! {
                biased;
                loss = self.lost() => Err(self.lost_error(loss)),
                done = &mut work => match done {
                    // The store knows of the end before the next renewal asks it.
                    Err(Error::Refused(cause)) if is_lease_not_found(&cause) => {
                        self.inner.lease.end(Loss::Expired);
                        Err(self.lost_error(Loss::Expired))
                    }
                    done => done,
                },
            }
        }
    }

    /// Whether the store has its lease.
    pub(crate) async fn is_in_store(&self) -> Result<bool> {
        self.unless_lost(self.store().has_lease(self.lease())).await
    }

    pub(crate) fn lost_error(&self, loss: Loss) -> Error {
        Error::SessionLost { lease: self.lease(), loss }
    }

    /// Returns a client whose calls are retried without a time limit.
    pub(crate) fn store(&self) -> &Store {
        &self.inner.store
    }

    pub(crate) fn claims(&self) -> &Claims {
        &self.inner.claims
    }

    pub(crate) fn runtime(&self) -> &Handle {
        &self.inner.runtime
    }
}

impl fmt::Debug for Session {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("Session").field("lease", &self.lease()).field("loss", &self.loss()).finish_non_exhaustive()
    }
}

/// The task that renews.
struct Keeper {
    store: Store,
    lease: Arc<Lease>,
    margin: Duration,
    stream: Option<(LeaseKeeper, LeaseKeepAliveStream)>,
}

enum Renewal {
    /// Sent at this time, and answered.
    Done(Instant),
    Gone,
    Failed,
}

impl Keeper {
    async fn run(mut self, granted: Instant, stopped: oneshot::Receiver<oneshot::Sender<Result<()>>>) {
        let (mut at, mut backoff) = (granted + self.lease.ttl / 3, Backoff::new());
        tokio::pin!(stopped);
        loop {
            let deadline = self.lease.deadline();
            tokio::select! {
                biased;
                () = sleep_until(deadline) => {
                    self.lease.end(Loss::NotRenewed);
                    return;
                }
                answer = &mut stopped => {
                    // Whoever holds something by this session learns it before anybody else can get it.
                    self.lease.end(Loss::Closed);
                    let revoked = self.revoke().await;
                    if let Ok(answer) = answer {
                        let _ = answer.send(revoked);
                    }
                    return;
                }
                renewal = self.renew(at) => match renewal {
                    Renewal::Done(sent) => {
                        self.lease.set_deadline(sent + self.lease.ttl - self.margin);
                        (at, backoff) = (sent + self.lease.ttl / 3, Backoff::new());
                    }
                    Renewal::Gone => {
                        self.lease.end(Loss::Expired);
                        return;
                    }
                    Renewal::Failed => {
                        self.stream = None;
                        at = Instant::now() + backoff.next();
                    }
                },
            }
        }
    }

    /// One renewal at the given time, over the stream that is open or a new one, which may lead to another member.
    async fn renew(&mut self, at: Instant) -> Renewal {
        sleep_until(at).await;
        let (sent, limit) = (Instant::now(), self.lease.ttl / 3);
        let exchange = async {
            match &mut self.stream {
                Some((keeper, answers)) => {
                    keeper.keep_alive().await?;
                    Ok(answers.message().await?.map(|answer| answer.ttl()))
                }
                None => {
                    self.stream = Some(self.store.client().lease_client().keep_alive(self.lease.id).await?);
                    Ok(Some(1))
                }
            }
        };
        match timeout(limit, exchange).await {
            Ok(Ok(Some(ttl))) if ttl > 0 => Renewal::Done(sent),
            Ok(Ok(Some(_))) => Renewal::Gone,
            Ok(Err(etcd_client::Error::LeaseKeepAliveError(message))) if message == LEASE_NOT_FOUND => Renewal::Gone,
            Ok(Ok(None) | Err(_)) | Err(_) => Renewal::Failed,
        }
    }

    async fn revoke(&self) -> Result<()> {
        let revoked = self.store.retried(|client| {
            let (mut lease, id) = (client.lease_client(), self.lease.id);
            async move { lease.revoke(id).await }
        });
        match timeout(self.lease.ttl, revoked).await {
            Ok(Ok(_)) => Ok(()),
            // Whatever ended it, it is gone.
            Ok(Err(Error::Refused(cause))) if cause.to_string().contains("lease not found") => Ok(()),
            Ok(Err(error)) => Err(error),
            Err(_) => Err(Error::Unavailable { tried: self.lease.ttl, cause: None }),
        }
    }
}

fn is_lease_not_found(error: &etcd_client::Error) -> bool {
    matches!(error, etcd_client::Error::GRpcStatus(status) if status.message().contains(LEASE_NOT_FOUND))
}
