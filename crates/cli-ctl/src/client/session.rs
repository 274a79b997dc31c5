//! Keeps leases alive, either for one renewal or for as long as a session lives.
//!
//! Invariant: a session counts as lost as soon as its lease may have expired, without waiting for the server to say so.
//! The holder of a lock must stop by then.

use std::time::Duration;

use futures::channel::mpsc;
use futures::stream::FuturesUnordered;
use futures::{SinkExt, StreamExt};
use quorate_proto::code::Code;
use quorate_proto::etcdserverpb as pb;
use quorate_proto::method::Method;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, sleep_until};

use super::retry::RetryState;
use super::{Client, Deadline, before};
use quorate_cli_common::failure::CallError;
use quorate_net::client::http2::stream_body;
use quorate_net::client::replies::Replies;

/// The server's error for a lease that does not exist.
pub(crate) const NO_LEASE: &str = "etcdserver: requested lease not found";
/// How many renewals may be on their way to the server at once.
const RENEWALS_IN_FLIGHT_MAX: usize = 1;
/// How long to wait after a renewal that was refused.
const REFUSED_PAUSE: Duration = Duration::from_millis(200);

/// How long a session waits for one member before it also asks the next.
const HEDGE_DELAY: Duration = Duration::from_secs(1);

/// Renews one lease over one stream, which is made again when it breaks.
pub(crate) struct KeepAlive {
    client: Client,
    lease: i64,
    stream: Option<(mpsc::Sender<pb::LeaseKeepAliveRequest>, Replies)>,
}

impl KeepAlive {
    /// Prepares to renew `lease`. The stream is opened at the first renewal.
    pub(crate) fn new(client: Client, lease: i64) -> Self {
        Self { client, lease, stream: None }
    }

    /// Renews the lease once; a reply with a TTL of zero says that there is no such lease.
    ///
    /// # Errors
    /// The server returns an error, or the deadline passes.
    pub(crate) async fn renew(&mut self, deadline: Deadline) -> Result<pb::LeaseKeepAliveResponse, CallError> {
        let mut retries = RetryState::default();
        loop {
            let error = match before(deadline, self.renew_over_stream()).await.and_then(|renewed| renewed) {
                Ok(reply) => {
                    retries.end();
                    return Ok(reply);
                }
                Err(error) => error,
            };
            self.stream = None;
            self.client.prepare_retry(error, &mut retries, deadline).await?;
        }
    }

    /// Works like [`KeepAlive::renew`] for a lease of about this `ttl`. If the member is silent, others are asked
    /// beside it, and the renewals stay with the one that answers.
    ///
    /// # Errors
    /// As [`KeepAlive::renew`].
    pub(crate) async fn renew_anywhere(
        &mut self,
        ttl: Duration,
        deadline: Instant,
    ) -> Result<pb::LeaseKeepAliveResponse, CallError> {
        let (client, lease) = (self.client.clone(), self.lease);
        let first = async { Ok((self.renew(Some(deadline)).await?, None)) };
        let again = |client| async move {
            let mut other = Self::new(client, lease);
            Ok((other.renew(Some(deadline)).await?, Some(other)))
        };

        let (reply, other) = hedged(&client, HEDGE_DELAY.min(ttl / 8), first, again).await?;
        // The first stream is dropped if it lost, so its late reply cannot pass for that of the next renewal.
        if let Some(other) = other {
            *self = other;
        }
        Ok(reply)
    }

    async fn renew_over_stream(&mut self) -> Result<pb::LeaseKeepAliveResponse, CallError> {
        let request = pb::LeaseKeepAliveRequest { id: self.lease };
        self.client.measure(&request)?;
        let (_, replies) = match &mut self.stream {
            Some(stream) => {
                let ended = stream.0.send(request).await.is_err();
                if ended {
                    return Err(ended_error());
                }
                stream
            }
            None => {
                let (mut requests, outgoing) = mpsc::channel(RENEWALS_IN_FLIGHT_MAX);
                requests.send(request).await.expect("the receiver is held here");
                let replies = self.client.open_stream(Method::LeaseKeepAlive, stream_body(outgoing)).await?;
                self.stream.insert((requests, replies))
            }
        };
        match replies.next().await {
            Ok(Some(reply)) => Ok(reply),
            Ok(None) => Err(ended_error()),
            Err(error) => Err(self.client.classify(error, None)),
        }
    }
}

fn ended_error() -> CallError {
    CallError { code: Code::Unavailable, message: "the stream of renewals ended".to_owned() }
}

/// A lease that lives as long as this process, and no longer than this value.
pub(crate) struct Session {
    /// A client of the member that has answered last.
    client: watch::Receiver<Client>,
    /// The lease's ID.
    pub lease: i64,
    pub ttl: Duration,
    renewing: JoinHandle<()>,
    /// Until when the lease is certain.
    ends: watch::Receiver<Instant>,
    is_over: bool,
}

