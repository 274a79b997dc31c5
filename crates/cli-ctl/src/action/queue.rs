//! The waiting queue of `lock`, `elect` and `register`, which works through any member that answers.
//!
//! [`quorate_store::kv::lock_queue`] decides which client is first. In addition, a client holds the lock only while its
//! session is certain to be alive.

use bytes::Bytes;
use quorate_proto::etcdserverpb::{
    LeaseTimeToLiveRequest, RangeRequest, RangeResponse, ResponseHeader, WatchCreateRequest,
};
use quorate_proto::mvccpb::Event;
use quorate_store::kv::lock_queue::{EventStream, Queue, QueueEntry, StoreAccess};

use crate::client::{Client, Deadline, Session, Watch};
use quorate_cli_common::failure::{self, CallError, Failure};
use quorate_cli_common::notice;
use quorate_go_compat::word;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout, timeout_at};

/// The retry delay after the cluster has refused to let a lock holder watch its key.
const REFUSED_PAUSE: Duration = Duration::from_secs(1);
/// The timeout of the lease lookup that finds out why a holder's key is gone.
const REASON_TIMEOUT: Duration = Duration::from_millis(100);

impl StoreAccess for Client {
    type Error = Failure;
    type EventStream = Watch;

    async fn read(&mut self, request: RangeRequest) -> Result<RangeResponse, Failure> {
        Ok(self.call(request, None).await?)
    }

    fn watch_keys(&mut self, request: WatchCreateRequest) -> Watch {
        Watch::new(self.clone(), request)
    }
}

impl EventStream for Watch {
    type Error = Failure;

    async fn next(&mut self) -> Result<Option<(ResponseHeader, Vec<Event>)>, Failure> {
        let reply = Self::next(self).await;
        match reply.ended {
            _ if reply.compact_revision > 0 => Ok(None),
            Some(reason) => Err(Failure::failed(reason)),
            None => Ok(Some((reply.header.unwrap_or_default(), reply.events))),
        }
    }
}

/// Joins the queue `name`, unless the session is already in it, and waits until it holds the lock. Returns the queue
/// entry and a read of its key, or `None` if the session has expired.
///
/// # Errors
/// A call fails, or another client still holds the lock at the deadline. A free lock is acquired even after the
/// deadline.
pub(crate) async fn acquire(
    name: &str,
    session: &mut Session,
    value: &str,
    deadline: Deadline,
) -> Result<Option<(QueueEntry, RangeResponse)>, Failure> {
    let (queue, lease) = (Queue::new(&word::bytes(name)), session.lease);
    let wait_at = async |mut client: Client| {
        let place = take(&mut client, queue.key(lease), value, lease).await?;
        if let Some(deadline) = deadline
            && timeout_at(deadline, place.await_turn(&queue, &mut client)).await.is_err()
            && client.read(queue.oldest()).await?.kvs.first().is_some_and(|first| first.key != place.key)
        {
            return Err(Failure::new(failure::HELD, format!("another client holds {name}")));
        }

        let own = place.await_turn(&queue, &mut client).await?;
        Ok::<_, Failure>(own.map(|own| (place, own)))
    };

    // The wait moves to the member that renews the lease. A wait that hung at the old member would block all later
    // clients.
    let acquired = tokio::select! {
        acquired = session.following(&wait_at) => acquired?,
        () = session.lost() => None,
    };

    // This process may have been paused since the server answered.
    Ok(acquired.filter(|_| session.is_certain()))
}

/// Waits until the key of a queue entry is deleted. Returns whether the session's lease is known to have expired, too.
///
/// # Errors
/// The cluster has refused to show the key for a whole TTL, so it may be gone unnoticed.
pub(crate) fn await_deletion(
    session: &Session,
    place: QueueEntry,
) -> impl Future<Output = Result<bool, Failure>> + use<> {
    let (id, ttl) = (session.lease, session.ttl);
    session.following(move |mut client| {
        let place = place.clone();
        async move {
            // A permission that a script revokes and grants again must not make the client lose its lock.
            let mut refused_since = None;
            loop {
                let started = Instant::now();
                let Err(failure) = place.await_deletion(&mut client).await else { break };
                let message = format!("cannot watch {}: {}", word::from_bytes(&place.key), failure.message);
                match refused_since.filter(|_| started.elapsed() < ttl) {
                    Some(since) if started >= since + ttl => return Err(Failure::failed(message)),
                    Some(_) => {}
                    None => {
                        refused_since = Some(Instant::now());
                        notice::warn(message);
                    }
                }
                sleep(REFUSED_PAUSE).await;
            }

            // The answer only chooses the error's text, and the command must stop soon.
            let lease = client.call(LeaseTimeToLiveRequest { id, keys: false }, None);
            Ok(matches!(timeout(REASON_TIMEOUT, lease).await, Ok(Ok(lease)) if lease.ttl < 0))
        }
    })
}

/// Creates a key on a lease. An existing key stays unchanged, even if another client owns it.
///
/// # Errors
/// The server refuses the request, or does not answer.
pub(crate) async fn take(client: &mut Client, key: Bytes, value: &str, lease: i64) -> Result<QueueEntry, CallError> {
    let reply = client.call_idempotent(QueueEntry::create(&key, word::bytes(value).into(), lease), None).await?;
    Ok(QueueEntry::from_response(key, &reply).0)
}

/// Leaves the queue.
///
/// # Errors
/// The server refuses the request, or does not answer.
pub(crate) async fn leave(client: &mut Client, place: &QueueEntry) -> Result<(), CallError> {
    client.call_idempotent(place.leave(), client.command_deadline()).await.map(drop)
}