impl Session {
    /// Grants a lease of `ttl_seconds` and begins to renew it.
    ///
    /// # Errors
    /// The server refuses the request, or does not answer.
    pub(crate) async fn start(client: Client, ttl_seconds: i64) -> Result<Self, CallError> {
        // A lease that a slower member grants as well has no keys, and ends by itself.
        let grant = |mut client: Client| async move {
            let granted = client.call(pb::LeaseGrantRequest { ttl: ttl_seconds, id: 0 }, None).await?;
            Ok((client, granted))
        };
        let mut asked = Instant::now();
        let (client, granted) = hedged(&client, HEDGE_DELAY, grant(client.clone()), grant).await?;
        let ttl = Duration::from_secs(u64::try_from(granted.ttl).unwrap_or(0));

        // After a long wait for the cluster, little of the TTL is certain until the lease was renewed.
        let mut keep_alive = KeepAlive::new(client.clone(), granted.id);
        let now = Instant::now();
        if now - asked > ttl / 3 && keep_alive.renew(Some(now + kept(ttl))).await.is_ok_and(|reply| reply.ttl > 0) {
            asked = now;
        }

        let (certain, ends) = watch::channel(asked + kept(ttl));
        let (moves, client) = watch::channel(client);
        let renewing = tokio::spawn(renew_until_lost(keep_alive, ttl, certain, moves));
        Ok(Self { client, lease: granted.id, ttl, renewing, ends, is_over: false })
    }

    /// Returns a client of the member that has last granted or renewed the lease.
    pub(crate) fn client(&self) -> Client {
        self.client.borrow().clone()
    }

    /// Repeats `work` with a client of the member that renews the lease, whenever that is another one. So a member that
    /// hangs holds up no work of the session.
    pub(crate) fn following<T, F: Future<Output = T>, W: FnMut(Client) -> F>(
        &self,
        mut work: W,
    ) -> impl Future<Output = T> + use<T, F, W> {
        let mut clients = self.client.clone();
        async move {
            loop {
                let client = clients.borrow_and_update().clone();
                tokio::select! {
                    // The renewals have ended if this fails, which `lost` reports.
                    Ok(()) = clients.changed() => {}
                    done = work(client) => return done,
                }
            }
        }
    }

    /// Returns whether the lease is certainly alive. It reads the clock, because after a pause of the process the
    /// renewing task may not have noticed yet.
    pub(crate) fn is_certain(&self) -> bool {
        !self.is_over && !self.renewing.is_finished() && Instant::now() < *self.ends.borrow()
    }

    /// Returns the time at which work under the lease must be killed if no renewal follows. It is a fortieth of the TTL before
    /// the lease can expire, because killing takes time too.
    pub(crate) fn kill_deadline(&self) -> Instant {
        *self.ends.borrow() + (self.ttl - kept(self.ttl)) - self.ttl / 40
    }

    /// Waits until the lease ends soon, or may have ended.
    pub(crate) async fn lost(&mut self) {
        if !self.is_over {
            // The task neither panics nor is aborted before `close`.
            let _ = (&mut self.renewing).await;
            self.is_over = true;
        }
    }

    /// Revokes the lease, which deletes its keys. A lost lease is left to expire, so that the caller does not wait for
    /// an unreachable server.
    ///
    /// # Errors
    /// The call fails; the lease then ends by itself.
    pub(crate) async fn close(self) -> Result<(), CallError> {
        if self.is_over {
            return Ok(());
        }
        self.renewing.abort();
        let deadline = Some(Instant::now() + self.ttl);
        let request = pb::LeaseRevokeRequest { id: self.lease };
        let revoke = |mut client: Client| async move {
            match client.call(request, deadline).await {
                // It has just been lost, or another member was faster.
                Err(error) if error.message == NO_LEASE => Ok(()),
                revoked => revoked.map(drop),
            }
        };
        hedged(&self.client(), HEDGE_DELAY, revoke(self.client()), revoke).await
    }
}

/// Returns the outcome of `first`. While that is pending, the same request goes to one more endpoint after each
/// `delay`, and a success there counts as well. A member that hangs or is cut off then costs one delay, and a cluster
/// that is slow keeps its time.
async fn hedged<T, F: Future<Output = Result<T, CallError>>>(
    client: &Client,
    delay: Duration,
    first: impl Future<Output = Result<T, CallError>>,
    again: impl Fn(Client) -> F,
) -> Result<T, CallError> {
    let mut elsewhere = client.clone();
    let mut others = FuturesUnordered::new();
    for number in (1..).take(client.route.targets.len() - 1) {
        elsewhere.leave_endpoint();
        let attempt = again(elsewhere.clone());
        others.push(async move {
            sleep(delay * number).await;
            attempt.await
        });
    }

    let elsewhere = async {
        loop {
            if let Ok(reply) = others.next().await? {
                return Some(reply);
            }
        }
    };
    tokio::select! {
        outcome = first => outcome,
        Some(reply) = elsewhere => Ok(reply),
    }
}

/// How much of a TTL counts, from when it was asked for. The rest is for stopping what the lease guards.
fn kept(ttl: Duration) -> Duration {
    ttl - ttl / 10
}

/// Renews three times per TTL, and notes until when the lease is certain; ends when it is gone, or when that time is
/// over without a renewal.
async fn renew_until_lost(
    mut keep_alive: KeepAlive,
    ttl: Duration,
    certain: watch::Sender<Instant>,
    moves: watch::Sender<Client>,
) {
    loop {
        let (asked, ends) = (Instant::now(), *certain.borrow());
        match keep_alive.renew_anywhere(ttl, ends).await {
            Ok(reply) if reply.ttl <= 0 => return,
            Ok(reply) => {
                if moves.borrow().preferred != keep_alive.client.preferred {
                    moves.send_replace(keep_alive.client.clone());
                }

                let ttl = Duration::from_secs(reply.ttl.unsigned_abs());
                certain.send_replace(asked + kept(ttl));
                // The pause counts from the request. Counted from a late reply, it could outlast the lease.
                sleep_until(asked + ttl / 3).await;
            }
            Err(_) if Instant::now() >= ends => return,
            // The lease still lives, and a password or a right may come back in time.
            Err(_) => sleep(REFUSED_PAUSE).await,
        }
    }
}
